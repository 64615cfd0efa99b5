//! A cache of recently read rows of the live family, so that most reads need neither the disk nor another thread.
//!
//! Rows, and not the blocks of files that RocksDB would keep: stored names are encrypted, so a row that is read often lies anywhere
//! among those that never are.
//!
//! Invariants
//! - What is found here is never behind the database, nor ahead of it: while a batch is written, the rows in it go on being read from
//!   there. A value that is cached under its log index could otherwise be taken for the newest when a newer one can be read
//!   already, and what is put together from several rows under one such index could be a mix.
//! - What a reader finds in the database is kept only if no batch that touches the row's shard was begun or ended since the reader
//!   looked here: it could be what was there before.
//! - After a write that failed, the shards of its rows take nothing more in: what the database holds is unknown.
//! - At most as many bytes as [`set_cache_size`] says, as far as that can be reckoned.

use std::{
    array,
    hash::BuildHasher as _,
    sync::{
        PoisonError, RwLock, RwLockWriteGuard,
        atomic::{AtomicU64, Ordering},
    },
};

use bytes::Bytes;
use quick_cache::{DefaultHashBuilder, Weighter, unsync};

use super::apply::StateChange;

/// What is stored under a key, with the log index of its last write; `None`: nothing.
pub(super) type VersionedRow = Option<(u64, Bytes)>;

/// Unless it is set: a hundred and thirty thousand values of 256 bytes. With many small rows first and large ones later, half as much again: the tables do
/// not shrink.
const DEFAULT_CAPACITY_BYTES: u64 = 64 << 20;
/// Of a larger value only the index of its write is kept: it would take the place of hundreds, and handing a read to another thread is
/// the least of what it costs.
const MAX_CACHED_VALUE_BYTES: usize = 64 << 10;
/// A larger value is copied here only when it is read: not when it is written, or its index is asked for. Copies that are made in a burst
/// of writes lie scattered among the buffers of its requests, whose memory the allocator then cannot give back.
const MAX_UNREAD_VALUE_BYTES: usize = 4 << 10;
/// What a row takes besides key and value, bytes, roughly.
const ROW_OVERHEAD_BYTES: usize = 192;
/// Readers wait for a writer in one of them; a bit each in [`InFlightBatch`].
const SHARD_COUNT: usize = 64;
const _: () = assert!(SHARD_COUNT <= u64::BITS as usize);

static CAPACITY_BYTES: AtomicU64 = AtomicU64::new(DEFAULT_CAPACITY_BYTES);

/// Sets how many bytes of recently read rows each state that this process opens from now on keeps in memory.
pub fn set_cache_size(bytes: u64) {
    CAPACITY_BYTES.store(bytes, Ordering::Relaxed);
}

/// See the module's description.
pub(super) struct RowCache {
    shards: [RwLock<RowCacheShard>; SHARD_COUNT],
    hasher: DefaultHashBuilder,
}

struct RowCacheShard {
    rows: unsync::Cache<Box<[u8]>, CachedRow, RowWeighter>,
    /// Batches that have begun or ended to be written, of those that touch this shard: odd while one is.
    write_sequence: u64,
}

#[derive(PartialEq, Eq)]
enum CachedRow {
    /// Nothing too: clients ask again for what is not there yet.
    Value(VersionedRow),
    /// The log index of the write of a value that is large, or was released.
    IndexOnly(u64),
    /// In the batch that is being written.
    BeingWritten,
}

impl CachedRow {
    /// A copy, up to `largest` bytes: `value` is a piece of a block, or of an entry's megabytes.
    fn from_row(row: Option<(u64, &[u8])>, max_value_bytes: usize) -> Self {
        match row {
            Some((index, value)) if value.len() > max_value_bytes => Self::IndexOnly(index),
            row => Self::Value(row.map(|(index, value)| (index, Bytes::copy_from_slice(value)))),
        }
    }
}

struct RowWeighter;

