//! The record of where this node has written snapshots and backups. It is on the node's disk, which
//! a restore does not replace.
//!
//! The record has three files, in the formats that version 0.2.0 reads.
//!
//! Invariants
//! - A location is recorded before a file is written there, so its files are still checked for the
//!   seal keys that they need after its schedule or configuration is changed or deleted.
//! - Until an operator deletes it, a location that is no longer in the state, or a directory that
//!   is missing or was replaced, causes an error instead of being treated as empty. Only the folder
//!   [`REPLACED`] may be missing, unless it is a symbolic link or a mount point.
//!
//! A location *counts* if its files must be checked before a seal key may be destroyed.

mod file;

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    os::unix::fs::MetadataExt as _,
    path::Path,
};

use serde::{Deserialize, Serialize};
use strongroom_base::clock;
use strongroom_core::{
    backup,
    core::Core,
    destination::{Destination, StorageType},
    snapshot_auto::SnapshotSchedule,
    snapshot_locations,
    storage::StorageError,
};

use super::names::matching_files;

/// The folder in the data directory for snapshots of data that DR replication replaced. Operators
/// may delete it.
pub(crate) const REPLACED: &str = "replaced";

/// A set of [`SnapshotDirectory`].
const SNAPSHOT_DIRECTORIES: &str = "snapshot-locations.json";
/// Holds [`BucketEntries`].
const SNAPSHOT_BUCKETS: &str = "snapshot-buckets.json";
/// Holds [`BackupEntries`].
const BACKUP_DESTINATIONS: &str = "backup-locations.json";

/// By location ID: [`WrittenLocation::url`] and [`WrittenLocation::written_at`].
type BucketEntries = BTreeMap<String, (String, u64)>;
/// By location ID: the URL, [`WrittenLocation::inode`] and the time, once for each inode.
type BackupEntries = BTreeMap<String, Vec<(String, Option<u64>, u64)>>;

/// Why it is unknown which files a location holds.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LocationError {
    #[error(
        "a restore removed the location of those in {url}; configure it again, or if those files \
         are gone, delete {path}"
    )]
    RemovedByRestore { url: String, path: String },
    #[error(
        "{directory} is missing, or is not the directory that they were written to; mount its \
         volume, or if those files are gone, {remedy}"
    )]
    ReplacedDirectory { directory: String, remedy: String },
    #[error(transparent)]
    Record(#[from] io::Error),
    #[error(transparent)]
    Storage(#[from] StorageError),
}

/// The two kinds of location that are also stored in the replicated state, by what is written
/// there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LocationKind {
    SnapshotBucket,
    Backup,
}

impl LocationKind {
    /// The API path at which an operator deletes the location `id`.
    pub(super) fn api_path(self, id: &str) -> String {
        match self {
            Self::SnapshotBucket => format!("sys/storage/raft/snapshot-auto/location/{id}"),
            Self::Backup => format!("sys/storage/raft/backup/location/{id}"),
        }
    }

    /// Records that this node starts to write to the location `id`.
    pub(super) async fn remember(
        self,
        data_dir: &Path,
        id: String,
        destination: &Destination,
    ) -> io::Result<()> {
        let mut inode = None;
        if destination.storage_type == StorageType::Local {
            inode = Some(tokio::fs::metadata(&destination.path_prefix).await?.ino());
        }

        let data_dir = data_dir.to_owned();
        let url = destination.url("");
        let now = clock::now_ms() / 1000;
        let write = move || match self {
            Self::SnapshotBucket => {
                file::update(&data_dir, SNAPSHOT_BUCKETS, |all: &mut BucketEntries| {
                    all.insert(id, (url, now));
                })
            }
            Self::Backup => {
                file::update(&data_dir, BACKUP_DESTINATIONS, |all: &mut BackupEntries| {
                    let entries = all.entry(id).or_default();
                    entries.retain(|(_, recorded, _)| *recorded != inode);
                    entries.push((url, inode, now));
                })
            }
        };

        let span = tracing::Span::current();
        tokio::task::spawn_blocking(move || span.in_scope(write)).await?
    }

