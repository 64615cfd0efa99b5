//! The state that a node's listeners share with its lifecycle.

mod conditions;
mod phase;
mod requests;

use std::{
    sync::{Arc, atomic::AtomicBool},
    time::{Duration, Instant},
};

use arc_swap::{ArcSwap, ArcSwapOption};
use strongroom_base::clock;
use strongroom_config::{SealStanzas, ServerConfig};
use strongroom_core::{
    RequestLimits,
    audit::NodeAuditConfig,
    evidence::{AuditChains, SystemEventQueue},
};
use strongroom_seal::{
    config::{SealConfig, SealKey},
    hsm::{Hsm, SealHealth},
};
use tokio::sync::{Notify, mpsc, watch};
use tokio_util::sync::CancellationToken;

pub(crate) use self::{
    conditions::{REMOVED_MESSAGE, STARTING_MESSAGE},
    phase::{JoinSource, NodePhase},
    requests::{
        ALREADY_IN_CLUSTER, InitReply, LifecycleRequest, SelfInitTrigger,
        create_cluster_from_snapshot,
    },
};
use crate::{
    cluster::staging::RestoreCoordinator,
    handles::HostHandle,
    keys::{
        unseal_attempt::SharedUnsealAttempt,
        usage::{SealKeyEncryptions, SealKeyUsage},
    },
    net::listener_tls::ReloadableTls,
    process::options::shared_limits,
    restore::key_proof::KeyProver,
    unsealed_node::UnsealedNode,
};

/// A migration to the seal in this node's configuration that has not happened yet.
pub(crate) enum PendingMigration {
    /// Operators have not authorized it on this node.
    NeedsAuthorization,
    Authorized,
}

/// The state that the listeners share with the lifecycle task.
pub(crate) struct SharedNodeState {
    pub(crate) config: Arc<ServerConfig>,
    /// The `seal` stanzas of `config`, or those of the latest reload.
    pub(crate) seals: watch::Sender<SealStanzas>,
    /// The audit settings of `config`, or those of the latest reload.
    pub(crate) audit: watch::Sender<NodeAuditConfig>,
    /// How far this node's audit devices have written.
    pub(crate) audit_chains: Arc<AuditChains>,
    /// The events that wait for their system records.
    pub(crate) system_events: Arc<SystemEventQueue>,
    pub(crate) hsm: Hsm,
    pub(crate) seal_key_usage: Arc<SealKeyUsage>,
    pub(crate) phase: ArcSwap<NodePhase>,
    pub(crate) lifecycle_requests: mpsc::Sender<LifecycleRequest>,
    /// The unseal keys that operators have provided so far.
    pub(crate) unseal_attempt: SharedUnsealAttempt,
    /// Allows only one restore and one snapshot verification at a time, in any phase.
    pub(crate) restore_coordinator: Arc<RestoreCoordinator>,
    /// Identifies this node's attempt to initialize a cluster, while it runs and after it has
    /// succeeded.
    pub(crate) init_attempt_id: ArcSwapOption<String>,
    /// The fallbacks and weaknesses of the seal key with which this process initialized a cluster.
    pub(crate) init_warnings: ArcSwapOption<Vec<String>>,
    /// The certificates of the TCP listeners, once those have started.
    pub(crate) listener_tls: std::sync::OnceLock<Vec<Arc<ReloadableTls>>>,
    /// Why the `initialize` blocks have not created a cluster, for `sys/seal-status`.
    pub(crate) self_init_status: ArcSwapOption<String>,
    /// Whether this is the state of an unfinished self-initialization, which no listener uses.
    pub(crate) is_private: bool,
    /// Whether this process has joined a cluster, as opposed to having started as a member.
    pub(crate) has_joined: AtomicBool,
    /// Whether a `retry_join` target has offered this process a cluster to join.
    pub(crate) has_found_cluster: AtomicBool,
    /// When `sys/health` was last requested, or else when the node started.
    pub(crate) health_checked_at: ArcSwap<Instant>,
    /// Why this node has no leader, for `sys/seal-status`.
    pub(crate) leaderless_warning: ArcSwapOption<String>,
    /// Cancelled by a signal, or with `stop`. Until `stop`, the node still serves, but fails its
    /// health check, so that clients go elsewhere.
    pub(crate) stop_requested: CancellationToken,
    /// Cancelled when the cluster is prepared for a requested stop, or the node cannot continue.
    pub(crate) stop: CancellationToken,
    /// See [`STARTUP_HOLD_TIMEOUT`].
    pub(crate) started_at: Instant,
    /// Notified when a new core may be available.
    pub(crate) core_changed: Arc<Notify>,
    /// The limits on requests in flight, across all listeners.
    pub(crate) limits: RequestLimits,
}

