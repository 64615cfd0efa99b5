//! Brings the staged data of a restore up to date with the current data, one value at a time: kept
//! values are encrypted again with the snapshot's keys, and renewals, the revocations of batch
//! tokens and the heads of the audit logs are carried over.
//!
//! Invariants
//! - The result for a key depends on its value now, not on how that has changed. So a key may be
//!   processed any number of times, provided that one of them follows its last write.
//! - A value keeps its encryption layer.
//!
//! Outdated index entries stay in the staged data, because their readers look up the lease or token
//! anyway, and then delete them.

use std::io;

use bytes::Bytes;
use futures_util::future::BoxFuture;

use super::{
    keep::{KeepPlan, indexed_token},
    renewals::ExpiryComparison,
    snapshot::{SnapshotReadError, SnapshotSource, StoredRow, strip_folder},
};
use crate::{
    ports::restore_impact::RestoreImpact,
    state::{
        audit_heads::AUDIT_HEADS_FOLDER,
        core::Core,
        leases::{self, DUE_REVOCATIONS_FOLDER, PENDING_REVOCATIONS_FOLDER},
        token::{self, LEASES_FOLDER, NON_ROOT_TOKENS_FOLDER, ROOT_TOKENS_FOLDER, owner},
    },
    storage::{Batch, Layer, synchronous::undo_path_after},
};

/// The number of keys that [`KeptKeys::next_page`] lists at once.
const PAGE_KEYS: usize = 1000;

/// The result of reading a staged value.
pub type StagedValue = BoxFuture<'static, io::Result<Option<Bytes>>>;

/// A change to the staged data.
#[derive(Debug)]
#[non_exhaustive]
pub struct StagedChange {
    /// The values to stage.
    pub rows: Vec<StoredRow>,
    /// A key whose staged value must not be restored.
    pub deleted: Option<Bytes>,
}

impl From<Vec<StoredRow>> for StagedChange {
    fn from(rows: Vec<StoredRow>) -> Self {
        Self {
            rows,
            deleted: None,
        }
    }
}

/// The current data of a cluster in which a snapshot is staged.
#[derive(Clone, Copy)]
pub struct PresentState<'a> {
    /// The cluster.
    pub core: &'a Core,
    /// The snapshot.
    pub source: SnapshotSource<'a>,
    /// What is kept.
    pub plan: &'a KeepPlan,
    /// Reads the staged value under a key.
    pub staged: &'a (dyn Fn(Bytes) -> StagedValue + Sync),
}

