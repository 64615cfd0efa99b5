//! The replicated state on a RocksDB instance of its own.
//!
//! In: batches of committed entries ([`StateMachine`]). Out: reads of opaque keys, at any time, without going through Raft.
//!
//! Invariants
//! - One write batch holds an apply batch's changes, its last log id, membership and counters: a crash keeps all of it
//!   or nothing. The WAL is off; what was not flushed is replayed from the log.
//! - What is visible here was durable in the local log before.
//! - A restore replaces the whole key space at once: two families of keys, a count of restores that says which one is
//!   live. A read that a restore has overtaken is done again, so that it sees the old data or the new, never a mix.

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
mod row_cache;
mod scrub;
pub(crate) mod snapshot;
pub(super) mod stored;
mod watches;

use std::{
    io,
    ops::ControlFlow,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
};

use arc_swap::ArcSwapOption;
use bytes::Bytes;
use prost::Message;
use rocksdb::{DB, DBRawIterator};
use tokio::sync::watch;

use self::{
    background_threads::BackgroundThreads,
    digest::DigestRequests,
    directories::{list_generations, set_current},
    generation::StateGeneration,
    replace::ApplyGate,
    row_cache::RowCacheLookup,
    stored::{applied_index, claim_database, damaged_error, flush},
};
pub use self::{
    checkpoint::{Checkpoint, CheckpointRow},
    row_cache::set_cache_size,
    snapshot::SnapshotStats,
    watches::{KeyChange, PrefixWatch},
};
pub(crate) use self::{
    digest::{DigestPoint, StateDigest},
    directories::{current_generation, generation_dir},
    machine::{OpenraftHandle, StateMachine},
    snapshot::{LocalSnapshots, SnapshotDir},
    stored::{StatePosition, live_family, read_position, read_staging, split_value},
};
use crate::{
    disk::{
        identity::RaftIdentity,
        keys::{self, CF_META, FIRST_GENERATION, META_INSTALLED, SNAPSHOT_DIR, STATE_DIR},
        rocks::{self, cf},
    },
    process::lock,
    types::{
        LogId,
        command::Applied,
        error::{OpenError, StateError},
        proto::LogIdProto,
    },
};

/// The local copy of the replicated state. Reads are local; see [`crate::Raft::read_index`] for linearizable ones.
pub struct RaftState {
    /// Holds `CURRENT` and the generations.
    dir: PathBuf,
    identity: RaftIdentity,
    /// `None` after close.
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

/// What a read without the disk gives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CachedRead<T> {
    Hit(T),
    /// The database tells, and with it perhaps the disk.
    Miss,
}

impl<T> From<RowCacheLookup<T>> for CachedRead<T> {
    fn from(lookup: RowCacheLookup<T>) -> Self {
        match lookup {
            RowCacheLookup::Hit(value) => Self::Hit(value),
            RowCacheLookup::Miss(_) => Self::Miss,
        }
    }
}

impl RaftState {
    /// Opens the state of `identity` in data directory `data`, creating it when there is none, and sweeps what a crash
    /// has left of snapshots and generations.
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
        if !rocks::check_identity(&db, &path, identity)? {
            if number.is_some() {
                return Err(OpenError::Damaged {
                    path,
                    why: "the state has no format key".to_owned(),
                });
            }
            claim_database(&db, identity).map_err(io_error(&path))?;
        }
        if number.is_none() {
            set_current(dir, FIRST_GENERATION).map_err(io_error(dir))?;
        }
        let damaged = |error: io::Error| OpenError::Damaged {
            path: path.clone(),
            why: error.to_string(),
        };
        let position = read_position(&db).map_err(damaged)?;
        let number = number.unwrap_or(FIRST_GENERATION);
        let generation = StateGeneration::new(number, db, &position).map_err(damaged)?;
        remove_leftovers(data_dir, dir, number).map_err(io_error(dir))?;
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

    /// As [`RaftState::get`], for a reader that knows the data of the time when there had been `restores` restores.
    ///
    /// # Errors
    /// Also `Superseded` when there is other data now.
    pub fn get_at(&self, restores: u64, key: &[u8]) -> Result<Option<(u64, Bytes)>, StateError> {
        self.read_live_family(Some(restores), |live, family| live.get(family, key))
    }

    /// As [`RaftState::get_at`], without the disk.
    pub(crate) fn get_cached(
        &self,
        restores: u64,
        key: &[u8],
    ) -> Result<CachedRead<Option<(u64, Bytes)>>, StateError> {
        self.read_live_family(Some(restores), |live, _| Ok(live.row_cache.get(key).into()))
    }

