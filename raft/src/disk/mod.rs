//! Everything a node stores on disk for Raft. Log and state are opened together, checked against
//! each other, and closed together.
//!
//! Invariants
//! - One writer at a time: a lock file is held as long as the stores are open. Only read-only users
//!   share it.
//! - The state is never ahead of the durable log, and agrees with it on the last applied entry. The
//!   exception is a snapshot whose installation a crash has interrupted, which is completed when
//!   the stores are opened. Anything else means that data was lost or swapped, and is refused with
//!   advice on how to rejoin.

pub mod format0;
pub(crate) mod identity;
pub(crate) mod keys;
pub(crate) mod level;
pub(crate) mod log;
mod manifest;
pub(crate) mod offline;
pub(crate) mod rocks;
mod salvage;
pub(crate) mod state;
#[cfg(test)]
mod tests;
mod throttle;

use std::{
    fs::{File, TryLockError},
    io,
    path::Path,
    sync::Arc,
};

use crate::{
    disk::{
        identity::RaftIdentity,
        keys::{LOCK_FILE, LOG_DIR, STATE_DIR},
        log::{LogStore, ReadOnlyLog},
        rocks::cf,
        state::RaftState,
    },
    process::runtime::spawn_blocking,
    types::{RaftEntry, command::Command, error::OpenError},
};

/// The open log and state of one node.
pub struct Stores {
    pub(crate) identity: RaftIdentity,
    pub(crate) log: LogStore,
    pub(crate) state: Arc<RaftState>,
    pub(crate) lock: DirLock,
}

impl std::fmt::Debug for Stores {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Stores(node {})", self.identity.raft_id)
    }
}

