//! Saving and restoring a snapshot, what a restore undoes, and loading a snapshot to recover single
//! secrets.

pub mod plan;
mod secret_search;
pub(super) mod snapshot;
pub(super) mod snapshot_load;
