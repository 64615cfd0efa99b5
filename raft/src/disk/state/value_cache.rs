//! A cache of recently read values of the live column family, so that most reads need neither the
//! disk nor another thread.
//!
//! It caches single values, not RocksDB's file blocks: stored names are encrypted, so frequently
//! read keys are scattered among keys that are never read.
//!
//! Invariants
//! - The cache is never behind or ahead of the database: while a batch is written, its keys are
//!   read from the database. Callers validate their own caches by `mod_index`. Given an outdated
//!   index, they could take a value for the newest when a newer one is already readable, and a
//!   result assembled from several keys under one such index could be inconsistent.
//! - A value read from the database is cached only if no batch that touches its shard began or
//!   ended since the cache miss. Otherwise it could be stale.
//! - After a failed write, the shards of its keys accept no new values, because the content of the
//!   database is unknown.
//! - The estimated size is at most the limit from [`set_cache_size`].
//! - Absent and deleted keys get only [`MAX_ABSENT_BYTES`] of it. Every expired token leaves some
//!   behind, so they would otherwise fill the cache of a node that has hardly any data.

use std::{
    array,
    hash::BuildHasher as _,
    sync::atomic::{AtomicU64, Ordering},
};

use bytes::Bytes;
use parking_lot::RwLock;
use quick_cache::{DefaultHashBuilder, Weighter, unsync};

use super::apply::StateChange;
use crate::process::metrics::instruments;

/// A key's `mod_index` and value; `None`: the key does not exist.
pub(super) type ModIndexAndValue = Option<(u64, Bytes)>;

/// Enough for 130,000 values of 256 bytes. If many small values are followed by large ones, usage
/// can be 50 % higher, because the hash tables do not shrink.
const DEFAULT_CAPACITY_BYTES: u64 = 64 << 20;
/// Enough for about 3,000 absent keys. Those that are read repeatedly are evicted last.
const MAX_ABSENT_BYTES: u64 = 1 << 20;
/// For a larger value only its `mod_index` is cached: it would displace hundreds of others, and a
/// cache hit would only save the switch to a blocking thread, a small part of the cost of reading
/// it.
const MAX_CACHED_VALUE_BYTES: usize = 64 << 10;
/// A larger value is cached only when it is read, not when it is written or its `mod_index` is
/// queried. Copies made during a burst of writes are scattered among the request buffers, whose
/// memory the allocator then cannot release.
const MAX_UNREAD_VALUE_BYTES: usize = 4 << 10;
/// Approximate memory of a cache entry in addition to key and value.
const ENTRY_OVERHEAD_BYTES: usize = 192;
/// A writer blocks the readers of only one shard. Each shard has one bit in [`InFlightBatch`].
const SHARD_COUNT: usize = 64;
const _: () = assert!(SHARD_COUNT <= u64::BITS as usize);

static CAPACITY_BYTES: AtomicU64 = AtomicU64::new(DEFAULT_CAPACITY_BYTES);

/// Sets the value cache's capacity in bytes for each state that this process opens from now on.
pub fn set_cache_size(bytes: u64) {
    CAPACITY_BYTES.store(bytes, Ordering::Relaxed);
}

/// A sharded cache of the live column family's values.
pub(super) struct ValueCache {
    shards: Box<[RwLock<ValueCacheShard>; SHARD_COUNT]>,
    hasher: DefaultHashBuilder,
}

type ValueCacheTable = unsync::Cache<Box<[u8]>, ValueCacheEntry, ValueCacheWeighter>;

/// A key is in at most one of the two tables.
struct ValueCacheShard {
    entries: ValueCacheTable,
    /// Holds every `Value(None)`, and nothing else.
    absent: ValueCacheTable,
    /// Incremented at the beginning and the end of each batch that touches this shard, so it is odd
    /// while one is being written.
    write_sequence: u64,
}

#[derive(PartialEq, Eq)]
enum ValueCacheEntry {
    /// Absent keys are cached too, because clients poll for keys that do not exist yet.
    Value(ModIndexAndValue),
    /// Only the `mod_index` of a value that is large, or that the reader caches itself.
    IndexOnly(u64),
    /// In the batch that is being written.
    BeingWritten,
}

impl ValueCacheEntry {
    /// Copies the value if it has at most `max_value_bytes`. It is not shared, because it is a
    /// slice of a block or of a log entry of megabytes.
    fn from_value(versioned: Option<(u64, &[u8])>, max_value_bytes: usize) -> Self {
        match versioned {
            Some((index, value)) if value.len() > max_value_bytes => Self::IndexOnly(index),
            versioned => {
                Self::Value(versioned.map(|(index, value)| (index, Bytes::copy_from_slice(value))))
            }
        }
    }
}

struct ValueCacheWeighter;

