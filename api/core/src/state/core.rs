//! [`Core`]: the state that works on decrypted data. It exists only while the node is unsealed.

use std::{
    sync::{Arc, OnceLock, Weak},
    time::{Duration, Instant},
};

use strongroom_kit::{plugin::DatabasePlugins, weak_map::WeakMap};
use strongroom_plugins::PluginHost;
use tokio::sync::{Mutex, MutexGuard, Notify, OwnedMutexGuard};

use super::{
    attempts::OperatorAttempts,
    audit_budget::AuditBudget,
    effective_policies::PolicyCache,
    loaded_snapshot::LoadedSnapshotSlot,
    mount_recoveries::MountRecoveries,
    mounts::{LeaseLimits, MountTable, MountTableCache, NodeLockoutConfig},
    secret_searches::SecretSearches,
    supplied_credentials::SuppliedCredentials,
    token::TokenCache,
};
use crate::{
    audit::{AuditBroker, AuditRecord, NodeAuditConfig},
    message::error::ApiError,
    opaque::{Opaque, opaque},
    ports::{Barrier, Kms, KmsError, RequestId, SealWrap, Store, replication::RotationGuard},
    storage::{Storage, StorageError},
};

/// The name and ID that the cluster reports to clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterIdentity {
    /// The human-readable name.
    pub name: String,
    /// The cluster's UUID.
    pub id: String,
}

/// What a core needs to run external plugins. `plugins/` has the functions that use it.
pub(super) struct PluginRuntime {
    pub(super) host: Arc<PluginHost>,
    /// For the calls that plugins make, which outlive any request.
    pub(super) core: Weak<Core>,
    /// False while the cluster must not change external systems.
    pub(super) may_act: Box<dyn Fn() -> bool + Send + Sync>,
    pub(super) now_ms: fn() -> u64,
    /// The leader's term to which the running plugins belong.
    pub(super) term: parking_lot::Mutex<Option<u64>>,
    pub(super) databases: Arc<dyn DatabasePlugins>,
}

/// Storage, mount table, tokens and cluster identity of an unsealed node.
pub struct Core {
    storage: Opaque<Storage>,
    mounts: Opaque<MountTableCache>,
    tokens: Opaque<TokenCache>,
    policies: Opaque<PolicyCache>,
    audit: Opaque<AuditBroker>,
    /// Wakes the leader's expiry sweep (`jobs/sweep.rs`), which also starts pending revocations.
    sweep_requested: Notify,
    /// Held by a request while it retries after a write conflict.
    conflict_lock: Mutex<()>,
    /// Held while a token use is committed in a command of its own.
    token_use_lock: Mutex<()>,
    /// By queue path; held during an attempt at that pending revocation.
    revocation_locks: WeakMap<String, Mutex<()>>,
    audit_budget: AuditBudget,
    attempts: Opaque<OperatorAttempts>,
    loaded_snapshot: Opaque<LoadedSnapshotSlot>,
    secret_searches: Opaque<SecretSearches>,
    mount_recoveries: Opaque<MountRecoveries>,
    self_initialization: OnceLock<SuppliedCredentials>,
    lockout: NodeLockoutConfig,
    irrevocable_lease_removal: Option<Duration>,
    kms: Option<Arc<dyn Kms>>,
    rotation_guard: OnceLock<Box<dyn RotationGuard>>,
    plugins: Opaque<OnceLock<PluginRuntime>>,
    cluster: ClusterIdentity,
}

impl Core {
    /// Creates a core on top of the node's replicated state, barrier and seal.
    pub fn new(
        store: Arc<dyn Store>,
        barrier: Arc<dyn Barrier>,
        seal_wrap: Arc<dyn SealWrap>,
        cluster: ClusterIdentity,
    ) -> Self {
        Self {
            storage: opaque(Storage::new(store, barrier, seal_wrap)),
            mounts: opaque(MountTableCache::default()),
            tokens: opaque(TokenCache::default()),
            policies: opaque(PolicyCache::default()),
            audit: opaque(AuditBroker::default()),
            sweep_requested: Notify::new(),
            conflict_lock: Mutex::default(),
            token_use_lock: Mutex::default(),
            revocation_locks: WeakMap::empty(),
            audit_budget: AuditBudget::default(),
            attempts: opaque(OperatorAttempts::default()),
            loaded_snapshot: opaque(LoadedSnapshotSlot::default()),
            secret_searches: opaque(SecretSearches::default()),
            mount_recoveries: opaque(MountRecoveries::default()),
            self_initialization: OnceLock::new(),
            lockout: NodeLockoutConfig::default(),
            irrevocable_lease_removal: None,
            kms: None,
            rotation_guard: OnceLock::new(),
            plugins: opaque(OnceLock::new()),
            cluster,
        }
    }

