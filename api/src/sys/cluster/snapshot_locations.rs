//! `sys/storage/raft/snapshot-auto/location`: the buckets that schedules write to or have written to.
//!
//! Invariants
//! - A location is stored seal-wrapped, with its credentials, in the transaction that writes its schedule.
//! - It outlives its schedule until an operator deletes it, so that its snapshots still count for the seal keys.
//! - It is marked as used before its first upload. A deletion leaves its time, which tells it from a loss by a restore.

use std::time::Instant;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use strongroom_kit::{
    Data, Endpoint, Failure, Feature, Keys, Name, Where, crypto::Sha256, delete as removal,
    list as listing, read as reading,
};

use super::{destination::Destination, snapshot_auto};
use crate::{
    ports::RequestId,
    state::core::Core,
    storage::{Batch, Layer, StorageError},
    sys::{At, Sys},
};

const LOCATIONS: &str = "core/snapshot-auto/location";
const USED: &str = "core/snapshot-auto/used";
const DELETED: &str = "core/snapshot-auto/deleted";
const MAX_LOCATIONS: usize = 128;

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
        self.put_in(core, LOCATIONS, "snapshot-auto", batch).await
    }

    /// Stores it in `folder`, which `sys/storage/raft/{api}/location` lists.
    pub(super) async fn put_in(
        &self,
        core: &Core,
        folder: &str,
        api: &str,
        batch: &mut Batch,
    ) -> Result<(), Failure> {
        let (id, known) = (self.id(), core.storage().list(folder).await?);
        if known.len() >= MAX_LOCATIONS && !known.contains(&id) {
            return Err(Failure::BadRequest(format!(
                "cannot store more than {MAX_LOCATIONS} snapshot locations; delete one under sys/storage/raft/{api}/location first"
            )));
        }
        let json =
            serde_json::to_vec(self).map_err(|error| Failure::Internal(error.to_string()))?;
        batch.put(format!("{folder}/{id}"), json, Layer::SealWrapped);
        Ok(())
    }
}

/// The IDs of all locations.
///
/// # Errors
/// When the state cannot be read.
pub async fn ids(core: &Core) -> Result<Vec<String>, StorageError> {
    core.storage().list(LOCATIONS).await
}

/// One location, with its credentials.
///
/// # Errors
/// When it cannot be read or unwrapped.
pub async fn get(core: &Core, id: &str) -> Result<Option<BucketLocation>, StorageError> {
    get_in(core, LOCATIONS, id).await
}

pub(super) async fn get_in(
    core: &Core,
    folder: &str,
    id: &str,
) -> Result<Option<BucketLocation>, StorageError> {
    let path = format!("{folder}/{id}");
    let Some(entry) = core.storage().get(&path, Layer::SealWrapped).await? else {
        return Ok(None);
    };
    strongroom_kit::record::decode(&entry.value)
        .map(Some)
        .map_err(|_| StorageError::Malformed("snapshot location"))
}

/// Whether an upload to the location was ever started.
///
/// # Errors
/// When the state cannot be read.
pub async fn is_used(core: &Core, id: &str) -> Result<bool, StorageError> {
    let path = format!("{USED}/{id}");
    Ok(core.storage().get(&path, Layer::Barrier).await?.is_some())
}

/// To be called before each upload. Only the leader can.
///
/// # Errors
/// See [`StorageError`].
pub async fn mark_used(core: &Core, id: &str, deadline: Instant) -> Result<(), StorageError> {
    if is_used(core, id).await? {
        return Ok(());
    }
    let mut batch = Batch::default();
    batch.put(format!("{USED}/{id}"), Vec::new(), Layer::Barrier);
    let request = RequestId::random();
    core.storage().commit(batch, &request, deadline).await?;
    Ok(())
}

/// When an operator last deleted the location, in seconds since the Unix epoch.
///
/// # Errors
/// When the state cannot be read.
pub async fn deleted_at(core: &Core, id: &str) -> Result<Option<u64>, StorageError> {
    let path = format!("{DELETED}/{id}");
    let Some(entry) = core.storage().get(&path, Layer::Barrier).await? else {
        return Ok(None);
    };
    serde_json::from_slice::<u64>(&entry.value)
        .map(Some)
        .map_err(|_| StorageError::Malformed("snapshot location"))
}

#[rustfmt::skip]
pub(in crate::sys) fn endpoints() -> Vec<Endpoint<Sys>> {
    vec![
        listing("storage/raft/snapshot-auto/location",        list,   "Lists the bucket locations of current and former snapshot schedules").sudo(),
        reading("storage/raft/snapshot-auto/location/{name}", read,   "Reads a bucket location of scheduled snapshots").sudo(),
        removal("storage/raft/snapshot-auto/location/{name}", delete, "Forgets a former schedule's bucket location and its credentials").runs(Where::Leader).sudo(),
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
    batch.delete(format!("{LOCATIONS}/{name}"));
    batch.delete(format!("{USED}/{name}"));
    let now = cx.now().to_string().into_bytes();
    batch.put(format!("{DELETED}/{name}"), now, Layer::Barrier);
    cx.engine.commits(batch);
    Ok(())
}
