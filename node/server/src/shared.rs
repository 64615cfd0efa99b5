//! The phases of a node, and the state that its listeners share with its lifecycle.

use std::{
    sync::{Arc, atomic::AtomicBool},
    time::{Duration, Instant},
};

use arc_swap::{ArcSwap, ArcSwapOption};
use strongroom_config::{Config, Seal, Seals};
use strongroom_core::{
    Limits,
    ports::{InitError, InitRequest, InitResult, JoinError, JoinRequest, SnapshotError, Stream},
    restore::{RestoreOptions, SnapshotReport},
};
use strongroom_seal::{
    config::SealConfig,
    hsm::{Health, Hsm},
};
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio_util::sync::CancellationToken;
use zeroize::Zeroizing;

use crate::{
    cluster::{
        candidate::Candidate,
        snapshot_error::unavailable,
        staging::{Id, Restorer},
    },
    handles::Host,
    keys::attempt::Unsealing,
    restore::{
        changed,
        key_proof::Prover,
        upload::{self, Received},
    },
    running::Running,
};

/// For `seal-status`, and for who would have it join again.
pub(crate) const REMOVED: &str =
    "this node was removed from the cluster; to rejoin, start it with an empty data directory";

/// For `seal-status`, as long as it is so.
const NO_HSM: &str =
    "no HSM protects the keys: the seal key is in the server's configuration (seal \"static\")";

/// For `seal-status`, when the configuration names another seal than the cluster has.
const MIGRATION: &str = "the cluster's seal differs from the one in this node's configuration; to migrate, provide the recovery or unseal \
    keys with `operator unseal -migrate`";
const MIGRATES: &str = "the seal migration starts when every node has the new seal and the leader is authorized to migrate";

/// For `seal-status`, as long as it is so.
const BREAK_GLASS: &str = "break_glass is set: if the cluster has a break-glass key, unseal this node with its shares (`operator unseal \
    -migrate`); remove the setting and restart when sys/sealwrap/rewrap reports fully_wrapped";

/// For `seal-status`, before anything has happened.
pub(crate) const STARTING: &str = "starting";

/// Where the node is in its life.
pub(crate) enum Phase {
    /// The data directory has not been read, and its files alone do not tell whether this node is in a cluster: it may be new, or its
    /// init or join was cut off.
    Starting,
    /// No cluster yet; holds why a join does not get on, for `seal-status`.
    Uninitialized { why: Option<String> },
    /// A cluster takes this node, or can be made of a snapshot here, as soon as operators have given its unseal keys. Nothing of it is on
    /// disk yet.
    Joining { config: SealConfig, why: String },
    /// Keys are wrapped; holds why they stay so.
    Sealed {
        config: SealConfig,
        why: String,
        /// An attempt to unseal has failed: nobody knows how long it takes from here on.
        failed: bool,
    },
    /// Raft runs and the keyring is open.
    Unsealed(Arc<Running>),
    /// The cluster has removed this node.
    Removed { config: SealConfig },
}

