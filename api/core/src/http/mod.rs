//! HTTP around the [pipeline](crate::dispatch): decode the head → admit → read the body → choose the node → execute, forward or retry.
//!
//! Invariants
//! - Reads are answered here after a linearizable barrier, unless the client asks for a stale one; what may write is carried out by the leader only.
//! - A request that a follower sent is never sent on again.
//! - A request that [needs an HSM](crate::dispatch::failover) which this node has lost goes to the leader, or waits for the next one.
//! - Nothing of a body is read before the token is known, but for the few endpoints that need none ([`admit`]).
//! - No answer comes from the state of a leader that has been deposed, whether it knows that or not.
//! - Every request ends by its deadline; a panic in a handler is a 500, never the end of the process.
//! - Neither path nor content of a request is logged: names of secrets are secrets.

mod admit;
pub mod alarm;
mod certificate;
mod client;
mod cross_origin;
mod form;
mod forward;
mod head;
mod here;
mod json_limits;
mod limits;
mod metrics;
mod monitor;
pub mod pages;
pub mod places;
mod read;
mod redirect;
pub mod request;
mod request_id;
mod secondary;
mod serve;
mod settings;
mod snapshot;
mod timeouts;
mod write;

use std::{
    future::{Future as _, poll_fn},
    panic::{AssertUnwindSafe, catch_unwind},
    pin::pin,
    sync::{Arc, OnceLock},
    task::Poll,
    time::Instant,
};

use bytes::Bytes;
use http::{Request, Response, Version, header};

pub use self::{
    admit::drain,
    client::{Connection, ForwardedFor, is_among},
    json_limits::JsonLimits,
    limits::Limits,
    metrics::MetricsAccess,
    settings::HttpSettings,
};
use self::{
    alarm::{Alarms, Elapsed},
    limits::request_metrics,
    redirect::{clean_path, redirect},
    timeouts::before,
};
pub use crate::message::{
    client::{Certificates, ClientAddr},
    error,
    headers::NOT_LEADER,
    response::{self, Payload},
};
use crate::{
    message::{
        error::{ApiError, OverHttp as _},
        hsm_outage, in_flight,
        label::Label,
        response::Answer,
    },
    ports::{BoxError, Stream},
    sys::{self, LocalNode},
};

/// A request's body.
pub trait RequestBody:
    http_body::Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static
{
}

impl<B> RequestBody for B where
    B: http_body::Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static
{
}

struct Server {
    node: Arc<dyn LocalNode>,
    settings: HttpSettings,
    /// Requests come from a follower: they end here.
    from_follower: bool,
    /// For HTTP/2, where every request is a task of its own.
    deadlines: Alarms,
    /// What stands beside the API.
    pages: axum::Router,
}

/// Answers requests, of whatever version of HTTP. Clones share it.
#[derive(Clone)]
pub struct Service(Arc<Server>);

impl Service {
    /// The API for clients.
    #[must_use]
    pub fn client_api(node: Arc<dyn LocalNode>, settings: HttpSettings) -> Self {
        Self::new(node, settings, false)
    }

    /// The API for requests that a follower sent to this node as the leader.
    #[must_use]
    pub fn follower_api(node: Arc<dyn LocalNode>, settings: HttpSettings) -> Self {
        Self::new(node, settings, true)
    }

    fn new(node: Arc<dyn LocalNode>, settings: HttpSettings, from_follower: bool) -> Self {
        let pages = pages::router(settings.has_console);
        Self(Arc::new(Server {
            pages,
            node,
            settings,
            from_follower,
            deadlines: Alarms::default(),
        }))
    }

    /// Answers every request that comes over `connection`, whatever happens while it is carried out.
    pub async fn answer<B: RequestBody>(
        &self,
        request: Request<B>,
        connection: &Connection,
    ) -> Response<Payload> {
        // Pages look for themselves at whose forms they take.
        let is_page = pages::are_at(request.uri().path());
        if self.0.from_follower || is_page || !request.headers().contains_key(header::ORIGIN) {
            return self.answer_any(request, connection).await;
        }
        Box::pin(cross_origin::answer(self, request, connection)).await
    }

