//! Tracks what a client connection is doing, which determines the timeout that applies to it.
//!
//! hyper has one timeout for both the wait between requests and the request headers, and none for
//! HTTP/2 or for a response that is not read.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use strongroom_config::HttpTimeouts;
use tokio::time::Instant;

/// Time that an HTTP/2 client without requests gets to close its connection after GOAWAY.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// The version of HTTP on a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum HttpProtocol {
    Http1,
    Http2,
}

/// What a connection waits for while it has no request in flight. An HTTP/2 connection is always
/// idle then.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ConnectionPhase {
    /// Waiting for the next request.
    Idle,
    /// Waiting for the rest of a request's headers.
    Headers,
    /// Waiting for the client to read the rest of a response.
    Sending,
}

/// The activity of one connection.
pub(super) struct ConnectionActivity {
    protocol: HttpProtocol,
    timeouts: HttpTimeouts,
    state: Mutex<ActivityState>,
}

struct ActivityState {
    requests_in_flight: usize,
    phase: ConnectionPhase,
    /// When the phase began, or the client last accepted part of a response.
    since: Instant,
    /// When the client stopped accepting the pending bytes.
    blocked_since: Option<Instant>,
    is_closing: bool,
}

/// Counts a request as in flight until the guard is dropped with its response.
pub(super) struct ActiveRequestGuard(Arc<ConnectionActivity>);

impl ConnectionActivity {
    /// Starts tracking a connection whose first bytes have arrived.
    pub(super) fn new(protocol: HttpProtocol, timeouts: HttpTimeouts) -> Arc<Self> {
        let state = ActivityState {
            requests_in_flight: 0,
            phase: ConnectionPhase::Idle,
            since: Instant::now(),
            blocked_since: None,
            is_closing: false,
        };
        Arc::new(Self {
            protocol,
            timeouts,
            state: Mutex::new(state),
        })
    }

    pub(super) fn begin_request(self: &Arc<Self>) -> ActiveRequestGuard {
        self.state.lock().requests_in_flight += 1;
        ActiveRequestGuard(Arc::clone(self))
    }

    /// Bytes were read from the client.
    pub(super) fn on_read(&self) {
        let mut state = self.state.lock();
        if self.protocol == HttpProtocol::Http1
            && state.requests_in_flight == 0
            && state.phase == ConnectionPhase::Idle
        {
            state.enter(ConnectionPhase::Headers);
        }
    }

    /// Bytes were written to the client.
    pub(super) fn on_write(&self) {
        let mut state = self.state.lock();
        state.blocked_since = None;
        if state.phase == ConnectionPhase::Sending || state.is_closing {
            state.since = Instant::now();
        }
    }

    /// The client accepts no bytes for now.
    pub(super) fn on_blocked(&self) {
        self.state
            .lock()
            .blocked_since
            .get_or_insert_with(Instant::now);
    }

    /// Nothing is left to write.
    pub(super) fn on_flush(&self) {
        let mut state = self.state.lock();
        state.blocked_since = None;
        if state.phase == ConnectionPhase::Sending {
            state.enter(ConnectionPhase::Idle);
        }
    }

    /// A graceful shutdown has begun: the connection accepts no further request.
    pub(super) fn on_closing(&self) {
        let mut state = self.state.lock();
        state.is_closing = true;
        state.since = Instant::now();
    }

