//! Executes membership changes, both those that autopilot plans and those that are requested.
//!
//! Invariants
//! - openraft runs one change at a time. A change that was planned on a membership has that
//!   membership's log ID as its precondition, so it fails if another change came first.
//! - Only the leader changes the membership. A failed change is planned again from the current
//!   state.
//!
//! The *view* is what the leader knows of the membership and of each member's progress and health.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use openraft::{
    ChangeMembers, Precondition,
    errors::{ChangeMembershipError, ClientWriteError, ForwardToLeader, RaftError},
};
use tokio::sync::watch;

use crate::{
    health::{fetch_health, vitals::FreeSpace},
    members::{
        MembershipManager,
        autopilot::TransferAttempt,
        plan::{AutopilotAction, AutopilotView, StopChange, TransferTarget, plan},
        transfer::transfer_leadership,
    },
    net::role::RaftRole,
    process::{fail::is_safeguard_disabled, runtime::Instant},
    types::{
        LogId, Member, PeerInfo, TypeConfig,
        error::{MembershipError, TransferError, error_chain},
    },
};

/// The name by which a test switches the vote transfer off.
pub(super) const VOTE_TRANSFER_SAFEGUARD: &str = "vote-transfer";

/// How often autopilot polls the cluster and changes it. The defaults are short, so that a node
/// that is ready does not wait.
#[derive(Clone, Copy, Debug, Default)]
pub struct AutopilotIntervals {
    /// Time between two polls of the cluster's state. `None` means two heartbeat intervals.
    pub update: Option<Duration>,
    /// Minimum time between two changes. `None` means no minimum.
    pub reconcile: Option<Duration>,
}