impl Weighter<Box<[u8]>, ValueCacheEntry> for ValueCacheWeighter {
    fn weight(&self, key: &Box<[u8]>, cached: &ValueCacheEntry) -> u64 {
        let value = match cached {
            ValueCacheEntry::Value(Some((_, value))) => value.len(),
            ValueCacheEntry::Value(None)
            | ValueCacheEntry::IndexOnly(_)
            | ValueCacheEntry::BeingWritten => 0,
        };
        (key.len() + value + ENTRY_OVERHEAD_BYTES)
            .try_into()
            .unwrap_or(u64::MAX)
    }
}

/// The result of a cache lookup.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum ValueCacheLookup<T> {
    Hit(T),
    /// The database must be read. The ticket allows the result to be cached with
    /// [`ValueCache::fill`].
    Miss(CacheFillTicket),
}

/// The conditions under which a value read after a cache miss may be cached.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct CacheFillTicket {
    /// [`ValueCacheShard::write_sequence`] at the time of the miss; `None`: the value must not be
    /// cached.
    write_sequence: Option<u64>,
    /// For a larger value only the `mod_index` is cached.
    max_value_bytes: usize,
}

/// A batch that is being written.
#[must_use]
pub(super) struct InFlightBatch {
    /// Bit mask of the shards that it touches.
    touched_shards: u64,
    /// Positions of its changes that affect cached keys.
    cached_changes: Vec<usize>,
}

impl Default for ValueCache {
    fn default() -> Self {
        let hasher = DefaultHashBuilder::default();
        let capacity = CAPACITY_BYTES.load(Ordering::Relaxed);
        let absent_bytes = MAX_ABSENT_BYTES.min(capacity / 8);
        let table = |bytes: u64| {
            ValueCacheTable::with(
                bytes / SHARD_COUNT as u64,
                ValueCacheWeighter,
                hasher.clone(),
                unsync::DefaultLifecycle::default(),
            )
        };
        let shard = |_| {
            RwLock::new(ValueCacheShard {
                entries: table(capacity - absent_bytes),
                absent: table(absent_bytes),
                write_sequence: 0,
            })
        };
        Self {
            shards: Box::new(array::from_fn(shard)),
            hasher,
        }
    }
}

impl ValueCache {
    /// Number of the shard of `key`, and the shard itself.
    fn shard(&self, key: &[u8]) -> (usize, &RwLock<ValueCacheShard>) {
        // Avoid the bits that the shard's own table uses, because it has the same hasher.
        let shard_index = (self.hasher.hash_one(key) >> 32) as usize % SHARD_COUNT;
        #[expect(clippy::indexing_slicing, reason = "a remainder")]
        (shard_index, &self.shards[shard_index])
    }

    /// Looks up `key`. `extract` returns `None` if the cache entry lacks what the caller needs. For
    /// `max_value_bytes` see [`CacheFillTicket`].
    fn lookup<T>(
        &self,
        key: &[u8],
        max_value_bytes: usize,
        extract: impl FnOnce(&ValueCacheEntry) -> Option<T>,
    ) -> ValueCacheLookup<T> {
        let (_, shard) = self.shard(key);
        let shard = shard.read();
        let is_being_written = !shard.write_sequence.is_multiple_of(2);
        let write_sequence = if is_being_written {
            None
        } else {
            Some(shard.write_sequence)
        };
        let cached = shard.entries.get(key).or_else(|| shard.absent.get(key));
        let found = cached.and_then(extract);
        // A miss is counted in `fill`, because its caller may look the key up again first.
        let found = found.inspect(|_| instruments().cache_hits.increment(1));
        found.map_or(
            ValueCacheLookup::Miss(CacheFillTicket {
                write_sequence,
                max_value_bytes,
            }),
            ValueCacheLookup::Hit,
        )
    }

    /// The `mod_index` and value of `key`.
    pub(super) fn get(&self, key: &[u8]) -> ValueCacheLookup<ModIndexAndValue> {
        self.lookup(key, MAX_CACHED_VALUE_BYTES, |cached| match cached {
            ValueCacheEntry::Value(versioned) => Some(versioned.clone()),
            ValueCacheEntry::IndexOnly(_) | ValueCacheEntry::BeingWritten => None,
        })
    }

    /// Log index of the last write of `key`; `None`: nothing is stored there.
    pub(super) fn mod_index(&self, key: &[u8]) -> ValueCacheLookup<Option<u64>> {
        self.lookup(key, MAX_UNREAD_VALUE_BYTES, |cached| match cached {
            ValueCacheEntry::Value(versioned) => Some(versioned.as_ref().map(|(index, _)| *index)),
            ValueCacheEntry::IndexOnly(index) => Some(Some(*index)),
            ValueCacheEntry::BeingWritten => None,
        })
    }

