//! Makes a former primary stop serving, and checks that it stays demoted. The promoted cluster
//! calls it with the credentials that it had as a secondary, until the former primary becomes its
//! secondary. If the former primary turns out to be at a later epoch, the caller stops instead.
//!
//! A *report* tells the former primary of the promotion; a *probe* checks that it is still demoted.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use strongroom_base::{clock, errors::format_chain};
use strongroom_dr::{
    Call, Event, FenceEvent, FormerPrimaryState, LogPosition, Mode, Report, Response, Role,
};
use strongroom_kit::Feature;
use strongroom_raft::RaftId;

use super::{
    dial, fence, probe,
    state::Replication,
    transition::{self, EventContext, EventOutcome, active_core},
};
use crate::{
    failure_log::FailureLog,
    keys::{
        core_parameters::COMMIT_TIMEOUT,
        replication::{ReplicationState, Upstream},
    },
    net::member_call::{self, MemberCall},
    replication::protocol::{
        error::{ReplicationError, internal},
        wire::{Hello, Purpose},
    },
};

pub(crate) const CALL: MemberCall<u64, ()> = MemberCall::new("dr-promoted");
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// Must be shorter than the time that a demoted primary waits to hear from its secondaries before
/// it is promoted again (`wait_for_secondaries`).
const PROBE_INTERVAL: Duration = Duration::from_secs(2);

/// Sends reports and probes from the promoted cluster's leader. Runs until it is dropped.
pub(crate) async fn call_former_primary(dr: Arc<Replication>, upstream: Upstream) {
    let mut failure_log = FailureLog::default();
    loop {
        let problem = Box::pin(call_once(&dr, &upstream)).await;
        let problem = problem.unwrap_or_else(|error| Some(format_chain(&error)));
        let interval = problem.as_ref().map_or(PROBE_INTERVAL, |_| REPORT_INTERVAL);
        if let Some(problem) = failure_log.failure_to_report(problem) {
            tracing::warn!(
                "the former DR primary has not confirmed the promotion, and may still serve \
                 clients: {problem}"
            );
        }
        tokio::time::sleep(interval).await;
    }
}

/// Sends one report or probe. Returns why the former primary has not confirmed its demotion, if it
/// has not.
async fn call_once(
    dr: &Replication,
    upstream: &Upstream,
) -> Result<Option<String>, ReplicationError> {
    let active = active_core(&dr.serving)?;
    // A new leader may not have decrypted the keyring that a demotion has written yet.
    active.keys.catch_up().await?;
    let state = active.keys.replication();
    let (Some(call), Some(former)) = (state.role().call_to_former_primary(), &state.former) else {
        return Ok(None);
    };
    let role = state.role();
    let began = Instant::now();
    let response = send(dr, upstream, role, call).await;
    let mut learned = FormerPrimaryState::new(role, &response);
    if call.needs_report(&response) {
        let to_report = send(dr, upstream, role, Call::Report).await;
        learned = FormerPrimaryState::new(role, &to_report);
    }
    fence::record_former_primary(dr, began, learned);
    if let FormerPrimaryState::LaterEpoch(epoch) = learned {
        demote_or_fence(dr, role, epoch, Instant::now() + COMMIT_TIMEOUT).await?;
    }

    let level = active.core.storage().feature_level();
    let keep_probing =
        level >= Feature::ReplicationGuards.level() && clock::now() < former.until_ms;
    let Some(event) = call.outcome(&response, keep_probing) else {
        return Ok(Some(match response {
            Response::Refusing(why) | Response::Failing(why) => why,
            Response::LaterEpoch(epoch) => format!(
                "it is a primary at the later epoch {epoch}, so this cluster must follow it"
            ),
            Response::Accepted | Response::Demoted { .. } | Response::Unreachable => {
                format!("no node responds at {}", upstream.addresses.join(", "))
            }
        }));
    };
    let is_same_former = |state: &ReplicationState, _: &_| match &state.former {
        Some(former) if former.upstream.certificate == upstream.certificate => Ok(()),
        Some(_) | None => Err(ReplicationError::NotFollowing),
    };
    let context = EventContext {
        precondition: Some(&is_same_former),
        ..EventContext::default()
    };
    transition::commit(dr, Instant::now() + COMMIT_TIMEOUT, event, context).await?;
    if event == Event::FormerPrimaryReturned {
        return Ok(Some("it is no longer known to be demoted".to_owned()));
    } else if call == Call::Report {
        tracing::info!("the former DR primary has stopped serving clients");
    }
    Ok(None)
}

async fn send(
    dr: &Replication,
    upstream: &Upstream,
    role: Role,
    call: Call,
) -> Response<LogPosition> {
    let hello = Hello {
        is_primary: role.mode == Mode::Primary,
        ..match call {
            Call::Report => dial::hello(dr, upstream, Purpose::Promoted, role.epoch),
            Call::Probe => probe::hello(dr, upstream, Purpose::Probe, role.epoch),
        }
    };
    probe::request_once(upstream, &hello).await
}

/// On any node of the former primary: a secondary has been promoted.
pub(crate) async fn handle_report(
    dr: &Replication,
    state: &ReplicationState,
    report: Report,
    deadline: Instant,
) -> Result<(), ReplicationError> {
    match report.superseding_epoch(state.role(), state.activated().count()) {
        Some(epoch) => demote_or_fence(dr, state.role(), epoch, deadline).await,
        None => Ok(()),
    }
}

/// Another site has been promoted at `epoch`. If the demotion cannot be stored, the cluster is
/// fenced.
async fn demote_or_fence(
    dr: &Replication,
    role: Role,
    epoch: u64,
    deadline: Instant,
) -> Result<(), ReplicationError> {
    let stored = supersede_on_leader(dr, epoch, deadline).await;
    if stored.is_err() {
        fence_if_demoted_by(dr, role, Event::Superseded { epoch }).await;
    }
    stored
}

/// Call it after `event` could not be stored. Fences the primary if the event would have demoted
/// it.
pub(crate) async fn fence_if_demoted_by(dr: &Replication, role: Role, event: Event) {
    if let Some(event) = FenceEvent::after_failure_to_store(role, event) {
        fence::apply(dr, event).await;
    }
}

/// On any node of the former primary: makes its leader run [`supersede`].
pub(crate) async fn supersede_on_leader(
    dr: &Replication,
    epoch: u64,
    deadline: Instant,
) -> Result<(), ReplicationError> {
    let leader = dr.cluster.raft.role().leader.map(RaftId);
    match leader.filter(|leader| *leader != dr.cluster.raft_id) {
        Some(leader) => member_call::send(&dr.cluster.forwarder, leader, &CALL, &epoch, deadline)
            .await
            .map_err(internal),
        None => supersede(dr, epoch).await,
    }
}

/// On the leader: applies [`Event::Superseded`].
pub(crate) async fn supersede(dr: &Replication, epoch: u64) -> Result<(), ReplicationError> {
    let event = Event::Superseded { epoch };
    let deadline = Instant::now() + COMMIT_TIMEOUT;
    let outcome = transition::commit(dr, deadline, event, EventContext::default()).await?;
    if outcome == EventOutcome::Stored {
        tracing::error!(
            epoch,
            "another DR site is taking over; this cluster is demoted and serves no clients"
        );
    }
    Ok(())
}
