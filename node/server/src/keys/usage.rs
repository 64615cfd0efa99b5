//! The cluster's count of AES-GCM encryptions with each seal key.
//!
//! Each node adds its own encryptions to one replicated record, in batches of [`BATCH`]. The first
//! time that a process does so for a key, it also adds [`RESERVE`], which covers what it has not
//! added when it ends, however it ends. Before its first batch it writes nothing, so that starting
//! a node adds no entry to the log.
//!
//! Invariants
//! - The count lacks less than a batch for each process that has not added one. For the others it
//!   errs upward, unless one ends with more than [`RESERVE`] encryptions that it could not add. A
//!   commit with an unknown outcome is repeated, and may count twice.
//! - The count never falls. Records are merged by their maximum, a restore carries the replaced
//!   data's record over, and a node writes back the highest counts that it has seen.
//! - No request waits for the count, and none is rejected because of it.
//! - The record is local to a DR site, like its seal keys.

use std::{collections::BTreeMap, sync::Arc, time::Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use strongroom_base::clock;
use strongroom_core::{
    layers::encrypt_row,
    ports::Barrier,
    request_id::RequestId,
    storage::{Batch, Layer, ReadSetGuard, Storage, StorageError},
};
use strongroom_kit::Feature;
use strongroom_raft::is_safeguard_disabled;
use strongroom_seal::{
    config::{KeyOrigin, SealConfig, SealKey},
    usage::{
        EncryptionCounts, GCM_ENCRYPTION_LIMIT, GCM_ENCRYPTION_WARNING, counter_name,
        process_counts,
    },
};

const COUNTS_PATH: &str = "sys/seal-keys/encryptions";
/// Where a restore stores the counts of the data that it replaces.
const CARRIED_COUNTS_PATH: &str = "sys/seal-keys/encryptions-before-restore";

/// The number of encryptions at which a node adds them. An idle node takes hours to reach it.
const BATCH: u64 = 4096;
/// What each process adds in advance, with its first batch.
const RESERVE: u64 = 4 * BATCH;
/// A key whose count began later than this after its creation was in use before.
const COUNT_START_TOLERANCE_MS: u64 = 60_000;

/// The stored count of one key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct StoredKeyCount {
    encryptions: u64,
    /// When counting began, in milliseconds since the Unix epoch.
    since_ms: u64,
}

/// The replicated record.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct StoredKeyCounts {
    /// By [`counter_name`].
    keys: BTreeMap<String, StoredKeyCount>,
}

impl StoredKeyCounts {
    async fn load(storage: &Storage, path: &'static str) -> Result<Self, StorageError> {
        let Some(stored) = storage.get(path, Layer::Barrier).await? else {
            return Ok(Self::default());
        };
        serde_json::from_slice(&stored.value).map_err(|_| StorageError::Malformed(path))
    }

    fn merge(&mut self, other: &Self) {
        for (name, other) in &other.keys {
            let count = self.keys.entry(name.clone()).or_default();
            count.encryptions = count.encryptions.max(other.encryptions);
            count.since_ms = count.since_ms.max(other.since_ms);
        }
    }

    /// Prepares these counts for a restored snapshot with the keys `names`. `carried` is from the
    /// previous restore, and may be the only record that a count is incomplete.
    fn carry_over(&mut self, carried: &Self, names: impl Iterator<Item = String>, now_ms: u64) {
        for name in names {
            self.begin(name, now_ms);
        }
        self.merge(carried);
    }

    /// Whether a count is higher than in `other`.
    fn exceeds(&self, other: &Self) -> bool {
        self.keys.iter().any(|(name, count)| {
            count.encryptions > other.keys.get(name).map_or(0, |other| other.encryptions)
        })
    }

    /// Returns the count of `name`, which begins at `now_ms` if there is none.
    fn begin(&mut self, name: String, now_ms: u64) -> &mut StoredKeyCount {
        self.keys.entry(name).or_insert(StoredKeyCount {
            encryptions: 0,
            since_ms: now_ms,
        })
    }
}

