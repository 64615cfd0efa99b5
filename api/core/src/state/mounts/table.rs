//! The in-memory mount table, and the cache that keeps it in step with storage.
//!
//! Invariant: a table shares all unchanged data with its predecessor, so a change costs about the
//! same with ten mounts as with ten thousand.

use std::{
    collections::BTreeSet,
    sync::{Arc, OnceLock},
    time::Instant,
};

use arc_swap::ArcSwap;
use rpds::RedBlackTreeMapSync as Map;
use strongroom_kit::{Feature, StoredRecord};
use tokio::{sync::Mutex, task::coop::consume_budget};

use super::{
    ENTRY_VERSION, FOLDER, LeaseLimits, Mount, MountChange, VERSION_PATH,
    changes::{self, MountChangeRecord},
    parse, put,
    queue::{MountChangePermit, MountChangeQueue},
};
use crate::{
    audit,
    message::error::ApiError,
    ports::{Precondition, RequestId, StoreError, replication::DrRole},
    state::{
        catalog::catalog, import_state::ImportState, namespaces::Namespace, quotas::Quotas,
        web::WebSettings,
    },
    storage::{Batch, Layer, Storage, StorageError},
};

/// The storage paths of the settings that every request depends on: audit devices, quotas, and the
/// settings for browsers.
const SETTINGS_PATHS: [&str; 4] = ["sys/audit", "sys/auditing", "sys/quotas", "sys/web"];
/// The maximum number of attempts at a reload or a change while concurrent changes interfere.
const MAX_ATTEMPTS: usize = 16;

/// All mounts, and the settings that every request needs, as of one version.
#[derive(Clone, Debug, Default)]
pub struct MountTable {
    /// The log index of the last change.
    pub version: u64,
    /// The cluster's DR role when the table was read.
    dr_role: DrRole,
    /// The mounts of all namespaces, by full path.
    pub mounts: Map<String, Arc<Mount>>,
    by_uuid: Map<String, Arc<Mount>>,
    by_accessor: Map<String, Arc<Mount>>,
    /// The mounts by namespace ID, then by full path.
    by_namespace: Map<(String, String), Arc<Mount>>,
    /// The mounts whose engine has a periodic task, by UUID.
    periodic: Map<String, Arc<Mount>>,
    /// The mounts with `dr_synchronous`, by full path.
    synchronous: Map<String, Arc<Mount>>,
    /// The number of mounts under each first path segment.
    counts_by_first_segment: Map<String, usize>,
    /// The same mounts as `namespaces`, by namespace ID.
    namespace_ids: Map<String, Arc<Mount>>,
    /// The number that the next change gets in the [log of changes](changes). `None` below feature
    /// level 2.
    next_change_number: Option<u64>,
    /// The `sys/` mount of each namespace but the root, by the namespace's path.
    pub(crate) namespaces: Map<String, Arc<Mount>>,
    audit: LoadedSettings<audit::AuditTable>,
    auditing: LoadedSettings<audit::ClusterAuditing>,
    quotas: LoadedSettings<Quotas>,
    web: LoadedSettings<WebSettings>,
    pub(crate) import: LoadedSettings<ImportState>,
}

/// The settings of one kind, as they were read from storage.
#[derive(Debug, Default)]
pub(crate) struct LoadedSettings<T> {
    /// The log index of their last write; 0 if they are not stored.
    pub(crate) mod_index: u64,
    pub(crate) value: Arc<T>,
}

// A derived implementation would require `T: Clone`.
impl<T> Clone for LoadedSettings<T> {
    fn clone(&self) -> Self {
        Self {
            mod_index: self.mod_index,
            value: Arc::clone(&self.value),
        }
    }
}

impl MountTable {
    pub(crate) fn audit_table(&self) -> &audit::AuditTable {
        &self.audit.value
    }

    pub(crate) fn auditing(&self) -> audit::ClusterAuditing {
        *self.auditing.value
    }

