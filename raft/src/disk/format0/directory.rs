//! One data directory of format 0: its identity, its newest state on disk, and the log entries that
//! follow that state.
//!
//! A state's *position* is its last applied entry, its membership and its counters. `CF_KV` and
//! `CF_KV_B` are the two column families for data, which swap roles at each restore.

use std::{
    fs::{self, File, TryLockError},
    io,
    path::{Path, PathBuf},
};

use openraft::EntryPayload;
use rocksdb::DB;

use super::{
    Format0DirectoryError,
    database::{self, invalid_data, to_io_error},
    is_format0,
    log::{self, Format0Log},
};
use crate::{
    disk::{
        identity::RaftIdentity,
        keys::{
            CF_KV, CF_KV_B, CF_META, FIRST_GENERATION, LOCK_FILE, LOG_DIR, META_INSTALLED,
            SNAPSHOT_DIR, STATE_DIR,
        },
        state::{StatePosition, current_generation, generation_dir, read_position},
    },
    types::{LeaderId, LogId, Membership, RaftEntry},
};

/// Supported layout versions of the state. A state has version 2 once its records of applied
/// request ids also expire by time (`replay.rs`).
const STATE_LAYOUTS: [u32; 2] = [1, 2];

/// An open, checked directory.
pub(super) struct Format0Directory {
    pub(super) path: PathBuf,
    pub(super) identity: RaftIdentity,
    pub(super) state: DB,
    pub(super) position: StatePosition,
    /// The log entries that `state` has not applied.
    pub(super) unapplied_entries: Vec<RaftEntry>,
    _lock: Option<File>,
}

impl Format0Directory {
    pub(super) fn open(path: &Path) -> Result<Self, Format0DirectoryError> {
        let unreadable = |source| Format0DirectoryError::Unreadable(path.to_owned(), source);
        fs::read_dir(path).map_err(unreadable)?;
        if !is_format0(path) {
            return Err(Format0DirectoryError::OtherFormat(path.to_owned()));
        }
        // A server creates the file before it opens anything; a copy of the directory may lack it.
        let lock = match File::open(path.join(LOCK_FILE)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            file => Some(file.map_err(unreadable)?),
        };
        match lock.as_ref().map_or(Ok(()), File::try_lock_shared) {
            Ok(()) => Self::read(path, lock).map_err(unreadable),
            Err(TryLockError::WouldBlock) => Err(Format0DirectoryError::Locked(path.to_owned())),
            Err(TryLockError::Error(source)) => Err(unreadable(source)),
        }
    }

    fn read(path: &Path, lock: Option<File>) -> io::Result<Self> {
        let identity = RaftIdentity::load(path).map_err(io::Error::other)?;
        let identity = identity.ok_or_else(|| invalid_data("node.json is missing"))?;
        let owner = [&identity.cluster_id[..], &identity.raft_id.to_be_bytes()].concat();

        let state_dir = path.join(STATE_DIR);
        let generation = current_generation(&state_dir).map_err(to_io_error)?;
        let live_dir = generation_dir(&state_dir, generation.unwrap_or(FIRST_GENERATION));
        let (mut state, mut position) = open_state(&live_dir, &owner)?;
        let mut installed = database::read_log_id(&state, META_INSTALLED)?;

        // A snapshot that is ahead of the state means that a crash interrupted its installation.
        if let Some((snapshot_log_id, snapshot)) = newest_snapshot(path)?
            && Some(snapshot_log_id) > position.applied
        {
            (state, position) = open_state(&snapshot, &identity.cluster_id)?;
            if position.applied != Some(snapshot_log_id) {
                let reason = format!("{} does not match its name", snapshot.display());
                return Err(invalid_data(reason));
            }
            installed = Some(snapshot_log_id);
        }

        let applied = position.applied;
        let from = applied.map_or(0, |id| id.index);
        let log = log::read(&path.join(LOG_DIR), &owner, from)?;
        Ok(Self {
            path: path.to_owned(),
            identity,
            state,
            position,
            unapplied_entries: select_unapplied_entries(log, applied, installed)?,
            _lock: lock,
        })
    }

    /// Id of the last entry, in the log or in the state.
    pub(super) fn last_log_id(&self) -> Option<LogId> {
        let last = self.unapplied_entries.last().map(|entry| entry.log_id);
        last.or(self.position.applied)
    }

    /// The newest membership, committed or not: the one that an election uses.
    pub(super) fn membership(&self) -> &Membership {
        let mut entries = self.unapplied_entries.iter().rev();
        let logged = entries.find_map(|entry| match &entry.payload {
            EntryPayload::Membership(membership) => Some(membership),
            EntryPayload::Blank | EntryPayload::Normal(_) => None,
        });
        logged.unwrap_or_else(|| self.position.membership.membership())
    }
}

fn open_state(path: &Path, owner: &[u8]) -> io::Result<(DB, StatePosition)> {
    let state = database::open(path, &[CF_KV, CF_KV_B, CF_META])?;
    database::check_owner(&state, &STATE_LAYOUTS, owner)?;
    let position = read_position(&state)?;
    Ok((state, position))
}

/// The newest complete Raft snapshot. Only complete ones are named `<index>-<term>-<node>`.
pub(crate) fn newest_snapshot(dir: &Path) -> io::Result<Option<(LogId, PathBuf)>> {
    let entries = match fs::read_dir(dir.join(SNAPSHOT_DIR)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        entries => entries?,
    };
    let mut newest = None;
    for entry in entries {
        let entry = entry?;
        let name = entry.file_name();
        let name = name.to_string_lossy();
        let numbers: Result<Vec<u64>, _> = name.split('-').map(str::parse).collect();
        if let Ok(&[index, term, node_id]) = numbers.as_deref() {
            let id = LogId::new(LeaderId { term, node_id }, index);
            newest = newest.max(Some((id, entry.path())));
        }
    }
    Ok(newest)
}

/// Returns the entries after `applied`, or an error if log and state disagree. `log` must have been
/// read starting at the index of `applied`. `installed` is the last entry of the snapshot that the
/// state came from, if any.
fn select_unapplied_entries(
    log: Format0Log,
    applied: Option<LogId>,
    installed: Option<LogId>,
) -> io::Result<Vec<RaftEntry>> {
    let Format0Log {
        purged,
        mut entries,
    } = log;
    let index = applied.map_or(0, |id| id.index);
    if purged > applied {
        let reason = format!("the state ends at entry {index}, and the log begins later");
        return Err(invalid_data(reason));
    }
    if purged == applied {
        return Ok(entries);
    }

    match entries.first() {
        Some(first) if Some(first.log_id) == applied => Ok(entries.split_off(1)),
        // The state is a snapshot that was just installed, and the log, which ends before it, was
        // not purged yet.
        None if installed == applied => Ok(entries),
        Some(_) | None => Err(invalid_data(format!(
            "the log does not contain entry {index}, which the state has applied"
        ))),
    }
}
