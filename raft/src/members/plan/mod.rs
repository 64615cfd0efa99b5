//! Autopilot's decisions: a pure function of what the leader sees.
//!
//! In: the membership, how far and how healthy each node is, the operator's settings. Out: at most one action.
//!
//! Rules, in order
//! 1. A change that a former leader left half done is finished.
//! 2. Of several nodes with one name the newest Raft id is meant: an older learner of that name is dropped.
//! 3. A voter that is marked as a non-voter gives up its vote.
//! 4. Nodes of a new version take over from those of an old one when there are enough of them ([`upgrade`]).
//! 5. A learner that may vote, has caught up and is stable, is promoted; a voter of its name leaves in the same change.
//!    A learner that may not vote takes its name's place likewise. Of a redundancy zone one votes ([`zones`]).
//!    While a voter is silent, a learner takes over its vote instead of adding one.
//! 6. Nodes that have been silent for long are removed, if the operator wants that. Of an even number of voters a silent one is demoted.
//! 7. Leadership goes to a node that should rather have it ([`transfer_target`]).
//!
//! Invariants (property-tested)
//! - Same view, same action; carrying the actions out ends in a state in which there is nothing left to do.
//! - The leader is never removed. After every action a majority of the voters answers, if one did before.
//! - A silent node is only removed while at least `min_quorum` voters stay.
//! - What was never heard of is not dead before a new leader has waited for it as long as for one that fell silent.
//!
//! Source: the shape, and the rule that a young leader does not wait for stability, are hashicorp/raft-autopilot's.

#[cfg(test)]
mod tests;
mod transfer_target;
mod upgrade;
mod zones;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

pub use self::upgrade::AutopilotUpgradeStatus;
pub(crate) use self::{
    transfer_target::{TransferTarget, check_transfer_result, choose_transfer_target},
    upgrade::{has_newer_version, upgrade_status},
};
use crate::types::{Membership, PeerInfo, error::MembershipError};

/// A learner this many entries behind, or fewer, has caught up.
pub(crate) const MAX_CAUGHT_UP_LAG_ENTRIES: u64 = 100;
/// Nothing is weighed against redundancy below this many voters.
const MIN_REDUNDANT_VOTERS: usize = 3;

/// What the operator wants of autopilot; names and defaults are Vault's.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RaftAutopilotSettings {
    /// Whether silent nodes are removed.
    pub cleanup_dead_servers: bool,
    /// For how long a node must have been silent to be removed.
    pub dead_server_last_contact_threshold: Duration,
    /// A node silent for longer is not healthy.
    pub last_contact_threshold: Duration,
    /// A node further behind is not healthy; entries.
    pub max_trailing_logs: u64,
    /// Voters that must stay when silent ones are removed.
    pub min_quorum: u64,
    /// How long a node must have been healthy to get a vote.
    pub server_stabilization_time: Duration,
    /// Whether nodes of a new version are treated like any other.
    pub disable_upgrade_migration: bool,
}

impl Default for RaftAutopilotSettings {
    fn default() -> Self {
        Self {
            cleanup_dead_servers: false,
            dead_server_last_contact_threshold: Duration::from_secs(24 * 3600),
            last_contact_threshold: Duration::from_secs(10),
            max_trailing_logs: 1000,
            min_quorum: 0,
            server_stabilization_time: Duration::from_secs(10),
            disable_upgrade_migration: false,
        }
    }
}

/// How one member is doing, as the leader knows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct MemberProgress {
    /// The last entry known to be on it.
    pub(crate) matched: Option<u64>,
    /// How long ago it answered.
    pub(crate) ack_age: Option<Duration>,
    /// How long it has been healthy without a break.
    pub(crate) healthy_for: Option<Duration>,
    /// How long it has been watched without being healthy.
    pub(crate) unhealthy_for: Option<Duration>,
}