impl<'a> PresentState<'a> {
    /// Lists the keys of everything that is kept.
    #[must_use]
    pub fn kept_keys(&self) -> KeptKeys<'a> {
        let revocations = self.plan.revocations.storage_paths();
        let paths = self.plan.kept.storage_paths().chain(revocations);
        KeptKeys {
            core: self.core,
            paths: paths
                .map(String::as_str)
                .chain([AUDIT_HEADS_FOLDER])
                .collect(),
            after: None,
        }
    }

    /// Whether the plan still holds: no kept mount was moved or disabled, and the restored feature
    /// level allows what may have been written since.
    ///
    /// # Errors
    /// When the mount table cannot be read.
    pub async fn matches_plan(&self) -> Result<bool, SnapshotReadError> {
        if self.plan.is_empty() {
            return Ok(true);
        }
        let storage = self.core.storage();
        let table = self.core.mounts().current(storage).await?;
        Ok(self.plan.matches(&table) && storage.feature_level() <= self.source.feature_level)
    }

    /// The path of the kept mount that stores `key`, for an error message.
    #[must_use]
    pub fn mount_of(&self, key: &[u8]) -> Option<&'a str> {
        let path = self.core.storage().barrier().path(key).ok()??;
        let mut mounts = self.plan.mounts.values();
        let mount = mounts.find(|mount| strip_folder(&path, &mount.folder()).is_some())?;
        Some(&mount.path)
    }

    /// Like [`Self::carry_over`], but also moves the undo records of kept mounts to where readers
    /// look for them after the restore with the hexadecimal ID `restore`. Otherwise, that restore
    /// would release changes that the DR secondaries lack.
    ///
    /// # Errors
    /// As [`Self::carry_over`].
    pub async fn carry_over_to(
        &self,
        restore: &str,
        key: &[u8],
        now_ms: u64,
    ) -> Result<StagedChange, SnapshotReadError> {
        let storage = self.core.storage();
        let path = storage.barrier().path(key)?.unwrap_or_default();
        match path.strip_prefix(&storage.undo_path("")) {
            Some(value_path) if self.plan.kept.has_value(&path) => {
                let destination = undo_path_after(restore, value_path);
                self.copy_kept_value(&path, key, &destination).await
            }
            Some(_) | None => self.carry_over(key, now_ms).await,
        }
    }

    /// What the current value under `key`, or its absence, changes in the staged data.
    ///
    /// # Errors
    /// When the value cannot be read, or the snapshot's keys cannot encrypt it.
    pub async fn carry_over(
        &self,
        key: &[u8],
        now_ms: u64,
    ) -> Result<StagedChange, SnapshotReadError> {
        let path = self.core.storage().barrier().path(key)?.unwrap_or_default();
        if self.plan.revocations.has_value(&path) {
            return Ok(self.merge_revocations(&path, key).await?.into());
        }
        if strip_folder(&path, AUDIT_HEADS_FOLDER).is_some() {
            // Evidence about past requests must not prevent the restore that ends an outage.
            let copied = self.copy_audit_head(&path, key).await;
            let rows = copied.unwrap_or_else(|error| {
                tracing::warn!(%error, "the restore loses a head of an audit log");
                Vec::new()
            });
            return Ok(rows.into());
        }
        if let Some(batch) = self.read_kept_token(&path).await? {
            return Ok(self.source.encrypt(batch).await?.into());
        }
        if !self.plan.kept.has_value(&path) {
            return Ok(self.amend_expiry(&path, now_ms).await?.into());
        }
        self.copy_kept_value(&path, key, &path).await
    }

    async fn copy_kept_value(
        &self,
        path: &str,
        key: &[u8],
        destination: &str,
    ) -> Result<StagedChange, SnapshotReadError> {
        match self.read_kept_value(path, key, destination).await? {
            Some(batch) => Ok(self.source.encrypt(batch).await?.into()),
            None => Ok(StagedChange {
                rows: Vec::new(),
                deleted: self.read_staged(destination).await?.map(|(key, _)| key),
            }),
        }
    }

    /// The head at `path`, unless the snapshot has it too. Heads never change.
    async fn copy_audit_head(
        &self,
        path: &str,
        key: &[u8],
    ) -> Result<Vec<StoredRow>, SnapshotReadError> {
        if self.read_staged(path).await?.is_none()
            && let Some(batch) = self.read_kept_value(path, key, path).await?
        {
            return Ok(self.source.encrypt(batch).await?);
        }
        Ok(Vec::new())
    }

    /// The value at `path` with the revocations of both the current and the staged data.
    async fn merge_revocations(
        &self,
        path: &str,
        key: &[u8],
    ) -> Result<Vec<StoredRow>, SnapshotReadError> {
        let storage = self.core.storage();
        let current = storage.read_uncached(path, key, Some(Layer::Barrier));
        let Some(current) = current.await? else {
            return Ok(Vec::new());
        };
        let merged = match self.read_staged(path).await? {
            Some((_, staged)) => {
                let restored = self.source.decrypt(path, &staged).await?;
                owner::merge_records(path, &current.value, &restored)
                    .map_err(|_| SnapshotReadError::Malformed)?
            }
            None => current.value.to_vec(),
        };
        let mut batch = Batch::default();
        batch.put(path, merged, Layer::Barrier);
        Ok(self.source.encrypt(batch).await?)
    }

    /// The writes that store the token which `path` holds or indexes, if it is kept.
    async fn read_kept_token(&self, path: &str) -> Result<Option<Batch>, SnapshotReadError> {
        let id = strip_folder(path, NON_ROOT_TOKENS_FOLDER).or_else(|| indexed_token(path));
        if self.plan.kept.has_auth_methods()
            && let Some(id) = id
            && let Some(stored) = token::read(self.core.storage(), id).await?
            && self.plan.kept.has_token(&stored.entry)
        {
            let mut batch = Batch::default();
            let entry = &stored.entry;
            token::replace(self.source.barrier, id, entry, entry, &mut batch)
                .map_err(|_| SnapshotReadError::Malformed)?;
            return Ok(Some(batch));
        }
        Ok(None)
    }

    /// The writes that store the value of `path` at `destination`, with its index entries, if it exists.
    async fn read_kept_value(
        &self,
        path: &str,
        key: &[u8],
        destination: &str,
    ) -> Result<Option<Batch>, SnapshotReadError> {
        let storage = self.core.storage();
        let mut batch = Batch::default();
        if let Some(id) = strip_folder(path, LEASES_FOLDER) {
            let Some(lease) = leases::read(storage, id).await? else {
                return Ok(None);
            };
            leases::put(id, None, &lease.entry, &mut batch)
                .map_err(|_| SnapshotReadError::Malformed)?;
            return Ok(Some(batch));
        }

        let stored = storage.stored_value(key).await?;
        let entry = storage.read_uncached(path, key, None).await?;
        let Some((stored, mut entry)) = stored.zip(entry) else {
            return Ok(None);
        };
        batch.put(
            destination,
            std::mem::take(&mut *entry.value),
            storage.layer_of(&stored),
        );
        // The time of its next attempt is only in the expiry index, so it is retried at once.
        if let Some(queue_path) = strip_folder(path, PENDING_REVOCATIONS_FOLDER) {
            let due_path = format!("{DUE_REVOCATIONS_FOLDER}/{queue_path}");
            batch.put(due_path, Vec::new(), Layer::Barrier);
        }
        Ok(Some(batch))
    }

    async fn amend_expiry(
        &self,
        path: &str,
        now_ms: u64,
    ) -> Result<Vec<StoredRow>, SnapshotReadError> {
        let folders = [LEASES_FOLDER, NON_ROOT_TOKENS_FOLDER, ROOT_TOKENS_FOLDER];
        if !folders
            .iter()
            .any(|folder| strip_folder(path, folder).is_some())
        {
            return Ok(Vec::new());
        }
        let Some(row) = self.read_staged(path).await? else {
            return Ok(Vec::new());
        };
        let mut comparison = ExpiryComparison {
            source: self.source,
            current: Some(self.core.storage()),
            plan: Some(self.plan),
            now_ms,
            // The report has the findings of the scan, which counts each token and lease once.
            impact: &mut RestoreImpact::default(),
        };
        comparison.amend(&row).await
    }

    async fn read_staged(&self, path: &str) -> Result<Option<StoredRow>, SnapshotReadError> {
        let key = Bytes::from(self.source.barrier.key(path)?);
        let value = (self.staged)(key.clone()).await?;
        Ok(value.map(|value| (key, value)))
    }
}

/// One pass over the current keys of what a restore keeps.
pub struct KeptKeys<'a> {
    core: &'a Core,
    /// The remaining paths. `after` points into the last one.
    paths: Vec<&'a str>,
    after: Option<Bytes>,
}

impl KeptKeys<'_> {
    /// The next keys, some of which may have no value, or `None` at the end.
    ///
    /// # Errors
    /// When the current data cannot be listed.
    pub async fn next_page(&mut self) -> Result<Option<Vec<Bytes>>, SnapshotReadError> {
        let Some(&path) = self.paths.last() else {
            return Ok(None);
        };
        let storage = self.core.storage();
        let mut keys = storage
            .keys_after(path, self.after.as_deref(), PAGE_KEYS)
            .await?;
        self.after = keys.last().cloned();
        if keys.is_empty() {
            keys.push(storage.stored_key(path)?.into());
            self.paths.pop();
        }
        Ok(Some(keys))
    }
}
