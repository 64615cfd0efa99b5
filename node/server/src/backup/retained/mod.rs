//! The scheduled snapshots in the locations that this node can read, and the seal keys that each
//! needs.
//!
//! In: the schedules, and this node's list of the locations that it has written to. Out: the seal
//! keys of each file, or why they are unknown.
//!
//! Invariants
//! - A bucket counts once an upload to it was started.
//! - At most one task reads directories, and one reads buckets, however many callers wait and
//!   however long a location hangs.
//!
//! A location *counts* if its files must be checked before a seal key may be destroyed.

pub(super) mod scan;

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    sync::Arc,
    time::Instant,
};

use strongroom_core::{
    core::Core, destination::Destination, snapshot_auto::SnapshotSchedule, snapshot_locations,
};
use strongroom_raft::LogIndex;
use tokio::sync::Mutex;
use tracing::Instrument as _;

use self::scan::{NeededSealKeysCache, SnapshotSource, await_scan_until};
pub(crate) use self::scan::{RetainedSnapshot, ScanError};
pub(crate) use super::locations::REPLACED;
use super::locations::{LocationKind, SnapshotDirectory};

/// The snapshots in this node's directories, and those that it is writing.
#[derive(Default)]
pub(crate) struct Retained {
    /// The applied index at the start of each snapshot that is being written.
    writing: parking_lot::Mutex<Vec<LogIndex>>,
    pub(crate) buckets: RetainedInBuckets,
    cache: Arc<Mutex<NeededSealKeysCache>>,
}

/// The snapshots in buckets.
#[derive(Default)]
pub(crate) struct RetainedInBuckets(Arc<Mutex<NeededSealKeysCache>>);

/// Exists while a scheduled snapshot, or the base of a backup chain, is being written.
pub(crate) struct WritingGuard<'r>(&'r Retained, LogIndex);

impl Drop for WritingGuard<'_> {
    fn drop(&mut self) {
        let mut writing = self.0.writing.lock();
        if let Some(at) = writing.iter().position(|index| *index == self.1) {
            writing.swap_remove(at);
        }
    }
}

impl Retained {
    /// Call this before the RocksDB checkpoint is taken, and drop the guard once the file is stored
    /// under its final name.
    pub(crate) fn begin_writing(&self, applied: LogIndex) -> WritingGuard<'_> {
        self.writing.lock().push(applied);
        WritingGuard(self, applied)
    }

    /// Every snapshot that is being written contains all changes through this log index. Call this
    /// before [`Retained::list`].
    pub(crate) fn writing_since(&self) -> Option<LogIndex> {
        self.writing.lock().iter().copied().min()
    }

    /// Lists the snapshots in the directories of `schedules` and of former schedules. Fails at
    /// `deadline`; the scan then continues in the background and fills the cache for the next call.
    pub(crate) async fn list(
        &self,
        data_dir: &Path,
        schedules: &[SnapshotSchedule],
        deadline: Instant,
    ) -> Result<Vec<RetainedSnapshot>, ScanError> {
        let data_dir = data_dir.to_owned();
        let local = schedules
            .iter()
            .filter(|schedule| schedule.location.is_empty());
        let current = local.map(SnapshotDirectory::of_schedule).collect();
        let scan = async {
            let mut cache = Arc::clone(&self.cache).lock_owned().await;
            let task = async move {
                let sources = move || directory_sources(&data_dir, current);
                cache
                    .scan(tokio::task::spawn_blocking(sources).await??)
                    .await
            };
            tokio::spawn(task.in_current_span()).await?
        };
        await_scan_until(deadline, Box::pin(scan)).await
    }
}

impl RetainedInBuckets {
    /// Lists the snapshots in all buckets. `deadline` works as in [`Retained::list`].
    pub(crate) async fn list(
        &self,
        core: &Core,
        data_dir: &Path,
        deadline: Instant,
    ) -> Result<Vec<RetainedSnapshot>, ScanError> {
        let scan = async {
            let sources = Box::pin(bucket_sources(core, data_dir)).await?;
            if sources.is_empty() {
                return Ok(Vec::new());
            }
            let mut cache = Arc::clone(&self.0).lock_owned().await;
            let task = async move { cache.scan(sources).await };
            tokio::spawn(task.in_current_span()).await?
        };
        await_scan_until(deadline, Box::pin(scan)).await
    }
}

