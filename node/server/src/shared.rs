//! The phases of a node, and the state that its listeners share with its lifecycle.

use std::{
    sync::{Arc, atomic::AtomicBool},
    time::{Duration, Instant},
};

use arc_swap::{ArcSwap, ArcSwapOption};
use strongroom_config::{SealSettings, SealStanzas, ServerConfig};
use strongroom_core::{
    RequestLimits,
    ports::{
        BodyStream, InitError, InitRequest, InitResult, JoinError, JoinRequest, SnapshotError,
    },
    restore::{RestoreOptions, SnapshotReport},
};
use strongroom_seal::{
    config::SealConfig,
    hsm::{Hsm, SealHealth},
};
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio_util::sync::CancellationToken;
use zeroize::Zeroizing;

use crate::{
    cluster::{
        candidate::RestoreCandidate,
        snapshot_error::unavailable,
        staging::{RestoreCoordinator, RestoreId},
    },
    handles::HostHandle,
    keys::unseal_attempt::SharedUnsealAttempt,
    restore::{
        key_proof::KeyProver,
        retryable_error,
        upload::{self, ReceivedUpload},
    },
    unsealed_node::UnsealedNode,
};

/// For `seal-status`, and for who would have it join again.
pub(crate) const REMOVED_MESSAGE: &str =
    "this node was removed from the cluster; to rejoin, start it with an empty data directory";

/// For `seal-status`, as long as it is so.
const NO_HSM_WARNING: &str =
    "no HSM protects the keys: the seal key is in the server's configuration (seal \"static\")";

/// For `seal-status`, when the configuration names another seal than the cluster has.
const MIGRATION_NEEDED_WARNING: &str = "the cluster's seal differs from the one in this node's configuration; to migrate, provide the recovery or unseal \
    keys with `operator unseal -migrate`";
const MIGRATION_PENDING_WARNING: &str = "the seal migration starts when every node has the new seal and the leader is authorized to migrate";

/// For `seal-status`, as long as it is so.
const BREAK_GLASS_WARNING: &str = "break_glass is set: if the cluster has a break-glass key, unseal this node with its shares (`operator unseal \
    -migrate`); remove the setting and restart when sys/sealwrap/rewrap reports fully_wrapped";

/// For `seal-status`, before anything has happened.
pub(crate) const STARTING_MESSAGE: &str = "starting";

/// Where the node is in its life.
pub(crate) enum NodePhase {
    /// The data directory has not been read, and its files alone do not tell whether this node is in a cluster: it may be new, or its
    /// init or join was cut off.
    Starting,
    /// No cluster yet; holds why a join does not get on, for `seal-status`.
    Uninitialized { reason: Option<String> },
    /// A cluster takes this node, or can be made of a snapshot here, as soon as operators have given its unseal keys. Nothing of it is on
    /// disk yet.
    Joining { config: SealConfig, reason: String },
    /// Keys are wrapped; holds why they stay so.
    Sealed {
        config: SealConfig,
        reason: String,
        /// An attempt to unseal has failed: nobody knows how long it takes from here on.
        unseal_failed: bool,
    },
    /// Raft runs and the keyring is open.
    Unsealed(Arc<UnsealedNode>),
    /// The cluster has removed this node.
    Removed { config: SealConfig },
}

/// A client's request that the lifecycle carries out.
pub(crate) enum LifecycleRequest {
    /// Makes a new cluster of a snapshot.
    Restore {
        candidate: Box<RestoreCandidate>,
        id: [u8; 16],
        options: RestoreOptions,
        reply: oneshot::Sender<Result<SnapshotReport, SnapshotError>>,
    },
    Init {
        request: InitRequest,
        /// What the root token must be, if that matters.
        root_token: Option<Zeroizing<String>>,
        reply: oneshot::Sender<Result<InitResult, InitError>>,
    },
    Join {
        request: JoinRequest,
        reply: oneshot::Sender<Result<bool, JoinError>>,
    },
}

/// Shared by listeners and lifecycle.
pub(crate) struct SharedNodeState {
    pub(crate) config: Arc<ServerConfig>,
    /// Those of `config`, or what a reload has put in their place.
    pub(crate) seals: watch::Sender<SealStanzas>,
    pub(crate) hsm: Hsm,
    pub(crate) phase: ArcSwap<NodePhase>,
    pub(crate) lifecycle_requests: mpsc::Sender<LifecycleRequest>,
    /// The unseal keys that operators have given so far.
    pub(crate) unseal_attempt: SharedUnsealAttempt,
    /// One restore at a time, whatever the node is.
    pub(crate) restorer: Arc<RestoreCoordinator>,
    /// Names the attempt to make a cluster that this node is at, or has succeeded with.
    pub(crate) init_attempt_id: ArcSwapOption<String>,
    /// Whether this process has joined a cluster, as opposed to having started as a member.
    pub(crate) has_joined: AtomicBool,
    /// Told to stop: still serving, but clients should send nothing new.
    pub(crate) shutting_down: AtomicBool,
    /// Told to stop, or unable to go on.
    pub(crate) stop: CancellationToken,
    /// See [`STARTUP_HOLD_TIMEOUT`].
    pub(crate) started_at: Instant,
    /// Notified when there may be a core that was not there before.
    pub(crate) core_changed: Arc<Notify>,
    /// What all listeners together may have in flight.
    pub(crate) limits: RequestLimits,
}

