//! The records of the values that a rewrap could not re-encrypt.
//!
//! Each record is stored under its own number, so that no command grows with the number of records.
//! A later rewrap overwrites them. Each has the start time of its rewrap, so those left by an
//! earlier one are ignored.
//!
//! A value is *deferred* if the seals fail on it although they wrap a test value. It may be intact,
//! so it cannot be discarded.

use std::time::Instant;

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use serde::{Deserialize, Serialize};

use super::RewrapProgress;
use crate::{
    ports::{BarrierError, Precondition, StoreError},
    storage::{Batch, Layer, RequiredSeals, Storage, StorageError},
};

const FOLDER: &str = "sys/rewrap-unreadable";
/// The maximum number of values that are recorded. Further ones are only counted.
pub(crate) const MAX_RECORDED: u64 = 100;
/// The `mod_index` in the record of a deferred value. No value has it, so version 0.2.0 takes the
/// value for overwritten, and does not discard it either.
const DEFERRED: u64 = 0;

/// A value that a rewrap could not re-encrypt and left unchanged.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct RewrapFailure {
    /// The start time of the rewrap that found the value.
    began_ms: u64,
    /// The value's stored key, in base64.
    pub(crate) key: String,
    /// The log index of the value's last write, or [`DEFERRED`].
    mod_index: u64,
    /// The value's path, or `None` if its name is damaged too.
    pub(crate) path: Option<String>,
    /// The version of the seal key that wraps the value.
    pub(crate) seal_key: Option<u32>,
    /// Whether the leader did not have that key.
    lacks_key: bool,
    pub(crate) error: String,
}

impl RewrapFailure {
    /// Describes the value under `key`, whose re-encryption failed with `error`. Returns `None` if
    /// it has since been deleted.
    ///
    /// # Errors
    /// `error` itself, if it is not specific to this value: for example, the `required` seals do
    /// not wrap a test value either.
    pub(crate) async fn diagnose(
        storage: &Storage,
        key: &[u8],
        error: StorageError,
        required: RequiredSeals,
    ) -> Result<Option<Self>, StorageError> {
        if !is_permanent(&error) && !is_seal_failure(&error) {
            return Err(error);
        }

        let Some(value_info) = storage.value_info(key).await? else {
            return Ok(None);
        };
        let mut mod_index = value_info.mod_index;
        let error = match value_info.seal_key_version {
            _ if is_permanent(&error) => error.to_string(),
            Some(version) if value_info.lacks_seal_key => {
                format!("the leader does not have version {version} of the seal key")
            }
            Some(_) | None => {
                if !storage.can_wrap(required).await {
                    return Err(error);
                }
                mod_index = DEFERRED;
                format!("{error}; the leader retries the value until it is overwritten or deleted")
            }
        };
        Ok(Some(Self {
            began_ms: 0,
            key: BASE64.encode(key),
            mod_index,
            path: storage.barrier().path(key).ok().flatten(),
            seal_key: value_info.seal_key_version,
            lacks_key: value_info.lacks_seal_key,
            error,
        }))
    }

    /// Stores this as the next failure of `progress`, unless [`MAX_RECORDED`] are stored. If the
    /// rewrap repeats this value after a failure, it overwrites the same record.
    pub(crate) async fn record(
        mut self,
        storage: &Storage,
        progress: &RewrapProgress,
        deadline: Instant,
    ) -> Result<(), StorageError> {
        if progress.failed >= MAX_RECORDED {
            return Ok(());
        }
        self.began_ms = progress.began_ms;
        let json = serde_json::to_vec(&self).map_err(|_| StorageError::Malformed("rewrap"))?;
        let mut batch = Batch::default();
        batch.put(record_path(progress.failed), json, Layer::Barrier);
        storage.commit_reencrypted(batch, deadline).await?;
        Ok(())
    }

    /// Builds the batch that deletes the value. Returns `None` if the value may have become
    /// readable.
    ///
    /// # Errors
    /// If another attempt does not show that the value is unreadable, as when a seal is unavailable.
    pub(crate) async fn to_delete_batch(
        &self,
        storage: &Storage,
    ) -> Result<Option<Batch>, StorageError> {
        let key = self.stored_key()?;
        let keys_in_use = storage.barrier().keys_in_use();
        if self.mod_index == DEFERRED || self.has_changed(storage).await? {
            return Ok(None);
        }
        let Err(error) = storage.reencrypt(&key, &keys_in_use).await else {
            return Ok(None);
        };
        let is_unreadable = is_permanent(&error) || (self.lacks_key && is_seal_failure(&error));
        if !is_unreadable {
            return Err(error);
        }

        let mut batch = Batch::default();
        batch.check_stored(key.clone(), Precondition::ModIndex(self.mod_index));
        batch.delete_stored(key);
        Ok(Some(batch))
    }

    pub(crate) fn stored_key(&self) -> Result<Vec<u8>, StorageError> {
        let key = BASE64.decode(&self.key);
        key.map_err(|_| StorageError::Malformed("rewrap"))
    }

    /// Whether the value has since been deleted or overwritten, or its missing seal key has become
    /// available. For a deferred value, only whether it has been deleted.
    async fn has_changed(&self, storage: &Storage) -> Result<bool, StorageError> {
        let value_info = storage.value_info(&self.stored_key()?).await?;
        Ok(value_info.is_none_or(|value_info| {
            (self.mod_index != DEFERRED && value_info.mod_index != self.mod_index)
                || (self.lacks_key && !value_info.lacks_seal_key)
        }))
    }
}

/// Whether `error` is caused by the value itself.
fn is_permanent(error: &StorageError) -> bool {
    matches!(
        error,
        StorageError::Barrier(BarrierError::Damaged | BarrierError::UnknownTerm(_))
            | StorageError::Store(StoreError::TooLarge { .. })
    )
}

/// Whether `error` is a failure of the seals, as opposed to proof that a value is damaged.
pub(crate) fn is_seal_failure(error: &StorageError) -> bool {
    matches!(
        error,
        StorageError::Barrier(BarrierError::HsmUnavailable(_))
    )
}

fn record_path(number: u64) -> String {
    format!("{FOLDER}/{number}")
}

/// The recorded failures of `progress`, at most [`MAX_RECORDED`]. Version 0.1.0 records none.
pub(crate) async fn list_recorded(
    storage: &Storage,
    progress: &RewrapProgress,
) -> Result<Vec<RewrapFailure>, StorageError> {
    let mut failures = Vec::new();
    for number in 0..progress.failed.min(MAX_RECORDED) {
        let stored = match storage.get(&record_path(number), Layer::Barrier).await {
            // A damaged record is skipped; the next rewrap overwrites it.
            Err(StorageError::Barrier(BarrierError::Damaged)) => None,
            stored => stored?,
        };
        let value = stored.and_then(|stored| serde_json::from_slice(&stored.value).ok());
        failures.extend(value.filter(|value: &RewrapFailure| value.began_ms == progress.began_ms));
    }
    Ok(failures)
}

/// Whether another rewrap could have a different result than the finished `progress`.
pub(crate) async fn is_worth_retrying(
    storage: &Storage,
    progress: &RewrapProgress,
) -> Result<bool, StorageError> {
    let failures = list_recorded(storage, progress).await?;
    for failure in &failures {
        if failure.has_changed(storage).await? {
            return Ok(true);
        }
    }
    Ok((failures.len() as u64) < progress.failed.min(MAX_RECORDED))
}
