//! Gets a write executed by the leader, through changes of leader and lost responses.

use std::{
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};

use bytes::Bytes;
use http::StatusCode;
use strongroom_kit::Where;

use super::{
    Server,
    here::{self, Here},
    redirect::redirect,
    timeouts::{PAUSE, before, hold},
};
use crate::{
    dispatch::{ApiRequest, Facts, Mode, Replay, failover},
    message::{
        error::{ApiError, OverHttp as _},
        hsm_outage,
        response::Answer,
    },
    ports::{Remembered, RequestId, Role},
    state::core::Core,
};

/// Times a request is decided anew because others keep changing what it depends on.
const ATTEMPTS: usize = 16;
/// Longest wait for others to which the same happens.
const TURN: Duration = Duration::from_millis(250);

impl Server {
    /// Has a write carried out by whoever leads, waiting for a leader if there is none.
    ///
    /// It is sent again after a loss of leadership, or of the connection to the leader: its id makes sure that it is
    /// applied once. `perhaps_applied`: a copy that was sent before may be.
    pub(super) async fn write(
        &self,
        core: &Arc<Core>,
        mut api: ApiRequest,
        body: Bytes,
        facts: Facts,
        mut perhaps_applied: bool,
    ) -> Result<Answer, ApiError> {
        let until = hold(api.deadline);
        // What this node knows may be so old that the log has forgotten since when the request is known.
        let mut first = !api.has_own_id;
        if !self.from_follower
            && !api.no_forwarding
            && facts.runs == Where::Anywhere
            && matches!(self.node.role(), Role::Follower { .. })
            && !self.node.falls_behind()
            && !hsm_outage::was_rerouted()
        {
            match here::attempt(&self.node, core, &api).await {
                Here::Answered(answer) => return Ok(answer),
                Here::Leader => {}
                Here::LeaderUnderAnotherId => api.request_id = api.request_id.again(),
                Here::Unknown => perhaps_applied = true,
            }
        }
        loop {
            // The next leader must recognize what an attempt here has committed.
            first &= !perhaps_applied && !api.label.has_used_token.load(Ordering::Relaxed);
            // The first copy is known since it arrives at the leader, however far this node was behind; from then on, since it came here.
            let id = if first {
                RequestId::passed_on_first
            } else {
                RequestId::passed_on
            };
            let role = self.node.role();
            api.is_retry |= perhaps_applied;
            first &= matches!(role, Role::Leader);
            let outcome = match role {
                Role::Leader => match self.lead(core, &mut api, facts, perhaps_applied).await {
                    Ok(answer) => Ok(answer),
                    // Reading an earlier copy's response may need the HSM.
                    Err(error) => Err(failover::after(&*self.node, &api, error).await),
                },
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
        facts: Facts,
        perhaps_applied: bool,
    ) -> Result<Answer, ApiError> {
        let storage = core.storage();
        let term = storage.leading_term().ok_or(ApiError::NotLeader)?;
        let (mut turn, mut mounts_turn) = (None, None);
        if facts.changes_mounts {
            mounts_turn = Some(core.mounts().turn().await);
        }
        // What an earlier attempt changed, maybe as a follower, says nothing about this one.
        api.request_id.take_changed();
        for attempt in 0..ATTEMPTS {
            let mut replay = None;
            if perhaps_applied || self.from_follower || api.has_own_id {
                // An earlier copy may have done it, and what it was answered is what has happened.
                match storage.outcome(&api.request_id).await? {
                    None => {}
                    // A step of several, or one that says nothing: it goes on from there.
                    Some(Remembered::Applied { answer, .. }) if answer.is_empty() => {}
                    Some(Remembered::Applied { index, answer }) => {
                        replay = Some(Replay::new(index, answer));
                    }
                    Some(Remembered::CheckFailed) => {
                        api.request_id = api.request_id.again();
                        continue;
                    }
                }
            }
            let mounts_version = core.mounts().known().version;
            let mode = replay.as_ref().map_or(Mode::Execute, Mode::Replay);
            let was_rerouted = hsm_outage::was_rerouted();
            let outcome = self.execute(core, api, mode).await;
            let is_rerouted = !was_rerouted && hsm_outage::was_rerouted();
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
                    // A login or a lease is conditional on the mount table, and would lose to every change in a long queue.
                    let has_changed =
                        core.mounts().current(storage).await?.version != mounts_version;
                    if facts.is_engine && attempt > 0 && has_changed && mounts_turn.is_none() {
                        mounts_turn = Some(core.mounts().turn().await);
                    }
                    continue;
                }
                // The HSM is back. A follower would not know that the one retry for this case has been used.
                Err(ApiError::NotLeader)
                    if is_rerouted
                        && !changed
                        && self.node.role() == Role::Leader
                        && storage.leading_term() == Some(term) =>
                {
                    continue;
                }
                // The next leader must know that this copy is a retry, or it takes another use.
                Err(ApiError::NotLeader | ApiError::NoLeader)
                    if api.has_own_id && api.label.has_used_token.load(Ordering::Relaxed) =>
                {
                    return Err(ApiError::OutcomeUnknown);
                }
                // "Nothing was written" is true of the last step only.
                Err(_) if changed && is_temporary(status) => return Err(ApiError::OutcomeUnknown),
                Ok(_) | Err(_) => {}
            }
            drop(mounts_turn);
            // What went wrong in this node is no decision.
            if !changed && !status.is_server_error() && !is_temporary(status) {
                storage.confirm_leader(term, hold(api.deadline)).await?;
            }
            return outcome;
        }
        Err(ApiError::Overtaken)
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
pub(super) fn is_temporary(status: StatusCode) -> bool {
    matches!(
        status,
        StatusCode::SERVICE_UNAVAILABLE | StatusCode::TOO_MANY_REQUESTS
    )
}
