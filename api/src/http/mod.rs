//! The request pipeline: decode the head → who asks? → read the body → where is it carried out → authenticate → authorise → route →
//! engine.
//!
//! Invariants
//! - Reads are answered here after a linearizable barrier, unless the client asks for a stale one; what may write is carried out by the leader only.
//! - A request that a follower sent is never sent on again.
//! - Nothing of a body is read before the token is known, but for the few endpoints that need none ([`admit`]).
//! - No answer comes from the state of a leader that has been deposed, whether it knows that or not.
//! - Every request ends by its deadline; a panic in a handler is a 500, never the end of the process.
//! - Neither path nor content of a request is logged: names of secrets are secrets.

mod admit;
mod certificate;
pub(crate) mod client;
mod cross_origin;
pub mod error;
mod form;
mod here;
pub(crate) mod in_flight;
mod limits;
mod pages;
pub mod request;
pub mod response;
mod snapshot;

use std::{
    cell::RefCell,
    future::{Future as _, poll_fn},
    net::IpAddr,
    panic::{AssertUnwindSafe, catch_unwind},
    pin::pin,
    sync::{Arc, OnceLock},
    task::Poll,
    time::{Duration, Instant},
};

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use bytes::Bytes;
use http::{
    HeaderName, HeaderValue, Method, Request, Response, StatusCode, Uri, Version, header,
    request::Parts,
};
use tracing::{Span, field};
use uuid::Uuid;

use self::{
    admit::{Admitted, Asks},
    client::CLIENT,
    error::{ApiError, OverHttp as _},
    here::Here,
    limits::request_metrics,
    request::{ApiRequest, Behind, Wanted},
    response::Answer,
};
pub use self::{
    certificate::Certificates,
    client::{ClientAddr, Connection, ForwardedFor, is_among},
    limits::Limits,
    response::Payload,
    snapshot::drain,
};
pub use crate::sys::metrics::MetricsAccess;
use crate::{
    alarm::{Alarms, Elapsed},
    core::Core,
    dispatch::{self, Facts},
    ports::{BoxError, ForwardError, Node, Remembered, Role, Stream},
    quotas::Verdict,
    request_id::RequestId,
    sys::{self, shares::SharesSuffice},
};
use strongroom_kit::{Operation, Where};

/// Set on an answer to a follower when the request is not done with: `nothing-done` or `unknown`. Never reaches a client.
pub static NOT_LEADER: HeaderName = HeaderName::from_static("x-strongroom-not-leader");
/// Asks for a stale read, and says that an answer is one.
static CONSISTENCY: HeaderName = HeaderName::from_static(request::CONSISTENCY);
/// Log index that a stale answer is at least as new as.
static APPLIED_INDEX: HeaderName = HeaderName::from_static("x-strongroom-applied-index");
/// Cluster and log index that an answer is at least as new as.
static VAULT_INDEX: HeaderName = HeaderName::from_static("x-vault-index");
/// The node does not lead; nothing was written.
const NOTHING_DONE: &str = "nothing-done";
/// The node led, and cannot tell whether the write will be applied.
const UNKNOWN: &str = "unknown";
/// Longest time a request is held while nobody leads; more than any failover takes.
const HOLD: Duration = Duration::from_secs(15);
/// How far a node can get within [`HOLD`], log entries; waiting for more is in vain.
const REACHABLE: u64 = 5_000_000;
/// Pause before asking again who leads.
const PAUSE: Duration = Duration::from_millis(20);
/// Times a request is decided anew because others keep changing what it depends on.
const ATTEMPTS: usize = 16;
/// Longest wait for others to which the same happens.
const TURN: Duration = Duration::from_millis(250);

/// A request's body.
pub trait RequestBody:
    http_body::Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static
{
}

impl<B> RequestBody for B where
    B: http_body::Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static
{
}

