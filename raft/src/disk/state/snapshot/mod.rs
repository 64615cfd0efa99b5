//! Snapshots: RocksDB checkpoints of the state (hard links), and the installation of one as a new generation.
//!
//! In: the live state, or a snapshot directory. Out: a snapshot directory, or a new generation of the state.
//!
//! Invariants
//! - What a snapshot covers is read from the checkpoint itself, never from live memory.
//! - Building neither stops nor slows what is applied meanwhile: a flush, hard links, on a thread of its own. If it fails,
//!   nothing has changed and the node goes on.
//! - Installing commits by one atomic rename of `CURRENT`: a crash leaves the old generation or the new one. Before
//!   that the snapshot is this node's own newest, so that the next start can finish, and the log has made durable
//!   everything that was written to it, so that no entry that contradicts the snapshot comes back.
//! - All that takes time (linking, opening, claiming) is done before openraft is told; applying waits for a few syncs.
//! - Files are linked, not copied. No snapshot becomes the state before all its block checksums are verified.

mod counters;
mod local;
mod meta;
mod scrub;

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use openraft::RaftSnapshotBuilder;
use prost::Message;
use rocksdb::{DB, checkpoint::Checkpoint};
use tokio::sync::OwnedSemaphorePermit;

pub use self::counters::SnapshotStats;
pub(crate) use self::{
    counters::{SnapshotCounters, increment, set_duration_us, set_gauge},
    local::{LocalSnapshot, LocalSnapshots},
};
use super::{
    RaftState,
    background_threads::BackgroundThreads,
    directories::{generation_dir, list_generations, set_current},
    generation::StateGeneration,
    stored::{StatePosition, claim_database, flush, read_position, without_wal},
};
use crate::{
    disk::{
        keys::{self, CF_META, META_FORMAT, META_INSTALLED, SNAPSHOT_META_FILE},
        log::LogStore,
        rocks::{self, cf},
    },
    process::{
        IS_SIMULATED, fail, lock,
        runtime::{Instant, spawn_blocking},
    },
    types::{
        LogId, TypeConfig,
        damage::{DamageKind, is_damage_detection_enabled},
        proto::LogIdProto,
    },
};

/// Name of the threads that remove files.
const CLEANUP_THREAD_NAME: &str = "raft-sweep";

pub(crate) type RaftSnapshotMeta = openraft::alias::SnapshotMetaOf<TypeConfig>;
pub(crate) type OpenraftSnapshot = openraft::alias::SnapshotOf<TypeConfig, SnapshotDir>;

/// A snapshot on the local disk.
#[derive(Debug)]
pub(crate) enum SnapshotDir {
    /// One of this node's finished ones.
    Local(Arc<LocalSnapshot>),
    /// One that another node sent, verified and ready to become the state.
    Received(Box<ReceivedSnapshot>),
}

/// A received snapshot. Unless it is installed it goes with this value.
#[derive(Debug)]
pub(crate) struct ReceivedSnapshot {
    /// `None` once it is installed.
    parts: Option<(PathBuf, PreparedGeneration)>,
    /// Until this is dropped no other snapshot can be received.
    receive_permit: Arc<OwnedSemaphorePermit>,
}

impl ReceivedSnapshot {
    /// The directory `path`, whose content is synced, and the generation that was made from it.
    pub(crate) fn new(
        path: PathBuf,
        prepared: PreparedGeneration,
        receive_permit: Arc<OwnedSemaphorePermit>,
    ) -> Self {
        Self {
            parts: Some((path, prepared)),
            receive_permit,
        }
    }
}

impl Drop for ReceivedSnapshot {
    fn drop(&mut self) {
        if let Some((path, mut prepared)) = self.parts.take() {
            let receive_permit = Arc::clone(&self.receive_permit);
            prepared.discard(move || {
                let removed = remove_dir(&path);
                drop(receive_permit);
                removed
            });
        }
    }
}

/// A generation made from a snapshot, opened and claimed for this node. Unless it becomes the live one it goes with this
/// value.
pub(crate) struct PreparedGeneration {
    path: PathBuf,
    position: StatePosition,
    /// `None` once it is live.
    generation: Option<StateGeneration>,
    background_threads: Arc<BackgroundThreads>,
}

