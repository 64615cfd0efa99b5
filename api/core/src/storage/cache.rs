//! Caches of unwrapped and of parsed values. An entry is valid while its log index is the stored one.

use std::{hash::Hash, sync::Arc};

use bytes::Bytes;
use quick_cache::{OptionsBuilder, Weighter, sync::Cache};
use strongroom_kit::store::{ParseFn, ParsedValue};

use super::{Storage, StorageEntry, StorageError, pages::FolderIndexCache};

/// Memory for unwrapped (still barrier-encrypted) values, bytes.
pub(super) const UNWRAPPED_CACHE_BYTES: u64 = 32 << 20;
/// From this length on, bytes, the store need not cache a value as well that is cached unwrapped.
const MIN_RELEASE_BYTES: usize = 4 << 10;
/// Memory for parsed values, bytes.
pub(super) const PARSED_CACHE_BYTES: u64 = 32 << 20;
/// Stored keys that are remembered.
pub(super) const STORED_KEY_CACHE_ENTRIES: usize = 1024;
/// What a cache itself takes for one of them, bytes, roughly.
const ENTRY_OVERHEAD_BYTES: usize = 256;

/// One entry for each key, or what is written over and over would fill them.
pub(super) struct StorageCaches {
    /// By stored key: a value inside its seal wrap, and the log index of its write.
    pub(super) unwrapped: Cache<Vec<u8>, (u64, Bytes), StorageCacheWeighter>,
    /// By logical path.
    pub(super) parsed: Cache<String, CachedParsedValue, StorageCacheWeighter>,
    /// By logical path: see [`Storage::cached_stored_key`].
    pub(super) stored_keys: Cache<String, Vec<u8>>,
    /// Sorted names of the folders that clients are paging through.
    pub(super) pages: Arc<FolderIndexCache>,
}

impl Storage {
    /// What `parse` makes of the value at `path`, in whichever layer, and the log index of its write; and the stored key of `path`.
    /// `is_fixed`: no client has chosen the path, so it is cached too that nothing is there.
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

    /// The same for one of the few paths that most writes ask about; it is encrypted once.
    pub(crate) fn cached_stored_key(&self, path: &str) -> Result<Vec<u8>, StorageError> {
        let keys = &self.caches.stored_keys;
        keys.get_or_insert_with(path, || self.stored_key(path))
    }

    /// Caches a value, unless a newer one is there: unwrapping takes a while.
    pub(super) fn cache_unwrapped(&self, key: Vec<u8>, mod_index: u64, ciphertext: &Bytes) {
        let cache = &self.caches.unwrapped;
        if cache
            .peek(&key)
            .is_none_or(|(cached_index, _)| cached_index < mod_index)
        {
            cache.insert(key, (mod_index, ciphertext.clone()));
        }
    }

    /// Empties the cache of unwrapped values.
    pub(crate) fn clear_unwrapped_cache(&self) {
        self.caches.unwrapped.clear();
    }

    /// Spares the store its copy of a value of `len` bytes that is cached unwrapped.
    pub(super) fn release_store_copy(&self, key: &[u8], len: usize) {
        // What does not all fit here is better found in the store's cache, which is larger, than on the disk.
        if len >= MIN_RELEASE_BYTES
            && self.caches.unwrapped.weight() < UNWRAPPED_CACHE_BYTES / 4 * 3
        {
            self.store.release(key);
        }
    }
}

/// A cache of so many `bytes`.
#[expect(clippy::expect_used, reason = "all options that it needs are set")]
pub(super) fn new_cache<K: Eq + Hash, V: Clone>(bytes: u64) -> Cache<K, V, StorageCacheWeighter>
where
    StorageCacheWeighter: Weighter<K, V>,
{
    let options = OptionsBuilder::new()
        // No entry can be larger than a shard.
        .shards(4)
        .weight_capacity(bytes)
        // By this it remembers what it has dropped, and so finds out what is read again. Nothing is allocated in advance.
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

/// A parsed value, and where it is from.
#[derive(Clone)]
pub(super) struct CachedParsedValue {
    pub(super) stored_key: Arc<[u8]>,
    /// With the log index of its write. `None`: nothing is there, as with settings that nobody has changed.
    pub(super) parsed: Option<(ParsedValue, u64)>,
    /// What the value takes, bytes.
    pub(super) memory_bytes: usize,
}

/// In bytes.
#[derive(Clone)]
pub(super) struct StorageCacheWeighter;

impl Weighter<Vec<u8>, (u64, Bytes)> for StorageCacheWeighter {
    fn weight(&self, key: &Vec<u8>, (_, value): &(u64, Bytes)) -> u64 {
        (key.len() + value.len() + ENTRY_OVERHEAD_BYTES) as u64
    }
}

impl Weighter<String, CachedParsedValue> for StorageCacheWeighter {
    fn weight(&self, path: &String, cached: &CachedParsedValue) -> u64 {
        (path.len() + cached.stored_key.len() + cached.memory_bytes + ENTRY_OVERHEAD_BYTES) as u64
    }
}
