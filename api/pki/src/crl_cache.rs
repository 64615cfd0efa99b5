//! The signed CRLs that this process keeps in memory. They are public.
//!
//! Invariants
//! - Concurrent requests for one CRL wait for a single build.
//! - A new version of a CRL replaces the old one, so a busy issuer does not evict the CRLs of others.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use strongroom_kit::Failure;

const MAX_ENTRIES: usize = 4096;
const MAX_BYTES: usize = 64 << 20;

static CACHE: Mutex<Cache> = Mutex::new(Cache {
    entries: BTreeMap::new(),
    uses: 0,
});

/// A CRL in DER, or why this version of it cannot be built, however often that is tried.
pub(crate) type Built = Result<Arc<Vec<u8>>, Failure>;

/// Identifies the content of a CRL.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Version {
    pub(crate) number: u64,
    /// Milliseconds since the Unix epoch.
    pub(crate) at: u64,
    /// Otherwise a concurrent revocation may commit the same number and time.
    pub(crate) is_committed: bool,
}

type Slot = Arc<tokio::sync::Mutex<Option<(Version, Built)>>>;

struct Cache {
    entries: BTreeMap<String, Entry>,
    uses: u64,
}

#[derive(Default)]
struct Entry {
    slot: Slot,
    bytes: usize,
    last_use: u64,
}

/// This `version` of the CRL `name`. An outer error of `build` is not cached.
pub(crate) async fn get(
    name: &str,
    version: Version,
    build: impl Future<Output = Result<Built, Failure>>,
) -> Built {
    let slot = cache().slot(name);
    let mut cached = slot.lock().await;
    if let Some((_, built)) = cached.as_ref().filter(|(known, _)| *known == version) {
        return built.clone();
    }
    let built = build.await?;
    *cached = Some((version, built.clone()));
    cache().resize(name, built.as_ref().map_or(0, |der| der.len()));
    built
}

fn cache() -> MutexGuard<'static, Cache> {
    CACHE.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Cache {
    fn slot(&mut self, name: &str) -> Slot {
        if !self.entries.contains_key(name) && self.entries.len() >= MAX_ENTRIES {
            self.evict_other_than(name);
        }
        self.uses += 1;
        let entry = self.entries.entry(name.to_owned()).or_default();
        entry.last_use = self.uses;
        Arc::clone(&entry.slot)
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

    #[tokio::test]
    async fn a_version_is_built_once_and_evicts_no_other_crl() {
        let builds = AtomicU32::new(0);
        let fetch = |name, number| {
            let version = Version {
                number,
                at: 0,
                is_committed: true,
            };
            get(name, version, async {
                tokio::task::yield_now().await;
                builds.fetch_add(1, Relaxed);
                Ok(Ok(Arc::default()))
            })
        };
        let (first, second) = tokio::join!(fetch("quiet", 1), fetch("quiet", 1));
        assert!(Arc::ptr_eq(&first.unwrap(), &second.unwrap()));
        for number in 0..100 {
            fetch("busy", number).await.unwrap();
        }
        fetch("quiet", 1).await.unwrap();
        assert_eq!(builds.load(Relaxed), 101);
    }
}
