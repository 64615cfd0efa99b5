//! Commits part of a request before it changes an external system, so that the change can be undone
//! after a crash.
//!
//! That part may include a *provisional lease*: a short lease for a credential that is about to be
//! created. The request's final batch turns it into the issued lease.
//!
//! Invariants
//! - Each early commit has a random request ID. A request that is retried, here or on the next
//!   leader, therefore leaves a provisional lease for every credential that it may have created.
//!   Credentials that are never issued are revoked.
//! - A provisional lease is indexed by token, mount and expiry time like any other. Revoking the
//!   token, disabling the mount or reaching that time revokes the lease, and the response that
//!   would have issued it is then not committed.

use std::{
    sync::atomic::{AtomicBool, Ordering},
    time::Instant,
};

use parking_lot::Mutex;
use strongroom_kit::{
    Failure, Feature, Lease, Response, TtlCalculation, lease::PROVISIONAL_LEASE_TIMEOUT,
    time::UnixMillis,
};

use super::{
    ENTRY_VERSION, LeaseEntry, StoredLease, delete, new_id, parse_internal_data, put, revoke, token,
};
use crate::{
    message::error::ApiError,
    ports::{Precondition, RequestId},
    state::{
        mounts::{Mount, MountTable},
        token::{AuthenticatedCaller, owner::TokenOrigin},
    },
    storage::{Batch, Storage},
};

/// The token, mount and path that the leases of a request belong to.
pub(crate) struct LeaseOwner<'a> {
    pub(crate) caller: Option<&'a AuthenticatedCaller>,
    pub(crate) mounts: &'a MountTable,
    pub(crate) mount: &'a Mount,
    /// The request path, which becomes the prefix of the lease ID.
    pub(crate) path: &'a str,
    pub(crate) now_ms: u64,
}

/// Commits a request's writes ahead of its final batch, and tracks its provisional lease.
pub(crate) struct EarlyCommit<'a> {
    pub(crate) storage: &'a Storage,
    deadline: Instant,
    /// `None` if the request cannot issue a lease.
    owner: Option<LeaseOwner<'a>>,
    changes_policies: bool,
    started_at: Instant,
    provisional_lease: Mutex<Option<StoredLease>>,
    has_committed: AtomicBool,
}

/// The properties of a new lease that the response reports.
struct IssuedLease {
    id: String,
    /// In seconds.
    ttl: u64,
    renewable: bool,
    /// Tells the client that the TTL was capped.
    warning: Option<String>,
}

impl<'a> EarlyCommit<'a> {
    pub(crate) fn new(
        storage: &'a Storage,
        deadline: Instant,
        owner: Option<LeaseOwner<'a>>,
    ) -> Self {
        Self {
            storage,
            deadline,
            owner,
            changes_policies: false,
            started_at: Instant::now(),
            provisional_lease: Mutex::default(),
            has_committed: AtomicBool::new(false),
        }
    }

    /// Makes each commit bump the policy version, which invalidates cached ACLs. For an endpoint
    /// that may change the capabilities of tokens.
    pub(crate) fn with_policy_changes(mut self, changes_policies: bool) -> Self {
        self.changes_policies = changes_policies;
        self
    }