impl SharedNodeState {
    pub(crate) fn set_phase(&self, phase: NodePhase) {
        self.phase.store(Arc::new(phase));
        self.core_changed.notify_waiters();
    }

    pub(crate) fn unsealed(&self) -> Option<Arc<UnsealedNode>> {
        match &**self.phase.load() {
            NodePhase::Unsealed(running) => Some(Arc::clone(running)),
            NodePhase::Starting
            | NodePhase::Uninitialized { .. }
            | NodePhase::Joining { .. }
            | NodePhase::Sealed { .. }
            | NodePhase::Removed { .. } => None,
        }
    }

    /// The part that features use.
    pub(crate) fn host(&self) -> HostHandle {
        HostHandle {
            config: Arc::clone(&self.config),
            seals: self.seals.clone(),
            hsm: self.hsm.clone(),
        }
    }

    /// For a snapshot that is to become a new cluster.
    pub(crate) fn prover(&self) -> KeyProver {
        KeyProver {
            host: Arc::new(self.host()),
            restorer: Arc::clone(&self.restorer),
            seal_token: self.unsealed().map(|running| running.seal_token.clone()),
        }
    }

    /// Has the lifecycle make a cluster.
    pub(crate) async fn init(
        &self,
        request: InitRequest,
        root_token: Option<Zeroizing<String>>,
    ) -> Result<InitResult, InitError> {
        if !self.may_be_uninitialized() {
            return Err(InitError::AlreadyInitialized);
        }
        let (reply, response) = oneshot::channel();
        let lifecycle_request = LifecycleRequest::Init {
            request,
            root_token,
            reply,
        };
        self.lifecycle_requests
            .try_send(lifecycle_request)
            .map_err(|_| InitError::InProgress)?;
        response
            .await
            .unwrap_or_else(|_| Err(InitError::Failed("the node is shutting down".to_owned())))
    }

    /// Whether it is the lifecycle that says what becomes of an order to make, join or restore a cluster.
    pub(crate) fn may_be_uninitialized(&self) -> bool {
        let phase = self.phase.load();
        matches!(
            &**phase,
            NodePhase::Starting | NodePhase::Uninitialized { .. }
        )
    }

