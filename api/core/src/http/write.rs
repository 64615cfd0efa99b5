//! Gets a write executed by the leader, through changes of leader and lost responses.

use std::{
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};

use bytes::Bytes;
use http::StatusCode;
use strongroom_kit::Placement;

use super::{
    HttpServer,
    follower_write::{self, FollowerWriteOutcome},
    redirect::redirect,
    timeouts::{LEADER_POLL_INTERVAL, deadline_with_margin, leader_wait_deadline},
};
use crate::{
    dispatch::{ApiRequest, DispatchMode, EndpointFacts, Replay, failover},
    message::{
        error::{ApiError, HttpErrorMapping as _},
        hsm_outage,
        response::HttpResponse,
    },
    ports::{IdempotencyRecord, NodeRole, RequestId},
    state::core::Core,
};

/// Times a request is decided anew because others keep changing what it depends on.
const MAX_CONFLICT_ATTEMPTS: usize = 16;
/// Longest wait for others to which the same happens.
const CONFLICT_LOCK_TIMEOUT: Duration = Duration::from_millis(250);

impl HttpServer {
    /// Has a write carried out by whoever leads, waiting for a leader if there is none.
    ///
    /// It is sent again after a loss of leadership, or of the connection to the leader: its id makes sure that it is
    /// applied once. `perhaps_applied`: a copy that was sent before may be.
    pub(super) async fn execute_write(
        &self,
        core: &Arc<Core>,
        mut api: ApiRequest,
        body: Bytes,
        facts: EndpointFacts,
        mut maybe_applied: bool,
    ) -> Result<HttpResponse, ApiError> {
        let leader_deadline = leader_wait_deadline(api.deadline);
        // What this node knows may be so old that the log has forgotten since when the request is known.
        let mut is_first_copy = !api.has_client_request_id;
        if !self.from_follower
            && !api.no_forwarding
            && facts.placement == Placement::AnyNode
            && matches!(self.node.role(), NodeRole::Follower { .. })
            && !self.node.falls_behind()
            && !hsm_outage::was_rerouted()
        {
            match follower_write::try_on_follower(&self.node, core, &api).await {
                FollowerWriteOutcome::Committed(response) => return Ok(response),
                FollowerWriteOutcome::Forward => {}
                FollowerWriteOutcome::ForwardWithNewId => {
                    api.request_id = api.request_id.derive_retry()
                }
                FollowerWriteOutcome::OutcomeUnknown => maybe_applied = true,
            }
        }
        loop {
            // The next leader must recognize what an attempt here has committed.
            is_first_copy &= !maybe_applied && !api.label.has_used_token.load(Ordering::Relaxed);
            // The first copy is known since it arrives at the leader, however far this node was behind; from then on, since it came here.
            let encode_id = if is_first_copy {
                RequestId::to_first_forwarded
            } else {
                RequestId::to_forwarded
            };
            let role = self.node.role();
            api.is_retry |= maybe_applied;
            is_first_copy &= matches!(role, NodeRole::Leader);
            let outcome = match role {
                NodeRole::Leader => match self
                    .execute_as_leader(core, &mut api, facts, maybe_applied)
                    .await
                {
                    Ok(response) => Ok(response),
                    // Reading an earlier copy's response may need the HSM.
                    Err(error) => {
                        Err(failover::reroute_on_hsm_error(&*self.node, &api, error).await)
                    }
                },
                NodeRole::Follower { .. } | NodeRole::NoLeader if self.from_follower => {
                    Err(ApiError::NotLeader)
                }
                // The client would send it again under another id.
                NodeRole::Follower { .. } if api.no_forwarding && maybe_applied => {
                    return Err(ApiError::OutcomeUnknown);
                }
                NodeRole::Follower { leader_api_addr } if api.no_forwarding => {
                    let target = api.label.uri.path_and_query().map_or("/", |p| p.as_str());
                    let leader = leader_api_addr.trim_end_matches('/');
                    return Ok(redirect(&format!("{leader}{target}"), None));
                }
                // Who leads is known: what takes long there, a removal of much data for one, is waited for.
                NodeRole::Follower { .. } => {
                    self.forward(&api, &body, encode_id, deadline_with_margin(api.deadline))
                        .await
                }
                NodeRole::NoLeader => self.forward(&api, &body, encode_id, leader_deadline).await,
            };
            let should_retry = match &outcome {
                Err(ApiError::NotLeader | ApiError::NoLeader) => true,
                Err(ApiError::OutcomeUnknown) => {
                    maybe_applied = true;
                    facts.is_retryable
                }
                // The first copy may have been applied: "nothing was written" is true of this copy only.
                Err(
                    ApiError::Unavailable(_)
                    | ApiError::Overtaken
                    | ApiError::Overloaded(_)
                    | ApiError::NoRoom(_),
                ) => maybe_applied,
                Ok(response) => maybe_applied && is_retryable_status(response.status),
                Err(_) => false,
            };
            if self.from_follower {
                return match outcome {
                    // Of a copy that was sent before, the follower must not take it for the truth.
                    Err(ApiError::NotLeader) if maybe_applied => Err(ApiError::OutcomeUnknown),
                    outcome => outcome,
                };
            }
            if !should_retry {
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

    /// Carries a write out as the leader that this node takes itself for.
    ///
    /// A change that the cluster has agreed to proves that it leads, so a write that succeeds costs nothing more. Any other answer
    /// (nothing to do, no such mount, permission denied) was decided on this node's own state, which is old if another node has been
    /// elected without its knowledge: it is given only if no other has.
    async fn execute_as_leader(
        &self,
        core: &Arc<Core>,
        api: &mut ApiRequest,
        facts: EndpointFacts,
        maybe_applied: bool,
    ) -> Result<HttpResponse, ApiError> {
        let storage = core.storage();
        let term = storage.leading_term().ok_or(ApiError::NotLeader)?;
        let (mut conflict_guard, mut mounts_guard) = (None, None);
        if facts.changes_mounts {
            mounts_guard = Some(core.mounts().acquire_change_permit().await);
        }
        // What an earlier attempt changed, maybe as a follower, says nothing about this one.
        api.request_id.take_changed();
        for attempt in 0..MAX_CONFLICT_ATTEMPTS {
            let mut replay = None;
            if maybe_applied || self.from_follower || api.has_client_request_id {
                // An earlier copy may have done it, and what it was answered is what has happened.
                match storage.idempotency_record(&api.request_id).await? {
                    None => {}
                    // A step of several, or one that says nothing: it goes on from there.
                    Some(IdempotencyRecord::Applied {
                        answer: response, ..
                    }) if response.is_empty() => {}
                    Some(IdempotencyRecord::Applied {
                        index,
                        answer: response,
                    }) => {
                        replay = Some(Replay::new(index, response));
                    }
                    Some(IdempotencyRecord::CheckFailed) => {
                        api.request_id = api.request_id.derive_retry();
                        continue;
                    }
                }
            }
            let mounts_version = core.mounts().cached().version;
            let mode = replay
                .as_ref()
                .map_or(DispatchMode::Execute, DispatchMode::Replay);
            let was_rerouted = hsm_outage::was_rerouted();
            let outcome = self.execute(core, api, mode).await;
            let is_rerouted = !was_rerouted && hsm_outage::was_rerouted();
            let has_written = api.request_id.take_changed();
            let status = match &outcome {
                Ok(response) => response.status,
                Err(error) => error.status(),
            };
            match &outcome {
                // What it was decided on has changed.
                Err(ApiError::Overtaken) if !has_written => {
                    api.request_id = api.request_id.derive_retry();
                    // Those that overtake one another go on one after the other, unless one of them takes long.
                    if conflict_guard.is_none() {
                        let waited =
                            tokio::time::timeout(CONFLICT_LOCK_TIMEOUT, core.conflict_lock()).await;
                        conflict_guard = waited.ok();
                    }
                    // A login or a lease is conditional on the mount table, and would lose to every change in a long queue.
                    let mounts_changed =
                        core.mounts().current(storage).await?.version != mounts_version;
                    if facts.is_engine && attempt > 0 && mounts_changed && mounts_guard.is_none() {
                        mounts_guard = Some(core.mounts().acquire_change_permit().await);
                    }
                    continue;
                }
                // The HSM is back. A follower would not know that the one retry for this case has been used.
                Err(ApiError::NotLeader)
                    if is_rerouted
                        && !has_written
                        && self.node.role() == NodeRole::Leader
                        && storage.leading_term() == Some(term) =>
                {
                    continue;
                }
                // The next leader must know that this copy is a retry, or it takes another use.
                Err(ApiError::NotLeader | ApiError::NoLeader)
                    if api.has_client_request_id
                        && api.label.has_used_token.load(Ordering::Relaxed) =>
                {
                    return Err(ApiError::OutcomeUnknown);
                }
                // "Nothing was written" is true of the last step only.
                Err(_) if has_written && is_retryable_status(status) => {
                    return Err(ApiError::OutcomeUnknown);
                }
                Ok(_) | Err(_) => {}
            }
            drop(mounts_guard);
            // What went wrong in this node is no decision.
            if !has_written && !status.is_server_error() && !is_retryable_status(status) {
                storage
                    .confirm_leader(term, leader_wait_deadline(api.deadline))
                    .await?;
            }
            return outcome;
        }
        Err(ApiError::Overtaken)
    }
}

/// The last outcome of a request as its client may take it. A refusal is about the copy that was sent last; if a former one
/// may have been applied, it says nothing about the request: a token that has revoked itself is refused afterwards.
fn final_outcome(
    outcome: Result<HttpResponse, ApiError>,
    maybe_applied: bool,
) -> Result<HttpResponse, ApiError> {
    let is_refused = match &outcome {
        Ok(response) => response.status.is_client_error(),
        Err(error) => error.status().is_client_error(),
    };
    if maybe_applied && is_refused {
        return Err(ApiError::OutcomeUnknown);
    }
    outcome
}

/// Whether an answer says that nothing was done and that it is worth another try.
pub(super) fn is_retryable_status(status: StatusCode) -> bool {
    matches!(
        status,
        StatusCode::SERVICE_UNAVAILABLE | StatusCode::TOO_MANY_REQUESTS
    )
}