/// A client's request that the lifecycle carries out.
pub(crate) enum Order {
    /// Makes a new cluster of a snapshot.
    Restore {
        candidate: Box<Candidate>,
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
pub(crate) struct Shared {
    pub(crate) config: Arc<Config>,
    /// Those of `config`, or what a reload has put in their place.
    pub(crate) seals: watch::Sender<Seals>,
    pub(crate) hsm: Hsm,
    pub(crate) phase: ArcSwap<Phase>,
    pub(crate) orders: mpsc::Sender<Order>,
    /// The unseal keys that operators have given so far.
    pub(crate) unsealing: Unsealing,
    /// One restore at a time, whatever the node is.
    pub(crate) restorer: Arc<Restorer>,
    /// Names the attempt to make a cluster that this node is at, or has succeeded with.
    pub(crate) founding: ArcSwapOption<String>,
    /// Whether this process has joined a cluster, as opposed to having started as a member.
    pub(crate) has_joined: AtomicBool,
    /// Told to stop: still serving, but clients should send nothing new.
    pub(crate) leaving: AtomicBool,
    /// Told to stop, or unable to go on.
    pub(crate) stop: CancellationToken,
    /// See [`HELD_AT_START`].
    pub(crate) started: Instant,
    /// Notified when there may be a core that was not there before.
    pub(crate) changed: Arc<Notify>,
    /// What all listeners together may have in flight.
    pub(crate) limits: Limits,
}

impl Shared {
    pub(crate) fn set_phase(&self, phase: Phase) {
        self.phase.store(Arc::new(phase));
        self.changed.notify_waiters();
    }

    pub(crate) fn running(&self) -> Option<Arc<Running>> {
        match &**self.phase.load() {
            Phase::Unsealed(running) => Some(Arc::clone(running)),
            Phase::Starting
            | Phase::Uninitialized { .. }
            | Phase::Joining { .. }
            | Phase::Sealed { .. }
            | Phase::Removed { .. } => None,
        }
    }

    /// The part that features use.
    pub(crate) fn host(&self) -> Host {
        Host {
            config: Arc::clone(&self.config),
            seals: self.seals.clone(),
            hsm: self.hsm.clone(),
        }
    }

    /// For a snapshot that is to become a new cluster.
    pub(crate) fn prover(&self) -> Prover {
        Prover {
            host: Arc::new(self.host()),
            restorer: Arc::clone(&self.restorer),
            sealed: self.running().map(|running| running.seal.clone()),
        }
    }

    /// Has the lifecycle make a cluster.
    pub(crate) async fn init(
        &self,
        request: InitRequest,
        root_token: Option<Zeroizing<String>>,
    ) -> Result<InitResult, InitError> {
        if !self.may_be_empty() {
            return Err(InitError::AlreadyInitialized);
        }
        let (reply, answer) = oneshot::channel();
        let order = Order::Init {
            request,
            root_token,
            reply,
        };
        self.orders
            .try_send(order)
            .map_err(|_| InitError::InProgress)?;
        answer
            .await
            .unwrap_or_else(|_| Err(InitError::Failed("the node is shutting down".to_owned())))
    }

    /// Whether it is the lifecycle that says what becomes of an order to make, join or restore a cluster.
    pub(crate) fn may_be_empty(&self) -> bool {
        let phase = self.phase.load();
        matches!(&**phase, Phase::Starting | Phase::Uninitialized { .. })
    }

    /// Whether there will be a core in a moment, without anybody's doing.
    pub(crate) fn core_is_coming(&self) -> bool {
        if self.stop.is_cancelled() {
            return false;
        }
        let age = self.started.elapsed();
        match &**self.phase.load() {
            Phase::Starting => age < HELD_AT_START,
            Phase::Sealed { config, failed, .. } => match self.hsm.health_for(Some(config)) {
                Health::Connecting | Health::Ok if !failed => age < HELD_AT_START,
                Health::Connecting | Health::Ok | Health::Down { .. } => age < HELD_IN_TROUBLE,
                Health::Locked
                | Health::PinRefused { .. }
                | Health::Misconfigured { .. }
                | Health::Stuck => false,
            },
            Phase::Unsealed(running) => {
                running.serving.is_between()
                    || (age < HELD_AT_START && running.serving.trouble.load().is_none())
            }
            Phase::Uninitialized { .. } | Phase::Joining { .. } | Phase::Removed { .. } => false,
        }
    }

    /// Whether the cluster is to change to another seal, the one of this node's configuration; and whether operators have agreed here.
    pub(crate) fn is_migrating(&self) -> Option<bool> {
        let moves = |config: &SealConfig| self.hsm.moves(config);
        let is_pending = match &**self.phase.load() {
            Phase::Starting | Phase::Uninitialized { .. } | Phase::Removed { .. } => false,
            Phase::Joining { config, .. } | Phase::Sealed { config, .. } => moves(config),
            Phase::Unsealed(running) => moves(&running.key_store.bundle.load().config),
        };
        is_pending.then(|| self.hsm.may_move())
    }

    /// How the seal is that this node needs.
    pub(crate) fn seal_health(&self, phase: &Phase) -> Health {
        match phase {
            Phase::Starting | Phase::Uninitialized { .. } => self.hsm.health(),
            Phase::Joining { config, .. }
            | Phase::Sealed { config, .. }
            | Phase::Removed { config } => self.hsm.health_for(Some(config)),
            Phase::Unsealed(running) => running.key_store.seal_health(),
        }
    }

    /// Why the seal key of this unsealed node has failed its proof; `None`: it has not.
    pub(crate) fn failed_proof(&self) -> Option<String> {
        self.running()?.key_store.failed_proof()
    }

    /// Sentences for `seal-status`: what keeps the node from serving, and how the HSM is.
    pub(crate) fn warnings(&self, phase: &Phase) -> Vec<String> {
        let mut warnings = Vec::new();
        match phase {
            Phase::Starting => warnings.push(STARTING.to_owned()),
            Phase::Uninitialized { why: Some(why) }
            | Phase::Joining { why, .. }
            | Phase::Sealed { why, .. } => {
                warnings.push(why.clone());
            }
            Phase::Removed { .. } => warnings.push(REMOVED.to_owned()),
            Phase::Uninitialized { why: None } | Phase::Unsealed(_) => {}
        }
        if let Phase::Unsealed(running) = phase
            && let Some(why) = running.serving.trouble.load_full()
        {
            warnings.push(why.to_string());
        }
        if let Phase::Unsealed(running) = phase
            && let Some(core) = running.core()
        {
            warnings.extend(core.storage().barrier().status().warning);
        }
        if let Phase::Unsealed(running) = phase {
            let bundle = running.key_store.bundle.load();
            let away = self.hsm.seals_away(&bundle.config).into_iter();
            warnings.extend(away.map(|name| format!("the seal `{name}` is unavailable: new data is not wrapped with it, and keys cannot be \
                rotated")));
        }
        if self
            .seals
            .borrow()
            .named()
            .any(|named| !named.disabled && matches!(named.seal, Seal::Static(_)))
        {
            warnings.push(NO_HSM.to_owned());
        }
        if let Some((given, needed)) = self.restorer.unseal_keys.progress() {
            warnings.push(format!(
                "a restore is waiting for the snapshot's unseal keys (`operator unseal`): {given} of {needed} provided"
            ));
        }
        if self.config.disable_sealwrap {
            warnings.push(
                "disable_sealwrap is set: while this node is the leader, mounts write without seal wrap"
                    .to_owned(),
            );
        }
        match self.is_migrating() {
            _ if self.config.break_glass => warnings.push(BREAK_GLASS.to_owned()),
            None => {}
            Some(false) => warnings.push(MIGRATION.to_owned()),
            Some(true) => warnings.push(MIGRATES.to_owned()),
        }
        if let Some(why) = self.failed_proof() {
            warnings.push(format!(
                "the seal key failed its proof, so seal-wrapped writes are refused: {why}"
            ));
        }
        let health = self.seal_health(phase);
        if !matches!(health, Health::Ok | Health::Connecting | Health::Locked) {
            warnings.push(format!("HSM: {health}"));
        }
        warnings
    }
}

/// A node that has just started, and is about to serve, has requests wait so long after its start at most: a load balancer that
/// has not noticed its absence sends it some. Whoever allows less time has given up by then.
const HELD_AT_START: Duration = Duration::from_secs(15);
/// The same while something has gone wrong that may pass in a moment: an HSM that still counts the sessions of the process
/// before, for one.
const HELD_IN_TROUBLE: Duration = Duration::from_secs(3);

/// The same for a cluster that there is only a snapshot of.
pub(crate) const SNAPSHOT_WAITS: &str = "the snapshot is from a cluster with a Shamir seal: provide a threshold of that cluster's unseal \
    keys to this node (`operator unseal`), and restore the snapshot again; nothing was restored";

/// For who comes too late to make a cluster here.
pub(crate) const HAS_CLUSTER: &str =
    "the node has joined a cluster or has been initialized in the meantime";

/// Has the lifecycle make a new cluster of a snapshot, on a node that is in none.
pub(crate) async fn create_cluster(
    shared: &Shared,
    upload: Stream,
    options: RestoreOptions,
) -> Result<SnapshotReport, SnapshotError> {
    let turn = shared.restorer.turn(options.verify_only)?;
    let options = RestoreOptions {
        creates_cluster: true,
        ..options
    };
    match Box::pin(upload::receive(&shared.prover(), upload, options)).await? {
        Received::Ready(candidate) => order(shared, candidate, turn.id, options).await,
        Received::Locked(base) => {
            // A verification makes the node ask for the unseal keys.
            let options = RestoreOptions {
                verify_only: true,
                ..options
            };
            order(shared, base, turn.id, options).await?;
            Err(changed("the node was unlocked during the upload"))
        }
    }
}

async fn order(
    shared: &Shared,
    candidate: Box<Candidate>,
    id: Id,
    options: RestoreOptions,
) -> Result<SnapshotReport, SnapshotError> {
    let (reply, answer) = oneshot::channel();
    let order = Order::Restore {
        candidate,
        id,
        options,
        reply,
    };
    shared
        .orders
        .try_send(order)
        .map_err(|_| unavailable("an initialization or a join is in progress".to_owned()))?;
    answer
        .await
        .unwrap_or_else(|_| Err(unavailable("the node is shutting down".to_owned())))
}