/// Limits of one listener.
#[derive(Clone, Debug)]
pub struct HttpSettings {
    /// Largest request body, bytes.
    pub max_request_size: usize,
    /// Longest time a request may take.
    pub max_request_duration: Duration,
    /// Who may read `sys/metrics`.
    pub metrics: MetricsAccess,
    /// What recovery shares can do here without a token.
    pub shares_suffice: SharesSuffice,
    /// Whose word is taken for a client's address.
    pub forwarded_for: ForwardedFor,
    /// Whether browsers get the console: `ui`.
    pub has_console: bool,
    /// Shared by all listeners of a node.
    pub limits: Limits,
}

impl Default for HttpSettings {
    fn default() -> Self {
        Self {
            max_request_size: 32 << 20,
            max_request_duration: Duration::from_secs(90),
            metrics: MetricsAccess::default(),
            shares_suffice: SharesSuffice::default(),
            forwarded_for: ForwardedFor::default(),
            has_console: false,
            limits: Limits::default(),
        }
    }
}

struct Server {
    node: Arc<dyn Node>,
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

/// What others are told of a request: log lines, and who asks what this node is at.
pub(crate) struct Label {
    pub(crate) method: Method,
    /// Never logged: names of secrets are secrets.
    pub(crate) uri: Uri,
    pub(crate) began: Instant,
    pub(crate) client: OnceLock<IpAddr>,
    pub(crate) id: OnceLock<Uuid>,
    /// What a quota says of it.
    pub(crate) verdict: OnceLock<Verdict>,
    /// Type of the engine it went to: the mount's path is the user's.
    pub(crate) mount: OnceLock<&'static str>,
}

impl Label {
    /// Where what is logged about the request is logged in. Made only then: most requests log nothing.
    fn span(&self) -> Span {
        tracing::info_span!(
            "request",
            id = self.id.get().map(field::display),
            method = %self.method,
            mount = self.mount.get(),
        )
    }
}

impl Service {
    /// The API for clients.
    #[must_use]
    pub fn for_clients(node: Arc<dyn Node>, settings: HttpSettings) -> Self {
        Self::new(node, settings, false)
    }

    /// The API for requests that a follower sent to this node as the leader.
    #[must_use]
    pub fn for_followers(node: Arc<dyn Node>, settings: HttpSettings) -> Self {
        Self::new(node, settings, true)
    }

