//! The *final flush*: before a graceful stop ends the quorum, the leader sends its last writes to
//! the continuous backup and to the connected DR secondaries. Both need a leader, so the node that
//! stops last would be too late.
//!
//! Invariants
//! - A node marks itself as stopping before it counts the others. Of several that stop at once, at
//!   least one therefore finds that no quorum remains.
//! - Every voter refuses writes from the flush until that node is gone, because any of them could
//!   be elected with its vote.
//! - A stop that leaves a quorum neither pauses writes nor waits for a copy.

use std::time::{Duration, Instant};

use futures_util::future::join_all;
use strongroom_base::clock;
use strongroom_core::ports::replication::{DrConnection, DrPeer};
use strongroom_raft::{Raft, RaftId, RaftMemberStatus, WritePause};
use tokio::time::{sleep, timeout};

use crate::{
    backup::continuous::final_upload,
    net::member_call::{self, MemberCall, MemberCallError},
    replication::status,
    unsealed_node::UnsealedNode,
};

pub(crate) const CALL: MemberCall<u64, Option<bool>> = MemberCall::new("final-flush");
/// How long the flush may delay a stop.
const TIMEOUT: Duration = Duration::from_secs(10);
/// How long the backup may catch up before writes are paused. A writer that has just started must
/// store its destination first.
const UNPAUSED_TIMEOUT: Duration = Duration::from_secs(2);
/// Covers the flush, and the time that the stopping node gives its open requests.
const MAX_PAUSE: Duration = Duration::from_secs(30);
/// How long the secondaries of the previous leader may take to find a new one.
const RECONNECT_MS: u64 = 5000;
const FOLLOWER_TIMEOUT: Duration = Duration::from_secs(1);
/// A stopping member counts as gone after this many unanswered queries in a row.
const MAX_MISSED_RESPONSES: u32 = 2;
const RETRY_DELAY: Duration = Duration::from_millis(250);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Runs on a node that is about to stop or seal, and may still have a vote after it has transferred
/// its duties.
pub(crate) async fn run(node: &UnsealedNode) {
    let flush = async {
        node.raft.prepare_to_stop();
        !has_copies(node).await || !ends_quorum(&node.raft).await || request(node).await
    };
    if timeout(TIMEOUT, Box::pin(flush)).await != Ok(true) {
        tracing::warn!(
            "this stop ends the quorum, and the continuous backup or a DR secondary may lack the \
             last writes; keep the nodes' data until the cluster has run again"
        );
    }
}

async fn has_copies(node: &UnsealedNode) -> bool {
    let Some(active) = node.serving.active_core() else {
        return false;
    };
    let has_secondary = active.keys.replication().activated().next().is_some();
    has_secondary || final_upload::is_needed(&node.backup).await
}

fn voters(raft: &Raft) -> Vec<RaftMemberStatus> {
    let mut members = raft.status().members;
    members.retain(|member| member.voter);
    members
}

/// Whether a quorum is running, but not without the voters that are stopping.
async fn ends_quorum(raft: &Raft) -> bool {
    let reports = raft.query_members(&voters(raft)).await;
    let running = || reports.iter().flatten();
    let quorum = reports.len() / 2 + 1;
    if running().filter(|report| report.is_available).count() >= quorum {
        return false;
    }
    // A busy voter can miss the query, and still acknowledge writes.
    let deadline = Instant::now() + FOLLOWER_TIMEOUT;
    running().count() >= quorum || raft.read_index(deadline).await.is_ok()
}

/// Calls all voters until a leader has flushed. Returns whether the copies are complete.
async fn request(node: &UnsealedNode) -> bool {
    let own_id = node.cluster.raft_id.0;
    let deadline = Instant::now() + TIMEOUT;
    let call = |id: u64| async move {
        if id == own_id {
            return respond(node, own_id).await;
        }
        let is_leader = node.raft.role().leader == Some(id);
        // A follower responds at once, unless it is down.
        let deadline = if is_leader {
            deadline
        } else {
            Instant::now() + FOLLOWER_TIMEOUT
        };
        match member_call::send(
            &node.cluster.forwarder,
            RaftId(id),
            &CALL,
            &own_id,
            deadline,
        )
        .await
        {
            Ok(outcome) => outcome,
            Err(MemberCallError::Unsupported) if is_leader => Some(false),
            Err(_) => None,
        }
    };
    loop {
        let ids: Vec<u64> = voters(&node.raft).iter().map(|it| it.raft_id).collect();
        let outcomes = join_all(ids.into_iter().map(&call)).await;
        if let Some(is_complete) = outcomes.into_iter().flatten().max() {
            return is_complete;
        }
        // Another stopping node may have completed the flush, and exited.
        if !ends_quorum(&node.raft).await {
            return true;
        }
        sleep(RETRY_DELAY).await;
    }
}

