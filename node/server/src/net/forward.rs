//! Request forwarding: a follower sends whole requests to the leader over the cluster port, as
//! HTTP/2 over mutual TLS 1.3 with ALPN `strongroom-forward/1`.
//!
//! Invariants
//! - A request that was not sent is distinguished from one whose response was lost.
//! - A forwarded request is never forwarded again (see `Service::follower_api`).
//! - Response sizes and waiting times are bounded.
//! - Once another node leads, no request waits for a connection to the former leader, and a request
//!   in flight waits at most [`FORMER_LEADER_GRACE`] for its response. That limit does not apply to
//!   [`Forwarder::forward_stream`] and [`Forwarder::send_to_member`].

use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures_util::{
    FutureExt as _, TryFutureExt as _,
    future::{BoxFuture, Shared},
};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::{body::Body, client::conn::http2::SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use metrics::{
    Counter, Gauge, Histogram, counter, describe_counter, describe_gauge, describe_histogram,
    gauge, histogram,
};
use parking_lot::Mutex;
use strongroom_base::errors::format_chain;
use strongroom_core::ports::{BodyStream, ForwardError};
use strongroom_raft::{DialError, PeerStream, Raft, RaftId, RaftRole};
use tokio::sync::watch;

/// ALPN name of forwarded requests; the number is the protocol version.
pub(crate) const ALPN: &str = "strongroom-forward/1";

/// HTTP/2 multiplexes requests, but several connections spread the encryption over cores.
const CONNECTIONS_PER_LEADER: usize = 2;
/// A larger response is an error; no API response comes close.
const MAX_RESPONSE_BYTES: usize = 64 << 20;
const RETRY_DELAY: Duration = Duration::from_millis(20);
/// The longest an unsent request waits for a leader and for a connection to it.
const SEND_TIMEOUT: Duration = Duration::from_secs(15);
/// How long to wait for a former leader's response. A leader that transferred leadership or was
/// deposed still responds to the requests it has received; one that has crashed or is unreachable
/// does not.
const FORMER_LEADER_GRACE: Duration = Duration::from_millis(500);

/// The longest wait for the response to a streamed request. The leader cuts off a stalled upload
/// much earlier.
const STREAM_TIMEOUT: Duration = Duration::from_secs(24 * 3600);

type RequestSender = SendRequest<Full<Bytes>>;

/// A connection that is established or still connecting.
type SharedConnection = Shared<BoxFuture<'static, Result<RequestSender, Arc<ConnectError>>>>;

/// Why there is no connection to a member. No request was sent, so it may be retried.
#[derive(Debug, thiserror::Error)]
enum ConnectError {
    #[error(transparent)]
    Dial(#[from] DialError),
    #[error(transparent)]
    Handshake(#[from] hyper::Error),
}

/// Sends requests to the current leader.
pub(crate) struct Forwarder {
    raft: Raft,
    local_raft_id: RaftId,
    pool: ForwardConnectionPool,
    next_slot: AtomicUsize,
    metrics: ForwardMetrics,
}

impl Forwarder {
    pub(crate) fn new(raft: Raft) -> Self {
        Self {
            local_raft_id: RaftId(raft.status().raft_id),
            raft,
            pool: ForwardConnectionPool::default(),
            next_slot: AtomicUsize::new(0),
            metrics: ForwardMetrics::register(),
        }
    }

    /// Sends `request` to the leader. Waits up to [`SEND_TIMEOUT`] for a leader, and until
    /// `deadline` for the response.
    pub(crate) async fn forward(
        &self,
        request: http::Request<Bytes>,
        deadline: Instant,
    ) -> Result<http::Response<Bytes>, ForwardError> {
        let _in_flight = self.metrics.track_in_flight();
        let started = Instant::now();
        let outcome = self.send_with_retry(request, deadline).await;
        self.metrics.record_outcome(&outcome, started.elapsed());
        outcome
    }

    async fn send_with_retry(
        &self,
        request: http::Request<Bytes>,
        deadline: Instant,
    ) -> Result<http::Response<Bytes>, ForwardError> {
        let (head, body) = request.into_parts();
        let mut request = http::Request::from_parts(to_http2_head(head)?, Full::new(body));
        let send_deadline = deadline.min(Instant::now() + SEND_TIMEOUT);
        loop {
            let leader = self.wait_for_leader(send_deadline).await?;
            let error = match self.send(leader, request, send_deadline, deadline).await {
                Ok(response) => return Ok(response),
                Err(ForwardAttemptError::OutcomeUnknown(reason)) => {
                    return Err(ForwardError::Unknown(reason));
                }
                Err(ForwardAttemptError::NotSent(unsent, reason)) => {
                    request = *unsent;
                    reason
                }
            };
            if Instant::now() + RETRY_DELAY >= send_deadline {
                return Err(ForwardError::NotSent(error));
            }
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Like [`Forwarder::forward`], for a body of any length. The request uses its own connection,
    /// so that it does not delay others, and is sent only once. `send_deadline` bounds everything
    /// before it is sent.
    pub(crate) async fn forward_stream(
        &self,
        request: http::Request<BodyStream>,
        send_deadline: Instant,
    ) -> Result<http::Response<Bytes>, ForwardError> {
        let (head, body) = request.into_parts();
        let head = to_http2_head(head)?;

        let mut sender = loop {
            let leader = self.wait_for_leader(send_deadline).await?;
            match connect_to_leader(&self.raft, leader).await {
                Ok(sender) => break sender,
                Err(error) if Instant::now() + RETRY_DELAY >= send_deadline => {
                    return Err(ForwardError::NotSent(format_chain(&error)));
                }
                Err(_) => tokio::time::sleep(RETRY_DELAY).await,
            }
        };

        let exchange = async {
            let request = http::Request::from_parts(head, body);
            let response = sender.send_request(request).await;
            let (head, body) = response
                .map_err(|error| ForwardError::Unknown(format_chain(&error)))?
                .into_parts();
            let body = Limited::new(body, MAX_RESPONSE_BYTES)
                .collect()
                .await
                .map_err(|error| ForwardError::Unknown(format_chain(error.as_ref())))?;
            Ok(http::Response::from_parts(head, body.to_bytes()))
        };

        tokio::time::timeout(STREAM_TIMEOUT, exchange)
            .await
            .unwrap_or_else(|_elapsed| {
                Err(ForwardError::Unknown("the request timed out".to_owned()))
            })
    }

    /// Sends `request` to the member with this Raft ID, whether or not it leads.
    pub(crate) async fn send_to_member(
        &self,
        member: RaftId,
        request: http::Request<Bytes>,
        deadline: Instant,
    ) -> Result<http::Response<Bytes>, ForwardError> {
        let (head, body) = request.into_parts();
        let request = http::Request::from_parts(to_http2_head(head)?, Full::new(body));

        let raft = self.raft.clone();
        // This slot is separate from those for forwarding, whose connections close when the member
        // loses leadership.
        let slot = ConnectionSlot {
            raft_id: member,
            number: CONNECTIONS_PER_LEADER,
        };
        let connecting = self.pool.get_or_connect(slot, async move {
            http2_handshake(raft.dial_member(member.0, ALPN).await?).await
        });

        let exchange = async {
            let connected = connecting.await;
            let mut sender =
                connected.map_err(|error| ForwardError::NotSent(format_chain(&error)))?;
            let response = sender.send_request(request).await;
            let response = response.map_err(|error| ForwardError::Unknown(format_chain(&error)))?;
            let (head, body) = response.into_parts();
            let body = Limited::new(body, MAX_RESPONSE_BYTES).collect().await;
            let body = body.map_err(|error| ForwardError::Unknown(format_chain(error.as_ref())))?;
            Ok(http::Response::from_parts(head, body.to_bytes()))
        };

        tokio::time::timeout_at(deadline.into(), exchange)
            .await
            .unwrap_or_else(|_elapsed| {
                Err(ForwardError::Unknown("the request timed out".to_owned()))
            })
    }

    async fn wait_for_leader(&self, deadline: Instant) -> Result<RaftId, ForwardError> {
        let mut changes = self.raft.watch();
        let mut has_waited = false;
        loop {
            let role = *changes.borrow_and_update();
            match role.leader.map(RaftId) {
                Some(leader) if leader != self.local_raft_id => return Ok(leader),
                Some(_) if role.is_ready_leader => {
                    return Err(ForwardError::NotSent(
                        "this node became the leader".to_owned(),
                    ));
                }
                Some(_) | None => {}
            }

            let remaining = deadline.saturating_duration_since(Instant::now());
            if remaining.is_zero() {
                return Err(ForwardError::NoLeader);
            }
            if !has_waited {
                has_waited = true;
                self.metrics.waited_for_leader.increment(1);
            }
            // A timeout only triggers the next check.
            let _ = tokio::time::timeout(remaining.min(RETRY_DELAY), changes.changed()).await;
        }
    }

    async fn send(
        &self,
        leader: RaftId,
        request: http::Request<Full<Bytes>>,
        connect_deadline: Instant,
        deadline: Instant,
    ) -> Result<http::Response<Bytes>, ForwardAttemptError> {
        let slot = ConnectionSlot {
            raft_id: leader,
            number: self.next_slot.fetch_add(1, Ordering::Relaxed) % CONNECTIONS_PER_LEADER,
        };
        // Connecting has its own deadline, so that with an unreachable leader the caller still
        // learns in time that nothing was sent.
        let raft = self.raft.clone();
        let connecting = self
            .pool
            .get_or_connect(slot, async move { connect_to_leader(&raft, leader).await });
        let connected = tokio::time::timeout_at(connect_deadline.into(), connecting).await;
        let mut sender = match connected {
            Ok(Ok(sender)) => sender,
            Ok(Err(error)) => {
                let reason = format_chain(&error);
                return Err(ForwardAttemptError::NotSent(Box::new(request), reason));
            }
            Err(_elapsed) => {
                let reason = "connecting to the leader timed out".to_owned();
                return Err(ForwardAttemptError::NotSent(Box::new(request), reason));
            }
        };

        let exchange = async {
            let response = match sender.try_send_request(request).await {
                Ok(response) => response,
                Err(mut error) => {
                    let unsent = error.take_message();
                    let reason = format_chain(error.error());
                    return Err(match unsent {
                        Some(request) => ForwardAttemptError::NotSent(Box::new(request), reason),
                        None => ForwardAttemptError::OutcomeUnknown(reason),
                    });
                }
            };
            let (head, body) = response.into_parts();
            let body = Limited::new(body, MAX_RESPONSE_BYTES)
                .collect()
                .await
                .map_err(|error| {
                    ForwardAttemptError::OutcomeUnknown(format_chain(error.as_ref()))
                })?;
            Ok(http::Response::from_parts(head, body.to_bytes()))
        };

        tokio::select! {
            // A broken connection fails the exchange, and the next request replaces it.
            exchange = exchange => exchange,
            () = wait_for_successor(self.raft.watch(), leader) => {
                let reason = "leadership changed, and the previous leader does not respond";
                Err(ForwardAttemptError::OutcomeUnknown(reason.to_owned()))
            }
            () = tokio::time::sleep_until(deadline.into()) => {
                Err(ForwardAttemptError::OutcomeUnknown("the request timed out".to_owned()))
            }
        }
    }
}

/// One of the connections to a member.
#[derive(PartialEq, Eq, Hash)]
struct ConnectionSlot {
    raft_id: RaftId,
    number: usize,
}

/// The connections to other members.
#[derive(Default)]
struct ForwardConnectionPool(Mutex<HashMap<ConnectionSlot, SharedConnection>>);

impl ForwardConnectionPool {
    /// Returns the connection in `slot`. If there is none, all callers share one `connect` attempt:
    /// after a failover, a thousand waiting requests need only one connection, and all learn at
    /// once if it fails.
    fn get_or_connect(
        &self,
        slot: ConnectionSlot,
        connect: impl Future<Output = Result<RequestSender, ConnectError>> + Send + 'static,
    ) -> SharedConnection {
        let mut pool = self.0.lock();
        let is_usable = |existing: &&SharedConnection| match existing.peek() {
            None => true,
            Some(Ok(sender)) => !sender.is_closed(),
            Some(Err(_)) => false,
        };
        if let Some(existing) = pool.get(&slot).filter(is_usable) {
            return existing.clone();
        }
        let connecting = connect.map_err(Arc::new).boxed().shared();
        // The attempt must not pause when its callers give up. The member would close the unfinished
        // connection, and a much later caller would get that failure.
        tokio::spawn(connecting.clone());
        pool.insert(slot, connecting.clone());
        connecting
    }
}

/// Resolves when another node has led in `leader`'s place for [`FORMER_LEADER_GRACE`].
async fn wait_for_successor(mut role: watch::Receiver<RaftRole>, leader: RaftId) {
    let has_other_leader = |role: &RaftRole| role.leader.is_some_and(|id| RaftId(id) != leader);
    if role.wait_for(has_other_leader).await.is_err() {
        // This node is stopping, so it will never see another leader.
        std::future::pending().await
    }
    tokio::time::sleep(FORMER_LEADER_GRACE).await;
}

/// Connects to `leader`. The connection lasts only while that node leads.
async fn connect_to_leader<B>(raft: &Raft, leader: RaftId) -> Result<SendRequest<B>, ConnectError>
where
    B: Body<Data: Send, Error: Into<Box<dyn std::error::Error + Send + Sync>>>
        + Send
        + Unpin
        + 'static,
{
    http2_handshake(raft.dial_leader(leader.0, ALPN).await?).await
}

/// Starts HTTP/2 on a connection between nodes.
async fn http2_handshake<B>(stream: PeerStream) -> Result<SendRequest<B>, ConnectError>
where
    B: Body<Data: Send, Error: Into<Box<dyn std::error::Error + Send + Sync>>>
        + Send
        + Unpin
        + 'static,
{
    let (sender, connection) = hyper::client::conn::http2::Builder::new(TokioExecutor::new())
        .timer(TokioTimer::new())
        .keep_alive_interval(Some(Duration::from_secs(1)))
        .keep_alive_timeout(Duration::from_secs(2))
        .keep_alive_while_idle(true)
        .initial_stream_window_size(1 << 20)
        .initial_connection_window_size(16 << 20)
        .handshake(TokioIo::new(stream))
        .await?;
    tokio::spawn(async move {
        if let Err(error) = connection.await {
            tracing::debug!(%error, "a forwarding connection closed");
        }
    });
    Ok(sender)
}

/// Metrics of forwarded requests.
struct ForwardMetrics {
    duration: Histogram,
    completed: Counter,
    not_sent: Counter,
    unknown: Counter,
    /// Requests that waited because there was no leader.
    waited_for_leader: Counter,
    in_flight: Gauge,
}

/// Counts one request as in flight until it is dropped, including by cancellation.
struct InFlightGaugeGuard<'a>(&'a Gauge);

impl Drop for InFlightGaugeGuard<'_> {
    fn drop(&mut self) {
        self.0.decrement(1.0);
    }
}

impl ForwardMetrics {
    fn register() -> Self {
        describe_histogram!(
            "strongroom.forward_seconds",
            "Time to forward a request to the leader, including any wait for an election"
        );
        describe_counter!(
            "strongroom.forwards_total",
            "Requests forwarded to the leader, by outcome"
        );
        describe_counter!(
            "strongroom.forwards_held_total",
            "Forwarded requests that waited for a leader"
        );
        describe_gauge!(
            "strongroom.forwards_in_flight",
            "Forwarded requests in flight"
        );

        let outcome = |name: &'static str| counter!("strongroom.forwards_total", "outcome" => name);
        Self {
            duration: histogram!("strongroom.forward_seconds"),
            completed: outcome("answered"),
            not_sent: outcome("not_sent"),
            unknown: outcome("unknown"),
            waited_for_leader: counter!("strongroom.forwards_held_total"),
            in_flight: gauge!("strongroom.forwards_in_flight"),
        }
    }

    fn track_in_flight(&self) -> InFlightGaugeGuard<'_> {
        self.in_flight.increment(1.0);
        InFlightGaugeGuard(&self.in_flight)
    }

    fn record_outcome(
        &self,
        outcome: &Result<http::Response<Bytes>, ForwardError>,
        elapsed: Duration,
    ) {
        match outcome {
            Ok(_) => {
                self.completed.increment(1);
                self.duration.record(elapsed.as_secs_f64());
            }
            Err(ForwardError::NotSent(_) | ForwardError::NoLeader) => self.not_sent.increment(1),
            Err(ForwardError::Unknown(_)) => self.unknown.increment(1),
        }
    }
}

/// Why one attempt to forward a request failed. An unsent request is returned, so that it can be
/// sent again.
enum ForwardAttemptError {
    NotSent(Box<http::Request<Full<Bytes>>>, String),
    OutcomeUnknown(String),
}

/// Adapts a request head to HTTP/2: an absolute URI, and no connection-specific headers.
fn to_http2_head(mut head: http::request::Parts) -> Result<http::request::Parts, ForwardError> {
    let path = head
        .uri
        .path_and_query()
        .map_or("/", http::uri::PathAndQuery::as_str);
    head.uri = format!("https://leader.strongroom{path}")
        .parse()
        .map_err(|error: http::uri::InvalidUri| ForwardError::NotSent(error.to_string()))?;
    head.version = http::Version::HTTP_2;
    for name in [
        "connection",
        "content-length",
        "expect",
        "host",
        "keep-alive",
        "proxy-connection",
        "te",
        "transfer-encoding",
        "upgrade",
    ] {
        head.headers.remove(name);
    }
    Ok(head)
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicU32;

    use super::*;

    #[tokio::test]
    async fn concurrent_callers_share_one_connection_attempt_and_its_failure() {
        let pool = ForwardConnectionPool::default();
        let attempts = Arc::new(AtomicU32::new(0));
        let (fail, _) = watch::channel(false);
        let connection = || {
            let attempts = Arc::clone(&attempts);
            let mut fail = fail.subscribe();
            let slot = ConnectionSlot {
                raft_id: RaftId(1),
                number: 0,
            };
            pool.get_or_connect(slot, async move {
                attempts.fetch_add(1, Ordering::Relaxed);
                fail.wait_for(|fail| *fail).await.unwrap();
                Err(DialError::NoNetwork.into())
            })
        };
        let mut waiting = futures_util::future::join_all((0..1000).map(|_| connection()));
        assert!((&mut waiting).now_or_never().is_none());
        fail.send_replace(true);
        assert!(waiting.await.iter().all(Result::is_err));
        assert_eq!(attempts.load(Ordering::Relaxed), 1);
        assert!(connection().await.is_err());
        let attempts = attempts.load(Ordering::Relaxed);
        assert_eq!(
            attempts, 2,
            "a caller that arrives after the failure dials again"
        );
    }

    #[tokio::test]
    async fn an_attempt_continues_after_its_callers_have_given_up() {
        let pool = ForwardConnectionPool::default();
        let slot = ConnectionSlot {
            raft_id: RaftId(1),
            number: 0,
        };
        let (dial, dialed) = tokio::sync::oneshot::channel();
        let (finish, finished) = tokio::sync::oneshot::channel();
        let abandoned = pool.get_or_connect(slot, async move {
            dialed.await.unwrap();
            finish.send(()).unwrap();
            Err(DialError::NoNetwork.into())
        });
        assert!(abandoned.now_or_never().is_none());
        dial.send(()).unwrap();
        let finished = tokio::time::timeout(Duration::from_secs(30), finished).await;
        assert_eq!(finished, Ok(Ok(())));
    }

    #[tokio::test]
    async fn a_response_is_awaited_until_another_node_has_led_for_the_grace_period() {
        let role = |leader| RaftRole {
            leader,
            ..RaftRole::default()
        };
        let (sender, receiver) = watch::channel(role(Some(1)));
        let mut waiting = std::pin::pin!(wait_for_successor(receiver, RaftId(1)));
        assert!((&mut waiting).now_or_never().is_none());
        // An election is in progress.
        sender.send_replace(role(None));
        assert!((&mut waiting).now_or_never().is_none());
        sender.send_replace(role(Some(2)));
        let began = Instant::now();
        waiting.await;
        assert!(began.elapsed() >= FORMER_LEADER_GRACE);
    }

    #[test]
    fn a_forwarded_request_keeps_path_query_and_token_but_no_connection_headers() {
        let request = http::Request::put("/v1/kv/a%20b?list=true")
            .header("host", "lb:8200")
            .header("connection", "keep-alive")
            .header("x-vault-token", "t")
            .body(Bytes::from_static(b"{}"))
            .unwrap();
        let prepared = to_http2_head(request.into_parts().0).unwrap();
        assert_eq!(
            prepared.uri.path_and_query().unwrap().as_str(),
            "/v1/kv/a%20b?list=true"
        );
        assert_eq!(prepared.headers.get("x-vault-token").unwrap(), "t");
        assert!(prepared.headers.get("connection").is_none());
        assert!(prepared.headers.get("host").is_none());
    }
}
