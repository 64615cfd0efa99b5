//! Requests between nodes: a follower sends whole requests to the leader over the cluster port, HTTP/2 over mutual
//! TLS 1.3, ALPN `strongroom-forward/1`.
//!
//! Invariants
//! - A request that was not sent is told apart from one whose answer was lost.
//! - Requests arriving here are never forwarded again (see `forwarded_router`).
//! - Answers and waiting are bounded.
//! - No request waits for a former leader once another node leads: not at all for a connection to it, and for an answer in
//!   flight no longer than [`GRACE`].

use std::{
    collections::HashMap,
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures_util::{
    FutureExt as _,
    future::{BoxFuture, Shared},
};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::{body::Body, client::conn::http2::SendRequest};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use metrics::{
    Counter, Gauge, Histogram, counter, describe_counter, describe_gauge, describe_histogram,
    gauge, histogram,
};
use strongroom_base::errors::chain;
use strongroom_core::ports::{ForwardError, Stream};
use strongroom_raft::{PeerStream, Raft, Role};
use tokio::sync::watch;

/// ALPN name of forwarded requests; the number is the version of what is spoken inside.
pub(crate) const ALPN: &str = "strongroom-forward/1";

/// Connections to one leader: HTTP/2 multiplexes, more than one spreads the encryption over cores.
const CONNECTIONS: usize = 2;
/// A forwarded answer larger than this is an error; no API answer comes near.
const MAX_ANSWER: usize = 64 << 20;
const RETRY_PAUSE: Duration = Duration::from_millis(20);
/// Longest a request waits that has not been sent: for a leader, and for a connection to it.
const HOLD: Duration = Duration::from_secs(15);
/// A leader that has handed over, and one that was deposed, still answers what it had been asked. One that has vanished does not.
const GRACE: Duration = Duration::from_millis(500);

/// Longest wait for the answer to a request with a body of any length; one that stands still is cut off long before.
const LONGEST_STREAM: Duration = Duration::from_secs(24 * 3600);

type Sender = SendRequest<Full<Bytes>>;

/// A connection, from its first packet on.
type Connecting = Shared<BoxFuture<'static, Result<Sender, String>>>;

/// Sends requests to whoever leads.
pub(crate) struct Forwarder {
    raft: Raft,
    own_id: u64,
    pool: Pool,
    next: AtomicUsize,
    metrics: Metrics,
}

impl Forwarder {
    pub(crate) fn new(raft: Raft) -> Self {
        Self {
            own_id: raft.status().raft_id,
            raft,
            pool: Pool::default(),
            next: AtomicUsize::new(0),
            metrics: Metrics::register(),
        }
    }

    /// Sends `request` to the leader, waiting for one for [`HOLD`], and for its answer until `deadline`.
    pub(crate) async fn forward(
        &self,
        request: http::Request<Bytes>,
        deadline: Instant,
    ) -> Result<http::Response<Bytes>, ForwardError> {
        let _waiting = self.metrics.enter();
        let began = Instant::now();
        let outcome = self.until_sent(request, deadline).await;
        self.metrics.ended(&outcome, began.elapsed());
        outcome
    }

    async fn until_sent(
        &self,
        request: http::Request<Bytes>,
        deadline: Instant,
    ) -> Result<http::Response<Bytes>, ForwardError> {
        let (head, body) = request.into_parts();
        let mut request = http::Request::from_parts(prepare(head)?, Full::new(body));
        let held_until = deadline.min(Instant::now() + HOLD);
        loop {
            let leader = self.wait_for_leader(held_until).await?;
            let error = match self.send(leader, request, held_until, deadline).await {
                Ok(response) => return Ok(response),
                Err(Attempt::Unknown(why)) => return Err(ForwardError::Unknown(why)),
                Err(Attempt::NotSent(back, why)) => {
                    request = *back;
                    why
                }
            };
            if Instant::now() + RETRY_PAUSE >= held_until {
                return Err(ForwardError::NotSent(error));
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    /// As [`Forwarder::forward`], for a body of any length: it goes over a connection of its own, so that it does not
    /// hold up others, and is sent once. `until` bounds everything before that.
    pub(crate) async fn forward_stream(
        &self,
        request: http::Request<Stream>,
        until: Instant,
    ) -> Result<http::Response<Bytes>, ForwardError> {
        let (head, body) = request.into_parts();
        let head = prepare(head)?;
        let mut sender = loop {
            let leader = self.wait_for_leader(until).await?;
            match connect(&self.raft, leader).await {
                Ok(sender) => break sender,
                Err(why) if Instant::now() + RETRY_PAUSE >= until => {
                    return Err(ForwardError::NotSent(why));
                }
                Err(_) => tokio::time::sleep(RETRY_PAUSE).await,
            }
        };
        let answer = async {
            let request = http::Request::from_parts(head, body);
            let response = sender.send_request(request).await;
            let (head, body) = response
                .map_err(|error| ForwardError::Unknown(chain(&error)))?
                .into_parts();
            let body = Limited::new(body, MAX_ANSWER)
                .collect()
                .await
                .map_err(|error| ForwardError::Unknown(chain(error.as_ref())))?;
            Ok(http::Response::from_parts(head, body.to_bytes()))
        };
        tokio::time::timeout(LONGEST_STREAM, answer)
            .await
            .unwrap_or_else(|_elapsed| {
                Err(ForwardError::Unknown("the request timed out".to_owned()))
            })
    }

    /// Sends `request` to the member with this Raft id, and to no other.
    pub(crate) async fn ask_member(
        &self,
        member: u64,
        request: http::Request<Bytes>,
        deadline: Instant,
    ) -> Result<http::Response<Bytes>, ForwardError> {
        let (head, body) = request.into_parts();
        let request = http::Request::from_parts(prepare(head)?, Full::new(body));
        let raft = self.raft.clone();
        // Beside the connections to it as the leader, which end with its leadership.
        let connecting = self.pool.connection((member, CONNECTIONS), async move {
            let stream = raft.dial_member(member, ALPN).await;
            speak(stream.map_err(|error| chain(&error))?).await
        });
        let answer = async {
            let mut sender = connecting.await.map_err(ForwardError::NotSent)?;
            let response = sender.send_request(request).await;
            let response = response.map_err(|error| ForwardError::Unknown(chain(&error)))?;
            let (head, body) = response.into_parts();
            let body = Limited::new(body, MAX_ANSWER).collect().await;
            let body = body.map_err(|error| ForwardError::Unknown(chain(error.as_ref())))?;
            Ok(http::Response::from_parts(head, body.to_bytes()))
        };
        tokio::time::timeout_at(deadline.into(), answer)
            .await
            .unwrap_or_else(|_elapsed| {
                Err(ForwardError::Unknown("the request timed out".to_owned()))
            })
    }

    async fn wait_for_leader(&self, deadline: Instant) -> Result<u64, ForwardError> {
        let mut changes = self.raft.watch();
        let mut held = false;
        loop {
            let role = *changes.borrow_and_update();
            match role.leader {
                Some(leader) if leader != self.own_id => return Ok(leader),
                Some(_) if role.is_ready_leader => {
                    return Err(ForwardError::NotSent(
                        "this node became the leader".to_owned(),
                    ));
                }
                Some(_) | None => {}
            }
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return Err(ForwardError::NoLeader);
            }
            if !held {
                held = true;
                self.metrics.held.increment(1);
            }
            // A time-out only means: look again.
            let _ = tokio::time::timeout(left.min(RETRY_PAUSE), changes.changed()).await;
        }
    }

    async fn send(
        &self,
        leader: u64,
        request: http::Request<Full<Bytes>>,
        connect_until: Instant,
        deadline: Instant,
    ) -> Result<http::Response<Bytes>, Attempt> {
        let slot = (
            leader,
            self.next.fetch_add(1, Ordering::Relaxed) % CONNECTIONS,
        );
        // A leader that cannot be reached must not take the time in which the caller still learns that nothing was sent.
        let raft = self.raft.clone();
        let connecting = self
            .pool
            .connection(slot, async move { connect(&raft, leader).await });
        let connected = tokio::time::timeout_at(connect_until.into(), connecting).await;
        let mut sender = match connected {
            Ok(Ok(sender)) => sender,
            Ok(Err(why)) => return Err(Attempt::NotSent(Box::new(request), why)),
            Err(_elapsed) => {
                let why = "connecting to the leader timed out".to_owned();
                return Err(Attempt::NotSent(Box::new(request), why));
            }
        };
        let answer = async {
            let response = match sender.try_send_request(request).await {
                Ok(response) => response,
                Err(mut error) => {
                    let back = error.take_message();
                    let why = chain(error.error());
                    return Err(match back {
                        Some(request) => Attempt::NotSent(Box::new(request), why),
                        None => Attempt::Unknown(why),
                    });
                }
            };
            let (head, body) = response.into_parts();
            let body = Limited::new(body, MAX_ANSWER)
                .collect()
                .await
                .map_err(|error| Attempt::Unknown(chain(error.as_ref())))?;
            Ok(http::Response::from_parts(head, body.to_bytes()))
        };
        tokio::select! {
            // A connection that broke says so itself and is replaced by the next request.
            answer = answer => answer,
            () = succeeded(self.raft.watch(), leader) => {
                Err(Attempt::Unknown("leadership changed, and the previous leader does not respond".to_owned()))
            }
            () = tokio::time::sleep_until(deadline.into()) => {
                Err(Attempt::Unknown("the request timed out".to_owned()))
            }
        }
    }
}

/// The connections to leaders, by Raft id and number.
#[derive(Default)]
struct Pool(Mutex<HashMap<(u64, usize), Connecting>>);

impl Pool {
    /// The connection in `slot`. If there is none, one attempt is made for all who ask, by `connect`: after a fail-over a
    /// thousand waiting requests need one connection, and if it fails, they all learn it then.
    fn connection(
        &self,
        slot: (u64, usize),
        connect: impl Future<Output = Result<Sender, String>> + Send + 'static,
    ) -> Connecting {
        let mut pool = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let usable = |existing: &&Connecting| match existing.peek() {
            None => true,
            Some(Ok(sender)) => !sender.is_closed(),
            Some(Err(_)) => false,
        };
        if let Some(existing) = pool.get(&slot).filter(usable) {
            return existing.clone();
        }
        let connecting = connect.boxed().shared();
        pool.insert(slot, connecting.clone());
        connecting
    }
}

/// Resolves when another node has led in `leader`'s place for [`GRACE`].
async fn succeeded(mut role: watch::Receiver<Role>, leader: u64) {
    let another = |role: &Role| role.leader.is_some_and(|id| id != leader);
    if role.wait_for(another).await.is_err() {
        // This node stops, and nobody leads any more as far as it will know.
        std::future::pending().await
    }
    tokio::time::sleep(GRACE).await;
}

/// Connects to `leader`, for as long as it leads.
async fn connect<B>(raft: &Raft, leader: u64) -> Result<SendRequest<B>, String>
where
    B: Body<Data: Send, Error: Into<Box<dyn std::error::Error + Send + Sync>>>
        + Send
        + Unpin
        + 'static,
{
    let stream = raft
        .dial_leader(leader, ALPN)
        .await
        .map_err(|error| chain(&error))?;
    speak(stream).await
}

/// HTTP/2 over a connection between nodes.
async fn speak<B>(stream: PeerStream) -> Result<SendRequest<B>, String>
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
        .await
        .map_err(|error| chain(&error))?;
    tokio::spawn(async move {
        if let Err(error) = connection.await {
            tracing::debug!(%error, "a forwarding connection closed");
        }
    });
    Ok(sender)
}

/// What is counted of forwarded requests.
struct Metrics {
    time: Histogram,
    answered: Counter,
    not_sent: Counter,
    unknown: Counter,
    /// Waited because there was no leader.
    held: Counter,
    in_flight: Gauge,
}

/// One request in flight; counted out when dropped, however that comes.
struct InFlight<'a>(&'a Gauge);

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        self.0.decrement(1.0);
    }
}

