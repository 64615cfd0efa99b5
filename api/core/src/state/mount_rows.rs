//! A mount's own data as its engine sees them, and the batch that a transaction on them becomes.

use std::{
    collections::HashSet,
    sync::{Mutex, MutexGuard, PoisonError},
};

use async_trait::async_trait;
use futures_util::FutureExt as _;
use strongroom_kit::{
    Failure, Feature, Gathered, Lease, Page, Rows, Stored,
    page::Label,
    store::{Parse, Parsed},
};

use super::{leases::Early, mounts::Mount, password_policy::password_policy};
use crate::{
    message::error::ApiError,
    ports::{BarrierError, Expect},
    storage::{Batch, Entry, KnownKeys, Layer, Storage, StorageError},
};

/// A mount's own data, as its engine sees them.
pub(crate) struct MountRows<'a> {
    storage: &'a Storage,
    mount: &'a Mount,
    folder: String,
    wrapped: Layer,
    early: Option<&'a Early<'a>>,
    /// Only for a request that is expected to write.
    known: Option<Mutex<KnownKeys>>,
    is_rehearsal: bool,
}

impl<'a> MountRows<'a> {
    pub(crate) fn new(storage: &'a Storage, mount: &'a Mount) -> Self {
        Self {
            storage,
            mount,
            folder: mount.folder(),
            wrapped: mount.data_layer(),
            early: None,
            known: None,
            is_rehearsal: false,
        }
    }

    /// Sets [`Rows::is_rehearsal`].
    pub(crate) fn rehearsing(mut self, is_rehearsal: bool) -> Self {
        self.is_rehearsal = is_rehearsal;
        self
    }

    /// The same for a request that is expected to write: see [`MountRows::batch`].
    pub(crate) fn writing(mut self) -> Self {
        self.known = Some(Mutex::default());
        self
    }

    /// An empty batch, which need not encrypt the names again of what was read here.
    pub(crate) fn batch(&self) -> Batch {
        let known = self.known().map(|mut known| std::mem::take(&mut *known));
        Batch::knowing(known.unwrap_or_default())
    }

    fn known(&self) -> Option<MutexGuard<'_, KnownKeys>> {
        let known = self.known.as_ref()?;
        Some(known.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// The reads of a writing transaction become conditions through [`gather`], and all others through the storage's guard.
    fn note_read(
        &self,
        path: String,
        key: impl AsRef<[u8]> + Into<Vec<u8>>,
        written_at: Option<u64>,
    ) {
        match self.known() {
            Some(mut known) => known.add(path, key.into()),
            None => self.storage.note_read(key.as_ref(), written_at),
        }
    }

    /// Fails on a follower, for a read that cannot be a condition of its command.
    fn leave_to_leader(&self) -> Result<(), ApiError> {
        if self.storage.is_guarded() {
            return Err(ApiError::NotLeader);
        }
        Ok(())
    }

    /// The whole path of a folder in the mount.
    fn folder_at(&self, folder: &str) -> String {
        match folder {
            "" => self.folder.clone(),
            folder => self.at(folder),
        }
    }

    async fn list_folder(&self, folder: &str) -> Result<Vec<String>, ApiError> {
        Ok(self.storage.list(&self.folder_at(folder)).await?)
    }

    async fn read_label(&self, path: String, label: Label) -> Result<Option<String>, ApiError> {
        let stored = self.get(&path, false).await?;
        let label = stored.map(|stored| label(&stored.value)).transpose();
        Ok(label.map_err(StorageError::Malformed)?)
    }

    /// Reads a value that lacks the mount's layer, if the mount has had the other mode, or was changed after this request had read the
    /// mount table.
    async fn read_after_change(
        &self,
        path: &str,
        key: &[u8],
    ) -> Result<Option<Entry>, StorageError> {
        let layer = if self.storage.has_changed(&self.mount.layer_source()).await? {
            None
        } else if self.mount.seal_wrap_changed.is_none() {
            return Err(BarrierError::Damaged.into());
        } else if self.wrapped.is_direct() {
            Some(Layer::SealWrapped)
        } else {
            Some(Layer::Direct { cached: false })
        };
        self.storage.read_with(path, key, layer, false).await
    }

    /// The same for a request that may have something committed before its end.
    pub(crate) fn committing(mut self, early: &'a Early<'a>) -> Self {
        self.early = Some(early);
        self
    }

    /// The whole path of something in the mount.
    pub(crate) fn at(&self, path: &str) -> String {
        [self.folder.as_str(), "/", path].concat()
    }

    /// What protects a value at rest.
    pub(crate) fn layer(&self, wrapped: bool) -> Layer {
        if wrapped {
            self.wrapped
        } else {
            Layer::Barrier
        }
    }
}

#[async_trait]
impl Rows for MountRows<'_> {
    async fn get(&self, path: &str, wrapped: bool) -> Result<Option<Stored>, ApiError> {
        let changed = self.mount.seal_wrap_changed;
        let is_required = changed.is_none_or(|it| it.always_wrapped);
        let layer = Some(self.layer(wrapped)).filter(|it| is_required && *it != Layer::Barrier);
        // A cubbyhole may hold the wrapped response of an uncached mount.
        let is_cached = self.wrapped.is_cached() && self.mount.kind != "cubbyhole";
        let path = self.at(path);
        let key = self.storage.stored_key(&path)?;
        let found = match self.storage.read_with(&path, &key, layer, is_cached).await {
            Err(StorageError::Barrier(BarrierError::Damaged)) if layer.is_some() => {
                Box::pin(self.read_after_change(&path, &key)).await?
            }
            found => found?,
        };
        self.note_read(path, key, found.as_ref().map(|entry| entry.mod_index));
        Ok(found.map(|entry| Stored {
            value: entry.value,
            written_at: entry.mod_index,
        }))
    }

