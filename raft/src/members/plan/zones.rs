//! Redundancy zones: of each zone one node votes, the others stand by to take its place.
//!
//! Departure from Vault: while there are fewer than three voters a second node of a zone gets a vote too, and no vote is
//! taken away that would leave fewer than three. A cluster of one zone would otherwise hang on one node.
//!
//! Source: Vault Enterprise's redundancy zones.

use std::collections::BTreeSet;

use super::{AutopilotAction, AutopilotView, MIN_REDUNDANT_VOTERS, without};

/// The zone of a member; `None`: it is in none.
fn zone(view: &AutopilotView, id: u64) -> Option<&str> {
    let zone = view.info(id)?.redundancy_zone.as_str();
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

/// Gives a stable learner its vote, unless a voter of its zone is well; takes it from one that is not.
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
    let is_responsive = |voter: &u64| view.time_since_contact(*voter) <= threshold;
    let voters = view.voters();
    if zone_voters.iter().any(is_responsive) {
        return (voters.len() < MIN_REDUNDANT_VOTERS).then_some(plain_promotion);
    }
    let mut new_voters = without(&voters, &zone_voters);
    new_voters.insert(id);
    view.is_quorate(&new_voters)
        .then(|| AutopilotAction::Reshape {
            promote: vec![id],
            demote: zone_voters,
        })
}

/// Takes a vote from a zone that has two.
pub(super) fn demote_surplus_voter(view: &AutopilotView) -> Option<AutopilotAction> {
    let voters = view.voters();
    if voters.len() <= MIN_REDUNDANT_VOTERS {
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
        .filter(|id| view.is_quorate(&without(&voters, &[*id])))
        .collect();
    // One that does not answer goes first, then the youngest.
    let id = candidates
        .into_iter()
        .max_by_key(|id| (!view.is_responsive(*id), *id))?;
    Some(AutopilotAction::Reshape {
        promote: Vec::new(),
        demote: vec![id],
    })
}
