//! An engine's view of its mount's storage, and the conversion of a transaction on it into a batch.
//!
//! Of the trait methods, `glance` reads without adding a precondition, `written_at` returns a
//! value's `mod_index`, `withdraw` deletes the provisional lease, and `fill` expands an identity
//! template.

mod synchronous;

use std::{
    collections::HashSet,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use async_trait::async_trait;
use futures_util::FutureExt as _;
use parking_lot::{Mutex, MutexGuard};
use strongroom_kit::{
    Failure, Feature, Lease, Page, ReadWriteSet, StorageView, StoredValue,
    page::LabelFn,
    plugin::DatabasePlugins,
    store::{ParseFn, ParsedValue, Rotated},
};
use strongroom_responses::events::{RotatedObject, SystemEvent};

use super::{leases::EarlyCommit, mounts::Mount, password_policy::read_password_policy};
use crate::{
    message::{error::ApiError, request_state::SharedRequestState},
    ports::{BarrierError, Precondition, replication::RotationGuard},
    storage::{Batch, Layer, Storage, StorageEntry, StorageError, StoredKeyMemo},
};

/// The [`StorageView`] of one mount.
pub(crate) struct MountStorage<'a> {
    storage: &'a Storage,
    mount: &'a Mount,
    folder: String,
    data_layer: Layer,
    early_commit: Option<&'a EarlyCommit<'a>>,
    /// The stored keys of the paths read so far. `Some` only for a request that is expected to
    /// write.
    stored_keys: Option<Mutex<StoredKeyMemo>>,
    /// The highest `mod_index` read so far. A listing must not be older than its folder's version.
    newest_read: AtomicU64,
    /// Whether there is an import or a paused restore that is not activated.
    is_import_unactivated: bool,
    synchronous: Option<synchronous::SynchronousAccess>,
    rotation_guard: Option<&'a dyn RotationGuard>,
    database_plugins: Option<&'a Arc<dyn DatabasePlugins>>,
    /// Counts large values and listings for a client's request.
    request: Option<&'a SharedRequestState>,
    /// The rotations that the next batch commits.
    rotations: Mutex<Vec<SystemEvent>>,
}

impl<'a> MountStorage<'a> {
    pub(crate) fn new(storage: &'a Storage, mount: &'a Mount) -> Self {
        Self {
            storage,
            mount,
            folder: mount.folder(),
            data_layer: mount.data_layer(),
            early_commit: None,
            stored_keys: None,
            newest_read: AtomicU64::new(0),
            is_import_unactivated: false,
            synchronous: None,
            rotation_guard: None,
            database_plugins: None,
            request: None,
            rotations: Mutex::default(),
        }
    }

    /// Sets whether there is an import or a paused restore that is not activated, which is the
    /// result of [`StorageView::is_import_rehearsal`].
    pub(crate) fn with_unactivated_import(mut self, is_import_unactivated: bool) -> Self {
        self.is_import_unactivated = is_import_unactivated;
        self
    }

    /// Sets the source of [`StorageView::rotation_hold`].
    pub(crate) fn with_rotation_guard(mut self, guard: Option<&'a dyn RotationGuard>) -> Self {
        self.rotation_guard = guard;
        self
    }

    /// Sets the result of [`StorageView::database_plugins`].
    pub(crate) fn with_database_plugins(
        mut self,
        plugins: Option<&'a Arc<dyn DatabasePlugins>>,
    ) -> Self {
        self.database_plugins = plugins;
        self
    }

    /// Makes the read of a large value or listing fail if `request` gets no memory for it.
    pub(crate) fn with_memory_of(mut self, request: &'a SharedRequestState) -> Self {
        self.request = Some(request);
        self
    }

    fn reserve_memory(&self, bytes: usize) -> Result<(), ApiError> {
        self.request.map_or(Ok(()), |it| it.reserve_value(bytes))
    }

    /// Prepares the view for a request that is expected to write; see [`MountStorage::new_batch`].
    pub(crate) fn for_write(mut self) -> Self {
        self.stored_keys = Some(Mutex::default());
        self
    }

    /// Creates an empty batch that reuses the stored keys of the paths read here, instead of
    /// encrypting the names again.
    pub(crate) fn new_batch(&self) -> Batch {
        let stored_keys = self
            .stored_keys()
            .map(|mut stored_keys| std::mem::take(&mut *stored_keys));
        Batch::with_stored_keys(stored_keys.unwrap_or_default())
    }

