//! Locations: the stored records of the destinations that scheduled snapshots and continuous backup
//! write to or have written to.
//!
//! Invariants
//! - A location is stored seal-wrapped, with its credentials.
//! - It is marked as used before its first upload. A deletion records its time, so that a location
//!   that an operator deleted can be told from one that a restore removed.

use std::time::Instant;

use serde::{Deserialize, Serialize};
use strongroom_kit::{Failure, crypto::Sha256};

use super::destination::Destination;
use crate::{
    ports::RequestId,
    state::core::Core,
    storage::{Batch, Layer, StorageError},
};

const MAX_LOCATIONS: usize = 128;
const RECORD_KIND: &str = "snapshot or backup location";

/// Where the snapshots of one schedule are in a bucket. Continuous backup uses it for its
/// destination, which may be a directory, with an empty `file_prefix`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct BucketLocation {
    /// The bucket, prefix and credentials.
    pub destination: Destination,
    /// The prefix of the file names.
    pub file_prefix: String,
}

impl BucketLocation {
    /// An ID that depends on where the files are, and not on the credentials.
    pub(super) fn id(&self) -> String {
        let destination = &self.destination;
        let url = format!(
            "{} {}",
            destination.endpoint_url(),
            destination.url(&self.file_prefix)
        );
        hex::encode(Sha256::digest(url.as_bytes()))
            .chars()
            .take(32)
            .collect()
    }
}

/// The storage folders for the locations of either scheduled snapshots or continuous backup. Each
/// has at most one entry per location ID.
pub(super) struct LocationStore {
    /// The feature's endpoints are below `sys/storage/raft/{api_prefix}`.
    pub(super) api_prefix: &'static str,
    pub(super) locations_folder: &'static str,
    pub(super) used_folder: &'static str,
    pub(super) deleted_folder: &'static str,
}

impl LocationStore {
    pub(super) async fn ids(&self, core: &Core) -> Result<Vec<String>, StorageError> {
        core.storage().list(self.locations_folder).await
    }

    pub(super) async fn get(
        &self,
        core: &Core,
        id: &str,
    ) -> Result<Option<BucketLocation>, StorageError> {
        let path = format!("{}/{id}", self.locations_folder);
        let stored = core.storage().get(&path, Layer::SealWrapped).await?;
        stored.map(|entry| entry.to_record(RECORD_KIND)).transpose()
    }

    pub(super) async fn put(
        &self,
        core: &Core,
        location: &BucketLocation,
        batch: &mut Batch,
    ) -> Result<(), Failure> {
        let id = location.id();
        let existing_ids = self.ids(core).await?;
        if existing_ids.len() >= MAX_LOCATIONS && !existing_ids.contains(&id) {
            return Err(Failure::BadRequest(format!(
                "cannot store more than {MAX_LOCATIONS} snapshot locations; \
                 delete one under sys/storage/raft/{}/location first",
                self.api_prefix
            )));
        }
        let path = format!("{}/{id}", self.locations_folder);
        batch.put(path, encode(location)?, Layer::SealWrapped);
        Ok(())
    }

    pub(super) async fn is_used(&self, core: &Core, id: &str) -> Result<bool, StorageError> {
        let path = format!("{}/{id}", self.used_folder);
        Ok(core.storage().get(&path, Layer::Barrier).await?.is_some())
    }

    /// Marks the location `id` as used. `location` is stored again if an operator has deleted it
    /// since the caller read it.
    pub(super) async fn mark_used(
        &self,
        core: &Core,
        id: &str,
        location: Option<&BucketLocation>,
        deadline: Instant,
    ) -> Result<(), StorageError> {
        if self.is_used(core, id).await? {
            return Ok(());
        }

        let storage = core.storage();
        let mut batch = Batch::default();
        if let Some(location) = location {
            let path = format!("{}/{id}", self.locations_folder);
            let key = storage.stored_key(&path)?;
            if storage.mod_index(&key).await?.is_none() {
                batch.put(path, encode(location)?, Layer::SealWrapped);
            }
        }
        batch.put(
            format!("{}/{id}", self.used_folder),
            Vec::new(),
            Layer::Barrier,
        );
        let request = RequestId::random();
        storage.commit(batch, &request, deadline).await?;
        Ok(())
    }

    /// `now` is in seconds since the Unix epoch.
    pub(super) fn delete(&self, id: &str, now: u64, batch: &mut Batch) {
        batch.delete(format!("{}/{id}", self.locations_folder));
        batch.delete(format!("{}/{id}", self.used_folder));
        let now = now.to_string().into_bytes();
        batch.put(format!("{}/{id}", self.deleted_folder), now, Layer::Barrier);
    }

    pub(super) async fn deleted_at(
        &self,
        core: &Core,
        id: &str,
    ) -> Result<Option<u64>, StorageError> {
        let path = format!("{}/{id}", self.deleted_folder);
        let Some(entry) = core.storage().get(&path, Layer::Barrier).await? else {
            return Ok(None);
        };
        serde_json::from_slice::<u64>(&entry.value)
            .map(Some)
            .map_err(|_| StorageError::Malformed(RECORD_KIND))
    }
}

fn encode(location: &BucketLocation) -> Result<Vec<u8>, StorageError> {
    serde_json::to_vec(location).map_err(|_| StorageError::Malformed(RECORD_KIND))
}
