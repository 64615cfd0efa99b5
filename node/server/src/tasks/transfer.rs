//! Transfers leadership from a node that cannot serve to a member that can.

use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use http::{Request, StatusCode};
use strongroom_raft::{NextLeader, Raft, RaftId, TransferError};

use crate::handles::NodeClusterHandle;

/// Timeout for one leadership transfer.
pub(super) const TRANSFER_TIMEOUT: Duration = Duration::from_secs(3);

/// Another member that may lead.
#[derive(Clone)]
pub(super) struct TransferCandidate {
    raft_id: RaftId,
    name: String,
}

pub(super) fn candidates(cluster: &NodeClusterHandle) -> Vec<TransferCandidate> {
    let members = cluster.raft.status().members.into_iter();
    members
        .filter(|member| {
            member.voter
                && RaftId(member.raft_id) != cluster.raft_id
                && !member.info.leader_ineligible
        })
        .map(|member| TransferCandidate {
            raft_id: RaftId(member.raft_id),
            name: member.info.name,
        })
        .collect()
}

/// Transfers leadership to the first candidate that passes `check` and accepts it, and returns its
/// name. Checks `concurrency` candidates at a time, and gives up when this node no longer leads.
/// Calls `on_failure` for each transfer that fails.
pub(super) async fn to_first_eligible<F: Future<Output = bool>>(
    raft: &Raft,
    candidates: Vec<TransferCandidate>,
    concurrency: usize,
    check: impl Fn(RaftId) -> F,
    mut on_failure: impl FnMut(String, TransferError),
) -> Option<String> {
    let checks = stream::iter(candidates).map(|TransferCandidate { raft_id, name }| {
        let passes = check(raft_id);
        async move { passes.await.then_some(name) }
    });
    let mut checks = checks.buffer_unordered(concurrency);
    while let Some(checked) = checks.next().await {
        let Some(name) = checked else { continue };
        let next = NextLeader::Named(name.clone());
        let deadline = Instant::now() + TRANSFER_TIMEOUT;
        match raft.transfer_leader(next, deadline).await {
            Ok(()) => return Some(name),
            Err(error) => on_failure(name, error),
        }
        if !raft.role().is_ready_leader {
            break;
        }
    }
    None
}

/// Whether `member` responds with 200 to the health check at `path`.
pub(super) async fn is_healthy(
    cluster: &NodeClusterHandle,
    member: RaftId,
    path: &str,
    deadline: Instant,
) -> bool {
    let Ok(request) = Request::get(path).body(Bytes::new()) else {
        return false;
    };
    let response = cluster.forwarder.send_to_member(member, request, deadline);
    response
        .await
        .is_ok_and(|health_response| health_response.status() == StatusCode::OK)
}
