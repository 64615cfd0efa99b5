//! The record that every command of an import rewrites, and that every command of an import or a discard is conditional on.

use std::{collections::BTreeMap, time::Instant};

use serde::{Deserialize, Serialize};
use strongroom_kit::{Failure, Kept, Secret, record};

use super::{put_setting, setting_path};
use crate::{
    ports::{Expect, RequestId},
    storage::{Batch, Cursor, Layer, Storage, StorageError},
};

/// Values that one command deletes.
const DELETED_TOGETHER: usize = 1000;

/// Exists while the data is incomplete.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Progress {
    /// The import's ID; empty during a discard.
    pub(super) id: String,
    /// Batches that are stored whole.
    pub(crate) batches: u64,
    /// Items of the next batch that are stored.
    pub(super) offset: u64,
    /// All items that are stored.
    pub(crate) items: u64,
    /// What `finish` enables, by path.
    pub(super) devices: BTreeMap<String, PendingDevice>,
    /// Whether each audited header is hashed, by lowercase name.
    pub(super) headers: BTreeMap<String, bool>,
}

/// See [`AuditDevice`](super::item::AuditDevice).
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct PendingDevice {
    pub(super) request: Secret,
    pub(super) salt: Secret,
}

impl Kept for Progress {
    const FOLDER: &str = "import-progress";
}

/// The right to write for an import or a discard. It ends when anybody else writes the progress record.
pub(super) struct Fence<'a> {
    pub(super) storage: &'a Storage,
    pub(super) request_id: &'a RequestId,
    pub(super) deadline: Instant,
    /// Log index of the progress record.
    pub(super) written_at: u64,
}

impl Progress {
    /// The record, and the log index of its write.
    pub(crate) async fn read(storage: &Storage) -> Result<Option<(Self, u64)>, Failure> {
        let path = setting_path::<Self>();
        let Some(stored) = storage.get(&path, Layer::Barrier).await? else {
            return Ok(None);
        };
        let progress = record::decode(&stored.value);
        let progress = progress.map_err(|_| StorageError::Malformed(Self::FOLDER))?;
        Ok(Some((progress, stored.mod_index)))
    }

    /// The record and its log index; fails unless the import `id` is being loaded.
    pub(super) async fn of(storage: &Storage, id: &str) -> Result<(Self, u64), Failure> {
        let found = Self::read(storage).await?;
        let found = found.filter(|(progress, _)| !id.is_empty() && progress.id == id);
        found.ok_or_else(|| {
            Failure::bad(
                "no import with this ID is in progress: it was finished, discarded, or replaced by another one",
            )
        })
    }

    pub(crate) fn has_devices(&self) -> bool {
        !self.devices.is_empty()
    }

    pub(super) fn put(&self, batch: &mut Batch) -> Result<(), Failure> {
        put_setting(self, batch)
    }

    /// Adds to `batch` that the record is deleted, unless it has changed.
    pub(super) fn delete(written_at: u64, batch: &mut Batch) {
        batch.check(setting_path::<Self>(), Expect::ModIndex(written_at));
        batch.delete(setting_path::<Self>());
    }
}

impl Fence<'_> {
    fn check(&self, batch: &mut Batch) {
        batch.check(
            setting_path::<Progress>(),
            Expect::ModIndex(self.written_at),
        );
    }

    /// Commits `batch` together with `progress`. It may exceed `max_entry_size`: a record that fitted the source's can be larger here.
    pub(super) async fn advance(
        &mut self,
        mut batch: Batch,
        progress: &Progress,
    ) -> Result<(), Failure> {
        self.check(&mut batch);
        progress.put(&mut batch)?;
        // The record, not the request ID, makes it happen once.
        let (storage, id) = (self.storage, self.request_id.fresh());
        self.written_at = storage
            .commit_maintenance(batch, &id, self.deadline)
            .await?;
        Ok(())
    }

    /// Deletes the values under `folder`, except those with the stored keys `kept`. Returns `false` if `until` has passed first.
    pub(super) async fn clear(
        &self,
        folder: &str,
        kept: &[Vec<u8>],
        until: Instant,
    ) -> Result<bool, Failure> {
        let mut cursor = Cursor::default();
        loop {
            let keys = cursor.keys(self.storage, folder, DELETED_TOGETHER).await?;
            if keys.is_empty() {
                return Ok(true);
            }
            let mut batch = Batch::default();
            for key in keys.iter().map(|key| key.to_vec()) {
                if !kept.contains(&key) {
                    batch.delete_stored(key);
                }
            }
            if batch.changes() {
                self.commit_maintenance(batch).await?;
                if Instant::now() >= until {
                    return Ok(false);
                }
            }
        }
    }

    /// Commits a `batch` that the server has sized itself.
    pub(super) async fn commit_maintenance(&self, mut batch: Batch) -> Result<(), Failure> {
        self.check(&mut batch);
        let (storage, id) = (self.storage, self.request_id.fresh());
        storage
            .commit_maintenance(batch, &id, self.deadline)
            .await?;
        Ok(())
    }
}