    /// Brings the running audit devices up to date with this table.
    pub(crate) fn configure_audit(&self, broker: &audit::AuditBroker) {
        // First, so that a declared device never lacks the salt of one that has been disabled.
        broker.apply_imported_salts(self.version, &self.import.value.unused_salts);
        broker.apply_table(self.audit.mod_index, &self.audit.value);
        broker.apply_auditing(self.auditing.mod_index, self.auditing());
    }

    pub(crate) fn quotas(&self) -> &Quotas {
        &self.quotas.value
    }

    pub(crate) fn web_settings(&self) -> &Arc<WebSettings> {
        &self.web.value
    }

    pub(crate) fn import_state(&self) -> &ImportState {
        &self.import.value
    }

    /// The mount that serves `path` (without the leading `/v1/`), and the path relative to that
    /// mount.
    #[must_use]
    pub fn route<'p>(&self, path: &'p str) -> Option<(&Arc<Mount>, &'p str)> {
        match self.find_by_prefix(path) {
            Some(matched) => Some(matched),
            None => Some((self.mounts.get(&[path, "/"].concat())?, "")),
        }
    }

    fn is_as_of(&self, version: u64, role: DrRole) -> bool {
        self.version == version && version != 0 && self.dr_role == role
    }

    /// The mount whose path is a prefix of `path`, and the rest of `path`.
    fn find_by_prefix<'p>(&self, path: &'p str) -> Option<(&Arc<Mount>, &'p str)> {
        memchr::memchr_iter(b'/', path.as_bytes()).find_map(|index| {
            let (folder, relative_path) = path.split_at_checked(index + 1)?;
            Some((self.mounts.get(folder)?, relative_path))
        })
    }

    /// The mounts at and below `folder`, ordered by path.
    pub(crate) fn mounts_under<'t>(
        &'t self,
        folder: &str,
    ) -> impl Iterator<Item = &'t Arc<Mount>> + use<'t> {
        let folder = folder.to_owned();
        let from_folder = self.mounts.range(folder.clone()..);
        let below = from_folder.take_while(move |(path, _)| path.starts_with(&folder));
        below.map(|(_, mount)| mount)
    }

    /// The mount with this UUID, even if it is being removed.
    pub(crate) fn find_by_uuid(&self, uuid: &str) -> Option<&Arc<Mount>> {
        self.by_uuid.get(uuid)
    }

    /// The mount with this accessor, in any namespace.
    pub(crate) fn find_by_accessor(&self, accessor: &str) -> Option<&Arc<Mount>> {
        self.by_accessor.get(accessor)
    }

    /// The mounts of one namespace, without those of its descendants, ordered by path.
    pub(crate) fn mounts_in_namespace<'t>(
        &'t self,
        namespace: &'t Namespace,
    ) -> impl Iterator<Item = &'t Arc<Mount>> {
        let first = (namespace.id().to_owned(), String::new());
        let mounts = self.by_namespace.range(first..).map(|(_, mount)| mount);
        mounts.take_while(move |mount| mount.namespace == *namespace)
    }

    /// The mounts whose engine has periodic work.
    pub(crate) fn periodic(&self) -> impl Iterator<Item = &Arc<Mount>> {
        self.periodic.values()
    }

    /// The mounts with `dr_synchronous`.
    pub fn synchronous(&self) -> impl Iterator<Item = &Arc<Mount>> {
        self.synchronous.values()
    }

    /// The number of mounts whose path begins with this segment.
    pub(crate) fn mount_count_under(&self, segment: &str) -> usize {
        self.counts_by_first_segment
            .get(segment)
            .copied()
            .unwrap_or_default()
    }

    /// The namespace with this ID, unless it is the root.
    pub(crate) fn namespace_with_id(&self, id: &str) -> Option<&Namespace> {
        self.namespace_ids
            .get(id)
            .map(|system_mount| &system_mount.namespace)
    }

    /// The `sys/` mount of a namespace other than the root, if the namespace still exists.
    pub(crate) fn system_mount(&self, namespace: &Namespace) -> Option<&Arc<Mount>> {
        let candidate = self.namespaces.get(namespace.path());
        candidate.filter(|system_mount| system_mount.namespace == *namespace)
    }

    /// Builds a table from `mounts` instead of storage. Their UUIDs must be distinct.
    pub(crate) fn from_mounts(mounts: impl Iterator<Item = Mount>) -> Self {
        let mut table = Self::default();
        mounts.for_each(|mount| table.insert(mount));
        table
    }

    /// Adds a mount whose UUID is not in the table.
    fn insert(&mut self, mount: Mount) {
        let mount = Arc::new(mount);
        let id = mount.namespace.id().to_owned();
        if mount.kind == "system" && !mount.namespace.is_root() {
            self.namespaces
                .insert_mut(mount.namespace.path().to_owned(), Arc::clone(&mount));
            self.namespace_ids
                .insert_mut(id.clone(), Arc::clone(&mount));
        }
        if mount
            .engine()
            .is_some_and(|engine| engine.periodic_interval().is_some())
        {
            self.periodic
                .insert_mut(mount.uuid.clone(), Arc::clone(&mount));
        }
        if mount.dr_synchronous {
            self.synchronous
                .insert_mut(mount.path.clone(), Arc::clone(&mount));
        }

        let segment = first_segment(&mount.path);
        let count = self.mount_count_under(segment) + 1;
        self.counts_by_first_segment
            .insert_mut(segment.to_owned(), count);
        self.by_namespace
            .insert_mut((id, mount.path.clone()), Arc::clone(&mount));
        self.by_uuid
            .insert_mut(mount.uuid.clone(), Arc::clone(&mount));
        self.by_accessor
            .insert_mut(mount.accessor.clone(), Arc::clone(&mount));
        self.mounts.insert_mut(mount.path.clone(), mount);
    }

    fn remove(&mut self, uuid: &str) {
        let Some(mount) = self.find_by_uuid(uuid).cloned() else {
            return;
        };
        let id = mount.namespace.id();
        if mount.kind == "system" {
            self.namespaces.remove_mut(mount.namespace.path());
            self.namespace_ids.remove_mut(id);
        }
        self.periodic.remove_mut(uuid);
        self.synchronous.remove_mut(&mount.path);

        let segment = first_segment(&mount.path);
        match self.mount_count_under(segment) {
            0 | 1 => {
                self.counts_by_first_segment.remove_mut(segment);
            }
            count => self
                .counts_by_first_segment
                .insert_mut(segment.to_owned(), count - 1),
        }

        self.by_namespace
            .remove_mut(&(id.to_owned(), mount.path.clone()));
        self.by_uuid.remove_mut(uuid);
        self.by_accessor.remove_mut(&mount.accessor);
        self.mounts.remove_mut(&mount.path);
    }

    /// In namespaces that are being deleted, marks all mounts except `sys/` as tainted (being
    /// removed), so that no request is routed to them. The mark is not stored. Only the namespaces
    /// of the `reloaded` mounts can still have untainted mounts.
    fn taint_mounts_of_deleted_namespaces(&mut self, reloaded: &BTreeSet<String>) {
        let deleted: BTreeSet<_> = reloaded
            .iter()
            .filter_map(|uuid| self.system_mount(&self.find_by_uuid(uuid)?.namespace))
            .filter(|system_mount| system_mount.state.tainted)
            .map(|system_mount| system_mount.namespace.path())
            .collect();

        let contained_mounts: Vec<_> = deleted
            .into_iter()
            .flat_map(|folder| self.mounts_under(folder))
            .filter(|mount| mount.kind != "system" && !mount.tainted)
            .map(|mount| Mount::clone(mount))
            .collect();
        for mount in contained_mounts {
            self.remove(&mount.uuid);
            self.insert(Mount {
                tainted: true,
                ..mount
            });
        }
    }

    /// Makes `batch` conditional on this table still being the current version.
    pub(crate) fn require_unchanged(&self, batch: &mut Batch) {
        let precondition = match self.version {
            0 => Precondition::Absent,
            version => Precondition::ModIndex(version),
        };
        batch.check(VERSION_PATH, precondition);
    }

    /// Adds the writes and removals of mounts to `batch`, on the precondition that the table is
    /// unchanged. Bumps the table version even if both lists are empty.
    pub(crate) fn write_changes(
        &self,
        written: &[&Mount],
        removed: &[&Mount],
        batch: &mut Batch,
    ) -> Result<(), StorageError> {
        for mount in written {
            if mount.version != ENTRY_VERSION {
                return Err(StorageError::Malformed("mount"));
            }
            put(batch, mount);
        }
        batch.deletes(removed.iter().map(|mount| mount.stored_path()));
        let changed_mounts = written.iter().chain(removed);
        self.require_unchanged(batch);
        self.record_change(
            changed_mounts.map(|mount| mount.uuid.clone()).collect(),
            batch,
        )
    }

    /// Records in `batch` that it is the next change of this table and affects the mounts with
    /// these `uuids`.
    fn record_change(&self, uuids: Vec<String>, batch: &mut Batch) -> Result<(), StorageError> {
        let change = MountChangeRecord {
            after: self.version,
            uuids,
            number: self.next_change_number,
        };
        changes::record_change(&change, batch)
    }

    /// Whether another mount has the accessor of `new`. Accessors are short enough to collide, and
    /// they identify the mount in quotas and in the caches of connections to external systems.
    pub(crate) fn has_accessor_collision(&self, new: &Mount) -> bool {
        self.find_by_accessor(&new.accessor)
            .is_some_and(|mount| mount.uuid != new.uuid)
    }

    /// The mount that `path` would collide with.
    #[must_use]
    pub fn conflict(&self, path: &str) -> Option<&Arc<Mount>> {
        let enclosing = self.find_by_prefix(path).map(|(mount, _)| mount);
        enclosing.or_else(|| self.mounts_under(path).next())
    }
}

