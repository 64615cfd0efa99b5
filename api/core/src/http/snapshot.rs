//! Routes a snapshot save or restore to the node that executes it. Both pass through the pipeline
//! like other requests, but their bodies are streamed.
//!
//! Invariants
//! - A body is never in memory as a whole, in either direction.
//! - A snapshot is this node's state once it has applied the leader's read index. If a stale one is
//!   requested, it is served even if no leader supplies a read index. Any node serves it.
//! - No data of a restore is accepted without a valid token, except on a node that belongs to no
//!   cluster.
//! - A restore is executed by the leader. Its body can be sent there only once, so it is not
//!   retried.
//!
//! `snapshots().is_empty()` means that this node belongs to no cluster yet.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use http::{Method, Request};
use strongroom_kit::Operation;

use super::{
    ApiConnection, HttpServer,
    forward::from_leader_response,
    head::RequestHead,
    read::wait_for_consistency,
    request,
    timeouts::{LEADER_POLL_INTERVAL, leader_wait_deadline},
};
use crate::{
    dispatch::{self, ApiRequest, DispatchMode},
    message::{error::ApiError, response::HttpResponse, upload::UploadBody},
    ports::{BodyStream, NodeRole},
    state::core::Core,
    sys::{Operations as _, Sys, snapshot_paths},
};

/// Longest time a transfer may take; one that stalls is cut off long before.
pub(super) const MAX_TRANSFER_DURATION: Duration = Duration::from_secs(24 * 3600);
/// How long a request for a stale snapshot waits for a leader.
const STALE_LEADER_TIMEOUT: Duration = Duration::from_secs(2);

/// Whether a request to this (still encoded) path gets [`MAX_TRANSFER_DURATION`] as its timeout.
pub(super) fn may_be_streamed(path: &str) -> bool {
    let relative_path = path.strip_prefix("/v1/sys/");
    relative_path
        .is_some_and(|relative_path| snapshot_paths::is_streamed(Operation::Write, relative_path))
}

impl RequestHead {
    /// Whether the request saves or restores a snapshot.
    pub(super) fn is_streamed(&self) -> bool {
        let relative_path = self.path.strip_prefix("sys/");
        relative_path
            .is_some_and(|relative_path| snapshot_paths::is_streamed(self.operation, relative_path))
            && self.namespace_header_len == 0
            && !self.wants_help
            && self.shared.method != Method::HEAD
    }
}

impl HttpServer {
    /// Serves a snapshot save or restore. With `must_drain`, the body of a refused request is
    /// drained.
    pub(super) async fn serve_snapshot(
        &self,
        head: RequestHead,
        body: BodyStream,
        must_drain: bool,
        connection: &ApiConnection,
    ) -> Result<HttpResponse, ApiError> {
        let upload = UploadBody::new(body);
        let client = head.client;
        let outcome = self.transfer_snapshot(head, &upload, connection).await;
        if outcome.is_err() && must_drain {
            self.drain_body(client, upload.take()).await;
        }
        outcome
    }

    async fn transfer_snapshot(
        &self,
        head: RequestHead,
        upload: &UploadBody,
        connection: &ApiConnection,
    ) -> Result<HttpResponse, ApiError> {
        let is_restore = head.operation == Operation::Write;
        if is_restore && self.node.snapshots().is_empty() {
            let request = self.request_without_body(head, None);
            let path = request.path.trim_start_matches("sys/");
            let response =
                Sys::create_cluster(self.node.snapshots(), path, &request.fields, upload).await?;
            return HttpResponse::from_response(&response, &request.request_id.to_string());
        }

        let leader_deadline =
            leader_wait_deadline(Instant::now() + self.settings.max_request_duration);
        let endpoint = head.endpoint_properties(None);
        let admitted = match self
            .admit(
                head.admission_request(endpoint, connection),
                leader_deadline,
            )
            .await
        {
            Ok(admitted) => admitted,
            Err(error) => return self.reject(head, endpoint, error).await,
        };

        let core = admitted.core.ok_or(ApiError::Sealed)?;
        let mut request = self.request_without_body(head, Some(&core));
        request.cached_token = admitted.cached_token;
        request.upload = Some(upload.clone());
        if !self.from_follower {
            dispatch::enforce_rate_limit(&self.node, &core, &request, endpoint).await?;
        }

        if is_restore {
            self.restore_snapshot(&core, &request, upload, leader_deadline)
                .await
        } else {
            self.save_snapshot(&core, &request, leader_deadline).await
        }
    }

    async fn save_snapshot(
        &self,
        core: &Arc<Core>,
        request: &ApiRequest,
        leader_deadline: Instant,
    ) -> Result<HttpResponse, ApiError> {
        let consistency = request::read_consistency(&request.headers)?;
        if consistency.stale {
            // A client may allow stale reads in all its requests. Its snapshots are stale only if
            // no read index arrives in time.
            let deadline = leader_deadline.min(Instant::now() + STALE_LEADER_TIMEOUT);
            if let Err(error) = core.storage().linearize(deadline).await {
                tracing::warn!(%error, "serving a stale snapshot, which may lack recent writes");
            }
        }
        let freshness = wait_for_consistency(core, &consistency, leader_deadline).await?;
        Ok(freshness.add_headers(self.execute(core, request, DispatchMode::Execute).await?))
    }

    async fn restore_snapshot(
        &self,
        core: &Arc<Core>,
        request: &ApiRequest,
        upload: &UploadBody,
        leader_deadline: Instant,
    ) -> Result<HttpResponse, ApiError> {
        loop {
            match self.node.role() {
                NodeRole::Leader => {
                    // This node may have been deposed without knowing, and would then miss new
                    // tokens and revocations.
                    core.storage().linearize(leader_deadline).await?;
                    return self.execute(core, request, DispatchMode::Execute).await;
                }
                NodeRole::Follower { .. } | NodeRole::NoLeader if self.from_follower => {
                    return Err(ApiError::NotLeader);
                }
                NodeRole::Follower { .. } => {
                    let mut forwarded = Request::new(upload.take());
                    *forwarded.method_mut() = request.shared.method.clone();
                    *forwarded.uri_mut() = request.shared.uri.clone();
                    *forwarded.headers_mut() = request.headers.clone();
                    request.client.encode(forwarded.headers_mut())?;
                    let send = async {
                        from_leader_response(
                            self.node.forward_stream(forwarded, leader_deadline).await,
                        )
                    };
                    let audited = dispatch::audit_forwarding(&*self.node, core, request, send);
                    return match audited.await {
                        // The body is consumed, so the client must send it again.
                        Err(ApiError::NotLeader) => Err(ApiError::NoLeader),
                        other => other,
                    };
                }
                NodeRole::NoLeader if Instant::now() >= leader_deadline => {
                    return Err(ApiError::NoLeader);
                }
                NodeRole::NoLeader => tokio::time::sleep(LEADER_POLL_INTERVAL).await,
            }
        }
    }
}
