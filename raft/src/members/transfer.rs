//! Leadership transfer.
//!
//! In: who is wanted. Out: when another node leads, or why none does.
//!
//! Invariants
//! - While leadership is on offer this node takes no writes, and openraft never withdraws an offer. So one that is not
//!   taken up is made again, to the next best node if any will do; in the worst case the voters elect by time-out.
//! - A node that reports that it is stopping or damaged gets no offer.

use tokio::{sync::watch, time::timeout_at};

use crate::{
    health::fetch_health,
    members::{
        MembershipManager,
        plan::{
            AutopilotView, TransferTarget, check_transfer_result, choose_transfer_target,
            has_newer_version,
        },
    },
    net::{PeerCall, role::RaftRole},
    process::runtime::Instant,
    types::error::TransferError,
};

/// Transfers leadership and waits until another node has it.
pub(crate) async fn transfer(
    members: &MembershipManager,
    mut role: watch::Receiver<RaftRole>,
    requested: &TransferTarget,
    deadline: Instant,
) -> Result<(), TransferError> {
    // The members' answers stop with the first offer: who was well then is all there is to go by.
    let view = members.view().ok_or(TransferError::NotLeader)?;
    let own_id = members.cluster.raft_id;
    let (mut tried, mut unavailable) = (Vec::new(), Vec::new());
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
        if matches!(requested, TransferTarget::Named(_)) {
            notify_chosen_leader(members, &view, target).await;
        }
        tracing::info!(to = target, "transferring leadership");
        let trigger = members.cluster.raft_core.trigger();
        trigger
            .transfer_leader(target)
            .await
            .map_err(|fatal| TransferError::Fatal(fatal.to_string()))?;
        let attempt_deadline = deadline.min(Instant::now() + members.cluster.timing.election_min);
        let new_leader = role.wait_for(|role| role.leader.is_some_and(|leader| leader != own_id));
        if let Ok(Ok(role)) = timeout_at(attempt_deadline, new_leader).await {
            return check_transfer_result(&view, requested, target, role.leader.unwrap_or(target));
        }
        if Instant::now() >= deadline || role.has_changed().is_err() {
            return Err(TransferError::TimedOut);
        }
        tried.push(target);
    }
}

/// An operator wants a node of an older version to lead: it must not give leadership back at once.
async fn notify_chosen_leader(members: &MembershipManager, view: &AutopilotView, target: u64) {
    let (Some(target_info), Some(links)) = (view.info(target), members.cluster.links.as_ref())
    else {
        return;
    };
    let mut nodes = view.membership.nodes();
    if !nodes.any(|(_, other)| has_newer_version(other, target_info)) {
        return;
    }
    let call = PeerCall::Chosen(true);
    let result = links
        .control(target)
        .call(call, members.cluster.timing.heartbeat)
        .await;
    if let Err(error) = result {
        tracing::warn!(%error, "failed to notify the next leader that it was chosen; it may transfer leadership back");
    }
}