fn first_segment(path: &str) -> &str {
    path.split_once('/').map_or(path, |(first, _)| first)
}

/// Why a mount was not changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MountError {
    /// The change was rejected. The message is for the caller.
    #[error("{0}")]
    Refused(String),
    /// See [`StorageError`].
    #[error(transparent)]
    Storage(#[from] StorageError),
}

impl From<MountError> for ApiError {
    fn from(error: MountError) -> Self {
        match error {
            MountError::Refused(reason) => Self::BadRequest(reason),
            MountError::Storage(error) => error.into(),
        }
    }
}

/// Caches the mount table, and reloads it when the stored version changes.
#[derive(Default)]
pub struct MountTableCache {
    table: ArcSwap<MountTable>,
    /// The stored key of [`VERSION_PATH`], cached because every request needs it.
    version_key: OnceLock<Vec<u8>>,
    limits: LeaseLimits,
    queue: MountChangeQueue,
    /// Held while the table is reloaded, so that concurrent requests do it once.
    reload_lock: Mutex<()>,
}

impl MountTableCache {
    /// Creates an empty cache. The table is loaded on first use.
    #[must_use]
    pub fn new(limits: LeaseLimits) -> Self {
        Self {
            limits,
            ..Self::default()
        }
    }

    /// The system-wide TTLs, for mounts that set none.
    pub(crate) fn limits(&self) -> LeaseLimits {
        self.limits
    }

