//! Seals or stops a running node: leadership is transferred first, the HSM is closed last.

use std::{
    sync::atomic::Ordering,
    time::{Duration, Instant},
};

use strongroom_base::errors::format_chain;
use strongroom_raft::{NextLeader, Raft};

use crate::{
    cluster::leave, shared::SharedNodeState, tasks::seal_key_usage, unsealed_node::UnsealedNode,
};

/// Closing the stores takes longer than this only on a hung disk.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(20);
/// How long requests are still accepted after the health check starts to fail: two checks of a load
/// balancer that polls every half second, plus a margin.
const LOAD_BALANCER_GRACE: Duration = Duration::from_millis(1500);
/// Time a planned leadership transfer may take at shutdown.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(3);
/// Shown in `sys/seal-status` after `operator seal`.
pub(crate) const SEALED_BY_REQUEST: &str =
    "this node was sealed by request (`operator seal`); restart it to auto-unseal";

/// Transfers leadership, makes the node discard its keys, and waits until it no longer serves with
/// them.
pub(crate) async fn seal(shared: &SharedNodeState, unsealed: &UnsealedNode) {
    if has_other_voters(unsealed) {
        transfer_leadership(&unsealed.raft).await;
    }
    unsealed.cancelled_on_seal.cancel();
    loop {
        let changed = shared.core_changed.notified();
        if shared.unsealed().is_none() {
            return;
        }
        tokio::select! {
            () = changed => {}
            // A node that is stopping discards its keys too.
            () = shared.stop.cancelled() => return,
        }
    }
}

/// Stops Raft and closes its stores.
pub(crate) async fn shut_down_raft(unsealed: &UnsealedNode) {
    unsealed.serving.current.store(None);
    let closing = tokio::time::timeout(CLOSE_TIMEOUT, unsealed.raft.shutdown());
    if closing.await.is_err() {
        tracing::error!("storage did not close in time; the next start replays its log");
    }
}

/// Prepares the rest of the cluster for this node's shutdown: fails the health check, transfers
/// leadership, and keeps serving until every load balancer has noticed. A node without other voters
/// skips these steps.
pub(crate) async fn prepare_shutdown(shared: &SharedNodeState) {
    let Some(unsealed) = shared.unsealed() else {
        return;
    };
    unsealed.raft.prepare_to_stop();
    if !has_other_voters(&unsealed) || unsealed.core().is_none() {
        return;
    }

    shared.shutting_down.store(true, Ordering::Relaxed);
    let grace_period = tokio::time::sleep(LOAD_BALANCER_GRACE);
    let was_leader = unsealed.raft.role().is_ready_leader;
    transfer_leadership(&unsealed.raft).await;
    grace_period.await;
    if !was_leader {
        // The node may have won an election that began before the signal.
        transfer_leadership(&unsealed.raft).await;
    }

    let storage = &shared.config.storage;
    if storage.leave_on_shutdown && !unsealed.raft.watch().borrow().is_ready_leader {
        leave::leave(&unsealed.raft, &storage.path).await;
    }
}

/// Whether another node could lead.
fn has_other_voters(unsealed: &UnsealedNode) -> bool {
    let status = unsealed.raft.status();
    let mut members = status.members.iter();
    members.any(|member| member.voter && member.raft_id != status.raft_id)
}

/// Stops Raft and closes the HSM, after the listeners have drained.
pub(crate) async fn close(shared: &SharedNodeState) {
    if let Some(unsealed) = shared.unsealed() {
        seal_key_usage::finish(&shared.seal_key_usage, &unsealed.serving).await;
        shut_down_raft(&unsealed).await;
    }
    if tokio::time::timeout(CLOSE_TIMEOUT, shared.hsm.shutdown())
        .await
        .is_err()
    {
        tracing::warn!("the HSM did not close in time");
    }
}

/// Transfers leadership before the node stops serving, so that no request waits for an election.
async fn transfer_leadership(raft: &Raft) {
    if !raft.watch().borrow().is_ready_leader {
        return;
    }
    let deadline = Instant::now() + TRANSFER_TIMEOUT;
    match raft.transfer_leader(NextLeader::Anybody, deadline).await {
        Ok(()) => tracing::info!("transferred leadership"),
        Err(error) => tracing::warn!(error = %format_chain(&error), "leadership transfer failed"),
    }
}
