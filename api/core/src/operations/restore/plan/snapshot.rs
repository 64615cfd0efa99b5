//! Reads the mounts and settings of a snapshot, and decrypts its values.

use std::{
    collections::{BTreeMap, HashMap},
    io,
    sync::Arc,
};

use bytes::Bytes;
use futures_util::{TryStreamExt as _, stream::BoxStream};
use strongroom_kit::{StoredRecord, record};
use zeroize::Zeroizing;

use super::keep::{KeepError, KeepPlan, Setting};
use crate::{
    audit::{AuditTable, ClusterAuditing},
    ports::{Barrier, BarrierError, RequestId, SealWrap},
    state::{
        core::Core,
        import_state::ImportState,
        mounts::{Mount, MountTable},
        token::ROOT_TOKENS_FOLDER,
    },
    storage::{self, Batch, Layer, LayerRule, layer},
};

const MOUNTS_FOLDER: &str = "core/mounts";
/// Exists while continuous backup is configured, and changes with each write of the configuration.
pub(super) const BACKUP_REVISION_PATH: &str = "core/backup/revision";
pub(super) const SCHEDULES_FOLDER: &str = "core/snapshot-auto/config";

/// A stored key and its stored value.
pub type StoredRow = (Bytes, Bytes);
/// Rows in byte order of their keys.
pub type StoredRows = BoxStream<'static, io::Result<StoredRow>>;

/// A snapshot, and the keys that decrypt it.
#[derive(Clone, Copy)]
pub struct SnapshotSource<'a> {
    /// Reads the rows whose key starts with one of the prefixes.
    pub rows: &'a (dyn Fn(Vec<Vec<u8>>) -> StoredRows + Sync),
    /// A barrier with the snapshot's keyring.
    pub barrier: &'a dyn Barrier,
    /// Seal wrap with the snapshot's seal keys.
    pub seal_wrap: &'a dyn SealWrap,
    /// The feature level that the restored cluster has.
    pub feature_level: u32,
}

/// Why a snapshot, or the data that it is compared with, could not be read.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SnapshotReadError {
    /// Reading the snapshot file or the node's database has failed.
    #[error("reading the data failed")]
    Io(#[from] io::Error),
    /// See [`BarrierError`].
    #[error(transparent)]
    Barrier(#[from] BarrierError),
    /// See [`StorageError`](crate::storage::StorageError).
    #[error(transparent)]
    Storage(#[from] crate::storage::StorageError),
    /// A value is not in the expected format.
    #[error("a stored value is malformed")]
    Malformed,
}

/// What a comparison needs to know of a mount.
pub(super) struct MountSummary {
    pub(super) kind: String,
    pub(super) path: String,
}

/// Mounts by storage folder.
#[derive(Default)]
pub(super) struct MountFolders(pub(super) HashMap<String, MountSummary>);

impl MountFolders {
    pub(super) fn insert(&mut self, mount: &Mount) {
        // `auth/token/` shares the folder of `sys/`, and a staged mount has served no client.
        if mount.kind != "token" && !mount.is_staged {
            let summary = MountSummary {
                kind: mount.kind.clone(),
                path: mount.path.clone(),
            };
            self.0.insert(mount.folder(), summary);
        }
    }

    /// The mount that stores `path`, and the path relative to its folder.
    pub(super) fn find<'p>(&self, path: &'p str) -> Option<(&MountSummary, &'p str)> {
        path.match_indices('/').find_map(|(index, _)| {
            let mount = self.0.get(path.get(..index)?)?;
            Some((mount, path.get(index + 1..)?))
        })
    }
}

/// A snapshot whose mounts and settings have been read.
pub struct SnapshotToRestore<'a> {
    pub(super) source: SnapshotSource<'a>,
    pub(super) mounts: MountFolders,
    /// The same mounts, by path.
    pub(super) table: MountTable,
    pub(super) keep_plan: Arc<KeepPlan>,
    /// The number of mount entries that could not be read.
    pub(super) unreadable_mounts: u64,
    /// The stored values of the import state, the audit table, the continuous backup's revision and
    /// the snapshot schedules, by path.
    pub(super) settings: BTreeMap<String, Bytes>,
}

/// The path of a record that `sys/` has only one of.
pub(super) fn setting_path<T: StoredRecord>() -> String {
    format!("sys/{}", T::FOLDER)
}

/// The rest of `path` below `folder`, which is empty for `folder` itself.
pub(super) fn strip_folder<'p>(path: &'p str, folder: &str) -> Option<&'p str> {
    match path.strip_prefix(folder)? {
        "" => Some(""),
        rest => rest.strip_prefix('/'),
    }
}

impl<'a> SnapshotToRestore<'a> {
    /// Reads the mounts and the settings, in one pass over the snapshot.
    ///
    /// # Errors
    /// When the snapshot file cannot be read, or one of its stored keys cannot be decrypted.
    pub async fn open(source: SnapshotSource<'a>) -> Result<Self, SnapshotReadError> {
        let barrier = source.barrier;
        let mut rows = (source.rows)(vec![
            barrier.prefix(MOUNTS_FOLDER)?,
            barrier.prefix(SCHEDULES_FOLDER)?,
            barrier.key(BACKUP_REVISION_PATH)?,
            barrier.key(&setting_path::<ImportState>())?,
            barrier.key(&setting_path::<AuditTable>())?,
            barrier.key(&setting_path::<ClusterAuditing>())?,
        ]);
        let mut snapshot = Self {
            source,
            mounts: MountFolders::default(),
            table: MountTable::default(),
            keep_plan: Arc::default(),
            unreadable_mounts: 0,
            settings: BTreeMap::new(),
        };

        let mut mounts = Vec::new();
        while let Some((key, stored)) = rows.try_next().await? {
            let Some(path) = barrier.path(&key)? else {
                continue;
            };
            if strip_folder(&path, MOUNTS_FOLDER).is_none() {
                snapshot.settings.insert(path, stored);
                continue;
            }
            let entry = source.decrypt_unwrapped(&path, &stored).ok();
            match entry.and_then(|entry| record::decode::<Mount>(&entry).ok()) {
                Some(mount) => mounts.push(mount),
                None => snapshot.unreadable_mounts += 1,
            }
        }
        for mount in &mounts {
            snapshot.mounts.insert(mount);
        }
        snapshot.table = MountTable::from_mounts(mounts.into_iter());
        Ok(snapshot)
    }