    fn new(node: Arc<dyn Node>, settings: HttpSettings, from_follower: bool) -> Self {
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
        let is_streamed = snapshot::is_streamed(request.uri().path())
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
        });
        let shows_wrapping_token = sys::wrapping::is_shown(&request);
        // Large: polled where it is made, not moved from one adapter into the next.
        let mut work = pin!(self.work(request, connection, deadline, Arc::clone(&label)));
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
            Ok(Ok(Err(ApiError::Denied))) if shows_wrapping_token => Err(sys::wrapping::invalid()),
            Ok(Ok(outcome)) => outcome,
            // The panic's own text went to standard error.
            Ok(Err(_panic)) => Err(ApiError::Internal("a handler panicked".to_owned())),
            Err(Elapsed) if may_write => Err(ApiError::OutcomeUnknown),
            Err(Elapsed) => Err(ApiError::Unavailable(
                "the request took too long".to_owned(),
            )),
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
        request_metrics().answered(server.from_follower, answer.status, began.elapsed());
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
            None => {
                let label = Arc::clone(&label);
                self.0
                    .work(head, &mut unread, connection, deadline, label)
                    .await
            }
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

impl Server {
    /// Leaves `body` where it is unless it is needed.
    async fn work<B: RequestBody>(
        &self,
        mut head: Parts,
        body: &mut Option<B>,
        connection: &Connection,
        deadline: Instant,
        label: Arc<Label>,
    ) -> Result<Answer, ApiError> {
        let forwarded_for = &self.settings.forwarded_for;
        let client = client::of_request(
            self.from_follower,
            connection,
            forwarded_for,
            &mut head.headers,
        )?;
        let certificates = certificate::of_request(
            self.from_follower,
            connection,
            forwarded_for,
            &mut head.headers,
        )?;
        // Set once, here.
        let _ = label.client.set(client.ip());
        let mut path = request::path(&head.uri)?;
        let query = request::query(&head.uri);
        let operation = request::operation(&head.method, &head.headers, &query)?;
        let mut namespace = request::namespace(&head.headers)?;
        // A node answers for itself, sealed or not, whatever namespace its client works in.
        if !namespace.is_empty() && dispatch::facts(None, operation, &path).runs == Where::Here {
            namespace.clear();
        }
        if !namespace.is_empty() {
            path.insert_str(0, &namespace);
        }
        let shares_suffice = sys::shares::mark(
            &path,
            &mut head.headers,
            (!self.from_follower).then_some(self.settings.shares_suffice),
        );
        let is_head = head.method == Method::HEAD;
        if is_head && !dispatch::facts(self.node.core().as_deref(), operation, &path).answers_head {
            return Err(ApiError::MethodNotAllowed);
        }
        if operation == Operation::List && !path.ends_with('/') {
            // What is listed is a folder: so policies have it, too.
            path.push('/');
        }
        let wants_help = request::wants_help(&query);
        if path == sys::metrics::PATH && !self.from_follower && !wants_help {
            let (node, core) = (&*self.node, self.node.core());
            let (core, access) = (core.as_deref(), self.settings.metrics);
            let (headers, ip) = (&head.headers, client.ip());
            let answer = sys::metrics::answer(node, core, access, operation, headers, &query, ip);
            let place = self.settings.limits.unauthenticated(client.ip(), false)?;
            return Box::pin(place.hold(answer))
                .await
                .unwrap_or(Err(limits::TOO_MANY_UNAUTHENTICATED));
        }
        let token = request::token(&head.headers);
        if snapshot::is_streamed(head.uri.path()) && namespace.is_empty() && !wants_help {
            let asked = snapshot::Asked {
                operation,
                path,
                token,
                client,
                connection,
            };
            let body = body.take().map_or_else(Stream::empty, Stream::new);
            return Box::pin(self.snapshot(asked, head, body)).await;
        }
        let mut facts = dispatch::facts(self.node.core().as_deref(), operation, &path);
        let asks = Asks {
            operation,
            path: &path,
            facts,
            token: token.as_ref(),
            headers: &head.headers,
            client,
            connection,
        };
        let Admitted {
            core,
            caller,
            mut room,
            held,
        } = self.admit(asks, hold(deadline)).await?;
        let body = match body.take_if(|_| operation.has_body()) {
            Some(body) => room.body(self, body).await?,
            None => Bytes::new(),
        };
        if held {
            // Of a client that goes away nothing is heard while its body has not been read. Now its connection is looked at once more:
            // what it has given up must not be carried out later.
            tokio::task::yield_now().await;
            // The node may have learnt of the mount meanwhile.
            facts = dispatch::facts(core.as_deref(), operation, &path);
        }
        let fields = if facts.takes_bytes {
            serde_json::Map::new()
        } else if operation.has_body() {
            room.fields(&head.headers, &body)?
        } else {
            request::query_fields(&query)
        };
        room.keep(core.as_deref(), &path)?;
        let id = self.request_id(core.as_deref(), &head, &body, operation)?;
        // Set once, here.
        let _ = label.id.set(Uuid::from_bytes(id.bytes()));
        let mut api = ApiRequest {
            operation,
            path,
            header_len: namespace.len(),
            moved_from: None,
            fields: fields.into(),
            body: if facts.takes_bytes {
                body.clone()
            } else {
                Bytes::new()
            },
            wants_help,
            wrap_ttl: request::wrap_ttl(&head.headers)?,
            token,
            authorization: request::authorization(&head.headers),
            second_factor: request::second_factor(&head.headers),
            caller,
            client,
            certificates,
            no_forwarding: request::first(&head.headers, "x-vault-no-request-forwarding")
                .is_some_and(|value| value == "true"),
            shares_suffice,
            has_own_id: request::given_id(&head.headers).is_ok_and(|id| id.is_some()),
            request_id: id,
            deadline,
            label,
            headers: head.headers,
        };
        if facts.runs == Where::Here {
            return Box::pin(dispatch::for_itself(&self.node, &api)).await;
        }
        let core = core.ok_or(ApiError::Sealed)?;
        if !self.from_follower {
            dispatch::limit(&self.node, &core, &api, facts).await?;
        }
        let mut wanted = request::wanted(&api.headers)?;
        if api.caller.is_none() {
            // Unauthenticated clients do not wait for what they say they have seen.
            wanted.index = None;
        }
        if sys::shares::is_about(&api.path) || !(api.operation.is_write() || facts.only_reads) {
            // Only the leader knows, or can.
            wanted.stale = false;
        }
        // What the leader should answer is answered here for who takes what this node knows: there may be no leader.
        let only_reads = facts.only_reads && facts.runs == Where::Anywhere;
        // The token has ended with an earlier copy of the request: this one is for its answer.
        let is_over = self.from_follower && api.caller.is_none() && api.token.is_some();
        let here = !is_over && (only_reads || (wanted.stale && !api.operation.is_write()));
        let leaders = if here && !wanted.stale && !self.from_follower && self.node.falls_behind() {
            Box::pin(self.read_at_leader(&api, &body)).await
        } else {
            // Was not asked.
            Err(ApiError::NotLeader)
        };
        let mut answer = if let Ok(answer) = leaders {
            answer
        } else if here {
            let mut perhaps_applied = matches!(leaders, Err(ApiError::OutcomeUnknown));
            let fresh = read(&core, &wanted, hold(deadline)).await?;
            match self.carry_out(&core, &api).await {
                // What looks like a read writes something (uses of a token, a wrapped answer), and could not: on its way as a write it
                // goes on.
                Err(
                    error @ (ApiError::NotLeader
                    | ApiError::NoLeader
                    | ApiError::Overtaken
                    | ApiError::OutcomeUnknown),
                ) if only_reads || api.wrap_ttl.is_some() => {
                    perhaps_applied |=
                        matches!(error, ApiError::OutcomeUnknown) || api.request_id.take_changed();
                    if matches!(error, ApiError::Overtaken) {
                        api.request_id = api.request_id.again();
                    }
                    // A write is never stale.
                    api.headers.remove(&CONSISTENCY);
                    Box::pin(self.write(&core, api, body, facts, perhaps_applied)).await?
                }
                outcome => fresh.mark(outcome?),
            }
        } else if wanted.stale {
            return Err(ApiError::BadRequest(
                "a write cannot be stale: leave X-Strongroom-Consistency out".to_owned(),
            ));
        } else {
            // Boxed, or every read would carry its size around.
            Box::pin(self.write(&core, api, body, facts, false)).await?
        };
        if let Some(value) = vault_index(&core, core.storage().applied()) {
            answer.headers.entry(&VAULT_INDEX).or_insert(value);
        }
        if is_head && answer.status == StatusCode::NO_CONTENT {
            // Of a HEAD nobody expects content.
            answer.status = StatusCode::OK;
        }
        Ok(answer)
    }

