//! Autopilot's state between polls, and the status that it reports.
//!
//! In: openraft's metrics on the leader, the operator's settings. Out: the [`AutopilotView`] that
//! decisions are based on; the health of every member for `autopilot/state`.
//!
//! Invariants
//! - The members' health history does not outlive this node's leadership. The settings, the
//!   transfer cooldown and an operator's choice of this leader do.
//! - Tracking of each member restarts with each election: openraft's replication metrics exist only
//!   on the leader.

use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

use parking_lot::Mutex;

use crate::{
    health::vitals::ReportedHealth,
    members::plan::{
        AutopilotUpgradeStatus, AutopilotView, MemberProgress, RaftAutopilotSettings, majority,
        upgrade_status,
    },
    net::role::RaftTimeouts,
    process::{now_ms, runtime::Instant},
    types::{LogId, Member, OpenraftMetrics, PeerInfo, elapsed_since, is_shown_as_voter},
};

/// Pause between leadership transfers that autopilot initiates.
const TRANSFER_COOLDOWN: Duration = Duration::from_secs(60);
/// Pause after a failed transfer.
const FAILED_TRANSFER_COOLDOWN: Duration = Duration::from_secs(10);
/// How long a node that an operator made the leader remains it, although a node with a newer
/// version is available.
pub(crate) const OPERATOR_CHOICE_TTL: Duration = Duration::from_secs(3600);

/// The health of one member, as the leader sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerHealth {
    /// Its Raft id.
    pub raft_id: u64,
    /// Its record in the membership.
    pub info: PeerInfo,
    /// Whether its vote counts.
    pub voter: bool,
    /// Whether it is the leader.
    pub leader: bool,
    /// Whether `last_contact` is within the operator's last-contact threshold.
    pub alive: bool,
    /// Whether its last contact and its lag are within the operator's thresholds, and it reports no
    /// damage.
    pub healthy: bool,
    /// Time since its last response. If it has never responded, the time since it became a member
    /// or this node became the leader, whichever is later. Zero for the leader.
    pub last_contact: Duration,
    /// Term of the last entry known to be replicated to it.
    pub last_term: u64,
    /// Index of that entry.
    pub last_index: u64,
    /// Time since `healthy` last changed.
    pub stable_for: Duration,
}

/// The cluster as autopilot sees it; on the leader only.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AutopilotStatus {
    /// Every member, by Raft id.
    pub servers: Vec<ServerHealth>,
    /// How many healthy voters may fail without the cluster losing its quorum.
    pub failure_tolerance: usize,
    /// The progress of an upgrade to another version.
    pub upgrade: AutopilotUpgradeStatus,
}

/// What became of a leadership transfer that autopilot planned.
#[derive(Clone, Copy, Debug)]
pub(crate) enum TransferAttempt {
    Started,
    /// It has failed, or its target was stopping, damaged or short of disk space.
    Failed,
}

#[derive(Clone, Copy, Debug)]
struct HealthSince {
    healthy: bool,
    since: Instant,
}

/// The term in which this node leads, and since when.
#[derive(Clone, Copy, Debug)]
struct Leadership {
    term: u64,
    since: Instant,
}

/// Where the leader's log ended at recent times, oldest first.
#[derive(Debug, Default)]
struct LogHistory(VecDeque<(Instant, u64)>);

impl LogHistory {
    /// Records the log's current end, and returns [`AutopilotView::due_index`].
    fn advance(&mut self, now: Instant, last_log_index: u64, timing: RaftTimeouts) -> u64 {
        let is_older = |age| move |(at, _): &(Instant, u64)| now.duration_since(*at) >= age;
        if self.0.back().is_none_or(is_older(timing.heartbeat)) {
            self.0.push_back((now, last_log_index));
        }
        while self.0.get(1).is_some_and(is_older(timing.election_max)) {
            self.0.pop_front();
        }
        self.0.front().map_or(last_log_index, |(_, index)| *index)
    }
}

