//! An unsealed node: its handles, and the state of each of its subsystems (backup, restore,
//! rotation, DR replication, tasks). The subsystems do not depend on this type.
//!
//! The `join_gate` issues and verifies the challenges of joining nodes. The *prover* checks that
//! this node could decrypt a snapshot, and the *reporter* asks the members which seal keys they
//! have.

use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwapOption;
use strongroom_core::core::Core;
use strongroom_raft::{Raft, WritePause};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

use crate::{
    backup::{
        continuous::{
            needs::RetainedChains,
            state::{ContinuousBackup, Flush},
        },
        directories::BackupDirectories,
        retained::Retained,
        save,
        scheduled::ScheduleMonitor,
        state::Snapshots,
    },
    cluster::{join_gate::JoinGate, staging::RestoreCoordinator},
    handles::{HostHandle, KeyStore, NodeClusterHandle, ServingHandle},
    log_hold::LogHold,
    replication::shared::{links::Links, state::Replication},
    restore::{key_proof::KeyProver, state::RestoreContext},
    rotation::{
        key_report::{BasicReportCache, KeyReporter},
        key_status::removal_advice,
        state::SealKeyRotation,
    },
    tasks::{
        health_comparison::HealthComparison, plugin_failover::PluginAvailability,
        readiness::Readiness, seal_failover::SealFailoverState, unseal_trial::LastUnsealTrial,
        usage_metrics::LeaderUsageCounts,
    },
};

/// The state that exists only while the node is unsealed.
pub(crate) struct UnsealedNode {
    pub(crate) raft: Raft,
    pub(crate) cluster: Arc<NodeClusterHandle>,
    pub(crate) key_store: Arc<KeyStore>,
    pub(crate) serving: Arc<ServingHandle>,
    pub(crate) schedules: Arc<ScheduleMonitor>,
    pub(crate) snapshots: Arc<Snapshots>,
    pub(crate) backup: Arc<ContinuousBackup>,
    pub(crate) backup_directories: Arc<BackupDirectories>,
    pub(crate) restore_context: Arc<RestoreContext>,
    pub(crate) key_reporter: Arc<KeyReporter>,
    pub(crate) seal_key_rotation: Arc<SealKeyRotation>,
    pub(crate) replication: Arc<Replication>,
    pub(crate) seal_failover: Arc<SealFailoverState>,
    pub(crate) health_comparison: Arc<HealthComparison>,
    pub(crate) plugins: Arc<PluginAvailability>,
    pub(crate) unseal_trial: Arc<LastUnsealTrial>,
    pub(crate) usage_counts: Arc<LeaderUsageCounts>,
    pub(crate) readiness: Arc<Readiness>,
    pub(crate) join_gate: JoinGate,
    /// Set when this node's stop ends the quorum, so that no write follows the final flush.
    pub(crate) final_write_pause: OnceLock<WritePause>,
    /// Cancelled to seal this node. It then waits for unseal keys or, with auto-unseal, for a
    /// restart.
    pub(crate) cancelled_on_seal: CancellationToken,
}

impl UnsealedNode {
    /// Names the members that have left or, on the leader, are unreachable, while a rotation of the
    /// cluster CA waits for them.
    pub(crate) fn stalled_ca_rotation_warning(&self) -> Option<String> {
        if !self.key_store.tls_identity.ca_state().is_rotating {
            return None;
        }
        let autopilot = self.raft.autopilot();
        let servers = autopilot.map(|it| it.servers).unwrap_or_default();
        let is_dead = |id| servers.iter().any(|it| it.raft_id == id && !it.alive);
        let mut absent = self.raft.all_members();
        absent.retain(|member| self.raft.has_left(member.raft_id) || is_dead(member.raft_id));
        let names: Vec<_> = absent.iter().map(|it| it.info.name.as_str()).collect();
        let advice: Vec<_> = names.iter().map(|name| removal_advice(name)).collect();
        (!names.is_empty()).then(|| {
            format!(
                "the rotation of the cluster CA is waiting until these nodes return or are removed: {}; {}",
                names.join(", "),
                advice.join("; ")
            )
        })
    }

