//! Caches of unwrapped and of parsed values. An entry is valid while its log index is the stored one.

use std::{hash::Hash, sync::Arc};

use bytes::Bytes;
use quick_cache::{OptionsBuilder, Weighter, sync::Cache};
use strongroom_kit::store::{Parse, Parsed};

use super::{Entry, Storage, StorageError, pages::Slots};

/// Memory for unwrapped (still barrier-encrypted) values, bytes.
pub(super) const CACHE_BYTES: u64 = 32 << 20;
/// From this length on, bytes, the store need not cache a value as well that is cached unwrapped.
const WORTH_RELEASING: usize = 4 << 10;
/// Memory for parsed values, bytes.
pub(super) const PARSED_BYTES: u64 = 32 << 20;
/// Stored keys that are remembered.
pub(super) const FREQUENT_KEYS: usize = 1024;
/// What a cache itself takes for one of them, bytes, roughly.
const CACHE_OVERHEAD: usize = 256;

/// One entry for each key, or what is written over and over would fill them.
pub(super) struct Caches {
    /// By stored key: a value inside its seal wrap, and the log index of its write.
    pub(super) unwrapped: Cache<Vec<u8>, (u64, Bytes), Weight>,
    /// By logical path.
    pub(super) parsed: Cache<String, Known, Weight>,
    /// By logical path: see [`Storage::frequent_key`].
    pub(super) keys: Cache<String, Vec<u8>>,
    /// Sorted names of the folders that clients are paging through.
    pub(super) pages: Arc<Slots>,
}

impl Storage {
    /// What `parse` makes of the value at `path`, in whichever layer, and the log index of its write; and the stored key of `path`.
    /// `is_fixed`: no client has chosen the path, so it is cached too that nothing is there.
    pub(crate) async fn parsed(
        &self,
        path: &str,
        parse: Parse,
        is_fixed: bool,
    ) -> Result<(Option<(Parsed, u64)>, Arc<[u8]>), StorageError> {
        let cache = &self.caches.parsed;
        let stored_key = match cache.get(path) {
            Some(known) => {
                let written_at = known.found.as_ref().map(|(_, index)| *index);
                if self.mod_index(&known.stored_key).await? == written_at {
                    return Ok((known.found, known.stored_key));
                }
                cache.remove(path);
                known.stored_key
            }
            None => self.stored_key(path)?.into(),
        };
        let (found, memory) = match Box::pin(self.read(path, &stored_key, None)).await? {
            Some(Entry { value, mod_index }) => {
                let (parsed, memory) = parse(&value).map_err(StorageError::Malformed)?;
                (Some((parsed, mod_index)), memory)
            }
            None if is_fixed => (None, 0),
            None => return Ok((None, stored_key)),
        };
        let known = Known {
            stored_key,
            found,
            memory,
        };
        cache.insert(path.to_owned(), known.clone());
        Ok((known.found, known.stored_key))
    }

    /// The same for one of the few paths that most writes ask about; it is encrypted once.
    pub(crate) fn frequent_key(&self, path: &str) -> Result<Vec<u8>, StorageError> {
        let keys = &self.caches.keys;
        keys.get_or_insert_with(path, || self.stored_key(path))
    }

    /// Caches a value, unless a newer one is there: unwrapping takes a while.
    pub(super) fn keep_unwrapped(&self, key: Vec<u8>, mod_index: u64, ciphertext: &Bytes) {
        let cache = &self.caches.unwrapped;
        if cache.peek(&key).is_none_or(|(known, _)| known < mod_index) {
            cache.insert(key, (mod_index, ciphertext.clone()));
        }
    }

    /// Empties the cache of unwrapped values.
    pub(crate) fn forget_unwrapped(&self) {
        self.caches.unwrapped.clear();
    }

    /// Spares the store its copy of a value of `len` bytes that is cached unwrapped.
    pub(super) fn release(&self, key: &[u8], len: usize) {
        // What does not all fit here is better found in the store's cache, which is larger, than on the disk.
        if len >= WORTH_RELEASING && self.caches.unwrapped.weight() < CACHE_BYTES / 4 * 3 {
            self.store.release(key);
        }
    }
}

/// A cache of so many `bytes`.
#[expect(clippy::expect_used, reason = "all options that it needs are set")]
pub(super) fn cache<K: Eq + Hash, V: Clone>(bytes: u64) -> Cache<K, V, Weight>
where
    Weight: Weighter<K, V>,
{
    let options = OptionsBuilder::new()
        // No entry can be larger than a shard.
        .shards(4)
        .weight_capacity(bytes)
        // By this it remembers what it has dropped, and so finds out what is read again. Nothing is allocated in advance.
        .estimated_items_capacity(bytes as usize / (2 * CACHE_OVERHEAD))
        .build();
    let options = options.expect("valid options");
    Cache::with_options(options, Weight, Default::default(), Default::default())
}

/// A parsed value, and where it is from.
#[derive(Clone)]
pub(super) struct Known {
    pub(super) stored_key: Arc<[u8]>,
    /// With the log index of its write. `None`: nothing is there, as with settings that nobody has changed.
    pub(super) found: Option<(Parsed, u64)>,
    /// What the value takes, bytes.
    pub(super) memory: usize,
}

/// In bytes.
#[derive(Clone)]
pub(super) struct Weight;

impl Weighter<Vec<u8>, (u64, Bytes)> for Weight {
    fn weight(&self, key: &Vec<u8>, (_, value): &(u64, Bytes)) -> u64 {
        (key.len() + value.len() + CACHE_OVERHEAD) as u64
    }
}

impl Weighter<String, Known> for Weight {
    fn weight(&self, path: &String, known: &Known) -> u64 {
        (path.len() + known.stored_key.len() + known.memory + CACHE_OVERHEAD) as u64
    }
}
