//! The in-memory cache of signed CRLs and their entries. It holds only public data.
//!
//! Invariants
//! - Concurrent requests for one CRL wait for a single build.
//! - A new version of a CRL replaces the old one, so a busy issuer does not evict the CRLs of
//!   others.
//! - A request gets the version that it has read from storage, or a newer one that another request
//!   read after this one arrived at the cache.
//!
//! A *position* is a point in a CRL's history of changes: a sequence number and its time.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;
use strongroom_kit::{Failure, time::UnixMillis};
use tokio::sync::{OnceCell, OwnedMutexGuard};

use crate::{cpu_work, crl_entries::EncodedCrlEntries, crl_log::CrlPosition, x509};

const MAX_CACHED_CRLS: usize = 4096;
const MAX_CACHED_BYTES: usize = 128 << 20;

static CACHE: Mutex<CrlCache> = Mutex::new(CrlCache {
    entries: BTreeMap::new(),
    tick: 0,
});

/// A signed CRL.
#[derive(Default)]
pub(crate) struct SignedCrl {
    pub(crate) der: Vec<u8>,
    /// `Last-Modified`, in seconds since the Unix epoch.
    pub(crate) last_modified: i64,
    pem: OnceCell<String>,
}

impl SignedCrl {
    pub(crate) fn new(der: Vec<u8>, last_modified: i64) -> Self {
        Self {
            der,
            last_modified,
            pem: OnceCell::new(),
        }
    }

    /// The CRL in PEM, which is encoded once.
    pub(crate) async fn pem(self: &Arc<Self>) -> Result<&str, Failure> {
        let crl = Arc::clone(self);
        let is_heavy = self.der.len() >= cpu_work::MIN_POOL_BYTES;
        let encode =
            cpu_work::run_on_pool_if(is_heavy, move || x509::encode_pem("X509 CRL", &crl.der));
        Ok(self.pem.get_or_try_init(|| encode).await?.as_str())
    }
}

/// A CRL or an error. Only errors that would recur for the same version are cached.
pub(crate) type CrlBuildResult = Result<Arc<SignedCrl>, Failure>;

/// Identifies the content of a CRL.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct CrlVersion {
    pub(crate) position: CrlPosition,
    /// Whether `position` is committed. If not, a concurrent change may commit other content with
    /// the same number and time.
    pub(crate) is_committed: bool,
    /// The time that the CRL states instead of that of `position`, if that is in the future.
    pub(crate) backdated_to: Option<UnixMillis>,
}

/// What is cached for one CRL, complete or delta.
#[derive(Default)]
struct CrlCacheSlot {
    last_build: Option<(CrlVersion, CrlBuildResult)>,
    /// The value of [`CrlCache::tick`] before the version of `last_build` was read from storage.
    read_tick: u64,
    entries: Option<Arc<EncodedCrlEntries>>,
}

struct CrlCache {
    /// By mount accessor, CRL ID and kind of CRL.
    entries: BTreeMap<String, CrlCacheEntry>,
    /// A logical clock, which advances whenever a request arrives at the cache.
    tick: u64,
}

#[derive(Default)]
struct CrlCacheEntry {
    slot: Arc<tokio::sync::Mutex<CrlCacheSlot>>,
    bytes: usize,
    last_use_tick: u64,
}

/// Exclusive access to the cache slot of one CRL.
pub(crate) struct CrlCacheGuard {
    cache_key: String,
    slot: OwnedMutexGuard<CrlCacheSlot>,
    /// [`CrlCache::tick`] when the request began to wait, and when it got the lock.
    arrival_tick: u64,
    lock_tick: u64,
}

/// Locks the slot of `cache_key`. Waits if another request is building that CRL.
pub(crate) async fn lock_slot(cache_key: String) -> CrlCacheGuard {
    let (slot, arrival_tick) = CACHE.lock().touch_slot(&cache_key);
    let slot = slot.lock_owned().await;
    let lock_tick = CACHE.lock().tick;
    CrlCacheGuard {
        cache_key,
        slot,
        arrival_tick,
        lock_tick,
    }
}

impl CrlCacheGuard {
    /// The CRL of this version, or a newer one that was built while the request waited.
    pub(crate) fn get(&self, version: &CrlVersion) -> Option<CrlBuildResult> {
        let (cached_version, result) = self.slot.last_build.as_ref()?;
        let is_newer = cached_version.is_committed
            && cached_version.position.number > version.position.number
            && self.slot.read_tick >= self.arrival_tick;
        (cached_version == version || is_newer).then(|| result.clone())
    }

