//! `sys/storage/raft/snapshot-auto/location`: the buckets that schedules write to or have written to.
//!
//! Invariants
//! - A location is stored seal-wrapped, with its credentials, in the transaction that writes its schedule.
//! - It outlives its schedule until an operator deletes it, so that its snapshots still count for the seal keys.

use std::time::Instant;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use strongroom_kit::{
    Data, Endpoint, Failure, Feature, Keys, Name, Where, crypto::Sha256, delete as removal,
    list as listing, read as reading,
};

use super::{destination::Destination, locations::Locations, snapshot_auto};
use crate::{
    state::core::Core,
    storage::{Batch, StorageError},
    sys::{At, Sys},
};

const LOCATIONS: &str = "core/snapshot-auto/location";
const USED: &str = "core/snapshot-auto/used";
const DELETED: &str = "core/snapshot-auto/deleted";
const DESTINATIONS: Locations = Locations {
    api: "snapshot-auto",
    stored: LOCATIONS,
    used: USED,
    deleted: DELETED,
};

/// Where the snapshots of one schedule are in a bucket.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct BucketLocation {
    /// The bucket, prefix and credentials.
    pub destination: Destination,
    /// What the files' names start with.
    pub file_prefix: String,
}

impl BucketLocation {
    /// An ID that depends on the files, and not on the credentials.
    pub(super) fn id(&self) -> String {
        let to = &self.destination;
        let place = format!("{} {}", to.endpoint_url(), to.url(&self.file_prefix));
        hex::encode(Sha256::digest(place.as_bytes()))
            .chars()
            .take(32)
            .collect()
    }

    pub(super) async fn put(&self, core: &Core, batch: &mut Batch) -> Result<(), Failure> {
        DESTINATIONS.put(core, self, batch).await
    }
}

/// The IDs of all locations.
///
/// # Errors
/// When the state cannot be read.
pub async fn ids(core: &Core) -> Result<Vec<String>, StorageError> {
    DESTINATIONS.ids(core).await
}

/// One location, with its credentials.
///
/// # Errors
/// When it cannot be read or unwrapped.
pub async fn get(core: &Core, id: &str) -> Result<Option<BucketLocation>, StorageError> {
    DESTINATIONS.get(core, id).await
}

/// Whether an upload to the location was ever started.
///
/// # Errors
/// When the state cannot be read.
pub async fn is_used(core: &Core, id: &str) -> Result<bool, StorageError> {
    DESTINATIONS.is_used(core, id).await
}

/// To be called before each upload. Only the leader can.
///
/// # Errors
/// See [`StorageError`].
pub async fn mark_used(core: &Core, id: &str, deadline: Instant) -> Result<(), StorageError> {
    DESTINATIONS.mark_used(core, id, None, deadline).await
}

/// When an operator last deleted the location, in seconds since the Unix epoch.
///
/// # Errors
/// When the state cannot be read.
pub async fn deleted_at(core: &Core, id: &str) -> Result<Option<u64>, StorageError> {
    DESTINATIONS.deleted_at(core, id).await
}

#[rustfmt::skip]
pub(in crate::sys) fn endpoints() -> Vec<Endpoint<Sys>> {
    use strongroom_kit::Operation::{Delete, List, Read};
    vec![
        listing("storage/raft/snapshot-auto/location",        list,   "Lists the bucket locations of current and former snapshot schedules").sudo()
            .guarded_like("storage/raft/snapshot-auto/", &[(List, "storage/raft/snapshot-auto/config")]),
        reading("storage/raft/snapshot-auto/location/{name}", read,   "Reads a bucket location of scheduled snapshots").sudo()
            .guarded_like("storage/raft/snapshot-auto/", &[(Read, "storage/raft/snapshot-auto/config/+")]),
        removal("storage/raft/snapshot-auto/location/{name}", delete, "Forgets a former schedule's bucket location and its credentials").runs(Where::Leader).sudo()
            .guarded_like("storage/raft/snapshot-auto/", &[(Delete, "storage/raft/snapshot-auto/config/+")]),
    ]
}

async fn list(cx: At<'_>, (): ()) -> Result<Data<Keys>, Failure> {
    Keys::of(ids(cx.engine.core()?).await?)
}

async fn read(cx: At<'_>, Name { name }: Name) -> Result<Data<Map<String, Value>>, Failure> {
    snapshot_auto::check_name(&name)?;
    let found = get(cx.engine.core()?, &name).await?;
    let location = found.ok_or(Failure::NotFound)?;
    let mut data = location.destination.redacted();
    data.insert("file_prefix".to_owned(), location.file_prefix.into());
    Ok(Data(data))
}

async fn delete(cx: At<'_>, Name { name }: Name) -> Result<(), Failure> {
    snapshot_auto::check_name(&name)?;
    let core = cx.engine.core()?;
    Feature::VaultSettings.require_for("location", true, core.storage().feature_level())?;
    let (mut batch, _) = snapshot_auto::exclusive_batch(core).await?;
    if let Some(user) = snapshot_auto::user_of(core, &name).await? {
        return Err(Failure::BadRequest(format!(
            "the schedule {user:?} writes to this location; change or delete it first"
        )));
    }
    DESTINATIONS.delete(&name, cx.now(), &mut batch);
    cx.engine.commits(batch);
    Ok(())
}
