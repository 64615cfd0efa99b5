//! A short-lived cache of ECDSA key versions. Parsing validates the key, which costs as much as a
//! signature.
//!
//! Invariants
//! - A version is looked up by the identity of the key metadata that it was read for: the same
//!   allocation, not an equal value. Requests share that allocation until the metadata is written
//!   again, and no version is written without its metadata.
//! - A timer removes each entry [`CACHE_TTL`] after it was inserted. Nothing removes it earlier,
//!   not even deleting the key or sealing the node. There are at most [`MAX_ENTRIES`].

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::runtime::Handle;

const CACHE_TTL: Duration = Duration::from_millis(100);
const MAX_ENTRIES: usize = 256;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct KeyVersionCacheKey {
    /// The memory address of the key's metadata.
    metadata_address: usize,
    version_number: u32,
}

/// Caches key versions `V` by their key's metadata `K`. Each entry holds that metadata, so that its
/// address is not reused and it is not modified in place.
pub(super) struct KeyVersionCache<K, V>(Mutex<KeyVersionCacheEntries<K, V>>);

type KeyVersionCacheEntries<K, V> = BTreeMap<KeyVersionCacheKey, (Arc<K>, Arc<V>)>;

fn cache_key<K>(metadata: &Arc<K>, version_number: u32) -> KeyVersionCacheKey {
    KeyVersionCacheKey {
        metadata_address: Arc::as_ptr(metadata).addr(),
        version_number,
    }
}

impl<K: Send + Sync, V: Send + Sync> KeyVersionCache<K, V> {
    pub(super) const fn new() -> Self {
        Self(Mutex::new(BTreeMap::new()))
    }

    pub(super) fn get(&self, metadata: &Arc<K>, version_number: u32) -> Option<Arc<V>> {
        let entries = self.0.lock();
        let (_, version) = entries.get(&cache_key(metadata, version_number))?;
        Some(Arc::clone(version))
    }

    /// Caches a version, which must have been read after `metadata`, unless the cache is full.
    pub(super) fn insert(&'static self, metadata: &Arc<K>, version_number: u32, version: &Arc<V>) {
        let entry_key = cache_key(metadata, version_number);
        let mut entries = self.0.lock();
        // Without a runtime, no task could remove the entry.
        if let Ok(runtime) = Handle::try_current()
            && entries.len() < MAX_ENTRIES
            && !entries.contains_key(&entry_key)
        {
            entries.insert(entry_key, (Arc::clone(metadata), Arc::clone(version)));
            runtime.spawn(async move {
                tokio::time::sleep(CACHE_TTL).await;
                self.0.lock().remove(&entry_key);
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn entries_are_keyed_by_metadata_address_limited_in_number_and_expire() {
        static CACHE: KeyVersionCache<&str, u32> = KeyVersionCache::new();
        let (metadata, equal) = (Arc::new("key"), Arc::new("key"));
        for version_number in (1..).take(MAX_ENTRIES + 1) {
            CACHE.insert(&metadata, version_number, &Arc::new(version_number));
        }
        assert_eq!(CACHE.0.lock().len(), MAX_ENTRIES);
        assert_eq!(CACHE.get(&metadata, 2).as_deref(), Some(&2));
        assert_eq!(CACHE.get(&equal, 2), None);
        tokio::time::sleep(CACHE_TTL).await;
        // Sleep again: the removal tasks start their timers only during the first sleep.
        tokio::time::sleep(2 * CACHE_TTL).await;
        assert_eq!(Arc::strong_count(&metadata), 1);
    }
}
