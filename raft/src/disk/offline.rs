//! The data of a stopped node: its state with the rest of its log applied in memory, for a
//! snapshot.
//!
//! The whole log is applied, not only up to the recorded commit index: acknowledged writes may lie
//! after that index, which is recorded late.
//!
//! Invariants
//! - Nothing in the directory is created, changed or removed.
//! - Memory use grows with the log entries after the state's last flush, not with the state's size.
//!
//! A state's *position* is its last applied entry, with the membership, the put count and the
//! restore count at that entry.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use openraft::EntryPayload;
use parking_lot::Mutex;
use rocksdb::DB;

use crate::{
    disk::{
        DirLock,
        format0::{self, ReplayedChanges, newest_snapshot},
        identity::RaftIdentity,
        keys::{DIVERGED_FILE, LOG_DIR, STATE_DIR},
        log::ReadOnlyLog,
        rocks,
        state::{
            apply::{ApplyView, BatchChanges},
            current_generation, generation_dir,
            idempotency::{self, IdempotencyIndex},
            stored::{
                StatePosition, applied_index, parse_mod_index, read_position, read_raw,
                read_staged_restore,
            },
        },
    },
    types::{
        PeerInfo, StoredMembership,
        command::{Applied, Command},
        error::OpenError,
        restore::StagedRestore,
    },
};

/// The data of a stopped node, with its whole log applied in memory. No node can start on the
/// directory while this exists.
pub struct OfflineState {
    db: Arc<DB>,
    /// The position after the log is applied.
    position: StatePosition,
    replayed: ReplayedChanges,
    log_damage: Option<String>,
    _lock: DirLock,
}

impl std::fmt::Debug for OfflineState {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "OfflineState(at {})", self.index())
    }
}

impl OfflineState {
    /// Opens the data directory `dir` of `identity`. A missing or damaged log is not an error; see
    /// [`OfflineState::log_damage`]. Blocks.
    ///
    /// # Errors
    /// `Locked` while a node runs on it; otherwise when the state cannot be read.
    pub fn open(dir: &Path, identity: &RaftIdentity) -> Result<Self, OpenError> {
        format0::reject_if_format0(dir)?;
        let lock = DirLock::acquire_shared(dir)?;
        let (path, base) = OnDiskState::open(dir, identity)?;
        let mut changes = BatchChanges::default();
        let log_damage = replay_log(dir, identity, &base, &mut changes);
        let log_damage = log_damage.map_err(|source| OpenError::Read { path, source })?;
        let OnDiskState {
            db, mut position, ..
        } = base;
        position.applied = changes.applied.or(position.applied);
        position.membership = changes.membership.take().unwrap_or(position.membership);
        Ok(Self {
            db,
            replayed: ReplayedChanges::new(&position, changes),
            position,
            log_damage,
            _lock: lock,
        })
    }

    /// Why the log was not applied to its end, if so. Acknowledged writes after
    /// [`OfflineState::index`] may then be missing.
    #[must_use]
    pub fn log_damage(&self) -> Option<&str> {
        self.log_damage.as_deref()
    }

    /// Index of the last applied entry.
    #[must_use]
    pub fn index(&self) -> u64 {
        applied_index(&self.position)
    }

    /// Term of the last applied entry.
    #[must_use]
    pub fn term(&self) -> u64 {
        self.position.applied.map_or(0, |id| id.leader_id.term)
    }

    /// See [`RaftState::put_count`](super::state::RaftState::put_count).
    #[must_use]
    pub fn put_count(&self) -> u64 {
        self.replayed.put_count
    }

    /// See [`Checkpoint::members`](super::state::Checkpoint::members).
    #[must_use]
    pub fn members(&self) -> (Vec<(PeerInfo, bool)>, u64) {
        let membership = &self.position.membership;
        let is_voter = |id: &u64| membership.voter_ids().any(|voter| voter == *id);
        let members = membership
            .nodes()
            .map(|(id, member)| (member.info.clone(), is_voter(id)));
        (
            members.collect(),
            membership.log_id().map_or(0, |id| id.index),
        )
    }

