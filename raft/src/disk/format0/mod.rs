//! Reads data directories of format 0, the earlier disk format whose log is a RocksDB database.
//! Only the offline conversion reads them; a node refuses them. `disk/offline.rs` reuses the
//! in-memory log replay and the search for snapshots.
//!
//! In: the directories of stopped nodes of one cluster. Out: the opaque key-value pairs that the
//! cluster would serve after its next election.
//!
//! Invariants
//! - Nothing in a directory is created, changed or removed.
//! - The newest log of a quorum holds every committed entry (Ongaro's dissertation §3.6.1), so that
//!   log is replayed to its end.

mod database;
mod directory;
mod log;
mod replay;

use std::{
    collections::BTreeSet,
    io,
    path::{Path, PathBuf},
};

use self::directory::Format0Directory;
pub(super) use self::{directory::newest_snapshot, replay::ReplayedChanges};
#[doc(hidden)]
#[allow(deprecated)]
pub use crate::compat::format0::*;
use crate::{
    disk::{identity::RaftIdentity, keys::LOG_DIR},
    types::error::OpenError,
};

/// Why directories of format 0 cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum Format0DirectoryError {
    /// No directory was named.
    #[error("no data directory was given")]
    NoDirectory,
    /// The directory has a later format, or is no data directory.
    #[error("`{}` is not a data directory of format 0", .0.display())]
    OtherFormat(PathBuf),
    /// A server holds the directory's lock.
    #[error("`{}` is in use by a running node; stop it first", .0.display())]
    Locked(PathBuf),
    /// Two directories have different cluster ids.
    #[error("`{}` and `{}` belong to different clusters", .0.display(), .1.display())]
    DifferentClusters(PathBuf, PathBuf),
    /// The directory is damaged, holds an unknown record, or the disk failed.
    #[error("`{}` is damaged or cannot be read", .0.display())]
    Unreadable(PathBuf, #[source] io::Error),
}

/// Rejects a data directory of format 0. Changes nothing on disk.
///
/// # Errors
/// `Format0`, whose text names the command that converts it.
pub fn reject_if_format0(dir: &Path) -> Result<(), OpenError> {
    if is_format0(dir) {
        return Err(OpenError::Format0 {
            path: dir.to_owned(),
        });
    }
    Ok(())
}

/// Formats 0 and 1 have the same format numbers on disk, so format 0 is recognized by RocksDB's
/// files in the log directory.
fn is_format0(dir: &Path) -> bool {
    dir.join(LOG_DIR).join("CURRENT").exists()
}

/// The data of a stopped cluster. Holds the locks of its directories.
pub struct Format0Cluster {
    newest: Format0Directory,
    others: Vec<Format0Directory>,
    replayed: ReplayedChanges,
}

impl Format0Cluster {
    /// Opens and checks all `dirs`, and replays the newest log among them in memory. Blocks.
    ///
    /// # Errors
    /// See [`Format0DirectoryError`].
    pub fn open(dirs: &[PathBuf]) -> Result<Self, Format0DirectoryError> {
        let (first, rest) = dirs
            .split_first()
            .ok_or(Format0DirectoryError::NoDirectory)?;

        let mut newest = Format0Directory::open(first)?;
        let mut others = Vec::new();
        for dir in rest {
            let mut other = Format0Directory::open(dir)?;
            if other.identity.cluster_id != newest.identity.cluster_id {
                return Err(Format0DirectoryError::DifferentClusters(
                    newest.path,
                    other.path,
                ));
            }
            if other.last_log_id() > newest.last_log_id() {
                std::mem::swap(&mut newest, &mut other);
            }
            others.push(other);
        }

        let replayed = replay::replay(&newest)
            .map_err(|source| Format0DirectoryError::Unreadable(newest.path.clone(), source))?;
        Ok(Self {
            newest,
            others,
            replayed,
        })
    }

    /// The directory with the newest log, and its identity.
    #[must_use]
    pub fn source(&self) -> (&Path, &RaftIdentity) {
        (&self.newest.path, &self.newest.identity)
    }

    /// Number of puts ever applied, which measures how often the barrier key was used to encrypt.
    #[must_use]
    pub fn puts(&self) -> u64 {
        self.replayed.put_count
    }

    /// Names of all members, voters and learners.
    #[must_use]
    pub fn members(&self) -> Vec<String> {
        let nodes = self.newest.membership().nodes();
        nodes.map(|(_, info)| info.name.clone()).collect()
    }

    /// Returns `None` if the opened directories form a quorum. Otherwise acknowledged writes may be
    /// missing, and this returns the names of the voters whose directories were not opened.
    #[must_use]
    pub fn missing_voters(&self) -> Option<Vec<String>> {
        let directories = self.others.iter().chain([&self.newest]);
        let present: BTreeSet<u64> = directories.map(|dir| dir.identity.raft_id).collect();
        let membership = self.newest.membership();
        let has_majority =
            |voters: &BTreeSet<u64>| 2 * voters.intersection(&present).count() > voters.len();
        let configs = membership.get_joint_config();
        if !configs.is_empty() && configs.iter().all(has_majority) {
            return None;
        }
        let missing = membership.voter_ids().filter(|id| !present.contains(id));
        let nodes = missing.filter_map(|id| membership.get_node(&id));
        Some(nodes.map(|info| info.name.clone()).collect())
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
        self.replayed.for_each_pair(&self.newest.state, visit)
    }
}

impl std::fmt::Debug for Format0Cluster {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "format0::Cluster({})", self.newest.path.display())
    }
}