/// What the leader sees.
#[derive(Clone, Debug)]
pub(crate) struct AutopilotView {
    pub(crate) leader: u64,
    pub(crate) membership: Membership,
    pub(crate) progress: BTreeMap<u64, MemberProgress>,
    pub(crate) last_log_index: u64,
    /// A member that answered this recently is there.
    pub(crate) max_ack_age: Duration,
    /// How long this node has led.
    pub(crate) leader_age: Duration,
    /// Stands in for `autopilot` until that has been read.
    pub(crate) defaults: RaftAutopilotSettings,
    /// The operator's settings; `None`: not read yet, so nothing is done that they might forbid.
    pub(crate) autopilot: Option<RaftAutopilotSettings>,
    /// Whether leadership may be given away by autopilot now: not just after it came or was offered.
    pub(crate) may_transfer: bool,
    /// An operator named this node as the leader a while ago.
    pub(crate) is_chosen_by_operator: bool,
}

/// One change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum AutopilotAction {
    /// Leave the joint configuration.
    FinishJoint,
    /// Remove a learner that another node of its name has taken over from.
    DropLearner(u64),
    /// Make a learner a voter and remove the voters it replaces.
    Promote { id: u64, replaces: Vec<u64> },
    /// Remove voters whose name now belongs to a node that does not vote.
    RemoveVoters(Vec<u64>),
    /// Give some the vote and take it from others, who stay as learners.
    Reshape { promote: Vec<u64>, demote: Vec<u64> },
    /// Remove a node that has been silent for too long.
    RemoveDead { id: u64, voter: bool },
    /// Hand leadership to this voter.
    Transfer(u64),
}

/// The next action, if any.
pub(crate) fn plan(view: &AutopilotView) -> Option<AutopilotAction> {
    if view.membership.get_joint_config().len() > 1 {
        return Some(AutopilotAction::FinishJoint);
    }
    view.superseded_learner()
        .map(AutopilotAction::DropLearner)
        .or_else(|| view.demote_marked_voter())
        .or_else(|| upgrade::plan_upgrade_migration(view))
        .or_else(|| view.plan_promotion())
        .or_else(|| zones::demote_surplus_voter(view))
        .or_else(|| view.plan_dead_server_removal())
        .or_else(|| view.demote_extra_silent_voter())
        .or_else(|| transfer_target::preferred_leader(view).map(AutopilotAction::Transfer))
}

impl AutopilotView {
    pub(crate) fn settings(&self) -> &RaftAutopilotSettings {
        self.autopilot.as_ref().unwrap_or(&self.defaults)
    }

    pub(crate) fn voters(&self) -> BTreeSet<u64> {
        self.membership.voter_ids().collect()
    }