    /// The same, whatever page a browser sends it for.
    async fn answer_any<B: RequestBody>(
        &self,
        request: Request<B>,
        connection: &Connection,
    ) -> Response<Payload> {
        let server = &*self.0;
        let may_write = !matches!(request.method().as_str(), "GET" | "HEAD" | "LIST");
        let began = Instant::now();
        let is_streamed = snapshot::may_be_streamed(request.uri().path())
            && request::namespace(request.headers()).is_ok_and(|path| path.is_empty());
        let (longest, deadlines) = if is_streamed {
            // Much later than the others: not to be kept among them.
            (snapshot::LONGEST, &Alarms::default())
        } else if request.version() < Version::HTTP_2 {
            (server.settings.max_request_duration, &connection.deadlines)
        } else {
            (server.settings.max_request_duration, &server.deadlines)
        };
        let deadline = began + longest;
        let label = Arc::new(Label {
            method: request.method().clone(),
            uri: request.uri().clone(),
            began,
            client: OnceLock::new(),
            id: OnceLock::new(),
            verdict: OnceLock::new(),
            mount: OnceLock::new(),
            is_login: OnceLock::new(),
            has_used_token: false.into(),
        });
        let shows_wrapping_token = sys::access::wrapping::is_shown(&request);
        // Large: polled where it is made, not moved from one adapter into the next.
        let work = pin!(self.work(request, connection, deadline, Arc::clone(&label)));
        let mut work = pin!(hsm_outage::scope(work));
        let mut listed = None;
        let caught = poll_fn(|context| {
            let polled = catch_unwind(AssertUnwindSafe(|| work.as_mut().poll(context)));
            match polled {
                Ok(Poll::Pending) => {
                    listed.get_or_insert_with(|| in_flight::list(&label));
                    Poll::Pending
                }
                Ok(poll) => poll.map(Ok),
                Err(panic) => Poll::Ready(Err(panic)),
            }
        });
        let outcome = match deadlines.within(deadline, caught).await {
            Ok(Ok(Err(error))) if shows_wrapping_token && error::is_unauthenticated(&error) => {
                Err(sys::access::wrapping::invalid())
            }
            Ok(Ok(outcome)) => outcome,
            // The panic's own text went to standard error.
            Ok(Err(_panic)) => Err(ApiError::Internal("a handler panicked".to_owned())),
            Err(Elapsed) if may_write => Err(ApiError::OutcomeUnknown),
            Err(Elapsed) => Err(ApiError::Unavailable("the request timed out".to_owned())),
        };
        let mut answer = outcome.unwrap_or_else(|error| {
            label
                .span()
                .in_scope(|| error.into_answer(server.from_follower))
        });
        if !server.from_follower {
            answer.headers.remove(&NOT_LEADER);
        }
        if let Some(verdict) = label.verdict.get() {
            verdict.mark(&mut answer);
        }
        request_metrics().answered(server.from_follower, answer.status, &label);
        answer.into_http()
    }

    async fn work<B: RequestBody>(
        &self,
        request: Request<B>,
        connection: &Connection,
        deadline: Instant,
        label: Arc<Label>,
    ) -> Result<Answer, ApiError> {
        let clean = clean_path(request.uri().path());
        if clean.is_none() && !self.0.from_follower && pages::are_at(request.uri().path()) {
            return Box::pin(pages::answer(self, request, connection)).await;
        }
        let (head, body) = request.into_parts();
        let must_be_heard_out = admit::must_be_heard_out(&head) && !body.is_end_stream();
        let mut unread = Some(body);
        let outcome = match clean {
            Some(clean) => Ok(redirect(&clean, head.uri.query())),
            None => match self
                .0
                .read_head(head, connection, deadline, Arc::clone(&label))
            {
                Ok(head) if head.is_streamed() => {
                    let body = unread.take().map_or_else(Stream::empty, Stream::new);
                    return Box::pin(self.0.snapshot(head, body, must_be_heard_out, connection))
                        .await;
                }
                Ok(head) => self.0.serve(head, &mut unread, connection).await,
                Err(error) => Err(error),
            },
        };
        if must_be_heard_out && let Some(body) = unread {
            let client = label.client.get().copied().unwrap_or(connection.ip());
            let heard = self.0.hear_out(client.into(), body);
            // The answer matters more than the connection.
            let _ = Box::pin(tokio::time::timeout_at(before(deadline).into(), heard)).await;
        }
        outcome
    }
}
