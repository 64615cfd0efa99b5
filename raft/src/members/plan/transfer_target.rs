//! Chooses the target of a leadership transfer, whether requested or autopilot's own.
//!
//! Invariants
//! - A node that is marked `leader_ineligible` is chosen only for [`TransferTarget::AnyVoter`],
//!   which a stopping leader requests, and only if there is no eligible candidate.
//! - Unless an operator names the node, the candidate with the lowest penalty is chosen, and of
//!   those the one with the newest version. A newer version never justifies a higher penalty.
//!
//! A node's *effective version* is its configured `upgrade_version`, or else its software version.

use std::cmp::Reverse;

use super::{AutopilotView, has_newer_version, upgrade::effective_version};
use crate::types::{PeerInfo, error::TransferError};

/// The requested target of a leadership transfer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum TransferTarget {
    /// The best eligible voter.
    BestEligible,
    /// The best eligible voter or, if there is none, the best ineligible one.
    AnyVoter,
    /// The node with this name.
    Named(String),
}

/// Whether voters that are marked `leader_ineligible` are candidates.
#[derive(Clone, Copy, PartialEq, Eq)]
enum IneligibleVoters {
    Exclude,
    Include,
}

/// The election that followed a leadership transfer.
pub(crate) struct TransferElection {
    /// The node that leadership was transferred to.
    pub(crate) target: u64,
    /// The node that was elected.
    pub(crate) leader: u64,
}

/// Fails if a node was named and another one was elected: the voters are free to elect another node
/// than the target.
pub(crate) fn check_transfer_result(
    view: &AutopilotView,
    requested: &TransferTarget,
    TransferElection { target, leader }: TransferElection,
) -> Result<(), TransferError> {
    match requested {
        TransferTarget::Named(name) if leader != target => Err(TransferError::Another {
            wanted: name.clone(),
            leader: view
                .peer_info(leader)
                .map_or_else(|| leader.to_string(), |info| info.name.clone()),
        }),
        TransferTarget::Named(_) | TransferTarget::BestEligible | TransferTarget::AnyVoter => {
            Ok(())
        }
    }
}

/// Chooses the voter to transfer leadership to. Unless a node is named, those in `tried` are
/// skipped.
pub(crate) fn choose_transfer_target(
    view: &AutopilotView,
    requested: &TransferTarget,
    tried: &[u64],
) -> Result<u64, TransferError> {
    match requested {
        TransferTarget::Named(name) => validate_named_target(view, name),
        TransferTarget::BestEligible => {
            best_candidate(view, tried, IneligibleVoters::Exclude).ok_or(TransferError::NoTarget)
        }
        TransferTarget::AnyVoter => best_candidate(view, tried, IneligibleVoters::Exclude)
            .or_else(|| best_candidate(view, tried, IneligibleVoters::Include))
            .ok_or(TransferError::NoTarget),
    }
}

fn validate_named_target(view: &AutopilotView, name: &str) -> Result<u64, TransferError> {
    let members = || {
        view.membership
            .nodes()
            .filter(|(_, info)| info.name == name)
    };
    let voters = view.voters();
    // After a node was wiped, two members can have its name. Prefer the voter.
    let (id, info) = members()
        .find(|(id, _)| voters.contains(id))
        .or_else(|| members().next())
        .ok_or_else(|| TransferError::Unknown(name.to_owned()))?;
    let id = *id;
    let name = name.to_owned();

    if id == view.leader {
        return Err(TransferError::LeadsAlready(name));
    }
    if !voters.contains(&id) {
        return Err(TransferError::NotVoter(name));
    }
    if info.leader_ineligible {
        return Err(TransferError::Ineligible(name));
    }
    if !view.is_responsive(id) {
        return Err(TransferError::Silent(name));
    }
    let lag = view.lag(id);
    if lag > view.settings().max_trailing_logs {
        return Err(TransferError::Behind { name, lag });
    }
    Ok(id)
}

/// Prefers the lowest penalty, then the newest version, then the longest log, then the highest Raft ID.
fn best_candidate(
    view: &AutopilotView,
    tried: &[u64],
    ineligible: IneligibleVoters,
) -> Option<u64> {
    caught_up_voters(view)
        .filter(|(id, _)| !tried.contains(id))
        .filter(|(_, info)| ineligible == IneligibleVoters::Include || !info.leader_ineligible)
        .max_by_key(|(id, info)| {
            let matched_index = view.progress(*id).matched_index;
            let rank = Reverse(view.leader_penalty(*id));
            (rank, effective_version(info), matched_index, *id)
        })
        .map(|(id, _)| id)
}

/// The other voters that are responsive and at most `max_trailing_logs` entries behind.
fn caught_up_voters(view: &AutopilotView) -> impl Iterator<Item = (u64, &PeerInfo)> {
    let max_lag = view.settings().max_trailing_logs;
    view.membership
        .voter_ids()
        .filter(|id| *id != view.leader)
        .filter(move |id| view.is_responsive(*id) && view.lag(*id) <= max_lag)
        .filter_map(|id| Some((id, view.peer_info(id)?)))
}

/// A voter that should be the leader instead of this node: because this node is not a voter or is
/// marked ineligible, or because that voter has a newer version.
pub(super) fn preferred_leader(view: &AutopilotView) -> Option<u64> {
    // A stopping leader transfers leadership itself, after its vote.
    if !view.may_transfer_leadership || view.is_stopping(view.leader) {
        return None;
    }
    let own_info = view.peer_info(view.leader)?;
    let candidate = best_candidate(view, &[], IneligibleVoters::Exclude)?;
    let candidate_info = view.peer_info(candidate)?;
    if !view.voters().contains(&view.leader) || own_info.non_voter || own_info.leader_ineligible {
        return Some(candidate);
    }
    let stabilization_time = view.settings().server_stabilization_time;
    let should_transfer = view.operator_settings.is_some()
        && has_newer_version(candidate_info, own_info)
        && view.leader_penalty(candidate) <= view.leader_penalty(view.leader)
        && !view.is_chosen_by_operator
        && view.has_been_healthy_for(candidate, stabilization_time);
    should_transfer.then_some(candidate)
}
