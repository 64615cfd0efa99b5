//! The replicated state on a RocksDB instance of its own.
//!
//! In: batches of committed entries ([`StateMachine`]). Out: reads of opaque keys, at any time,
//! without going through Raft.
//!
//! Invariants
//! - One write batch holds an apply batch's changes, its last log id, membership and counters: a
//!   crash keeps all of it or nothing. The WAL is off; what was not flushed is replayed from the
//!   log.
//! - Every visible change was first durable in the local log, or in an installed snapshot.
//! - A restore replaces the whole key space at once: there are two column families, and the restore
//!   count determines which one is live. A read that overlaps a restore is retried or fails as
//!   `Superseded`, so that it sees the old data or the new, never a mix.
//!
//! The `ApplyGate` suspends apply during a repair. A *digest* is a hash of the state, which members
//! compare.

pub(super) mod apply;
mod background_threads;
mod change_stream;
mod checkpoint;
mod commit;
mod digest;
mod directories;
mod generation;
mod generation_health;
pub(super) mod idempotency;
mod machine;
mod replace;
mod scrub;
pub(crate) mod snapshot;
pub(super) mod stored;
mod value_cache;
mod watches;

use std::{
    io,
    ops::ControlFlow,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use arc_swap::ArcSwapOption;
use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message;
use rocksdb::{DB, DBRawIterator};
use tokio::sync::watch;

use self::{
    background_threads::BackgroundThreads,
    digest::DigestRequests,
    directories::{list_generations, set_current},
    generation::StateGeneration,
    replace::ApplyGate,
    stored::{FlushMode, applied_index, damaged_error, flush, write_identity},
    value_cache::ValueCacheLookup,
};
pub use self::{
    checkpoint::{Checkpoint, CheckpointRow},
    snapshot::SnapshotStats,
    value_cache::set_cache_size,
    watches::{KeyChange, PrefixWatch},
};
pub(crate) use self::{
    digest::{DigestPoint, StateDigest},
    directories::{current_generation, generation_dir},
    generation_health::AfterDamageCleared,
    machine::{OpenraftHandle, StateMachine},
    snapshot::{LocalSnapshots, SnapshotDir},
    stored::{StatePosition, live_family, read_position, read_staged_restore, split_value},
};
use crate::{
    disk::{
        identity::RaftIdentity,
        keys::{self, CF_META, FIRST_GENERATION, META_INSTALLED, SNAPSHOT_DIR, STATE_DIR},
        rocks::{self, DatabaseOwnership, cf},
    },
    types::{
        LogId,
        command::Applied,
        error::{OpenError, StateError},
        proto::LogIdProto,
    },
};

/// The local copy of the replicated state. Reads are local; see [`crate::Raft::read_index`] for
/// linearizable ones.
pub struct RaftState {
    /// Holds `CURRENT` and the generations.
    dir: PathBuf,
    identity: RaftIdentity,
    /// The database in use, with its caches; installing a snapshot replaces it. `None` after close.
    live: ArcSwapOption<StateGeneration>,
    position: watch::Sender<StatePosition>,
    /// See [`RaftState::readable_index`].
    readable_index: AtomicU64,
    pub(crate) snapshots: LocalSnapshots,
    pub(crate) counters: Arc<snapshot::SnapshotCounters>,
    /// Held while a snapshot is built.
    snapshot_build_lock: Mutex<()>,
    background_threads: Arc<BackgroundThreads>,
    apply_gate: ApplyGate,
    pub(crate) digest_requests: DigestRequests,
}

impl std::fmt::Debug for RaftState {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "State(applied {})", self.applied())
    }
}

/// The result of a read that uses only the value cache.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CachedRead<T> {
    Hit(T),
    /// The database must be read, which may need the disk.
    Miss,
}

impl<T> From<ValueCacheLookup<T>> for CachedRead<T> {
    fn from(lookup: ValueCacheLookup<T>) -> Self {
        match lookup {
            ValueCacheLookup::Hit(value) => Self::Hit(value),
            ValueCacheLookup::Miss(_) => Self::Miss,
        }
    }
}