    fn learners(&self) -> impl Iterator<Item = u64> + '_ {
        self.membership.learner_ids()
    }

    pub(crate) fn info(&self, id: u64) -> Option<&PeerInfo> {
        self.membership.get_node(&id)
    }

    fn progress(&self, id: u64) -> MemberProgress {
        self.progress.get(&id).copied().unwrap_or_default()
    }

    /// Whether `id` answers now. The leader does.
    pub(crate) fn is_responsive(&self, id: u64) -> bool {
        let age = self.progress(id).ack_age;
        id == self.leader || age.is_some_and(|age| age <= self.max_ack_age)
    }

    /// How long nothing has come from `id`; for one that was never heard of, as long as it has been listened for: a node that
    /// has joined a moment ago is not dead, however old its leader.
    pub(crate) fn time_since_contact(&self, id: u64) -> Duration {
        if id == self.leader {
            return Duration::ZERO;
        }
        let MemberProgress {
            ack_age,
            unhealthy_for,
            ..
        } = self.progress(id);
        // One that was never heard of has never been healthy.
        ack_age.or(unhealthy_for).unwrap_or(self.leader_age)
    }

    /// Entries `id` lacks.
    pub(crate) fn lag(&self, id: u64) -> u64 {
        if id == self.leader {
            return 0;
        }
        let matched = self.progress(id).matched.unwrap_or(0);
        self.last_log_index.saturating_sub(matched)
    }

    fn has_caught_up(&self, id: u64) -> bool {
        self.is_responsive(id)
            && self.progress(id).matched.is_some()
            && self.lag(id) <= MAX_CAUGHT_UP_LAG_ENTRIES
    }

    /// Whether `id` has been healthy for `time`.
    fn has_been_healthy_for(&self, id: u64, duration: Duration) -> bool {
        id == self.leader
            || self
                .progress(id)
                .healthy_for
                .is_some_and(|age| age >= duration)
    }

    /// Whether `id` may get a vote as far as its health goes. A leader too young to have watched for that long, and a
    /// cluster that has no redundancy yet, do not wait.
    fn is_stable(&self, id: u64) -> bool {
        let stabilization_time = self.settings().server_stabilization_time;
        self.has_caught_up(id)
            && (self.voters().len() < MIN_REDUNDANT_VOTERS
                || self.leader_age <= stabilization_time.mul_f64(1.1)
                || self.has_been_healthy_for(id, stabilization_time))
    }

    /// Whether a majority of `voters` answers.
    pub(crate) fn is_quorate(&self, voters: &BTreeSet<u64>) -> bool {
        let responsive = voters.iter().filter(|id| self.is_responsive(**id)).count();
        !voters.is_empty() && responsive >= majority(voters.len())
    }

    fn superseded_learner(&self) -> Option<u64> {
        self.learners().find(|id| {
            let own_name = self.info(*id).map(|info| &info.name);
            *id != self.leader
                && self
                    .membership
                    .nodes()
                    .any(|(other, info)| other > id && Some(&info.name) == own_name)
        })
    }

    fn demote_marked_voter(&self) -> Option<AutopilotAction> {
        let voters = self.voters();
        let is_marked_non_voter = |id: &u64| self.info(*id).is_some_and(|info| info.non_voter);
        let id = voters.iter().copied().find(|id| {
            is_marked_non_voter(id)
                && *id != self.leader
                && self.is_quorate(&without(&voters, &[*id]))
        })?;
        Some(AutopilotAction::Reshape {
            promote: Vec::new(),
            demote: vec![id],
        })
    }

    fn plan_promotion(&self) -> Option<AutopilotAction> {
        // Of several the newest version first: an older one may not be wanted any more then.
        let mut learners: Vec<u64> = self.learners().collect();
        learners.sort_by(|a, b| {
            let version = |id: &u64| self.info(*id).map(upgrade::effective_version);
            version(b).cmp(&version(a)).then(a.cmp(b))
        });
        learners
            .into_iter()
            .find_map(|id| self.plan_promotion_of(id))
    }

    fn plan_promotion_of(&self, id: u64) -> Option<AutopilotAction> {
        if !self.has_caught_up(id) {
            return None;
        }
        let info = self.info(id)?;
        let has_same_name = |voter: &u64| {
            self.info(*voter)
                .is_some_and(|voter_info| voter_info.name == info.name)
        };
        let replaces: Vec<u64> = self
            .membership
            .voter_ids()
            .filter(|voter| *voter < id && *voter != self.leader)
            .filter(has_same_name)
            .collect();
        if info.non_voter {
            let remaining = without(&self.voters(), &replaces);
            let can_remove = !replaces.is_empty() && self.is_quorate(&remaining);
            return can_remove.then_some(AutopilotAction::RemoveVoters(replaces));
        }
        if !replaces.is_empty() {
            let mut new_voters = without(&self.voters(), &replaces);
            new_voters.insert(id);
            return self
                .is_quorate(&new_voters)
                .then_some(AutopilotAction::Promote { id, replaces });
        }
        if !self.is_stable(id) {
            return None;
        }
        let promotion = zones::plan_promotion(self, id)?;
        // It replaces the silent voter of its zone, whatever its version.
        if matches!(promotion, AutopilotAction::Reshape { .. }) {
            return Some(promotion);
        }
        // A fourth voter beside a dead one would raise the quorum from two to three, and the next node to be replaced would take the
        // cluster down.
        let voters = self.voters();
        let one_is_down = voters.len() >= MIN_REDUNDANT_VOTERS
            && !voters.iter().all(|id| self.is_responsive(*id));
        if one_is_down || upgrade::must_defer_promotion(self, id) {
            return self.demote_silent_voter(vec![id]);
        }
        Some(promotion)
    }

    /// An even number of voters tolerates no more failures than one voter less, and a silent one uses up that tolerance. It is what
    /// remains when a new node was promoted before the old one stopped. An odd number is the operator's choice, and never shrinks.
    fn demote_extra_silent_voter(&self) -> Option<AutopilotAction> {
        let count = self.voters().len();
        let has_extra = count.is_multiple_of(2) && count > self.min_voters();
        has_extra.then(|| self.demote_silent_voter(Vec::new()))?
    }

    /// The number of voters that autopilot keeps.
    fn min_voters(&self) -> usize {
        let min_quorum = usize::try_from(self.settings().min_quorum).unwrap_or(usize::MAX);
        min_quorum.max(MIN_REDUNDANT_VOTERS)
    }

    /// Demotes the voter that has been silent longest, and promotes `promote` in the same change. It stays a member, as a learner.
    fn demote_silent_voter(&self, promote: Vec<u64>) -> Option<AutopilotAction> {
        let threshold = self.autopilot.as_ref()?.last_contact_threshold;
        let voters = self.voters();
        let silent = voters
            .iter()
            .copied()
            .filter(|voter| {
                !self.is_responsive(*voter) && self.time_since_contact(*voter) > threshold
            })
            .max_by_key(|voter| self.time_since_contact(*voter))?;
        let mut new_voters = without(&voters, &[silent]);
        new_voters.extend(&promote);
        // The change is committed by the voters before it, too.
        (self.is_quorate(&voters) && self.is_quorate(&new_voters)).then(|| {
            AutopilotAction::Reshape {
                promote,
                demote: vec![silent],
            }
        })
    }

    fn plan_dead_server_removal(&self) -> Option<AutopilotAction> {
        let settings = self.autopilot.as_ref()?;
        let min_quorum = usize::try_from(settings.min_quorum).unwrap_or(usize::MAX);
        if !settings.cleanup_dead_servers || min_quorum < MIN_REDUNDANT_VOTERS {
            return None;
        }
        let voters = self.voters();
        let is_dead =
            |id: &u64| self.time_since_contact(*id) > settings.dead_server_last_contact_threshold;
        if let Some(id) = self.learners().find(|id| *id != self.leader && is_dead(id)) {
            return Some(AutopilotAction::RemoveDead { id, voter: false });
        }
        let id = voters.iter().copied().find(|id| {
            let remaining = without(&voters, &[*id]);
            *id != self.leader
                && is_dead(id)
                && remaining.len() >= min_quorum
                && self.is_quorate(&remaining)
        })?;
        Some(AutopilotAction::RemoveDead { id, voter: true })
    }

    /// Why the vote of `ids` cannot be given up, if it cannot.
    ///
    /// # Errors
    /// `Quorum`, in words for the operator.
    pub(crate) fn check_quorum_without(&self, ids: &[u64]) -> Result<(), MembershipError> {
        let voters = self.voters();
        let remaining = without(&voters, ids);
        if remaining == voters {
            return Ok(());
        }
        if remaining.is_empty() {
            return Err(MembershipError::Quorum(
                "the node is the cluster's last voter".to_owned(),
            ));
        }
        if self.is_quorate(&remaining) {
            return Ok(());
        }
        let responsive = remaining
            .iter()
            .filter(|id| self.is_responsive(**id))
            .count();
        Err(MembershipError::Quorum(format!(
            "it would leave {} voters, of which {responsive} are reachable: fewer than the {} that a quorum needs",
            remaining.len(),
            majority(remaining.len()),
        )))
    }
}

/// Votes that decide among `voters`.
pub(crate) fn majority(voters: usize) -> usize {
    voters / 2 + 1
}

fn without(voters: &BTreeSet<u64>, ids: &[u64]) -> BTreeSet<u64> {
    let remaining = voters.iter().filter(|id| !ids.contains(id));
    remaining.copied().collect()
}
