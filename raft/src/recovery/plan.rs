//! Decides what a node with a `peers.json` does next: a pure function of its own log and of what
//! the listed nodes report.
//!
//! Invariants
//! - Only the node with the most up-to-date log among those that have reported writes the new
//!   membership. Without a quorum of the old membership that log may still lack a committed entry,
//!   so the caller first checks it against what the others have committed.
//! - That node writes the membership once every listed node has reported, or earlier if the nodes
//!   that have reported are a quorum of both the old membership (and so hold every acknowledged
//!   write) and the new one.
//!
//! Source: Ongaro's dissertation §3.6.1 (election restriction).

use std::collections::{BTreeMap, BTreeSet};

use super::peers::PeersFileEntry;
use crate::{
    members::plan::majority,
    net::{InquiryError, PeerRecoveryReport},
    types::{
        LogId, Membership, PeerInfo, epoch::Epoch, error::error_chain, proto::log_id_from_proto,
    },
};

pub(super) const RECOVERED_SEPARATELY_MESSAGE: &str = "was recovered separately from this node, so \
    their data cannot be merged; list only one of them";
const ALL_DAMAGED_MESSAGE: &str = "this node's state is damaged, and no listed node has an intact \
    one; recover from another node, or restore a snapshot. If this is the last copy, add \
    \"allow_damaged\": true to its entry, and read out what is left";

/// A listed node, which may be this one, and its report.
#[derive(Debug)]
pub(super) struct ListedPeer {
    pub(super) peer: PeersFileEntry,
    /// `None` if this node's membership has no member with that name.
    pub(super) raft_id: Option<u64>,
    pub(super) report: Result<PeerRecoveryReport, InquiryError>,
}

/// The listed nodes that take part in the recovery, by Raft ID.
type RecoveryParticipants<'a> = BTreeMap<u64, (&'a PeersFileEntry, &'a PeerRecoveryReport)>;

/// The next step of a quorum recovery.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum QuorumRecoveryStep {
    /// Do nothing yet. Holds the reason, for the operator.
    Wait(String),
    /// The cluster has a leader and exactly the listed members.
    NotNeeded,
    /// The file is left over from an earlier recovery, and the cluster has a quorum.
    Outdated,
    /// Begin an epoch after `previous_epoch` with `membership`, if this node's log has the entries
    /// that the others have `committed`.
    BeginEpoch {
        previous_epoch: Epoch,
        membership: Membership,
        committed: Vec<(String, LogId)>,
    },
}

/// The next step of node `own_id`, whose newest membership is `old_membership`.
pub(super) fn plan(
    own_id: u64,
    own_report: &PeerRecoveryReport,
    old_membership: &Membership,
    listed: &[ListedPeer],
) -> QuorumRecoveryStep {
    // Separate the nodes that take part in the recovery from those that are missing: unreachable,
    // unknown or still running.
    let mut participants = RecoveryParticipants::new();
    let mut missing = Vec::new();
    for node in listed {
        let name = &node.peer.name;
        match (node.raft_id, &node.report) {
            (Some(id), Ok(report)) if !report.is_running => {
                if let Some(reason) = conflict_reason(own_report, report) {
                    return QuorumRecoveryStep::Wait(format!("`{name}` {reason}"));
                }
                participants.insert(id, (&node.peer, report));
            }
            (_, Ok(report)) if is_recovery_unneeded(own_report, report) => {
                return QuorumRecoveryStep::NotNeeded;
            }
            (_, Ok(report)) if is_in_later_or_sibling_epoch(own_report, report) => {
                return QuorumRecoveryStep::Wait(format!(
                    "`{name}` {}",
                    describe_recovered_peer(own_report, report)
                ));
            }
            (_, Ok(_)) => missing.push(format!(
                "`{name}` (it is running: restart it with the same file)"
            )),
            (_, Err(error)) => missing.push(format!("`{name}` ({})", error_chain(error))),
        }
    }

    // Missing nodes are awaited unless the others are a quorum of the old and the new membership.
    let voters: BTreeSet<u64> = listed
        .iter()
        .filter(|node| node.peer.is_voter)
        .filter_map(|node| node.raft_id)
        .collect();
    if !missing.is_empty() && !has_both_quorums(&participants, &voters, old_membership, listed) {
        return QuorumRecoveryStep::Wait(format!(
            "waiting for {}; start and unseal every listed node, and list only nodes that have \
             their data",
            missing.join(", ")
        ));
    }

    if let Some(reason) = reason_not_to_begin(own_id, own_report, &participants) {
        return QuorumRecoveryStep::Wait(reason);
    }

    let epochs = participants.values().map(|(_, report)| report.epoch);
    let previous_epoch = Epoch(epochs.max().unwrap_or_default());
    let committed = participants.values().filter_map(|(peer, report)| {
        Some((peer.name.clone(), log_id_from_proto(report.committed)?))
    });
    match new_membership(own_id, voters, old_membership, listed) {
        Ok(membership) => QuorumRecoveryStep::BeginEpoch {
            previous_epoch,
            membership,
            committed: committed.collect(),
        },
        Err(error) => QuorumRecoveryStep::Wait(error.to_string()),
    }
}