    /// The locations that this node has written to.
    pub(super) async fn load(self, data_dir: &Path) -> io::Result<Vec<WrittenLocation>> {
        let data_dir = data_dir.to_owned();
        let read = move || match self {
            Self::SnapshotBucket => {
                let all = file::load::<BucketEntries>(&data_dir, SNAPSHOT_BUCKETS)?.into_iter();
                Ok(all
                    .map(|(id, (url, at))| (id, vec![(url, None, at)]))
                    .collect())
            }
            Self::Backup => file::load::<BackupEntries>(&data_dir, BACKUP_DESTINATIONS),
        };
        let mut locations = Vec::new();
        for (id, entries) in tokio::task::spawn_blocking(read).await?? {
            locations.extend(
                entries
                    .into_iter()
                    .map(|(url, inode, written_at)| WrittenLocation {
                        kind: self,
                        id: id.clone(),
                        url,
                        inode,
                        written_at,
                    }),
            );
        }
        Ok(locations)
    }
}

/// A location of the replicated state that this node has written to.
pub(super) struct WrittenLocation {
    kind: LocationKind,
    pub(super) id: String,
    url: String,
    /// For a directory, its inode when this node wrote there.
    inode: Option<u64>,
    /// When this node last began to write there, in seconds since the Unix epoch.
    written_at: u64,
}

impl WrittenLocation {
    /// Whether the location still counts. Fails if it is missing from the replicated state although
    /// no operator has deleted it.
    pub(super) async fn counts(
        &self,
        core: &Core,
        is_in_state: bool,
    ) -> Result<bool, LocationError> {
        let deleted_at = match self.kind {
            LocationKind::SnapshotBucket => {
                Box::pin(snapshot_locations::deleted_at(core, &self.id)).await?
            }
            LocationKind::Backup => Box::pin(backup::deleted_at(core, &self.id)).await?,
        };
        let is_deleted = deleted_at.is_some_and(|at| at >= self.written_at);
        if !is_deleted && !is_in_state {
            return Err(LocationError::RemovedByRestore {
                url: self.url.clone(),
                path: self.kind.api_path(&self.id),
            });
        }
        Ok(!is_deleted)
    }

    /// Fails if it is a directory, and not the one that this node wrote to. Blocks.
    pub(super) fn check_directory(&self) -> Result<(), LocationError> {
        let directory = self.url.strip_prefix("file://").unwrap_or(&self.url);
        let path = self.kind.api_path(&self.id);
        let remedy = format!(
            "delete {path} or remove it from {BACKUP_DESTINATIONS} in the node's data directory"
        );
        check_inode(directory, self.inode, remedy)
    }
}

/// A directory on this node to which a snapshot schedule writes. Such a location is not stored in
/// the replicated state.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct SnapshotDirectory {
    pub(crate) path_prefix: String,
    pub(crate) file_prefix: String,
    /// The directory's inode when this node wrote there. `None`: it is not compared.
    inode: Option<u64>,
}

impl SnapshotDirectory {
    pub(super) fn of_schedule(schedule: &SnapshotSchedule) -> Self {
        Self {
            path_prefix: schedule.directory().to_owned(),
            file_prefix: schedule.file_prefix.clone(),
            inode: None,
        }
    }

    /// Records that this node writes to this directory, and removes the entries of directories that
    /// hold no snapshot any more. Blocks.
    pub(super) fn remember(mut self, data_dir: &Path) -> io::Result<()> {
        let dir = Path::new(&self.path_prefix);
        let inode = dir.metadata()?.ino();
        // This folder has another inode after it was deleted and created again.
        let is_deletable = dir == data_dir.join(REPLACED) && is_plain_directory(dir);
        self.inode = (!is_deletable).then_some(inode);
        file::update(
            data_dir,
            SNAPSHOT_DIRECTORIES,
            |all: &mut BTreeSet<Self>| {
                if !all.contains(&self) {
                    all.retain(|recorded| !recorded.is_known_to_be_empty(data_dir));
                    all.insert(self);
                }
            },
        )
    }

    /// The directories that this node has written to. Blocks.
    pub(super) fn load(data_dir: &Path) -> io::Result<Vec<Self>> {
        file::load::<BTreeSet<Self>>(data_dir, SNAPSHOT_DIRECTORIES)
    }

