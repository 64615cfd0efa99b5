//! The signed CRLs that this process keeps in memory, and their entries. They are public.
//!
//! Invariants
//! - Concurrent requests for one CRL wait for a single build.
//! - A new version of a CRL replaces the old one, so a busy issuer does not evict the CRLs of others.
//! - A request gets the version that it has read from storage, or one that was read after the request arrived.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use strongroom_kit::Failure;
use tokio::sync::{OnceCell, OwnedMutexGuard};

use crate::{crl_entries::Entries, crl_log::Position, heavy, x509};

const MAX_ENTRIES: usize = 4096;
const MAX_BYTES: usize = 128 << 20;

static CACHE: Mutex<Cache> = Mutex::new(Cache {
    entries: BTreeMap::new(),
    uses: 0,
});

/// A signed CRL.
#[derive(Default)]
pub(crate) struct SignedCrl {
    pub(crate) der: Vec<u8>,
    /// `Last-Modified`, in seconds since the Unix epoch.
    pub(crate) modified: i64,
    pem: OnceCell<String>,
}

impl SignedCrl {
    pub(crate) fn new(der: Vec<u8>, modified: i64) -> Self {
        Self {
            der,
            modified,
            pem: OnceCell::new(),
        }
    }

    /// The CRL in PEM, which is encoded once.
    pub(crate) async fn pem(self: &Arc<Self>) -> Result<&str, Failure> {
        let (crl, is_heavy) = (Arc::clone(self), self.der.len() >= heavy::LARGE_BYTES);
        let encode = heavy::run_if(is_heavy, move || x509::pem("X509 CRL", &crl.der));
        Ok(self.pem.get_or_try_init(|| encode).await?.as_str())
    }
}

/// A CRL, or why this version of it cannot be built, however often that is tried.
pub(crate) type Built = Result<Arc<SignedCrl>, Failure>;

/// Identifies the content of a CRL.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Version {
    pub(crate) position: Position,
    /// Otherwise a concurrent change may commit the same number and time.
    pub(crate) is_committed: bool,
}

#[derive(Default)]
struct Slot {
    built: Option<(Version, Built)>,
    /// [`Cache::uses`] before the version of `built` was read from storage.
    read_at: u64,
    entries: Option<Arc<Entries>>,
}

struct Cache {
    entries: BTreeMap<String, Entry>,
    uses: u64,
}

#[derive(Default)]
struct Entry {
    slot: Arc<tokio::sync::Mutex<Slot>>,
    bytes: usize,
    last_use: u64,
}

/// Exclusive access to what is cached of one CRL.
pub(crate) struct Guard {
    name: String,
    slot: OwnedMutexGuard<Slot>,
    /// [`Cache::uses`] when the request began to wait, and when it got the lock.
    arrived_at: u64,
    locked_at: u64,
}

/// Waits for the build of the CRL `name`, if one is in progress.
pub(crate) async fn lock(name: String) -> Guard {
    let (slot, arrived_at) = cache().slot(&name);
    let slot = slot.lock_owned().await;
    let locked_at = cache().uses;
    Guard {
        name,
        slot,
        arrived_at,
        locked_at,
    }
}

impl Guard {
    /// The CRL of this version, or a newer one that was built while the request waited.
    pub(crate) fn find(&self, version: &Version) -> Option<Built> {
        let (known, built) = self.slot.built.as_ref()?;
        let is_newer = known.is_committed
            && known.position.number > version.position.number
            && self.slot.read_at >= self.arrived_at;
        (known == version || is_newer).then(|| built.clone())
    }

    /// The entries of the last build.
    pub(crate) fn entries(&self) -> Option<Arc<Entries>> {
        self.slot.entries.clone()
    }

    /// Keeps entries for the next build, even if this one fails.
    pub(crate) fn keep_entries(&mut self, entries: Arc<Entries>) {
        self.slot.entries = Some(entries);
        self.account();
    }

    /// Keeps a CRL. If its version is committed, that must have been read while this lock was held.
    pub(crate) fn keep(&mut self, version: Version, built: Built) {
        self.slot.built = Some((version, built));
        self.slot.read_at = self.locked_at;
        self.account();
    }

    fn account(&self) {
        let crl = self.slot.built.as_ref();
        let der = crl.map_or(0, |(_, built)| built.as_ref().map_or(0, |it| it.der.len()));
        let entries = self.slot.entries.as_ref().map_or(0, |it| it.memory());
        // Its PEM is a third larger.
        cache().resize(&self.name, der * 7 / 3 + entries);
    }
}

fn cache() -> MutexGuard<'static, Cache> {
    CACHE.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Cache {
    fn slot(&mut self, name: &str) -> (Arc<tokio::sync::Mutex<Slot>>, u64) {
        if !self.entries.contains_key(name) && self.entries.len() >= MAX_ENTRIES {
            self.evict_other_than(name);
        }
        self.uses += 1;
        let entry = self.entries.entry(name.to_owned()).or_default();
        entry.last_use = self.uses;
        (Arc::clone(&entry.slot), self.uses)
    }

    fn resize(&mut self, name: &str, bytes: usize) {
        if let Some(entry) = self.entries.get_mut(name) {
            entry.bytes = bytes;
        }
        let mut total: usize = self.entries.values().map(|entry| entry.bytes).sum();
        while total > MAX_BYTES
            && let Some(evicted) = self.evict_other_than(name)
        {
            total -= evicted.bytes;
        }
    }

    /// Evicts the least recently used entry.
    fn evict_other_than(&mut self, name: &str) -> Option<Entry> {
        let others = self.entries.iter().filter(|(other, _)| *other != name);
        let oldest = others.min_by_key(|(_, entry)| entry.last_use)?.0.clone();
        self.entries.remove(&oldest)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

    use super::*;

    /// Requests version `seen` of a CRL whose stored version is `stored` once the request has the lock.
    async fn fetch(builds: &AtomicU32, name: &str, seen: u64, stored: u64) {
        let version = |number| {
            let mut position = Position::default();
            position.number = number;
            Version {
                position,
                is_committed: true,
            }
        };
        let mut guard = lock(name.to_owned()).await;
        if guard.find(&version(seen)).is_none() {
            tokio::task::yield_now().await;
            builds.fetch_add(1, Relaxed);
            guard.keep(version(stored), Ok(Arc::default()));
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
    async fn waiting_requests_share_a_newer_version_and_later_ones_do_not() {
        let builds = AtomicU32::new(0);
        let request = |seen, stored| fetch(&builds, "shared", seen, stored);
        tokio::join!(request(1, 1), request(2, 5), request(3, 6), request(4, 7));
        assert_eq!(builds.load(Relaxed), 2);
        // As after a restore.
        request(3, 3).await;
        assert_eq!(builds.load(Relaxed), 3);
    }
}