/// The cluster's AES-GCM encryptions with one seal key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SealKeyEncryptions {
    /// About the number of encryptions since `since_ms`.
    pub(crate) count: u64,
    /// In milliseconds since the Unix epoch.
    pub(crate) since_ms: u64,
    /// Whether the key may have encryptions from before `since_ms` that `count` lacks.
    pub(crate) is_lower_bound: bool,
}

/// What a process knows of the counts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Ledger {
    /// When the process began to count, in milliseconds since the Unix epoch.
    started_ms: u64,
    /// The highest counts that it has read or written.
    known: StoredKeyCounts,
    /// How many of its own encryptions it has added. It has added its reserve for these keys.
    added: EncryptionCounts,
}

impl Ledger {
    /// Returns the keys whose `own` encryptions must be added now, each with the amount.
    fn due(&self, own: &EncryptionCounts) -> EncryptionCounts {
        let due = own.iter().filter_map(|(name, own)| {
            let added = self.added.get(name);
            let pending = own.saturating_sub(added.copied().unwrap_or_default());
            let reserve = if added.is_none() { RESERVE } else { 0 };
            (pending >= BATCH).then(|| (name.clone(), pending.saturating_add(reserve)))
        });
        due.collect()
    }

    /// Returns the ledger as it is once the due part of `own` is stored.
    fn after_adding(&self, own: &EncryptionCounts) -> Self {
        let mut next = self.clone();
        for (name, amount) in self.due(own) {
            let added = own.get(&name).copied().unwrap_or_default();
            next.added.insert(name.clone(), added);
            let count = next.known.begin(name, self.started_ms);
            count.encryptions = count.encryptions.saturating_add(amount);
        }
        next
    }

    fn encryptions(
        &self,
        own: &EncryptionCounts,
        config: &SealConfig,
        part: &SealKey,
    ) -> Option<SealKeyEncryptions> {
        let name = counter_name(part)?;
        let stored = self
            .known
            .keys
            .get(&name)
            .copied()
            .unwrap_or(StoredKeyCount {
                encryptions: 0,
                since_ms: self.started_ms,
            });
        let of = |counts: &EncryptionCounts| counts.get(&name).copied().unwrap_or_default();
        let pending = of(own).saturating_sub(of(&self.added));

        // A later version that keeps a key records it as adopted. Only the first part of a version
        // has its time.
        let was_counted_from_creation = |version: &SealKey| {
            let is_timely =
                |created_ms| stored.since_ms.saturating_sub(created_ms) <= COUNT_START_TOLERANCE_MS;
            let is_its_creation = |part: &SealKey| {
                part.origin == KeyOrigin::Generated && counter_name(part).as_ref() == Some(&name)
            };
            version.created_ms.is_some_and(is_timely) && version.parts().any(is_its_creation)
        };
        Some(SealKeyEncryptions {
            count: stored.encryptions.saturating_add(pending),
            since_ms: stored.since_ms,
            is_lower_bound: !config.keys().iter().any(was_counted_from_creation),
        })
    }
}

/// This process's ledger. Like [`process_counts`], it outlives sealing and restores.
pub(crate) struct SealKeyUsage(Mutex<Ledger>);

impl Default for SealKeyUsage {
    fn default() -> Self {
        Self(Mutex::new(Ledger {
            started_ms: clock::now_ms(),
            ..Ledger::default()
        }))
    }
}

impl SealKeyUsage {
    /// Returns the count of `part`, a key of `config`, or `None` if it is not an AES-GCM key or the
    /// feature level is too low to count.
    pub(crate) fn encryptions(
        &self,
        config: &SealConfig,
        part: &SealKey,
    ) -> Option<SealKeyEncryptions> {
        if config.level() < Feature::SealKeyUsage.level() {
            return None;
        }
        let own = process_counts();
        self.0.lock().encryptions(&own, config, part)
    }

    /// Returns a warning for each active key of `config` that must be rotated.
    pub(crate) fn warnings(&self, config: &SealConfig) -> Vec<String> {
        let warning =
            |part: &SealKey| rotation_warning(part.seal_name(), self.encryptions(config, part)?);
        config.active_parts().filter_map(warning).collect()
    }

    /// Whether this process has a batch to add.
    pub(crate) fn is_due(&self) -> bool {
        !self.0.lock().due(&process_counts()).is_empty()
    }