    fn stored_keys(&self) -> Option<MutexGuard<'_, StoredKeyMemo>> {
        let stored_keys = self.stored_keys.as_ref()?;
        Some(stored_keys.lock())
    }

    /// Records a read. The reads of a writing transaction become preconditions through
    /// [`to_batch`], so only their stored keys are remembered here. Any other read becomes a
    /// precondition only if a follower executes the write; see [`Storage::record_read`].
    fn record_read(
        &self,
        path: String,
        key: impl AsRef<[u8]> + Into<Vec<u8>>,
        mod_index: Option<u64>,
    ) {
        self.newest_read
            .fetch_max(mod_index.unwrap_or(0), Ordering::Relaxed);
        match self.stored_keys() {
            Some(mut stored_keys) => stored_keys.add(path, key.into()),
            None => self.storage.record_read(key.as_ref(), mod_index),
        }
    }

    /// Fails in a write that a follower executes, which is then forwarded to the leader. For reads
    /// that cannot be expressed as a precondition of the command.
    fn require_leader(&self) -> Result<(), ApiError> {
        if self.storage.tracks_read_set() {
            return Err(ApiError::NotLeader);
        }
        Ok(())
    }

    /// The full storage path of a folder in the mount.
    fn full_folder_path(&self, folder: &str) -> String {
        match folder {
            "" => self.folder.clone(),
            folder => self.full_path(folder),
        }
    }

    /// Reads the record at `path`, and extracts its label: the text that a listing shows for it
    /// instead of its stored name.
    async fn read_label(&self, path: String, label: LabelFn) -> Result<Option<String>, ApiError> {
        let stored = self.get(&path, false).await?;
        let label = stored.map(|stored| label(&stored.value)).transpose();
        Ok(label.map_err(StorageError::Malformed)?)
    }

    /// Reads the value at the full path `path`, whose stored key is `key`.
    async fn read_entry(
        &self,
        path: &str,
        key: &[u8],
        seal_wrap: bool,
    ) -> Result<Option<StorageEntry>, StorageError> {
        // The stored bytes decide the layer (`None`) if the barrier is all that the value needs, or
        // if the mount once stored its secrets without seal wrap.
        let seal_wrap_change = self.mount.seal_wrap_changed;
        let is_layer_required = seal_wrap_change.is_none_or(|change| change.always_wrapped);
        let expected_layer = self.layer(seal_wrap);
        let layer = if is_layer_required && expected_layer != Layer::Barrier {
            Some(expected_layer)
        } else {
            None
        };

        // A cubbyhole may hold the wrapped response of a mount with uncached direct seal wrap.
        let may_cache = self.data_layer.may_be_cached() && self.mount.kind != "cubbyhole";
        match self.storage.read_with(path, key, layer, may_cache).await {
            Err(StorageError::Barrier(BarrierError::Damaged)) if layer.is_some() => {
                Box::pin(self.read_after_layer_change(path, key)).await
            }
            stored => stored,
        }
    }

    /// Reads a value that lacks the mount's current layer. If the layer has changed since this
    /// request read the mount table, any layer is accepted. Otherwise only the other mode of seal
    /// wrap (envelope or direct) is, and only if the mount's seal wrap was ever changed.
    async fn read_after_layer_change(
        &self,
        path: &str,
        key: &[u8],
    ) -> Result<Option<StorageEntry>, StorageError> {
        let layer = if self
            .storage
            .has_layer_changed(&self.mount.layer_source())
            .await?
        {
            None
        } else if self.mount.seal_wrap_changed.is_none() {
            return Err(BarrierError::Damaged.into());
        } else if self.data_layer.is_direct() {
            Some(Layer::SealWrapped)
        } else {
            Some(Layer::Direct { cached: false })
        };
        self.storage.read_uncached(path, key, layer).await
    }

    /// Allows the engine to commit writes before the end of the request.
    pub(crate) fn with_early_commit(mut self, early_commit: &'a EarlyCommit<'a>) -> Self {
        self.early_commit = Some(early_commit);
        self
    }

    /// The full storage path of a path in the mount.
    pub(crate) fn full_path(&self, path: &str) -> String {
        [self.folder.as_str(), "/", path].concat()
    }

    /// The encryption layer for a value, depending on whether the engine declares it as
    /// seal-wrapped.
    pub(crate) fn layer(&self, seal_wrap: bool) -> Layer {
        if seal_wrap {
            self.data_layer
        } else {
            Layer::Barrier
        }
    }
}

