//! The progress record. Every command that stores items rewrites it, and every command that stores
//! or deletes imported data is conditional on it.

use std::{collections::BTreeMap, time::Instant};

use serde::{Deserialize, Serialize};
use strongroom_kit::{Failure, Secret, StoredRecord};

use super::{put_setting, setting_path};
use crate::{
    ports::{Precondition, RequestId},
    storage::{Batch, FolderCursor, Layer, Storage},
};

/// The maximum number of values that one command deletes.
const DELETE_BATCH_SIZE: usize = 1000;

/// The progress of an import. The record exists only while the data is incomplete.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct ImportProgress {
    /// The import's ID; empty while the import is being discarded.
    pub(super) id: String,
    /// The number of batches that are completely stored.
    pub(crate) batches: u64,
    /// The number of items of the next batch that are stored.
    pub(super) offset: u64,
    /// The total number of stored items.
    pub(crate) items: u64,
    /// The audit devices that `finish` enables, by path.
    pub(super) devices: BTreeMap<String, PendingDevice>,
    /// Whether each audited header is hashed, by lowercase name.
    pub(super) headers: BTreeMap<String, bool>,
}

/// An imported [`AuditDevice`](super::item::AuditDevice) that is not enabled yet.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct PendingDevice {
    pub(super) request: Secret,
    pub(super) salt: Secret,
}

impl StoredRecord for ImportProgress {
    const FOLDER: &str = "import-progress";
}

/// The precondition of the writes that load or discard an import. It becomes invalid when another
/// request writes the progress record.
pub(super) struct ImportWriteGuard<'a> {
    pub(super) storage: &'a Storage,
    pub(super) request_id: &'a RequestId,
    pub(super) deadline: Instant,
    /// The log index of the progress record's last write.
    pub(super) progress_index: u64,
}

impl ImportProgress {
    /// Returns the record and the log index of its last write.
    pub(crate) async fn read(storage: &Storage) -> Result<Option<(Self, u64)>, Failure> {
        let path = setting_path::<Self>();
        let Some(stored) = storage.get(&path, Layer::Barrier).await? else {
            return Ok(None);
        };
        Ok(Some((stored.to_record(Self::FOLDER)?, stored.mod_index)))
    }

    /// Like [`ImportProgress::read`], but fails unless the import `id` is being loaded.
    pub(super) async fn read_for_import(
        storage: &Storage,
        id: &str,
    ) -> Result<(Self, u64), Failure> {
        let record = Self::read(storage).await?;
        let record = record.filter(|(progress, _)| !id.is_empty() && progress.id == id);
        record.ok_or_else(|| {
            Failure::bad_request(
                "no import with this ID is in progress: \
                 it was finished, discarded, or replaced by another one",
            )
        })
    }

    pub(crate) fn has_devices(&self) -> bool {
        !self.devices.is_empty()
    }

    pub(super) fn put(&self, batch: &mut Batch) -> Result<(), Failure> {
        put_setting(self, batch)
    }

    /// Adds the deletion of the record to `batch`, on the precondition that it was last written at
    /// `mod_index`.
    pub(super) fn delete(mod_index: u64, batch: &mut Batch) {
        batch.check(setting_path::<Self>(), Precondition::ModIndex(mod_index));
        batch.delete(setting_path::<Self>());
    }
}

impl ImportWriteGuard<'_> {
    fn add_precondition(&self, batch: &mut Batch) {
        batch.check(
            setting_path::<ImportProgress>(),
            Precondition::ModIndex(self.progress_index),
        );
    }

    /// Commits `batch` together with `progress`. It may exceed `max_entry_size`: a record that
    /// fitted the source cluster's limit can be larger here.
    pub(super) async fn commit_with_progress(
        &mut self,
        mut batch: Batch,
        progress: &ImportProgress,
    ) -> Result<(), Failure> {
        self.add_precondition(&mut batch);
        progress.put(&mut batch)?;
        // The precondition on the record, not the request ID, prevents a second application.
        let id = self.request_id.derive_unique();
        self.progress_index = self
            .storage
            .commit_maintenance(batch, &id, self.deadline)
            .await?;
        Ok(())
    }

    /// Deletes the values under `folder`, except those with the stored keys `kept_keys`. Returns
    /// `false` if `round_deadline` passes first.
    pub(super) async fn clear_folder(
        &self,
        folder: &str,
        kept_keys: &[Vec<u8>],
        round_deadline: Instant,
    ) -> Result<bool, Failure> {
        let mut cursor = FolderCursor::default();
        loop {
            let keys = cursor
                .next_keys(self.storage, folder, DELETE_BATCH_SIZE)
                .await?;
            if keys.is_empty() {
                return Ok(true);
            }

            let mut batch = Batch::default();
            for key in keys.iter().map(|key| key.to_vec()) {
                if !kept_keys.contains(&key) {
                    batch.delete_stored(key);
                }
            }
            if batch.has_changes() {
                self.commit_maintenance(batch).await?;
                if Instant::now() >= round_deadline {
                    return Ok(false);
                }
            }
        }
    }

    /// Commits `batch` regardless of `max_entry_size`, without rewriting the progress record.
    pub(super) async fn commit_maintenance(&self, mut batch: Batch) -> Result<(), Failure> {
        self.add_precondition(&mut batch);
        let id = self.request_id.derive_unique();
        self.storage
            .commit_maintenance(batch, &id, self.deadline)
            .await?;
        Ok(())
    }
}
