//! Autopilot's decisions: a pure function of the leader's view of the cluster.
//!
//! In: the membership, each node's progress and health, the operator's settings. Out: at most one
//! action.
//!
//! A member is *responsive* if it has responded to the leader within the last election timeout, and
//! *silent* otherwise. Demotion and removal need a longer silence, which the operator's settings
//! define. A member's *lag* counts only the entries that it has had an election timeout to
//! acknowledge, so entries in transit never count, however many writes there are.
//!
//! Rules, in order
//! 1. A joint configuration (the first step of a change that needs two steps) is completed, such
//!    as one that a former leader left behind. Then stopping voters lose their votes ([`stops`]).
//! 2. If several nodes have the same name, the highest Raft ID is the current one: an older learner
//!    with that name is dropped. So is a silent one whose host and address a newer node has.
//! 3. A voter that is marked as a non-voter is demoted.
//! 4. Nodes of a new version replace voters of an old one when there are enough of them
//!    ([`upgrade`]).
//! 5. A learner that may vote, has caught up and has been healthy for the stabilization time is
//!    promoted. One that has the name of an older voter replaces it as soon as it has caught up,
//!    even if it is a non-voter. Each redundancy zone has one voter ([`zones`]). While one of three
//!    or more voters is silent, a learner replaces that voter instead of becoming an additional
//!    one.
//! 6. Members that left long ago are removed, and dead ones if the operator has enabled that. If
//!    the number of voters is even and above the minimum, a silent one is demoted.
//! 7. Leadership is transferred to a preferred node, if there is one ([`transfer_target`]).
//!
//! Invariants (property-tested)
//! - The same view gives the same action, and executing the actions ends in a state that needs no
//!   further action.
//! - The leader is never removed, though it may be demoted. After every action a
//!   majority of the voters is responsive, if it was before.
//! - A voter is removed as dead only if at least `min_quorum` voters remain.
//! - A node that never responded to this leader is dead only after the leader has observed it for
//!   `dead_server_last_contact_threshold`.
//!
//! Source: the structure, and the rule that a recently elected leader does not wait for stability,
//! are from hashicorp/raft-autopilot.

mod stops;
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
    stops::{StopChange, may_exit},
    transfer_target::{
        TransferElection, TransferTarget, check_transfer_result, choose_transfer_target,
    },
    upgrade::{has_newer_version, upgrade_status},
};
use crate::{
    health::vitals::ReportedHealth,
    types::{GracefulStop, Membership, PeerInfo, error::MembershipError},
};

/// A learner with this [lag](AutopilotView::lag), or less, has caught up.
pub(crate) const MAX_CAUGHT_UP_LAG_ENTRIES: u64 = 100;
/// Below this many voters the cluster tolerates no failure, so adding a voter takes precedence over
/// other goals.
const MIN_REDUNDANT_VOTERS: usize = 3;

/// The operator's autopilot configuration; names and defaults are Vault's.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RaftAutopilotSettings {
    /// Whether dead nodes are removed. Has no effect unless `min_quorum` is at least 3.
    pub cleanup_dead_servers: bool,
    /// A node that is silent for longer is dead.
    pub dead_server_last_contact_threshold: Duration,
    /// A node that is silent for longer is unhealthy.
    pub last_contact_threshold: Duration,
    /// A node that is more entries behind is unhealthy.
    pub max_trailing_logs: u64,
    /// The number of voters that must remain when dead ones are removed.
    pub min_quorum: u64,
    /// How long a node must have been healthy before it is promoted.
    pub server_stabilization_time: Duration,
    /// Whether nodes of a new version are promoted like any other, instead of all at once.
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