    /// Those that schedules have written to, which excludes [`REPLACED`].
    pub(crate) async fn of_past_schedules(data_dir: &Path) -> io::Result<Vec<Self>> {
        let (replaced, data_dir) = (data_dir.join(REPLACED), data_dir.to_owned());
        let mut directories = tokio::task::spawn_blocking(move || Self::load(&data_dir)).await??;
        directories.retain(|directory| Path::new(&directory.path_prefix) != replaced);
        Ok(directories)
    }

    /// Whether it may hold files. Fails if it is not the directory that this node wrote to. Blocks.
    pub(super) fn counts(&self, data_dir: &Path) -> Result<bool, LocationError> {
        let dir = Path::new(&self.path_prefix);
        if self.inode.is_none() && dir == data_dir.join(REPLACED) {
            let found = dir.symlink_metadata();
            return Ok(!found.is_err_and(|error| error.kind() == io::ErrorKind::NotFound));
        }
        let remedy =
            format!("remove its entries from {SNAPSHOT_DIRECTORIES} in the node's data directory");
        check_inode(&self.path_prefix, self.inode, remedy).map(|()| true)
    }

    fn is_known_to_be_empty(&self, data_dir: &Path) -> bool {
        let files = || matching_files(Path::new(&self.path_prefix), &self.file_prefix);
        self.counts(data_dir)
            .is_ok_and(|counts| !counts || files().is_ok_and(|files| files.is_empty()))
    }
}

/// Fails if `directory` no longer has `inode`, as when a mount point's volume is not mounted.
fn check_inode(directory: &str, inode: Option<u64>, remedy: String) -> Result<(), LocationError> {
    if inode.is_none_or(|inode| {
        Path::new(directory)
            .metadata()
            .is_ok_and(|meta| meta.ino() == inode)
    }) {
        return Ok(());
    }
    Err(LocationError::ReplacedDirectory {
        directory: directory.to_owned(),
        remedy,
    })
}

/// Whether `dir` is known to be neither a symbolic link nor a mount point, so that deleting it
/// deletes its files.
fn is_plain_directory(dir: &Path) -> bool {
    use rustix::fs::{AtFlags, CWD, StatxAttributes, StatxFlags, statx};
    let mount = StatxAttributes::MOUNT_ROOT;
    let is_not_mount_point =
        statx(CWD, dir, AtFlags::empty(), StatxFlags::empty()).is_ok_and(|it| {
            it.stx_attributes_mask.contains(mount) && !it.stx_attributes.contains(mount)
        });
    is_not_mount_point && dir.symlink_metadata().is_ok_and(|meta| meta.is_dir())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[tokio::test]
    async fn a_replaced_directory_is_detected_and_its_entry_is_kept() {
        let data = tempfile::tempdir().unwrap();
        let dir = data.path().join("volume");
        let destination = Destination {
            path_prefix: dir.display().to_string(),
            ..Destination::default()
        };
        let remember = || LocationKind::Backup.remember(data.path(), "id".to_owned(), &destination);
        fs::create_dir(&dir).unwrap();
        remember().await.unwrap();
        fs::rename(&dir, data.path().join("away")).unwrap();
        fs::create_dir(&dir).unwrap();
        for _ in 0..2 {
            remember().await.unwrap();
        }
        let written = LocationKind::Backup.load(data.path()).await.unwrap();
        let intact = written
            .iter()
            .map(|location| location.check_directory().is_ok());
        assert_eq!(intact.collect::<Vec<_>>(), [false, true]);
    }

    #[tokio::test]
    async fn the_files_of_version_0_2_0_are_read() {
        let data = tempfile::tempdir().unwrap();
        for (name, json) in [
            ("snapshot-buckets.json", r#"{"a": ["s3://b/", 7]}"#),
            ("backup-locations.json", r#"{"a": [["s3://b/", null, 7]]}"#),
            (
                "snapshot-locations.json",
                r#"[{"path_prefix": "/d", "file_prefix": "f", "inode": 3}]"#,
            ),
        ] {
            fs::write(data.path().join(name), json).unwrap();
        }
        for kind in [LocationKind::SnapshotBucket, LocationKind::Backup] {
            let location = kind.load(data.path()).await.unwrap().remove(0);
            assert_eq!(
                (&*location.id, &*location.url, location.written_at),
                ("a", "s3://b/", 7)
            );
        }
        assert_eq!(
            SnapshotDirectory::load(data.path()).unwrap()[0].inode,
            Some(3)
        );
    }
}
