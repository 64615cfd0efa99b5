//! The values that a rewrap could not re-encrypt, by name.
//!
//! Each has a row of its own, so that no command grows with their number. A later rewrap overwrites the rows; those that it does not
//! reach stay, and are told apart by the start time.

use std::time::Instant;

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use serde::{Deserialize, Serialize};

use super::Progress;
use crate::{
    ports::{BarrierError, Expect, RequestId, StoreError},
    storage::{Batch, Layer, Storage, StorageError},
};

const FOLDER: &str = "sys/rewrap-unreadable";
/// Values that are named; further ones are only counted.
const MAX_NAMED: u64 = 100;

/// A value that stays as it is.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Unreadable {
    /// When the rewrap that found it began.
    began_ms: u64,
    /// Base64 of its stored key.
    pub(crate) key: String,
    /// Log index of its last write.
    mod_index: u64,
    /// `None`: the name is damaged too.
    pub(crate) path: Option<String>,
    /// Version of the seal key that wraps it.
    pub(crate) seal_key: Option<u32>,
    /// Whether the leader did not have that key.
    lacks_key: bool,
    pub(crate) error: String,
}

impl Unreadable {
    /// Describes the value under `key`, for which re-encryption ended in `error`. `None`: it was deleted meanwhile.
    ///
    /// # Errors
    /// `error` itself, if another attempt may succeed.
    pub(crate) async fn diagnose(
        storage: &Storage,
        key: &[u8],
        error: StorageError,
    ) -> Result<Option<Self>, StorageError> {
        let is_permanent = matches!(
            error,
            StorageError::Barrier(BarrierError::Damaged | BarrierError::UnknownTerm(_))
                | StorageError::Store(StoreError::TooLarge { .. })
        );
        let is_hsm = matches!(
            error,
            StorageError::Barrier(BarrierError::HsmUnavailable(_))
        );
        if !is_permanent && !is_hsm {
            return Err(error);
        }
        let Some(header) = storage.header(key).await? else {
            return Ok(None);
        };
        let error = match header.wrapped_by {
            _ if is_permanent => error.to_string(),
            Some(version) if header.lacks_key => {
                format!("the leader does not have version {version} of the seal key")
            }
            Some(_) | None => return Err(error),
        };
        Ok(Some(Self {
            began_ms: 0,
            key: BASE64.encode(key),
            mod_index: header.mod_index,
            path: storage.barrier().path(key).ok().flatten(),
            seal_key: header.wrapped_by,
            lacks_key: header.lacks_key,
            error,
        }))
    }

    /// Stores it as the next failure of `progress`. A step that is repeated writes the same row again.
    pub(crate) async fn record(
        mut self,
        storage: &Storage,
        progress: &Progress,
        deadline: Instant,
    ) -> Result<(), StorageError> {
        if progress.failed >= MAX_NAMED {
            return Ok(());
        }
        self.began_ms = progress.began_ms;
        let json = serde_json::to_vec(&self).map_err(|_| StorageError::Malformed("rewrap"))?;
        let mut batch = Batch::default();
        batch.put(row(progress.failed), json, Layer::Barrier);
        let id = RequestId::random();
        storage.commit_maintenance(batch, &id, deadline).await?;
        Ok(())
    }

    /// The batch that deletes the value; `None`: it may be readable by now.
    pub(crate) async fn discard(&self, storage: &Storage) -> Result<Option<Batch>, StorageError> {
        let (key, in_use) = (self.stored_key()?, storage.barrier().keys_in_use());
        if self.has_changed(storage).await? || storage.renew(&key, &in_use).await.is_ok() {
            return Ok(None);
        }
        let mut batch = Batch::default();
        batch.check_stored(key.clone(), Expect::ModIndex(self.mod_index));
        batch.delete_stored(key);
        Ok(Some(batch))
    }

    pub(crate) fn stored_key(&self) -> Result<Vec<u8>, StorageError> {
        let key = BASE64.decode(&self.key);
        key.map_err(|_| StorageError::Malformed("rewrap"))
    }

    /// Whether the value was deleted or overwritten since, or its key is back.
    async fn has_changed(&self, storage: &Storage) -> Result<bool, StorageError> {
        let header = storage.header(&self.stored_key()?).await?;
        Ok(header.is_none_or(|header| {
            header.mod_index != self.mod_index || (self.lacks_key && !header.lacks_key)
        }))
    }
}

fn row(number: u64) -> String {
    format!("{FOLDER}/{number}")
}

/// The first failures of `progress`. Version 0.1.0 records none.
pub(crate) async fn named(
    storage: &Storage,
    progress: &Progress,
) -> Result<Vec<Unreadable>, StorageError> {
    let mut found = Vec::new();
    for number in 0..progress.failed.min(MAX_NAMED) {
        let stored = match storage.get(&row(number), Layer::Barrier).await {
            // The next rewrap overwrites it.
            Err(StorageError::Barrier(BarrierError::Damaged)) => None,
            stored => stored?,
        };
        let value = stored.and_then(|stored| serde_json::from_slice(&stored.value).ok());
        found.extend(value.filter(|value: &Unreadable| value.began_ms == progress.began_ms));
    }
    Ok(found)
}

/// Whether another rewrap would come to another result than `progress`, which is done.
pub(crate) async fn is_worth_retrying(
    storage: &Storage,
    progress: &Progress,
) -> Result<bool, StorageError> {
    let named = named(storage, progress).await?;
    for value in &named {
        if value.has_changed(storage).await? {
            return Ok(true);
        }
    }
    Ok((named.len() as u64) < progress.failed.min(MAX_NAMED))
}
