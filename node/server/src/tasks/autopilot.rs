//! Leadership, membership and autopilot: converts between the API's types and Raft's.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use strongroom_base::{clock, errors::format_chain};
use strongroom_core::{
    autopilot::AutopilotConfig,
    ports::{AutopilotServer, AutopilotState, AutopilotUpgrade, ClusterError, PeerChange},
};
use strongroom_kit::time::UnixMillis;
use strongroom_raft::{
    AutopilotStatus, MembershipError, NextLeader, PeerInfo, Raft, RaftAutopilotSettings, RaftId,
    ServerHealth, TransferError,
};

use crate::{
    failure_log::FailureLog,
    handles::{NodeClusterHandle, ServingHandle},
};

/// How often the leader reloads the stored autopilot configuration.
const CONFIG_POLL_INTERVAL: Duration = Duration::from_secs(10);

/// Handles `sys/step-down`.
pub(crate) async fn step_down(
    raft: &Raft,
    to: Option<String>,
    deadline: Instant,
) -> Result<(), ClusterError> {
    let _timing = super::usage_metrics::STEP_DOWN_TIMER.start();
    let next = to.map_or(NextLeader::Best, NextLeader::Named);
    raft.transfer_leader(next, deadline)
        .await
        .map_err(transfer_error)
}

/// Handles `sys/storage/raft/remove-peer`, `promote` and `demote`. If the change targets the
/// leader, it transfers leadership and returns `NotLeader`.
pub(crate) async fn change_peer(
    raft: &Raft,
    change: PeerChange,
    name: &str,
    deadline: Instant,
) -> Result<(), ClusterError> {
    let changed = match change {
        PeerChange::Remove => raft.remove_node(name).await,
        PeerChange::Promote => raft.set_non_voter(name, false).await,
        PeerChange::Demote => raft.set_non_voter(name, true).await,
    };
    match changed {
        Ok(()) => Ok(()),
        Err(MembershipError::IsLeader) => {
            tracing::info!(
                ?change,
                "the membership change targets the leader; transferring leadership first"
            );
            raft.transfer_leader(NextLeader::Best, deadline)
                .await
                .map_err(transfer_error)?;
            Err(ClusterError::NotLeader)
        }
        Err(error) => Err(membership_error(error)),
    }
}

fn transfer_error(error: TransferError) -> ClusterError {
    match error {
        TransferError::NotLeader => ClusterError::NotLeader,
        error @ (TransferError::NoTarget
        | TransferError::Unknown(_)
        | TransferError::LeadsAlready(_)
        | TransferError::NotVoter(_)
        | TransferError::Ineligible(_)
        | TransferError::Silent(_)
        | TransferError::Stopping(_)
        | TransferError::Damaged(_)
        | TransferError::Behind { .. }) => ClusterError::Refused(error.to_string()),
        error @ (TransferError::TimedOut | TransferError::Another { .. }) => {
            ClusterError::Unavailable(error.to_string())
        }
        error @ TransferError::Fatal(_) => ClusterError::Failed(format_chain(&error)),
    }
}

fn membership_error(error: MembershipError) -> ClusterError {
    match error {
        MembershipError::NotLeader { .. } | MembershipError::IsLeader => ClusterError::NotLeader,
        error @ (MembershipError::InProgress | MembershipError::NoQuorum) => {
            ClusterError::Unavailable(error.to_string())
        }
        error @ (MembershipError::NotMember(_)
        | MembershipError::Unknown(_)
        | MembershipError::Quorum(_)
        | MembershipError::Refused(_)) => ClusterError::Refused(error.to_string()),
        error @ MembershipError::Fatal(_) => ClusterError::Failed(format_chain(&error)),
    }
}

