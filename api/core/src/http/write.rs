//! Executes a write on the leader, and retries it after a change of leader or a lost response.
//!
//! An idempotency record is the stored outcome of a request ID. `NoRoom` means that the disk is
//! nearly full.

use std::{
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};

use bytes::Bytes;
use http::StatusCode;
use strongroom_kit::{Placement, ZeroizingVec};

use super::{
    HttpServer,
    follower_write::{self, FollowerWriteOutcome},
    redirect::redirect,
    timeouts::{LEADER_POLL_INTERVAL, deadline_with_margin, leader_wait_deadline},
};
use crate::{
    dispatch::{self, ApiRequest, DispatchMode, EndpointProperties, Replay, failover},
    message::{
        error::{ApiError, HttpErrorMapping as _, is_retryable_status},
        hsm_outage,
        response::HttpResponse,
    },
    ports::{IdempotencyRecord, NodeRole, RequestId},
    state::core::Core,
};

/// Maximum number of attempts of a request whose command conflicts with other writes.
const MAX_CONFLICT_ATTEMPTS: usize = 16;
/// Longest wait for the lock that serializes conflicting requests.
const CONFLICT_LOCK_TIMEOUT: Duration = Duration::from_millis(250);

impl HttpServer {
    /// Executes a write on the leader, and waits for one if there is none.
    ///
    /// The write is sent again after a loss of leadership, or of the connection to the leader: its
    /// ID ensures that it is applied at most once. After an unknown outcome, it is sent again only
    /// if the endpoint is idempotent. `maybe_applied` means that an earlier attempt may have been
    /// applied.
    pub(super) async fn execute_write(
        &self,
        core: &Arc<Core>,
        mut request: ApiRequest,
        body: Bytes,
        endpoint: EndpointProperties,
        mut maybe_applied: bool,
    ) -> Result<HttpResponse, ApiError> {
        let leader_deadline = leader_wait_deadline(request.deadline);
        // Whether nothing can have been committed under this ID yet. A client may have used an ID
        // that it has chosen before.
        let mut is_first_attempt = !request.has_client_request_id;

        if self.can_prepare_on_follower(&request, endpoint) {
            match follower_write::try_on_follower(&self.node, core, &request).await {
                FollowerWriteOutcome::Committed(response) => return Ok(response),
                FollowerWriteOutcome::Forward => {}
                FollowerWriteOutcome::ForwardWithNewId => {
                    request.request_id = request.request_id.derive_retry()
                }
                FollowerWriteOutcome::OutcomeUnknown => maybe_applied = true,
            }
        }

        loop {
            if maybe_applied && !is_idempotent(core, &request, endpoint) {
                return Err(ApiError::OutcomeUnknown);
            }

            // The next leader must recognize what an attempt here has committed.
            is_first_attempt &=
                !maybe_applied && !request.shared.has_used_token.load(Ordering::Relaxed);
            // A command is rejected if its request was first seen before the oldest idempotency
            // record, and this node's commit index may be that old. So for a first attempt the
            // leader supplies the index. Later attempts carry the index at which the request
            // arrived here.
            let encode_id = if is_first_attempt {
                RequestId::to_first_forwarded
            } else {
                RequestId::to_forwarded
            };
            let role = self.node.role();
            request.is_retry |= maybe_applied;
            is_first_attempt &= matches!(role, NodeRole::Leader);

            let outcome = match role {
                NodeRole::Leader => match self
                    .execute_as_leader(core, &mut request, endpoint, maybe_applied)
                    .await
                {
                    Ok(response) => Ok(response),
                    // Reading an earlier attempt's response may need the HSM.
                    Err(error) => {
                        Err(failover::reroute_on_hsm_error(&*self.node, &request, error).await)
                    }
                },
                NodeRole::Follower { .. } | NodeRole::NoLeader if self.from_follower => {
                    Err(ApiError::NotLeader)
                }
                // After a redirect, the client would send it again under another ID.
                NodeRole::Follower { .. } if request.no_forwarding && maybe_applied => {
                    return Err(ApiError::OutcomeUnknown);
                }
                NodeRole::Follower { leader_api_addr } if request.no_forwarding => {
                    return Ok(redirect_to_leader(&request, &leader_api_addr));
                }
                // The leader is known, so a slow operation there, such as removing much data, gets
                // the request's full time.
                NodeRole::Follower { .. } => {
                    let deadline = deadline_with_margin(request.deadline);
                    self.forward(core, &request, &body, encode_id, deadline)
                        .await
                }
                NodeRole::NoLeader => {
                    self.forward(core, &request, &body, encode_id, leader_deadline)
                        .await
                }
            };

            if dispatch::was_executed_by_plugin(&request) {
                // No error may say that nothing was done, and no other node may execute it again.
                return outcome.map_err(|error| match error.status() {
                    StatusCode::SERVICE_UNAVAILABLE => ApiError::OutcomeUnknown,
                    _ => error,
                });
            }
            maybe_applied |= matches!(outcome, Err(ApiError::OutcomeUnknown));
            if self.from_follower {
                return match outcome {
                    // `NotLeader` tells the follower that nothing was written, which would be false
                    // if an earlier attempt was applied.
                    Err(ApiError::NotLeader) if maybe_applied => Err(ApiError::OutcomeUnknown),
                    outcome => outcome,
                };
            }
            if !should_retry(&outcome, maybe_applied) {
                return final_outcome(outcome, maybe_applied);
            }
            if Instant::now() >= leader_deadline {
                return Err(if maybe_applied {
                    ApiError::OutcomeUnknown
                } else {
                    ApiError::NoLeader
                });
            }
            tokio::time::sleep(LEADER_POLL_INTERVAL).await;
        }
    }