    /// The id under which a write is applied at most once.
    ///
    /// A follower has chosen it already. One that a client gave is bound to what the client asked for, so that using
    /// it again for something else is another request instead of being taken for a repetition. One that it gave to a read says
    /// nothing: should the read write, asking again is using again.
    fn request_id(
        &self,
        core: Option<&Core>,
        head: &Parts,
        body: &Bytes,
        operation: Operation,
    ) -> Result<RequestId, ApiError> {
        let seen_at = core.map_or(0, |core| core.storage().committed());
        if self.from_follower
            && let Some(id) = request::passed_on_id(&head.headers, seen_at)
        {
            return Ok(id);
        }
        let (given, core) = match (request::given_id(&head.headers)?, core) {
            (Some(id), Some(core)) if operation.is_write() => (id, core),
            (Some(id), None) if operation.is_write() => return Ok(RequestId::new(id, seen_at)),
            _ => return Ok(RequestId::fresh_at(self.node.now_ms(), seen_at)),
        };
        let token = request::token(&head.headers);
        let mut asked = Vec::with_capacity(body.len() + 256);
        let target = head
            .uri
            .path_and_query()
            .map_or("", |target| target.as_str());
        for part in [
            given.as_bytes().as_slice(),
            head.method.as_str().as_bytes(),
            request::namespace(&head.headers)?.as_bytes(),
            target.as_bytes(),
            token.as_ref().map_or(&[], |token| token.as_bytes()),
            body,
        ] {
            asked.extend_from_slice(&(part.len() as u64).to_be_bytes());
            asked.extend_from_slice(part);
        }
        let asked = zeroize::Zeroizing::new(asked);
        let digest = core.storage().barrier().hmac("request", &asked);
        let mut id = [0; 16];
        id.iter_mut().zip(digest).for_each(|(to, from)| *to = from);
        Ok(RequestId::new(Uuid::from_bytes(id), seen_at))
    }