/// Refuses writes while the member `stopping_id` stops. The leader also flushes, and returns
/// whether the copies are complete.
pub(crate) async fn respond(node: &UnsealedNode, stopping_id: u64) -> Option<bool> {
    let raft = &node.raft;
    if raft.role().is_ready_leader {
        // Only the second upload decides the outcome.
        let _ = timeout(UNPAUSED_TIMEOUT, final_upload::wait(&node.backup)).await;
    }
    if stopping_id == node.cluster.raft_id.0 {
        node.final_write_pause.get_or_init(|| raft.refuse_writes());
    } else {
        let held = hold_while_stopping(raft.clone(), stopping_id, raft.refuse_writes());
        tokio::spawn(timeout(MAX_PAUSE, held));
    }
    if !raft.role().is_ready_leader {
        return None;
    }

    let _pause = raft.pause_writes(Instant::now() + TIMEOUT).await.ok()?;
    let mut role = raft.watch();
    let copies = async { tokio::join!(final_upload::wait(&node.backup), replicate(node)) };
    tokio::select! {
        outcomes = timeout(TIMEOUT, Box::pin(copies)) => Some(outcomes == Ok((true, true))),
        _ = role.wait_for(|role| !role.is_ready_leader) => None,
        () = node.cancelled_on_seal.cancelled() => None,
    }
}

/// Ends the pause when the member has exited or has started again.
async fn hold_while_stopping(raft: Raft, stopping_id: u64, _pause: WritePause) {
    let mut member = raft.status().members;
    member.retain(|member| member.raft_id == stopping_id);
    let mut missed_responses = 0;
    while missed_responses < MAX_MISSED_RESPONSES {
        sleep(RETRY_DELAY).await;
        match raft.query_members(&member).await.pop().flatten() {
            Some(report) if report.is_available => return,
            Some(_) => missed_responses = 0,
            None => missed_responses += 1,
        }
    }
}

/// Waits until the connected secondaries have confirmed all writes so far. Returns `false` if their
/// positions are unknown.
async fn replicate(node: &UnsealedNode) -> bool {
    let applied = node.raft.state().applied();
    while let Ok(status) = Box::pin(status::local(&node.replication)).await {
        let leader_since_ms = node.raft.status().leader_since_ms.unwrap_or_default();
        let leader_age_ms = clock::system_ms().saturating_sub(leader_since_ms);
        // A demoted primary sends nothing past its demotion.
        let index = applied.min(status.last_wal);
        let is_behind = |peer: &DrPeer| is_awaited(peer, index, leader_age_ms);
        if !status.secondaries.iter().any(is_behind) {
            return true;
        }
        sleep(POLL_INTERVAL).await;
    }
    false
}

fn is_awaited(secondary: &DrPeer, index: u64, leader_age_ms: u64) -> bool {
    let is_reachable = match secondary.connection_status {
        DrConnection::Connected => true,
        DrConnection::Disconnected => leader_age_ms < RECONNECT_MS,
        DrConnection::Pending => false,
    };
    is_reachable && secondary.last_remote_wal < index
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_new_leader_waits_for_a_disconnected_secondary() {
        for (connection, confirmed, leader_age_ms, expected) in [
            (DrConnection::Connected, 9, RECONNECT_MS, true),
            (DrConnection::Connected, 10, 0, false),
            (DrConnection::Disconnected, 9, 0, true),
            (DrConnection::Disconnected, 9, RECONNECT_MS, false),
            (DrConnection::Pending, 0, 0, false),
        ] {
            let mut peer = DrPeer::default();
            (peer.connection_status, peer.last_remote_wal) = (connection, confirmed);
            assert_eq!(is_awaited(&peer, 10, leader_age_ms), expected);
        }
    }
}
