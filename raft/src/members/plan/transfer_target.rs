//! Chooses the target of a leadership transfer, whether requested or autopilot's own.
//!
//! Invariants
//! - A node that is marked ineligible is never chosen, except by a leader that stops and has no other voter to choose.
//! - Leadership never goes from a newer version to an older one unless an operator names the node, or there is no other.

use super::{AutopilotView, has_newer_version, upgrade::effective_version};
use crate::types::{PeerInfo, error::TransferError};

/// Who is wanted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum TransferTarget {
    /// The best one that is eligible.
    BestEligible,
    /// The best one; an ineligible one is better than nobody.
    AnyVoter,
    /// The node of this name.
    Named(String),
}

/// Whether it went as wanted: `target` was asked to take over and `leader` leads. The voters can elect another one meanwhile.
pub(crate) fn check_transfer_result(
    view: &AutopilotView,
    requested: &TransferTarget,
    target: u64,
    leader: u64,
) -> Result<(), TransferError> {
    match requested {
        TransferTarget::Named(name) if leader != target => Err(TransferError::Another {
            wanted: name.clone(),
            leader: view
                .info(leader)
                .map_or_else(|| leader.to_string(), |info| info.name.clone()),
        }),
        TransferTarget::Named(_) | TransferTarget::BestEligible | TransferTarget::AnyVoter => {
            Ok(())
        }
    }
}

/// The voter to hand leadership to, without those `tried`.
pub(crate) fn choose_transfer_target(
    view: &AutopilotView,
    requested: &TransferTarget,
    tried: &[u64],
) -> Result<u64, TransferError> {
    match requested {
        TransferTarget::Named(name) => validate_named_target(view, name),
        TransferTarget::BestEligible => {
            best_candidate(view, tried, false).ok_or(TransferError::NoTarget)
        }
        TransferTarget::AnyVoter => best_candidate(view, tried, false)
            .or_else(|| best_candidate(view, tried, true))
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
    // After a node was wiped there can be two of its name: the one that votes.
    let (id, info) = members()
        .find(|(id, _)| voters.contains(id))
        .or_else(|| members().next())
        .ok_or_else(|| TransferError::Unknown(name.to_owned()))?;
    let (id, name) = (*id, name.to_owned());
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

fn best_candidate(view: &AutopilotView, tried: &[u64], allow_ineligible: bool) -> Option<u64> {
    caught_up_voters(view)
        .filter(|(id, _)| !tried.contains(id))
        .filter(|(_, info)| allow_ineligible || !info.leader_ineligible)
        .max_by_key(|(id, info)| (effective_version(info), u64::MAX - view.lag(*id), *id))
        .map(|(id, _)| id)
}

/// Other voters that answer and are near enough.
fn caught_up_voters(view: &AutopilotView) -> impl Iterator<Item = (u64, &PeerInfo)> {
    let max_lag = view.settings().max_trailing_logs;
    view.membership
        .voter_ids()
        .filter(|id| *id != view.leader)
        .filter(move |id| view.is_responsive(*id) && view.lag(*id) <= max_lag)
        .filter_map(|id| Some((id, view.info(id)?)))
}

/// A voter that should rather lead than this node.
pub(super) fn preferred_leader(view: &AutopilotView) -> Option<u64> {
    if !view.may_transfer {
        return None;
    }
    let own_info = view.info(view.leader)?;
    let candidate = best_candidate(view, &[], false)?;
    let candidate_info = view.info(candidate)?;
    if !view.voters().contains(&view.leader) || own_info.non_voter || own_info.leader_ineligible {
        return Some(candidate);
    }
    let stabilization_time = view.settings().server_stabilization_time;
    let should_transfer = view.autopilot.is_some()
        && has_newer_version(candidate_info, own_info)
        && !view.is_chosen_by_operator
        && view.has_been_healthy_for(candidate, stabilization_time);
    should_transfer.then_some(candidate)
}