/// Whether every listed node is a member, and the `participants` are a quorum of both the old
/// membership and the new one.
fn has_both_quorums(
    participants: &RecoveryParticipants<'_>,
    new_voters: &BTreeSet<u64>,
    old_membership: &Membership,
    listed: &[ListedPeer],
) -> bool {
    let has_majority = |voters: &BTreeSet<u64>| {
        voters
            .iter()
            .filter(|id| participants.contains_key(id))
            .count()
            >= majority(voters.len())
    };
    listed.iter().all(|node| node.raft_id.is_some())
        && has_majority(new_voters)
        && !old_membership.get_joint_config().is_empty()
        && old_membership.get_joint_config().iter().all(has_majority)
}

/// Why node `own_id` must not begin the new epoch, although enough nodes have reported.
fn reason_not_to_begin(
    own_id: u64,
    own_report: &PeerRecoveryReport,
    participants: &RecoveryParticipants<'_>,
) -> Option<String> {
    let most_up_to_date = participants.iter().max_by_key(|(id, (peer, report))| {
        (
            log_id_from_proto(report.last),
            !report.is_damaged,
            peer.is_voter,
            **id,
        )
    });
    if let Some((_, (peer, _))) = most_up_to_date.filter(|(id, _)| **id != own_id) {
        return Some(format!(
            "waiting for `{}`, whose log is the most up to date, to start the cluster",
            peer.name
        ));
    }

    let mut reports = participants.values();
    if reports.all(|(peer, report)| report.is_damaged && !peer.allow_damaged) {
        return Some(ALL_DAMAGED_MESSAGE.to_owned());
    }
    // A Raft ID is the index of the entry that was written when the node joined, so a node whose
    // log ends before that index has never caught up.
    if own_report.last.is_none_or(|last| last.index < own_id) {
        let reason = "this node has not received the cluster's data since it joined; recover from \
                      another node, or restore a snapshot";
        return Some(reason.to_owned());
    }
    None
}

/// The epoch of the last entry in a node's log.
pub(super) fn log_epoch(report: &PeerRecoveryReport) -> Epoch {
    Epoch::from_term(report.last.map_or(0, |id| id.term))
}

/// Whether this node may join `epoch`: it has had more recoveries than the epoch of this node's
/// log, and this node's vote is in that epoch or in one with fewer recoveries.
pub(super) fn may_follow_epoch(own_report: &PeerRecoveryReport, epoch: Epoch) -> bool {
    let voted_epoch = Epoch(own_report.epoch);
    epoch.supersedes(log_epoch(own_report))
        && (epoch == voted_epoch || epoch.supersedes(voted_epoch))
}

