//! Redundancy zones: one node of each zone votes, and the others stand by to replace it.
//!
//! Departure from Vault: while there are fewer than three voters, a second node of a zone is
//! promoted too, and no demotion leaves fewer than three. A cluster with one zone would otherwise
//! depend on a single node.
//!
//! Source: Vault Enterprise's redundancy zones.

use std::collections::BTreeSet;

use super::{AutopilotAction, AutopilotView, MIN_REDUNDANT_VOTERS, voters_without};

/// The zone of a member, if it has one.
fn zone(view: &AutopilotView, id: u64) -> Option<&str> {
    let zone = view.peer_info(id)?.redundancy_zone.as_str();
    Some(zone).filter(|zone| !zone.is_empty())
}

/// Voters in the zone of `id`.
fn voters_in_same_zone(view: &AutopilotView, id: u64) -> Vec<u64> {
    let Some(own_zone) = zone(view, id) else {
        return Vec::new();
    };
    let voters = view.membership.voter_ids();
    voters
        .filter(|voter| zone(view, *voter) == Some(own_zone))
        .collect()
}

/// Promotes a learner in place of the voters of its zone, if none of them has responded within
/// `last_contact_threshold`. Otherwise the learner is promoted only while the cluster has fewer
/// than three voters.
pub(super) fn plan_promotion(view: &AutopilotView, id: u64) -> Option<AutopilotAction> {
    let plain_promotion = AutopilotAction::Promote {
        id,
        replaces: Vec::new(),
    };
    let zone_voters = voters_in_same_zone(view, id);
    if zone_voters.is_empty() {
        return Some(plain_promotion);
    }

    let threshold = view.settings().last_contact_threshold;
    let was_recently_in_contact = |voter: &u64| view.time_since_contact(*voter) <= threshold;
    let voters = view.voters();
    if zone_voters.iter().any(was_recently_in_contact) {
        return (voters.len() < MIN_REDUNDANT_VOTERS).then_some(plain_promotion);
    }

    let mut new_voters = voters_without(&voters, &zone_voters);
    new_voters.insert(id);
    if !view.has_responsive_majority(&new_voters) {
        return None;
    }
    Some(AutopilotAction::ChangeVoters {
        promote: vec![id],
        demote: zone_voters,
    })
}

/// Demotes a voter whose zone has another, responsive voter, unless that would leave fewer than
/// three voters, or `min_quorum`.
pub(super) fn demote_surplus_voter(view: &AutopilotView) -> Option<AutopilotAction> {
    let voters = view.voters();
    if voters.len() <= view.min_voters() {
        return None;
    }

    let shares_zone = |id: &u64| {
        let zone_voters = voters_in_same_zone(view, *id);
        zone_voters
            .iter()
            .any(|other| other != id && view.is_responsive(*other))
    };
    let candidates: BTreeSet<u64> = voters
        .iter()
        .copied()
        .filter(|id| *id != view.leader)
        .filter(shares_zone)
        .filter(|id| view.has_responsive_majority(&voters_without(&voters, &[*id])))
        .collect();

    // Prefer an unresponsive voter, then the one that joined last.
    let id = candidates
        .into_iter()
        .max_by_key(|id| (!view.is_responsive(*id), *id))?;
    Some(AutopilotAction::ChangeVoters {
        promote: Vec::new(),
        demote: vec![id],
    })
}