impl Metrics {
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
            time: histogram!("strongroom.forward_seconds"),
            answered: outcome("answered"),
            not_sent: outcome("not_sent"),
            unknown: outcome("unknown"),
            held: counter!("strongroom.forwards_held_total"),
            in_flight: gauge!("strongroom.forwards_in_flight"),
        }
    }

    fn enter(&self) -> InFlight<'_> {
        self.in_flight.increment(1.0);
        InFlight(&self.in_flight)
    }

    fn ended(&self, outcome: &Result<http::Response<Bytes>, ForwardError>, took: Duration) {
        match outcome {
            Ok(_) => {
                self.answered.increment(1);
                self.time.record(took.as_secs_f64());
            }
            Err(ForwardError::NotSent(_) | ForwardError::NoLeader) => self.not_sent.increment(1),
            Err(ForwardError::Unknown(_)) => self.unknown.increment(1),
        }
    }
}

enum Attempt {
    NotSent(Box<http::Request<Full<Bytes>>>, String),
    Unknown(String),
}

/// Makes the request fit for HTTP/2: absolute URI, no connection headers.
fn prepare(mut head: http::request::Parts) -> Result<http::request::Parts, ForwardError> {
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
    use std::sync::{Arc, atomic::AtomicU32};

    use super::*;

    #[tokio::test]
    async fn all_who_wait_share_one_attempt_to_connect_and_learn_of_its_failure_together() {
        let (pool, attempts) = (Pool::default(), Arc::new(AtomicU32::new(0)));
        let (fail, _) = watch::channel(false);
        let connection = || {
            let (attempts, mut fail) = (Arc::clone(&attempts), fail.subscribe());
            pool.connection((1, 0), async move {
                attempts.fetch_add(1, Ordering::Relaxed);
                let failed = fail.wait_for(|fail| *fail).await;
                Err(format!("no answer, {}", failed.is_ok()))
            })
        };
        let mut waiting = futures_util::future::join_all((0..1000).map(|_| connection()));
        assert!((&mut waiting).now_or_never().is_none());
        fail.send_replace(true);
        assert!(waiting.await.iter().all(Result::is_err));
        assert_eq!(attempts.load(Ordering::Relaxed), 1);
        assert!(connection().await.is_err());
        let attempts = attempts.load(Ordering::Relaxed);
        assert_eq!(attempts, 2, "who comes afterwards tries again");
    }

    #[tokio::test]
    async fn an_answer_is_waited_for_until_another_node_has_led_for_a_moment() {
        let role = |leader| Role {
            leader,
            ..Role::default()
        };
        let (sender, receiver) = watch::channel(role(Some(1)));
        let mut waiting = std::pin::pin!(succeeded(receiver, 1));
        assert!((&mut waiting).now_or_never().is_none());
        // An election is in progress.
        sender.send_replace(role(None));
        assert!((&mut waiting).now_or_never().is_none());
        sender.send_replace(role(Some(2)));
        let began = Instant::now();
        waiting.await;
        assert!(began.elapsed() >= GRACE);
    }

    #[test]
    fn a_forwarded_request_keeps_path_query_and_token_but_no_connection_headers() {
        let request = http::Request::put("/v1/kv/a%20b?list=true")
            .header("host", "lb:8200")
            .header("connection", "keep-alive")
            .header("x-vault-token", "t")
            .body(Bytes::from_static(b"{}"))
            .unwrap();
        let prepared = prepare(request.into_parts().0).unwrap();
        assert_eq!(
            prepared.uri.path_and_query().unwrap().as_str(),
            "/v1/kv/a%20b?list=true"
        );
        assert_eq!(prepared.headers.get("x-vault-token").unwrap(), "t");
        assert!(prepared.headers.get("connection").is_none());
        assert!(prepared.headers.get("host").is_none());
    }
}