    /// The table as of this node's state. For a linearizable result, call [`Storage::linearize`]
    /// first.
    pub async fn current(&self, storage: &Storage) -> Result<Arc<MountTable>, StorageError> {
        let version = self.version(storage).await?;
        let cached = self.table.load_full();
        if cached.is_as_of(version, storage.barrier().dr_role()) {
            return Ok(cached);
        }
        Box::pin(self.refresh(storage)).await
    }

    async fn refresh(&self, storage: &Storage) -> Result<Arc<MountTable>, StorageError> {
        let _reload_guard = self.reload_lock.lock().await;
        let mut version = self.version(storage).await?;
        // Another request may have reloaded the table while this one waited for the lock.
        let cached = self.table.load_full();
        let role = storage.barrier().dr_role();
        if cached.is_as_of(version, role) {
            return Ok(cached);
        }

        // `table` always has at least the changes up to `table.version`, so another attempt needs
        // to reload only the mounts that have changed since.
        let mut table = MountTable::clone(&cached);
        let mut reloaded = BTreeSet::new();
        for _ in 0..MAX_ATTEMPTS {
            // Change records that came through DR replication refer to the log indexes of another
            // cluster, so the whole table is reloaded.
            let can_use_change_log = table.dr_role == role && !role.is_secondary();
            let known_version = if can_use_change_log { table.version } else { 0 };
            let missed = changes::changes_since(storage, known_version).await?;
            let uuids = match missed.uuids {
                Some(uuids) => uuids,
                None => {
                    table = MountTable::default();
                    storage.list(FOLDER).await?.into_iter().collect()
                }
            };

            self.reload_mounts(storage, &mut table, &cached, &uuids)
                .await?;
            reloaded.extend(uuids);
            table.version = version;
            table.dr_role = role;
            table.audit = read_settings(storage, &cached.audit).await?;
            table.auditing = read_settings(storage, &cached.auditing).await?;
            table.quotas = read_settings(storage, &cached.quotas).await?;
            table
                .quotas()
                .inherit_counters(cached.quotas(), table.quotas.mod_index);
            table.web = read_settings(storage, &cached.web).await?;
            table.import = read_settings(storage, &cached.import).await?;

            // The table is consistent only if the version did not change while it was read.
            version = self.version(storage).await?;
            if version == table.version {
                let can_number_changes = storage.feature_level() >= Feature::VaultSettings.level();
                let next_number = missed.last_number.and_then(|last| last.checked_add(1));
                table.next_change_number = next_number.or(can_number_changes.then_some(1));
                table.taint_mounts_of_deleted_namespaces(&reloaded);
                let table = Arc::new(table);
                self.table.store(Arc::clone(&table));
                return Ok(table);
            }
        }
        Err(StoreError::Busy.into())
    }