impl SharedNodeState {
    pub(crate) fn new(
        config: &Arc<ServerConfig>,
        hsm: Hsm,
        lifecycle_requests: mpsc::Sender<LifecycleRequest>,
        stop: &CancellationToken,
    ) -> Self {
        let node_id = &config.storage.node_id;
        Self {
            config: Arc::clone(config),
            seals: watch::Sender::new(config.seals()),
            audit: watch::Sender::new(config.audit.clone()),
            audit_chains: Arc::new(AuditChains::new(node_id, clock::now_ms)),
            system_events: Arc::new(SystemEventQueue::new(node_id, clock::now_ms)),
            hsm,
            seal_key_usage: Arc::default(),
            phase: ArcSwap::from_pointee(NodePhase::Starting),
            lifecycle_requests,
            restore_coordinator: Arc::default(),
            unseal_attempt: SharedUnsealAttempt::default(),
            init_attempt_id: ArcSwapOption::empty(),
            init_warnings: ArcSwapOption::empty(),
            listener_tls: std::sync::OnceLock::new(),
            self_init_status: ArcSwapOption::empty(),
            is_private: false,
            has_joined: AtomicBool::new(false),
            has_found_cluster: AtomicBool::new(false),
            health_checked_at: ArcSwap::from_pointee(Instant::now()),
            leaderless_warning: ArcSwapOption::empty(),
            stop_requested: stop.child_token(),
            stop: stop.clone(),
            started_at: Instant::now(),
            core_changed: Arc::default(),
            limits: shared_limits(config),
        }
    }

    pub(crate) fn set_phase(&self, phase: NodePhase) {
        self.phase.store(Arc::new(phase));
        self.core_changed.notify_waiters();
    }

    pub(crate) fn unsealed(&self) -> Option<Arc<UnsealedNode>> {
        match &**self.phase.load() {
            NodePhase::Unsealed(unsealed) => Some(Arc::clone(unsealed)),
            NodePhase::Starting
            | NodePhase::Uninitialized { .. }
            | NodePhase::Joining { .. }
            | NodePhase::Sealed { .. }
            | NodePhase::Removed { .. } => None,
        }
    }

    /// Returns the configuration and the seals, which is all that most modules need of this state.
    pub(crate) fn host(&self) -> HostHandle {
        HostHandle {
            config: Arc::clone(&self.config),
            seals: self.seals.clone(),
            audit: self.audit.clone(),
            audit_chains: Arc::clone(&self.audit_chains),
            system_events: Arc::clone(&self.system_events),
            hsm: self.hsm.clone(),
        }
    }

    /// Returns the handles with which this node proves that it can decrypt a snapshot from which it
    /// will create a cluster.
    pub(crate) fn prover(&self) -> KeyProver {
        KeyProver {
            host: Arc::new(self.host()),
            restore_coordinator: Arc::clone(&self.restore_coordinator),
            cancelled_on_seal: self
                .unsealed()
                .map(|unsealed| unsealed.cancelled_on_seal.clone()),
        }
    }