    async fn parsed(
        &self,
        path: &str,
        parse: Parse,
        is_fixed: bool,
    ) -> Result<Option<(Parsed, u64)>, ApiError> {
        let path = self.at(path);
        let (found, key) = self.storage.parsed(&path, parse, is_fixed).await?;
        self.note_read(path, &*key, found.as_ref().map(|(_, index)| *index));
        Ok(found)
    }

    async fn written_at(&self, path: &str, _wrapped: bool) -> Result<Option<u64>, ApiError> {
        let path = self.at(path);
        let key = self.storage.stored_key(&path)?;
        let written_at = self.storage.mod_index(&key).await?;
        self.note_read(path, key, written_at);
        Ok(written_at)
    }

    async fn glance(&self, path: &str, wrapped: bool) -> Result<Option<Stored>, ApiError> {
        self.leave_to_leader()?;
        self.get(path, wrapped).await
    }

    async fn list(&self, folder: &str) -> Result<Vec<String>, ApiError> {
        self.leave_to_leader()?;
        self.list_folder(folder).await
    }

    async fn list_page(&self, folder: &str, page: &Page) -> Result<Vec<String>, ApiError> {
        self.leave_to_leader()?;
        Ok(self.storage.page(&self.folder_at(folder), page).await?)
    }

    async fn labels_page(
        &self,
        folder: &str,
        page: &Page,
        label: Label,
    ) -> Result<Vec<String>, ApiError> {
        self.leave_to_leader()?;
        let read = |name: String| self.read_label(format!("{folder}/{name}"), label).boxed();
        self.storage.labels(&self.at(folder), page, &read).await
    }

    async fn list_versioned(&self, folder: &str) -> Result<Vec<String>, ApiError> {
        // Older versions change a folder without its version.
        if self.feature_level() < Feature::FolderVersions.level() {
            self.leave_to_leader()?;
        }
        self.list_folder(folder).await
    }

    fn feature_level(&self) -> u32 {
        self.storage.feature_level()
    }

    fn may_cache_secrets(&self) -> bool {
        self.wrapped.is_cached()
    }

    fn is_rehearsal(&self) -> bool {
        self.is_rehearsal
    }

    async fn password_policy(&self, name: &str) -> Result<Option<String>, Failure> {
        password_policy(self.storage, &self.mount.namespace, name).await
    }

    async fn commit(&self, gathered: Gathered, lease: Option<&Lease>) -> Result<(), Failure> {
        match self.early {
            Some(early) => early.commit(gather(self, gathered), lease).await,
            None => Err(Failure::NotLeader),
        }
    }

    async fn withdraw(&self) -> Result<(), Failure> {
        match self.early {
            Some(early) => early.withdraw().await,
            None => Ok(()),
        }
    }
}

/// A sealed node knows none.
pub(crate) struct NoMounts;

impl strongroom_kit::Mounts for NoMounts {
    fn by_accessor(&self, _accessor: &str) -> Option<(String, String)> {
        None
    }
}

#[async_trait]
impl strongroom_kit::Identities for NoMounts {
    async fn fill(&self, _entity_id: &str, _template: &str) -> Result<Option<String>, ApiError> {
        Ok(None)
    }
}

/// What a handler wants written, on the condition that what it has read is as it was.
pub(crate) fn gather(rows: &MountRows<'_>, gathered: Gathered) -> Batch {
    let mut batch = rows.batch();
    let mut writes = gathered.writes;
    // A few paths are compared sooner than hashed.
    let all_differ = match writes.as_slice() {
        [] | [_] => true,
        [one, other] => one.path != other.path,
        _ => false,
    };
    if !all_differ {
        // The last one to each path counts; in a command removals come last, whatever their place.
        let mut later = HashSet::new();
        writes.reverse();
        writes.retain(|write| later.insert(write.path.clone()));
    }
    // A conversion after a change of the mount's layer would miss these. A follower's guard has this condition already.
    let has_secrets = writes
        .iter()
        .any(|write| write.wrapped && write.value.is_some());
    if has_secrets && rows.mount.may_change_seal_wrap() && !rows.storage.is_guarded() {
        batch.check_layer(rows.mount.layer_source());
    }
    let mut reads = gathered.reads;
    // A login reads each of its groups several times.
    reads.sort_unstable();
    reads.dedup();
    for (path, written_at) in reads {
        let expect = written_at.map_or(Expect::Absent, Expect::ModIndex);
        batch.check(rows.at(&path), expect);
    }
    for write in writes {
        let path = rows.at(&write.path);
        match write.value {
            Some(mut value) => {
                let value = std::mem::take(&mut *value);
                batch.put(path, value, rows.layer(write.wrapped));
            }
            None => {
                batch.delete(path);
            }
        }
    }
    batch
}
