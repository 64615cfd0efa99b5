//! The locations of snapshot schedules: the buckets that they write to or have written to.
//!
//! Invariants
//! - A location is stored seal-wrapped, with its credentials, in the transaction that writes its
//!   schedule.
//! - It outlives its schedule until an operator deletes it, so that `sys/sealwrap/keys` still knows
//!   which seal keys its snapshots need.

use std::time::Instant;

pub use super::locations::BucketLocation;
use super::locations::LocationStore;
use crate::{state::core::Core, storage::StorageError};

const LOCATIONS_FOLDER: &str = "core/snapshot-auto/location";
const USED_FOLDER: &str = "core/snapshot-auto/used";
const DELETED_FOLDER: &str = "core/snapshot-auto/deleted";
pub(super) const LOCATION_STORE: LocationStore = LocationStore {
    api_prefix: "snapshot-auto",
    locations_folder: LOCATIONS_FOLDER,
    used_folder: USED_FOLDER,
    deleted_folder: DELETED_FOLDER,
};

/// The IDs of all locations.
///
/// # Errors
/// When the state cannot be read.
pub async fn ids(core: &Core) -> Result<Vec<String>, StorageError> {
    LOCATION_STORE.ids(core).await
}

/// One location, with its credentials.
///
/// # Errors
/// When it cannot be read or unwrapped.
pub async fn get(core: &Core, id: &str) -> Result<Option<BucketLocation>, StorageError> {
    LOCATION_STORE.get(core, id).await
}

/// Whether an upload to the location has been started. Deleting the location resets this.
///
/// # Errors
/// When the state cannot be read.
pub async fn is_used(core: &Core, id: &str) -> Result<bool, StorageError> {
    LOCATION_STORE.is_used(core, id).await
}

/// Marks the location as used. Call it before each upload. Succeeds only on the leader.
///
/// # Errors
/// See [`StorageError`].
pub async fn mark_used(core: &Core, id: &str, deadline: Instant) -> Result<(), StorageError> {
    LOCATION_STORE.mark_used(core, id, None, deadline).await
}

/// When an operator last deleted the location, in seconds since the Unix epoch.
///
/// # Errors
/// When the state cannot be read.
pub async fn deleted_at(core: &Core, id: &str) -> Result<Option<u64>, StorageError> {
    LOCATION_STORE.deleted_at(core, id).await
}
