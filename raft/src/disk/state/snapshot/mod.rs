//! Snapshots: RocksDB checkpoints of the state (hard links), and the installation of one as a new
//! *generation*, the database that holds the state.
//!
//! In: the live state, or a snapshot directory. Out: a snapshot directory, or a new generation of
//! the state.
//!
//! Invariants
//! - A snapshot's metadata is read from the checkpoint itself, never from live memory.
//! - Building does not pause apply: it is a flush and hard links, on a separate thread. If it
//!   fails, nothing has changed and the node continues.
//! - Installing commits by one atomic rename of `CURRENT`: a crash leaves the old generation or the
//!   new one. Before that, the snapshot becomes this node's newest, so that the next start can
//!   finish the installation, and the log syncs all its changes, so that no entry that contradicts
//!   the snapshot reappears.
//! - For a received snapshot, the slow steps (verifying, linking, opening, writing this node's
//!   identity into it) happen before openraft is notified; apply waits only for a few syncs.
//! - Table files are linked, not copied. No snapshot becomes the state before all its block
//!   checksums are verified.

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
    stored::{FlushMode, StatePosition, flush, read_position, without_wal, write_identity},
};
use crate::{
    disk::{
        keys::{self, CF_META, META_FORMAT, META_INSTALLED, SNAPSHOT_META_FILE},
        log::LogStore,
        rocks::{self, cf},
    },
    process::{
        IS_SIMULATED, fail,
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
    /// One of this node's finished snapshots.
    Local(Arc<LocalSnapshot>),
    /// One that another node sent, verified and ready to become the state.
    Received(Box<ReceivedSnapshot>),
}

/// A received snapshot. Unless it is installed, its files are removed when this is dropped.
#[derive(Debug)]
pub(crate) struct ReceivedSnapshot {
    /// The received directory and the generation prepared from it; `None` once it is installed.
    parts: Option<(PathBuf, PreparedGeneration)>,
    /// Until this is dropped no other snapshot can be received.
    receive_permit: Arc<OwnedSemaphorePermit>,
}

impl ReceivedSnapshot {
    /// Takes ownership of the directory `path`, whose content is synced, and of the generation that
    /// was prepared from it.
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
            prepared.remove_in_background(move || {
                let removed = remove_dir(&path);
                drop(receive_permit);
                removed
            });
        }
    }
}

/// A generation created from a snapshot, opened and marked with this node's identity. Unless it
/// becomes the live one, it is removed when this is dropped.
pub(crate) struct PreparedGeneration {
    path: PathBuf,
    position: StatePosition,
    /// `None` once it is live.
    generation: Option<StateGeneration>,
    background_threads: Arc<BackgroundThreads>,
}

impl PreparedGeneration {
    /// Closes and removes the generation and runs `cleanup`, in the background.
    fn remove_in_background(&mut self, cleanup: impl FnOnce() -> io::Result<()> + Send + 'static) {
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
            self.remove_in_background(|| Ok(()));
        }
    }
}