    /// Replaces the mounts with these `uuids` in `table` with their stored entries. `cached` is the
    /// table in use.
    async fn reload_mounts(
        &self,
        storage: &Storage,
        table: &mut MountTable,
        cached: &MountTable,
        uuids: &BTreeSet<String>,
    ) -> Result<(), StorageError> {
        // Remove all of them first, because one may have taken another's path.
        for uuid in uuids {
            table.remove(uuid);
        }
        for uuid in uuids {
            consume_budget().await;
            let path = format!("{FOLDER}/{uuid}");
            let Some(entry) = storage.get(&path, Layer::Barrier).await? else {
                continue;
            };
            let mut mount = parse(&entry, self.limits)?;
            if let Some(previous) = cached.find_by_uuid(uuid) {
                mount.inherit_timers(previous);
                if previous.data_layer().may_be_cached() && !mount.data_layer().may_be_cached() {
                    storage.clear_unwrapped_cache();
                }
            }
            table.insert(mount);
        }
        Ok(())
    }

    /// The last table that this node loaded, for uses where a stale one is harmless.
    pub(crate) fn cached(&self) -> Arc<MountTable> {
        self.table.load_full()
    }

    /// The log index of the last change, or 0 before the first.
    async fn version(&self, storage: &Storage) -> Result<u64, StorageError> {
        let key = self.version_key(storage)?;
        Ok(storage.mod_index(key).await?.unwrap_or(0))
    }

    /// The stored key that every change of the table writes. [`MountTable::version`] is the log
    /// index of its last write.
    pub fn version_key(&self, storage: &Storage) -> Result<&[u8], StorageError> {
        Ok(match self.version_key.get() {
            Some(key) => key,
            None => {
                let key = storage.stored_key(VERSION_PATH)?;
                self.version_key.get_or_init(|| key)
            }
        })
    }