    /// Has a write carried out by whoever leads, waiting for a leader if there is none.
    ///
    /// It is sent again after a loss of leadership, or of the connection to the leader: its id makes sure that it is
    /// applied once. `perhaps_applied`: a copy that was sent before may be.
    async fn write(
        &self,
        core: &Arc<Core>,
        mut api: ApiRequest,
        body: Bytes,
        facts: Facts,
        mut perhaps_applied: bool,
    ) -> Result<Answer, ApiError> {
        let until = hold(api.deadline);
        // What this node knows may be so old that the log has forgotten since when the request is known.
        let is_first = !perhaps_applied && !api.has_own_id;
        if !self.from_follower
            && !api.no_forwarding
            && facts.runs == Where::Anywhere
            && matches!(self.node.role(), Role::Follower { .. })
            && !self.node.falls_behind()
        {
            match here::attempt(&self.node, core, &api).await {
                Here::Answered(answer) => return Ok(answer),
                Here::Leader => {}
                Here::LeaderUnderAnotherId => api.request_id = api.request_id.again(),
                Here::Unknown => perhaps_applied = true,
            }
        }
        let mut first = is_first && !perhaps_applied;
        loop {
            // The first copy is known since it arrives at the leader, however far this node was behind; from then on, since it came here.
            let id = if first {
                RequestId::passed_on_first
            } else {
                RequestId::passed_on
            };
            let role = self.node.role();
            first &= matches!(role, Role::Leader);
            let outcome = match role {
                Role::Leader => self.lead(core, &mut api, perhaps_applied).await,
                Role::Follower { .. } | Role::NoLeader if self.from_follower => {
                    Err(ApiError::NotLeader)
                }
                // The client would send it again under another id.
                Role::Follower { .. } if api.no_forwarding && perhaps_applied => {
                    return Err(ApiError::OutcomeUnknown);
                }
                Role::Follower { leader_api_addr } if api.no_forwarding => {
                    let target = api.label.uri.path_and_query().map_or("/", |p| p.as_str());
                    let leader = leader_api_addr.trim_end_matches('/');
                    return Ok(redirect(&format!("{leader}{target}"), None));
                }
                // Who leads is known: what takes long there, a removal of much data for one, is waited for.
                Role::Follower { .. } => self.forward(&api, &body, id, before(api.deadline)).await,
                Role::NoLeader => self.forward(&api, &body, id, until).await,
            };
            let again = match &outcome {
                Err(ApiError::NotLeader | ApiError::NoLeader) => true,
                Err(ApiError::OutcomeUnknown) => {
                    perhaps_applied = true;
                    facts.may_be_repeated
                }
                // The first copy may have been applied: "nothing was written" is true of this copy only.
                Err(
                    ApiError::Unavailable(_)
                    | ApiError::Overtaken
                    | ApiError::Overloaded(_)
                    | ApiError::NoRoom(_),
                ) => perhaps_applied,
                Ok(answer) => perhaps_applied && is_temporary(answer.status),
                Err(_) => false,
            };
            if self.from_follower {
                return match outcome {
                    // Of a copy that was sent before, the follower must not take it for the truth.
                    Err(ApiError::NotLeader) if perhaps_applied => Err(ApiError::OutcomeUnknown),
                    outcome => outcome,
                };
            }
            if !again {
                return settled(outcome, perhaps_applied);
            }
            if Instant::now() >= until {
                return Err(if perhaps_applied {
                    ApiError::OutcomeUnknown
                } else {
                    ApiError::NoLeader
                });
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Carries a write out as the leader that this node takes itself for.
    ///
    /// A change that the cluster has agreed to proves that it leads, so a write that succeeds costs nothing more. Any other answer
    /// (nothing to do, no such mount, permission denied) was decided on this node's own state, which is old if another node has been
    /// elected without its knowledge: it is given only if no other has.
    async fn lead(
        &self,
        core: &Arc<Core>,
        api: &mut ApiRequest,
        perhaps_applied: bool,
    ) -> Result<Answer, ApiError> {
        let storage = core.storage();
        let term = storage.leading_term().ok_or(ApiError::NotLeader)?;
        let mut turn = None;
        // What an earlier attempt changed, maybe as a follower, says nothing about this one.
        api.request_id.take_changed();
        for _ in 0..ATTEMPTS {
            if perhaps_applied || self.from_follower || api.has_own_id {
                // An earlier copy may have done it, and what it was answered is what has happened.
                match storage.outcome(&api.request_id).await? {
                    None => {}
                    // A step of several, or one that says nothing: it goes on from there.
                    Some(Remembered::Applied { answer, .. }) if answer.is_empty() => {}
                    Some(Remembered::Applied { answer, .. }) => {
                        return Answer::remembered(&answer);
                    }
                    Some(Remembered::CheckFailed) => {
                        api.request_id = api.request_id.again();
                        continue;
                    }
                }
            }
            let outcome = self.carry_out(core, api).await;
            let changed = api.request_id.take_changed();
            let status = match &outcome {
                Ok(answer) => answer.status,
                Err(error) => error.status(),
            };
            match &outcome {
                // What it was decided on has changed.
                Err(ApiError::Overtaken) if !changed => {
                    api.request_id = api.request_id.again();
                    // Those that overtake one another go on one after the other, unless one of them takes long.
                    if turn.is_none() {
                        let waited = tokio::time::timeout(TURN, core.turn()).await;
                        turn = waited.ok();
                    }
                    continue;
                }
                // "Nothing was written" is true of the last step only.
                Err(_) if changed && is_temporary(status) => return Err(ApiError::OutcomeUnknown),
                Ok(_) | Err(_) => {}
            }
            // What went wrong in this node is no decision.
            if !changed && !status.is_server_error() && !is_temporary(status) {
                storage.confirm_leader(term, hold(api.deadline)).await?;
            }
            return outcome;
        }
        Err(ApiError::Overtaken)
    }

    /// The leader's answer to a read that this node would have to wait for.
    ///
    /// # Errors
    /// `OutcomeUnknown`: it may have written something there. Others: there is no answer, or this node leads.
    async fn read_at_leader(&self, api: &ApiRequest, body: &Bytes) -> Result<Answer, ApiError> {
        if api.no_forwarding || !matches!(self.node.role(), Role::Follower { .. }) {
            return Err(ApiError::NotLeader);
        }
        // Should it write something there and come back unanswered: it is the same request then.
        let id = RequestId::passed_on;
        let answer = self.forward(api, body, id, hold(api.deadline)).await?;
        // A leader that cannot answer now is no better than this node.
        if is_temporary(answer.status) {
            return Err(ApiError::NotLeader);
        }
        Ok(answer)
    }

    /// Sends the request to the leader, with its id as `id` writes it. `NotLeader`, `NoLeader`: nothing was written.
    async fn forward(
        &self,
        api: &ApiRequest,
        body: &Bytes,
        id: fn(&RequestId) -> String,
        until: Instant,
    ) -> Result<Answer, ApiError> {
        let mut headers = api.headers.clone();
        headers.insert(request::REQUEST_ID, header_value(&id(&api.request_id))?);
        headers.insert(&CLIENT, api.client.header()?);
        certificate::pass_on(&api.certificates, &mut headers)?;
        let mut request = Request::new(body.clone());
        *request.method_mut() = api.label.method.clone();
        *request.uri_mut() = api.label.uri.clone();
        *request.headers_mut() = headers;
        forwarded(self.node.forward(request, until).await)
    }

    /// Authenticates, authorises and answers, here and now.
    async fn carry_out(&self, core: &Arc<Core>, api: &ApiRequest) -> Result<Answer, ApiError> {
        let done = Box::pin(dispatch::carry_out(&self.node, core, api, false)).await?;
        // Only who does not lead leaves it to somebody else.
        done.map(|done| done.answer).ok_or(ApiError::NotLeader)
    }
}

/// How a read may be answered.
enum Fresh {
    /// With everything that was acknowledged before it came.
    Linearizable,
    /// With what this node has, up to this log index at least.
    Stale { applied: u64 },
}

impl Fresh {
    /// Says in the answer that it may be old.
    fn mark(&self, mut answer: Answer) -> Answer {
        if let Self::Stale { applied } = self {
            answer.header(CONSISTENCY.clone(), HeaderValue::from_static("stale"));
            answer.header(APPLIED_INDEX.clone(), HeaderValue::from(*applied));
        }
        answer
    }
}

/// Waits until this node's state is as the client wants it.
async fn read(core: &Core, wanted: &Wanted, deadline: Instant) -> Result<Fresh, ApiError> {
    let storage = core.storage();
    let seen = wanted.index.as_ref();
    // What was seen in another cluster says nothing here.
    let seen = seen
        .filter(|(cluster, _)| *cluster == core.cluster().id)
        .map_or(0, |(_, index)| *index);
    let applied = storage.applied();
    // Whatever says so, it was not this cluster.
    if seen > applied.saturating_add(REACHABLE) && wanted.stale && wanted.behind == Behind::Wait {
        return Err(ApiError::BehindIndex);
    }
    if !wanted.stale || (applied < seen && wanted.behind == Behind::Linearize) {
        storage.linearize(deadline).await?;
        return Ok(Fresh::Linearizable);
    }
    if applied < seen {
        let reached = wanted.behind == Behind::Wait && storage.wait_applied(seen, deadline).await;
        if !reached {
            return Err(ApiError::BehindIndex);
        }
    }
    Ok(Fresh::Stale {
        applied: applied.max(seen),
    })
}

/// What a leader's answer means here. `NotLeader`, `NoLeader`: nothing was written.
fn forwarded(outcome: Result<Response<Bytes>, ForwardError>) -> Result<Answer, ApiError> {
    match outcome {
        Ok(response) => {
            let (head, body) = response.into_parts();
            match head.headers.get(&NOT_LEADER) {
                None => {}
                Some(outcome) if outcome == NOTHING_DONE => return Err(ApiError::NotLeader),
                Some(_) => return Err(ApiError::OutcomeUnknown),
            }
            let mut headers = head.headers;
            headers.remove(header::CONTENT_LENGTH);
            headers.remove(header::DATE);
            Ok(Answer {
                status: head.status,
                headers,
                body,
                stream: None,
            })
        }
        Err(ForwardError::NotSent(_)) => Err(ApiError::NotLeader),
        Err(ForwardError::NoLeader) => Err(ApiError::NoLeader),
        Err(ForwardError::Unknown(_)) => Err(ApiError::OutcomeUnknown),
    }
}

/// The last outcome of a request as its client may take it. A refusal is about the copy that was sent last; if a former one
/// may have been applied, it says nothing about the request: a token that has revoked itself is refused afterwards.
fn settled(outcome: Result<Answer, ApiError>, perhaps_applied: bool) -> Result<Answer, ApiError> {
    let refused = match &outcome {
        Ok(answer) => answer.status.is_client_error(),
        Err(error) => error.status().is_client_error(),
    };
    if perhaps_applied && refused {
        return Err(ApiError::OutcomeUnknown);
    }
    outcome
}

/// Whether an answer says that nothing was done and that it is worth another try.
fn is_temporary(status: StatusCode) -> bool {
    matches!(
        status,
        StatusCode::SERVICE_UNAVAILABLE | StatusCode::TOO_MANY_REQUESTS
    )
}

/// Until when a request waits for a leader.
fn hold(deadline: Instant) -> Instant {
    let now = Instant::now();
    now + usable(now, deadline).min(HOLD)
}

/// Early enough before `deadline` to answer with what is known by then.
fn before(deadline: Instant) -> Instant {
    let now = Instant::now();
    now + usable(now, deadline)
}

/// The time until `deadline`, less what answering may take.
fn usable(now: Instant, deadline: Instant) -> Duration {
    let left = deadline.saturating_duration_since(now);
    left - left / 8
}

fn header_value(text: &str) -> Result<HeaderValue, ApiError> {
    HeaderValue::from_str(text).map_err(|error| ApiError::Internal(error.to_string()))
}

/// Log index `applied` as Vault's clients carry it around.
fn vault_index(core: &Core, applied: u64) -> Option<HeaderValue> {
    thread_local! {
        /// The last one, with its cluster and index: it stays the same until something is written.
        static LAST: RefCell<Option<(String, u64, HeaderValue)>> = const { RefCell::new(None) };
    }
    let cluster = &core.cluster().id;
    LAST.with_borrow_mut(|last| {
        if let Some((of, index, value)) = last
            && (&*of, *index) == (cluster, applied)
        {
            return Some(value.clone());
        }
        let json = format!(r#"{{"cluster":"{cluster}","value":"{applied}"}}"#);
        let value = HeaderValue::try_from(BASE64.encode(json)).ok()?;
        *last = Some((cluster.clone(), applied, value.clone()));
        Some(value)
    })
}

fn redirect(target: &str, query: Option<&str>) -> Answer {
    let mut answer = Answer::empty(StatusCode::TEMPORARY_REDIRECT);
    let target = match query {
        Some(query) => format!("{target}?{query}"),
        None => target.to_owned(),
    };
    if let Ok(value) = HeaderValue::from_str(&target) {
        answer.header(header::LOCATION, value);
    }
    answer
}

/// The path without `//`, `/./` and `/../` written out, `None` if it has none; encoded ones are refused later.
fn clean_path(path: &str) -> Option<String> {
    let inner = path.strip_prefix('/')?;
    let body = inner.strip_suffix('/').unwrap_or(inner);
    let is_clean = |segment: &[u8]| !matches!(segment, b"" | b"." | b"..");
    if path == "/" || request::segments(body).all(is_clean) {
        return None;
    }
    let mut kept: Vec<&str> = Vec::new();
    for segment in inner.split('/') {
        match segment {
            "" | "." => {}
            ".." => {
                kept.pop();
            }
            segment => kept.push(segment),
        }
    }
    let slash = if inner.ends_with('/') && !kept.is_empty() {
        "/"
    } else {
        ""
    };
    Some(format!("/{}{slash}", kept.join("/")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unclean_paths_are_redirected_to_clean_ones() {
        for (path, want) in [
            ("/v1/kv/app", None),
            ("/v1/kv/", None),
            ("/", None),
            ("/v1//kv/app", Some("/v1/kv/app")),
            ("/v1/kv/../sys/mounts", Some("/v1/sys/mounts")),
            ("/v1/./kv/", Some("/v1/kv/")),
            ("/../../x", Some("/x")),
            ("//", Some("/")),
        ] {
            assert_eq!(clean_path(path).as_deref(), want, "{path}");
        }
    }
}