/// The replication progress and health of one member, as the leader sees them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct MemberProgress {
    /// Index of the last entry known to be replicated to the member.
    pub(crate) matched_index: Option<u64>,
    /// Time since the member last responded.
    pub(crate) ack_age: Option<Duration>,
    /// How long the member has been continuously healthy.
    pub(crate) healthy_for: Option<Duration>,
    /// How long the member has been observed as unhealthy.
    pub(crate) unhealthy_for: Option<Duration>,
    /// The member's response to the latest poll, or its last one if it was stopping then.
    pub(crate) health: Option<ReportedHealth>,
}

/// The leader's view of the cluster: the input of [`plan`].
#[derive(Clone, Debug)]
pub(crate) struct AutopilotView {
    pub(crate) leader: u64,
    pub(crate) membership: Membership,
    pub(crate) progress: BTreeMap<u64, MemberProgress>,
    pub(crate) last_log_index: u64,
    /// The last entry that the leader already had an election timeout ago, or when it was elected.
    pub(crate) due_index: u64,
    /// The last entry that is no longer in the leader's log. A member without it needs a snapshot.
    pub(crate) purged_index: u64,
    /// Wall time in milliseconds since the Unix epoch.
    pub(crate) now_ms: u64,
    /// A member that responded within this time is responsive.
    pub(crate) max_ack_age: Duration,
    /// How long this node has been the leader.
    pub(crate) time_as_leader: Duration,
    /// The settings that apply until `operator_settings` is set.
    pub(crate) default_settings: RaftAutopilotSettings,
    /// `None` until the server has read them from storage. Meanwhile no upgrade migration is
    /// planned, no dead node is removed, and a silent voter is replaced only within its redundancy
    /// zone.
    pub(crate) operator_settings: Option<RaftAutopilotSettings>,
    /// Whether autopilot may transfer leadership now. False shortly after an election or a transfer
    /// attempt.
    pub(crate) may_transfer_leadership: bool,
    /// An operator recently chose this node as the leader.
    pub(crate) is_chosen_by_operator: bool,
}

/// One change of the membership or the leadership.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum AutopilotAction {
    /// Complete a membership change: leave the joint configuration for the new set of voters.
    FinishJointConsensus,
    /// Record that members stop or have returned, and move their votes.
    RecordStops(StopChange),
    /// Remove a learner that a newer node has replaced.
    DropLearner(u64),
    /// Promote a learner and remove the voters that it replaces.
    Promote { id: u64, replaces: Vec<u64> },
    /// Remove voters that a non-voter with the same name has replaced.
    RemoveVoters(Vec<u64>),
    /// Promote some nodes and demote others, which remain as learners.
    ChangeVoters { promote: Vec<u64>, demote: Vec<u64> },
    /// Remove a node that has been silent for too long.
    RemoveDead { id: u64, voter: bool },
    /// Transfer leadership to this voter.
    Transfer(u64),
}

impl AutopilotAction {
    /// Whether the action must not wait for the operator's intervals.
    pub(crate) fn is_urgent(&self) -> bool {
        matches!(self, Self::FinishJointConsensus | Self::RecordStops(_))
    }
}

/// The next action, if any.
pub(crate) fn plan(view: &AutopilotView) -> Option<AutopilotAction> {
    if view.membership.get_joint_config().len() > 1 {
        return Some(AutopilotAction::FinishJointConsensus);
    }
    stops::plan_stop_change(view)
        .map(AutopilotAction::RecordStops)
        .or_else(|| view.replaced_learner().map(AutopilotAction::DropLearner))
        .or_else(|| view.demote_voter_marked_non_voter())
        .or_else(|| upgrade::plan_upgrade_migration(view))
        .or_else(|| view.plan_promotion())
        .or_else(|| zones::demote_surplus_voter(view))
        .or_else(|| stops::plan_removal(view))
        .or_else(|| view.plan_dead_server_removal())
        .or_else(|| view.demote_extra_silent_voter())
        .or_else(|| transfer_target::preferred_leader(view).map(AutopilotAction::Transfer))
}

impl AutopilotView {
    pub(crate) fn settings(&self) -> &RaftAutopilotSettings {
        self.operator_settings
            .as_ref()
            .unwrap_or(&self.default_settings)
    }

