//! A temporary checkpoint: the state as of one index, readable while the live state advances.
//!
//! Files are hard-linked, not copied, so creating one costs a flush whatever the size of the data.
//! It uses additional disk space only as far as the live state changes while it exists.
//!
//! A state's *position* is its last applied entry, with the membership and counters at that entry.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use rocksdb::{DB, IteratorMode, checkpoint};

use super::{
    RaftState,
    generation_health::GenerationHealth,
    stored::{StatePosition, live_family, read_position, split_value},
};
use crate::{
    disk::{keys::SNAPSHOT_DIR, rocks, rocks::cf},
    types::{PeerInfo, error::StateError},
};

/// Prefix of a checkpoint's directory name. A snapshot's name starts with a number.
const CHECKPOINT_DIR_PREFIX: &str = "held-";

/// A key, the log index of its last write, its value.
pub type CheckpointRow = (Box<[u8]>, u64, Vec<u8>);

/// A read-only copy of the state as of one index. Its files are removed when it is dropped.
pub struct Checkpoint {
    /// Declared before `_dir`, so that it is closed before its files are removed.
    db: DB,
    _dir: CheckpointDir,
    position: StatePosition,
    cluster_id: [u8; 16],
    /// Records damage that a read finds, for the live database whose files the checkpoint shares.
    health: Arc<GenerationHealth>,
}

impl std::fmt::Debug for Checkpoint {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Checkpoint(at {})", self.index())
    }
}

impl Checkpoint {
    /// Index of the last applied entry.
    #[must_use]
    pub fn index(&self) -> u64 {
        self.position.applied.map_or(0, |id| id.index)
    }

    /// Term of the last applied entry.
    #[must_use]
    pub fn term(&self) -> u64 {
        self.position.applied.map_or(0, |id| id.leader_id.term)
    }

    /// See [`RaftState::timeline`].
    #[must_use]
    pub fn timeline(&self) -> [u8; 16] {
        self.position.timeline(&self.cluster_id)
    }

    /// See [`RaftState::put_count`].
    #[must_use]
    pub fn put_count(&self) -> u64 {
        self.position.put_count
    }

    /// The members at the checkpoint, each with whether it is a voter, and the log index of that
    /// membership.
    #[must_use]
    pub fn members(&self) -> (Vec<(PeerInfo, bool)>, u64) {
        let membership = &self.position.membership;
        let voters: Vec<u64> = membership.voter_ids().collect();
        let members = membership
            .nodes()
            .map(|(id, member)| (member.info.clone(), voters.contains(id)));
        (
            members.collect(),
            membership.log_id().map_or(0, |id| id.index),
        )
    }

    /// Every key-value pair ("row") of the replicated data, in byte order of the keys.
    ///
    /// # Errors
    /// When the data cannot be read. A damaged pair is reported as an error item.
    pub fn rows(&self) -> io::Result<impl Iterator<Item = io::Result<CheckpointRow>> + '_> {
        let db = &self.db;
        let family = cf(db, live_family(db)?)?;
        let items = db.iterator_cf_opt(family, rocks::uncached_read_options(), IteratorMode::Start);
        Ok(items.map(|item| {
            let (key, stored) = item.map_err(io::Error::other).inspect_err(|error| {
                self.health.mark_if_damage(error);
            })?;
            let (mod_index, value) = split_value(&stored)?;
            Ok((key, mod_index, value.to_vec()))
        }))
    }
}

/// The directory of a checkpoint, which is removed when this is dropped.
pub(super) struct CheckpointDir(PathBuf);

impl CheckpointDir {
    /// Creates a checkpoint of `db`. Blocks for a flush.
    pub(super) fn create(state: &RaftState, db: &DB) -> io::Result<Self> {
        static NUMBER: AtomicU64 = AtomicU64::new(0);
        let root = state.dir.with_file_name(SNAPSHOT_DIR);
        fs::create_dir_all(&root)?;
        let number = NUMBER.fetch_add(1, Ordering::Relaxed);
        let dir = root.join(format!("{CHECKPOINT_DIR_PREFIX}{number}"));
        // Log size 0 forces a flush first. The WAL is off, so a checkpoint holds only what is in
        // table files.
        checkpoint::Checkpoint::new(db)
            .and_then(|checkpoint| checkpoint.create_checkpoint_with_log_size(&dir, 0))
            .map_err(io::Error::other)?;
        Ok(Self(dir))
    }

    pub(super) fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for CheckpointDir {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir_all(&self.0) {
            tracing::warn!(
                %error,
                "failed to remove a checkpoint's files; they are removed at the next start"
            );
        }
    }
}

impl RaftState {
    /// Creates a checkpoint of the current state, which can be read for as long as needed. Blocks
    /// for a flush.
    ///
    /// # Errors
    /// `Closed` during shutdown; `Read` when the disk or the data fails.
    pub fn checkpoint(&self) -> Result<Checkpoint, StateError> {
        let generation = self.generation()?;
        let checkpoint = generation.read_recording_damage(|| {
            let dir = CheckpointDir::create(self, &generation.db)?;
            let db = rocks::open_read_only(dir.path()).map_err(io::Error::other)?;
            Ok(Checkpoint {
                position: read_position(&db)?,
                cluster_id: self.identity.cluster_id,
                db,
                _dir: dir,
                health: Arc::clone(&generation.health),
            })
        });
        Ok(checkpoint?)
    }
}

/// Removes the checkpoints that a killed process has left behind.
pub(super) fn remove_stale_checkpoints(state_dir: &Path) -> io::Result<()> {
    let entries = match fs::read_dir(state_dir.with_file_name(SNAPSHOT_DIR)) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(error),
    };
    for entry in entries {
        let entry = entry?;
        if entry
            .file_name()
            .to_str()
            .is_some_and(|name| name.starts_with(CHECKPOINT_DIR_PREFIX))
        {
            fs::remove_dir_all(entry.path())?;
        }
    }
    Ok(())
}