impl RaftState {
    /// Opens the state of `identity` in `data_dir`, creating it when there is none, and removes the
    /// snapshots and generations that a crash has left unfinished.
    pub(crate) fn open(data_dir: &Path, identity: &RaftIdentity) -> Result<Self, OpenError> {
        let io_error = |path: &Path| {
            let path = path.to_owned();
            move |source| OpenError::Read { path, source }
        };
        let dir = &data_dir.join(STATE_DIR);
        std::fs::create_dir_all(dir).map_err(io_error(dir))?;
        checkpoint::remove_stale_checkpoints(dir).map_err(io_error(dir))?;

        let number = current_generation(dir)?;
        let path = generation_dir(dir, number.unwrap_or(FIRST_GENERATION));
        let db = Arc::new(rocks::open(&path)?);
        if rocks::check_identity(&db, &path, identity)? == DatabaseOwnership::NoIdentity {
            if number.is_some() {
                return Err(OpenError::damaged(path, "the state has no format key"));
            }
            write_identity(&db, identity).map_err(io_error(&path))?;
        }
        if number.is_none() {
            set_current(dir, FIRST_GENERATION).map_err(io_error(dir))?;
        }

        let damaged = |error: io::Error| OpenError::damaged(&path, error.to_string());
        let position = read_position(&db).map_err(damaged)?;
        let number = number.unwrap_or(FIRST_GENERATION);
        let generation = StateGeneration::new(number, db, &position).map_err(damaged)?;

        remove_unfinished_directories(data_dir, dir, number).map_err(io_error(dir))?;
        let root = data_dir.join(SNAPSHOT_DIR);
        let snapshots = LocalSnapshots::open(root.clone(), identity).map_err(io_error(&root))?;
        let dir = dir.to_owned();
        Ok(Self::new(dir, identity, generation, position, snapshots))
    }

    fn new(
        dir: PathBuf,
        identity: &RaftIdentity,
        generation: StateGeneration,
        position: StatePosition,
        snapshots: LocalSnapshots,
    ) -> Self {
        Self {
            dir,
            identity: identity.clone(),
            live: ArcSwapOption::from_pointee(generation),
            readable_index: applied_index(&position).into(),
            position: watch::Sender::new(position),
            snapshots,
            counters: Arc::default(),
            snapshot_build_lock: Mutex::default(),
            background_threads: Arc::default(),
            apply_gate: ApplyGate::default(),
            digest_requests: DigestRequests::default(),
        }
    }

    /// The value under `key` and the log index of its last write.
    ///
    /// # Errors
    /// `Closed` during shutdown; `Read` when the disk or the data fails.
    pub fn get(&self, key: &[u8]) -> Result<Option<(u64, Bytes)>, StateError> {
        self.read_live_family(None, |live, family| live.get(family, key))
    }

    /// Like [`RaftState::get`], for a reader that expects the restore count to be `restores`.
    ///
    /// # Errors
    /// Also `Superseded` when a restore has replaced the data.
    pub fn get_at(&self, restores: u64, key: &[u8]) -> Result<Option<(u64, Bytes)>, StateError> {
        self.read_live_family(Some(restores), |live, family| live.get(family, key))
    }

    /// The value that the restore in progress has staged under `key`. Blocks.
    ///
    /// # Errors
    /// When the database cannot be read.
    pub fn get_staged(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        let generation = self.generation().map_err(io::Error::other)?;
        let db = &generation.db;
        let family = cf(db, keys::staging_family_after(self.restores()))?;
        let Some(stored) = db.get_cf(family, key).map_err(io::Error::other)? else {
            return Ok(None);
        };
        let (_, value) = split_value(&stored)?;
        Ok(Some(Bytes::copy_from_slice(value)))
    }

    /// Like [`RaftState::get_at`], using only the value cache.
    pub(crate) fn get_cached(
        &self,
        restores: u64,
        key: &[u8],
    ) -> Result<CachedRead<Option<(u64, Bytes)>>, StateError> {
        self.read_live_family(Some(restores), |live, _| {
            Ok(live.value_cache.get(key).into())
        })
    }

    /// Like [`RaftState::mod_index`], using only the value cache.
    pub(crate) fn mod_index_cached(
        &self,
        key: &[u8],
    ) -> Result<CachedRead<Option<u64>>, StateError> {
        self.read_live_family(None, |live, _| Ok(live.value_cache.mod_index(key).into()))
    }

    /// Evicts the value under `key` from the cache, because the caller caches it itself. Until it
    /// is read or written again, only its `mod_index` is cached.
    pub fn release(&self, key: &[u8]) {
        if let Some(generation) = self.live.load().as_ref() {
            generation.value_cache.evict_value(key);
        }
    }

    /// The outcome and response of the last command with this request id, as a duplicate would get
    /// them; `None` if this node has applied no such command, or its record has expired.
    ///
    /// # Errors
    /// `Closed` during shutdown; `Read` when the disk or the data fails.
    pub fn outcome(&self, request_id: &[u8; 16]) -> Result<Option<Applied>, StateError> {
        let live = self.live.load();
        let generation = live.as_ref().ok_or(StateError::Closed)?;
        let record =
            generation.read_recording_damage(|| generation.idempotency_record(request_id))?;
        // Check expiry after the read: a record that was deleted during the read has expired by
        // then.
        let next = self.readable_index() + 1;
        Ok(record.filter(|original| !apply::exceeds_idempotency_window(original.index..=next)))
    }

