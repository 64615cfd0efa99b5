//! The data of a stopped node: its state with the rest of its log applied in memory, for a snapshot.
//!
//! The whole log is applied, not only up to the recorded commit index: that index lags behind what was acknowledged.
//!
//! Invariants
//! - Nothing in the directory is created, changed or removed.
//! - Memory grows with the entries that the state had not flushed, not with the state.

use std::{
    io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
};

use openraft::EntryPayload;
use rocksdb::DB;

use crate::{
    disk::{
        DirLock,
        format0::{self, Replayed, newest_snapshot},
        identity::Identity,
        keys::{DIVERGED_FILE, LOG_DIR, STATE_DIR},
        log::ReadOnlyLog,
        rocks,
        state::{
            apply::{Changes, View},
            current_generation, generation_dir,
            outcomes::{self, Outcomes},
            stored::{Position, index_in, index_of, read_position, read_staging, stored},
        },
    },
    process::lock,
    types::{
        PeerInfo, StoredMembership,
        command::{Applied, Command},
        error::OpenError,
        restore::Staging,
    },
};

/// See the module's description. No node can start on the directory while this exists.
pub struct OfflineState {
    db: Arc<DB>,
    /// After the log is applied.
    position: Position,
    replayed: Replayed,
    log_damage: Option<String>,
    _lock: DirLock,
}

impl std::fmt::Debug for OfflineState {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "OfflineState(at {})", self.index())
    }
}

impl OfflineState {
    /// Opens the data directory `dir` of `identity`. A missing or damaged log is no error; see [`OfflineState::log_damage`]. Blocks.
    ///
    /// # Errors
    /// `Locked` while a node runs on it; otherwise when the state cannot be read.
    pub fn open(dir: &Path, identity: &Identity) -> Result<Self, OpenError> {
        format0::refuse(dir)?;
        let lock = DirLock::share(dir)?;
        let (path, base) = Base::open(dir, identity)?;
        let mut changes = Changes::default();
        let log_damage = replay(dir, identity, &base, &mut changes);
        let log_damage = log_damage.map_err(|source| OpenError::Read { path, source })?;
        let Base {
            db, mut position, ..
        } = base;
        position.applied = changes.applied.or(position.applied);
        position.membership = changes.membership.take().unwrap_or(position.membership);
        Ok(Self {
            db,
            replayed: Replayed::new(&position, changes),
            position,
            log_damage,
            _lock: lock,
        })
    }

    /// Why the log was not applied to its end, if so. Acknowledged writes after [`OfflineState::index`] may then be missing.
    #[must_use]
    pub fn log_damage(&self) -> Option<&str> {
        self.log_damage.as_deref()
    }

    /// Index of the last entry in it.
    #[must_use]
    pub fn index(&self) -> u64 {
        index_of(&self.position)
    }

    /// Term of that entry.
    #[must_use]
    pub fn term(&self) -> u64 {
        self.position.applied.map_or(0, |id| id.leader_id.term)
    }

    /// As [`State::put_count`](super::state::State::put_count).
    #[must_use]
    pub fn put_count(&self) -> u64 {
        self.replayed.puts
    }

    /// As [`Checkpoint::members`](super::state::Checkpoint::members).
    #[must_use]
    pub fn members(&self) -> (Vec<(PeerInfo, bool)>, u64) {
        let stored = &self.position.membership;
        let votes = |id: &u64| stored.voter_ids().any(|voter| voter == *id);
        let members = stored.nodes().map(|(id, info)| (info.clone(), votes(id)));
        (members.collect(), stored.log_id().map_or(0, |id| id.index))
    }

    /// Calls `visit` with key, log index of the last write and value of every row, in key order. Blocks.
    ///
    /// # Errors
    /// Those of `visit`, and a damaged state.
    pub fn for_each_row(
        &self,
        visit: impl FnMut(&[u8], u64, &[u8]) -> io::Result<()>,
    ) -> io::Result<()> {
        self.replayed.for_each_row(&self.db, visit)
    }
}

/// The state as it is on disk.
struct Base {
    db: Arc<DB>,
    position: Position,
    outcomes: Mutex<Outcomes>,
}

impl Base {
    /// The live generation, or the snapshot whose installation a crash has interrupted; and its path.
    fn open(dir: &Path, identity: &Identity) -> Result<(PathBuf, Self), OpenError> {
        let states = dir.join(STATE_DIR);
        let Some(number) = current_generation(&states)? else {
            return Err(OpenError::Read {
                path: states,
                source: io::Error::new(io::ErrorKind::NotFound, "the directory contains no state"),
            });
        };
        let path = generation_dir(&states, number);
        if path.join(DIVERGED_FILE).exists() {
            let why = "its data differs from that of the other members".to_owned();
            return Err(OpenError::Damaged { path, why });
        }
        let live = Self::at(&path)?;
        rocks::check_identity(&live.db, &path, identity)?;
        let snapshot = newest_snapshot(dir).map_err(|source| OpenError::Read {
            path: dir.to_owned(),
            source,
        })?;
        match snapshot.filter(|(covers, _)| Some(*covers) > live.position.applied) {
            Some((_, path)) => Self::at(&path).map(|base| (path, base)),
            None => Ok((path, live)),
        }
    }

    fn at(path: &Path) -> Result<Self, OpenError> {
        let read = |source| OpenError::Read {
            path: path.to_owned(),
            source,
        };
        let db = Arc::new(rocks::open_read_only(path)?);
        let position = read_position(&db).map_err(read)?;
        let outcomes = Outcomes::open(&db, index_of(&position)).map_err(read)?;
        Ok(Self {
            db,
            position,
            outcomes: Mutex::new(outcomes),
        })
    }
}

impl View for Base {
    fn mod_index(&self, family: &'static str, key: &[u8]) -> io::Result<Option<u64>> {
        index_in(stored(&self.db, family, key)?.as_deref())
    }

    fn restores(&self) -> u64 {
        self.position.restored.0
    }

    fn staging(&self) -> io::Result<Option<Staging>> {
        read_staging(&self.db)
    }

    fn remembered(&self, request: &[u8; 16]) -> io::Result<Option<Applied>> {
        let candidates = lock(&self.outcomes).find(request)?;
        outcomes::get(&self.db, request, &candidates)
    }
}

/// Applies the entries behind `base` to `changes`. Returns why it stopped before the end of the log; an error is the state's.
fn replay(
    dir: &Path,
    identity: &Identity,
    base: &Base,
    changes: &mut Changes,
) -> io::Result<Option<String>> {
    let why = |error: OpenError| {
        if let OpenError::Damaged { why, .. } = error {
            return why;
        }
        error.to_string()
    };
    let path = dir.join(LOG_DIR);
    let log = match ReadOnlyLog::open_after(&path, identity, base.position.applied) {
        Ok(log) => log,
        Err(error) => return Ok(Some(why(error))),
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
        changes.enter(id);
        next = id.index + 1;
    }
    Ok(log.check_complete().err().map(why))
}