    /// As [`RaftState::mod_index`], without the disk.
    pub(crate) fn mod_index_cached(
        &self,
        key: &[u8],
    ) -> Result<CachedRead<Option<u64>>, StateError> {
        self.read_live_family(None, |live, _| Ok(live.row_cache.mod_index(key).into()))
    }

    /// Says that the caller keeps the value under `key` in memory itself: until it is read or written again, only its index is cached.
    pub fn release(&self, key: &[u8]) {
        if let Some(generation) = self.live.load().as_ref() {
            generation.row_cache.release(key);
        }
    }

    /// What became of the last command with this request id, and its answer, as a repetition would get them; `None` if this node has
    /// applied none, or so long ago that it is forgotten.
    ///
    /// # Errors
    /// `Closed` during shutdown; `Read` when the disk or the data fails.
    pub fn outcome(&self, request_id: &[u8; 16]) -> Result<Option<Applied>, StateError> {
        let live = self.live.load();
        let generation = live.as_ref().ok_or(StateError::Closed)?;
        let record = generation.guarded_read(|| generation.idempotency_record(request_id))?;
        // Asked afterwards: what goes while it is read is forgotten by then.
        let next = self.readable_index() + 1;
        Ok(record.filter(|original| !apply::is_outside_idempotency_window(original.index, next)))
    }

    /// The log indexes and [answers](crate::Command::answer) of up to `limit` commands after `index` whose outcomes are stored.
    pub(crate) fn responses_after(
        &self,
        index: u64,
        limit: usize,
    ) -> Result<Vec<(u64, Bytes)>, StateError> {
        let live = self.live.load();
        let generation = live.as_ref().ok_or(StateError::Closed)?;
        Ok(generation
            .guarded_read(|| idempotency::responses_after(&generation.db, index, limit))?)
    }

    /// The log index of the last write of `key`: without its value, however large.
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

