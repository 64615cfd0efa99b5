//! Seals or stops a running node: its duties are transferred first, the HSM is closed last.

use std::time::{Duration, Instant};

use strongroom_base::errors::format_chain;
use strongroom_raft::{NextLeader, Raft};
use strongroom_responses::events::SystemEvent;

use crate::{
    final_flush,
    process::systemd,
    shared::SharedNodeState,
    tasks::{audit_evidence, plugins, seal_key_usage},
    unsealed_node::UnsealedNode,
};

/// Closing the stores takes longer than this only on a hung disk.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(20);
/// How long requests are still accepted after the health check starts to fail. The HAProxy samples
/// need six failed checks, which can take several seconds on an overloaded host.
const DEFAULT_SHUTDOWN_DELAY: Duration = Duration::from_secs(5);
/// How long a stopping node waits for the transfer of its vote. This allows for an election.
const VOTE_TRANSFER_TIMEOUT: Duration = Duration::from_secs(15);
/// How long it waits again after the shutdown delay.
const FINAL_VOTE_TRANSFER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a node waits for it before it seals, which may be urgent.
const SEAL_VOTE_TRANSFER_TIMEOUT: Duration = Duration::from_secs(3);
/// How long the service manager waits for the rest of a stop.
const MAX_TIME_AFTER_DELAY: Duration = Duration::from_secs(90);
/// Time a planned leadership transfer may take at shutdown.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(3);
/// Shown in `sys/seal-status` after `operator seal`.
pub(crate) const SEALED_BY_REQUEST: &str =
    "this node was sealed by request (`operator seal`); restart it to auto-unseal";

/// Transfers the node's duties, makes it discard its keys, and waits until it no longer serves with
/// them. For the cluster this is a graceful stop, because a sealed node cannot announce one later.
pub(crate) async fn seal(shared: &SharedNodeState, unsealed: &UnsealedNode) {
    let (vote, ()) = tokio::join!(
        transfer_duties(shared, SEAL_VOTE_TRANSFER_TIMEOUT),
        record_end(shared, SystemEvent::Sealed)
    );
    if vote == Vote::MayCount {
        final_flush::run(unsealed).await;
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

/// Waits for a stop request, prepares the cluster and the load balancer for it, and then stops the
/// node. All its tasks run until then, since it still serves.
pub(crate) async fn stop_when_requested(shared: &SharedNodeState) -> ! {
    shared.stop_requested.cancelled().await;
    let configured_delay = shared.config.shutdown_delay;
    systemd::notify_stopping(configured_delay.map(|delay| delay + MAX_TIME_AFTER_DELAY)).await;

    let serving = shared
        .unsealed()
        .filter(|unsealed| unsealed.core().is_some());
    let delay = serving.and_then(|unsealed| {
        configured_delay.or_else(|| has_other_members(&unsealed).then_some(DEFAULT_SHUTDOWN_DELAY))
    });
    let delay = tokio::time::sleep(delay.unwrap_or_default());
    tokio::join!(
        transfer_duties(shared, VOTE_TRANSFER_TIMEOUT),
        record_end(shared, SystemEvent::Stopped)
    );
    delay.await;
    // Meanwhile other nodes may have begun to stop, or this one may have been elected.
    let vote = transfer_duties(shared, FINAL_VOTE_TRANSFER_TIMEOUT).await;
    // If this node still leads, its plugins are killed with its tasks, before the listeners drain.
    let _drained = match shared.unsealed() {
        Some(unsealed) => plugins::drain(&unsealed.serving).await,
        None => None,
    };
    if vote == Vote::MayCount
        && let Some(unsealed) = shared.unsealed()
    {
        final_flush::run(&unsealed).await;
    }

    shared.stop.cancel();
    std::future::pending().await
}

/// Records `event`, and stores the heads of the audit logs while there is still a quorum.
async fn record_end(shared: &SharedNodeState, event: SystemEvent) {
    if let Some(unsealed) = shared.unsealed() {
        shared.system_events.report([event]);
        audit_evidence::flush(&unsealed.replication).await;
    }
}

/// Whether this node's stop can end the quorum.
#[derive(PartialEq, Eq)]
enum Vote {
    /// The node is a voter, or may be becoming one.
    MayCount,
    /// The node has no vote, and will not be given one.
    None,
}

/// The vote moves first, because all other voters may be stopping too, and unable to lead.
async fn transfer_duties(shared: &SharedNodeState, timeout: Duration) -> Vote {
    let Some(unsealed) = shared
        .unsealed()
        .filter(|unsealed| has_other_members(unsealed))
    else {
        return Vote::MayCount;
    };
    let transfer = unsealed.raft.transfer_vote(Instant::now() + timeout).await;
    if transfer.is_err() {
        tracing::warn!(
            "a membership change failed: no leader transferred this node's vote within {} seconds; \
             keep its data until the cluster is healthy",
            timeout.as_secs()
        );
    }
    if has_other_voters(&unsealed) {
        transfer_leadership(&unsealed.raft).await;
    }
    if transfer.is_err() || is_voter(&unsealed) {
        Vote::MayCount
    } else {
        Vote::None
    }
}

fn is_voter(unsealed: &UnsealedNode) -> bool {
    let status = unsealed.raft.status();
    let mut members = status.members.iter();
    members.any(|member| member.voter && member.raft_id == status.raft_id)
}

fn has_other_members(unsealed: &UnsealedNode) -> bool {
    unsealed.raft.status().members.len() > 1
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
