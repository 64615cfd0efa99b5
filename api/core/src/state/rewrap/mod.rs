//! Re-encrypts everything that old keys protect, so that they can be retired.
//!
//! The leader walks over all stored keys, in their order, a bounded number at a time. What is encrypted by other keys than those in use it
//! encrypts by these, in the same layers; how far it is, is written down in the same command. A leader that dies in between
//! leaves the rest to the next.
//!
//! Invariants
//! - A value is replaced only if it is still the one that was read: no concurrent write is lost.
//! - Whatever was written since the keys were replaced is encrypted by them ([`KeysInUse::since`]), so one walk that finds everything
//!   readable proves that old keys protect nothing any more. That holds for what an earlier walk writes, too. Still the walk opens every
//!   value, however young: a key that is forgotten too early is gone for good.
//! - A value that not all seals have wrapped comes with a note, in the same command. A walk that began before the last note is followed by another.
//! - What cannot be read is counted, named and left as it is; then no key is forgotten. When that changes, another walk follows.

pub(crate) mod unreadable;

use std::{collections::BTreeMap, time::Instant};

use serde::{Deserialize, Serialize};
use strongroom_kit::feature::Feature;

use self::unreadable::RewrapFailure;
use crate::{
    ports::{KeysInUse, Precondition},
    storage::{Batch, Layer, PARTLY_WRAPPED, ReencryptOutcome, Storage, StorageError},
};

/// Where the state of the walk is kept.
pub(crate) const PATH: &str = "sys/rewrap";

/// How far the walk is.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RewrapProgress {
    /// By which keys values are encrypted.
    pub(crate) term: u32,
    pub(crate) seal_key: u32,
    pub(crate) since: u64,
    pub(crate) restores: u64,
    /// Log index of the last write that not all seals had wrapped, when it began; 0: none.
    pub(crate) partial: u64,
    /// Base64 of the last stored key that was looked at.
    pub(crate) after: String,
    /// All keys have been looked at.
    pub done: bool,
    /// When it began, and ended, milliseconds since the Unix epoch.
    pub began_ms: u64,
    /// See `began_ms`; 0: it has not.
    pub ended_ms: u64,
    /// Values that were looked at.
    pub processed: u64,
    /// Values that were encrypted anew.
    pub succeeded: u64,
    /// Values that cannot be read, and are as they were.
    pub failed: u64,
    /// How many values each version of the HSM key wraps, of those that were looked at.
    pub wrapped: BTreeMap<u32, u64>,
    /// Those of `failed` that `wrapped` takes into account. Needs [`Feature::SealKeyTracking`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) failed_counted: Option<u64>,
    /// It ran on a DR secondary, where replicated values keep their barrier key. Needs [`Feature::Replication`].
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) kept_terms: bool,
}

impl RewrapProgress {
    pub(crate) fn new(keys: &KeysInUse, partial_wrap_index: u64, now_ms: u64) -> Self {
        Self {
            partial: partial_wrap_index,
            term: keys.term,
            seal_key: keys.seal_key,
            since: keys.since,
            restores: keys.restores,
            began_ms: now_ms,
            ..Self::default()
        }
    }

    /// What is stored, and what to expect of it when it is written again.
    pub(crate) async fn load(
        storage: &Storage,
    ) -> Result<(Option<Self>, Precondition), StorageError> {
        let Some(stored) = storage.get(PATH, Layer::Barrier).await? else {
            return Ok((None, Precondition::Absent));
        };
        let progress = strongroom_kit::record::decode(&stored.value);
        let mut progress: Self = progress.map_err(|_| StorageError::Malformed("rewrap"))?;
        if progress.kept_terms && !storage.barrier().dr_role().is_secondary() {
            // Such as in a restored snapshot of a secondary: the walk proves nothing about barrier keys.
            progress.term = 0;
        }
        Ok((Some(progress), Precondition::ModIndex(stored.mod_index)))
    }

    /// Whether it is about these keys.
    pub(crate) fn is_for(&self, keys: &KeysInUse) -> bool {
        (self.term, self.seal_key, self.restores) == (keys.term, keys.seal_key, keys.restores)
    }

    pub(crate) fn keys(&self) -> KeysInUse {
        KeysInUse {
            term: self.term,
            seal_key: self.seal_key,
            since: self.since,
            restores: self.restores,
        }
    }

    pub(crate) fn count_value(&mut self, inspected: &ReencryptOutcome) {
        self.succeeded += u64::from(inspected.is_written || inspected.reencrypted.is_some());
        if let Some(version) = inspected.seal_key_version {
            *self.wrapped.entry(version).or_default() += 1;
        }
    }

