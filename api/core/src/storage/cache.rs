//! Caches of values with their seal wrap removed ("unwrapped"), and of parsed values. An entry is
//! valid while its log index equals the `mod_index` of the stored value.

use std::{collections::HashSet, hash::Hash, sync::Arc};

use bytes::Bytes;
use quick_cache::{OptionsBuilder, Weighter, sync::Cache};
use strongroom_kit::store::{ParseFn, ParsedValue};
use tokio::task::coop::consume_budget;

use super::{
    Layer, Storage, StorageEntry, StorageError, pages::FolderIndexCache,
    watched_listings::WatchedListingCache,
};
use crate::ports::KeyWatch;

/// The smallest capacity of the cache of unwrapped values, which are still barrier-encrypted.
pub(super) const UNWRAPPED_CACHE_BYTES: u64 = 32 << 20;
/// The size from which the store (the Raft state) is told to drop a value from its own cache once
/// it is cached here unwrapped.
const MIN_STORE_EVICTION_BYTES: usize = 4 << 10;
/// The capacity of the cache of parsed values.
pub(super) const PARSED_CACHE_BYTES: u64 = 32 << 20;
/// The capacity of the cache of stored keys.
pub(super) const STORED_KEY_CACHE_ENTRIES: usize = 1024;
/// The capacity of the cache of released writes.
pub(super) const RELEASED_CACHE_ENTRIES: usize = 8192;
/// The approximate memory overhead of one cache entry.
const ENTRY_OVERHEAD_BYTES: usize = 256;

/// The log index, the layer and the barrier ciphertext of a seal-wrapped value.
type UnwrappedValue = (u64, Layer, Bytes);

/// Each cache has at most one entry per key, so that a frequently rewritten value cannot fill it.
pub(super) struct StorageCaches {
    /// Seal-wrapped values by stored key.
    pub(super) unwrapped: Cache<Vec<u8>, UnwrappedValue, StorageCacheWeighter>,
    /// Parsed values by logical path.
    pub(super) parsed: Cache<String, CachedParsedValue, StorageCacheWeighter>,
    /// Stored keys by logical path; see [`Storage::cached_stored_key`].
    pub(super) stored_keys: Cache<String, Vec<u8>>,
    /// By stored key, the log index of a write that is [released](super::synchronous).
    pub(super) released: Cache<Vec<u8>, u64>,
    /// Sorted names of the folders that clients are paging through.
    pub(super) pages: Arc<FolderIndexCache>,
    /// The names in the folders that logins list.
    pub(super) listings: WatchedListingCache,
}

impl Storage {
    /// Returns the value at `path` as parsed by `parse`, with the log index of its write, and the
    /// stored key of `path`. The value may have any layer. With `caches_absence`, a missing value
    /// is cached too; use it only for paths that no client can choose.
    pub(crate) async fn get_parsed(
        &self,
        path: &str,
        parse: ParseFn,
        caches_absence: bool,
    ) -> Result<(Option<(ParsedValue, u64)>, Arc<[u8]>), StorageError> {
        let cache = &self.caches.parsed;
        let stored_key = match cache.get(path) {
            Some(cached) => {
                let cached_index = cached.parsed.as_ref().map(|(_, index)| *index);
                if self.mod_index(&cached.stored_key).await? == cached_index {
                    return Ok((cached.parsed, cached.stored_key));
                }
                cache.remove(path);
                cached.stored_key
            }
            None => self.stored_key(path)?.into(),
        };

        let (parsed_value, memory_bytes) =
            match Box::pin(self.read(path, &stored_key, None)).await? {
                Some(StorageEntry { value, mod_index }) => {
                    let (parsed, memory_bytes) = parse(&value).map_err(StorageError::Malformed)?;
                    (Some((parsed, mod_index)), memory_bytes)
                }
                None if caches_absence => (None, 0),
                None => return Ok((None, stored_key)),
            };

        let cached = CachedParsedValue {
            stored_key,
            parsed: parsed_value,
            memory_bytes,
        };
        cache.insert(path.to_owned(), cached.clone());
        Ok((cached.parsed, cached.stored_key))
    }

    /// Like [`Storage::stored_key`], but encrypts `path` only once. For the few paths on which most
    /// commands have a precondition.
    pub(crate) fn cached_stored_key(&self, path: &str) -> Result<Vec<u8>, StorageError> {
        let keys = &self.caches.stored_keys;
        keys.get_or_insert_with(path, || self.stored_key(path))
    }

    /// The log index and barrier ciphertext of a cached value, if it has the `required` layer.
    pub(super) fn cached_unwrapped(
        &self,
        key: &[u8],
        required: Option<Layer>,
    ) -> Option<(u64, Bytes)> {
        let (mod_index, layer, ciphertext) = self.caches.unwrapped.get(key)?;
        let is_accepted = required.is_none_or(|it| it.has_same_stored_form_as(layer));
        is_accepted.then_some((mod_index, ciphertext))
    }