    /// Whether there will be a core in a moment, without anybody's doing.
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
            NodePhase::Unsealed(running) => {
                running.serving.is_rebuilding()
                    || (uptime < STARTUP_HOLD_TIMEOUT
                        && running.serving.unavailable_reason.load().is_none())
            }
            NodePhase::Uninitialized { .. }
            | NodePhase::Joining { .. }
            | NodePhase::Removed { .. } => false,
        }
    }

    /// Whether the cluster is to change to another seal, the one of this node's configuration; and whether operators have agreed here.
    pub(crate) fn migration_state(&self) -> Option<bool> {
        let needs_migration = |config: &SealConfig| self.hsm.is_migration(config);
        let is_pending = match &**self.phase.load() {
            NodePhase::Starting | NodePhase::Uninitialized { .. } | NodePhase::Removed { .. } => {
                false
            }
            NodePhase::Joining { config, .. } | NodePhase::Sealed { config, .. } => {
                needs_migration(config)
            }
            NodePhase::Unsealed(running) => {
                needs_migration(&running.key_store.bundle.load().config)
            }
        };
        is_pending.then(|| self.hsm.is_migration_allowed())
    }

    /// How the seal is that this node needs.
    pub(crate) fn seal_health(&self, phase: &NodePhase) -> SealHealth {
        match phase {
            NodePhase::Starting | NodePhase::Uninitialized { .. } => self.hsm.health(),
            NodePhase::Joining { config, .. }
            | NodePhase::Sealed { config, .. }
            | NodePhase::Removed { config } => self.hsm.health_for(Some(config)),
            NodePhase::Unsealed(running) => running.key_store.seal_health(),
        }
    }

    /// Why the seal key of this unsealed node has failed its proof; `None`: it has not.
    pub(crate) fn proof_failure(&self) -> Option<String> {
        self.unsealed()?.key_store.proof_failure()
    }

    /// Sentences for `seal-status`: what keeps the node from serving, and how the HSM is.
    pub(crate) fn warnings(&self, phase: &NodePhase) -> Vec<String> {
        let mut warnings = Vec::new();
        match phase {
            NodePhase::Starting => warnings.push(STARTING_MESSAGE.to_owned()),
            NodePhase::Uninitialized {
                reason: Some(reason),
            }
            | NodePhase::Joining { reason, .. }
            | NodePhase::Sealed { reason, .. } => {
                warnings.push(reason.clone());
            }
            NodePhase::Removed { .. } => warnings.push(REMOVED_MESSAGE.to_owned()),
            NodePhase::Uninitialized { reason: None } | NodePhase::Unsealed(_) => {}
        }
        if let NodePhase::Unsealed(running) = phase
            && let Some(reason) = running.serving.unavailable_reason.load_full()
        {
            warnings.push(reason.to_string());
        }
        if let NodePhase::Unsealed(running) = phase
            && let Some(core) = running.core()
        {
            warnings.extend(core.storage().barrier().status().warning);
        }
        if let NodePhase::Unsealed(running) = phase {
            let bundle = running.key_store.bundle.load();
            let unavailable_seals = self.hsm.unavailable_seals(&bundle.config).into_iter();
            warnings.extend(unavailable_seals.map(|name| format!("the seal `{name}` is unavailable: new data is not wrapped with it, and keys cannot be \
                rotated")));
        }
        if self
            .seals
            .borrow()
            .iter_named()
            .any(|named| !named.disabled && matches!(named.seal, SealSettings::Static(_)))
        {
            warnings.push(NO_HSM_WARNING.to_owned());
        }
        if let Some((provided, needed)) = self.restorer.unseal_keys.progress() {
            warnings.push(format!(
                "a restore is waiting for the snapshot's unseal keys (`operator unseal`): {provided} of {needed} provided"
            ));
        }
        if self.config.disable_sealwrap {
            warnings.push(
                "disable_sealwrap is set: while this node is the leader, mounts write without seal wrap"
                    .to_owned(),
            );
        }
        match self.migration_state() {
            _ if self.config.break_glass => warnings.push(BREAK_GLASS_WARNING.to_owned()),
            None => {}
            Some(false) => warnings.push(MIGRATION_NEEDED_WARNING.to_owned()),
            Some(true) => warnings.push(MIGRATION_PENDING_WARNING.to_owned()),
        }
        if let Some(reason) = self.proof_failure() {
            warnings.push(format!(
                "the seal key failed its proof, so seal-wrapped writes are refused: {reason}"
            ));
        }
        let health = self.seal_health(phase);
        if !matches!(
            health,
            SealHealth::Ok | SealHealth::Connecting | SealHealth::Locked
        ) {
            warnings.push(format!("HSM: {health}"));
        }
        warnings
    }
}

/// A node that has just started, and is about to serve, has requests wait so long after its start at most: a load balancer that
/// has not noticed its absence sends it some. Whoever allows less time has given up by then.
const STARTUP_HOLD_TIMEOUT: Duration = Duration::from_secs(15);
/// The same while something has gone wrong that may pass in a moment: an HSM that still counts the sessions of the process
/// before, for one.
const DEGRADED_HOLD_TIMEOUT: Duration = Duration::from_secs(3);

/// The same for a cluster that there is only a snapshot of.
pub(crate) const SNAPSHOT_NEEDS_UNSEAL_KEYS: &str = "the snapshot is from a cluster with a Shamir seal: provide a threshold of that cluster's unseal \
    keys to this node (`operator unseal`), and restore the snapshot again; nothing was restored";

/// For who comes too late to make a cluster here.
pub(crate) const ALREADY_IN_CLUSTER: &str =
    "the node has joined a cluster or has been initialized in the meantime";

/// Has the lifecycle make a new cluster of a snapshot, on a node that is in none.
pub(crate) async fn create_cluster_from_snapshot(
    shared: &SharedNodeState,
    upload: BodyStream,
    options: RestoreOptions,
) -> Result<SnapshotReport, SnapshotError> {
    let permit = shared.restorer.try_acquire(options.verify_only)?;
    let options = RestoreOptions {
        creates_cluster: true,
        ..options
    };
    match Box::pin(upload::receive(&shared.prover(), upload, options)).await? {
        ReceivedUpload::Ready(candidate) => {
            send_restore_request(shared, candidate, permit.id, options).await
        }
        ReceivedUpload::NeedsUnsealKeys(base) => {
            // A verification makes the node ask for the unseal keys.
            let options = RestoreOptions {
                verify_only: true,
                ..options
            };
            send_restore_request(shared, base, permit.id, options).await?;
            Err(retryable_error("the node was unlocked during the upload"))
        }
    }
}

async fn send_restore_request(
    shared: &SharedNodeState,
    candidate: Box<RestoreCandidate>,
    id: RestoreId,
    options: RestoreOptions,
) -> Result<SnapshotReport, SnapshotError> {
    let (reply, response) = oneshot::channel();
    let lifecycle_request = LifecycleRequest::Restore {
        candidate,
        id,
        options,
        reply,
    };
    shared
        .lifecycle_requests
        .try_send(lifecycle_request)
        .map_err(|_| unavailable("an initialization or a join is in progress".to_owned()))?;
    response
        .await
        .unwrap_or_else(|_| Err(unavailable("the node is shutting down".to_owned())))
}