    /// As [`RaftState::keys`], for a reader that knows the data of the time when there had been `restores` restores.
    ///
    /// # Errors
    /// Also `Superseded` when there is other data now.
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
        let start = match after {
            Some(after) if after >= prefix => [after, &[0]].concat(),
            _ => prefix.to_vec(),
        };
        self.read_live_family(restores, |StateGeneration { db, .. }, family| {
            // Values are not copied.
            let mut rows =
                db.raw_iterator_cf_opt(cf(db, family)?, rocks::prefix_read_options(prefix));
            rows.seek(&start);
            let mut matching_keys = Vec::new();
            while let Some(key) = rows.key().filter(|key| key.starts_with(prefix))
                && matching_keys.len() < limit
            {
                matching_keys.push(Bytes::copy_from_slice(key));
                rows.next();
            }
            rows.status().map_err(io::Error::other)?;
            Ok(matching_keys)
        })
    }

    /// Shows `visit` the keys that start with `prefix`, in byte order and all as of one moment, for a reader that knows the data of
    /// the time when there had been `restores` restores. After each it says what comes next: the following key, the first one that
    /// sorts after the bytes it gives, or nothing more. The moment's data are kept on the disk as long as that takes.
    ///
    /// # Errors
    /// Those of [`RaftState::get_at`]; what was shown is then worth nothing.
    pub fn walk_at(
        &self,
        restores: u64,
        prefix: &[u8],
        mut visit: impl FnMut(&[u8]) -> ControlFlow<(), Option<Vec<u8>>>,
    ) -> Result<(), StateError> {
        self.read_live_family(Some(restores), |StateGeneration { db, .. }, family| {
            let mut rows =
                db.raw_iterator_cf_opt(cf(db, family)?, rocks::prefix_read_options(prefix));
            rows.seek(prefix);
            while let Some(key) = rows.key().filter(|key| key.starts_with(prefix)) {
                match visit(key) {
                    ControlFlow::Continue(None) => rows.next(),
                    ControlFlow::Continue(Some(past)) => seek_past(&mut rows, &past),
                    ControlFlow::Break(()) => break,
                }
            }
            rows.status().map_err(io::Error::other)
        })
    }

    /// Reads the live family; again when a restore has overtaken the read, since what it read may be half emptied.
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
            let result =
                generation.guarded_read(|| read(generation, keys::live_family_after(restores)));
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
            None => self.position.borrow().last_restore.0,
        }
    }

    /// Id of the last restore that was carried out.
    #[must_use]
    pub fn last_restore(&self) -> Option<[u8; 16]> {
        let (count, id) = self.position.borrow().last_restore;
        (count > 0).then_some(id)
    }

    /// Id of the restore that has begun and not ended.
    #[must_use]
    pub fn staged_restore(&self) -> Option<[u8; 16]> {
        self.position.borrow().staging
    }

    /// Resolves when [`RaftState::restores`] is not `known`, with what it is. May be dropped.
    pub async fn wait_for_restore(&self, known_restores: u64) -> u64 {
        let mut position = self.position.subscribe();
        loop {
            let count = position.borrow_and_update().last_restore.0;
            if count != known_restores {
                return count;
            }
            if position.changed().await.is_err() {
                // The sender is this state's own.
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

    /// Log index up to which entries that this node applies may be seen here: ahead of [`RaftState::applied`] while a batch is written.
    pub(crate) fn readable_index(&self) -> u64 {
        self.readable_index.load(Ordering::SeqCst)
    }

    /// Number of `Put` operations ever applied, of [answers](crate::Command::answer) that went with them, and of what
    /// [`lost_puts`](crate::Command::lost_puts) told of: the same on every node at the same index.
    #[must_use]
    pub fn put_count(&self) -> u64 {
        self.position.borrow().put_count
    }

    /// What the database takes up; zeroes once it is closed.
    pub(crate) fn database_size(&self) -> rocks::DatabaseSize {
        self.db()
            .map_or_else(|_| Default::default(), |db| rocks::database_size(&db))
    }

    /// Has the memtables flushed in the background. Blocks while RocksDB has too many files to merge.
    pub(crate) fn begin_flush(&self) -> io::Result<()> {
        let db = self.db().map_err(io::Error::other)?;
        flush(&db, false)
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

    /// Id of the last entry of the snapshot that the live generation was made from.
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

    /// `name` in the data directory.
    pub(crate) fn data_path(&self, name: &str) -> PathBuf {
        self.dir.with_file_name(name)
    }

    /// Directories that hold this node's own table files: the live generation and the snapshots.
    pub(crate) fn table_dirs(&self) -> Vec<PathBuf> {
        let live = self.live.load();
        let live = live
            .as_ref()
            .map(|live| generation_dir(&self.dir, live.number));
        let local_snapshot = self.snapshots.all();
        let snapshots = local_snapshot
            .iter()
            .map(|local_snapshot| local_snapshot.path.clone());
        live.into_iter().chain(snapshots).collect()
    }

    /// Installs the newest snapshot if the state is behind it: an installation that a crash has interrupted. Blocks.
    pub(crate) fn finish_install(&self) -> io::Result<()> {
        match self.snapshots.newest() {
            Some(newest) if newest.meta.last_log_id > self.position.borrow().applied => {
                let meta = newest.meta.clone();
                snapshot::install_blocking(self, &meta, SnapshotDir::Local(newest))
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Flushes and closes the database; later calls fail. Blocks up to a few seconds for readers to finish.
    pub(crate) fn close(&self) {
        let live = {
            // A repair that is replacing the generation would open the state again.
            let _building = lock(&self.snapshot_build_lock);
            self.live.swap(None)
        };
        let Some(generation) = live else {
            return;
        };
        if let Err(error) = flush(&generation.db, true) {
            // Nothing is lost: the next start replays the log from the last flush.
            tracing::warn!(%error, "flushing the state at shutdown failed");
        }
        let db = Arc::clone(&generation.db);
        drop(generation);
        // Should space be given back just now: the rest of it comes with the next restore.
        db.cancel_all_background_work(false);
        self.background_threads.join_all();
        rocks::close_when_unshared(db);
    }
}

/// Without [`RaftState::close`] what is not flushed yet may be lost; the next start replays the log.
impl Drop for RaftState {
    fn drop(&mut self) {
        if let Some(generation) = self.live.load().as_ref() {
            generation.db.cancel_all_background_work(false);
        }
        self.background_threads.join_all();
    }
}

/// Goes on to the first row after `past`.
fn seek_past(rows: &mut DBRawIterator<'_>, past: &[u8]) {
    // Few rows cost less than a search.
    for _ in 0..16 {
        rows.next();
        if rows.key().is_none_or(|key| key > past) {
            return;
        }
    }
    rows.seek([past, &[0]].concat());
}

/// Removes what only a crash leaves: generations that are not the live one, a half-received snapshot.
fn remove_leftovers(data_dir: &Path, dir: &Path, live: u64) -> io::Result<()> {
    for number in list_generations(dir)? {
        if number != live {
            snapshot::remove_dir(&generation_dir(dir, number))?;
        }
    }
    snapshot::remove_dir(&data_dir.join(keys::RECEIVE_DIR))
}

#[cfg(test)]
pub(crate) mod tests;
