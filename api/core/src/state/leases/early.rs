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

use strongroom_kit::{Answer, Failure, Lease, Lifetime, lease::ANNOUNCED};

use super::{ENTRY_VERSION, Found, LeaseEntry, delete, end, internal, new_id, put, token};
use crate::{
    message::error::ApiError,
    ports::{Expect, RequestId},
    state::{
        mounts::{Mount, MountTable},
        token::Caller,
    },
    storage::{Batch, Storage},
};

/// Whose leases a request makes.
pub(crate) struct Owner<'a> {
    pub(crate) caller: Option<&'a Caller>,
    pub(crate) mounts: &'a MountTable,
    pub(crate) mount: &'a Mount,
    /// Where the request went.
    pub(crate) path: &'a str,
    pub(crate) now_ms: u64,
}

/// See the module's description.
pub(crate) struct Early<'a> {
    pub(crate) storage: &'a Storage,
    deadline: Instant,
    /// `None`: nothing can be given out.
    owner: Option<Owner<'a>>,
    changes_rights: bool,
    began: Instant,
    announced: Mutex<Option<Found>>,
    has_committed: AtomicBool,
}

impl<'a> Early<'a> {
    pub(crate) fn new(storage: &'a Storage, deadline: Instant, owner: Option<Owner<'a>>) -> Self {
        Self {
            storage,
            deadline,
            owner,
            changes_rights: false,
            began: Instant::now(),
            announced: Mutex::default(),
            has_committed: AtomicBool::new(false),
        }
    }

    /// For an endpoint that may change what tokens may do: each commit then tells every node.
    pub(crate) fn changing_rights(mut self, changes_rights: bool) -> Self {
        self.changes_rights = changes_rights;
        self
    }

    /// Commits `batch`, and that something is about to be made that `lease` is of.
    pub(crate) async fn commit(
        &self,
        mut batch: Batch,
        lease: Option<&Lease>,
    ) -> Result<(), Failure> {
        let mut announced = None;
        if let Some(lease) = lease {
            let owner = self.owner.as_ref();
            let owner = owner
                .ok_or_else(|| Failure::Internal("a lease requires a calling token".to_owned()))?;
            if self.announced().is_some() {
                return Err(Failure::Internal(
                    "a request cannot create more than one lease".to_owned(),
                ));
            }
            let id = new_id(owner.path)?;
            let quotas = &owner.mounts.quotas.1;
            quotas
                .admit_lease(self.storage, owner.mounts, owner.mount, owner.path)
                .await?;
            let mut entry = owner.entry(self.storage, lease, &mut batch).await?;
            entry.announced = true;
            // The request may have waited before it came here.
            let waited = u64::try_from(self.began.elapsed().as_millis()).unwrap_or_default();
            entry.live(lease, ANNOUNCED.as_secs(), owner.now_ms + waited)?;
            put(&id, None, &entry, &mut batch)?;
            announced = Some((id, entry));
        }
        if !batch.changes() {
            return Ok(());
        }
        if self.changes_rights {
            crate::state::rights::changed(&mut batch);
        }
        // Who deletes the namespace clears away what is in it, and would miss this.
        if let Some(owner) = &self.owner
            && let Some(system) = owner.mounts.system_of(&owner.mount.namespace)
        {
            system.stays(self.storage, &mut batch).await?;
        }
        // Not marked as a change of the request: it can still be decided again.
        let index = self
            .storage
            .commit(batch, &RequestId::random(), self.deadline)
            .await?;
        self.has_committed.store(true, Ordering::Relaxed);
        *self.announced() = announced.map(|(id, entry)| Found {
            id,
            entry,
            mod_index: index,
        });
        Ok(())
    }

    /// Whether [`Early::commit`] has written anything, so that the external system may have been changed.
    pub(crate) fn has_committed(&self) -> bool {
        self.has_committed.load(Ordering::Relaxed)
    }

    /// Deletes the announced lease without revoking it. If that fails, it stays announced.
    pub(crate) async fn withdraw(&self) -> Result<(), Failure> {
        let Some(found) = self.announced().clone() else {
            return Ok(());
        };
        let mut batch = Batch::default();
        delete(&found, &mut batch);
        self.storage
            .commit(batch, &RequestId::random(), self.deadline)
            .await?;
        *self.announced() = None;
        Ok(())
    }