impl PreparedGeneration {
    /// Closes and removes it, and does what comes `after`, while nobody waits.
    fn discard(&mut self, cleanup: impl FnOnce() -> io::Result<()> + Send + 'static) {
        let generation = self.generation.take();
        let path = std::mem::take(&mut self.path);
        spawn_tracked_cleanup(&self.background_threads, move || {
            drop(generation);
            remove_dir(&path).and(cleanup())
        });
    }
}

impl std::fmt::Debug for PreparedGeneration {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Prepared({})", self.path.display())
    }
}

impl Drop for PreparedGeneration {
    fn drop(&mut self) {
        if self.generation.is_some() {
            self.discard(|| Ok(()));
        }
    }
}

/// Gives openraft a snapshot.
pub(crate) enum StateSnapshotBuilder {
    /// Builds one of the live state.
    Build(Arc<RaftState>),
    /// Hands out one that is there.
    Ready(Arc<LocalSnapshot>),
}

impl RaftSnapshotBuilder<TypeConfig> for StateSnapshotBuilder {
    type SnapshotData = SnapshotDir;

    async fn build_snapshot(&mut self) -> io::Result<OpenraftSnapshot> {
        match self {
            Self::Ready(local_snapshot) => Ok(to_openraft_snapshot(Arc::clone(local_snapshot))),
            Self::Build(state) => {
                let state = Arc::clone(state);
                run_blocking_io(move || build(&state))
                    .await
                    .map(to_openraft_snapshot)
            }
        }
    }
}

/// As openraft wants it.
pub(super) fn to_openraft_snapshot(local_snapshot: Arc<LocalSnapshot>) -> OpenraftSnapshot {
    OpenraftSnapshot {
        meta: local_snapshot.meta.clone(),
        snapshot: SnapshotDir::Local(local_snapshot),
    }
}

pub(crate) async fn run_blocking_io<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    spawn_blocking(work).await.map_err(io::Error::other)?
}

/// Makes a snapshot of the live state the newest one, unless it already is. Blocks.
pub(crate) fn build(state: &RaftState) -> io::Result<Arc<LocalSnapshot>> {
    let _one_at_a_time = lock(&state.snapshot_build_lock);
    let applied = state.position.borrow().applied;
    if let Some(existing) = state.snapshots.find(applied) {
        return Ok(existing);
    }
    let temp_dir = state.snapshots.temp_dir("building")?;
    fail::point("snapshot-begin");
    let generation = state.generation().map_err(io::Error::other)?;
    let position = generation.guarded_read(|| {
        link_live_files(&generation.db, &temp_dir)?;
        fail::point("snapshot-linked");
        read_position_at(&temp_dir)
    })?;
    drop(generation);
    let meta = RaftSnapshotMeta {
        last_log_id: position.applied,
        last_membership: position.membership,
    };
    state.snapshots.adopt(&temp_dir, &meta)
}

/// A checkpoint of `db` in `path`, durable.
pub(super) fn link_live_files(db: &DB, path: &Path) -> io::Result<()> {
    // 0: flush first, whatever the size. The WAL is off, so only what is in table files exists.
    Checkpoint::new(db)
        .and_then(|checkpoint| checkpoint.create_checkpoint_with_log_size(path, 0))
        .map_err(io::Error::other)?;
    for entry in fs::read_dir(path)? {
        let file = entry?.path();
        // RocksDB has synced its table files long ago.
        if !is_table_file(&file) {
            fs::File::open(file)?.sync_all()?;
        }
    }
    sync_dir(path)
}

fn read_position_at(path: &Path) -> io::Result<StatePosition> {
    let db = rocks::open_read_only(path).map_err(io::Error::other)?;
    read_position(&db)
}

/// Makes a new generation from the snapshot in `from`, ready to become the live one. Blocks.
///
/// # Errors
/// When it is damaged, is not what `meta` says, is of another cluster, or the disk fails: nothing has changed then.
pub(crate) fn prepare(
    state: &RaftState,
    meta: &RaftSnapshotMeta,
    from: &Path,
) -> io::Result<PreparedGeneration> {
    if is_damage_detection_enabled() {
        let mut is_open = |_| state.generation().map(drop).map_err(io::Error::other);
        scrub::verify_snapshot(from, meta, &mut is_open)?;
    }
    let number = next_generation(state)?;
    let path = generation_dir(&state.dir, number);
    let prepared = link_dir(from, &path).and_then(|()| {
        fail::point("install-linked");
        open_prepared(state, meta, number, &path)
    });
    fail::point("install-claimed");
    match prepared {
        Ok((generation, position)) => Ok(PreparedGeneration {
            path,
            position,
            generation: Some(generation),
            background_threads: Arc::clone(&state.background_threads),
        }),
        Err(error) => {
            remove_dir(&path)?;
            Err(error)
        }
    }
}

