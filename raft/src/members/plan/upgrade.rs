//! Taking a new version into use by replacing nodes.
//!
//! New nodes of a new version stay without a vote until there are as many of them as voters of older versions. Then one
//! change gives them the vote and takes it from the old ones, and leadership follows. A cluster whose nodes are upgraded
//! in place has no new nodes, so nothing of this happens there. Where old nodes go before that, a new one takes over the vote
//! of each: quorum comes before a uniform version.
//!
//! Source: Vault Enterprise's automated upgrades; the order (leader last) and the least number of voters are ours.

use std::collections::BTreeSet;

use semver::Version;

use super::{AutopilotAction, AutopilotView, MIN_REDUNDANT_VOTERS, without};
use crate::types::PeerInfo;

/// The version a node counts as: the operator's word for it, or the program's own. One that does not parse is the
/// lowest.
pub(crate) fn effective_version(info: &PeerInfo) -> Option<Version> {
    let configured = Some(info.upgrade_version.as_str()).filter(|text| !text.is_empty());
    Version::parse(configured.unwrap_or(&info.version)).ok()
}

/// Whether `a` counts as a newer version than `b`.
pub(crate) fn has_newer_version(a: &PeerInfo, b: &PeerInfo) -> bool {
    effective_version(a) > effective_version(b)
}

/// Nodes of the newest version and of older ones; lists hold Raft ids.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AutopilotUpgradeStatus {
    /// Vault's words: `idle`, `await-new-voters`, `promoting`, `leader-transfer`, `await-server-removal`, `disabled`.
    pub status: &'static str,
    /// The newest version there is.
    pub target_version: String,
    /// Voters of that version.
    pub target_voters: Vec<u64>,
    /// Others of that version.
    pub target_non_voters: Vec<u64>,
    /// Voters of older versions.
    pub other_voters: Vec<u64>,
    /// Others of older versions.
    pub other_non_voters: Vec<u64>,
}

/// Members by version, and what is being waited for.
pub(crate) fn upgrade_status(view: &AutopilotView) -> AutopilotUpgradeStatus {
    let version = |id: u64| view.info(id).and_then(effective_version);
    let target = view
        .membership
        .nodes()
        .filter_map(|(_, member)| effective_version(member))
        .max();
    let voters = view.voters();
    let mut upgrade = AutopilotUpgradeStatus {
        target_version: target.as_ref().map(Version::to_string).unwrap_or_default(),
        ..AutopilotUpgradeStatus::default()
    };
    for (id, _) in view.membership.nodes() {
        let list = match (version(*id) == target, voters.contains(id)) {
            (true, true) => &mut upgrade.target_voters,
            (true, false) => &mut upgrade.target_non_voters,
            (false, true) => &mut upgrade.other_voters,
            (false, false) => &mut upgrade.other_non_voters,
        };
        list.push(*id);
    }
    let is_awaiting_vote = |id: &u64| view.info(*id).is_some_and(|info| !info.non_voter);
    let leader_is_old = version(view.leader) != target;
    upgrade.status = if view.settings().disable_upgrade_migration {
        "disabled"
    } else if upgrade.other_voters.is_empty() && upgrade.other_non_voters.is_empty() {
        "idle"
    } else if !upgrade.other_voters.is_empty()
        && upgrade.target_non_voters.iter().any(is_awaiting_vote)
    {
        if plan_upgrade_migration(view).is_some() {
            "promoting"
        } else {
            "await-new-voters"
        }
    } else if leader_is_old {
        "leader-transfer"
    } else {
        "await-server-removal"
    };
    upgrade
}

/// Whether a learner must wait although it could have a vote: its version is not the voters', and it is not yet, or no
/// longer, that version's turn.
pub(super) fn must_defer_promotion(view: &AutopilotView, id: u64) -> bool {
    if view.settings().disable_upgrade_migration {
        return false;
    }
    let Some(own_version) = view.info(id).map(effective_version) else {
        return false;
    };
    let voters = view.voters();
    let voter_versions = || {
        voters
            .iter()
            .filter_map(|id| view.info(*id))
            .map(effective_version)
    };
    let is_newer = voter_versions().any(|version| version < own_version);
    let is_older = voter_versions().any(|version| version > own_version);
    let has_enough_voters = voters.len() >= view.min_voters();
    // A single voter is replaced by `migrate`: with two, neither could be stopped.
    (is_newer && (has_enough_voters || voters.len() == 1)) || (is_older && has_enough_voters)
}

/// The change that gives a new version the votes, if its time has come.
pub(super) fn plan_upgrade_migration(view: &AutopilotView) -> Option<AutopilotAction> {
    let settings = view.autopilot.as_ref()?;
    if settings.disable_upgrade_migration {
        return None;
    }
    let voters = view.voters();
    let version = |id: u64| view.info(id).and_then(effective_version);
    let may_vote = |id: &u64| view.info(*id).is_some_and(|info| !info.non_voter);
    let ready: Vec<u64> = view
        .learners()
        .filter(may_vote)
        .filter(|id| view.has_caught_up(*id))
        .filter(|id| view.has_been_healthy_for(*id, settings.server_stabilization_time))
        .collect();
    let target = ready.iter().map(|id| version(*id)).max()?;
    let (current, old): (BTreeSet<u64>, BTreeSet<u64>) =
        voters.iter().partition(|id| version(**id) >= target);
    let promote = one_per_zone(view, &current, ready, |id| version(id) == target);
    let new_voters: BTreeSet<u64> = current.iter().chain(&promote).copied().collect();
    let can_migrate = !old.is_empty()
        && !promote.is_empty()
        && new_voters.len() >= old.len()
        && new_voters.len() >= voters.len().min(MIN_REDUNDANT_VOTERS)
        && view.is_quorate(&new_voters);
    can_migrate.then(|| AutopilotAction::Reshape {
        promote,
        demote: without(&old, &[]).into_iter().collect(),
    })
}

/// Those of `ready` that count, and of each redundancy zone only the first, if none of `current` is there.
fn one_per_zone(
    view: &AutopilotView,
    current: &BTreeSet<u64>,
    ready: Vec<u64>,
    is_candidate: impl Fn(u64) -> bool,
) -> Vec<u64> {
    let zone = |id: u64| view.info(id).map_or("", |info| &info.redundancy_zone);
    let mut occupied_zones: BTreeSet<&str> = current.iter().map(|id| zone(*id)).collect();
    let mut chosen = Vec::new();
    for id in ready.into_iter().filter(|id| is_candidate(*id)) {
        if zone(id).is_empty() || occupied_zones.insert(zone(id)) {
            chosen.push(id);
        }
    }
    chosen
}
