//! Gets a snapshot save or restore to the node that executes it. Only the bodies are special: both pass through the pipeline.
//!
//! Invariants
//! - A body is never in memory as a whole, in either direction.
//! - A snapshot is what this node holds after a linearizable barrier, which may fail if a stale one is requested; any node gives it.
//! - Of a restore nothing is taken without a valid token, but on a node that belongs to no cluster.
//! - A restore is carried out by the leader; its body is sent there once, so it is not tried again.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use http::{Method, Request};
use strongroom_kit::Operation;

use super::{
    Connection, Server,
    forward::forwarded,
    head::Head,
    read::read,
    request,
    timeouts::{PAUSE, hold},
};
use crate::{
    dispatch::{self, ApiRequest, Mode},
    message::{client::CLIENT, error::ApiError, response::Answer, upload::Upload},
    ports::{Role, Stream},
    state::core::Core,
    sys::cluster::snapshot,
};

/// Longest time a transfer may take; one that stands still is cut off long before.
pub(super) const LONGEST: Duration = Duration::from_secs(24 * 3600);
/// How long a request for a stale snapshot waits for a leader.
const STALE_AFTER: Duration = Duration::from_secs(2);

/// Whether a request to this (still encoded) path gets the time for a transfer.
pub(super) fn may_be_streamed(path: &str) -> bool {
    let inside = path.strip_prefix("/v1/sys/");
    inside.is_some_and(|inside| snapshot::is_streamed(Operation::Write, inside))
}

impl Head {
    /// Whether the request saves or restores a snapshot.
    pub(super) fn is_streamed(&self) -> bool {
        let inside = self.path.strip_prefix("sys/");
        inside.is_some_and(|inside| snapshot::is_streamed(self.operation, inside))
            && self.header_len == 0
            && !self.wants_help
            && self.label.method != Method::HEAD
    }
}

impl Server {
    /// `hear_out`: the body of a refused request has to be read.
    pub(super) async fn snapshot(
        &self,
        head: Head,
        body: Stream,
        hear_out: bool,
        connection: &Connection,
    ) -> Result<Answer, ApiError> {
        let (upload, client) = (Upload::new(body), head.client);
        let outcome = self.transfer(head, &upload, connection).await;
        if outcome.is_err() && hear_out {
            self.hear_out(client, upload.take()).await;
        }
        outcome
    }

    async fn transfer(
        &self,
        head: Head,
        upload: &Upload,
        connection: &Connection,
    ) -> Result<Answer, ApiError> {
        let is_restore = head.operation == Operation::Write;
        if is_restore && self.node.snapshots().is_empty() {
            let api = self.without_body(head, None);
            let path = api.path.trim_start_matches("sys/");
            let answer =
                snapshot::create_cluster(self.node.snapshots(), path, &api.fields, upload).await?;
            return Answer::of(&answer, &api.request_id.to_string());
        }
        let until = hold(Instant::now() + self.settings.max_request_duration);
        let facts = head.facts(None);
        let admitted = match self.admit(head.asks(facts, connection), until).await {
            Ok(admitted) => admitted,
            Err(error) => return self.reject(head, facts, error).await,
        };
        let core = admitted.core.ok_or(ApiError::Sealed)?;
        let mut api = self.without_body(head, Some(&core));
        api.caller = admitted.caller;
        api.upload = Some(upload.clone());
        if !self.from_follower {
            dispatch::limit(&self.node, &core, &api, facts).await?;
        }
        if is_restore {
            self.restore(&core, &api, upload, until).await
        } else {
            self.save(&core, &api, until).await
        }
    }

    async fn save(
        &self,
        core: &Arc<Core>,
        api: &ApiRequest,
        until: Instant,
    ) -> Result<Answer, ApiError> {
        let wanted = request::wanted(&api.headers)?;
        if wanted.stale {
            // A client may send that header with every request. Its backups are stale only without a quorum.
            let deadline = until.min(Instant::now() + STALE_AFTER);
            if let Err(error) = core.storage().linearize(deadline).await {
                tracing::warn!(%error, "serving a stale snapshot, which may lack recent writes");
            }
        }
        let fresh = read(core, &wanted, until).await?;
        Ok(fresh.mark(self.execute(core, api, Mode::Execute).await?))
    }

    async fn restore(
        &self,
        core: &Arc<Core>,
        api: &ApiRequest,
        upload: &Upload,
        until: Instant,
    ) -> Result<Answer, ApiError> {
        loop {
            match self.node.role() {
                Role::Leader => {
                    // It may lead no more without knowing: then it knows neither the newest tokens nor who was revoked.
                    core.storage().linearize(until).await?;
                    return self.execute(core, api, Mode::Execute).await;
                }
                Role::Follower { .. } | Role::NoLeader if self.from_follower => {
                    return Err(ApiError::NotLeader);
                }
                Role::Follower { .. } => {
                    let mut request = Request::new(upload.take());
                    *request.method_mut() = api.label.method.clone();
                    *request.uri_mut() = api.label.uri.clone();
                    *request.headers_mut() = api.headers.clone();
                    request.headers_mut().insert(&CLIENT, api.client.header()?);
                    return match forwarded(self.node.forward_stream(request, until).await) {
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