    fn announced(&self) -> std::sync::MutexGuard<'_, Option<Found>> {
        self.announced
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds to a batch the lease that an answer gives out, and to the answer how it is.
    pub(crate) async fn give_out(
        &self,
        answer: &mut Answer,
        batch: &mut Batch,
    ) -> Result<(), ApiError> {
        let Some((lease, owner)) = answer.lease.as_ref().zip(self.owner.as_ref()) else {
            return Ok(());
        };
        let given = Box::pin(owner.give_out(self.storage, lease, self.announced().clone(), batch));
        let (id, ttl, renewable, warning) = given.await?;
        let id = owner.mount.namespace.lease_id(&id);
        (answer.lease_id, answer.lease_duration, answer.renewable) = (id, ttl, renewable);
        answer.warnings.extend(warning);
        Ok(())
    }

    /// Has what was announced revoked now, and not when its time is over: nothing was given out. Should the answer that does be committed
    /// all the same, this is not applied. Returns whether the sweep may have a revocation to do.
    pub(crate) async fn abandon(&self) -> bool {
        let found = self.announced().take();
        let (Some(found), Some(owner)) = (found, self.owner.as_ref()) else {
            return false;
        };
        let mut batch = Batch::default();
        if end(&found, owner.now_ms, &mut batch).is_err() {
            return false;
        }
        // Whatever goes wrong: its time will be over.
        let id = RequestId::random();
        let _ = Box::pin(self.storage.commit(batch, &id, self.deadline)).await;
        true
    }
}

impl Owner<'_> {
    /// A new lease without a time. `batch` is applied only if the token and the mount that it will end with are still there.
    async fn entry(
        &self,
        storage: &Storage,
        lease: &Lease,
        batch: &mut Batch,
    ) -> Result<LeaseEntry, ApiError> {
        // Who disables the mount ends its leases, and would miss this one.
        self.mounts.stays(batch);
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
            internal: internal(&lease.internal)?,
        };
        let Some(Caller { known, .. }) = self.caller else {
            return Ok(entry);
        };
        if known.entry.num_uses == 1 {
            return Err(ApiError::bad(
                "this request was the token's last use, so the leased credentials were revoked with the token and are not returned",
            ));
        }
        match &known.stored_key {
            Some(key) => {
                batch.check_stored(key.to_vec(), Expect::ModIndex(known.mod_index));
                entry.token = known.id.to_string();
            }
            // A batch token: nobody notices its end, but its parent's.
            None => {
                entry.renewable = false;
                if !known.entry.parent.is_empty() {
                    let parent = token::read(storage, &known.entry.parent).await?;
                    let parent = parent.ok_or_else(crate::message::error::invalid_token)?;
                    batch.check(parent.at, Expect::ModIndex(parent.mod_index));
                    entry.token.clone_from(&known.entry.parent);
                }
            }
        }
        Ok(entry)
    }

    /// A lease of what `announced` is about, or of what needed no such note: its id and how it is, and what was cut off of its time.
    async fn give_out(
        &self,
        storage: &Storage,
        lease: &Lease,
        announced: Option<Found>,
        batch: &mut Batch,
    ) -> Result<(String, u64, bool, Option<String>), ApiError> {
        let lifetime = Lifetime {
            ttl: lease.ttl,
            max_ttl: lease.max_ttl,
            ..self.mount.lifetime()
        };
        let (mut ttl, warning) = lifetime.ttl()?;
        let batch_token = self.caller.map(|caller| &caller.known.entry);
        if let Some(token) = batch_token.filter(|token| token.is_batch && token.expires_ms != 0) {
            ttl = ttl.min(token.ttl_left(self.now_ms).max(1));
        }
        let (id, was_ms, mut entry) = match announced {
            Some(found) => {
                batch.check(super::at(&found.id), Expect::ModIndex(found.mod_index));
                (found.id, Some(found.entry.expires_ms), found.entry)
            }
            None => {
                let quotas = &self.mounts.quotas.1;
                quotas
                    .admit_lease(storage, self.mounts, self.mount, self.path)
                    .await?;
                let entry = self.entry(storage, lease, batch).await?;
                (new_id(self.path)?, None, entry)
            }
        };
        entry.announced = false;
        entry.live(lease, ttl, self.now_ms)?;
        put(&id, was_ms, &entry, batch)?;
        Ok((id, ttl, entry.renewable, warning))
    }
}