    /// Resolves when the connection has been in one phase for too long. While `is_crowded` (the
    /// listener has many connections), the header timeout also applies to an idle connection.
    pub(super) async fn timed_out(&self, is_crowded: impl Fn() -> bool) -> ConnectionPhase {
        let HttpTimeouts {
            read_header, idle, ..
        } = self.timeouts;
        loop {
            let (phase, remaining, is_closing) = {
                let state = self.state.lock();
                let timeout = match state.phase {
                    _ if state.requests_in_flight > 0 => Duration::MAX,
                    ConnectionPhase::Headers => read_header,
                    ConnectionPhase::Idle if state.is_closing => CLOSE_TIMEOUT,
                    ConnectionPhase::Idle if is_crowded() => idle.min(read_header),
                    ConnectionPhase::Idle | ConnectionPhase::Sending => idle,
                };
                // A pipelined request or a streamed response stays in flight while its client reads
                // nothing.
                let (phase, timeout, since) = match state.blocked_since {
                    Some(since) if state.requests_in_flight > 0 => {
                        (ConnectionPhase::Sending, idle, since)
                    }
                    Some(_) | None => (state.phase, timeout, state.since),
                };
                (
                    phase,
                    timeout.saturating_sub(since.elapsed()),
                    state.is_closing,
                )
            };

            if remaining.is_zero() {
                return phase;
            }
            // A phase that begins during the sleep cannot time out before the next check, so
            // requests never have to reset a timer.
            let shortest = if is_closing { CLOSE_TIMEOUT } else { idle };
            tokio::time::sleep(remaining.min(read_header).min(shortest)).await;
        }
    }
}

impl ActivityState {
    fn enter(&mut self, phase: ConnectionPhase) {
        self.phase = phase;
        self.since = Instant::now();
    }
}

impl Drop for ActiveRequestGuard {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        state.requests_in_flight -= 1;
        state.enter(match self.0.protocol {
            HttpProtocol::Http1 => ConnectionPhase::Sending,
            HttpProtocol::Http2 => ConnectionPhase::Idle,
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUTS: HttpTimeouts = HttpTimeouts {
        read_header: Duration::from_secs(10),
        idle: Duration::from_secs(300),
        read: None,
        write: None,
    };

    /// The phase that times out, and after how many seconds of the paused clock.
    async fn outcome(activity: &ConnectionActivity, is_crowded: bool) -> (ConnectionPhase, u64) {
        let began = Instant::now();
        let phase = activity.timed_out(|| is_crowded).await;
        (phase, began.elapsed().as_secs())
    }

    #[tokio::test(start_paused = true)]
    async fn each_phase_has_its_timeout() {
        let activity = ConnectionActivity::new(HttpProtocol::Http1, TIMEOUTS);
        activity.on_read();
        assert_eq!(
            outcome(&activity, false).await,
            (ConnectionPhase::Headers, 10)
        );
        // Further bytes do not extend the header timeout.
        activity.on_read();
        assert_eq!(
            outcome(&activity, false).await,
            (ConnectionPhase::Headers, 0)
        );

        let request = activity.begin_request();
        let hour = Duration::from_secs(3600);
        let busy = tokio::time::timeout(hour, activity.timed_out(|| true));
        assert!(busy.await.is_err());
        drop(request);
        assert_eq!(
            outcome(&activity, true).await,
            (ConnectionPhase::Sending, 300)
        );
        activity.on_flush();
        assert_eq!(outcome(&activity, true).await, (ConnectionPhase::Idle, 10));
        assert_eq!(
            outcome(&activity, false).await,
            (ConnectionPhase::Idle, 290)
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_in_flight_times_out_if_its_client_reads_nothing() {
        let activity = ConnectionActivity::new(HttpProtocol::Http1, TIMEOUTS);
        let _request = activity.begin_request();
        activity.on_blocked();
        activity.on_write();
        let busy = tokio::time::timeout(Duration::from_secs(3600), activity.timed_out(|| false));
        assert!(busy.await.is_err());

        activity.on_blocked();
        tokio::time::advance(Duration::from_secs(100)).await;
        activity.on_blocked();
        assert_eq!(
            outcome(&activity, false).await,
            (ConnectionPhase::Sending, 200)
        );
    }

    #[tokio::test(start_paused = true)]
    async fn pings_do_not_keep_an_http2_connection_open() {
        let activity = ConnectionActivity::new(HttpProtocol::Http2, TIMEOUTS);
        tokio::time::advance(Duration::from_secs(100)).await;
        activity.on_read();
        activity.on_write();
        activity.on_flush();
        assert_eq!(
            outcome(&activity, false).await,
            (ConnectionPhase::Idle, 200)
        );
        activity.on_closing();
        assert_eq!(outcome(&activity, false).await, (ConnectionPhase::Idle, 2));
    }
}
