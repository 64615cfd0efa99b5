//! The values that a restore stores in place of the snapshot's: the import's state, and counters
//! that must never decrease, such as CRL numbers.
//!
//! A *row* here is a stored key with its encrypted value.

use futures_util::TryStreamExt as _;

use super::snapshot::{SnapshotReadError, SnapshotToRestore, StoredRow, setting_path};
use crate::{
    state::{catalog::catalog, core::Core, import_state::ImportState},
    storage::{Layer, layer::encrypt_row},
};

/// The result of [`SnapshotToRestore::advance_counters`].
#[derive(Debug, Default)]
pub struct CounterAmendments {
    /// The new values.
    pub rows: Vec<StoredRow>,
    /// Whether a counter or a mount could not be read, so that a counter may decrease.
    pub is_incomplete: bool,
}

impl SnapshotToRestore<'_> {
    /// The value that makes the restored cluster paused. It needs
    /// [`Feature::PausedRestore`](strongroom_kit::Feature::PausedRestore).
    ///
    /// # Errors
    /// When the snapshot's import state cannot be read.
    pub fn pause(&self, snapshot_id: &str) -> Result<StoredRow, SnapshotReadError> {
        let mut import: ImportState = self.setting()?;
        import.paused_restore = Some(snapshot_id.to_owned());
        self.encrypt_import(import)
    }

    /// The value that cancels `-extend-ttls`, if the snapshot's import still awaits its activation.
    /// [`SnapshotToRestore::pause`] cancels it too.
    ///
    /// # Errors
    /// When the snapshot's import state cannot be read.
    pub fn cancel_ttl_extension(&self) -> Result<Option<StoredRow>, SnapshotReadError> {
        let import: ImportState = self.setting()?;
        let is_open = import.outage_start_ms.is_some() && import.outage_length_ms.is_none();
        is_open.then(|| self.encrypt_import(import)).transpose()
    }

    fn encrypt_import(&self, mut import: ImportState) -> Result<StoredRow, SnapshotReadError> {
        // Clients may have been served since the snapshot. Counting that time as an outage would
        // revive the credentials that expired in it.
        if import.outage_length_ms.is_none() {
            import.outage_start_ms = None;
        }
        let json = strongroom_kit::response::to_json_bytes(&import);
        let json = json.map_err(|_| SnapshotReadError::Malformed)?;
        let path = setting_path::<ImportState>();
        Ok(encrypt_row(self.source.barrier, &path, &json)?)
    }

    /// Advances the [counters](crate::catalog::MonotonicRecords) of all mounts beyond every value
    /// that they may have had since the snapshot. `current` is the cluster whose data is replaced,
    /// if there is one.
    ///
    /// # Errors
    /// When the snapshot file cannot be read.
    pub async fn advance_counters(
        &self,
        current: Option<&Core>,
        now_ms: u64,
    ) -> Result<CounterAmendments, SnapshotReadError> {
        let mut amendments = CounterAmendments {
            rows: Vec::new(),
            is_incomplete: self.unreadable_mounts > 0,
        };
        let mut prefixes = Vec::new();
        for (folder, mount) in &self.mounts.0 {
            if let Some(records) = catalog().monotonic_records(&mount.kind) {
                let folder = format!("{folder}/{}", records.folder);
                prefixes.push(self.source.barrier.prefix(&folder)?);
            }
        }
        if prefixes.is_empty() {
            return Ok(amendments);
        }

        let mut rows = (self.source.rows)(prefixes);
        while let Some(row) = rows.try_next().await? {
            match self.advance_counter(&row, current, now_ms).await {
                Some(row) => amendments.rows.push(row),
                None => amendments.is_incomplete = true,
            }
        }
        Ok(amendments)
    }

    async fn advance_counter(
        &self,
        (key, stored): &StoredRow,
        current: Option<&Core>,
        now_ms: u64,
    ) -> Option<StoredRow> {
        let barrier = self.source.barrier;
        let path = barrier.path(key).ok()??;
        let (mount, _) = self.mounts.find(&path)?;
        let records = catalog().monotonic_records(&mount.kind)?;
        let restored = self.source.decrypt_unwrapped(&path, stored).ok()?;
        // Without a readable current value, the new one is derived from the snapshot's value and
        // `now_ms` alone.
        let replaced = match current {
            Some(core) => core.storage().get(&path, Layer::Barrier).await.ok(),
            None => None,
        };
        let replaced = replaced.flatten();
        let replaced = replaced.as_ref().map(|entry| entry.value.as_slice());
        let advanced = (records.advance)(&restored, replaced, now_ms)?;
        encrypt_row(barrier, &path, &advanced).ok()
    }
}