    /// Reads the record, and writes it if something is due or it has fallen. Works on any node.
    /// Calls must not overlap.
    pub(crate) async fn synchronize(
        &self,
        storage: &Storage,
        deadline: Instant,
    ) -> Result<(), StorageError> {
        if storage.feature_level() < Feature::SealKeyUsage.level() {
            return Ok(());
        }
        // The commit is sent to the leader, and is conditional on these reads.
        let storage = storage.guarded(Arc::new(ReadSetGuard::new(Vec::new())));
        let stored = StoredKeyCounts::load(&storage, COUNTS_PATH).await?;
        let carried = StoredKeyCounts::load(&storage, CARRIED_COUNTS_PATH).await?;
        let own = process_counts();
        let next = {
            let mut ledger = self.0.lock();
            ledger.known.merge(&stored);
            ledger.known.merge(&carried);
            ledger.after_adding(&own)
        };
        if !next.known.exceeds(&stored) {
            return Ok(());
        }

        let json = serde_json::to_vec(&next.known);
        let json = json.map_err(|_| StorageError::Malformed(COUNTS_PATH))?;
        let mut batch = Batch::default();
        batch.put(COUNTS_PATH, json, Layer::Barrier);
        storage
            .commit(batch, &RequestId::random(), deadline)
            .await?;
        *self.0.lock() = next;
        Ok(())
    }
}

fn rotation_warning(seal: &str, encryptions: SealKeyEncryptions) -> Option<String> {
    let SealKeyEncryptions {
        count,
        is_lower_bound,
        ..
    } = encryptions;
    let bound = if is_lower_bound { "at least" } else { "about" };
    // No test can make enough encryptions.
    let is_due = count >= GCM_ENCRYPTION_WARNING || is_safeguard_disabled("seal-key-allowance");
    is_due.then(|| {
        format!(
            "the key of the seal `{seal}` has made {bound} {count} encryptions, and AES-GCM allows \
             {GCM_ENCRYPTION_LIMIT}: replace it with `operator seal rotate`"
        )
    })
}

