//! The metrics of HTTP requests: their number, status and duration, and those refused by a limit.

use std::sync::{LazyLock, OnceLock};

use metrics::{
    Counter, Gauge, Histogram, counter, describe_counter, describe_gauge, describe_histogram,
    gauge, histogram,
};

use crate::{message::request_state::SharedRequestState, ports::Timer};

static HANDLE_REQUEST: Timer = Timer::new(
    "vault.core.handle_request",
    "Time of a request that this node executed, logins excluded, in milliseconds",
);
static HANDLE_LOGIN: Timer = Timer::new(
    "vault.core.handle_login_request",
    "Time of a login request that this node executed, in milliseconds",
);
const STATUS_CODE_METRIC: &str = "vault.core.response_status_code";

/// Metrics of requests. The set of series is fixed: no label comes from a client.
pub(super) struct RequestMetrics {
    /// Responses by status class, from 1xx to 5xx.
    from_clients: [Counter; 5],
    from_nodes: [Counter; 5],
    /// Responses to clients by status code; each is registered at its first use.
    codes: Vec<OnceLock<Counter>>,
    client_duration: Histogram,
    node_duration: Histogram,
    pub(super) in_flight: Gauge,
    pub(super) refused_requests: Counter,
}

/// See [`RequestMetrics`].
pub(super) fn request_metrics() -> &'static RequestMetrics {
    static METRICS: LazyLock<RequestMetrics> = LazyLock::new(RequestMetrics::register);
    &METRICS
}

impl RequestMetrics {
    fn register() -> Self {
        describe_counter!(
            "strongroom.http_requests_total",
            "HTTP requests served, by status class and sender"
        );
        describe_histogram!(
            "strongroom.http_request_seconds",
            "Time from receiving a request's headers to its response"
        );
        describe_gauge!(
            "vault.core.in_flight_requests",
            "Authenticated requests in flight"
        );
        describe_counter!(
            STATUS_CODE_METRIC,
            "Responses to clients, by HTTP status code"
        );
        HANDLE_REQUEST.register();
        HANDLE_LOGIN.register();

        let classes = |from: &'static str| {
            ["1xx", "2xx", "3xx", "4xx", "5xx"].map(
                |class| counter!("strongroom.http_requests_total", "from" => from, "class" => class),
            )
        };
        let time =
            |from: &'static str| histogram!("strongroom.http_request_seconds", "from" => from);
        let refused = |reason: &'static str| counter!("strongroom.refused_total", "why" => reason);
        // Exported from the start. `message/memory.rs` increments it.
        let _ = refused("bodies");
        Self {
            from_clients: classes("client"),
            from_nodes: classes("node"),
            codes: vec![OnceLock::new(); 600],
            client_duration: time("client"),
            node_duration: time("node"),
            in_flight: gauge!("vault.core.in_flight_requests"),
            refused_requests: refused("requests"),
        }
    }

    /// Records the status and the duration of one response.
    pub(super) fn record_response(
        &self,
        from_follower: bool,
        status: http::StatusCode,
        shared: &SharedRequestState,
    ) {
        let elapsed = shared.started_at.elapsed();
        match shared.is_login.get() {
            Some(true) => HANDLE_LOGIN.record(elapsed, 1),
            Some(false) => HANDLE_REQUEST.record(elapsed, 1),
            None => {}
        }

        let code = status.as_u16();
        if !from_follower && let Some(code_counter) = self.codes.get(usize::from(code)) {
            let register = || {
                let class = format!("{}xx", code / 100);
                counter!(STATUS_CODE_METRIC, "code" => code.to_string(), "type" => class)
            };
            code_counter.get_or_init(register).increment(1);
        }

        let (classes, duration) = if from_follower {
            (&self.from_nodes, &self.node_duration)
        } else {
            (&self.from_clients, &self.client_duration)
        };
        let class = usize::from(code / 100).wrapping_sub(1);
        if let Some(counter) = classes.get(class) {
            counter.increment(1);
        }
        duration.record(elapsed.as_secs_f64());
    }
}