    /// Counts and names the value under `key`, unless `error` may pass.
    pub(crate) async fn count_failure(
        &mut self,
        storage: &Storage,
        key: &[u8],
        error: StorageError,
        deadline: Instant,
    ) -> Result<(), StorageError> {
        let Some(value) = RewrapFailure::diagnose(storage, key, error).await? else {
            return Ok(());
        };
        if let Some(version) = value.seal_key {
            *self.wrapped.entry(version).or_default() += 1;
        }
        value.record(storage, self, deadline).await?;
        self.failed += 1;
        if storage.feature_level() >= Feature::SealKeyTracking.level() {
            *self.failed_counted.get_or_insert(0) += 1;
        }
        Ok(())
    }

    pub(crate) fn put(
        &self,
        precondition: Precondition,
        batch: &mut Batch,
    ) -> Result<(), StorageError> {
        let json = serde_json::to_vec(self).map_err(|_| StorageError::Malformed("rewrap"))?;
        batch
            .check(PATH, precondition)
            .put(PATH, json, Layer::Barrier);
        Ok(())
    }
}

/// What is to be done about values under old keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RewrapStatus {
    /// The last walk, or the one in progress; `None`: there never was a second key.
    pub progress: Option<RewrapProgress>,
    /// Whether a walk is in progress or about to begin.
    pub is_running: bool,
    /// Whether the keys in use protect everything that is stored.
    pub is_complete: bool,
}

/// How it stands.
///
/// # Errors
/// As any read.
pub async fn status(storage: &Storage) -> Result<RewrapStatus, StorageError> {
    let keys = storage.barrier().keys_in_use();
    let (progress, _) = RewrapProgress::load(storage).await?;
    let partial_wrap_index = last_partial_wrap_index(storage).await?;
    let (is_running, is_complete) = match &progress {
        // Both are the first.
        None => (
            keys.term > 1 || keys.seal_key > 1 || partial_wrap_index > 0,
            keys.term <= 1 && keys.seal_key <= 1 && partial_wrap_index == 0,
        ),
        Some(progress) if progress.is_for(&keys) && progress.partial == partial_wrap_index => {
            (!progress.done, progress.done && progress.failed == 0)
        }
        Some(_) => (true, false),
    };
    Ok(RewrapStatus {
        progress,
        is_running,
        is_complete,
    })
}

/// How many stored values each version of the seal key wraps.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ValueCounts {
    /// The keys that were in use when the counts were read. They are void once another seal key is, or after a restore.
    pub keys: KeysInUse,
    /// Log index from which on the counts of older versions hold.
    pub since: u64,
    /// Values that the last walk could not re-encrypt, if it is over.
    pub unreadable: u64,
    by_version: Option<BTreeMap<u32, u64>>,
}

impl ValueCounts {
    /// `None`: unknown. The count of an older version never grows; that of the active one is as of the last walk.
    #[must_use]
    pub fn of_version(&self, version: u32) -> Option<u64> {
        // Prepared, or cancelled before it was ever active.
        if version > self.keys.seal_key {
            return Some(0);
        }
        let counts = self.by_version.as_ref()?;
        Some(counts.get(&version).copied().unwrap_or_default())
    }
}

/// The counts of the last walk, if it is over and was made for the keys and data that there are now.
///
/// # Errors
/// As any read.
pub async fn value_counts(storage: &Storage) -> Result<ValueCounts, StorageError> {
    let keys = storage.barrier().keys_in_use();
    let (progress, _) = RewrapProgress::load(storage).await?;
    let since_index = storage.mod_index(&storage.stored_key(PATH)?).await?;
    let finished = progress.filter(|progress| progress.done && progress.is_for(&keys));
    let unreadable = finished.as_ref().map_or(0, |progress| progress.failed);
    let exact = finished.filter(|progress| progress.failed_counted.unwrap_or(0) == progress.failed);
    Ok(ValueCounts {
        keys,
        since: since_index.unwrap_or_default(),
        unreadable,
        by_version: exact.map(|progress| progress.wrapped),
    })
}

/// Log index of the last write that not all seals have wrapped; 0: none.
pub(crate) async fn last_partial_wrap_index(storage: &Storage) -> Result<u64, StorageError> {
    let index = storage
        .mod_index(&storage.stored_key(PARTLY_WRAPPED)?)
        .await?;
    Ok(index.unwrap_or_default())
}

/// Has everything looked at once more; `None`: that is being done. The batch is to be committed.
pub(crate) async fn begin(storage: &Storage, now_ms: u64) -> Result<Option<Batch>, StorageError> {
    if status(storage).await?.is_running {
        return Ok(None);
    }
    let (_, precondition) = RewrapProgress::load(storage).await?;
    let mut batch = Batch::default();
    RewrapProgress::new(
        &storage.barrier().keys_in_use(),
        last_partial_wrap_index(storage).await?,
        now_ms,
    )
    .put(precondition, &mut batch)?;
    Ok(Some(batch))
}