    /// Waits for all earlier changes of the table. Must not be combined with
    /// [`MountTableCache::change`], which acquires a permit itself.
    pub(crate) async fn acquire_change_permit(&self) -> MountChangePermit<'_> {
        self.queue.acquire().await
    }

    /// Computes a change from the current table and commits it, after all earlier changes. Retries
    /// if a concurrent change was committed first.
    ///
    /// `decide` returns the mount and what to do with it, or `None` to change nothing. Success
    /// means that the change was applied once, not that the table still reflects it: `request_id`
    /// may belong to a retry, which changes nothing.
    pub async fn change(
        &self,
        storage: &Storage,
        request_id: &RequestId,
        deadline: Instant,
        decide: impl Fn(&MountTable) -> Result<Option<(Mount, MountChange)>, MountError>,
    ) -> Result<(), MountError> {
        self.change_with(storage, request_id, deadline, decide, Batch::default)
            .await
    }

    /// Like [`Self::change`], with the result of `other_changes` in the same command.
    pub(crate) async fn change_with(
        &self,
        storage: &Storage,
        request_id: &RequestId,
        deadline: Instant,
        decide: impl Fn(&MountTable) -> Result<Option<(Mount, MountChange)>, MountError>,
        other_changes: impl Fn() -> Batch,
    ) -> Result<(), MountError> {
        let mut request_id = request_id.clone();
        let _permit = self.acquire_change_permit().await;
        for _ in 0..MAX_ATTEMPTS {
            let table = self.current(storage).await?;
            let decision = decide(&table)?;
            if let Some((mount, _)) = &decision
                && let Some(stored) = table.find_by_uuid(&mount.uuid)
            {
                let supported = stored.check_supported();
                supported.map_err(|error| MountError::Refused(error.to_string()))?;
            }
            if let Some((mount, _)) = &decision
                && !mount.tainted
            {
                mount.check_size()?;
            }

            let mut batch = other_changes();
            table.require_unchanged(&mut batch);
            match &decision {
                Some((mount, MountChange::Write)) => put(&mut batch, mount),
                Some((mount, MountChange::Upgrade { now_ms })) => {
                    put(&mut batch, mount);
                    let mut write = catalog().kv_upgrade(*now_ms);
                    if let Some(value) = &mut write.value {
                        let layer = if write.wrapped {
                            mount.data_layer()
                        } else {
                            Layer::Barrier
                        };
                        let path = format!("{}/{}", mount.folder(), write.path);
                        batch.put(path, std::mem::take(&mut **value), layer);
                    }
                }
                Some((mount, MountChange::Remove)) => {
                    batch.delete(mount.stored_path());
                }
                // The empty batch is still committed, which uses up the request ID, so that a
                // delayed duplicate of the request changes nothing either.
                None => {}
            }
            if let Some((mount, _)) = &decision {
                table.record_change(vec![mount.uuid.clone()], &mut batch)?;
            }

            match storage.commit(batch, &request_id, deadline).await {
                Ok(_) => return Ok(()),
                Err(StorageError::Store(StoreError::CheckFailed)) => {
                    request_id = request_id.derive_retry();
                }
                Err(error) => return Err(error.into()),
            }
        }
        Err(StorageError::Store(StoreError::Busy).into())
    }
}

/// Reads the settings of one kind and their log index. Reuses `cached` if they have not changed.
async fn read_settings<T: StoredRecord + Default>(
    storage: &Storage,
    cached: &LoadedSettings<T>,
) -> Result<LoadedSettings<T>, StorageError> {
    let path = format!("sys/{}", T::FOLDER);
    let Some(stored) = storage.get(&path, Layer::Barrier).await? else {
        return Ok(LoadedSettings::default());
    };
    if stored.mod_index == cached.mod_index {
        return Ok(cached.clone());
    }
    let settings = stored.to_record(T::FOLDER)?;
    Ok(LoadedSettings {
        mod_index: stored.mod_index,
        value: Arc::new(settings),
    })
}

