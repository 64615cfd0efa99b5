//! Everything that works on decrypted data; exists only while the node is unsealed.

use std::{sync::Arc, time::Instant};

use tokio::sync::{Mutex, MutexGuard, Notify};

use super::{
    attempts::AllAttempts,
    audit_budget::AuditBudget,
    mounts::{LeaseLimits, Mounts},
    rights::KnownPolicies,
    token::Tokens,
};
use crate::{
    audit::{Audit, Record},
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
    mounts: Mounts,
    tokens: Tokens,
    policies: KnownPolicies,
    audit: Audit,
    /// There is something to clear away.
    sweep: Notify,
    /// Held by a request that others have overtaken.
    turn: Mutex<()>,
    /// Held while a use of a token is committed by itself.
    use_turn: Mutex<()>,
    audit_budget: AuditBudget,
    attempts: AllAttempts,
    kms: Option<Arc<dyn Kms>>,
    cluster: ClusterIdentity,
}

impl Core {
    /// A core on the node's replicated state, barrier and seal.
    pub fn new(
        store: Arc<dyn Store>,
        barrier: Arc<dyn Barrier>,
        wrap: Arc<dyn SealWrap>,
        cluster: ClusterIdentity,
    ) -> Self {
        Self {
            storage: Storage::new(store, barrier, wrap),
            mounts: Mounts::default(),
            tokens: Tokens::default(),
            policies: KnownPolicies::default(),
            audit: Audit::default(),
            sweep: Notify::new(),
            turn: Mutex::default(),
            use_turn: Mutex::default(),
            audit_budget: AuditBudget::default(),
            attempts: AllAttempts::default(),
            kms: None,
            cluster,
        }
    }

    /// With the operator's limits for what mounts give out.
    #[must_use]
    pub fn with_lease_limits(mut self, limits: LeaseLimits) -> Self {
        self.mounts = Mounts::new(limits);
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
            KmsError::bad("managed keys require a kms_library stanza in this node's configuration")
        })
    }

    /// Reads and writes of decrypted values.
    #[must_use]
    pub fn storage(&self) -> &Storage {
        &self.storage
    }

    /// The mount table.
    #[must_use]
    pub fn mounts(&self) -> &Mounts {
        &self.mounts
    }

    /// The tokens.
    #[must_use]
    pub fn tokens(&self) -> &Tokens {
        &self.tokens
    }

    /// The audit devices of this node.
    #[must_use]
    pub fn audit(&self) -> &Audit {
        &self.audit
    }

    /// Finds out whether this node can audit again, without a client's request: applies changes to the list of devices, and writes a test
    /// record to those that fail. [`Audit::is_failing`] has the result.
    pub async fn retest_audit(&self, time_ms: u64) {
        match self.mounts.current(&self.storage).await {
            Ok(mounts) => self.audit.follow(mounts.audit.0, &mounts.audit.1),
            Err(error) => tracing::debug!(%error, "reading the list of audit devices failed"),
        }
        let id = RequestId::random().to_string();
        let record = Record {
            time_ms,
            id: &id,
            operation: "update",
            path: "sys/audit/test",
            ..Record::default()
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
        self.audit.follow(mounts.audit.0, &mounts.audit.1);
        let id = RequestId::random().to_string();
        let record = Record {
            time_ms,
            id: &id,
            operation: "update",
            path,
            ..Record::default()
        };
        Ok(self.audit.request(&record).await?)
    }

    /// The policies.
    pub(crate) fn policies(&self) -> &KnownPolicies {
        &self.policies
    }

    /// For requests that keep overtaking one another: one after the other.
    pub(crate) async fn turn(&self) -> MutexGuard<'_, ()> {
        self.turn.lock().await
    }

    /// Uses of tokens are committed one after the other, so that concurrent ones do not waste log entries.
    pub(crate) async fn use_turn(&self) -> MutexGuard<'_, ()> {
        self.use_turn.lock().await
    }

    /// Bounds the audit records of requests without a valid token.
    pub(crate) fn audit_budget(&self) -> &AuditBudget {
        &self.audit_budget
    }

    /// What ended tokens have left is cleared away now, not in a moment.
    pub(crate) fn sweep_soon(&self) {
        self.sweep.notify_one();
    }

    /// Returns when somebody wants to have things cleared away now.
    pub async fn sweep_wanted(&self) {
        self.sweep.notified().await;
    }

    /// What operators are at, each with a share.
    #[must_use]
    pub fn attempts(&self) -> &AllAttempts {
        &self.attempts
    }

    /// The cluster.
    #[must_use]
    pub fn cluster(&self) -> &ClusterIdentity {
        &self.cluster
    }
}