#[async_trait]
impl StorageView for MountStorage<'_> {
    async fn get(&self, path: &str, seal_wrap: bool) -> Result<Option<StoredValue>, ApiError> {
        let path = self.full_path(path);
        let key = self.storage.stored_key(&path)?;
        let stored = self.read_entry(&path, &key, seal_wrap).await?;
        self.reserve_memory(stored.as_ref().map_or(0, |entry| entry.value.len()))?;
        let mod_index = stored.as_ref().map(|entry| entry.mod_index);
        if let Some(previous) = self
            .previous_value((&path, &key), mod_index, seal_wrap)
            .await?
        {
            return Ok(previous.0);
        }
        self.record_read(path, key, mod_index);
        Ok(stored.map(|entry| StoredValue {
            value: entry.value,
            written_at: entry.mod_index,
        }))
    }

    async fn parsed(
        &self,
        path: &str,
        parse: ParseFn,
        is_fixed_path: bool,
    ) -> Result<Option<(ParsedValue, u64)>, ApiError> {
        let path = self.full_path(path);
        let (parsed, key) = self.storage.get_parsed(&path, parse, is_fixed_path).await?;
        let mod_index = parsed.as_ref().map(|(_, index)| *index);
        if let Some(previous) = self.previous_value((&path, &key), mod_index, false).await? {
            let Some(stored) = previous.0 else {
                return Ok(None);
            };
            let (parsed, _) = parse(&stored.value).map_err(StorageError::Malformed)?;
            return Ok(Some((parsed, stored.written_at)));
        }
        self.record_read(path, &*key, mod_index);
        Ok(parsed)
    }

    async fn written_at(&self, path: &str, _seal_wrap: bool) -> Result<Option<u64>, ApiError> {
        let path = self.full_path(path);
        let key = self.storage.reuse_stored_key(&path)?;
        let mod_index = self.storage.mod_index(&key).await?;
        if let Some(previous) = self.previous_value((&path, &key), mod_index, false).await? {
            return Ok(previous.0.map(|stored| stored.written_at));
        }
        self.record_read(path, key, mod_index);
        Ok(mod_index)
    }

    async fn glance(&self, path: &str, seal_wrap: bool) -> Result<Option<StoredValue>, ApiError> {
        self.require_leader()?;
        self.get(path, seal_wrap).await
    }

    async fn list(&self, folder: &str) -> Result<Vec<String>, ApiError> {
        self.require_leader()?;
        let folder = self.full_folder_path(folder);
        let names = self.storage.list(&folder).await?;
        self.reserve_memory(names.iter().map(String::len).sum::<usize>() + size_of_val(&*names))?;
        self.released_names(&folder, names).await
    }

    async fn list_page(&self, folder: &str, page: &Page) -> Result<Vec<String>, ApiError> {
        if page.is_unbounded() {
            return self.list(folder).await;
        }
        self.require_leader()?;
        let full_path = self.full_folder_path(folder);
        let names = self.storage.page(&full_path, page).await?;
        if self.unreleased_names(&full_path).await?.is_empty() {
            return Ok(names);
        }
        Ok(page.select(self.list(folder).await?))
    }

    async fn labels_page(
        &self,
        folder: &str,
        page: &Page,
        label: LabelFn,
    ) -> Result<Vec<String>, ApiError> {
        self.require_leader()?;
        let read = |name: String| self.read_label(format!("{folder}/{name}"), label).boxed();
        self.storage
            .labels_page(&self.full_path(folder), page, &read)
            .await
    }

    async fn list_versioned(&self, folder: &str) -> Result<Vec<String>, ApiError> {
        // A folder's version is a stored value that is rewritten with every change to its entries.
        // Below this feature level, a node may not rewrite it, so a precondition on it does not
        // protect the listing.
        if self.feature_level() < Feature::FolderVersions.level() {
            self.require_leader()?;
        }
        let folder = self.full_folder_path(folder);
        let min_index = self.newest_read.load(Ordering::Relaxed);
        let names = self.storage.list_cached(&folder, min_index).await?;
        self.released_names(&folder, names).await
    }

    fn feature_level(&self) -> u32 {
        self.storage.feature_level()
    }

    fn database_plugins(&self) -> Option<Arc<dyn DatabasePlugins>> {
        self.database_plugins.cloned()
    }

    fn timeline(&self) -> String {
        self.storage.timeline()
    }

    fn may_cache_secrets(&self) -> bool {
        self.data_layer.may_be_cached()
    }

    fn is_import_rehearsal(&self) -> bool {
        self.is_import_unactivated
    }

    async fn rotation_hold(&self) -> Option<String> {
        if self.refuses_changes() {
            return Some(
                "the mount has dr_synchronous, and no DR secondary confirms changes".into(),
            );
        }
        self.rotation_guard?.rotation_hold().await
    }

    fn report_rotation(&self, rotated: Rotated, name: &str) {
        let object = |kind| RotatedObject {
            mount_point: self.mount.path.clone(),
            mount_type: self.mount.kind.clone(),
            kind,
            name: name.to_owned(),
        };
        let event = if let Rotated::Credential(kind) = rotated {
            SystemEvent::CredentialRotated(object(kind))
        } else {
            SystemEvent::KeyRotated(object("key"))
        };
        self.rotations.lock().push(event);
    }

    fn has_unconfirmed_change(&self, path: &str) -> bool {
        self.was_undone(path)
    }

    async fn password_policy(&self, name: &str) -> Result<Option<String>, Failure> {
        read_password_policy(self.storage, &self.mount.namespace, name).await
    }

    async fn commit(&self, changes: ReadWriteSet, lease: Option<&Lease>) -> Result<(), Failure> {
        match self.early_commit {
            Some(early_commit) => {
                early_commit
                    .commit(self.prepare_batch(changes).await?, lease)
                    .await
            }
            None => Err(Failure::NotLeader),
        }
    }

    async fn commit_without_secondary(&self, changes: ReadWriteSet) -> Result<(), Failure> {
        let early_commit = self.early_commit.ok_or(Failure::NotLeader)?;
        early_commit.commit(to_batch(self, changes), None).await
    }

    async fn withdraw(&self) -> Result<(), Failure> {
        match self.early_commit {
            Some(early_commit) => early_commit.delete_provisional_lease().await,
            None => Ok(()),
        }
    }
}