fn next_generation(state: &RaftState) -> io::Result<u64> {
    let newest = list_generations(&state.dir)?.into_iter().max();
    Ok(newest.unwrap_or(0).max(keys::FIRST_GENERATION) + 1)
}

/// Replaces the state and its snapshots by an empty state. Only before Raft starts. Blocks.
pub(super) fn install_empty(state: &RaftState) -> io::Result<()> {
    let number = next_generation(state)?;
    let (path, position) = (generation_dir(&state.dir, number), StatePosition::default());
    let db = rocks::open(&path).map_err(io::Error::other)?;
    claim_database(&db, &state.identity)?;
    let prepared = PreparedGeneration {
        generation: Some(StateGeneration::new(number, Arc::new(db), &position)?),
        path,
        position,
        background_threads: Arc::clone(&state.background_threads),
    };
    // Or a start would install it, as it is ahead of the state.
    state.snapshots.clear()?;
    make_live(state, prepared)
}

fn open_prepared(
    state: &RaftState,
    meta: &RaftSnapshotMeta,
    number: u64,
    path: &Path,
) -> io::Result<(StateGeneration, StatePosition)> {
    let db = rocks::open(path).map_err(io::Error::other)?;
    let position = read_position(&db)?;
    if position.applied != meta.last_log_id || position.membership != meta.last_membership {
        return Err(io::Error::other("the snapshot does not match its metadata"));
    }
    claim_received_database(&db, state, meta.last_log_id)?;
    let generation = StateGeneration::new(number, Arc::new(db), &position)?;
    Ok((generation, position))
}

/// Replaces the live state by the snapshot.
pub(super) async fn install(
    state: &Arc<RaftState>,
    log: &LogStore,
    meta: &RaftSnapshotMeta,
    snapshot: SnapshotDir,
) -> io::Result<()> {
    // openraft has truncated what contradicts the snapshot; that must not come back after a crash.
    let started = Instant::now();
    log.wait_all_durable().await?;
    let (state, meta) = (Arc::clone(state), meta.clone());
    run_blocking_io(move || {
        install_blocking(&state, &meta, snapshot)?;
        set_duration_us(&state.counters.last_install_us, started.elapsed());
        Ok(())
    })
    .await
}

/// See [`install`]. Blocks; the log must have been synced.
pub(super) fn install_blocking(
    state: &RaftState,
    meta: &RaftSnapshotMeta,
    snapshot: SnapshotDir,
) -> io::Result<()> {
    fail::point("install-begin");
    let prepared = match snapshot {
        SnapshotDir::Local(local_snapshot) => {
            let prepared = prepare(state, meta, &local_snapshot.path)?;
            if state.snapshots.find(meta.last_log_id).is_none() {
                let temp_dir = state.snapshots.temp_dir("keeping")?;
                link_dir(&local_snapshot.path, &temp_dir)?;
                state.snapshots.adopt(&temp_dir, meta)?;
            }
            prepared
        }
        SnapshotDir::Received(mut received) => {
            let Some((path, prepared)) = received.parts.take() else {
                return Err(io::Error::other("the snapshot is already installed"));
            };
            state.snapshots.adopt(&path, meta)?;
            fail::point("install-kept");
            prepared
        }
    };
    make_live(state, prepared)
}

