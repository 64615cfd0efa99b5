//! Writes a record of `sys/` without a request's transaction.

use strongroom_kit::{Failure, StoredRecord, response};

use super::{import_state::ImportState, mounts::MountTable};
use crate::storage::{Batch, Layer};

impl ImportState {
    /// Adds the write of this state to `batch`, on the precondition that `table` is unchanged.
    pub(crate) fn store(&self, table: &MountTable, batch: &mut Batch) -> Result<(), Failure> {
        put_setting(self, batch)?;
        Ok(table.write_changes(&[], &[], batch)?)
    }
}

pub(crate) fn setting_path<T: StoredRecord>() -> String {
    format!("sys/{}", T::FOLDER)
}

pub(crate) fn put_setting<T: StoredRecord>(value: &T, batch: &mut Batch) -> Result<(), Failure> {
    let json = std::mem::take(&mut *response::to_json_bytes(value)?);
    batch.put(setting_path::<T>(), json, Layer::Barrier);
    Ok(())
}
