//! Leadership transfer.
//!
//! In: the requested target. Out: success once another node is the leader, or the reason for the
//! failure.
//!
//! Invariants
//! - While a transfer is pending this node accepts no writes, and openraft cannot cancel a
//!   transfer. So one that is not accepted is repeated, with the next best node unless a node was
//!   named. In the worst case the voters elect a leader after an election timeout, which may be
//!   this node again. After that no target is tried a second time.
//! - Each target is first queried for its health, and is skipped if it reports that it is stopping
//!   or damaged. One that does not respond to the query is still tried.
//! - The application is drained first, and the deadline is extended by the time that this takes.
//!
//! The *view* is what the leader knows of the membership and of each member's progress and health.

use std::collections::BTreeSet;

use tokio::{sync::watch, time::timeout_at};

use crate::{
    health::fetch_health,
    members::{
        MembershipManager,
        plan::{
            AutopilotView, TransferElection, TransferTarget, check_transfer_result,
            choose_transfer_target, has_newer_version,
        },
    },
    net::{PeerCall, role::RaftRole},
    process::runtime::Instant,
    types::error::{TransferError, error_chain},
};

/// Transfers leadership and waits until another node is the leader.
pub(crate) async fn transfer_leadership(
    members: &MembershipManager,
    mut role: watch::Receiver<RaftRole>,
    requested: &TransferTarget,
    deadline: Instant,
) -> Result<(), TransferError> {
    // A transfer that is impossible must not interrupt the application.
    let view = members.view().ok_or(TransferError::NotLeader)?;
    choose_transfer_target(&view, requested, &[])?;
    let drain_started = Instant::now();
    let _drained = members.drain.run().await;
    let deadline = deadline + drain_started.elapsed();

    // The members' responses to heartbeats stop with the first attempt, after which they would
    // appear unresponsive. So all attempts choose from the view taken before it.
    let mut view = members.view().ok_or(TransferError::NotLeader)?;
    let own_id = members.cluster.raft_id;
    let term = role.borrow().term;
    let mut tried = Vec::new();
    let mut unavailable = Vec::new();
    let mut offered = BTreeSet::new();
    loop {
        let excluded = [&tried[..], &unavailable[..]].concat();
        let target = match choose_transfer_target(&view, requested, &excluded) {
            Err(TransferError::NoTarget) if !tried.is_empty() => {
                tried.clear();
                continue;
            }
            target => target?,
        };

        let health = fetch_health(
            &members.cluster,
            target,
            members.cluster.timing.heartbeat * 2,
        )
        .await;
        if let Some(health) = health.filter(|health| health.stopping || health.damaged) {
            if let TransferTarget::Named(name) = requested {
                return Err(if health.stopping {
                    TransferError::Stopping(name.clone())
                } else {
                    TransferError::Damaged(name.clone())
                });
            }
            unavailable.push(target);
            continue;
        }

        // A new leader has not polled the members yet.
        if health.is_some_and(|health| health.leader_penalty > view.leader_penalty(target)) {
            view.progress.entry(target).or_default().health = health;
            continue;
        }

        // Another offer would only interrupt the writes that have just resumed.
        let is_reelected = {
            let role = role.borrow();
            role.term > term && role.leader == Some(own_id)
        };
        if is_reelected && offered.contains(&target) {
            return Err(TransferError::TimedOut);
        }
        offered.insert(target);

        if matches!(requested, TransferTarget::Named(_)) {
            notify_chosen_leader(members, &view, target).await;
        }
        tracing::info!(to = target, "transferring leadership");
        let trigger = members.cluster.openraft_handle.trigger();
        trigger
            .transfer_leader(target)
            .await
            .map_err(|fatal| TransferError::Fatal(fatal.to_string()))?;

        let attempt_deadline = deadline.min(Instant::now() + members.cluster.timing.election_min);
        let new_leader = role.wait_for(|role| role.leader.is_some_and(|leader| leader != own_id));
        if let Ok(Ok(role)) = timeout_at(attempt_deadline, new_leader).await {
            let leader = role.leader.unwrap_or(target);
            return check_transfer_result(&view, requested, TransferElection { target, leader });
        }
        if Instant::now() >= deadline || role.has_changed().is_err() {
            return Err(TransferError::TimedOut);
        }
        tried.push(target);
    }
}

/// Tells a `target` of an older version that an operator chose it, so that its autopilot does not
/// transfer leadership back at once.
async fn notify_chosen_leader(members: &MembershipManager, view: &AutopilotView, target: u64) {
    let (Some(target_info), Some(links)) = (view.peer_info(target), members.cluster.links.as_ref())
    else {
        return;
    };
    let mut nodes = view.membership.nodes();
    if !nodes.any(|(_, other)| has_newer_version(other, target_info)) {
        return;
    }
    let call = PeerCall::ChosenByOperator(true);
    let result = links
        .control_link(target)
        .call(call, members.cluster.timing.heartbeat)
        .await;
    if let Err(error) = result {
        tracing::warn!(
            error = %error_chain(&error),
            "failed to notify the next leader that it was chosen; it may transfer leadership back"
        );
    }
}