/// The places to scan: `directories`, and those that this node has recorded writing to. Blocks.
fn directory_sources(
    data_dir: &Path,
    mut directories: BTreeSet<SnapshotDirectory>,
) -> Result<Vec<SnapshotSource>, ScanError> {
    directories.extend(SnapshotDirectory::load(data_dir)?);
    let mut sources = Vec::new();
    for directory in directories {
        if directory.counts(data_dir)? {
            sources.push(SnapshotSource {
                destination: Destination {
                    path_prefix: directory.path_prefix,
                    ..Destination::default()
                },
                file_prefix: directory.file_prefix,
                api_path: None,
            });
        }
    }
    Ok(sources)
}

async fn bucket_sources(core: &Core, data_dir: &Path) -> Result<Vec<SnapshotSource>, ScanError> {
    let written = LocationKind::SnapshotBucket.load(data_dir).await?;
    let mut sources = BTreeMap::new();
    for id in snapshot_locations::ids(core).await? {
        let is_used = Box::pin(snapshot_locations::is_used(core, &id)).await?
            || written.iter().any(|location| location.id == id);
        if is_used && let Some(location) = Box::pin(snapshot_locations::get(core, &id)).await? {
            let source = SnapshotSource {
                destination: location.destination,
                file_prefix: location.file_prefix,
                api_path: Some(LocationKind::SnapshotBucket.api_path(&id)),
            };
            sources.insert(id, source);
        }
    }
    for location in written {
        location
            .counts(core, sources.contains_key(&location.id))
            .await?;
    }
    Ok(sources.into_values().collect())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    /// The number of snapshots, or `None` if the scan fails.
    async fn count(data_dir: &Path) -> Option<usize> {
        let deadline = Instant::now() + std::time::Duration::from_secs(600);
        let found = Retained::default().list(data_dir, &[], deadline).await;
        found.ok().map(|files| files.len())
    }

    fn write_snapshot(data_dir: &Path, folder: &str) {
        let dir = data_dir.join(folder);
        fs::create_dir_all(&dir).unwrap();
        let schedule = SnapshotSchedule {
            path_prefix: dir.display().to_string(),
            file_prefix: "a".to_owned(),
            retain: 1,
            local_max_space: 0,
            interval: 0,
            location: String::new(),
            revision: None,
        };
        SnapshotDirectory::of_schedule(&schedule)
            .remember(data_dir)
            .unwrap();
        fs::write(dir.join("a-1.snap"), "").unwrap();
    }

    #[tokio::test]
    async fn only_the_folder_of_replaced_data_may_be_deleted() {
        let temporary = tempfile::tempdir().unwrap();
        let data = temporary.path();
        // Renames the folder: unlike a deletion, that keeps its inode from being reused.
        let remove = |from: &str, to: &str| fs::rename(data.join(from), data.join(to)).unwrap();
        write_snapshot(data, REPLACED);
        assert_eq!(count(data).await, Some(1));
        remove(REPLACED, "first");
        assert_eq!(count(data).await, Some(0));
        write_snapshot(data, REPLACED);
        assert_eq!(count(data).await, Some(1));

        remove(REPLACED, "second");
        std::os::unix::fs::symlink(data.join("unmounted"), data.join(REPLACED)).unwrap();
        assert_eq!(count(data).await, None);
        fs::remove_file(data.join(REPLACED)).unwrap();

        write_snapshot(data, "scheduled");
        assert_eq!(count(data).await, Some(1));
        remove("scheduled", "third");
        assert_eq!(count(data).await, None);
    }

    #[tokio::test]
    async fn the_scan_fails_if_the_folder_of_replaced_data_was_a_symlink_and_is_deleted() {
        let temporary = tempfile::tempdir().unwrap();
        let data = temporary.path();
        fs::create_dir(data.join("elsewhere")).unwrap();
        std::os::unix::fs::symlink(data.join("elsewhere"), data.join(REPLACED)).unwrap();
        write_snapshot(data, REPLACED);
        fs::remove_file(data.join(REPLACED)).unwrap();
        assert_eq!(count(data).await, None);
    }
}
