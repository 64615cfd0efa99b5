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
    health::health_of,
    members::{
        Members,
        plan::{Successor, View, newer, successor, taken_over},
    },
    net::{Call, role::Role},
    process::runtime::Instant,
    types::error::TransferError,
};

/// Transfers leadership and waits until another node has it.
pub(crate) async fn transfer(
    members: &Members,
    mut role: watch::Receiver<Role>,
    wanted: &Successor,
    deadline: Instant,
) -> Result<(), TransferError> {
    // The members' answers stop with the first offer: who was well then is all there is to go by.
    let view = members.view().ok_or(TransferError::NotLeader)?;
    let own = members.cluster.raft_id;
    let (mut tried, mut stopping) = (Vec::new(), Vec::new());
    loop {
        let excluded = [&tried[..], &stopping[..]].concat();
        let target = match successor(&view, wanted, &excluded) {
            Err(TransferError::NoTarget) if !tried.is_empty() => {
                tried.clear();
                continue;
            }
            target => target?,
        };
        let health = health_of(
            &members.cluster,
            target,
            members.cluster.timing.heartbeat * 2,
        )
        .await;
        if let Some(health) = health.filter(|health| health.stopping || health.damaged) {
            if let Successor::Named(name) = wanted {
                return Err(if health.stopping {
                    TransferError::Stopping(name.clone())
                } else {
                    TransferError::Damaged(name.clone())
                });
            }
            stopping.push(target);
            continue;
        }
        if matches!(wanted, Successor::Named(_)) {
            say_that_it_is_chosen(members, &view, target).await;
        }
        tracing::info!(to = target, "transferring leadership");
        let trigger = members.cluster.core.trigger();
        trigger
            .transfer_leader(target)
            .await
            .map_err(|fatal| TransferError::Fatal(fatal.to_string()))?;
        let until = deadline.min(Instant::now() + members.cluster.timing.election_min);
        let taken = role.wait_for(|role| role.leader.is_some_and(|leader| leader != own));
        if let Ok(Ok(role)) = timeout_at(until, taken).await {
            return taken_over(&view, wanted, target, role.leader.unwrap_or(target));
        }
        if Instant::now() >= deadline || role.has_changed().is_err() {
            return Err(TransferError::TimedOut);
        }
        tried.push(target);
    }
}

/// An operator wants a node of an older version to lead: it must not give leadership back at once.
async fn say_that_it_is_chosen(members: &Members, view: &View, target: u64) {
    let (Some(chosen), Some(links)) = (view.info(target), members.cluster.links.as_ref()) else {
        return;
    };
    let mut nodes = view.membership.nodes();
    if !nodes.any(|(_, other)| newer(other, chosen)) {
        return;
    }
    let call = Call::Chosen(true);
    let told = links
        .control(target)
        .call(call, members.cluster.timing.heartbeat)
        .await;
    if let Err(error) = told {
        tracing::warn!(%error, "failed to notify the next leader that it was chosen; it may transfer leadership back");
    }
}
