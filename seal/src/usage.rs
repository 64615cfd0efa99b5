//! Counts this process's AES-GCM encryptions with each seal key. The caller adds them up for the
//! cluster.
//!
//! Invariants
//! - An encryption is counted before it is attempted, whatever its purpose and outcome.
//! - A count belongs to the key material ([`counter_name`]), not to a version, seal or connection.
//! - A helper process passes its counts to the node with every message, so no ciphertext reaches
//!   the node before its count.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
};

use crate::{config::SealKey, mechanism::Mechanism, sync::lock};

/// The number of encryptions that one AES-GCM key allows with random IVs (NIST SP 800-38D, 8.3).
pub const GCM_ENCRYPTION_LIMIT: u64 = 1 << 32;
/// The count from which operators are told to rotate the key. It is early because a rotation may
/// need a key ceremony, and because the key may have uses that the cluster cannot count.
pub const GCM_ENCRYPTION_WARNING: u64 = GCM_ENCRYPTION_LIMIT / 2;

/// Numbers of encryptions by [`counter_name`].
pub type EncryptionCounts = BTreeMap<String, u64>;

/// Process-wide, because a key outlives reloads, reconnections and the handles that use it.
static COUNTERS: Mutex<BTreeMap<String, Arc<AtomicU64>>> = Mutex::new(BTreeMap::new());

/// Names the key material of `part`, or returns `None` unless it is an AES-GCM key. Callers store
/// the name.
///
/// HSM keys with the same label and ID share a name, in any version and seal: mistaking two keys
/// for one only counts too much. Every version of a software key is new key material.
#[must_use]
pub fn counter_name(part: &SealKey) -> Option<String> {
    if part.mechanism != Mechanism::AesGcm {
        return None;
    }
    if part.is_software_key() {
        return Some(format!("software/{}", part.fingerprint.as_ref()?));
    }
    Some(format!("pkcs11/{}/{}", part.cka_id, part.label))
}

/// Returns the encryptions of this process and its helper processes since it started. Unused keys
/// are omitted.
#[must_use]
pub fn process_counts() -> EncryptionCounts {
    collect(|counter| counter.load(Ordering::Relaxed))
}

/// Returns the counts and resets them. Only for a helper process, whose node [`add`]s them.
pub(crate) fn take() -> EncryptionCounts {
    collect(|counter| counter.swap(0, Ordering::Relaxed))
}

/// Adds the `counts` of a helper process.
pub(crate) fn add(counts: EncryptionCounts) {
    for (name, count) in counts {
        counter(name).fetch_add(count, Ordering::Relaxed);
    }
}

fn counter(name: String) -> Arc<AtomicU64> {
    Arc::clone(lock(&COUNTERS).entry(name).or_default())
}

fn collect(read: impl Fn(&AtomicU64) -> u64) -> EncryptionCounts {
    let counters = lock(&COUNTERS);
    let counts = counters.iter().map(|(name, counter)| (name, read(counter)));
    let used = counts.filter(|(_, count)| *count > 0);
    used.map(|(name, count)| (name.clone(), count)).collect()
}

/// Counts the encryptions with one key. The default is for a key that is not a seal key, and counts
/// nothing.
#[derive(Clone, Debug, Default)]
pub(crate) struct KeyUsage(Option<Arc<AtomicU64>>);

impl KeyUsage {
    pub(crate) fn of(part: &SealKey) -> Self {
        Self(counter_name(part).map(counter))
    }

    pub(crate) fn count_encryption(&self) {
        if let Some(counter) = &self.0 {
            counter.fetch_add(1, Ordering::Relaxed);
        }
    }
}