    /// Caches a value that was read from the database, if `ticket` is still valid. `is_live`
    /// reports whether the family that was read is still the live one; it is called under the
    /// shard's lock, when no batch can begin or end.
    pub(super) fn fill(
        &self,
        key: &[u8],
        ticket: &CacheFillTicket,
        versioned: Option<(u64, &[u8])>,
        is_live: impl FnOnce() -> bool,
    ) {
        instruments().cache_misses.increment(1);
        let Some(write_sequence) = ticket.write_sequence else {
            return;
        };
        let cached = ValueCacheEntry::from_value(versioned, ticket.max_value_bytes);
        let (_, shard) = self.shard(key);
        let mut shard = shard.write();
        if shard.write_sequence == write_sequence && is_live() {
            match versioned {
                Some(_) => shard.entries.insert(key.into(), cached),
                None => shard.absent.insert(key.into(), cached),
            }
        }
    }

    /// Keeps only the `mod_index` of `key`, until it is written or its value is read again.
    pub(super) fn evict_value(&self, key: &[u8]) {
        let (_, shard) = self.shard(key);
        if let Some(mut cached) = shard.write().entries.peek_mut(key)
            && let ValueCacheEntry::Value(Some((index, _))) = *cached
        {
            *cached = ValueCacheEntry::IndexOnly(index);
        }
    }

    /// Call before `changes` are written. `live` is the current live family; `restored` means that
    /// the changes make the other one live.
    pub(super) fn begin_write(
        &self,
        changes: &[StateChange],
        live: &str,
        restored: bool,
    ) -> InFlightBatch {
        let mut batch = InFlightBatch {
            touched_shards: 0,
            cached_changes: Vec::new(),
        };

        if restored {
            for shard in &*self.shards {
                let mut shard = shard.write();
                shard.write_sequence += 1;
                shard.entries.clear();
                shard.absent.clear();
            }
            batch.touched_shards = u64::MAX;
            return batch;
        }

        for (change_index, change) in changes.iter().enumerate() {
            let Some((key, versioned)) = value_after_change(change, live) else {
                continue;
            };
            let (shard_index, shard) = self.shard(key);
            let mut shard = shard.write();
            if batch.touched_shards & (1 << shard_index) == 0 {
                batch.touched_shards |= 1 << shard_index;
                shard.write_sequence += 1;
            }
            if versioned.is_some() {
                shard.absent.remove(&key[..]);
            }
            if let Some(mut cached) = shard.entries.peek_mut(&key[..]) {
                *cached = ValueCacheEntry::BeingWritten;
                batch.cached_changes.push(change_index);
            }
        }
        batch
    }

    /// Call after `changes` are written and the new live family is published. `live` is the same as
    /// for [`ValueCache::begin_write`].
    pub(super) fn end_write(&self, changes: &[StateChange], live: &str, batch: InFlightBatch) {
        // In reverse order: an earlier value for the same key in this batch must never be visible.
        for change_index in batch.cached_changes.into_iter().rev() {
            let change = changes.get(change_index);
            let Some((key, versioned)) = change.and_then(|change| value_after_change(change, live))
            else {
                continue;
            };
            let cached = ValueCacheEntry::from_value(
                versioned.map(|(index, value)| (index, &value[..])),
                MAX_UNREAD_VALUE_BYTES,
            );
            let (_, shard) = self.shard(key);
            let mut shard = shard.write();
            if shard.entries.peek(&key[..]) != Some(&ValueCacheEntry::BeingWritten) {
                continue;
            }
            if versioned.is_some() {
                // Unlike `peek_mut`, `replace` evicts other entries if this one has grown, possibly
                // entries of this batch. A write does not count as a use for the eviction policy.
                // An entry that is too large, including its key, is dropped.
                drop(shard.entries.replace(key[..].into(), cached, true));
                instruments().cache_writes.increment(1);
            } else if let Some((key, _)) = shard.entries.remove(&key[..]) {
                shard.absent.insert(key, cached);
                instruments().cache_deletes.increment(1);
            }
        }

        for (shard_index, shard) in self.shards.iter().enumerate() {
            if batch.touched_shards & (1 << shard_index) != 0 {
                shard.write().write_sequence += 1;
            }
        }
    }
}

/// The key that `change` writes in family `live`, and its `mod_index` and value afterwards.
fn value_after_change<'a>(
    change: &'a StateChange,
    live: &str,
) -> Option<(&'a Bytes, Option<(u64, &'a Bytes)>)> {
    match change {
        StateChange::Put {
            family,
            key,
            mod_index,
            value,
        } if *family == live => Some((key, Some((*mod_index, value)))),
        StateChange::Delete { family, key } if *family == live => Some((key, None)),
        StateChange::Put { .. }
        | StateChange::Delete { .. }
        // The live family is never cleared.
        | StateChange::Clear { .. }
        | StateChange::Staging(_)
        | StateChange::Restored { .. }
        | StateChange::RecordIdempotency { .. } => None,
    }
}

#[cfg(test)]
mod tests;
