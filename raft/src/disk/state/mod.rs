//! The replicated state on a RocksDB instance of its own.
//!
//! In: batches of committed entries ([`Machine`]). Out: reads of opaque keys, at any time, without going through Raft.
//!
//! Invariants
//! - One write batch holds an apply batch's changes, its last log id, membership and counters: a crash keeps all of it
//!   or nothing. The WAL is off; what was not flushed is replayed from the log.
//! - What is visible here was durable in the local log before.
//! - A restore replaces the whole key space at once: two families of keys, a count of restores that says which one is
//!   live. A read that a restore has overtaken is done again, so that it sees the old data or the new, never a mix.

pub(super) mod apply;
mod checkpoint;
mod commit;
mod condition;
mod digest;
mod directories;
mod generation;
mod helpers;
mod machine;
pub(super) mod outcomes;
mod replace;
mod rows;
mod scrub;
pub(crate) mod snapshot;
pub(super) mod stored;
mod stream;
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

pub use self::{
    checkpoint::{Checkpoint, CheckpointRow},
    rows::set_cache_size,
    snapshot::SnapshotStats,
    watches::{KeyChange, Watch},
};
use self::{
    digest::DigestRequests,
    directories::{generations, set_current},
    generation::Generation,
    helpers::Helpers,
    replace::Feed,
    rows::Look,
    stored::{claim, damaged, flush, index_of},
};
pub(crate) use self::{
    digest::{DigestPoint, StateDigest},
    directories::{current_generation, generation_dir},
    machine::{Core, Machine},
    snapshot::{SnapshotDir, Snapshots},
    stored::{Position, live_family, read_position, read_staging, split_value},
};
use crate::{
    disk::{
        identity::Identity,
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
pub struct State {
    /// Holds `CURRENT` and the generations.
    dir: PathBuf,
    identity: Identity,
    /// `None` after close.
    live: ArcSwapOption<Generation>,
    position: watch::Sender<Position>,
    /// See [`State::readable`].
    readable: AtomicU64,
    pub(crate) snapshots: Snapshots,
    pub(crate) counters: Arc<snapshot::Counters>,
    /// Held while a snapshot is built.
    building: Mutex<()>,
    helpers: Arc<Helpers>,
    feed: Feed,
    pub(crate) digests: DigestRequests,
}

impl std::fmt::Debug for State {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "State(applied {})", self.applied())
    }
}

/// What a read without the disk gives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AtHand<T> {
    Found(T),
    /// The database tells, and with it perhaps the disk.
    OnDisk,
}

impl<T> From<Look<T>> for AtHand<T> {
    fn from(look: Look<T>) -> Self {
        match look {
            Look::Here(found) => Self::Found(found),
            Look::Elsewhere(_) => Self::OnDisk,
        }
    }
}