/// The commit point, and what follows from it.
fn make_live(state: &RaftState, mut prepared: PreparedGeneration) -> io::Result<()> {
    let Some(generation) = prepared.generation.take() else {
        return Err(io::Error::other("the snapshot is already installed"));
    };
    fail::point("install-before-current");
    set_current(&state.dir, generation.number)?;
    fail::point("install-current");
    let old = state.live.swap(Some(Arc::new(generation)));
    // After the swap: who waits for this position must find it.
    state.position.send_replace(prepared.position.clone());
    if let Some(old) = old {
        let path = generation_dir(&state.dir, old.number);
        // Readers may still hold it, and nobody else waits for them.
        spawn_tracked_cleanup(&state.background_threads, move || {
            let (db, damage) = (Arc::clone(&old.db), old.health.damage());
            drop(old);
            wait_and_close(db)?;
            // It is evidence of tampering, or else the majority was wrong.
            if damage.is_some_and(|damage| damage.kind == DamageKind::Diverged) {
                let diverged_path = path.with_file_name("diverged");
                remove_dir(&diverged_path)?;
                fs::rename(&path, diverged_path)?;
            }
            remove_dir(&path)?;
            fail::point("install-swept");
            Ok(())
        });
    }
    fail::point("install-live");
    Ok(())
}

/// Closes a database when its last reader has let go of it.
fn wait_and_close(db: Arc<DB>) -> io::Result<()> {
    let mut db = db;
    for _ in 0..6_000 {
        match Arc::try_unwrap(db) {
            Ok(last) => {
                drop(last);
                return Ok(());
            }
            Err(shared) => db = shared,
        }
        std::thread::sleep(Duration::from_millis(10));
    }
    Err(io::Error::other("the replaced state is still being read"))
}

/// Turns another node's data of the same cluster into this node's.
fn claim_received_database(db: &DB, state: &RaftState, last: Option<LogId>) -> io::Result<()> {
    let meta = cf(db, CF_META)?;
    let stored_format = db.get_cf(meta, META_FORMAT).map_err(io::Error::other)?;
    let stored_format = stored_format.unwrap_or_default();
    let owner = &state.identity;
    let own_format = keys::format_value(&owner.cluster_id, owner.raft_id);
    // Layout and cluster id, without the Raft id.
    if stored_format.get(..20) != own_format.get(..20) {
        return Err(io::Error::other(
            "the snapshot belongs to another cluster or has another layout",
        ));
    }
    let installed = last.map(|id| LogIdProto::from(&id).encode_to_vec());
    let mut batch = rocksdb::WriteBatch::default();
    batch.put_cf(meta, META_FORMAT, own_format);
    batch.put_cf(meta, META_INSTALLED, installed.unwrap_or_default());
    db.write_opt(batch, &without_wal())
        .map_err(io::Error::other)?;
    flush(db, true)
}

/// Table files never change, so a link is a copy; the few small files that RocksDB rewrites are copied.
fn link_dir(from: &Path, to: &Path) -> io::Result<()> {
    remove_dir(to)?;
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let path = entry?.path();
        let Some(name) = path.file_name() else {
            continue;
        };
        if is_table_file(&path) {
            fs::hard_link(&path, to.join(name))?;
        } else if name != SNAPSHOT_META_FILE {
            fs::copy(&path, to.join(name))?;
            fs::File::open(to.join(name))?.sync_all()?;
        }
    }
    sync_dir(to)
}

fn is_table_file(path: &Path) -> bool {
    path.extension().is_some_and(|ext| ext == "sst")
}

/// Makes the names in directory `path` durable.
pub(crate) fn sync_dir(path: &Path) -> io::Result<()> {
    fs::File::open(path)?.sync_all()
}

/// Removes a directory that need not be there.
pub(crate) fn remove_dir(path: &Path) -> io::Result<()> {
    match fs::remove_dir_all(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Removes files, which takes a while and nobody waits for. If it fails, the next start does it.
fn spawn_cleanup(work: impl FnOnce() -> io::Result<()> + Send + 'static) {
    if IS_SIMULATED {
        return log_cleanup_result(work());
    }
    let spawned = std::thread::Builder::new()
        .name(CLEANUP_THREAD_NAME.to_owned())
        .spawn(move || log_cleanup_result(work()));
    log_cleanup_result(spawned.map(drop));
}

/// As [`spawn_cleanup`], of files of a database that is closed first.
fn spawn_tracked_cleanup(
    threads: &BackgroundThreads,
    work: impl FnOnce() -> io::Result<()> + Send + 'static,
) {
    log_cleanup_result(threads.spawn(CLEANUP_THREAD_NAME, move || log_cleanup_result(work())));
}

fn log_cleanup_result(result: io::Result<()>) {
    if let Err(error) = result {
        tracing::warn!(%error, "failed to remove unused files; they are removed at the next start");
    }
}