    /// Sets the system-wide default and maximum lease TTLs.
    #[must_use]
    pub fn with_lease_limits(mut self, limits: LeaseLimits) -> Self {
        self.mounts = opaque(MountTableCache::new(limits));
        self
    }

    /// Sets the user lockout settings that apply in addition to a mount's own.
    #[must_use]
    pub fn with_lockout(mut self, lockout: NodeLockoutConfig) -> Self {
        self.lockout = lockout;
        self
    }

    pub(crate) fn lockout(&self) -> &NodeLockoutConfig {
        &self.lockout
    }

    /// Sets how long after its end a lease that cannot be revoked is discarded. `None`: never.
    #[must_use]
    pub fn with_irrevocable_lease_removal(mut self, delay: Option<Duration>) -> Self {
        self.irrevocable_lease_removal = delay;
        self
    }

    pub(crate) fn irrevocable_lease_removal(&self) -> Option<Duration> {
        self.irrevocable_lease_removal
    }

    /// Applies the audit settings of the node's configuration. A device's salt is derived from the
    /// keyring, so it is the same on all nodes.
    pub fn set_audit_config(&self, config: &NodeAuditConfig) {
        let barrier = self.storage.barrier();
        let salt = |path: &str| barrier.hmac("declared-audit-device", path.as_bytes());
        self.audit.apply_config(config.clone().with_salts(salt));
    }

    /// Lets `guard` postpone the engines' rotations. Only the first call counts.
    pub fn set_rotation_guard(&self, guard: Box<dyn RotationGuard>) {
        self.rotation_guard.get_or_init(|| guard);
    }

    pub(crate) fn rotation_guard(&self) -> Option<&dyn RotationGuard> {
        Some(&**self.rotation_guard.get()?)
    }

    pub(super) fn plugin_runtime(&self) -> &OnceLock<PluginRuntime> {
        &self.plugins
    }

    pub(crate) fn database_plugins(&self) -> Option<&Arc<dyn DatabasePlugins>> {
        Some(&self.plugins.get()?.databases)
    }

    /// Enables managed keys.
    #[must_use]
    pub fn with_kms(mut self, kms: Arc<dyn Kms>) -> Self {
        self.kms = Some(kms);
        self
    }

    /// The HSMs that hold managed keys. Fails if this node has none configured.
    pub(crate) fn kms(&self) -> Result<&Arc<dyn Kms>, KmsError> {
        self.kms.as_ref().ok_or_else(|| {
            KmsError::bad_request(
                "managed keys require a kms_library stanza in this node's configuration",
            )
        })
    }

    /// The storage layer, which reads and writes plaintext values.
    #[must_use]
    pub fn storage(&self) -> &Storage {
        &self.storage
    }

    /// The cache of the mount table.
    #[must_use]
    pub fn mounts(&self) -> &MountTableCache {
        &self.mounts
    }

    /// The mount table as of this node's applied state.
    pub(crate) async fn mount_table(&self) -> Result<Arc<MountTable>, StorageError> {
        self.mounts.current(&self.storage).await
    }

    /// Whether the data is from an import or a paused restore that is not activated.
    ///
    /// # Errors
    /// Fails if storage cannot be read.
    pub async fn is_unactivated(&self) -> Result<bool, StorageError> {
        Ok(self.mount_table().await?.import_state().is_unactivated())
    }

    /// Marks this core, for the rest of its life, as that of a self-initialization, whose data may
    /// yet be discarded. It then changes no external system and issues no root token.
    pub fn begin_self_initialization(&self) {
        self.self_initialization
            .get_or_init(SuppliedCredentials::default);
    }

