//! A generation of the state: one database with its in-memory caches and indexes.
//!
//! The *idempotency index* finds the stored outcome of a recent command by its request id. A
//! *ticket* from a cache miss permits caching the value that is then read, unless a write may have
//! changed the key meanwhile.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use bytes::Bytes;
use parking_lot::Mutex;
use rocksdb::{DB, IteratorMode};

use super::{
    apply::BatchChanges,
    generation_health::GenerationHealth,
    idempotency::{self, IdempotencyIndex},
    stored::{StatePosition, applied_index, read_raw, split_value},
    value_cache::{CacheFillTicket, ModIndexAndValue, ValueCache, ValueCacheLookup},
    watches::PrefixWatches,
};
use crate::{
    disk::{keys, rocks::cf},
    types::command::Applied,
};

/// One database directory; installing a snapshot replaces it as a whole.
pub(super) struct StateGeneration {
    pub(super) number: u64,
    pub(super) db: Arc<DB>,
    /// The restore count of [`StatePosition::last_restore`], as an atomic for readers.
    pub(super) restores: AtomicU64,
    /// The column family that is not live holds data that a restore has replaced or abandoned, and
    /// that is yet to be deleted.
    pub(super) has_obsolete_data: AtomicBool,
    idempotency_index: Mutex<IdempotencyIndex>,
    pub(super) value_cache: ValueCache,
    pub(super) watches: Arc<PrefixWatches>,
    pub(super) health: Arc<GenerationHealth>,
}

impl StateGeneration {
    pub(super) fn new(number: u64, db: Arc<DB>, position: &StatePosition) -> io::Result<Self> {
        let family = cf(&db, keys::staging_family_after(position.last_restore.count))?;
        let has_obsolete_data = position.staging.is_none()
            && db.iterator_cf(family, IteratorMode::Start).next().is_some();
        let idempotency_index = IdempotencyIndex::open(&db, applied_index(position))?;
        Ok(Self {
            number,
            health: Arc::new(GenerationHealth::load(db.path())),
            db,
            restores: position.last_restore.count.into(),
            has_obsolete_data: has_obsolete_data.into(),
            idempotency_index: Mutex::new(idempotency_index),
            value_cache: ValueCache::default(),
            watches: Arc::default(),
        })
    }

    /// Runs `read` unless the generation is withheld from readers because its data may be wrong,
    /// and records any damage that it encounters.
    pub(super) fn read_recording_damage<T>(
        &self,
        read: impl FnOnce() -> io::Result<T>,
    ) -> io::Result<T> {
        self.health.check_readable()?;
        read().inspect_err(|error| {
            self.health.mark_if_damage(error);
        })
    }

    /// Adds the request ids in `changes` to the idempotency index. Call it after they are written.
    pub(super) fn index_request_ids(&self, changes: &BatchChanges) -> io::Result<()> {
        let mut idempotency_index = self.idempotency_index.lock();
        for (request_id, applied) in changes.new_idempotency_records() {
            idempotency_index.insert(request_id, applied.index)?;
        }
        Ok(())
    }

    /// The result to return for a duplicate of the request; the record may already have expired. No
    /// lock is held while the disk is read.
    pub(super) fn idempotency_record(&self, request_id: &[u8; 16]) -> io::Result<Option<Applied>> {
        let candidates = self.idempotency_index.lock().candidates(request_id)?;
        idempotency::read_record(&self.db, request_id, &candidates)
    }

    /// Reads the `mod_index` and value of `key`. `family` must be the live one.
    pub(super) fn get(&self, family: &'static str, key: &[u8]) -> io::Result<ModIndexAndValue> {
        match self.value_cache.get(key) {
            ValueCacheLookup::Hit(versioned) => Ok(versioned),
            ValueCacheLookup::Miss(ticket) => {
                self.read_through(family, key, &ticket, |versioned| {
                    versioned.map(|(mod_index, value)| (mod_index, Bytes::copy_from_slice(value)))
                })
            }
        }
    }

    /// Log index of the last write of `key`. `family` must be the live one.
    pub(super) fn mod_index(&self, family: &'static str, key: &[u8]) -> io::Result<Option<u64>> {
        match self.value_cache.mod_index(key) {
            ValueCacheLookup::Hit(index) => Ok(index),
            ValueCacheLookup::Miss(ticket) => {
                self.read_through(family, key, &ticket, |versioned| {
                    versioned.map(|(index, _)| index)
                })
            }
        }
    }

    /// Reads a value from the database, and caches it if `ticket` allows. No lock is held during
    /// the read, because the disk may hang.
    fn read_through<T>(
        &self,
        family: &'static str,
        key: &[u8],
        ticket: &CacheFillTicket,
        extract: impl FnOnce(Option<(u64, &[u8])>) -> T,
    ) -> io::Result<T> {
        let stored = read_raw(&self.db, family, key)?;
        let versioned = stored.as_deref().map(split_value).transpose()?;
        // A concurrent restore may have made the other family the live one.
        let is_live = || keys::live_family_after(self.restores.load(Ordering::Acquire)) == family;
        self.value_cache.fill(key, ticket, versioned, is_live);
        Ok(extract(versioned))
    }
}