    pub(crate) fn voters(&self) -> BTreeSet<u64> {
        self.membership.voter_ids().collect()
    }

    fn learners(&self) -> impl Iterator<Item = u64> + '_ {
        self.membership.non_write_voter_ids()
    }

    pub(crate) fn peer_info(&self, id: u64) -> Option<&PeerInfo> {
        self.membership.get_node(&id).map(|member| &member.info)
    }

    pub(crate) fn members(&self) -> impl Iterator<Item = u64> + '_ {
        self.membership.nodes().map(|(id, _)| *id)
    }

    fn stop(&self, id: u64) -> Option<GracefulStop> {
        self.membership.get_node(&id)?.stop
    }

    /// Whether `id` has begun a graceful stop, and has not been seen running since.
    fn is_stopping(&self, id: u64) -> bool {
        let health = self.progress(id).health;
        health.map_or_else(|| self.stop(id).is_some(), |health| health.stopping)
    }

    /// Whether `id` has stopped gracefully, and has no vote.
    pub(crate) fn has_left(&self, id: u64) -> bool {
        self.stop(id).is_some() && !self.is_responsive(id) && !self.voters().contains(&id)
    }

    /// Whether `id` is responsive, and is not about to stop.
    fn stays_responsive(&self, id: u64) -> bool {
        self.is_responsive(id) && !self.is_stopping(id)
    }

    fn progress(&self, id: u64) -> MemberProgress {
        self.progress.get(&id).copied().unwrap_or_default()
    }

    /// The member's penalty as a leader, or 0 if it has not reported its health.
    pub(crate) fn leader_penalty(&self, id: u64) -> u32 {
        let health = self.progress(id).health;
        health.map_or(0, |health| health.leader_penalty)
    }

    /// Whether `id` has responded recently. The leader always counts as responsive.
    pub(crate) fn is_responsive(&self, id: u64) -> bool {
        let age = self.progress(id).ack_age;
        id == self.leader || age.is_some_and(|age| age <= self.max_ack_age)
    }

    /// Time since `id` last responded. For a node that never has, the time for which it has been
    /// observed: a node that has just joined is not dead, however long the leader has been in
    /// office.
    pub(crate) fn time_since_contact(&self, id: u64) -> Duration {
        if id == self.leader {
            return Duration::ZERO;
        }
        let MemberProgress {
            ack_age,
            unhealthy_for,
            ..
        } = self.progress(id);
        // A node that never responded has never been healthy.
        ack_age.or(unhealthy_for).unwrap_or(self.time_as_leader)
    }

    /// The number of entries that `id` should have acknowledged by now, and has not.
    pub(crate) fn lag(&self, id: u64) -> u64 {
        if id == self.leader {
            return 0;
        }
        let matched = self.progress(id).matched_index.unwrap_or(0);
        self.due_index.saturating_sub(matched)
    }

    fn has_caught_up(&self, id: u64) -> bool {
        self.stays_responsive(id)
            && self.progress(id).matched_index.is_some()
            && self.lag(id) <= MAX_CAUGHT_UP_LAG_ENTRIES
    }

    /// Whether `id` has been continuously healthy for `duration`.
    fn has_been_healthy_for(&self, id: u64, duration: Duration) -> bool {
        id == self.leader
            || self
                .progress(id)
                .healthy_for
                .is_some_and(|age| age >= duration)
    }

    /// Whether `id` is healthy enough to be promoted. The stabilization time is waived if this node
    /// has not led long enough to have observed `id` for that time, or the cluster has fewer than
    /// three voters.
    fn is_stable(&self, id: u64) -> bool {
        let stabilization_time = self.settings().server_stabilization_time;
        self.has_caught_up(id)
            && (self.voters().len() < MIN_REDUNDANT_VOTERS
                || self.time_as_leader <= stabilization_time.mul_f64(1.1)
                || self.has_been_healthy_for(id, stabilization_time))
    }

    /// Whether a majority of `voters` is responsive, without those that are stopping.
    pub(crate) fn has_responsive_majority(&self, voters: &BTreeSet<u64>) -> bool {
        let responsive = voters
            .iter()
            .filter(|id| self.stays_responsive(**id))
            .count();
        !voters.is_empty() && responsive >= majority(voters.len())
    }

    fn replaced_learner(&self) -> Option<u64> {
        self.learners().find(|id| {
            let learner_name = self.peer_info(*id).map(|info| &info.name);
            // Its record is needed until the node with its name has regained the vote.
            let holds_dropped_vote = self.stop(*id).is_some_and(|stop| stop.regains_vote);
            *id != self.leader
                && self.membership.nodes().any(|(other, info)| {
                    other > id
                        && if Some(&info.name) == learner_name {
                            !holds_dropped_vote
                        } else {
                            self.has_taken_place_of(*other, *id)
                        }
                })
        })
    }

    /// Whether `new` responds where `old` used to run, as when a node without `node_id` has lost
    /// its disk. The address alone is no proof: Kubernetes gives a stopped pod's address to another.
    fn has_taken_place_of(&self, new: u64, old: u64) -> bool {
        let (Some(new_info), Some(old_info)) = (self.peer_info(new), self.peer_info(old)) else {
            return false;
        };
        !old_info.hostname.is_empty()
            && old_info.hostname == new_info.hostname
            && old_info.cluster_addr == new_info.cluster_addr
            && self.is_responsive(new)
            && !self.is_responsive(old)
            && self.time_since_contact(old) > self.settings().last_contact_threshold
    }

    fn demote_voter_marked_non_voter(&self) -> Option<AutopilotAction> {
        let voters = self.voters();
        let is_marked_non_voter = |id: &u64| self.peer_info(*id).is_some_and(|info| info.non_voter);
        let id = voters.iter().copied().find(|id| {
            is_marked_non_voter(id)
                && *id != self.leader
                && self.has_responsive_majority(&voters_without(&voters, &[*id]))
        })?;
        Some(AutopilotAction::ChangeVoters {
            promote: Vec::new(),
            demote: vec![id],
        })
    }

    fn plan_promotion(&self) -> Option<AutopilotAction> {
        // Newest version first: after its promotion, a learner of an older version may no longer be
        // needed.
        let mut learners: Vec<u64> = self.learners().collect();
        learners.sort_by(|a, b| {
            let version = |id: &u64| self.peer_info(*id).map(upgrade::effective_version);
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

        let info = self.peer_info(id)?;
        let has_same_name = |voter: &u64| {
            self.peer_info(*voter)
                .is_some_and(|voter_info| voter_info.name == info.name)
        };
        let replaces: Vec<u64> = self
            .membership
            .voter_ids()
            .filter(|voter| *voter < id && *voter != self.leader)
            .filter(has_same_name)
            .collect();

        if info.non_voter {
            let remaining = voters_without(&self.voters(), &replaces);
            let can_remove = !replaces.is_empty() && self.has_responsive_majority(&remaining);
            return can_remove.then_some(AutopilotAction::RemoveVoters(replaces));
        }

        if !replaces.is_empty() {
            let mut new_voters = voters_without(&self.voters(), &replaces);
            new_voters.insert(id);
            return self
                .has_responsive_majority(&new_voters)
                .then_some(AutopilotAction::Promote { id, replaces });
        }

        if !self.is_stable(id) {
            return None;
        }
        let promotion = zones::plan_promotion(self, id)?;
        // The learner replaces the silent voter of its zone, whatever its version.
        if matches!(promotion, AutopilotAction::ChangeVoters { .. }) {
            return Some(promotion);
        }

        // A fourth voter beside a dead one would raise the quorum from two to three, and stopping
        // one more node, to replace it, would lose the quorum.
        let voters = self.voters();
        let has_silent_voter = voters.len() >= MIN_REDUNDANT_VOTERS
            && !voters.iter().all(|id| self.is_responsive(*id));
        if has_silent_voter || upgrade::must_defer_promotion(self, id) {
            return self.demote_silent_voter(vec![id]);
        }
        Some(promotion)
    }

    /// An even number of voters tolerates no more failures than one voter less, and a silent voter
    /// already counts as one of those failures. This state arises when a new node was promoted
    /// before the old one stopped. An odd number is the operator's choice, so this rule leaves it
    /// alone.
    fn demote_extra_silent_voter(&self) -> Option<AutopilotAction> {
        let count = self.voters().len();
        let has_extra = count.is_multiple_of(2) && count > self.min_voters();
        if !has_extra {
            return None;
        }
        self.demote_silent_voter(Vec::new())
    }

    /// The number of voters that the cluster should have at least: `min_quorum`, but no fewer than
    /// three.
    pub(crate) fn min_voters(&self) -> usize {
        let min_quorum = usize::try_from(self.settings().min_quorum).unwrap_or(usize::MAX);
        min_quorum.max(MIN_REDUNDANT_VOTERS)
    }

    /// Demotes the voter that has been silent longest, if for more than `last_contact_threshold`,
    /// and promotes `promote` in the same change. The demoted node remains as a learner.
    fn demote_silent_voter(&self, promote: Vec<u64>) -> Option<AutopilotAction> {
        let threshold = self.operator_settings.as_ref()?.last_contact_threshold;
        let voters = self.voters();
        let silent = voters
            .iter()
            .copied()
            .filter(|voter| {
                !self.is_responsive(*voter) && self.time_since_contact(*voter) > threshold
            })
            .max_by_key(|voter| self.time_since_contact(*voter))?;
        let mut new_voters = voters_without(&voters, &[silent]);
        new_voters.extend(&promote);
        // Committing the change needs a quorum of the old voters too.
        if !self.has_responsive_majority(&voters) || !self.has_responsive_majority(&new_voters) {
            return None;
        }
        Some(AutopilotAction::ChangeVoters {
            promote,
            demote: vec![silent],
        })
    }

    fn plan_dead_server_removal(&self) -> Option<AutopilotAction> {
        let settings = self.operator_settings.as_ref()?;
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
            let remaining = voters_without(&voters, &[*id]);
            *id != self.leader
                && is_dead(id)
                && remaining.len() >= min_quorum
                && self.has_responsive_majority(&remaining)
        })?;
        Some(AutopilotAction::RemoveDead { id, voter: true })
    }

    /// Checks that a responsive quorum remains if `ids` stop voting.
    ///
    /// # Errors
    /// `Quorum`, with a message for the operator.
    pub(crate) fn check_quorum_without(&self, ids: &[u64]) -> Result<(), MembershipError> {
        let voters = self.voters();
        let remaining = voters_without(&voters, ids);
        if remaining == voters {
            return Ok(());
        }
        if remaining.is_empty() {
            return Err(MembershipError::Quorum(
                "the node is the cluster's last voter".to_owned(),
            ));
        }
        if self.has_responsive_majority(&remaining) {
            return Ok(());
        }
        let responsive = remaining
            .iter()
            .filter(|id| self.stays_responsive(**id))
            .count();
        Err(MembershipError::Quorum(format!(
            "it would leave {} voters, of which {responsive} are reachable: fewer than the {} \
             that a quorum needs",
            remaining.len(),
            majority(remaining.len()),
        )))
    }
}

/// The size of a majority of `voters` nodes.
pub(crate) fn majority(voters: usize) -> usize {
    voters / 2 + 1
}

fn voters_without(voters: &BTreeSet<u64>, ids: &[u64]) -> BTreeSet<u64> {
    let remaining = voters.iter().filter(|id| !ids.contains(id));
    remaining.copied().collect()
}