    /// Whether the node may be in no cluster, so that the lifecycle task must decide on an init,
    /// join or restore request.
    pub(crate) fn may_be_uninitialized(&self) -> bool {
        let phase = self.phase.load();
        matches!(
            &**phase,
            NodePhase::Starting | NodePhase::Uninitialized { .. }
        )
    }

    /// Whether a core is expected shortly without an operator's action, so that requests should
    /// wait for it.
    pub(crate) fn expects_core_soon(&self) -> bool {
        if self.stop.is_cancelled() {
            return false;
        }

        let uptime = self.started_at.elapsed();
        match &**self.phase.load() {
            NodePhase::Starting => uptime < STARTUP_HOLD_TIMEOUT,
            NodePhase::Sealed {
                config,
                unseal_failed,
                ..
            } => match self.hsm.health_for(Some(config)) {
                SealHealth::Connecting | SealHealth::Ok if !unseal_failed => {
                    uptime < STARTUP_HOLD_TIMEOUT
                }
                SealHealth::Connecting | SealHealth::Ok | SealHealth::Down { .. } => {
                    uptime < DEGRADED_HOLD_TIMEOUT
                }
                SealHealth::Locked
                | SealHealth::PinRefused { .. }
                | SealHealth::Misconfigured { .. }
                | SealHealth::Stuck => false,
            },
            NodePhase::Unsealed(unsealed) => {
                unsealed.serving.is_rebuilding()
                    || (uptime < STARTUP_HOLD_TIMEOUT
                        && unsealed.serving.unavailable_reason.load().is_none())
            }
            NodePhase::Uninitialized { .. }
            | NodePhase::Joining { .. }
            | NodePhase::Removed { .. } => false,
        }
    }

    /// Returns `Some` if the cluster must migrate to the seal in this node's configuration.
    pub(crate) fn migration_state(&self) -> Option<PendingMigration> {
        let needs_migration = |config: &SealConfig| self.hsm.is_migration(config);
        let is_pending = match &**self.phase.load() {
            NodePhase::Starting | NodePhase::Uninitialized { .. } | NodePhase::Removed { .. } => {
                false
            }
            NodePhase::Joining { config, .. } | NodePhase::Sealed { config, .. } => {
                needs_migration(config)
            }
            NodePhase::Unsealed(unsealed) => {
                needs_migration(&unsealed.key_store.bundle.load().config)
            }
        };
        if !is_pending {
            None
        } else if self.hsm.is_migration_allowed() {
            Some(PendingMigration::Authorized)
        } else {
            Some(PendingMigration::NeedsAuthorization)
        }
    }

    /// The health of the seal that this node needs in `phase`.
    pub(crate) fn seal_health(&self, phase: &NodePhase) -> SealHealth {
        match phase {
            NodePhase::Starting | NodePhase::Uninitialized { .. } => self.hsm.health(),
            NodePhase::Joining { config, .. }
            | NodePhase::Sealed { config, .. }
            | NodePhase::Removed { config } => self.hsm.health_for(Some(config)),
            NodePhase::Unsealed(unsealed) => unsealed.key_store.seal_health(),
        }
    }

    /// The cluster's encryptions with `part`, or `None` if it is not an AES-GCM key or the count is
    /// unknown.
    pub(crate) fn seal_key_encryptions(&self, part: &SealKey) -> Option<SealKeyEncryptions> {
        let bundle = self.unsealed()?.key_store.bundle.load_full();
        self.seal_key_usage.encryptions(&bundle.config, part)
    }
}

/// How long after startup requests may be held for a node that is about to serve. A load balancer
/// that has not noticed the restart still sends requests. A client with a shorter timeout gives up
/// before the hold ends.
const STARTUP_HOLD_TIMEOUT: Duration = Duration::from_secs(15);
/// Replaces [`STARTUP_HOLD_TIMEOUT`] during a failure that may be brief, such as an HSM whose
/// session limit is still used up by the previous process.
const DEGRADED_HOLD_TIMEOUT: Duration = Duration::from_secs(3);
