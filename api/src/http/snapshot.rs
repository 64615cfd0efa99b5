//! `sys/storage/raft/snapshot`, `snapshot-force` and `snapshot-verify`: the endpoints whose bodies have no bounded length, so
//! that they have a pipeline of their own.
//!
//! Invariants
//! - A body is never in memory as a whole, in either direction.
//! - A snapshot is what this node holds after a linearizable barrier, which may fail if a stale one is requested; any node gives it.
//! - Of a restore nothing is taken without a valid token, but on a node that belongs to no cluster.
//! - A restore is carried out by the leader; its body is sent there once, so it is not tried again.

use std::time::{Duration, Instant};

use http::{Request, request::Parts};
use http_body_util::BodyExt as _;
use strongroom_kit::Operation;
use zeroize::Zeroizing;

use super::{
    Server,
    admit::{Asks, must_be_heard_out},
    client::Connection,
    forward::forwarded,
    read::read,
    request,
    timeouts::{PAUSE, hold},
};
use crate::{
    dispatch,
    message::{
        client::{CLIENT, ClientAddr},
        error::ApiError,
        response::Answer,
    },
    ports::{
        RequestId, Role, Stream,
        restore::{RestoreOptions, WARNING_HEADER},
    },
    state::{core::Core, token::Remembered},
    sys,
};

const SAVE: &str = "sys/storage/raft/snapshot";
const FORCE: &str = "sys/storage/raft/snapshot-force";
/// A path of its own: version 0.1.0 would ignore a parameter, and restore.
const VERIFY: &str = "sys/storage/raft/snapshot-verify";
/// Longest time a transfer may take; one that stands still is cut off long before.
pub(super) const LONGEST: Duration = Duration::from_secs(24 * 3600);
/// What is still taken of the body of a restore that is refused: a client that is cut off while it sends does not see
/// the answer.
const DRAIN_BYTES: usize = 32 << 20;
const DRAIN_TIME: Duration = Duration::from_secs(3);
/// How long a request for a stale snapshot waits for a leader.
const STALE_AFTER: Duration = Duration::from_secs(2);

/// A decoded request.
pub(super) struct Asked<'a> {
    pub(super) operation: Operation,
    /// Below `/v1/`.
    pub(super) path: String,
    pub(super) token: Option<Zeroizing<String>>,
    pub(super) client: ClientAddr,
    pub(super) connection: &'a Connection,
}

impl Asked<'_> {
    fn asks<'a>(&'a self, head: &'a Parts) -> Asks<'a> {
        Asks {
            operation: self.operation,
            path: &self.path,
            facts: dispatch::facts(None, self.operation, &self.path),
            token: self.token.as_ref(),
            headers: &head.headers,
            client: self.client,
            connection: self.connection,
        }
    }
}

/// Whether a request to this (still encoded) path is answered here.
pub(super) fn is_streamed(path: &str) -> bool {
    path.strip_prefix("/v1/")
        .is_some_and(|path| matches!(path, SAVE | FORCE | VERIFY))
}

impl Server {
    pub(super) async fn snapshot(
        &self,
        asked: Asked<'_>,
        head: Parts,
        body: Stream,
    ) -> Result<Answer, ApiError> {
        let until = hold(Instant::now() + self.settings.max_request_duration);
        match (asked.path.as_str(), asked.operation) {
            (SAVE, Operation::Read) => self.save(&asked, &head, until).await,
            (SAVE | FORCE | VERIFY, Operation::Write) => {
                let mut body = Watched { body: Some(body) };
                let hear_out = must_be_heard_out(&head);
                let outcome = self.restore(&asked, head, &mut body, until).await;
                if outcome.is_err() && hear_out {
                    self.hear_out(asked.client, body.take()).await;
                }
                outcome
            }
            (SAVE | FORCE | VERIFY, _) => Err(ApiError::UnsupportedOperation),
            _ => Err(sys::unsupported()),
        }
    }

    async fn save(
        &self,
        asked: &Asked<'_>,
        head: &Parts,
        until: Instant,
    ) -> Result<Answer, ApiError> {
        let admitted = self.admit(asked.asks(head), until).await?;
        let core = admitted.core.ok_or(ApiError::Sealed)?;
        let wanted = super::request::wanted(&head.headers)?;
        if wanted.stale {
            // A client may send that header with every request. Its backups are stale only without a quorum.
            let deadline = until.min(Instant::now() + STALE_AFTER);
            if let Err(error) = core.storage().linearize(deadline).await {
                tracing::warn!(%error, "a stale snapshot is requested, and may lack recent writes");
            }
        }
        let fresh = read(&core, &wanted, until).await?;
        self.may(asked, &core, admitted.caller.as_ref()).await?;
        let stream = self.node.snapshot().await?;
        Ok(fresh.mark(Answer::archive(stream)))
    }