/// Mount and identity lookups that find nothing, for example on a sealed node.
pub(crate) struct EmptyLookups;

impl strongroom_kit::MountLookup for EmptyLookups {
    fn by_accessor(&self, _accessor: &str) -> Option<(String, String)> {
        None
    }
}

#[async_trait]
impl strongroom_kit::IdentityLookup for EmptyLookups {
    async fn fill(&self, _entity_id: &str, _template: &str) -> Result<Option<String>, ApiError> {
        Ok(None)
    }
}

/// Builds the batch with a handler's writes, on the precondition that nothing it has read has
/// changed.
pub(crate) fn to_batch(mount_storage: &MountStorage<'_>, changes: ReadWriteSet) -> Batch {
    let mut batch = mount_storage.new_batch();
    batch.report(mount_storage.rotations.lock().drain(..));
    let mut writes = changes.writes;
    // For up to two paths, a comparison is faster than hashing.
    let are_paths_distinct = match writes.as_slice() {
        [] | [_] => true,
        [first, second] => first.path != second.path,
        _ => false,
    };
    if !are_paths_distinct {
        // Keep only the last write to each path: a batch's deletions are applied after its puts
        // (`StoredBatch::deletes`), whatever order the handler wrote them in.
        let mut seen_paths = HashSet::new();
        writes.reverse();
        writes.retain(|write| seen_paths.insert(write.path.clone()));
    }

    // Without this precondition, a conversion after a change of the mount's layer could miss these
    // writes, and so could the recovery of a mount that is disabled meanwhile. A follower's write
    // needs none: it is conditional on the whole mount table.
    let has_secrets = writes
        .iter()
        .any(|write| write.wrapped && write.value.is_some());
    if (has_secrets || (!writes.is_empty() && mount_storage.mount.is_recoverable()))
        && mount_storage.mount.may_change_seal_wrap()
        && !mount_storage.storage.tracks_read_set()
    {
        batch.require_same_layer(mount_storage.mount.layer_source());
    }

    let mut reads = changes.reads;
    // A login reads each of its groups several times.
    reads.sort_unstable();
    reads.dedup();
    for (path, mod_index) in reads {
        let precondition = mod_index.map_or(Precondition::Absent, Precondition::ModIndex);
        batch.check(mount_storage.full_path(&path), precondition);
    }

    for write in writes {
        let path = mount_storage.full_path(&write.path);
        match write.value {
            Some(mut value) => {
                let value = std::mem::take(&mut *value);
                batch.put(path, value, mount_storage.layer(write.wrapped));
            }
            None => {
                batch.delete(path);
            }
        }
    }
    batch
}
