//! Transfers leadership from a node that cannot serve to a member that can.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use http::{Request, StatusCode};
use serde_json::Value;
use strongroom_core::ports::ConditionKind;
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
/// name. Checks `concurrency` candidates at a time, those that lack fewer plugins first, and gives
/// up when this node no longer leads. Calls `on_failure` for each transfer that fails.
pub(super) async fn to_first_eligible<F: Future<Output = bool>>(
    raft: &Raft,
    candidates: Vec<TransferCandidate>,
    concurrency: usize,
    check: impl Fn(RaftId) -> F,
    mut on_failure: impl FnMut(String, TransferError),
) -> Option<String> {
    let mut by_penalty = BTreeMap::<_, Vec<_>>::new();
    for candidate in candidates {
        let penalty = raft.leader_penalty(candidate.raft_id.0);
        by_penalty.entry(penalty).or_default().push(candidate);
    }
    let check = |TransferCandidate { raft_id, name }| {
        let passes = check(raft_id);
        async move { passes.await.then_some(name) }
    };
    let mut checks = stream::iter(by_penalty.into_values())
        .flat_map(|group| stream::iter(group).map(check).buffer_unordered(concurrency));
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

/// The Raft IDs of all members but this node.
pub(super) fn other_members(cluster: &NodeClusterHandle) -> Vec<u64> {
    let members = cluster.raft.status().members.into_iter();
    let ids = members.map(|member| member.raft_id);
    ids.filter(|id| *id != cluster.raft_id.0).collect()
}

/// A node's worst fault, ordered by the share of requests that it fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Impairment {
    None,
    Seal,
    Storage,
    Audit,
    NotServing,
}

impl Impairment {
    /// Interprets a response of `sys/health`. A success other than 200 is a code that the request
    /// has chosen for a fault, and only a failed unseal trial has no field in the body.
    fn from_health(status: StatusCode, body: &[u8]) -> Self {
        let body: Value = serde_json::from_slice(body).unwrap_or_default();
        let is_set = |field: &str| body.get(field) == Some(&Value::Bool(true));
        let reported = Self::from_conditions(|kind| kind.health_field().is_some_and(is_set));
        match status {
            StatusCode::OK => reported,
            _ if status.is_success() => reported.max(Self::Seal),
            _ => Self::NotServing,
        }
    }

    /// The impairment of a serving node, where `has` says which conditions it has.
    pub(super) fn from_conditions(has: impl Fn(ConditionKind) -> bool) -> Self {
        if has(ConditionKind::AuditFailing) {
            Self::Audit
        } else if has(ConditionKind::StorageDamaged) {
            Self::Storage
        } else if has(ConditionKind::SealProofFailed) {
            Self::Seal
        } else {
            Self::None
        }
    }
}

/// What `member` reports to the health check at `path`.
pub(super) async fn impairment(
    cluster: &NodeClusterHandle,
    member: RaftId,
    path: &str,
    deadline: Instant,
) -> Impairment {
    let Ok(request) = Request::get(path).body(Bytes::new()) else {
        return Impairment::NotServing;
    };
    let response = cluster.forwarder.send_to_member(member, request, deadline);
    response.await.map_or(Impairment::NotServing, |response| {
        Impairment::from_health(response.status(), response.body())
    })
}

/// Whether `member` passes the health check at `path`, and reports no fault.
pub(super) async fn is_healthy(
    cluster: &NodeClusterHandle,
    member: RaftId,
    path: &str,
    deadline: Instant,
) -> bool {
    impairment(cluster, member, path, deadline).await == Impairment::None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_stays_in_the_load_balancer_still_reports_its_worst_fault() {
        let both = r#"{"seal_proof_failed":true,"audit_failing":true}"#;
        for (status, body, expected) in [
            (200, "{}", Impairment::None),
            (299, "{}", Impairment::Seal),
            (200, r#"{"seal_proof_failed":true}"#, Impairment::Seal),
            (299, r#"{"storage_damaged":true}"#, Impairment::Storage),
            (200, both, Impairment::Audit),
            (474, "{}", Impairment::NotServing),
        ] {
            let status = StatusCode::from_u16(status).unwrap();
            assert_eq!(Impairment::from_health(status, body.as_bytes()), expected);
        }
    }
}