impl Weighter<Box<[u8]>, CachedRow> for RowWeighter {
    fn weight(&self, key: &Box<[u8]>, cached: &CachedRow) -> u64 {
        let value = match cached {
            CachedRow::Value(Some((_, value))) => value.len(),
            CachedRow::Value(None) | CachedRow::IndexOnly(_) | CachedRow::BeingWritten => 0,
        };
        (key.len() + value + ROW_OVERHEAD_BYTES)
            .try_into()
            .unwrap_or(u64::MAX)
    }
}

/// What a look gives.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum RowCacheLookup<T> {
    Hit(T),
    /// The database has it. With the ticket what it says may be kept.
    Miss(CacheFillTicket),
}

/// What of a reader's find may be kept.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct CacheFillTicket {
    /// [`RowCacheShard::write_sequence`] when it looked; `None`: nothing is to be kept.
    write_sequence: Option<u64>,
    /// Of a value with more bytes, only the index.
    max_value_bytes: usize,
}

/// A batch that is being written.
#[must_use]
pub(super) struct InFlightBatch {
    /// Its shards, a bit each.
    touched_shards: u64,
    /// Which of its changes are to rows that were here.
    cached_changes: Vec<usize>,
}

impl Default for RowCache {
    fn default() -> Self {
        let hasher = DefaultHashBuilder::default();
        let capacity = CAPACITY_BYTES.load(Ordering::Relaxed);
        let shard = |_| {
            RwLock::new(RowCacheShard {
                rows: unsync::Cache::with(
                    (capacity / 512) as usize / SHARD_COUNT,
                    capacity / SHARD_COUNT as u64,
                    RowWeighter,
                    hasher.clone(),
                    unsync::DefaultLifecycle::default(),
                ),
                write_sequence: 0,
            })
        };
        Self {
            shards: array::from_fn(shard),
            hasher,
        }
    }
}

impl RowCache {
    /// Number of the shard of `key`, and the shard itself.
    fn shard(&self, key: &[u8]) -> (usize, &RwLock<RowCacheShard>) {
        // Not of the bits that the shard's own table goes by, which hashes in the same way.
        let shard_index = (self.hasher.hash_one(key) >> 32) as usize % SHARD_COUNT;
        #[expect(clippy::indexing_slicing, reason = "a remainder")]
        (shard_index, &self.shards[shard_index])
    }

    /// `take`: what is wanted of what is known, if that is enough. `largest`: see [`CacheFillTicket`].
    fn lookup<T>(
        &self,
        key: &[u8],
        max_value_bytes: usize,
        extract: impl FnOnce(&CachedRow) -> Option<T>,
    ) -> RowCacheLookup<T> {
        let (_, shard) = self.shard(key);
        let shard = shard.read().unwrap_or_else(PoisonError::into_inner);
        let write_sequence =
            Some(shard.write_sequence).filter(|write_sequence| write_sequence.is_multiple_of(2));
        let hit = shard.rows.get(key).and_then(extract);
        hit.map_or(
            RowCacheLookup::Miss(CacheFillTicket {
                write_sequence,
                max_value_bytes,
            }),
            RowCacheLookup::Hit,
        )
    }

    /// The row under `key`.
    pub(super) fn get(&self, key: &[u8]) -> RowCacheLookup<VersionedRow> {
        self.lookup(key, MAX_CACHED_VALUE_BYTES, |cached| match cached {
            CachedRow::Value(row) => Some(row.clone()),
            CachedRow::IndexOnly(_) | CachedRow::BeingWritten => None,
        })
    }

    /// Log index of the last write of `key`; `None`: nothing is stored there.
    pub(super) fn mod_index(&self, key: &[u8]) -> RowCacheLookup<Option<u64>> {
        self.lookup(key, MAX_UNREAD_VALUE_BYTES, |cached| match cached {
            CachedRow::Value(row) => Some(row.as_ref().map(|(index, _)| *index)),
            CachedRow::IndexOnly(index) => Some(Some(*index)),
            CachedRow::BeingWritten => None,
        })
    }