    /// Whether to try executing the write here, and sending only its command to the leader.
    fn can_prepare_on_follower(&self, request: &ApiRequest, endpoint: EndpointProperties) -> bool {
        !self.from_follower
            && !self.node_options.disable_standby_reads
            && !request.no_forwarding
            && endpoint.placement == Placement::AnyNode
            && matches!(self.node.role(), NodeRole::Follower { .. })
            && !self.node.falls_behind()
            && !hsm_outage::was_rerouted()
    }

    /// Executes a write on this node, which considers itself the leader.
    ///
    /// A committed change proves that it leads, so a write that succeeds needs no further check.
    /// Any other response (nothing to do, no such mount, permission denied) was decided on this
    /// node's own state, which is stale if another node has been elected without its knowledge.
    /// Such a response is returned only after leadership is confirmed.
    async fn execute_as_leader(
        &self,
        core: &Arc<Core>,
        request: &mut ApiRequest,
        endpoint: EndpointProperties,
        maybe_applied: bool,
    ) -> Result<HttpResponse, ApiError> {
        let storage = core.storage();
        let term = storage.leading_term().ok_or(ApiError::NotLeader)?;
        let mut conflict_guard = None;
        let mut mounts_guard = None;
        if endpoint.changes_mounts {
            mounts_guard = Some(core.mounts().acquire_change_permit().await);
        }
        // Clears the flag that the request has changed something. An earlier attempt, maybe as a
        // follower, says nothing about this one.
        request.request_id.take_state_changed_flag();

        for attempt in 0..MAX_CONFLICT_ATTEMPTS {
            let mut record = None;
            if maybe_applied || self.from_follower || request.has_client_request_id {
                record = storage.idempotency_record(&request.request_id).await?;
            }
            if matches!(record, Some(IdempotencyRecord::CheckFailed)) {
                request.request_id = request.request_id.derive_retry();
                continue;
            }
            let replay = record.and_then(to_replay);

            let mounts_version = core.mounts().cached().version;
            let mode = replay
                .as_ref()
                .map_or(DispatchMode::Execute, DispatchMode::Replay);
            let was_rerouted = hsm_outage::was_rerouted();
            let outcome = self.execute(core, request, mode).await;
            let is_rerouted = !was_rerouted && hsm_outage::was_rerouted();
            let has_written = request.request_id.take_state_changed_flag();
            let status = outcome_status(&outcome);

            match &outcome {
                // A write conflict: a value that the request has read has changed since.
                Err(ApiError::Overtaken) if !has_written => {
                    request.request_id = request.request_id.derive_retry();
                    // Conflicting requests are retried one at a time, but wait for their turn no
                    // longer than `CONFLICT_LOCK_TIMEOUT`.
                    if conflict_guard.is_none() {
                        let lock_result =
                            tokio::time::timeout(CONFLICT_LOCK_TIMEOUT, core.conflict_lock()).await;
                        conflict_guard = lock_result.ok();
                    }
                    // The command of a login or lease is conditional on the mount table, so it
                    // would keep failing while many mount changes are queued. The request therefore
                    // joins that queue, which makes later changes wait for it.
                    let mounts_changed = core.mount_table().await?.version != mounts_version;
                    if endpoint.is_engine && attempt > 0 && mounts_changed && mounts_guard.is_none()
                    {
                        mounts_guard = Some(core.mounts().acquire_change_permit().await);
                    }
                    continue;
                }
                // The HSM failed and works again, so this node still leads. It retries here: only
                // one such retry is allowed, and a follower that forwards the request again could
                // not enforce that.
                Err(ApiError::NotLeader)
                    if is_rerouted
                        && !has_written
                        && self.node.role() == NodeRole::Leader
                        && storage.leading_term() == Some(term) =>
                {
                    continue;
                }
                // The next leader must know that its attempt is a retry, or it consumes another use
                // of the token.
                Err(ApiError::NotLeader | ApiError::NoLeader)
                    if request.has_client_request_id
                        && request.shared.has_used_token.load(Ordering::Relaxed) =>
                {
                    return Err(ApiError::OutcomeUnknown);
                }
                // A retryable status tells the client that nothing was written, but an earlier
                // command of this request was committed.
                Err(_) if has_written && is_retryable_status(status) => {
                    return Err(ApiError::OutcomeUnknown);
                }
                Ok(_) | Err(_) => {}
            }

            drop(mounts_guard);
            // A server error or a retryable one is not a decision based on the state.
            if !has_written && !status.is_server_error() && !is_retryable_status(status) {
                storage
                    .confirm_leader(term, leader_wait_deadline(request.deadline))
                    .await?;
            }
            return outcome;
        }
        Err(ApiError::Overtaken)
    }
}