/// Converts the API's autopilot configuration to Raft's.
pub(crate) fn to_raft_settings(config: &AutopilotConfig) -> RaftAutopilotSettings {
    RaftAutopilotSettings {
        cleanup_dead_servers: config.cleanup_dead_servers,
        dead_server_last_contact_threshold: Duration::from_secs(
            config.dead_server_last_contact_threshold,
        ),
        last_contact_threshold: Duration::from_secs(config.last_contact_threshold),
        max_trailing_logs: config.max_trailing_logs,
        min_quorum: config.min_quorum,
        server_stabilization_time: Duration::from_secs(config.server_stabilization_time),
        disable_upgrade_migration: config.disable_upgrade_migration,
    }
}

/// Applies the stored autopilot configuration while this node leads. Once another node leads,
/// cancels this node's attempts to rekey or to generate a root token, and zeroizes their shares.
pub(crate) async fn follow_leadership(
    cluster: Arc<NodeClusterHandle>,
    serving: Arc<ServingHandle>,
) {
    let mut role = cluster.raft.watch();
    let mut failure_log = FailureLog::default();
    loop {
        let current_role = *role.borrow_and_update();
        let has_other_leader = current_role
            .leader
            .is_some_and(|leader| RaftId(leader) != cluster.raft_id);
        if has_other_leader && let Some(core) = serving.core() {
            core.attempts().cancel_all().await;
        }

        if current_role.is_ready_leader
            && let Some(core) = serving.core()
        {
            let loaded = AutopilotConfig::load(core.storage()).await;
            let applied =
                loaded.map(|(config, _)| cluster.raft.set_autopilot(to_raft_settings(&config)));
            let failure = applied.err().map(|error| format_chain(&error));
            if let Some(reason) = failure_log.failure_to_report(failure) {
                tracing::error!("autopilot continues without its configuration: {reason}");
            }
        }

        // A timeout only triggers the next check.
        if let Ok(Err(_stopped)) = tokio::time::timeout(CONFIG_POLL_INTERVAL, role.changed()).await
        {
            return;
        }
    }
}

/// The version that autopilot uses for a member: its `upgrade_version` if set, otherwise the
/// version of its binary.
pub(crate) fn upgrade_version(info: &PeerInfo) -> String {
    if info.upgrade_version.is_empty() {
        info.version.clone()
    } else {
        info.upgrade_version.clone()
    }
}

/// Converts the leader's autopilot status for the API.
pub(crate) fn to_api_state(status: AutopilotStatus, now: UnixMillis) -> AutopilotState {
    let names = |ids: &[u64]| -> Vec<String> {
        let name_of = |id: &u64| {
            let server = status.servers.iter().find(|server| server.raft_id == *id);
            server.map(|server| server.info.name.clone())
        };
        ids.iter().filter_map(name_of).collect()
    };
    let upgrade = &status.upgrade;
    AutopilotState {
        upgrade: AutopilotUpgrade {
            status: upgrade.status.to_owned(),
            target_version: upgrade.target_version.clone(),
            target_voters: names(&upgrade.target_voters),
            target_non_voters: names(&upgrade.target_non_voters),
            other_voters: names(&upgrade.other_voters),
            other_non_voters: names(&upgrade.other_non_voters),
        },
        servers: status
            .servers
            .iter()
            .map(|health| to_api_server(health, now))
            .collect(),
        failure_tolerance: status.failure_tolerance,
    }
}

fn to_api_server(server: &ServerHealth, now: UnixMillis) -> AutopilotServer {
    AutopilotServer {
        name: server.info.name.clone(),
        cluster_addr: server.info.cluster_addr.clone(),
        version: server.info.version.clone(),
        upgrade_version: upgrade_version(&server.info),
        redundancy_zone: server.info.redundancy_zone.clone(),
        alive: server.alive,
        healthy: server.healthy,
        leader: server.leader,
        voter: server.voter,
        non_voter: server.info.non_voter,
        last_contact: server.last_contact,
        last_term: server.last_term,
        last_index: server.last_index,
        stable_since: clock::rfc3339((now - server.stable_for).0),
    }
}