/// Why `other`, which has a `peers.json` too, cannot be recovered together with this node.
fn conflict_reason(
    own_report: &PeerRecoveryReport,
    other: &PeerRecoveryReport,
) -> Option<&'static str> {
    let own_epoch = log_epoch(own_report);
    let peer_epoch = log_epoch(other);
    if other.members != own_report.members {
        Some("has a different peers.json; every node needs the same list")
    } else if own_epoch != peer_epoch && own_epoch.recoveries() == peer_epoch.recoveries() {
        Some(RECOVERED_SEPARATELY_MESSAGE)
    } else {
        None
    }
}

fn is_recovery_unneeded(own_report: &PeerRecoveryReport, running: &PeerRecoveryReport) -> bool {
    running.has_leader && running.members == own_report.members && running.epoch == own_report.epoch
}

/// Whether a `running` node's epoch has had more recoveries than that of this node's log, or
/// equally many but is a different one (a *sibling*, from a separate recovery).
fn is_in_later_or_sibling_epoch(
    own_report: &PeerRecoveryReport,
    running: &PeerRecoveryReport,
) -> bool {
    let own_epoch = log_epoch(own_report);
    let peer_epoch = Epoch(running.epoch);
    own_epoch != peer_epoch && !own_epoch.supersedes(peer_epoch)
}

/// The message for the operator when another node is `running` in a later or a sibling epoch.
fn describe_recovered_peer(
    own_report: &PeerRecoveryReport,
    running: &PeerRecoveryReport,
) -> &'static str {
    let peer_epoch = Epoch(running.epoch);
    if log_epoch(running) != peer_epoch {
        "is waiting for the node that began the recovery; start that node, or restart every node \
         with the file"
    } else if running.lacks_committed || !may_follow_epoch(own_report, peer_epoch) {
        RECOVERED_SEPARATELY_MESSAGE
    } else if running.members == own_report.members {
        "is recovered; waiting for it to connect to this node"
    } else {
        "has been recovered already; if this node was not listed there, it must rejoin with an \
         empty data directory"
    }
}

