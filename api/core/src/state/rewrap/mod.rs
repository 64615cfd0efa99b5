//! A *rewrap* re-encrypts everything that old barrier keys and seal keys protect, so that they can
//! be retired.
//!
//! The leader scans all stored keys in order, a bounded number at a time. It re-encrypts each value
//! that is not under the keys in use, in the same layers, and stores its progress in the same
//! command. If the leader fails, the next one continues.
//!
//! Invariants
//! - A value is replaced only if it is unchanged since it was read, so no concurrent write is lost.
//! - Everything written since the keys were replaced is encrypted with the new keys
//!   ([`KeysInUse::since`]), including the writes of an earlier rewrap. So one rewrap that can read
//!   everything proves that the old keys protect nothing any more. It still checks the keys of
//!   every value, however recent, and unwraps any seal wrap to do so, because a key that is deleted
//!   too early is lost forever.
//! - A *partly wrapped* value, which was written while one of several seals was unavailable, is
//!   committed together with a marker ([`PARTLY_WRAPPED`]). A rewrap that began before the last
//!   marker is followed by another.
//! - An unreadable value is counted and left unchanged, and the rewrap is then not complete, so no
//!   key is deleted. The first 100 such values are also recorded by name ([`unreadable`]). When a
//!   recorded value changes, or a retry succeeds, another rewrap follows.

pub(crate) mod unreadable;

use std::{collections::BTreeMap, time::Instant};

use serde::{Deserialize, Serialize};
use strongroom_kit::{feature::Feature, time::UnixMillis};

use self::unreadable::RewrapFailure;
use crate::{
    ports::{KeysInUse, Precondition},
    storage::{
        Batch, Layer, PARTLY_WRAPPED, ReencryptOutcome, RequiredSeals, Storage, StorageError,
    },
};

/// The storage path of [`RewrapProgress`].
pub(crate) const PATH: &str = "sys/rewrap";

/// The stored progress of a rewrap.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RewrapProgress {
    /// The target barrier key term. This and the next three fields are the [`KeysInUse`] of the
    /// rewrap.
    pub(crate) term: u32,
    pub(crate) seal_key: u32,
    pub(crate) since: u64,
    pub(crate) restores: u64,
    /// The log index of the last partly wrapped write when the rewrap began, or 0 for none.
    #[serde(rename = "partial")]
    pub(crate) partial_wrap_index: u64,
    /// The last stored key that was processed, in base64.
    pub(crate) after: String,
    /// Whether all stored keys have been processed.
    pub done: bool,
    /// When the rewrap began, in milliseconds since the Unix epoch.
    pub began_ms: u64,
    /// When the rewrap finished, in milliseconds since the Unix epoch, or 0 if it has not.
    pub ended_ms: u64,
    /// The number of values that were processed.
    pub processed: u64,
    /// The number of values that were re-encrypted.
    pub succeeded: u64,
    /// The number of unreadable values, which were left unchanged.
    pub failed: u64,
    /// The number of processed values that each seal key version wraps.
    pub wrapped: BTreeMap<u32, u64>,
    /// How many of the `failed` values had their seal key version, if any, counted in `wrapped`.
    /// The counts are exact only if this equals `failed`. Needs [`Feature::SealKeyTracking`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) failed_counted: Option<u64>,
    /// Whether the rewrap left the primary's values under their old barrier keys and renewed only
    /// their seal wrap, as it does on a DR secondary. Needs [`Feature::Replication`].
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) kept_terms: bool,
}

impl RewrapProgress {
    pub(crate) fn new(keys: &KeysInUse, partial_wrap_index: u64, now: UnixMillis) -> Self {
        Self {
            partial_wrap_index,
            term: keys.term,
            seal_key: keys.seal_key,
            since: keys.since,
            restores: keys.restores,
            began_ms: now.0,
            ..Self::default()
        }
    }

    /// Returns the stored progress, and the precondition for replacing it.
    pub(crate) async fn load(
        storage: &Storage,
    ) -> Result<(Option<Self>, Precondition), StorageError> {
        let Some(stored) = storage.get(PATH, Layer::Barrier).await? else {
            return Ok((None, Precondition::Absent));
        };
        let mut progress: Self = stored.to_record("rewrap")?;
        if progress.kept_terms && !storage.barrier().dr_role().is_secondary() {
            // The rewrap ran on a DR secondary, and this cluster is not one, for example after
            // restoring its snapshot. It did not re-encrypt with the new barrier key, so no term
            // counts as done.
            progress.term = 0;
        }
        Ok((Some(progress), Precondition::ModIndex(stored.mod_index)))
    }