    /// `Some` during a self-initialization.
    pub(crate) fn self_initialization(&self) -> Option<&SuppliedCredentials> {
        self.self_initialization.get()
    }

    /// The token cache.
    #[must_use]
    pub fn tokens(&self) -> &TokenCache {
        &self.tokens
    }

    /// The audit devices of this node.
    #[must_use]
    pub fn audit(&self) -> &AuditBroker {
        &self.audit
    }

    /// Checks, without a client request, whether this node can audit again: reloads the list of
    /// audit devices, and writes a test record to each failing device. [`AuditBroker::is_failing`]
    /// reports the result.
    pub async fn retest_audit(&self, time_ms: u64) {
        match self.mount_table().await {
            Ok(mounts) => mounts.configure_audit(&self.audit),
            Err(error) => tracing::debug!(%error, "reading the list of audit devices failed"),
        }
        let id = RequestId::random().to_string();
        let record = AuditRecord {
            time_ms,
            id: &id,
            operation: "update",
            path: "sys/audit/test",
            ..AuditRecord::default()
        };
        self.audit.retest_failing_devices(&record).await;
    }

    /// Audits an event that happened at `time_ms`, while the node was sealed, as a request to
    /// `path`.
    ///
    /// # Errors
    /// Fails if there is no leader by `deadline`, or if the audit devices fail.
    pub async fn audit_event(
        &self,
        path: &str,
        time_ms: u64,
        deadline: Instant,
    ) -> Result<(), ApiError> {
        self.storage.linearize(deadline).await?;
        let mounts = self.mount_table().await?;
        mounts.configure_audit(&self.audit);
        let id = RequestId::random().to_string();
        let record = AuditRecord {
            time_ms,
            id: &id,
            operation: "update",
            path,
            ..AuditRecord::default()
        };
        Ok(self.audit.log_request(&record).await?)
    }

    /// The policy cache.
    pub(crate) fn policies(&self) -> &PolicyCache {
        &self.policies
    }

    /// Makes requests that keep conflicting with one another run one at a time.
    pub(crate) async fn conflict_lock(&self) -> MutexGuard<'_, ()> {
        self.conflict_lock.lock().await
    }

    /// Makes the commits that count a use of a token with `num_uses` run one at a time, so that
    /// concurrent ones do not waste log entries.
    pub(crate) async fn token_use_lock(&self) -> MutexGuard<'_, ()> {
        self.token_use_lock.lock().await
    }

    /// Keeps a request and the background task from revoking one secret at the same time. The
    /// slower one could fail on the half-deleted credential, and overwrite the other's success.
    /// Bulk revocations and the removal of a mount take it too, under their storage paths.
    pub(crate) async fn revocation_lock(&self, queue_path: &str) -> OwnedMutexGuard<()> {
        let lock = self.revocation_locks.get_or_default(queue_path.to_owned());
        lock.lock_owned().await
    }

    /// Bounds the audit records of requests without a valid token.
    pub(crate) fn audit_budget(&self) -> &AuditBudget {
        &self.audit_budget
    }

    /// Starts a round of the expiry sweep now, instead of at its next interval.
    pub(crate) fn request_sweep(&self) {
        self.sweep_requested.notify_one();
    }

    /// Waits until an immediate round of the expiry sweep is requested.
    pub async fn wait_for_sweep_request(&self) {
        self.sweep_requested.notified().await;
    }

    /// The operations in progress that collect key shares from operators.
    #[must_use]
    pub fn attempts(&self) -> &OperatorAttempts {
        &self.attempts
    }

    /// The snapshot that is loaded for recovering secrets, if this node leads.
    pub(crate) fn loaded_snapshot(&self) -> &LoadedSnapshotSlot {
        &self.loaded_snapshot
    }

    pub(crate) fn secret_searches(&self) -> &SecretSearches {
        &self.secret_searches
    }

    pub(crate) fn mount_recoveries(&self) -> &MountRecoveries {
        &self.mount_recoveries
    }

    /// The name and ID of the cluster.
    #[must_use]
    pub fn cluster(&self) -> &ClusterIdentity {
        &self.cluster
    }
}