/// Builds the recovered membership. This node is always a voter, because only its log can win the
/// election. If it is listed as a non-voter, autopilot demotes it afterwards.
fn new_membership(
    own_id: u64,
    mut voters: BTreeSet<u64>,
    old_membership: &Membership,
    listed: &[ListedPeer],
) -> Result<Membership, openraft::errors::NodeNotFound<u64>> {
    voters.insert(own_id);
    let member = |node: &ListedPeer| {
        let id = node.raft_id?;
        let info = PeerInfo {
            name: node.peer.name.clone(),
            cluster_addr: node.peer.address.clone(),
            non_voter: !node.peer.is_voter,
            ..old_membership
                .get_node(&id)
                .cloned()
                .unwrap_or_default()
                .info
        };
        Some((id, info.into()))
    };
    let nodes: BTreeMap<_, _> = listed.iter().filter_map(member).collect();
    Membership::new(vec![voters], nodes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{error::DialError, log_id};

    fn report_at(term: u64, index: u64) -> Option<PeerRecoveryReport> {
        Some(PeerRecoveryReport {
            last: Some((&log_id(term, 1, index)).into()),
            epoch: Epoch::from_term(term).0,
            ..PeerRecoveryReport::default()
        })
    }

    fn changed(
        report: Option<PeerRecoveryReport>,
        change: fn(&mut PeerRecoveryReport),
    ) -> Option<PeerRecoveryReport> {
        report.map(|mut report| {
            change(&mut report);
            report
        })
    }

    /// The step of node 1 in a cluster of `members` voters, if nodes 1, 2, … are listed with these
    /// reports. A node without one is down.
    fn step(members: u64, reports: &[Option<PeerRecoveryReport>]) -> String {
        let nodes: BTreeMap<_, _> = (1..=members)
            .map(|id| (id, PeerInfo::default().into()))
            .collect();
        let old_membership = Membership::new(vec![(1..=members).collect()], nodes).unwrap();
        let listed = reports.iter().zip(1..).map(|(report, id)| ListedPeer {
            peer: PeersFileEntry {
                name: format!("n{id}"),
                address: format!("h:{id}"),
                is_voter: true,
                allow_damaged: false,
            },
            raft_id: (id <= members).then_some(id),
            report: report
                .clone()
                .ok_or(InquiryError::Dial(DialError::TimedOut(id))),
        });
        let own_report = reports[0].as_ref().unwrap();
        match plan(1, own_report, &old_membership, &listed.collect::<Vec<_>>()) {
            QuorumRecoveryStep::Wait(reason) => reason,
            QuorumRecoveryStep::NotNeeded => "unneeded".to_owned(),
            QuorumRecoveryStep::Outdated => "outdated".to_owned(),
            QuorumRecoveryStep::BeginEpoch {
                previous_epoch: after,
                ..
            } => format!("begin {}", after.recoveries() + 1),
        }
    }

    #[test]
    fn only_a_node_with_every_acknowledged_write_begins_an_epoch() {
        let down = || None;
        let recovered = |tag| Epoch::default().next(tag).first_term().unwrap();
        let running = |term| changed(report_at(term, 0), |it| it.is_running = true);
        let with_leader = changed(running(2), |it| it.has_leader = true);
        let other_file = changed(report_at(2, 8), |it| it.members = vec![1]);
        let damaged = changed(report_at(2, 9), |it| it.is_damaged = true);
        for (members, reports, want) in [
            (3, vec![report_at(2, 9)], "begin 1"),
            (3, vec![report_at(recovered(1), 9)], "begin 2"),
            (
                3,
                vec![report_at(2, 9), report_at(2, 8), report_at(1, 20)],
                "begin 1",
            ),
            (
                3,
                vec![report_at(1, 20), report_at(2, 8), report_at(1, 9)],
                "`n2`, whose log",
            ),
            (3, vec![report_at(2, 9), report_at(2, 8), down()], "begin 1"),
            (
                3,
                vec![report_at(2, 9), down()],
                "`n2` (connecting to node 2 timed out)",
            ),
            // Node 3 may be the only survivor with an acknowledged write.
            (
                5,
                vec![report_at(2, 9), report_at(2, 8), down()],
                "waiting for `n3`",
            ),
            // Node 3 is not a member.
            (
                2,
                vec![report_at(2, 9), report_at(2, 8), down()],
                "waiting for `n3`",
            ),
            (
                3,
                vec![report_at(2, 9), report_at(2, 8), other_file],
                "different",
            ),
            (3, vec![report_at(2, 9), running(2)], "restart it"),
            (3, vec![report_at(2, 9), with_leader], "unneeded"),
            (
                3,
                vec![report_at(2, 9), report_at(2, 8), running(recovered(1))],
                "to connect",
            ),
            (
                3,
                vec![
                    report_at(2, 9),
                    changed(running(recovered(1)), |it| it.members = vec![1]),
                ],
                "already",
            ),
            (
                3,
                vec![
                    report_at(2, 9),
                    changed(running(recovered(1)), |it| it.last = None),
                ],
                "start that node",
            ),
            (
                3,
                vec![
                    report_at(2, 9),
                    changed(running(recovered(1)), |it| it.lacks_committed = true),
                ],
                "separately",
            ),
            (3, vec![damaged.clone(), report_at(2, 8)], "begin 1"),
            (
                3,
                vec![report_at(recovered(2), 9), report_at(recovered(1), 9)],
                "separately",
            ),
            (3, vec![report_at(2, 9), damaged.clone()], "begin 1"),
            (3, vec![damaged], "damaged"),
            (3, vec![Some(PeerRecoveryReport::default())], "not received"),
        ] {
            let step = step(members, &reports);
            assert!(step.contains(want), "{reports:?}: {step}");
        }
    }
}
