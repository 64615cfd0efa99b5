//! The part of a restore that needs the snapshot's plaintext: what the restore undoes, and the
//! values that it stores in place of the snapshot's.
//!
//! Invariants
//! - Nothing is written here. The node stages the returned values together with the snapshot.
//! - Memory use grows with the number of mounts and CRLs, but not with the rest of the data.
//! - No storage path is logged.

mod amendments;
mod compare;
mod keep;
mod present;
mod renewals;
mod rules;
mod snapshot;
mod suggestions;

pub use self::{
    amendments::CounterAmendments,
    keep::{KeepError, KeepPlan},
    present::{KeptKeys, PresentState, StagedChange, StagedValue},
    renewals::RenewalScan,
    snapshot::{SnapshotReadError, SnapshotSource, SnapshotToRestore, StoredRow, StoredRows},
    suggestions::report_lost_recovery_keys,
};
use crate::{state::core::Core, storage::StorageError};

/// Whether the cluster was restored into the paused state, and has not been activated. It must
/// then neither write nor delete backups.
///
/// # Errors
/// When the mount table cannot be read.
pub async fn is_paused(core: &Core) -> Result<bool, StorageError> {
    let table = core.mounts().current(core.storage()).await?;
    Ok(table.import_state().paused_restore.is_some())
}