    /// The log indexes and [responses](crate::Command::answer) of up to `limit` commands after
    /// `index` whose outcomes are stored.
    pub(crate) fn responses_after(
        &self,
        index: u64,
        limit: usize,
    ) -> Result<Vec<(u64, Bytes)>, StateError> {
        let live = self.live.load();
        let generation = live.as_ref().ok_or(StateError::Closed)?;
        Ok(generation
            .read_recording_damage(|| idempotency::responses_after(&generation.db, index, limit))?)
    }

    /// The log index of the last write of `key`, without returning its value, which may be large.
    ///
    /// # Errors
    /// `Closed` during shutdown; `Read` when the disk or the data fails.
    pub fn mod_index(&self, key: &[u8]) -> Result<Option<u64>, StateError> {
        self.read_live_family(None, |live, family| live.mod_index(family, key))
    }

    /// Up to `limit` keys that start with `prefix` and sort strictly after `after`, in byte order.
    ///
    /// # Errors
    /// `Closed` during shutdown; `Read` when the disk or the data fails.
    pub fn keys(
        &self,
        prefix: &[u8],
        after: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<Bytes>, StateError> {
        self.list_keys(None, prefix, after, limit)
    }

    /// Like [`RaftState::keys`], for a reader that expects the restore count to be `restores`.
    ///
    /// # Errors
    /// Also `Superseded` when a restore has replaced the data.
    pub fn keys_at(
        &self,
        restores: u64,
        prefix: &[u8],
        after: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<Bytes>, StateError> {
        self.list_keys(Some(restores), prefix, after, limit)
    }

    fn list_keys(
        &self,
        restores: Option<u64>,
        prefix: &[u8],
        after: Option<&[u8]>,
        limit: usize,
    ) -> Result<Vec<Bytes>, StateError> {
        let start = first_key(prefix, after);
        self.read_live_family(restores, |StateGeneration { db, .. }, family| {
            // A raw iterator does not copy the values.
            let mut iterator =
                db.raw_iterator_cf_opt(cf(db, family)?, rocks::prefix_read_options(prefix));
            iterator.seek(&start);
            let mut matching_keys = Vec::new();
            while let Some(key) = iterator.key().filter(|key| key.starts_with(prefix))
                && matching_keys.len() < limit
            {
                matching_keys.push(Bytes::copy_from_slice(key));
                iterator.next();
            }
            iterator.status().map_err(io::Error::other)?;
            Ok(matching_keys)
        })
    }

    /// Like [`RaftState::keys_at`], with each key's `mod_index` and value, and without filling any
    /// cache. The page has at most `max_bytes`, unless its only entry is larger.
    pub(crate) fn entries_at(
        &self,
        restores: u64,
        prefix: &[u8],
        after: Option<&[u8]>,
        limit: usize,
        max_bytes: usize,
    ) -> Result<Vec<(Bytes, u64, Bytes)>, StateError> {
        self.read_live_family(Some(restores), |StateGeneration { db, .. }, family| {
            let mut options = rocks::prefix_read_options(prefix);
            options.fill_cache(false);
            let mut iterator = db.raw_iterator_cf_opt(cf(db, family)?, options);
            iterator.seek(first_key(prefix, after));
            let mut entries = Vec::new();
            let mut bytes = 0;
            while let Some((key, stored)) = iterator.item()
                && key.starts_with(prefix)
                && entries.len() < limit
            {
                let (mod_index, value) = split_value(stored)?;
                bytes += key.len() + value.len();
                if bytes > max_bytes && !entries.is_empty() {
                    break;
                }
                let [key, value] = [key, value].map(Bytes::copy_from_slice);
                entries.push((key, mod_index, value));
                iterator.next();
            }
            iterator.status().map_err(io::Error::other)?;
            Ok(entries)
        })
    }

    /// Calls `visit` with the keys that start with `prefix`, in byte order and from one consistent
    /// view, for a reader that expects the restore count to be `restores`. RocksDB cannot free the
    /// disk space of that view's data until the walk ends.
    ///
    /// `visit` returns `Continue(None)` for the next key, `Continue(Some(bytes))` to skip to the
    /// first key after `bytes`, or `Break` to stop.
    ///
    /// # Errors
    /// Those of [`RaftState::get_at`]. The keys visited so far must then be discarded.
    pub fn walk_at(
        &self,
        restores: u64,
        prefix: &[u8],
        mut visit: impl FnMut(&[u8]) -> ControlFlow<(), Option<Vec<u8>>>,
    ) -> Result<(), StateError> {
        self.read_live_family(Some(restores), |StateGeneration { db, .. }, family| {
            let mut iterator =
                db.raw_iterator_cf_opt(cf(db, family)?, rocks::prefix_read_options(prefix));
            iterator.seek(prefix);
            while let Some(key) = iterator.key().filter(|key| key.starts_with(prefix)) {
                match visit(key) {
                    ControlFlow::Continue(None) => iterator.next(),
                    ControlFlow::Continue(Some(past)) => seek_past(&mut iterator, &past),
                    ControlFlow::Break(()) => break,
                }
            }
            iterator.status().map_err(io::Error::other)
        })
    }

    /// Reads the live family. Retries if a restore was committed during the read, because the
    /// family may have been half emptied.
    fn read_live_family<T>(
        &self,
        expected_restores: Option<u64>,
        mut read: impl FnMut(&StateGeneration, &'static str) -> io::Result<T>,
    ) -> Result<T, StateError> {
        loop {
            let live = self.live.load();
            let generation = live.as_ref().ok_or(StateError::Closed)?;
            let restores = generation.restores.load(Ordering::Acquire);
            if expected_restores.is_some_and(|expected_restores| expected_restores != restores) {
                return Err(StateError::Superseded);
            }
            let result = generation
                .read_recording_damage(|| read(generation, keys::live_family_after(restores)));
            if generation.restores.load(Ordering::Acquire) == restores {
                return Ok(result?);
            }
        }
    }

    /// How many times a restore has replaced the whole key space.
    #[must_use]
    pub fn restores(&self) -> u64 {
        match &*self.live.load() {
            Some(generation) => generation.restores.load(Ordering::Acquire),
            None => self.position.borrow().last_restore.count,
        }
    }

    /// Id of the last committed restore.
    #[must_use]
    pub fn last_restore(&self) -> Option<[u8; 16]> {
        let restore = self.position.borrow().last_restore;
        (restore.count > 0).then_some(restore.id)
    }

    /// Id of the restore in progress.
    #[must_use]
    pub fn staged_restore(&self) -> Option<[u8; 16]> {
        self.position.borrow().staging
    }

    /// Waits until [`RaftState::restores`] differs from `known_restores`, and returns the new
    /// count. Cancel-safe.
    pub async fn wait_for_restore(&self, known_restores: u64) -> u64 {
        let mut position = self.position.subscribe();
        loop {
            let count = position.borrow_and_update().last_restore.count;
            if count != known_restores {
                return count;
            }
            if position.changed().await.is_err() {
                // Unreachable: the sender is a field of `self`.
                std::future::pending().await
            }
        }
    }

    /// Log index up to which this node has applied; 0 before the first entry.
    #[must_use]
    pub fn applied(&self) -> u64 {
        self.position.borrow().applied.map_or(0, |id| id.index)
    }

    /// Term of the last entry that this node has applied.
    pub(crate) fn applied_term(&self) -> u64 {
        let applied = self.position.borrow().applied;
        applied.map_or(0, |id| id.leader_id.term)
    }

    /// Log index up to which applied batches may be visible to readers. It is ahead of
    /// [`RaftState::applied`] while a batch is written, and behind it from the installation of a
    /// leader's snapshot until the next batch.
    pub(crate) fn readable_index(&self) -> u64 {
        self.readable_index.load(Ordering::SeqCst)
    }

    /// Number of `Put` operations ever applied, plus the stored [responses](crate::Command::answer)
    /// and the reported [`lost_puts`](crate::Command::lost_puts); a restore raises it to at least
    /// its snapshot's. The caller uses it to count encryptions under its key. It is the same on
    /// every node at the same index.
    #[must_use]
    pub fn put_count(&self) -> u64 {
        self.position.borrow().put_count
    }

    /// Disk and memory usage of the database; all zero once it is closed.
    pub(crate) fn database_size(&self) -> rocks::DatabaseSize {
        self.db()
            .map_or_else(|_| Default::default(), |db| rocks::database_size(&db))
    }

    /// Starts a background flush of the memtables. Blocks while RocksDB has too many files to
    /// compact.
    pub(crate) fn begin_flush(&self) -> io::Result<()> {
        let db = self.db().map_err(io::Error::other)?;
        flush(&db, FlushMode::Background)
    }

    pub(crate) fn position(&self) -> watch::Receiver<StatePosition> {
        self.position.subscribe()
    }

    fn generation(&self) -> Result<Arc<StateGeneration>, StateError> {
        self.live.load_full().ok_or(StateError::Closed)
    }

    fn db(&self) -> Result<Arc<DB>, StateError> {
        let live = self.live.load();
        let generation = live.as_ref().ok_or(StateError::Closed)?;
        Ok(Arc::clone(&generation.db))
    }

    /// Id of the last entry of the snapshot that the live generation was installed from.
    pub(crate) fn installed_log_id(&self) -> io::Result<Option<LogId>> {
        let db = self.db().map_err(io::Error::other)?;
        let stored = db
            .get_cf(cf(&db, CF_META)?, META_INSTALLED)
            .map_err(io::Error::other)?;
        stored
            .filter(|bytes| !bytes.is_empty())
            .map(|bytes| LogIdProto::decode(&bytes[..]).map(LogId::from))
            .transpose()
            .map_err(|_| damaged_error("the installed log id"))
    }

    /// The path of `name` in the data directory.
    pub(crate) fn data_path(&self, name: &str) -> PathBuf {
        self.dir.with_file_name(name)
    }

    /// Directories that hold this node's own table files: the live generation and the snapshots.
    pub(crate) fn table_dirs(&self) -> Vec<PathBuf> {
        let live = self.live.load();
        let live = live
            .as_ref()
            .map(|live| generation_dir(&self.dir, live.number));
        let snapshots = self.snapshots.all();
        let snapshot_dirs = snapshots.iter().map(|snapshot| snapshot.path.clone());
        live.into_iter().chain(snapshot_dirs).collect()
    }

    /// Completes an installation that a crash has interrupted: installs the newest snapshot if the
    /// state is behind it. Blocks.
    pub(crate) fn finish_snapshot_install(&self) -> io::Result<()> {
        match self.snapshots.newest() {
            Some(newest) if newest.meta.last_log_id > self.position.borrow().applied => {
                let meta = newest.meta.clone();
                snapshot::install_blocking(self, &meta, SnapshotDir::Local(newest))
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Flushes and closes the database; later calls fail. Blocks up to a few seconds for readers to
    /// finish.
    pub(crate) fn close(&self) {
        let live = {
            // Without the lock, a repair that is replacing the generation would open the state
            // again.
            let _building = self.snapshot_build_lock.lock();
            self.live.swap(None)
        };
        let Some(generation) = live else {
            return;
        };

        if let Err(error) = flush(&generation.db, FlushMode::Wait) {
            // Nothing is lost: the next start replays the log from the last flush.
            tracing::warn!(%error, "flushing the state at shutdown failed");
        }

        let db = Arc::clone(&generation.db);
        drop(generation);
        // This may cancel a compaction that frees disk space. The next restore frees the rest.
        db.cancel_all_background_work(false);
        self.background_threads.join_all();
        if let Err(error) = rocks::close_when_unshared(db, std::time::Duration::from_secs(5)) {
            tracing::warn!("{error}; it closes when the reads finish");
        }
    }
}

/// Without [`RaftState::close`], unflushed changes may be lost; the next start replays them from
/// the log.
impl Drop for RaftState {
    fn drop(&mut self) {
        if let Some(generation) = self.live.load().as_ref() {
            generation.db.cancel_all_background_work(false);
        }
        self.background_threads.join_all();
    }
}

/// Where a page of the keys that start with `prefix` and sort after `after` begins.
fn first_key(prefix: &[u8], after: Option<&[u8]>) -> Vec<u8> {
    match after {
        Some(after) if after >= prefix => [after, &[0]].concat(),
        _ => prefix.to_vec(),
    }
}

/// Advances the iterator to the first key after `past`.
fn seek_past(iterator: &mut DBRawIterator<'_>, past: &[u8]) {
    // Stepping over a few keys is cheaper than a seek.
    for _ in 0..16 {
        iterator.next();
        if iterator.key().is_none_or(|key| key > past) {
            return;
        }
    }
    iterator.seek([past, &[0]].concat());
}

/// Removes the leftovers of a crash: generations other than the live one, and a partly received
/// snapshot.
fn remove_unfinished_directories(data_dir: &Path, dir: &Path, live: u64) -> io::Result<()> {
    for number in list_generations(dir)? {
        if number != live {
            snapshot::remove_dir(&generation_dir(dir, number))?;
        }
    }
    snapshot::remove_dir(&data_dir.join(keys::RECEIVE_DIR))
}

#[cfg(test)]
pub(crate) mod tests;