    /// Keeps what a reader with `ticket` has found in the database. `is_live`: whether the family that it read is still the live one,
    /// asked for when no batch can begin or end to be written meanwhile.
    pub(super) fn fill(
        &self,
        key: &[u8],
        ticket: &CacheFillTicket,
        row: Option<(u64, &[u8])>,
        is_live: impl FnOnce() -> bool,
    ) {
        let Some(write_sequence) = ticket.write_sequence else {
            return;
        };
        let cached = CachedRow::from_row(row, ticket.max_value_bytes);
        let (_, shard) = self.shard(key);
        let mut shard = lock_for_write(shard);
        if shard.write_sequence == write_sequence && is_live() {
            shard.rows.insert(key.into(), cached);
        }
    }

    /// Keeps only the index of the row under `key`, until it is written or its value is read again.
    pub(super) fn release(&self, key: &[u8]) {
        let (_, shard) = self.shard(key);
        if let Some(mut cached) = lock_for_write(shard).rows.peek_mut(key)
            && let CachedRow::Value(Some((index, _))) = *cached
        {
            *cached = CachedRow::IndexOnly(index);
        }
    }

    /// Before `changes` are written. `live`: the family that is live now. `restored`: they make the other one live.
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
            for shard in &self.shards {
                let mut shard = lock_for_write(shard);
                shard.write_sequence += 1;
                shard.rows.clear();
            }
            batch.touched_shards = u64::MAX;
            return batch;
        }
        for (change_index, change) in changes.iter().enumerate() {
            let Some((key, _)) = row_after_change(change, live) else {
                continue;
            };
            let (shard_index, shard) = self.shard(key);
            let mut shard = lock_for_write(shard);
            if batch.touched_shards & (1 << shard_index) == 0 {
                batch.touched_shards |= 1 << shard_index;
                shard.write_sequence += 1;
            }
            if let Some(mut cached) = shard.rows.peek_mut(&key[..]) {
                *cached = CachedRow::BeingWritten;
                batch.cached_changes.push(change_index);
            }
        }
        batch
    }

    /// After `changes` are written, and the family that is live from now on is known. `live`: as for [`RowCache::begin_write`].
    pub(super) fn end_write(&self, changes: &[StateChange], live: &str, batch: InFlightBatch) {
        // The last one first: what an earlier change has put under the same key can be read nowhere.
        for change_index in batch.cached_changes.into_iter().rev() {
            let change = changes.get(change_index);
            let Some((key, row)) = change.and_then(|change| row_after_change(change, live)) else {
                continue;
            };
            let cached = CachedRow::from_row(
                row.map(|(index, value)| (index, &value[..])),
                MAX_UNREAD_VALUE_BYTES,
            );
            let (_, shard) = self.shard(key);
            let mut shard = lock_for_write(shard);
            if shard.rows.peek(&key[..]) == Some(&CachedRow::BeingWritten) {
                // Others go if it has grown, unlike with `peek_mut`; they may be in the batch too. That it is written makes it no more
                // wanted. Should it be too heavy, with its key, it is gone now.
                drop(shard.rows.replace(key[..].into(), cached, true));
            }
        }
        for (shard_index, shard) in self.shards.iter().enumerate() {
            if batch.touched_shards & (1 << shard_index) != 0 {
                lock_for_write(shard).write_sequence += 1;
            }
        }
    }
}

fn lock_for_write(shard: &RwLock<RowCacheShard>) -> RwLockWriteGuard<'_, RowCacheShard> {
    shard.write().unwrap_or_else(PoisonError::into_inner)
}

/// The row that `change` writes in family `live`, and what it is afterwards.
fn row_after_change<'a>(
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
        // Never the family that is live.
        | StateChange::Clear { .. }
        | StateChange::Staging(_)
        | StateChange::Restored { .. }
        | StateChange::RecordIdempotency { .. } => None,
    }
}

#[cfg(test)]
mod tests;