/// Returns the stored key and value that carry the counts of the `replaced` data into a snapshot
/// with `config` and `barrier`, or `None` if its feature level does not allow that.
///
/// A key that `replaced` does not count may have been used since the snapshot was saved, so its
/// count is complete only from now on.
pub(crate) async fn restore_amendment(
    replaced: Option<&Storage>,
    config: &SealConfig,
    barrier: &dyn Barrier,
) -> Option<(Bytes, Bytes)> {
    if config.level() < Feature::SealKeyUsage.level() {
        return None;
    }
    let mut counts = StoredKeyCounts::default();
    let mut carried = StoredKeyCounts::default();
    if let Some(storage) = replaced {
        // The restore may be the cure for unreadable data.
        let stored = StoredKeyCounts::load(storage, COUNTS_PATH).await;
        counts = stored.unwrap_or_default();
        let earlier = StoredKeyCounts::load(storage, CARRIED_COUNTS_PATH).await;
        carried = earlier.unwrap_or_default();
    }
    let names = config.parts().filter_map(counter_name);
    counts.carry_over(&carried, names, clock::now_ms());
    let json = serde_json::to_vec(&counts).ok()?;
    encrypt_row(barrier, CARRIED_COUNTS_PATH, &json).ok()
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use strongroom_seal::config::ShareConfig;

    use super::*;

    const CREATED_MS: u64 = 1_000_000;

    fn key(version: u32, origin: &str, label: &str) -> SealKey {
        let record = json!({
            "version": version, "state": "active", "origin": origin, "label": label,
            "cka_id": "01", "mechanism": "aes-gcm", "created_ms": CREATED_MS,
        });
        serde_json::from_value(record).unwrap()
    }

    fn own(count: u64) -> EncryptionCounts {
        let name = counter_name(&key(1, "generated", "a")).unwrap();
        EncryptionCounts::from([(name, count)])
    }

    /// The count of the last of `keys`.
    fn encryptions(ledger: &Ledger, count: u64, keys: &[SealKey]) -> Option<SealKeyEncryptions> {
        let shares = ShareConfig {
            shares: 1,
            threshold: 1,
        };
        let config = SealConfig::new(shares, keys.to_vec());
        ledger.encryptions(&own(count), &config, keys.last().unwrap())
    }

    fn total(ledger: &Ledger, count: u64) -> u64 {
        let keys = [key(1, "generated", "a")];
        encryptions(ledger, count, &keys).unwrap().count
    }

    fn started() -> Ledger {
        Ledger {
            started_ms: CREATED_MS + 500,
            ..Ledger::default()
        }
    }

    #[test]
    fn a_process_writes_only_whole_batches_and_reserves_once() {
        assert_eq!(started().after_adding(&own(BATCH - 1)), started());
        assert_eq!(total(&started(), BATCH - 1), BATCH - 1);

        let ledger = started().after_adding(&own(BATCH));
        assert_eq!(total(&ledger, BATCH + 3), RESERVE + BATCH + 3);
        assert_eq!(ledger.after_adding(&own(2 * BATCH - 1)), ledger);

        let next = ledger.after_adding(&own(2 * BATCH));
        assert!(next.known.exceeds(&ledger.known));
        assert_eq!(total(&next, 2 * BATCH), RESERVE + 2 * BATCH);
    }

    #[test]
    fn the_stored_count_covers_processes_that_end_without_a_last_write() {
        let mut stored = StoredKeyCounts::default();
        let mut actual = 0;
        for count in [BATCH, BATCH + 1, 100 * BATCH] {
            let mut ledger = started();
            ledger.known.merge(&stored);
            stored = ledger.after_adding(&own(count)).known;
            actual += count + RESERVE;
            assert!(stored.keys.values().all(|key| key.encryptions >= actual));
        }
    }

    #[test]
    fn an_older_record_does_not_lower_the_count() {
        let old = started().after_adding(&own(BATCH));
        let new = old.after_adding(&own(2 * BATCH));
        for (mut ledger, other) in [(old.clone(), &new), (new.clone(), &old)] {
            ledger.known.merge(&other.known);
            assert_eq!(ledger.known, new.known);
        }
    }

    #[test]
    fn a_count_is_a_lower_bound_unless_it_began_with_the_key() {
        let is_lower_bound = |ledger: &Ledger, keys: &[SealKey]| {
            encryptions(ledger, 0, keys).unwrap().is_lower_bound
        };
        let kept = [key(1, "generated", "a"), key(2, "adopted", "a")];
        let adopted = [key(1, "generated", "b"), key(2, "adopted", "a")];
        let mut ledger = started().after_adding(&own(BATCH));
        assert!(!is_lower_bound(&ledger, &kept));
        assert!(is_lower_bound(&ledger, &adopted));

        // As after a restore into a new cluster.
        let mut carried = StoredKeyCounts::default();
        carried.begin(counter_name(&kept[0]).unwrap(), 2 * CREATED_MS);
        assert!(!carried.exceeds(&StoredKeyCounts::default()));
        ledger.known.merge(&carried);
        assert!(is_lower_bound(&ledger, &kept));
        assert_eq!(total(&ledger, BATCH), RESERVE + BATCH);
    }

    #[test]
    fn a_second_restore_keeps_the_time_from_which_a_count_is_complete() {
        // The first restore is into a new cluster.
        let mut first = StoredKeyCounts::default();
        first.carry_over(
            &StoredKeyCounts::default(),
            own(0).into_keys(),
            2 * CREATED_MS,
        );

        let mut second = started().after_adding(&own(BATCH)).known;
        second.carry_over(&first, own(0).into_keys(), 3 * CREATED_MS);
        let count = second.keys.values().next().unwrap();
        assert_eq!(count.encryptions, RESERVE + BATCH);
        assert_eq!(count.since_ms, 2 * CREATED_MS);
    }

    #[test]
    fn the_warning_starts_at_its_threshold_and_names_the_cure() {
        let warning = |count| {
            let encryptions = SealKeyEncryptions {
                count,
                since_ms: 0,
                is_lower_bound: false,
            };
            rotation_warning("pkcs11", encryptions)
        };
        assert_eq!(warning(GCM_ENCRYPTION_WARNING - 1), None);
        let text = warning(GCM_ENCRYPTION_WARNING).unwrap();
        assert!(text.contains("`operator seal rotate`"), "{text}");
    }
}