/// Held while the stores are open; released when dropped.
#[derive(Debug)]
pub(crate) struct DirLock(#[expect(dead_code, reason = "held for its lock")] Option<File>);

impl DirLock {
    fn acquire_exclusive(dir: &Path) -> Result<Self, OpenError> {
        let path = dir.join(LOCK_FILE);
        let io_error = |source| OpenError::io(&path, source);
        let file = File::create(&path).map_err(io_error)?;
        let locked = file.try_lock();
        Self::from_lock_result(dir, file, locked)
    }

    /// Locks for readers, without changing anything. A node creates the file before it opens
    /// anything, but a copy of the directory may lack it.
    fn acquire_shared(dir: &Path) -> Result<Self, OpenError> {
        let path = dir.join(LOCK_FILE);
        match File::open(&path) {
            Ok(file) => {
                let locked = file.try_lock_shared();
                Self::from_lock_result(dir, file, locked)
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Self(None)),
            Err(source) => Err(OpenError::Read { path, source }),
        }
    }

    fn from_lock_result(
        dir: &Path,
        file: File,
        locked: Result<(), TryLockError>,
    ) -> Result<Self, OpenError> {
        match locked {
            Ok(()) => Ok(Self(Some(file))),
            Err(TryLockError::WouldBlock) => Err(OpenError::Locked {
                path: dir.to_owned(),
            }),
            Err(TryLockError::Error(source)) => Err(OpenError::io(dir.join(LOCK_FILE), source)),
        }
    }
}

impl Stores {
    /// Opens or creates the stores of `identity` in data directory `dir`. Blocks: normally for
    /// milliseconds, longer when the log is replayed after a crash.
    ///
    /// # Errors
    /// `Locked` while another process has them open; `Foreign` or `UnknownFormat` when they belong
    /// to another node or version; `Damaged` when stored data has been lost.
    pub fn open(dir: &Path, identity: &RaftIdentity) -> Result<Self, OpenError> {
        // The log is created before state and snapshots. If they exist without it, it was lost and
        // must not be recreated.
        let current = dir.join(STATE_DIR).join(keys::CURRENT_FILE);
        let has_state = current.exists() || dir.join(keys::SNAPSHOT_DIR).exists();
        if has_state && !log::existence::has_segments(&dir.join(LOG_DIR)) {
            return Self::reopen(dir, identity);
        }
        Self::open_with(dir, identity, LogStore::open)
    }

    /// Like [`Stores::open`], for a node that has been a member. Its log is never recreated,
    /// because the other nodes rely on the votes and acknowledged entries in it.
    ///
    /// # Errors
    /// As [`Stores::open`]; also `Damaged` when the log or its vote is gone.
    pub fn reopen(dir: &Path, identity: &RaftIdentity) -> Result<Self, OpenError> {
        let log_dir = dir.join(LOG_DIR);
        if matches!(log_dir.try_exists(), Ok(false)) {
            return Err(log::existence::missing_log_error(&log_dir));
        }
        Self::open_with(dir, identity, LogStore::reopen)
    }

    /// Like [`Stores::open`], with another way to open the log.
    pub(crate) fn open_with(
        dir: &Path,
        identity: &RaftIdentity,
        open_log: impl FnOnce(&Path, &RaftIdentity) -> Result<LogStore, OpenError>,
    ) -> Result<Self, OpenError> {
        Self::open_log_and_state(dir, identity, open_log, RaftState::open)
    }

    fn open_log_and_state(
        dir: &Path,
        identity: &RaftIdentity,
        open_log: impl FnOnce(&Path, &RaftIdentity) -> Result<LogStore, OpenError>,
        open_state: impl FnOnce(&Path, &RaftIdentity) -> Result<RaftState, OpenError>,
    ) -> Result<Self, OpenError> {
        let io_error = |path: &Path| {
            let path = path.to_owned();
            move |source| OpenError::Read { path, source }
        };
        format0::reject_if_format0(dir)?;

        let log_dir = dir.join(LOG_DIR);
        std::fs::create_dir_all(&log_dir).map_err(io_error(&log_dir))?;
        let lock = DirLock::acquire_exclusive(dir)?;
        // The log's directory entry must also survive a power failure.
        File::open(dir)
            .and_then(|dir| dir.sync_all())
            .map_err(io_error(dir))?;

        let log = open_log(&log_dir, identity)?;
        let state = match open_state(dir, identity) {
            Ok(state) => Arc::new(state),
            Err(error) => {
                log.close();
                return Err(error);
            }
        };

        let stores = Self {
            identity: identity.clone(),
            log,
            state,
            lock,
        };
        if let Err(error) = stores
            .finish_snapshot_install()
            .and_then(|()| stores.check_log_matches_state())
        {
            stores.close_blocking();
            return Err(error);
        }
        Ok(stores)
    }

    /// Completes a snapshot installation that a crash has interrupted: the snapshot becomes the
    /// state, and a log that ends before it is purged up to it.
    fn finish_snapshot_install(&self) -> Result<(), OpenError> {
        let io_error = |source| OpenError::io(self.log.path(), source);
        self.state.finish_snapshot_install().map_err(io_error)?;

        let applied = self.state.position().borrow().applied;
        let installed = self.state.installed_log_id().map_err(io_error)?;
        match applied {
            // Only if nothing was applied after the installation. Otherwise the log was already
            // purged before the later entries were appended, and must still hold them.
            Some(applied) if Some(applied) == installed => {
                if self
                    .log
                    .last_log_id()
                    .is_none_or(|last| last.index < applied.index)
                {
                    self.log.purge(applied).map_err(io_error)?;
                }
                Ok(())
            }
            Some(_) | None => Ok(()),
        }
    }

    fn check_log_matches_state(&self) -> Result<(), OpenError> {
        let damaged = |reason: String| OpenError::damaged(self.log.path(), reason);

        let applied = self.state.position().borrow().applied;
        if let Some(purged) = self.log.last_purged()
            && applied.is_none_or(|applied| applied.index < purged.index)
        {
            return Err(damaged(format!(
                "the log begins after entry {} but the state ends at entry {}",
                purged.index,
                applied.map_or(0, |id| id.index)
            )));
        }

        let Some(applied) = applied else {
            return Ok(());
        };
        let last = self.log.last_log_id().map_or(0, |id| id.index);
        if self.log.last_log_id().is_none() || last < applied.index {
            return Err(damaged(format!(
                "the log ends at entry {last} but entry {} was applied",
                applied.index
            )));
        }

        let logged = self
            .log
            .log_id_at(applied.index)
            .map_err(|error| damaged(error.to_string()))?;
        if logged.is_some_and(|logged| logged != applied) {
            return Err(damaged(format!(
                "entry {} of the log is not the one that was applied",
                applied.index
            )));
        }
        Ok(())
    }

    /// The state, for local reads.
    #[must_use]
    pub fn state(&self) -> Arc<RaftState> {
        Arc::clone(&self.state)
    }

    /// Closes log and state and releases the lock, without ever starting Raft on them.
    pub async fn close(self) {
        let closing = spawn_blocking(move || self.close_blocking()).await;
        if let Err(error) = closing {
            tracing::error!(%error, "closing the stores failed");
        }
    }

    /// Closes the state first: it may be behind the log, but must never be ahead of it.
    pub(crate) fn close_blocking(self) {
        self.state.close();
        self.log.close();
    }
}

/// The stores of a stopped node, for inspection: nothing is changed, replayed or decrypted.
pub struct ReadOnlyStores {
    log: ReadOnlyLog,
    state: rocksdb::DB,
    _lock: DirLock,
}

impl std::fmt::Debug for ReadOnlyStores {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("ReadOnlyStores")
    }
}