/// Supplies a snapshot to openraft.
pub(crate) enum StateSnapshotBuilder {
    /// Builds a snapshot of the live state.
    Build(Arc<RaftState>),
    /// Returns an existing snapshot.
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

/// Builds a snapshot of the live state and registers it as the newest, unless one exists at the
/// applied index. Blocks.
pub(crate) fn build(state: &RaftState) -> io::Result<Arc<LocalSnapshot>> {
    let _build_guard = state.snapshot_build_lock.lock();
    let applied = state.position.borrow().applied;
    if let Some(existing) = state.snapshots.find(applied) {
        return Ok(existing);
    }

    let temp_dir = state.snapshots.temp_dir("building")?;
    fail::point("snapshot-begin");
    let generation = state.generation().map_err(io::Error::other)?;
    let position = generation.read_recording_damage(|| {
        link_live_files(&generation.db, &temp_dir)?;
        fail::point("snapshot-linked");
        read_position_at(&temp_dir)
    })?;
    drop(generation);

    let meta = RaftSnapshotMeta {
        last_log_id: position.applied,
        last_membership: position.membership,
    };
    state.snapshots.rename_and_register(&temp_dir, &meta)
}

/// Creates a durable checkpoint of `db` in `path`.
pub(super) fn link_live_files(db: &DB, path: &Path) -> io::Result<()> {
    // Log size 0 forces a flush first. The WAL is off, so a checkpoint holds only what is in table
    // files.
    Checkpoint::new(db)
        .and_then(|checkpoint| checkpoint.create_checkpoint_with_log_size(path, 0))
        .map_err(io::Error::other)?;
    for entry in fs::read_dir(path)? {
        let file = entry?.path();
        // RocksDB has already synced its table files.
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

/// Creates a new generation from the snapshot in `from`, ready to become the live one. Blocks.
///
/// # Errors
/// When the snapshot is damaged, does not match `meta` or belongs to another cluster, or the disk
/// fails. Nothing has changed then.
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

/// Replaces the state and its snapshots by an empty state. Call it only before Raft starts. Blocks.
pub(super) fn install_empty(state: &RaftState) -> io::Result<()> {
    let number = next_generation(state)?;
    let path = generation_dir(&state.dir, number);
    let position = StatePosition::default();
    let db = rocks::open(&path).map_err(io::Error::other)?;
    write_identity(&db, &state.identity)?;
    let prepared = PreparedGeneration {
        generation: Some(StateGeneration::new(number, Arc::new(db), &position)?),
        path,
        position,
        background_threads: Arc::clone(&state.background_threads),
    };
    // Otherwise the next start would install the old snapshot, because it is ahead of the state.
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
    write_identity_into_snapshot(&db, state, meta.last_log_id)?;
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
    let started = Instant::now();
    // openraft has truncated the entries that contradict the snapshot. They must not reappear after
    // a crash.
    log.wait_all_durable().await?;

    let state = Arc::clone(state);
    let meta = meta.clone();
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
                state.snapshots.rename_and_register(&temp_dir, meta)?;
            }
            prepared
        }
        SnapshotDir::Received(mut received) => {
            let Some((path, prepared)) = received.parts.take() else {
                return Err(io::Error::other("the snapshot is already installed"));
            };
            state.snapshots.rename_and_register(&path, meta)?;
            fail::point("install-kept");
            prepared
        }
    };

    make_live(state, prepared)
}

/// Commits `prepared` as the live generation, and removes the old one in the background.
fn make_live(state: &RaftState, mut prepared: PreparedGeneration) -> io::Result<()> {
    let Some(generation) = prepared.generation.take() else {
        return Err(io::Error::other("the snapshot is already installed"));
    };

    fail::point("install-before-current");
    set_current(&state.dir, generation.number)?;
    fail::point("install-current");

    let old = state.live.swap(Some(Arc::new(generation)));
    // Publish after the swap, so that a reader that waits for this applied index finds its data.
    state.position.send_replace(prepared.position.clone());

    if let Some(old) = old {
        let path = generation_dir(&state.dir, old.number);
        // Readers may still hold the old generation. Only the cleanup thread waits for them.
        spawn_tracked_cleanup(&state.background_threads, move || {
            let db = Arc::clone(&old.db);
            let damage = old.health.damage();
            drop(old);
            rocks::close_when_unshared(db, Duration::from_secs(60))?;
            // Keep a state that differed from the majority's: it is evidence of tampering, or else
            // the majority was wrong.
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

/// Writes this node's identity into a database from any node of the same cluster, and records
/// `last` as the installed log id.
fn write_identity_into_snapshot(db: &DB, state: &RaftState, last: Option<LogId>) -> io::Result<()> {
    let meta = cf(db, CF_META)?;
    let stored_format = db.get_cf(meta, META_FORMAT).map_err(io::Error::other)?;
    let stored_format = stored_format.unwrap_or_default();
    let owner = &state.identity;
    let own_format = keys::format_value(&owner.cluster_id, owner.raft_id);
    // Compare layout and cluster id, without the Raft id.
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
    flush(db, FlushMode::Wait)
}

/// Clones a database directory. Table files never change, so they are hard-linked; the few small
/// files that RocksDB rewrites are copied.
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

/// Removes a directory if it exists.
pub(crate) fn remove_dir(path: &Path) -> io::Result<()> {
    match fs::remove_dir_all(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Runs a slow removal of files on a detached thread. If it fails, the next start removes them.
fn spawn_cleanup(work: impl FnOnce() -> io::Result<()> + Send + 'static) {
    if IS_SIMULATED {
        return log_cleanup_result(work());
    }
    let spawned = std::thread::Builder::new()
        .name(CLEANUP_THREAD_NAME.to_owned())
        .spawn(move || log_cleanup_result(work()));
    log_cleanup_result(spawned.map(drop));
}

/// Like [`spawn_cleanup`], for work that closes a database first, and so must be joined when the
/// state closes.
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