/// If `batch` writes one of [`SETTINGS_PATHS`], also bumps the table version, so that every node
/// reloads them.
pub(crate) fn bump_version_if_settings_change(
    table: &MountTable,
    batch: &mut Batch,
) -> Result<(), ApiError> {
    if !SETTINGS_PATHS.iter().any(|path| batch.writes(path)) {
        return Ok(());
    }
    Ok(table.write_changes(&[], &[], batch)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::namespaces;

    fn table(paths: &[&str]) -> MountTable {
        let mut table = MountTable::default();
        for path in paths {
            table.insert(Mount::new(path, "kv", ""));
        }
        table
    }

    #[test]
    fn a_removed_mount_is_found_only_in_the_older_table() {
        let old = table(&["a/", "b/"]);
        let (mount, _) = old.route("a/x").unwrap();
        let mut new = old.clone();
        new.remove(&mount.uuid);
        for (table, is_there) in [(&old, true), (&new, false)] {
            let found = [
                table.conflict("a/"),
                table.find_by_uuid(&mount.uuid),
                table.find_by_accessor(&mount.accessor),
            ];
            assert_eq!(found.map(|found| found.is_some()), [is_there; 3]);
            assert!(table.route("b/x").is_some());
        }
    }

    #[test]
    fn routes_to_the_mount_that_holds_the_path() {
        let table = table(&["kv/", "kv-a/", "sys/", "team/kv/"]);
        for (path, want) in [
            ("kv/app", Some(("kv/", "app"))),
            ("kv/a/b", Some(("kv/", "a/b"))),
            ("kv", Some(("kv/", ""))),
            ("kv/", Some(("kv/", ""))),
            ("kv-a/x", Some(("kv-a/", "x"))),
            ("kv-b/x", None),
            ("team/kv/x", Some(("team/kv/", "x"))),
            ("team/other", None),
            ("team", None),
            ("zzz/x", None),
            ("", None),
        ] {
            let got = table
                .route(path)
                .map(|(m, relative_path)| (m.path.as_str(), relative_path));
            assert_eq!(got, want, "{path:?}");
        }
    }

    #[test]
    fn paths_at_below_or_above_a_mount_conflict_with_it() {
        let table = table(&["team/kv/"]);
        for (path, conflicts) in [
            ("team/kv/", true),
            ("team/", true),
            ("team/kv/sub/", true),
            ("team/kv2/", false),
            ("other/", false),
        ] {
            assert_eq!(table.conflict(path).is_some(), conflicts, "{path}");
        }
    }

    #[test]
    fn indexes_follow_insertions_and_removals() {
        let mut table = table(&["kv/"]);
        let child = |parent: &Namespace, name: &str| parent.child(name, format!("id-{name}"));
        let root = &namespaces::ROOT;
        let [a, a_x, a0] = ["a", "a-x", "a0"].map(|name| child(root, name));
        let inner = child(&a, "inner");
        let pki = Mount::new("pki/", "pki", "").into_namespace(&inner);
        table.insert(pki.clone());
        for namespace in [&a, &a_x, &a0, &inner] {
            for mount in super::super::built_in_mounts(namespace) {
                table.insert(mount);
            }
        }
        let children = |table: &MountTable, parent: &Namespace| -> Vec<Namespace> {
            let systems = table.child_namespaces(parent);
            systems
                .map(|system_mount| system_mount.namespace.clone())
                .collect()
        };
        let counts = |table: &MountTable| {
            let own =
                [root, &a, &inner].map(|namespace| table.mounts_in_namespace(namespace).count());
            (own, table.mount_count_under("a"), table.periodic().count())
        };
        assert_eq!(children(&table, root), [a_x, a.clone(), a0]);
        assert_eq!(children(&table, &a), std::slice::from_ref(&inner));
        assert_eq!(table.namespace_with_id("id-inner"), Some(&inner));
        assert_eq!(counts(&table), ([1, 4, 5], 9, 1));

        let system_mount = table.system_mount(&inner).unwrap().uuid.clone();
        table.remove(&pki.uuid);
        table.remove(&system_mount);
        assert!(children(&table, &a).is_empty());
        assert_eq!(table.namespace_with_id("id-inner"), None);
        assert_eq!(counts(&table), ([1, 4, 3], 7, 0));
    }

    #[test]
    fn the_mount_limit_counts_all_mounts_of_a_tenant() {
        let paths: Vec<_> = (0..4095).map(|number| format!("a/b/{number}/")).collect();
        let table = table(&paths.iter().map(String::as_str).collect::<Vec<_>>());
        for (path, more, fits) in [
            ("a", 1, true),
            ("a", 2, false),
            ("a/c", 4, false),
            ("ab", 4, true),
        ] {
            let namespace = namespaces::ROOT.child(path, "id".to_owned());
            assert_eq!(
                table.check_mount_limit(&namespace, more).is_ok(),
                fits,
                "{path}"
            );
        }
    }
}