    /// Plans to keep the mounts and settings of `core` that `names` lists. The comparison then
    /// leaves them out.
    ///
    /// # Errors
    /// When a name is unknown, or what it names does not fit into the snapshot.
    pub async fn keep(
        &mut self,
        core: &Core,
        names: &[String],
    ) -> Result<Arc<KeepPlan>, KeepError> {
        let current = core.mounts().current(core.storage()).await?;
        let mut plan = KeepPlan::resolve(names, &current, &self.table)?;
        if self.is_related_to(core) {
            plan.keep_revocations(&self.table);
        }
        plan.keep_undo_records(core.storage());
        let keeps_mounts = !plan.mounts.is_empty();
        if (keeps_mounts || plan.keeps_recovery_keys()) && !self.is_related_to(core) {
            return Err(KeepError::UnrelatedSnapshot);
        }
        if keeps_mounts {
            let import = self.setting::<ImportState>();
            if self.unreadable_mounts > 0
                || import.is_ok_and(|import| import.is_incomplete())
                || current.import_state().is_incomplete()
            {
                return Err(KeepError::IncompleteMounts);
            }
        }
        self.keep_plan = Arc::new(plan);
        Ok(Arc::clone(&self.keep_plan))
    }

    pub(super) fn is_related_to(&self, core: &Core) -> bool {
        self.source.barrier.prefix("sys") == core.storage().barrier().prefix("sys")
    }

    /// The snapshot's audit devices, or `None` if the restore leaves those of `current` as they
    /// are, or the snapshot's cannot be read.
    #[must_use]
    pub fn changed_audit_devices(&self, current: Option<&Core>) -> Option<AuditTable> {
        let restored = self.setting::<AuditTable>().ok()?;
        let is_same =
            |core: &Core| core.mounts().cached().audit_table().devices == restored.devices;
        if self.keep_plan.settings.contains(&Setting::Audit) || current.is_some_and(is_same) {
            return None;
        }
        Some(restored)
    }

    /// Whether the snapshot was saved by a paused cluster, so that its restore is paused too.
    #[must_use]
    pub fn is_paused(&self) -> bool {
        let import = self.setting::<ImportState>();
        import.is_ok_and(|import| import.paused_restore.is_some())
    }

    /// Whether the snapshot is paused or holds an import that is not activated.
    #[must_use]
    pub fn stays_paused(&self) -> bool {
        let import = self.setting::<ImportState>();
        import.is_ok_and(|import| import.is_unactivated())
    }

    /// Whether the snapshot is known to have no stored audit device.
    #[must_use]
    pub fn lacks_audit_devices(&self) -> bool {
        let audit = self.setting::<AuditTable>();
        audit.is_ok_and(|audit| audit.devices.is_empty())
    }

    /// Whether an audit device may send its records to another host.
    #[must_use]
    pub fn may_audit_remotely(&self) -> bool {
        let audit = self.setting::<AuditTable>().ok();
        audit.is_none_or(|audit| audit.devices.values().any(|device| device.kind != "file"))
    }

    /// Decodes a setting, which has its default if the snapshot lacks it.
    pub(super) fn setting<T: StoredRecord + Default>(&self) -> Result<T, SnapshotReadError> {
        let path = setting_path::<T>();
        let Some(stored) = self.settings.get(&path) else {
            return Ok(T::default());
        };
        let json = self.source.decrypt_unwrapped(&path, stored)?;
        record::decode(&json).map_err(|_| SnapshotReadError::Malformed)
    }
}

impl SnapshotSource<'_> {
    /// Encrypts the writes of `batch` with the snapshot's keys.
    pub(super) async fn encrypt(&self, batch: Batch) -> Result<Vec<StoredRow>, BarrierError> {
        let id = RequestId::random();
        let encrypted = storage::encrypt(self.barrier, self.seal_wrap, batch, &id).await?;
        let rows = encrypted.batch.puts.into_iter();
        Ok(rows.map(|(key, value)| (key.into(), value)).collect())
    }

    /// Decrypts a value in whichever layer it has. Only a root token must have a particular one.
    pub(super) async fn decrypt(
        &self,
        path: &str,
        stored: &Bytes,
    ) -> Result<Zeroizing<Vec<u8>>, BarrierError> {
        let rule = match strip_folder(path, ROOT_TOKENS_FOLDER) {
            Some(_) => LayerRule::Required(Layer::HsmSealed),
            None => LayerRule::AnyOfMounts,
        };
        let row = layer::decrypt_row(self.barrier, self.seal_wrap, (path, stored.clone()), rule);
        Ok(row.await?.1)
    }

    /// Decrypts a value that must be in [`Layer::Barrier`].
    #[expect(clippy::disallowed_methods, reason = "it never has seal wrap")]
    pub(super) fn decrypt_unwrapped(
        &self,
        path: &str,
        stored: &[u8],
    ) -> Result<Zeroizing<Vec<u8>>, BarrierError> {
        self.barrier.decrypt(path, stored)
    }
}
