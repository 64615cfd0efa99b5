//! Commits part of a request before it changes an external system, so that the change can be undone after a crash.
//!
//! Invariants
//! - It is committed under an id of its own each time, so that a request which is decided again, here or on the next leader, leaves a note
//!   for each thing that it may have made. What is not given out in the end is revoked.
//! - A lease that is announced is found by its token, its mount and its time from then on. Ending one of them ends it, and the answer
//!   that would have given it out is not committed.

use std::{
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::Instant,
};

use strongroom_kit::{Failure, Lease, Response, TtlCalculation, lease::PENDING_LEASE_TIMEOUT};

use super::{
    ENTRY_VERSION, LeaseEntry, StoredLease, delete, new_id, parse_internal_data, put, revoke, token,
};
use crate::{
    message::error::ApiError,
    ports::{Precondition, RequestId},
    state::{
        mounts::{Mount, MountTable},
        token::AuthenticatedCaller,
    },
    storage::{Batch, Storage},
};

/// Whose leases a request makes.
pub(crate) struct LeaseOwner<'a> {
    pub(crate) caller: Option<&'a AuthenticatedCaller>,
    pub(crate) mounts: &'a MountTable,
    pub(crate) mount: &'a Mount,
    /// Where the request went.
    pub(crate) path: &'a str,
    pub(crate) now_ms: u64,
}

/// See the module's description.
pub(crate) struct EarlyCommit<'a> {
    pub(crate) storage: &'a Storage,
    deadline: Instant,
    /// `None`: nothing can be given out.
    owner: Option<LeaseOwner<'a>>,
    changes_policies: bool,
    started_at: Instant,
    provisional_lease: Mutex<Option<StoredLease>>,
    has_committed: AtomicBool,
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

    /// For an endpoint that may change what tokens may do: each commit then tells every node.
    pub(crate) fn with_policy_changes(mut self, changes_policies: bool) -> Self {
        self.changes_policies = changes_policies;
        self
    }

    /// Commits `batch`, and that something is about to be made that `lease` is of.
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
            if self.provisional_lease().is_some() {
                return Err(Failure::Internal(
                    "a request cannot create more than one lease".to_owned(),
                ));
            }
            let id = new_id(owner.path)?;
            let quotas = &owner.mounts.quotas.1;
            quotas
                .admit_lease(self.storage, owner.mounts, owner.mount, owner.path)
                .await?;
            let mut entry = owner.new_entry(self.storage, lease, &mut batch).await?;
            entry.announced = true;
            // The request may have waited before it came here.
            let waited_ms =
                u64::try_from(self.started_at.elapsed().as_millis()).unwrap_or_default();
            entry.start_period(
                lease,
                PENDING_LEASE_TIMEOUT.as_secs(),
                owner.now_ms + waited_ms,
            )?;
            put(&id, None, &entry, &mut batch)?;
            provisional_lease = Some((id, entry));
        }
        if !batch.has_changes() {
            return Ok(());
        }
        if self.changes_policies {
            crate::state::effective_policies::bump_version(&mut batch);
        }
        // Who deletes the namespace clears away what is in it, and would miss this.
        if let Some(owner) = &self.owner
            && let Some(system) = owner.mounts.system_mount(&owner.mount.namespace)
        {
            system.require_same_state(self.storage, &mut batch).await?;
        }
        // Not marked as a change of the request: it can still be decided again.
        let index = self
            .storage
            .commit(batch, &RequestId::random(), self.deadline)
            .await?;
        self.has_committed.store(true, Ordering::Relaxed);
        *self.provisional_lease() = provisional_lease.map(|(id, entry)| StoredLease {
            id,
            entry,
            mod_index: index,
        });
        Ok(())
    }

    /// Whether [`EarlyCommit::commit`] has written anything, so that the external system may have been changed.
    pub(crate) fn has_committed(&self) -> bool {
        self.has_committed.load(Ordering::Relaxed)
    }

    /// Deletes the announced lease without revoking it. If that fails, it stays announced.
    pub(crate) async fn delete_provisional_lease(&self) -> Result<(), Failure> {
        let Some(stored_lease) = self.provisional_lease().clone() else {
            return Ok(());
        };
        let mut batch = Batch::default();
        delete(&stored_lease, &mut batch);
        self.storage
            .commit(batch, &RequestId::random(), self.deadline)
            .await?;
        *self.provisional_lease() = None;
        Ok(())
    }

    fn provisional_lease(&self) -> std::sync::MutexGuard<'_, Option<StoredLease>> {
        self.provisional_lease
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds to a batch the lease that an answer gives out, and to the answer how it is.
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
            self.provisional_lease().clone(),
            batch,
        ));
        let (id, ttl, renewable, warning) = issuing.await?;
        let id = owner.mount.namespace.lease_id(&id);
        (
            response.lease_id,
            response.lease_duration,
            response.renewable,
        ) = (id, ttl, renewable);
        response.warnings.extend(warning);
        Ok(())
    }

    /// Has what was announced revoked now, and not when its time is over: nothing was given out. Should the answer that does be committed
    /// all the same, this is not applied. Returns whether the sweep may have a revocation to do.
    pub(crate) async fn revoke_provisional_lease(&self) -> bool {
        let stored_lease = self.provisional_lease().take();
        let (Some(stored_lease), Some(owner)) = (stored_lease, self.owner.as_ref()) else {
            return false;
        };
        let mut batch = Batch::default();
        if revoke(&stored_lease, owner.now_ms, &mut batch).is_err() {
            return false;
        }
        // Whatever goes wrong: its time will be over.
        let id = RequestId::random();
        let _ = Box::pin(self.storage.commit(batch, &id, self.deadline)).await;
        true
    }
}