    async fn may(
        &self,
        asked: &Asked<'_>,
        core: &Core,
        known: Option<&Remembered>,
    ) -> Result<(), ApiError> {
        let token = asked.token.as_ref().map(|token| token.as_str());
        let what = (asked.operation, asked.path.as_str());
        let (address, now_ms) = (asked.client.ip(), self.node.now_ms());
        dispatch::authorise(core, token, known, what, address, now_ms).await
    }

    async fn restore_here(
        &self,
        file: Stream,
        options: RestoreOptions,
    ) -> Result<Answer, ApiError> {
        let report = self.node.restore_with(file, options).await?;
        if options.verify_only {
            let mut answer = strongroom_kit::Answer::of(&report)?;
            answer.warnings = report.warnings;
            return Answer::of(&answer, &RequestId::random().to_string());
        }
        let mut answer = Answer::empty(http::StatusCode::NO_CONTENT);
        for warning in report.warnings {
            tracing::warn!("a snapshot was restored: {warning}");
            if let Ok(value) = warning.replace(char::is_control, " ").try_into() {
                answer.headers.append(WARNING_HEADER, value);
            }
        }
        Ok(answer)
    }

    async fn restore(
        &self,
        asked: &Asked<'_>,
        mut head: Parts,
        body: &mut Watched,
        until: Instant,
    ) -> Result<Answer, ApiError> {
        let verify_only = asked.path == VERIFY;
        let options = RestoreOptions {
            creates_cluster: self.node.is_empty(),
            force: asked.path == FORCE || (verify_only && flag(&head, "force")?),
            verify_only,
            allow_data_loss: flag(&head, "allow_data_loss")?,
        };
        if options.creates_cluster {
            // There is nothing to protect yet, and nobody who could have a token.
            return self.restore_here(body.take(), options).await;
        }
        if options.allow_data_loss {
            let why = "allow_data_loss is accepted only by a node that is not initialized";
            return Err(ApiError::BadRequest(why.to_owned()));
        }
        let admitted = self.admit(asked.asks(&head), until).await?;
        let core = admitted.core.ok_or(ApiError::Sealed)?;
        loop {
            match self.node.role() {
                Role::Leader => {
                    // It may lead no more without knowing: then it knows neither the newest tokens nor who was revoked.
                    core.storage().linearize(until).await?;
                    self.may(asked, &core, admitted.caller.as_ref()).await?;
                    return self.restore_here(body.take(), options).await;
                }
                Role::Follower { .. } | Role::NoLeader if self.from_follower => {
                    return Err(ApiError::NotLeader);
                }
                Role::Follower { .. } => {
                    head.headers.insert(&CLIENT, asked.client.header()?);
                    let request = Request::from_parts(head, body.take());
                    let outcome = self.node.forward_stream(request, until).await;
                    return match forwarded(outcome) {
                        // The body is gone: the client must send it again.
                        Err(ApiError::NotLeader) => Err(ApiError::NoLeader),
                        other => other,
                    };
                }
                Role::NoLeader if Instant::now() >= until => return Err(ApiError::NoLeader),
                Role::NoLeader => tokio::time::sleep(PAUSE).await,
            }
        }
    }
}

/// A boolean parameter in the query.
fn flag(head: &Parts, wanted: &str) -> Result<bool, ApiError> {
    let query = request::query(&head.uri);
    let Some((_, value)) = query.iter().find(|(name, _)| name == wanted) else {
        return Ok(false);
    };
    request::boolean(value)
        .ok_or_else(|| ApiError::BadRequest(format!("{wanted} must be true or false")))
}

/// The body of a restore, until somebody takes it.
struct Watched {
    body: Option<Stream>,
}

impl Watched {
    fn take(&mut self) -> Stream {
        self.body.take().unwrap_or_else(Stream::empty)
    }
}

/// Takes a bounded part of the body of a restore that nobody wants, so that its sender comes to read the answer.
pub async fn drain(body: &mut Stream) {
    let drain = async {
        let mut taken = 0;
        while let Some(Ok(frame)) = body.frame().await {
            taken += frame.data_ref().map_or(0, bytes::Bytes::len);
            if taken > DRAIN_BYTES {
                return;
            }
        }
    };
    // A slow client does not see the answer.
    let _ = tokio::time::timeout(DRAIN_TIME, drain).await;
}