    /// Calls `visit` with the key, the log index of the last write and the value of every key-value
    /// pair ("row"), in key order. Blocks.
    ///
    /// # Errors
    /// Errors from `visit`, or a damaged state.
    pub fn for_each_row(
        &self,
        visit: impl FnMut(&[u8], u64, &[u8]) -> io::Result<()>,
    ) -> io::Result<()> {
        self.replayed.for_each_pair(&self.db, visit)
    }
}

/// The state as it is on disk.
struct OnDiskState {
    db: Arc<DB>,
    position: StatePosition,
    idempotency_index: Mutex<IdempotencyIndex>,
}

impl OnDiskState {
    /// Opens the state's current database, or the snapshot whose installation a crash has
    /// interrupted. Also returns its path.
    fn open(dir: &Path, identity: &RaftIdentity) -> Result<(PathBuf, Self), OpenError> {
        let state_dir = dir.join(STATE_DIR);
        let Some(number) = current_generation(&state_dir)? else {
            return Err(OpenError::io(
                state_dir,
                io::Error::new(io::ErrorKind::NotFound, "the directory contains no state"),
            ));
        };
        let path = generation_dir(&state_dir, number);
        if path.join(DIVERGED_FILE).exists() {
            let reason = "its data differs from that of the other members".to_owned();
            return Err(OpenError::Damaged { path, why: reason });
        }

        let live = Self::open_path(&path)?;
        rocks::check_identity(&live.db, &path, identity)?;

        let snapshot = newest_snapshot(dir).map_err(|source| OpenError::io(dir, source))?;
        match snapshot.filter(|(snapshot_log_id, _)| Some(*snapshot_log_id) > live.position.applied)
        {
            Some((_, path)) => Self::open_path(&path).map(|base| (path, base)),
            None => Ok((path, live)),
        }
    }

    fn open_path(path: &Path) -> Result<Self, OpenError> {
        let io_error = |source| OpenError::io(path, source);
        let db = Arc::new(rocks::open_read_only(path)?);
        let position = read_position(&db).map_err(io_error)?;
        let index = IdempotencyIndex::open(&db, applied_index(&position)).map_err(io_error)?;
        Ok(Self {
            db,
            position,
            idempotency_index: Mutex::new(index),
        })
    }
}

impl ApplyView for OnDiskState {
    fn mod_index(&self, family: &'static str, key: &[u8]) -> io::Result<Option<u64>> {
        parse_mod_index(read_raw(&self.db, family, key)?.as_deref())
    }

    fn restore_count(&self) -> u64 {
        self.position.last_restore.count
    }

    fn staging(&self) -> io::Result<Option<StagedRestore>> {
        read_staged_restore(&self.db)
    }

    fn idempotency_record(&self, request: &[u8; 16]) -> io::Result<Option<Applied>> {
        let candidates = self.idempotency_index.lock().candidates(request)?;
        idempotency::read_record(&self.db, request, &candidates)
    }
}

/// Applies the entries after `base` to `changes`. Returns the reason if it stopped before the end
/// of the log. An `Err` means that the state cannot be read.
fn replay_log(
    dir: &Path,
    identity: &RaftIdentity,
    base: &OnDiskState,
    changes: &mut BatchChanges,
) -> io::Result<Option<String>> {
    let reason = |error: OpenError| {
        if let OpenError::Damaged { why: reason, .. } = error {
            return reason;
        }
        error.to_string()
    };

    let path = dir.join(LOG_DIR);
    let log = match ReadOnlyLog::open_after(&path, identity, base.position.applied) {
        Ok(log) => log,
        Err(error) => return Ok(Some(reason(error))),
    };

    let mut next = base.position.applied.map_or(0, |id| id.index + 1);
    for entry in log.entries() {
        let Ok(entry) = entry else {
            return Ok(Some(format!("log entry {next} cannot be read")));
        };
        let id = entry.log_id;
        match entry.payload {
            EntryPayload::Blank => {}
            EntryPayload::Membership(membership) => {
                changes.membership = Some(StoredMembership::new(Some(id), membership));
            }
            EntryPayload::Normal(encoded) => match Command::decode(&encoded) {
                Ok(command) => drop(changes.apply(base, id.index, command)?),
                Err(error) => return Ok(Some(format!("log entry {next}: {error}"))),
            },
        }
        changes.set_applied(id);
        next = id.index + 1;
    }

    Ok(log.check_complete().err().map(reason))
}