    /// Whether this rewrap targets `keys`.
    pub(crate) fn targets(&self, keys: &KeysInUse) -> bool {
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

    pub(crate) fn count_value(&mut self, outcome: &ReencryptOutcome) {
        self.succeeded += u64::from(outcome.is_committed || outcome.reencrypted.is_some());
        if let Some(version) = outcome.seal_key_version {
            *self.wrapped.entry(version).or_default() += 1;
        }
    }

    /// Counts and records the unreadable value under `key`. Returns `error` instead if it is
    /// not specific to this value.
    pub(crate) async fn count_failure(
        &mut self,
        storage: &Storage,
        key: &[u8],
        error: StorageError,
        deadline: Instant,
    ) -> Result<(), StorageError> {
        let Some(failure) =
            RewrapFailure::diagnose(storage, key, error, RequiredSeals::All).await?
        else {
            return Ok(());
        };
        let seal_key = failure.seal_key;
        failure.record(storage, self, deadline).await?;
        if let Some(version) = seal_key {
            *self.wrapped.entry(version).or_default() += 1;
        }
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

/// The status of the re-encryption of values under old keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RewrapStatus {
    /// The current or last rewrap. `None` until the first one has stored its progress.
    pub progress: Option<RewrapProgress>,
    /// Whether a rewrap is in progress or about to begin.
    pub is_running: bool,
    /// Whether the keys in use protect everything that is stored.
    pub is_complete: bool,
}

/// Returns the status of the rewrap.
///
/// # Errors
/// Fails if storage cannot be read.
pub async fn status(storage: &Storage) -> Result<RewrapStatus, StorageError> {
    let keys = storage.barrier().keys_in_use();
    let (progress, _) = RewrapProgress::load(storage).await?;
    let partial_wrap_index = last_partial_wrap_index(storage).await?;
    let (is_running, is_complete) = match &progress {
        // No rewrap is needed while the first barrier key and the first seal key are in use.
        None => (
            keys.term > 1 || keys.seal_key > 1 || partial_wrap_index > 0,
            keys.term <= 1 && keys.seal_key <= 1 && partial_wrap_index == 0,
        ),
        Some(progress)
            if progress.targets(&keys) && progress.partial_wrap_index == partial_wrap_index =>
        {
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
    /// The keys that were in use when the counts were read. A new seal key or a restore invalidates
    /// the counts.
    pub keys: KeysInUse,
    /// The log index from which the counts of older versions are valid.
    pub since: u64,
    /// The number of values that the last rewrap could not re-encrypt, if it has finished.
    pub unreadable: u64,
    by_version: Option<BTreeMap<u32, u64>>,
}

impl ValueCounts {
    /// The number of values that `version` wraps, or `None` if unknown. The count of an older
    /// version never grows. That of the active version is as of the last rewrap.
    #[must_use]
    pub fn of_version(&self, version: u32) -> Option<u64> {
        // A version above the active one has never been active: it is still being introduced, or
        // was cancelled. So it wraps nothing.
        if version > self.keys.seal_key {
            return Some(0);
        }
        let counts = self.by_version.as_ref()?;
        Some(counts.get(&version).copied().unwrap_or_default())
    }
}

/// The counts of the last rewrap, if it has finished and covers the current keys and data.
///
/// # Errors
/// Fails if storage cannot be read.
pub async fn value_counts(storage: &Storage) -> Result<ValueCounts, StorageError> {
    let keys = storage.barrier().keys_in_use();
    let (progress, _) = RewrapProgress::load(storage).await?;
    let since_index = storage.mod_index(&storage.stored_key(PATH)?).await?;
    let finished = progress.filter(|progress| progress.done && progress.targets(&keys));
    let unreadable = finished.as_ref().map_or(0, |progress| progress.failed);
    let exact = finished.filter(|progress| progress.failed_counted.unwrap_or(0) == progress.failed);
    Ok(ValueCounts {
        keys,
        since: since_index.unwrap_or_default(),
        unreadable,
        by_version: exact.map(|progress| progress.wrapped),
    })
}

/// The log index of the last write that not all seals have wrapped, or 0 for none.
pub(crate) async fn last_partial_wrap_index(storage: &Storage) -> Result<u64, StorageError> {
    let index = storage
        .mod_index(&storage.stored_key(PARTLY_WRAPPED)?)
        .await?;
    Ok(index.unwrap_or_default())
}

/// Builds the batch that starts a new rewrap, for the caller to commit. Returns `None` if one is
/// already running.
pub(crate) async fn begin(storage: &Storage, now_ms: u64) -> Result<Option<Batch>, StorageError> {
    if status(storage).await?.is_running {
        return Ok(None);
    }
    let (_, precondition) = RewrapProgress::load(storage).await?;
    let mut batch = Batch::default();
    RewrapProgress::new(
        &storage.barrier().keys_in_use(),
        last_partial_wrap_index(storage).await?,
        UnixMillis(now_ms),
    )
    .put(precondition, &mut batch)?;
    Ok(Some(batch))
}