    /// Gives each subsystem the handles that it uses. Starts no task.
    pub(crate) fn new(
        host: &Arc<HostHandle>,
        cluster: NodeClusterHandle,
        key_store: KeyStore,
        restore_coordinator: &Arc<RestoreCoordinator>,
        readiness: Readiness,
    ) -> Self {
        let cluster = Arc::new(cluster);
        let key_store = Arc::new(key_store);
        let serving = Arc::new(ServingHandle::new(cluster.raft.clone()));
        let log_hold = Arc::new(LogHold::default());

        let snapshots = Arc::new(Snapshots {
            host: Arc::clone(host),
            cluster: Arc::clone(&cluster),
            key_store: Arc::clone(&key_store),
            serving: Arc::clone(&serving),
            slots: Arc::new(Semaphore::new(save::AT_ONCE)),
            retained: Retained::default(),
        });
        let backup = Arc::new(ContinuousBackup {
            needs_inventory: false.into(),
            host: Arc::clone(host),
            cluster: Arc::clone(&cluster),
            serving: Arc::clone(&serving),
            snapshots: Arc::clone(&snapshots),
            log_hold: Arc::clone(&log_hold),
            flush: Flush::default(),
            health: ArcSwapOption::empty(),
            inventory: ArcSwapOption::empty(),
        });

        let cancelled_on_seal = CancellationToken::new();
        let restore_context = Arc::new(RestoreContext {
            cluster: Arc::clone(&cluster),
            key_store: Arc::clone(&key_store),
            serving: Arc::clone(&serving),
            backup: Arc::clone(&backup),
            prover: KeyProver {
                host: Arc::clone(host),
                restore_coordinator: Arc::clone(restore_coordinator),
                cancelled_on_seal: Some(cancelled_on_seal.clone()),
            },
        });

        let reporter = Arc::new(KeyReporter {
            host: Arc::clone(host),
            cluster: Arc::clone(&cluster),
            key_store: Arc::clone(&key_store),
            serving: Arc::clone(&serving),
            restore_coordinator: Arc::clone(restore_coordinator),
            snapshots: Arc::clone(&snapshots),
            chains: RetainedChains::default(),
            basic_reports: BasicReportCache::default(),
        });
        let seal_key_rotation = Arc::new(SealKeyRotation {
            host: Arc::clone(host),
            cluster: Arc::clone(&cluster),
            key_store: Arc::clone(&key_store),
            serving: Arc::clone(&serving),
            reporter: Arc::clone(&reporter),
            wakeup: Arc::default(),
            blocked_reason: ArcSwapOption::empty(),
            last_prepared: ArcSwapOption::empty(),
            failed_generation: ArcSwapOption::empty(),
        });

        let replication = Arc::new(Replication {
            host: Arc::clone(host),
            cluster: Arc::clone(&cluster),
            key_store: Arc::clone(&key_store),
            serving: Arc::clone(&serving),
            restorer: Arc::clone(restore_coordinator),
            snapshots: Arc::clone(&snapshots),
            backup: Arc::clone(&backup),
            log_hold,
            links: Links::default(),
        });

        Self {
            raft: cluster.raft.clone(),
            plugins: Arc::new(PluginAvailability::new(
                Arc::clone(&cluster),
                Arc::clone(&serving),
            )),
            cluster,
            key_store,
            serving,
            schedules: ScheduleMonitor::new(Arc::clone(&snapshots)),
            backup_directories: BackupDirectories::new(Arc::clone(&snapshots)),
            snapshots,
            backup,
            restore_context,
            key_reporter: reporter,
            seal_key_rotation,
            replication,
            seal_failover: Arc::new(SealFailoverState::new()),
            health_comparison: Arc::default(),
            unseal_trial: Arc::default(),
            usage_counts: Arc::default(),
            readiness: Arc::new(readiness),
            join_gate: JoinGate::default(),
            final_write_pause: OnceLock::new(),
            cancelled_on_seal,
        }
    }

    /// See [`ServingHandle::core`].
    pub(crate) fn core(&self) -> Option<Arc<Core>> {
        self.serving.core()
    }
}