    /// Commits `batch`. With `lease`, also commits a provisional lease for the credential that is
    /// about to be created.
    pub(crate) async fn commit(
        &self,
        mut batch: Batch,
        lease: Option<&Lease>,
    ) -> Result<(), Failure> {
        let mut provisional_lease = None;
        if let Some(lease) = lease {
            let owner = self.owner.as_ref();
            let owner = owner
                .ok_or_else(|| Failure::Internal("a lease requires a calling token".to_owned()))?;
            if self.provisional_lease.lock().is_some() {
                return Err(Failure::Internal(
                    "a request cannot create more than one lease".to_owned(),
                ));
            }

            let id = new_id(owner.path)?;
            let quotas = owner.mounts.quotas();
            quotas
                .admit_lease(self.storage, owner.mounts, owner.mount, owner.path)
                .await?;
            let mut entry = owner.new_entry(self.storage, lease, &mut batch).await?;
            entry.is_provisional = true;
            // `owner.now_ms` is when the request began, so add the time that has passed since.
            let now = UnixMillis(owner.now_ms) + self.started_at.elapsed();
            entry.set_ttl(lease, PROVISIONAL_LEASE_TIMEOUT.as_secs(), now)?;
            put(&id, None, &entry, &mut batch)?;
            provisional_lease = Some((id, entry));
        }

        if !batch.has_changes() {
            return Ok(());
        }
        if self.changes_policies {
            crate::state::effective_policies::bump_version(&mut batch);
        }
        // Otherwise a concurrent deletion of the namespace would miss these writes.
        if let Some(owner) = &self.owner
            && let Some(system_mount) = owner.mounts.system_mount(&owner.mount.namespace)
        {
            system_mount
                .require_same_state(self.storage, &mut batch)
                .await?;
        }

        let needs_release = batch.needs_release;
        // A random ID does not mark the request as having changed state, so it can still be
        // retried.
        let index = self
            .storage
            .commit(batch, &RequestId::random(), self.deadline)
            .await?;
        self.has_committed.store(true, Ordering::Relaxed);
        *self.provisional_lease.lock() = provisional_lease.map(|(id, entry)| StoredLease {
            id,
            entry,
            mod_index: index,
        });
        if needs_release {
            self.storage.await_release(index, self.deadline).await?;
        }
        Ok(())
    }

    /// Whether [`EarlyCommit::commit`] has written anything, so that the external system may have
    /// been changed.
    pub(crate) fn has_committed(&self) -> bool {
        self.has_committed.load(Ordering::Relaxed)
    }

    /// Deletes the provisional lease without revoking it. If that fails, the lease remains.
    pub(crate) async fn delete_provisional_lease(&self) -> Result<(), Failure> {
        let Some(stored_lease) = self.provisional_lease.lock().clone() else {
            return Ok(());
        };
        let mut batch = Batch::default();
        delete(&stored_lease, &mut batch);
        self.storage
            .commit(batch, &RequestId::random(), self.deadline)
            .await?;
        *self.provisional_lease.lock() = None;
        Ok(())
    }

    /// Adds the lease that `response` issues to `batch`, and sets the response's lease fields.
    pub(crate) async fn issue_lease(
        &self,
        response: &mut Response,
        batch: &mut Batch,
    ) -> Result<(), ApiError> {
        let Some((lease, owner)) = response.lease.as_ref().zip(self.owner.as_ref()) else {
            return Ok(());
        };
        let issuing = Box::pin(owner.issue_lease(
            self.storage,
            lease,
            self.provisional_lease.lock().clone(),
            batch,
        ));
        let issued = issuing.await?;
        response.lease_id = owner.mount.namespace.lease_id(&issued.id);
        response.lease_duration = issued.ttl;
        response.renewable = issued.renewable;
        response.warnings.extend(issued.warning);
        Ok(())
    }

    /// Revokes the provisional lease now instead of at its expiry, because nothing was issued. If
    /// the batch that issues it was committed after all, this one fails its precondition. Returns
    /// whether the expiry sweep may have a new pending revocation to process.
    pub(crate) async fn revoke_provisional_lease(&self) -> bool {
        let stored_lease = self.provisional_lease.lock().take();
        let (Some(stored_lease), Some(owner)) = (stored_lease, self.owner.as_ref()) else {
            return false;
        };
        let mut batch = Batch::default();
        if revoke(&stored_lease, owner.now_ms, &mut batch).is_err() {
            return false;
        }
        // Errors are ignored: the lease expires anyway.
        let id = RequestId::random();
        let _ = Box::pin(self.storage.commit(batch, &id, self.deadline)).await;
        true
    }
}

