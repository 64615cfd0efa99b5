//! Saving and restoring a snapshot, what a restore undoes, and recovering single secrets or whole
//! mounts from a backup.

pub(super) mod mount_recovery;
pub mod plan;
mod secret_search;
pub(super) mod snapshot;
pub(super) mod snapshot_load;