/// Why an action of autopilot failed. It is planned again at the next poll.
#[derive(Debug, thiserror::Error)]
enum AutopilotActionError {
    #[error("a membership change failed")]
    Membership(#[source] MembershipError),
    #[error("leadership transfer failed")]
    Transfer(#[source] TransferError),
    #[error("node {0} is the preferred leader, but its disk is nearly full")]
    PreferredLeaderDiskFull(u64),
}

/// The autopilot loop: plans and executes one action per poll, until cancelled.
pub(crate) async fn run_autopilot(
    members: MembershipManager,
    role: watch::Receiver<RaftRole>,
    intervals: AutopilotIntervals,
) {
    let mut last_failure = None;
    let mut last_change: Option<Instant> = None;
    loop {
        let interval = intervals
            .update
            .unwrap_or(members.cluster.timing.heartbeat * 2);
        let _ = tokio::time::timeout(interval, members.autopilot_wakeup.notified()).await;
        let Some((action, view, membership_log_id)) = next_action(&members) else {
            continue;
        };

        let is_too_soon = |since: Instant| {
            intervals
                .reconcile
                .is_some_and(|min_interval| since.elapsed() < min_interval)
        };
        if !action.is_urgent() && last_change.is_some_and(is_too_soon) {
            continue;
        }

        last_change = Some(Instant::now());
        let result = execute_action(&members, &role, action, &view, membership_log_id).await;
        let failure = result.err().map(|error| error_chain(&error));
        // A failure that repeats is logged once.
        if let Some(reason) = &failure
            && failure != last_failure
        {
            tracing::warn!("{reason}");
        }
        last_failure = failure;
    }
}

/// While this node is the leader, polls the members' health for autopilot. Runs until cancelled.
pub(crate) async fn poll_members(members: MembershipManager) {
    let cluster = &members.cluster;
    let transfers_votes = !is_safeguard_disabled(VOTE_TRANSFER_SAFEGUARD);
    loop {
        // A node of version 0.3.0 or older does not wake the leader, and exits after 1.5 seconds.
        let _ =
            tokio::time::timeout(cluster.timing.election_min, members.poll_wakeup.notified()).await;
        let Some(view) = members.view() else {
            continue;
        };
        let responsive: Vec<u64> = view
            .members()
            .filter(|id| view.is_responsive(*id))
            .collect();
        let queries = responsive.into_iter().map(async |id| {
            let mut health = if id == cluster.raft_id {
                members.vitals.health()
            } else {
                fetch_health(cluster, id, cluster.timing.election_max).await?
            };
            health.stopping &= transfers_votes;
            Some((id, health))
        });
        let reports = futures_util::future::join_all(queries).await;
        members.tracker.set_reports(reports.into_iter().flatten());
        if next_action(&members).is_some_and(|(action, ..)| action.is_urgent()) {
            members.autopilot_wakeup.notify_one();
        }
    }
}

async fn execute_action(
    members: &MembershipManager,
    role: &watch::Receiver<RaftRole>,
    action: AutopilotAction,
    view: &AutopilotView,
    membership_log_id: Option<LogId>,
) -> Result<(), AutopilotActionError> {
    if let AutopilotAction::Transfer(to) = action {
        return transfer_to_preferred_leader(members, role, to).await;
    }
    tracing::info!(?action, "changing the membership");
    let MembershipChange {
        change,
        former_voters,
    } = to_membership_change(action, view);
    change_membership_with_timeout(members, change, former_voters, membership_log_id)
        .await
        .map_err(AutopilotActionError::Membership)
}

/// Autopilot's own leadership transfer, skipped if the preferred leader `to` is stopping, damaged
/// or short of disk space. The transfer chooses its target again, so another voter may be elected.
async fn transfer_to_preferred_leader(
    members: &MembershipManager,
    role: &watch::Receiver<RaftRole>,
    to: u64,
) -> Result<(), AutopilotActionError> {
    let health = fetch_health(&members.cluster, to, members.cluster.timing.heartbeat * 2).await;
    if health.is_some_and(|health| health.stopping || health.damaged) {
        members.tracker.record_transfer(TransferAttempt::Failed);
        return Ok(());
    }
    if health.is_some_and(|health| health.free_space != FreeSpace::Sufficient) {
        members.tracker.record_transfer(TransferAttempt::Failed);
        return Err(AutopilotActionError::PreferredLeaderDiskFull(to));
    }

    tracing::info!(to, "another node is the preferred leader");
    // Recorded first: this node may be the leader again before the transfer returns.
    members.tracker.record_transfer(TransferAttempt::Started);
    let deadline = Instant::now() + members.cluster.timing.election_max * 3;
    let result = transfer_leadership(
        members,
        role.clone(),
        &TransferTarget::BestEligible,
        deadline,
    )
    .await;
    result.map_err(|error| {
        members.tracker.record_transfer(TransferAttempt::Failed);
        AutopilotActionError::Transfer(error)
    })
}

async fn change_membership_with_timeout(
    members: &MembershipManager,
    change: ChangeMembers<u64, Member>,
    former_voters: FormerVoters,
    membership_log_id: Option<LogId>,
) -> Result<(), MembershipError> {
    // A change that cannot commit must not block the loop from observing later states.
    let timeout = members.cluster.timing.election_max * 5;
    tokio::time::timeout(
        timeout,
        self::change_membership(members, change, former_voters, membership_log_id),
    )
    .await
    .unwrap_or(Err(MembershipError::NoQuorum))
}

/// The view and the log ID of its membership; `None` if this node is not the leader, or a change is
/// in progress.
pub(super) fn view_of_committed_membership(
    members: &MembershipManager,
) -> Option<(AutopilotView, Option<LogId>)> {
    members.cluster.metrics(|metrics| {
        let membership = &metrics.membership_config;
        let view = members.tracker.view(metrics, members.cluster.timing)?;
        if membership.log_id() != metrics.committed_membership_config.log_id() {
            return None;
        }
        Some((view, *membership.log_id()))
    })
}

fn next_action(
    members: &MembershipManager,
) -> Option<(AutopilotAction, AutopilotView, Option<LogId>)> {
    let (view, membership_log_id) = view_of_committed_membership(members)?;
    Some((plan(&view)?, view, membership_log_id))
}

/// What a membership change does with the voters that lose their vote.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum FormerVoters {
    KeepAsLearners,
    Remove,
}

/// An [`AutopilotAction`] in openraft's form.
struct MembershipChange {
    change: ChangeMembers<u64, Member>,
    former_voters: FormerVoters,
}

fn to_membership_change(action: AutopilotAction, view: &AutopilotView) -> MembershipChange {
    let set = |ids: Vec<u64>| ids.into_iter().collect::<BTreeSet<u64>>();
    match action {
        // An empty change moves openraft from the joint configuration to the new set of voters. A
        // node that loses its vote remains as a learner, since it is no longer known whether it was
        // meant to leave; if a newer node has its name, the next action removes it. `Transfer`
        // never gets here: `execute_action` handles it.
        AutopilotAction::FinishJointConsensus | AutopilotAction::Transfer(_) => MembershipChange {
            change: ChangeMembers::AddVoterIds(BTreeSet::new()),
            former_voters: FormerVoters::KeepAsLearners,
        },
        AutopilotAction::RecordStops(StopChange { voters, stops }) => {
            let records = stops.into_iter().filter_map(|(id, stop)| {
                let info = view.peer_info(id)?.clone();
                Some((id, Member { info, stop }))
            });
            MembershipChange {
                change: ChangeMembers::Batch(vec![
                    ChangeMembers::SetNodes(records.collect()),
                    ChangeMembers::ReplaceAllVoters(voters),
                ]),
                former_voters: FormerVoters::KeepAsLearners,
            }
        }
        AutopilotAction::DropLearner(id) | AutopilotAction::RemoveDead { id, voter: false } => {
            MembershipChange {
                change: ChangeMembers::RemoveNodes(set(vec![id])),
                former_voters: FormerVoters::KeepAsLearners,
            }
        }
        AutopilotAction::RemoveVoters(ids) => MembershipChange {
            change: ChangeMembers::RemoveVoters(set(ids)),
            former_voters: FormerVoters::Remove,
        },
        AutopilotAction::RemoveDead { id, voter: true } => MembershipChange {
            change: ChangeMembers::RemoveVoters(set(vec![id])),
            former_voters: FormerVoters::Remove,
        },
        AutopilotAction::Promote { id, replaces } => MembershipChange {
            change: ChangeMembers::Batch(vec![
                ChangeMembers::AddVoterIds(set(vec![id])),
                ChangeMembers::RemoveVoters(set(replaces)),
            ]),
            former_voters: FormerVoters::Remove,
        },
        AutopilotAction::ChangeVoters { promote, demote } => MembershipChange {
            change: ChangeMembers::Batch(vec![
                ChangeMembers::AddVoterIds(set(promote)),
                ChangeMembers::RemoveVoters(set(demote)),
            ]),
            former_voters: FormerVoters::KeepAsLearners,
        },
    }
}

/// Proposes one change and waits until it is committed. If `membership_log_id` is given, the change
/// fails unless that is the latest membership.
pub(crate) async fn change_membership(
    members: &MembershipManager,
    change: ChangeMembers<u64, Member>,
    former_voters: FormerVoters,
    membership_log_id: Option<LogId>,
) -> Result<(), MembershipError> {
    let retain = former_voters == FormerVoters::KeepAsLearners;
    let preconditions = membership_log_id.map(|id| Precondition::LastMembershipLogId {
        last_membership_log_id: Some(id),
    });
    members
        .cluster
        .openraft_handle
        .change_membership_if(change, retain, preconditions)
        .await
        .map(|_| ())
        .map_err(membership_error)
}

/// Retries `attempt` on the latest membership until no other change conflicts with it. The caller
/// bounds the time.
///
/// In the view, only members that have responded since this call count as responsive, so that a
/// node that has just died is not relied on. A missing quorum is therefore retried for as long as a
/// healthy node may take to respond.
async fn retry_on_committed_membership<F>(
    members: &MembershipManager,
    attempt: impl Fn(AutopilotView, Option<LogId>) -> F,
) -> Result<(), MembershipError>
where
    F: Future<Output = Result<(), MembershipError>>,
{
    let started = Instant::now();
    let quorum_timeout = members.cluster.timing.election_max;
    loop {
        if !members.cluster.is_leading() {
            return Err(MembershipError::NotLeader {
                leader: members.cluster.leader(),
            });
        }
        if let Some((mut view, membership_log_id)) = view_of_committed_membership(members) {
            view.max_ack_age = view.max_ack_age.min(started.elapsed());
            match attempt(view, membership_log_id).await {
                Err(MembershipError::InProgress) => {}
                Err(MembershipError::Quorum(_)) if started.elapsed() < quorum_timeout => {}
                result => return result,
            }
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// The Raft IDs of the members that satisfy `predicate`.
fn matching_members(view: &AutopilotView, predicate: impl Fn(u64, &PeerInfo) -> bool) -> Vec<u64> {
    let members = view.membership.nodes();
    members
        .filter(|(id, info)| predicate(**id, info))
        .map(|(id, _)| *id)
        .collect()
}

/// Removes the matching members, voters or not. Leader only.
///
/// # Errors
/// `Quorum` if the remaining voters would have no quorum; `Refused` if, with `keep_min_voters`,
/// fewer than three or `min_quorum` would remain; `IsLeader`.
pub(crate) async fn remove_members(
    members: &MembershipManager,
    keep_min_voters: bool,
    predicate: impl Fn(u64, &PeerInfo) -> bool,
) -> Result<(), MembershipError> {
    retry_on_committed_membership(members, |view, membership_log_id| {
        let ids = matching_members(&view, &predicate);
        async move {
            if ids.is_empty() {
                // Already removed, for example by an earlier copy of this request. For a removal by
                // name, the caller has checked that the member existed.
                return Ok(());
            }
            view.check_quorum_without(&ids)?;
            if ids.contains(&view.leader) {
                return Err(MembershipError::IsLeader);
            }

            let voters = view.voters();
            let (voters, learners): (BTreeSet<u64>, BTreeSet<u64>) =
                ids.into_iter().partition(|id| voters.contains(id));
            let min_voters = view.min_voters();
            if keep_min_voters
                && !voters.is_empty()
                && view.voters().len() - voters.len() < min_voters
            {
                return Err(MembershipError::Refused(format!(
                    "fewer than {min_voters} voters would remain"
                )));
            }
            tracing::info!(?voters, ?learners, "removing members");
            let batch = ChangeMembers::Batch(vec![
                ChangeMembers::RemoveNodes(learners),
                ChangeMembers::RemoveVoters(voters),
            ]);
            change_membership(members, batch, FormerVoters::Remove, membership_log_id).await
        }
    })
    .await
}

/// Marks a member as a non-voter and demotes it, or clears the mark so that it can be promoted
/// again. Leader only.
///
/// # Errors
/// `Refused` if there is nothing to change; `Quorum` if the remaining voters would have no quorum;
/// `IsLeader`.
pub(crate) async fn set_non_voter(
    members: &MembershipManager,
    name: &str,
    non_voter: bool,
) -> Result<(), MembershipError> {
    let proposed = &AtomicBool::new(false);
    retry_on_committed_membership(members, |view, membership_log_id| {
        // If several members have this name, use the newest.
        let id = matching_members(&view, |_, info| info.name == name).pop();
        async move {
            let id = id.ok_or_else(|| MembershipError::Unknown(name.to_owned()))?;
            let mut member = view.membership.get_node(&id).cloned().unwrap_or_default();
            if member.non_voter == non_voter {
                // An earlier attempt of this call has set the mark, and autopilot has completed
                // that change.
                if proposed.load(Ordering::Relaxed) {
                    return Ok(());
                }
                let reason = if non_voter {
                    "is already a non-voter"
                } else {
                    "is not a non-voter"
                };
                return Err(MembershipError::Refused(format!("node `{name}` {reason}")));
            }

            if non_voter {
                view.check_quorum_without(&[id])?;
                if id == view.leader {
                    return Err(MembershipError::IsLeader);
                }
            }

            member.info.non_voter = non_voter;
            let mut batch = vec![ChangeMembers::SetNodes(BTreeMap::from([(id, member)]))];
            if non_voter {
                batch.push(ChangeMembers::RemoveVoters(BTreeSet::from([id])));
            }
            tracing::info!(id, name, non_voter, "changing a member's voter status");
            proposed.store(true, Ordering::Relaxed);
            change_membership(
                members,
                ChangeMembers::Batch(batch),
                FormerVoters::KeepAsLearners,
                membership_log_id,
            )
            .await
        }
    })
    .await
}

/// Adds a node as a learner under a new Raft ID. The ID is the index of a blank log entry that is
/// committed for this purpose, so no other node in this log's history has it.
pub(crate) async fn add_node(
    members: &MembershipManager,
    info: PeerInfo,
) -> Result<u64, MembershipError> {
    let blank = members
        .cluster
        .openraft_handle
        .write_blank()
        .await
        .map_err(membership_error)?;
    let id = blank.log_id.index;

    loop {
        let added = members
            .cluster
            .openraft_handle
            .add_learner(id, info.clone().into(), false)
            .await;
        match added.map_err(membership_error) {
            Ok(_) => return Ok(id),
            Err(MembershipError::InProgress) => {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            Err(error) => return Err(error),
        }
    }
}

type OpenraftWriteError = RaftError<TypeConfig, ClientWriteError<TypeConfig>>;

fn membership_error(error: OpenraftWriteError) -> MembershipError {
    match error {
        RaftError::Fatal(fatal) => MembershipError::Fatal(fatal.to_string()),
        RaftError::APIError(ClientWriteError::ForwardToLeader(forward)) => {
            forward_to_leader_error(&forward)
        }
        RaftError::APIError(ClientWriteError::LogEntryDiscarded(_)) => MembershipError::NoQuorum,
        RaftError::APIError(ClientWriteError::PreconditionFailed(_)) => MembershipError::InProgress,
        RaftError::APIError(ClientWriteError::ChangeMembershipError(error)) => match error {
            ChangeMembershipError::InProgress(_)
            | ChangeMembershipError::UncommittedLeaderLog(_) => MembershipError::InProgress,
            error @ (ChangeMembershipError::EmptyMembership(_)
            | ChangeMembershipError::LearnerNotFound(_)
            | ChangeMembershipError::UnsupportedMembershipTransition(_)
            | ChangeMembershipError::UnprovenReadWriteIntersection(_)
            | ChangeMembershipError::WriteVoterWithoutReceiveLogs(_)
            | ChangeMembershipError::UserDefined(_)
            | ChangeMembershipError::NodeMetadataChanged(_)) => {
                MembershipError::Refused(error.to_string())
            }
        },
    }
}

fn forward_to_leader_error(forward: &ForwardToLeader<TypeConfig>) -> MembershipError {
    match forward.reason {
        openraft::errors::ForwardReason::LeaseExpired => MembershipError::NoQuorum,
        openraft::errors::ForwardReason::NotLeader
        | openraft::errors::ForwardReason::LeadershipTransfer => MembershipError::NotLeader {
            leader: forward.leader_id,
        },
    }
}
