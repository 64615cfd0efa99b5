//! Everything that works on decrypted data; exists only while the node is unsealed.

use std::{sync::Arc, time::Instant};

use tokio::sync::{Mutex, MutexGuard, Notify};

use super::{
    attempts::OperatorAttempts,
    audit_budget::AuditBudget,
    effective_policies::PolicyCache,
    mounts::{LeaseLimits, MountTableCache},
    token::TokenCache,
};
use crate::{
    audit::{AuditBroker, AuditRecord},
    message::error::ApiError,
    ports::{Barrier, Kms, KmsError, RequestId, SealWrap, Store},
    storage::Storage,
};

/// How clients know the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterIdentity {
    /// For people.
    pub name: String,
    /// UUID.
    pub id: String,
}

/// Storage, mount table, tokens and identity of an unsealed node.
pub struct Core {
    storage: Storage,
    mounts: MountTableCache,
    tokens: TokenCache,
    policies: PolicyCache,
    audit: AuditBroker,
    /// There is something to clear away.
    sweep_requested: Notify,
    /// Held by a request that others have overtaken.
    conflict_lock: Mutex<()>,
    /// Held while a use of a token is committed by itself.
    token_use_lock: Mutex<()>,
    audit_budget: AuditBudget,
    attempts: OperatorAttempts,
    kms: Option<Arc<dyn Kms>>,
    cluster: ClusterIdentity,
}

impl Core {
    /// A core on the node's replicated state, barrier and seal.
    pub fn new(
        store: Arc<dyn Store>,
        barrier: Arc<dyn Barrier>,
        seal_wrap: Arc<dyn SealWrap>,
        cluster: ClusterIdentity,
    ) -> Self {
        Self {
            storage: Storage::new(store, barrier, seal_wrap),
            mounts: MountTableCache::default(),
            tokens: TokenCache::default(),
            policies: PolicyCache::default(),
            audit: AuditBroker::default(),
            sweep_requested: Notify::new(),
            conflict_lock: Mutex::default(),
            token_use_lock: Mutex::default(),
            audit_budget: AuditBudget::default(),
            attempts: OperatorAttempts::default(),
            kms: None,
            cluster,
        }
    }

    /// With the operator's limits for what mounts give out.
    #[must_use]
    pub fn with_lease_limits(mut self, limits: LeaseLimits) -> Self {
        self.mounts = MountTableCache::new(limits);
        self
    }

    /// With access to managed keys.
    #[must_use]
    pub fn with_kms(mut self, kms: Arc<dyn Kms>) -> Self {
        self.kms = Some(kms);
        self
    }

    /// Where managed keys are.
    pub(crate) fn kms(&self) -> Result<&Arc<dyn Kms>, KmsError> {
        self.kms.as_ref().ok_or_else(|| {
            KmsError::bad_request(
                "managed keys require a kms_library stanza in this node's configuration",
            )
        })
    }

    /// Reads and writes of decrypted values.
    #[must_use]
    pub fn storage(&self) -> &Storage {
        &self.storage
    }

    /// The mount table.
    #[must_use]
    pub fn mounts(&self) -> &MountTableCache {
        &self.mounts
    }

    /// The tokens.
    #[must_use]
    pub fn tokens(&self) -> &TokenCache {
        &self.tokens
    }

    /// The audit devices of this node.
    #[must_use]
    pub fn audit(&self) -> &AuditBroker {
        &self.audit
    }

    /// Finds out whether this node can audit again, without a client's request: applies changes to the list of devices, and writes a test
    /// record to those that fail. [`AuditBroker::is_failing`] has the result.
    pub async fn retest_audit(&self, time_ms: u64) {
        match self.mounts.current(&self.storage).await {
            Ok(mounts) => self.audit.apply_table(mounts.audit.0, &mounts.audit.1),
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
        self.audit.retest(&record).await;
    }

    /// Has this node's audit devices write down, as a request to `path`, what happened at `time_ms` while the node was sealed.
    ///
    /// # Errors
    /// Without a leader by `deadline`, or when the devices fail.
    pub async fn audit_event(
        &self,
        path: &str,
        time_ms: u64,
        deadline: Instant,
    ) -> Result<(), ApiError> {
        self.storage.linearize(deadline).await?;
        let mounts = self.mounts.current(&self.storage).await?;
        self.audit.apply_table(mounts.audit.0, &mounts.audit.1);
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

    /// The policies.
    pub(crate) fn policies(&self) -> &PolicyCache {
        &self.policies
    }

    /// For requests that keep overtaking one another: one after the other.
    pub(crate) async fn conflict_lock(&self) -> MutexGuard<'_, ()> {
        self.conflict_lock.lock().await
    }

    /// Uses of tokens are committed one after the other, so that concurrent ones do not waste log entries.
    pub(crate) async fn token_use_lock(&self) -> MutexGuard<'_, ()> {
        self.token_use_lock.lock().await
    }

    /// Bounds the audit records of requests without a valid token.
    pub(crate) fn audit_budget(&self) -> &AuditBudget {
        &self.audit_budget
    }

    /// What ended tokens have left is cleared away now, not in a moment.
    pub(crate) fn request_sweep(&self) {
        self.sweep_requested.notify_one();
    }

    /// Returns when somebody wants to have things cleared away now.
    pub async fn wait_for_sweep_request(&self) {
        self.sweep_requested.notified().await;
    }

    /// What operators are at, each with a share.
    #[must_use]
    pub fn attempts(&self) -> &OperatorAttempts {
        &self.attempts
    }

    /// The cluster.
    #[must_use]
    pub fn cluster(&self) -> &ClusterIdentity {
        &self.cluster
    }
}
