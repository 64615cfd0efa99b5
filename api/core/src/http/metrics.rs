//! Admission of `sys/metrics`, which has to work while the cluster does not.
//!
//! Invariant: it never waits long for a leader. Without one, the token is checked against this
//! node's own state, as in a stale read.

use std::time::{Duration, Instant};

use http::header;
use strongroom_kit::Operation;

use super::{
    HttpServer,
    head::RequestHead,
    limits::{SlotLifetime, TOO_MANY_UNAUTHENTICATED},
};
use crate::{
    dispatch::{self, DispatchMode},
    message::{error::ApiError, response::HttpResponse},
    sys::{self, metrics},
};

/// How long to wait for a leader before the token is checked against this node's own state.
const LEADER_TIMEOUT: Duration = Duration::from_millis(500);

/// Which clients may read the metrics on a listener.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum MetricsAccess {
    /// Clients whose token's policies allow it.
    #[default]
    Token,
    /// All clients, without authentication: `unauthenticated_metrics_access`.
    Everybody,
    /// No client; the endpoint is disabled: `disallow_metrics`.
    Nobody,
}

impl HttpServer {
    /// Serves `sys/metrics` outside the pool of authenticated requests, so that a node whose pool
    /// is full can still report that.
    pub(super) async fn serve_metrics(&self, head: RequestHead) -> Result<HttpResponse, ApiError> {
        let limits = &self.settings.limits;
        let slot = limits.acquire_unauthenticated(head.client.ip(), SlotLifetime::Brief)?;
        let response = slot
            .run_until_evicted(self.serve_admitted_metrics(head))
            .await;
        response.unwrap_or(Err(TOO_MANY_UNAUTHENTICATED))
    }

    async fn serve_admitted_metrics(&self, head: RequestHead) -> Result<HttpResponse, ApiError> {
        let core = self.node.core();
        let endpoint = dispatch::endpoint_properties(None, head.operation, &head.path);
        let request = self.request_without_body(head, core.as_deref());

        match self.settings.metrics {
            MetricsAccess::Nobody => Err(sys::unsupported_path_error()),
            MetricsAccess::Everybody if request.operation == Operation::Read => {
                let accept = request.headers.get(header::ACCEPT);
                HttpResponse::from_response(
                    &metrics::metrics_response(self.node.diagnostics(), &request.fields, accept),
                    "",
                )
            }
            MetricsAccess::Everybody => Err(ApiError::UnsupportedOperation),
            MetricsAccess::Token => {
                let core = core.ok_or(ApiError::Sealed)?;
                dispatch::enforce_rate_limit(&self.node, &core, &request, endpoint).await?;
                if request.token.is_some() {
                    drop(
                        core.storage()
                            .linearize(Instant::now() + LEADER_TIMEOUT)
                            .await,
                    );
                }
                self.execute(&core, &request, DispatchMode::Execute).await
            }
        }
    }
}