#[derive(Debug, Default)]
struct AutopilotTrackerState {
    /// `None` while this node does not lead.
    leadership: Option<Leadership>,
    log_history: LogHistory,
    health: BTreeMap<u64, HealthSince>,
    reports: BTreeMap<u64, ReportedHealth>,
    no_transfer_before: Option<Instant>,
    operator_choice_until: Option<Instant>,
    settings: Option<RaftAutopilotSettings>,
}

/// Autopilot's state between polls, shared by all tasks that observe the cluster.
#[derive(Debug, Default)]
pub(crate) struct AutopilotTracker(Mutex<AutopilotTrackerState>);

impl AutopilotTracker {
    /// Sets the operator's current settings.
    pub(crate) fn set_settings(&self, settings: RaftAutopilotSettings) {
        self.0.lock().settings = Some(settings);
    }

    /// Sets the responses to a poll of the members. One that was stopping and no longer responds
    /// keeps its last report.
    pub(crate) fn set_reports(&self, reports: impl Iterator<Item = (u64, ReportedHealth)>) {
        let mut state = self.0.lock();
        state.reports.retain(|_, report| report.stopping);
        state.reports.extend(reports);
    }

    /// Records that an operator chose this node as the leader.
    pub(crate) fn mark_chosen_by_operator(&self) {
        self.0.lock().operator_choice_until = Some(Instant::now() + OPERATOR_CHOICE_TTL);
    }

    /// Starts the cooldown for a leadership transfer that autopilot has planned.
    pub(crate) fn record_transfer(&self, attempt: TransferAttempt) {
        let cooldown = match attempt {
            TransferAttempt::Started => TRANSFER_COOLDOWN,
            TransferAttempt::Failed => FAILED_TRANSFER_COOLDOWN,
        };
        self.0.lock().no_transfer_before = Some(Instant::now() + cooldown);
    }

    /// The current view of the cluster; `None` on a node that does not lead.
    pub(crate) fn view(
        &self,
        metrics: &OpenraftMetrics,
        timing: RaftTimeouts,
    ) -> Option<AutopilotView> {
        let mut state = self.0.lock();
        if !metrics.state.is_leader() {
            state.leadership = None;
            state.health.clear();
            state.reports.clear();
            return None;
        }

        let now = Instant::now();
        let term = metrics.vote.leader_id.term;
        let since = match state.leadership {
            Some(leadership) if leadership.term == term => leadership.since,
            Some(_) | None => {
                state.health.clear();
                state.reports.clear();
                state.log_history = LogHistory::default();
                state.leadership = Some(Leadership { term, since: now });
                now
            }
        };

        let leader_age = now.duration_since(since);
        let last_log_index = metrics.last_log_index.unwrap_or(0);
        let mut view = AutopilotView {
            leader: metrics.id,
            membership: metrics.membership_config.membership().clone(),
            progress: member_progress(metrics),
            last_log_index,
            due_index: state.log_history.advance(now, last_log_index, timing),
            purged_index: metrics.purged.map_or(0, |id| id.index),
            now_ms: now_ms(),
            max_ack_age: timing.election_max,
            time_as_leader: leader_age,
            default_settings: RaftAutopilotSettings::default(),
            operator_settings: state.settings.clone(),
            // A new leader waits until it has had time to hear from the other nodes.
            may_transfer_leadership: leader_age >= timing.election_max
                && state.no_transfer_before.is_none_or(|until| now >= until),
            is_chosen_by_operator: state.operator_choice_until.is_some_and(|until| now < until),
        };
        state.update_health(&mut view, now);
        Some(view)
    }
}

impl AutopilotTrackerState {
    /// Updates each member's health, and writes into `view` how long it has been unchanged.
    fn update_health(&mut self, view: &mut AutopilotView, now: Instant) {
        let members: Vec<u64> = view.members().collect();
        self.health.retain(|id, _| members.contains(id));
        self.reports.retain(|id, _| members.contains(id));
        for id in members {
            let report = self.reports.get(&id).copied();
            let healthy = is_healthy(view, id) && !report.is_some_and(|report| report.damaged);
            let recorded = self.health.entry(id).or_insert(HealthSince {
                healthy,
                since: now,
            });
            if recorded.healthy != healthy {
                *recorded = HealthSince {
                    healthy,
                    since: now,
                };
            }

            let progress = view.progress.entry(id).or_default();
            progress.health = report;
            let since = Some(now.duration_since(recorded.since));
            if healthy {
                progress.healthy_for = since;
            } else {
                progress.unhealthy_for = since;
            }
        }
    }
}

