//! The finished snapshots on this disk: the newest is kept.
//!
//! In: finished directories. Out: a counted reference to the newest. A directory is removed when it
//! is no longer the newest *and* no task is sending it or hard-linking its files.
//!
//! Invariants
//! - A directory with a final name is complete: it was synced under another name before it was
//!   renamed.
//! - A directory that a crash left unfinished has another name, and is removed at start-up.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
};

use parking_lot::Mutex;

use super::{RaftSnapshotMeta, meta, remove_dir, spawn_cleanup, sync_dir};
use crate::{
    disk::identity::RaftIdentity,
    process::fail,
    types::{
        LogId,
        damage::{Damage, DamageKind},
    },
};

/// Snapshots retained in addition to those in use. Each may pin a whole state's worth of files that
/// the live state has replaced.
const RETAINED_SNAPSHOTS: usize = 1;

/// One finished snapshot. Its directory exists as long as this value does, except after
/// [`LocalSnapshots::clear`].
#[derive(Debug)]
pub(crate) struct LocalSnapshot {
    pub(crate) meta: RaftSnapshotMeta,
    pub(crate) path: PathBuf,
    size_bytes: u64,
    /// Set when a newer snapshot replaces it. The directory is then removed when the last reference
    /// is dropped.
    outdated: AtomicBool,
    /// The reason why it is damaged. A damaged snapshot must not be sent.
    damage: OnceLock<String>,
}

impl LocalSnapshot {
    fn new(meta: RaftSnapshotMeta, path: PathBuf) -> Self {
        Self {
            meta,
            // Only informational, so an error is ignored.
            size_bytes: size_of_dir(&path).unwrap_or(0),
            path,
            outdated: AtomicBool::new(false),
            damage: OnceLock::new(),
        }
    }

    /// Log index that it covers; 0 for an empty state.
    pub(crate) fn index(&self) -> u64 {
        self.meta.last_log_id.map_or(0, |id| id.index)
    }

    /// Marks the snapshot as damaged. The first reason is kept.
    pub(crate) fn mark_damaged(&self, reason: String) {
        self.damage.get_or_init(|| reason);
    }

    pub(crate) fn damage(&self) -> Option<Damage> {
        let reason = self.damage.get()?;
        Some(Damage::new(DamageKind::Snapshot, reason))
    }

    /// Bytes of its files.
    pub(crate) fn size_bytes(&self) -> u64 {
        self.size_bytes
    }
}

fn size_of_dir(path: &Path) -> io::Result<u64> {
    let mut bytes = 0;
    for entry in fs::read_dir(path)? {
        bytes += entry?.metadata()?.len();
    }
    Ok(bytes)
}

impl Drop for LocalSnapshot {
    fn drop(&mut self) {
        if !self.outdated.load(Ordering::SeqCst) {
            return;
        }
        let path = std::mem::take(&mut self.path);
        // Removing the last link of large files takes a while, and the last user may be an async
        // task.
        spawn_cleanup(move || remove_dir(&path));
    }
}

/// The finished snapshots of a node.
#[derive(Debug)]
pub(crate) struct LocalSnapshots {
    root: PathBuf,
    cluster_id: [u8; 16],
    /// By index, the newest last.
    retained: Mutex<Vec<Arc<LocalSnapshot>>>,
}

impl LocalSnapshots {
    /// Finds the snapshots in `root`, and removes those that are unfinished, have unreadable
    /// metadata or are outdated. Their data is not verified.
    pub(crate) fn open(root: PathBuf, identity: &RaftIdentity) -> io::Result<Self> {
        let snapshots = Self {
            root,
            cluster_id: identity.cluster_id,
            retained: Mutex::default(),
        };
        let entries = match fs::read_dir(&snapshots.root) {
            Ok(entries) => entries,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(snapshots),
            Err(error) => return Err(error),
        };
        for entry in entries {
            let path = entry?.path();
            match snapshots.read_meta(&path) {
                Ok(meta) => snapshots.register(meta, path),
                Err(error) => {
                    tracing::info!(
                        path = %path.display(),
                        %error,
                        "removing an unfinished snapshot"
                    );
                    remove_dir(&path)?;
                }
            }
        }
        Ok(snapshots)
    }

    fn read_meta(&self, path: &Path) -> io::Result<RaftSnapshotMeta> {
        let meta = meta::read(path, &self.cluster_id)?;
        if path.file_name().and_then(|name| name.to_str()) != Some(&snapshot_dir_name(&meta)) {
            return Err(io::Error::other(
                "the snapshot's name does not match its content",
            ));
        }
        Ok(meta)
    }

    pub(crate) fn newest(&self) -> Option<Arc<LocalSnapshot>> {
        self.retained.lock().last().cloned()
    }

    pub(crate) fn all(&self) -> Vec<Arc<LocalSnapshot>> {
        self.retained.lock().clone()
    }

    /// Removes all snapshots. Call it only while none is in use.
    pub(crate) fn clear(&self) -> io::Result<()> {
        let retained = std::mem::take(&mut *self.retained.lock());
        retained
            .iter()
            .try_for_each(|retained| remove_dir(&retained.path))
    }

    /// Returns an unused path for preparing a snapshot. The next start removes anything left there.
    pub(crate) fn temp_dir(&self, name: &str) -> io::Result<PathBuf> {
        fs::create_dir_all(&self.root)?;
        let path = self.root.join(name);
        remove_dir(&path)?;
        Ok(path)
    }

    /// Registers the finished directory `from`, whose content is synced, and renames it to its
    /// final name. If a snapshot of the same entry exists, `from` is removed instead.
    pub(crate) fn rename_and_register(
        &self,
        from: &Path,
        meta: &RaftSnapshotMeta,
    ) -> io::Result<Arc<LocalSnapshot>> {
        if let Some(existing) = self.find(meta.last_log_id) {
            remove_dir(from)?;
            return Ok(existing);
        }

        fs::create_dir_all(&self.root)?;
        meta::write(from, meta, &self.cluster_id)?;
        sync_dir(from)?;

        let path = self.root.join(snapshot_dir_name(meta));
        // A directory with this name is not registered and so not in use: it is left from an
        // unfinished removal.
        remove_dir(&path)?;
        fail::point("snapshot-before-rename");
        fs::rename(from, &path)?;
        sync_dir(&self.root)?;
        fail::point("snapshot-renamed");

        self.register(meta.clone(), path);
        self.find(meta.last_log_id)
            .ok_or_else(|| io::Error::other("a newer snapshot was created concurrently"))
    }

    pub(crate) fn find(&self, id: Option<LogId>) -> Option<Arc<LocalSnapshot>> {
        let retained = self.retained.lock();
        retained
            .iter()
            .find(|retained| retained.meta.last_log_id == id)
            .cloned()
    }

    fn register(&self, meta: RaftSnapshotMeta, path: PathBuf) {
        let mut retained = self.retained.lock();
        retained.push(Arc::new(LocalSnapshot::new(meta, path)));
        retained.sort_by_key(|retained| retained.meta.last_log_id);
        while retained.len() > RETAINED_SNAPSHOTS {
            retained.remove(0).outdated.store(true, Ordering::SeqCst);
        }
    }
}

/// Returns `<index>-<term>-<node>`.
fn snapshot_dir_name(meta: &RaftSnapshotMeta) -> String {
    let (index, term, node) = meta.last_log_id.map_or((0, 0, 0), |id| {
        (id.index, id.leader_id.term, id.leader_id.node_id)
    });
    format!("{index}-{term}-{node}")
}