    /// Caches an unwrapped value, unless a newer one was cached while it was being unwrapped.
    pub(super) fn cache_unwrapped(&self, key: Vec<u8>, value: UnwrappedValue) {
        let cache = &self.caches.unwrapped;
        if cache.peek(&key).is_none_or(|(index, ..)| index < value.0) {
            cache.insert(key, value);
        }
    }

    /// Sizes the cache of unwrapped values by that of the store, `cache_size`. With 0, it stops
    /// caching, as [`Storage::disable_value_caches`] does.
    pub fn set_cache_size(&self, bytes: u64) {
        if bytes == 0 {
            self.disable_value_caches();
        } else {
            let capacity = UNWRAPPED_CACHE_BYTES.max(bytes / 2);
            self.caches.unwrapped.set_capacity(capacity);
        }
    }

    /// Stops caching parsed and unwrapped values: `disable_cache`.
    pub fn disable_value_caches(&self) {
        self.caches.parsed.set_capacity(0);
        self.caches.unwrapped.set_capacity(0);
    }

    /// `false` after [`Storage::disable_value_caches`].
    pub(crate) fn caches_unwrapped_values(&self) -> bool {
        self.caches.unwrapped.capacity() > 0
    }

    /// Starts recording which stored keys this node writes or deletes.
    pub(crate) fn watch_all_keys(&self) -> Result<Box<dyn KeyWatch>, StorageError> {
        Ok(self.store.watch(&[])?)
    }

    /// Evicts the values of the `deleted` stored keys. Returns the number of evicted entries.
    pub(crate) async fn evict_deleted(&self, deleted: &HashSet<Vec<u8>>) -> usize {
        if deleted.is_empty() {
            return 0;
        }
        let mut count = 0;
        for key in deleted {
            count += usize::from(self.caches.unwrapped.remove(key).is_some());
            consume_budget().await;
        }
        // Unlike `retain`, the iterator holds no lock between two entries.
        for (path, cached) in self.caches.parsed.iter() {
            if deleted.contains(&*cached.stored_key) {
                count += usize::from(self.caches.parsed.remove(&path).is_some());
            }
            consume_budget().await;
        }
        count
    }

    /// Empties the cache of unwrapped values.
    pub(crate) fn clear_unwrapped_cache(&self) {
        self.caches.unwrapped.clear();
    }

    /// Lets the store drop its own cached copy of a value of `len` bytes that is cached here
    /// unwrapped.
    pub(super) fn evict_store_copy(&self, key: &[u8], len: usize) {
        // If this cache is nearly full, keep the copy in the store's larger cache, so that an
        // eviction here does not cause a disk read.
        let cache = &self.caches.unwrapped;
        if len >= MIN_STORE_EVICTION_BYTES && cache.weight() < cache.capacity() / 4 * 3 {
            self.store.release(key);
        }
    }
}

/// Creates a cache with a capacity of `bytes`.
#[expect(clippy::expect_used, reason = "all options that it needs are set")]
pub(super) fn new_cache<K: Eq + Hash, V: Clone>(bytes: u64) -> Cache<K, V, StorageCacheWeighter>
where
    StorageCacheWeighter: Weighter<K, V>,
{
    let options = OptionsBuilder::new()
        // No entry can be larger than a shard.
        .shards(4)
        .weight_capacity(bytes)
        // Sizes the history of evicted keys, by which the cache detects repeated reads. Nothing is
        // allocated in advance.
        .estimated_items_capacity(bytes as usize / (2 * ENTRY_OVERHEAD_BYTES))
        .build();
    let options = options.expect("valid options");
    Cache::with_options(
        options,
        StorageCacheWeighter,
        Default::default(),
        Default::default(),
    )
}

/// A parsed value and its stored key.
#[derive(Clone)]
pub(super) struct CachedParsedValue {
    pub(super) stored_key: Arc<[u8]>,
    /// The value and the log index of its write. `None` if nothing is stored, as for settings that
    /// were never changed.
    pub(super) parsed: Option<(ParsedValue, u64)>,
    /// The estimated memory use of the value.
    pub(super) memory_bytes: usize,
}

/// Weighs cache entries in bytes.
#[derive(Clone)]
pub(super) struct StorageCacheWeighter;

impl Weighter<Vec<u8>, UnwrappedValue> for StorageCacheWeighter {
    fn weight(&self, key: &Vec<u8>, (.., value): &UnwrappedValue) -> u64 {
        (key.len() + value.len() + ENTRY_OVERHEAD_BYTES) as u64
    }
}

impl Weighter<String, CachedParsedValue> for StorageCacheWeighter {
    fn weight(&self, path: &String, cached: &CachedParsedValue) -> u64 {
        (path.len() + cached.stored_key.len() + cached.memory_bytes + ENTRY_OVERHEAD_BYTES) as u64
    }
}