impl LeaseOwner<'_> {
    /// The remaining TTL of the caller's token, if it is a batch token that expires.
    fn batch_token_ttl(&self) -> Option<u64> {
        let token = &self.caller?.cached_token.entry;
        (token.is_batch && token.expires_ms != 0).then(|| token.ttl_left(self.now_ms).max(1))
    }

    /// Creates a lease entry without an expiry time. Makes `batch` conditional on the token and the
    /// mount that the lease will be revoked with.
    async fn new_entry(
        &self,
        storage: &Storage,
        lease: &Lease,
        batch: &mut Batch,
    ) -> Result<LeaseEntry, ApiError> {
        // Otherwise a concurrent disabling of the mount, which revokes its leases, would miss this
        // one.
        self.mounts.require_unchanged(batch);
        let mut entry = LeaseEntry {
            version: ENTRY_VERSION,
            mount: self.mount.uuid.clone(),
            system: lease.system.clone(),
            token: String::new(),
            issued_ms: self.now_ms,
            expires_ms: 0,
            renewed_ms: 0,
            ttl: 0,
            max_ttl: 0,
            batch_token_ttl: None,
            batch_token: None,
            renewable: lease.renewable,
            is_provisional: false,
            internal: parse_internal_data(&lease.internal)?,
        };

        let Some(AuthenticatedCaller { cached_token, .. }) = self.caller else {
            return Ok(entry);
        };
        if cached_token.entry.num_uses == 1 {
            return Err(ApiError::bad_request(
                "this request was the token's last use, so the leased credentials were revoked \
                 with the token and are not returned",
            ));
        }
        match &cached_token.stored_key {
            Some(key) => {
                batch.check_stored(key.to_vec(), Precondition::ModIndex(cached_token.mod_index));
                entry.token = cached_token.id.to_string();
            }
            // A batch token is not stored, so the lease is tied to its parent and its owners instead.
            None => {
                if storage.feature_level() >= Feature::BatchTokenLeases.level() {
                    entry.batch_token_ttl = self.batch_token_ttl();
                } else {
                    entry.renewable = false;
                }
                if storage.feature_level() >= Feature::BatchTokenRevocation.level() {
                    let origin = TokenOrigin::of(&cached_token.entry);
                    if Box::pin(origin.is_revoked(storage, batch)).await? {
                        return Err(crate::message::error::invalid_token());
                    }
                    entry.batch_token = Some(Box::new(origin));
                }
                if !cached_token.entry.parent.is_empty() {
                    let parent = token::read(storage, &cached_token.entry.parent).await?;
                    let parent = parent.ok_or_else(crate::message::error::invalid_token)?;
                    batch.check(parent.path, Precondition::ModIndex(parent.mod_index));
                    entry.token.clone_from(&cached_token.entry.parent);
                }
            }
        }
        Ok(entry)
    }

    /// Adds the issued lease to `batch`: either `provisional_lease` with its real TTL, or a new
    /// lease if there is no provisional one.
    async fn issue_lease(
        &self,
        storage: &Storage,
        lease: &Lease,
        provisional_lease: Option<StoredLease>,
        batch: &mut Batch,
    ) -> Result<IssuedLease, ApiError> {
        let lifetime = TtlCalculation {
            ttl: lease.ttl,
            max_ttl: lease.max_ttl,
            ..self.mount.ttl_limits()
        };
        let (mut ttl, warning) = lifetime.ttl()?;
        if let Some(limit) = self.batch_token_ttl() {
            ttl = ttl.min(limit);
        }

        let (id, old_expires_ms, mut entry) = match provisional_lease {
            Some(stored_lease) => {
                batch.check(
                    super::lease_path(&stored_lease.id),
                    Precondition::ModIndex(stored_lease.mod_index),
                );
                (
                    stored_lease.id,
                    Some(stored_lease.entry.expires_ms),
                    stored_lease.entry,
                )
            }
            None => {
                let quotas = self.mounts.quotas();
                quotas
                    .admit_lease(storage, self.mounts, self.mount, self.path)
                    .await?;
                let entry = self.new_entry(storage, lease, batch).await?;
                (new_id(self.path)?, None, entry)
            }
        };

        entry.is_provisional = false;
        entry.set_ttl(lease, ttl, UnixMillis(self.now_ms))?;
        put(&id, old_expires_ms, &entry, batch)?;
        Ok(IssuedLease {
            id,
            ttl,
            renewable: entry.renewable,
            warning,
        })
    }
}