/// The response of an earlier attempt that was applied. None is stored if its command was one step
/// of several, or its response was empty. The request is then executed again, and its ID keeps that
/// command from being applied twice.
fn to_replay(record: IdempotencyRecord<ZeroizingVec>) -> Option<Replay> {
    match record {
        IdempotencyRecord::Applied {
            index,
            answer: response,
        } if !response.is_empty() => Some(Replay::new(index, response)),
        IdempotencyRecord::Applied { .. } | IdempotencyRecord::CheckFailed => None,
    }
}

fn redirect_to_leader(request: &ApiRequest, leader_api_addr: &str) -> HttpResponse {
    let target = request.shared.uri.path_and_query();
    let target = target.map_or("/", |target| target.as_str());
    let leader = leader_api_addr.trim_end_matches('/');
    redirect(&format!("{leader}{target}"), None)
}

fn outcome_status(outcome: &Result<HttpResponse, ApiError>) -> StatusCode {
    match outcome {
        Ok(response) => response.status,
        Err(error) => error.status(),
    }
}

/// Whether the request may be sent again after an unknown outcome. The endpoint is looked up again,
/// because its mount may not have been in this node's cached table when the request arrived.
fn is_idempotent(core: &Core, request: &ApiRequest, on_arrival: EndpointProperties) -> bool {
    on_arrival.is_idempotent
        && dispatch::endpoint_properties(Some(core), request.operation, &request.path).is_idempotent
}

/// Whether another attempt of a write can improve on this outcome of its latest one.
fn should_retry(outcome: &Result<HttpResponse, ApiError>, maybe_applied: bool) -> bool {
    match outcome {
        Err(ApiError::NotLeader | ApiError::NoLeader | ApiError::OutcomeUnknown) => true,
        // These errors prove only that this attempt wrote nothing. An earlier one may have been
        // applied.
        Err(
            ApiError::Unavailable(_)
            | ApiError::Overtaken
            | ApiError::Overloaded(_)
            | ApiError::NoRoom(_),
        ) => maybe_applied,
        Ok(response) => maybe_applied && is_retryable_status(response.status),
        Err(_) => false,
    }
}

/// The outcome to report to the client. A refusal applies only to the last attempt. If an earlier
/// one may have been applied, the outcome is unknown: for example, the retry of a successful
/// `revoke-self` is refused.
fn final_outcome(
    outcome: Result<HttpResponse, ApiError>,
    maybe_applied: bool,
) -> Result<HttpResponse, ApiError> {
    if maybe_applied && outcome_status(&outcome).is_client_error() {
        return Err(ApiError::OutcomeUnknown);
    }
    outcome
}