/// Whether member `id` meets the operator's thresholds. One that has never responded does not,
/// however new it is.
fn is_healthy(view: &AutopilotView, id: u64) -> bool {
    if id == view.leader {
        return true;
    }
    let settings = view.settings();
    let ack_age = view.progress.get(&id).and_then(|progress| progress.ack_age);
    ack_age.is_some_and(|age| age <= settings.last_contact_threshold)
        && !view.has_left(id)
        && view.lag(id) <= settings.max_trailing_logs
}

fn member_progress(metrics: &OpenraftMetrics) -> BTreeMap<u64, MemberProgress> {
    let acks = metrics.heartbeat.as_ref();
    let members = metrics.membership_config.nodes().map(|(id, _)| *id);
    members
        .map(|id| {
            let acked = acks.and_then(|acks| acks.get(&id).copied().flatten());
            let progress = MemberProgress {
                matched_index: matched_log_id(metrics, id).map(|id| id.index),
                ack_age: acked.map(|acked| elapsed_since(&acked)),
                ..MemberProgress::default()
            };
            (id, progress)
        })
        .collect()
}

fn matched_log_id(metrics: &OpenraftMetrics, id: u64) -> Option<LogId> {
    metrics.replication.as_ref()?.get(&id).copied().flatten()
}

impl AutopilotTracker {
    /// The status to report to operators; `None` on a node that does not lead.
    pub(crate) fn status(
        &self,
        metrics: &OpenraftMetrics,
        timing: RaftTimeouts,
    ) -> Option<AutopilotStatus> {
        let view = self.view(metrics, timing)?;
        let now = Instant::now();
        // Several sets in a joint configuration.
        let configs = view.membership.get_joint_config();
        let state = self.0.lock();

        let server = |(id, member): (&u64, &Member)| {
            let is_leader = *id == view.leader;
            let last = if is_leader {
                Some(LogId::new(metrics.vote.leader_id, view.last_log_index))
            } else {
                matched_log_id(metrics, *id)
            };
            let health = state.health.get(id);
            ServerHealth {
                raft_id: *id,
                info: member.info.clone(),
                voter: is_shown_as_voter(metrics, *id),
                leader: is_leader,
                alive: view.time_since_contact(*id) <= view.settings().last_contact_threshold,
                healthy: health.is_some_and(|health| health.healthy),
                last_contact: view.time_since_contact(*id),
                last_term: last.map_or(0, |last| last.leader_id.term),
                last_index: last.map_or(0, |last| last.index),
                stable_for: health
                    .map_or(Duration::ZERO, |health| now.duration_since(health.since)),
            }
        };
        let servers: Vec<ServerHealth> = view.membership.nodes().map(server).collect();

        let tolerances = configs.iter().map(|voters| {
            let healthy = servers
                .iter()
                .filter(|member| member.healthy && voters.contains(&member.raft_id));
            healthy.count().saturating_sub(majority(voters.len()))
        });
        Some(AutopilotStatus {
            failure_tolerance: tolerances.min().unwrap_or(0),
            servers,
            upgrade: upgrade_status(&view),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_is_due_after_an_election_timeout() {
        let (mut history, start) = (LogHistory::default(), Instant::now());
        // Five entries in each millisecond, and a view for every fifty.
        for ms in (0..5000_u64).step_by(10) {
            let now = start + Duration::from_millis(ms);
            let due_index = history.advance(now, 7 + ms * 5, RaftTimeouts::new(1));
            assert_eq!(due_index, 7 + ms.saturating_sub(1000) / 100 * 500, "{ms}");
            assert!(history.0.len() <= 11);
        }
    }
}