impl LeaseOwner<'_> {
    /// A new lease without a time. `batch` is applied only if the token and the mount that it will end with are still there.
    async fn new_entry(
        &self,
        storage: &Storage,
        lease: &Lease,
        batch: &mut Batch,
    ) -> Result<LeaseEntry, ApiError> {
        // Who disables the mount ends its leases, and would miss this one.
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
            renewable: lease.renewable,
            announced: false,
            internal: parse_internal_data(&lease.internal)?,
        };
        let Some(AuthenticatedCaller { cached_token, .. }) = self.caller else {
            return Ok(entry);
        };
        if cached_token.entry.num_uses == 1 {
            return Err(ApiError::bad_request(
                "this request was the token's last use, so the leased credentials were revoked with the token and are not returned",
            ));
        }
        match &cached_token.stored_key {
            Some(key) => {
                batch.check_stored(key.to_vec(), Precondition::ModIndex(cached_token.mod_index));
                entry.token = cached_token.id.to_string();
            }
            // A batch token: nobody notices its end, but its parent's.
            None => {
                entry.renewable = false;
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

    /// A lease of what `announced` is about, or of what needed no such note: its id and how it is, and what was cut off of its time.
    async fn issue_lease(
        &self,
        storage: &Storage,
        lease: &Lease,
        provisional_lease: Option<StoredLease>,
        batch: &mut Batch,
    ) -> Result<(String, u64, bool, Option<String>), ApiError> {
        let lifetime = TtlCalculation {
            ttl: lease.ttl,
            max_ttl: lease.max_ttl,
            ..self.mount.lifetime()
        };
        let (mut ttl, warning) = lifetime.ttl()?;
        let batch_token = self.caller.map(|caller| &caller.cached_token.entry);
        if let Some(token) = batch_token.filter(|token| token.is_batch && token.expires_ms != 0) {
            ttl = ttl.min(token.ttl_left(self.now_ms).max(1));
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
                let quotas = &self.mounts.quotas.1;
                quotas
                    .admit_lease(storage, self.mounts, self.mount, self.path)
                    .await?;
                let entry = self.new_entry(storage, lease, batch).await?;
                (new_id(self.path)?, None, entry)
            }
        };
        entry.announced = false;
        entry.start_period(lease, ttl, self.now_ms)?;
        put(&id, old_expires_ms, &entry, batch)?;
        Ok((id, ttl, entry.renewable, warning))
    }
}