    /// The entries of the last build.
    pub(crate) fn entries(&self) -> Option<Arc<EncodedCrlEntries>> {
        self.slot.entries.clone()
    }

    /// Caches the entries for the next build, even if this one fails.
    pub(crate) fn store_entries(&mut self, entries: Arc<EncodedCrlEntries>) {
        self.slot.entries = Some(entries);
        self.update_size();
    }

    /// Caches a CRL. A committed `version` must have been read while this lock was held.
    pub(crate) fn store(&mut self, version: CrlVersion, result: CrlBuildResult) {
        self.slot.last_build = Some((version, result));
        self.slot.read_tick = self.lock_tick;
        self.update_size();
    }

    fn update_size(&self) {
        let crl = self.slot.last_build.as_ref();
        let der_len = crl.map_or(0, |(_, result)| {
            result.as_ref().map_or(0, |value| value.der.len())
        });
        let entries_size = self
            .slot
            .entries
            .as_ref()
            .map_or(0, |value| value.memory_bytes());
        // Count the DER and its PEM encoding, which is a third larger.
        CACHE
            .lock()
            .resize(&self.cache_key, der_len * 7 / 3 + entries_size);
    }
}

impl CrlCache {
    /// Returns the slot of `cache_key`, which it creates if necessary and marks as recently used,
    /// and the new tick.
    fn touch_slot(&mut self, cache_key: &str) -> (Arc<tokio::sync::Mutex<CrlCacheSlot>>, u64) {
        if !self.entries.contains_key(cache_key) && self.entries.len() >= MAX_CACHED_CRLS {
            self.evict_other_than(cache_key);
        }
        self.tick += 1;
        let entry = self.entries.entry(cache_key.to_owned()).or_default();
        entry.last_use_tick = self.tick;
        (Arc::clone(&entry.slot), self.tick)
    }

    fn resize(&mut self, cache_key: &str, bytes: usize) {
        if let Some(entry) = self.entries.get_mut(cache_key) {
            entry.bytes = bytes;
        }
        let mut total: usize = self.entries.values().map(|entry| entry.bytes).sum();
        while total > MAX_CACHED_BYTES
            && let Some(evicted) = self.evict_other_than(cache_key)
        {
            total -= evicted.bytes;
        }
    }

    /// Evicts the least recently used entry, except that of `cache_key`.
    fn evict_other_than(&mut self, cache_key: &str) -> Option<CrlCacheEntry> {
        let others = self.entries.iter().filter(|(other, _)| *other != cache_key);
        let oldest = others
            .min_by_key(|(_, entry)| entry.last_use_tick)?
            .0
            .clone();
        self.entries.remove(&oldest)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

    use super::*;

    /// Requests version `seen` of a CRL whose stored version is `stored` once the request has the
    /// lock.
    async fn fetch(builds: &AtomicU32, cache_key: &str, seen: u64, stored: u64) {
        let version = |number| {
            let mut position = CrlPosition::default();
            position.number = number;
            CrlVersion {
                backdated_to: None,
                position,
                is_committed: true,
            }
        };
        let mut guard = lock_slot(cache_key.to_owned()).await;
        if guard.get(&version(seen)).is_none() {
            tokio::task::yield_now().await;
            builds.fetch_add(1, Relaxed);
            guard.store(version(stored), Ok(Arc::default()));
        }
    }

    #[tokio::test]
    async fn a_version_is_built_once_and_evicts_no_other_crl() {
        let builds = AtomicU32::new(0);
        tokio::join!(fetch(&builds, "quiet", 1, 1), fetch(&builds, "quiet", 1, 1));
        for number in 0..100 {
            fetch(&builds, "busy", number, number).await;
        }
        fetch(&builds, "quiet", 1, 1).await;
        assert_eq!(builds.load(Relaxed), 101);
    }

    #[tokio::test]
    async fn only_requests_that_waited_for_its_build_get_a_newer_cached_version() {
        let builds = AtomicU32::new(0);
        let request = |seen, stored| fetch(&builds, "shared", seen, stored);
        tokio::join!(request(1, 1), request(2, 5), request(3, 6), request(4, 7));
        assert_eq!(builds.load(Relaxed), 2);
        // The stored version has gone back to 3, so the cached newer one must not be served.
        request(3, 3).await;
        assert_eq!(builds.load(Relaxed), 3);
    }
}