/// One log entry, for inspection.
#[derive(Clone, Debug)]
pub struct LogRow {
    /// Log index.
    pub index: u64,
    /// Term of the leader that proposed it.
    pub term: u64,
    /// The entry's payload.
    pub content: LogContent,
}

/// The payload of a log entry.
#[derive(Clone, Debug)]
pub enum LogContent {
    /// An entry without a payload, such as a new leader's first.
    Blank,
    /// A command: opaque keys and values.
    Command(Command),
    /// A membership as human-readable text: the voters (one set, or two during a change) and all
    /// nodes.
    Membership(String),
}

/// One key of the state, for inspection.
#[derive(Clone)]
pub struct StateRow {
    /// Column family: `kv` for replicated keys, `meta` for this crate's bookkeeping.
    pub family: &'static str,
    /// The key as stored.
    pub key: Vec<u8>,
    /// Log index of the last write; 0 in family `meta`.
    pub mod_index: u64,
    /// The value as stored, without the index.
    pub value: Vec<u8>,
}

impl std::fmt::Debug for StateRow {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "StateRow({}, {}B)", self.family, self.value.len())
    }
}

impl Stores {
    /// Opens the stores of a stopped node for inspection.
    ///
    /// # Errors
    /// `Locked` while a node runs on them; otherwise as [`Stores::open`].
    pub fn open_read_only(dir: &Path) -> Result<ReadOnlyStores, OpenError> {
        format0::reject_if_format0(dir)?;
        let log_dir = dir.join(LOG_DIR);
        if !log_dir.is_dir() {
            return Err(OpenError::io(
                log_dir,
                io::Error::new(io::ErrorKind::NotFound, "this is not a data directory"),
            ));
        }
        let lock = DirLock::acquire_shared(dir)?;
        let state_dir = dir.join(STATE_DIR);
        let number = state::current_generation(&state_dir)?.unwrap_or(keys::FIRST_GENERATION);
        let generation = state::generation_dir(&state_dir, number);
        Ok(ReadOnlyStores {
            log: ReadOnlyLog::open(&log_dir)?,
            state: rocks::open_read_only(&generation)?,
            _lock: lock,
        })
    }
}

impl ReadOnlyStores {
    /// Every log entry, in order.
    ///
    /// # Errors
    /// When the log cannot be read. A damaged entry is reported as an error item.
    pub fn log(&self) -> io::Result<impl Iterator<Item = io::Result<LogRow>> + '_> {
        Ok(self.log.entries().map(|entry| to_log_row(entry?)))
    }

    /// Every key of the state as of its last flush: after a crash the newest entries are in the log
    /// only.
    ///
    /// # Errors
    /// When the state cannot be read. A damaged key-value pair is reported as an error item.
    pub fn state(&self) -> io::Result<impl Iterator<Item = io::Result<StateRow>> + '_> {
        let live = state::live_family(&self.state)?;
        let read_family = |family: &'static str, reported_family: &'static str| -> io::Result<_> {
            let family_handle = cf(&self.state, family)?;
            let items = self
                .state
                .iterator_cf(family_handle, rocksdb::IteratorMode::Start);
            Ok(items.map(move |item| {
                let (key, value) = item.map_err(io::Error::other)?;
                let (mod_index, value) = if reported_family == keys::CF_META {
                    (0, &value[..])
                } else {
                    state::split_value(&value)?
                };
                Ok(StateRow {
                    family: reported_family,
                    key: key.into_vec(),
                    mod_index,
                    value: value.to_vec(),
                })
            }))
        };

        let kv = read_family(live, keys::CF_KV)?;
        Ok(kv.chain(read_family(keys::CF_META, keys::CF_META)?))
    }
}

fn to_log_row(entry: RaftEntry) -> io::Result<LogRow> {
    let content = match &entry.payload {
        openraft::EntryPayload::Blank => LogContent::Blank,
        openraft::EntryPayload::Normal(encoded) => {
            LogContent::Command(Command::decode(encoded).map_err(io::Error::other)?)
        }
        openraft::EntryPayload::Membership(membership) => {
            let nodes: Vec<String> = membership
                .nodes()
                .map(|(id, info)| format!("{id}={} ({})", info.name, info.cluster_addr))
                .collect();
            LogContent::Membership(format!(
                "voters {:?}, nodes {}",
                membership.get_joint_config(),
                nodes.join(", ")
            ))
        }
    };
    Ok(LogRow {
        index: entry.log_id.index,
        term: entry.log_id.leader_id.term,
        content,
    })
}