impl State {
    /// Opens the state of `identity` in data directory `data`, creating it when there is none, and sweeps what a crash
    /// has left of snapshots and generations.
    pub(crate) fn open(data: &Path, identity: &Identity) -> Result<Self, OpenError> {
        let read = |path: &Path| {
            let path = path.to_owned();
            move |source| OpenError::Read { path, source }
        };
        let dir = &data.join(STATE_DIR);
        std::fs::create_dir_all(dir).map_err(read(dir))?;
        checkpoint::forget_held(dir).map_err(read(dir))?;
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
            claim(&db, identity).map_err(read(&path))?;
        }
        if number.is_none() {
            set_current(dir, FIRST_GENERATION).map_err(read(dir))?;
        }
        let damaged = |error: io::Error| OpenError::Damaged {
            path: path.clone(),
            why: error.to_string(),
        };
        let position = read_position(&db).map_err(damaged)?;
        let number = number.unwrap_or(FIRST_GENERATION);
        let generation = Generation::new(number, db, &position).map_err(damaged)?;
        sweep_leftovers(data, dir, number).map_err(read(dir))?;
        let root = data.join(SNAPSHOT_DIR);
        let snapshots = Snapshots::open(root.clone(), identity).map_err(read(&root))?;
        let dir = dir.to_owned();
        Ok(Self::new(dir, identity, generation, position, snapshots))
    }

    fn new(
        dir: PathBuf,
        identity: &Identity,
        generation: Generation,
        position: Position,
        snapshots: Snapshots,
    ) -> Self {
        Self {
            dir,
            identity: identity.clone(),
            live: ArcSwapOption::from_pointee(generation),
            readable: index_of(&position).into(),
            position: watch::Sender::new(position),
            snapshots,
            counters: Arc::default(),
            building: Mutex::default(),
            helpers: Arc::default(),
            feed: Feed::default(),
            digests: DigestRequests::default(),
        }
    }

    /// The value under `key` and the log index of its last write.
    ///
    /// # Errors
    /// `Closed` during shutdown; `Read` when the disk or the data fails.
    pub fn get(&self, key: &[u8]) -> Result<Option<(u64, Bytes)>, StateError> {
        self.read(None, |live, family| live.get(family, key))
    }

    /// As [`State::get`], for a reader that knows the data of the time when there had been `restores` restores.
    ///
    /// # Errors
    /// Also `Superseded` when there is other data now.
    pub fn get_at(&self, restores: u64, key: &[u8]) -> Result<Option<(u64, Bytes)>, StateError> {
        self.read(Some(restores), |live, family| live.get(family, key))
    }

    /// As [`State::get_at`], without the disk.
    pub(crate) fn get_at_hand(
        &self,
        restores: u64,
        key: &[u8],
    ) -> Result<AtHand<Option<(u64, Bytes)>>, StateError> {
        self.read(Some(restores), |live, _| Ok(live.rows.get(key).into()))
    }

    /// As [`State::mod_index`], without the disk.
    pub(crate) fn mod_index_at_hand(&self, key: &[u8]) -> Result<AtHand<Option<u64>>, StateError> {
        self.read(None, |live, _| Ok(live.rows.mod_index(key).into()))
    }

    /// Says that the caller keeps the value under `key` in memory itself: until it is read or written again, only its index is cached.
    pub fn release(&self, key: &[u8]) {
        if let Some(generation) = self.live.load().as_ref() {
            generation.rows.release(key);
        }
    }

    /// What became of the last command with this request id, and its answer, as a repetition would get them; `None` if this node has
    /// applied none, or so long ago that it is forgotten.
    ///
    /// # Errors
    /// `Closed` during shutdown; `Read` when the disk or the data fails.
    pub fn outcome(&self, request: &[u8; 16]) -> Result<Option<Applied>, StateError> {
        let live = self.live.load();
        let generation = live.as_ref().ok_or(StateError::Closed)?;
        let found = generation.watched(|| generation.remembered(request))?;
        // Asked afterwards: what goes while it is read is forgotten by then.
        let next = self.readable() + 1;
        Ok(found.filter(|first| !apply::is_forgotten(first.index, next)))
    }

    /// The log indexes and [answers](crate::Command::answer) of up to `limit` commands after `index` whose outcomes are stored.
    pub(crate) fn answers_after(
        &self,
        index: u64,
        limit: usize,
    ) -> Result<Vec<(u64, Bytes)>, StateError> {
        let live = self.live.load();
        let generation = live.as_ref().ok_or(StateError::Closed)?;
        Ok(generation.watched(|| outcomes::answers_after(&generation.db, index, limit))?)
    }

    /// The log index of the last write of `key`: without its value, however large.
    ///
    /// # Errors
    /// `Closed` during shutdown; `Read` when the disk or the data fails.
    pub fn mod_index(&self, key: &[u8]) -> Result<Option<u64>, StateError> {
        self.read(None, |live, family| live.mod_index(family, key))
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
        self.keys_in(None, prefix, after, limit)
    }

    /// As [`State::keys`], for a reader that knows the data of the time when there had been `restores` restores.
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
        self.keys_in(Some(restores), prefix, after, limit)
    }

    fn keys_in(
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
        self.read(restores, |Generation { db, .. }, family| {
            // Values are not copied.
            let mut rows = db.raw_iterator_cf_opt(cf(db, family)?, rocks::under(prefix));
            rows.seek(&start);
            let mut found = Vec::new();
            while let Some(key) = rows.key().filter(|key| key.starts_with(prefix))
                && found.len() < limit
            {
                found.push(Bytes::copy_from_slice(key));
                rows.next();
            }
            rows.status().map_err(io::Error::other)?;
            Ok(found)
        })
    }

    /// Shows `visit` the keys that start with `prefix`, in byte order and all as of one moment, for a reader that knows the data of
    /// the time when there had been `restores` restores. After each it says what comes next: the following key, the first one that
    /// sorts after the bytes it gives, or nothing more. The moment's data are kept on the disk as long as that takes.
    ///
    /// # Errors
    /// Those of [`State::get_at`]; what was shown is then worth nothing.
    pub fn walk_at(
        &self,
        restores: u64,
        prefix: &[u8],
        mut visit: impl FnMut(&[u8]) -> ControlFlow<(), Option<Vec<u8>>>,
    ) -> Result<(), StateError> {
        self.read(Some(restores), |Generation { db, .. }, family| {
            let mut rows = db.raw_iterator_cf_opt(cf(db, family)?, rocks::under(prefix));
            rows.seek(prefix);
            while let Some(key) = rows.key().filter(|key| key.starts_with(prefix)) {
                match visit(key) {
                    ControlFlow::Continue(None) => rows.next(),
                    ControlFlow::Continue(Some(past)) => skip(&mut rows, &past),
                    ControlFlow::Break(()) => break,
                }
            }
            rows.status().map_err(io::Error::other)
        })
    }

    /// Reads the live family; again when a restore has overtaken the read, since what it read may be half emptied.
    fn read<T>(
        &self,
        wanted: Option<u64>,
        mut read: impl FnMut(&Generation, &'static str) -> io::Result<T>,
    ) -> Result<T, StateError> {
        loop {
            let live = self.live.load();
            let generation = live.as_ref().ok_or(StateError::Closed)?;
            let restores = generation.restores.load(Ordering::Acquire);
            if wanted.is_some_and(|wanted| wanted != restores) {
                return Err(StateError::Superseded);
            }
            let found = generation.watched(|| read(generation, keys::live(restores)));
            if generation.restores.load(Ordering::Acquire) == restores {
                return Ok(found?);
            }
        }
    }

    /// How many times a restore has replaced the whole key space.
    #[must_use]
    pub fn restores(&self) -> u64 {
        match &*self.live.load() {
            Some(generation) => generation.restores.load(Ordering::Acquire),
            None => self.position.borrow().restored.0,
        }
    }

    /// Id of the last restore that was carried out.
    #[must_use]
    pub fn last_restore(&self) -> Option<[u8; 16]> {
        let (count, id) = self.position.borrow().restored;
        (count > 0).then_some(id)
    }

    /// Id of the restore that has begun and not ended.
    #[must_use]
    pub fn staged_restore(&self) -> Option<[u8; 16]> {
        self.position.borrow().staging
    }

    /// Resolves when [`State::restores`] is not `known`, with what it is. May be dropped.
    pub async fn restored(&self, known: u64) -> u64 {
        let mut position = self.position.subscribe();
        loop {
            let count = position.borrow_and_update().restored.0;
            if count != known {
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

    /// Log index up to which entries that this node applies may be seen here: ahead of [`State::applied`] while a batch is written.
    pub(crate) fn readable(&self) -> u64 {
        self.readable.load(Ordering::SeqCst)
    }

    /// Number of `Put` operations ever applied, of [answers](crate::Command::answer) that went with them, and of what
    /// [`lost_puts`](crate::Command::lost_puts) told of: the same on every node at the same index.
    #[must_use]
    pub fn put_count(&self) -> u64 {
        self.position.borrow().puts
    }

    /// What the database takes up; zeroes once it is closed.
    pub(crate) fn size(&self) -> rocks::DatabaseSize {
        self.db()
            .map_or_else(|_| Default::default(), |db| rocks::size(&db))
    }

    /// Has the memtables flushed in the background. Blocks while RocksDB has too many files to merge.
    pub(crate) fn begin_flush(&self) -> io::Result<()> {
        let db = self.db().map_err(io::Error::other)?;
        flush(&db, false)
    }

    pub(crate) fn position(&self) -> watch::Receiver<Position> {
        self.position.subscribe()
    }

    fn generation(&self) -> Result<Arc<Generation>, StateError> {
        self.live.load_full().ok_or(StateError::Closed)
    }

    fn db(&self) -> Result<Arc<DB>, StateError> {
        let live = self.live.load();
        let generation = live.as_ref().ok_or(StateError::Closed)?;
        Ok(Arc::clone(&generation.db))
    }

    /// Id of the last entry of the snapshot that the live generation was made from.
    pub(crate) fn installed(&self) -> io::Result<Option<LogId>> {
        let db = self.db().map_err(io::Error::other)?;
        let stored = db
            .get_cf(cf(&db, CF_META)?, META_INSTALLED)
            .map_err(io::Error::other)?;
        stored
            .filter(|bytes| !bytes.is_empty())
            .map(|bytes| LogIdProto::decode(&bytes[..]).map(LogId::from))
            .transpose()
            .map_err(|_| damaged("the installed log id"))
    }

    /// `name` in the data directory.
    pub(crate) fn beside(&self, name: &str) -> PathBuf {
        self.dir.with_file_name(name)
    }

    /// Directories that hold this node's own table files: the live generation and the snapshots.
    pub(crate) fn table_dirs(&self) -> Vec<PathBuf> {
        let live = self.live.load();
        let live = live
            .as_ref()
            .map(|live| generation_dir(&self.dir, live.number));
        let kept = self.snapshots.all();
        let snapshots = kept.iter().map(|kept| kept.path.clone());
        live.into_iter().chain(snapshots).collect()
    }

    /// Installs the newest snapshot if the state is behind it: an installation that a crash has interrupted. Blocks.
    pub(crate) fn finish_install(&self) -> io::Result<()> {
        match self.snapshots.newest() {
            Some(newest) if newest.meta.last_log_id > self.position.borrow().applied => {
                let meta = newest.meta.clone();
                snapshot::install_now(self, &meta, SnapshotDir::Kept(newest))
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Flushes and closes the database; later calls fail. Blocks up to a few seconds for readers to finish.
    pub(crate) fn close(&self) {
        let live = {
            // A repair that is replacing the generation would open the state again.
            let _building = lock(&self.building);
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
        self.helpers.end();
        rocks::drop_last(db);
    }
}

/// Without [`State::close`] what is not flushed yet may be lost; the next start replays the log.
impl Drop for State {
    fn drop(&mut self) {
        if let Some(generation) = self.live.load().as_ref() {
            generation.db.cancel_all_background_work(false);
        }
        self.helpers.end();
    }
}

/// Goes on to the first row after `past`.
fn skip(rows: &mut DBRawIterator<'_>, past: &[u8]) {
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
fn sweep_leftovers(data: &Path, dir: &Path, live: u64) -> io::Result<()> {
    for number in generations(dir)? {
        if number != live {
            snapshot::remove_dir(&generation_dir(dir, number))?;
        }
    }
    snapshot::remove_dir(&data.join(keys::RECEIVE_DIR))
}

#[cfg(test)]
pub(crate) mod tests;
