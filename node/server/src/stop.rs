//! Seals or stops a running node: leadership is transferred first, the HSM is closed last.

use std::{
    sync::atomic::Ordering,
    time::{Duration, Instant},
};

use strongroom_base::errors::chain;
use strongroom_raft::{Next, Raft};

use crate::{cluster::leave, running::Running, shared::Shared};

/// Closing the stores takes longer only on a disk that hangs.
const CLOSE: Duration = Duration::from_secs(20);
/// Requests are still taken this long after health has turned unhealthy: two checks of a load balancer that looks every
/// half second, and some.
const NOTICE: Duration = Duration::from_millis(1500);
/// Time a planned leadership transfer may take at shutdown.
const TRANSFER: Duration = Duration::from_secs(3);
/// For `seal-status`.
pub(crate) const SEALED: &str =
    "this node was sealed by request (`operator seal`); restart it to auto-unseal";

/// Transfers leadership, has the node forget its keys, and waits until nothing is served by them.
pub(crate) async fn seal(shared: &Shared, running: &Running) {
    if has_successors(running) {
        transfer_leadership(&running.raft).await;
    }
    running.seal.cancel();
    loop {
        let changed = shared.changed.notified();
        if shared.running().is_none() {
            return;
        }
        tokio::select! {
            () = changed => {}
            // A node that stops has no keys either.
            () = shared.stop.cancelled() => return,
        }
    }
}

/// Ends Raft and closes its stores.
pub(crate) async fn shut_down(running: &Running) {
    running.serving.current.store(None);
    let closing = tokio::time::timeout(CLOSE, running.raft.shutdown());
    if closing.await.is_err() {
        tracing::error!("storage did not close in time; the next start replays its log");
    }
}

/// Leaves a cluster that goes on: health turns unhealthy, leadership is transferred, and requests are served until every
/// load balancer has noticed. A node alone has nobody to leave to.
pub(crate) async fn leave(shared: &Shared) {
    let Some(running) = shared.running() else {
        return;
    };
    running.raft.prepare_to_stop();
    if !has_successors(&running) || running.core().is_none() {
        return;
    }
    shared.leaving.store(true, Ordering::Relaxed);
    let noticed = tokio::time::sleep(NOTICE);
    let led = running.raft.role().is_ready_leader;
    transfer_leadership(&running.raft).await;
    noticed.await;
    if !led {
        // It may have won an election that had begun before the signal.
        transfer_leadership(&running.raft).await;
    }
    let storage = &shared.config.storage;
    if storage.leave_on_shutdown && !running.raft.watch().borrow().is_ready_leader {
        leave::leave(&running.raft, &storage.path).await;
    }
}

/// Whether another node could lead.
fn has_successors(running: &Running) -> bool {
    let status = running.raft.status();
    let mut members = status.members.iter();
    members.any(|member| member.voter && member.raft_id != status.raft_id)
}

/// Stops Raft after the listeners have drained.
pub(crate) async fn close(shared: &Shared) {
    if let Some(running) = shared.running() {
        shut_down(&running).await;
    }
    if tokio::time::timeout(CLOSE, shared.hsm.shutdown())
        .await
        .is_err()
    {
        tracing::warn!("the HSM did not close in time");
    }
}

/// Transfers leadership before the node leaves, so that nobody waits for an election.
async fn transfer_leadership(raft: &Raft) {
    if !raft.watch().borrow().is_ready_leader {
        return;
    }
    let deadline = Instant::now() + TRANSFER;
    match raft.transfer_leader(Next::Anybody, deadline).await {
        Ok(()) => tracing::info!("transferred leadership"),
        Err(error) => tracing::warn!(error = %chain(&error), "leadership transfer failed"),
    }
}
