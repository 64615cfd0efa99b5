//! The scheduled snapshots on this node's disks, and the seal keys that each needs.
//!
//! In: the schedules, and the directories that this node has written to. Out: one result for each
//! file.
//!
//! Invariants
//! - A directory is on record before a snapshot is written there, so its files count after the
//!   schedule is changed or deleted.
//! - A directory that is missing or was replaced is unknown, not empty. The exception is
//!   [`REPLACED`], unless it is a link or a mount point.
//! - The needs are read from the file itself, once for each version of it.
//! - At most one thread reads, however often it is asked and however long a disk hangs.

pub(super) mod buckets;
pub(super) mod list;

use std::{
    collections::{BTreeSet, HashMap},
    fs::File,
    io,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    sync::{Arc, PoisonError},
    time::{Duration, Instant},
};

use serde::{Deserialize, Serialize};
use strongroom_backup::snapshot::{archive, needs::Collector};
use strongroom_base::errors::format_chain;
use strongroom_core::snapshot_auto::SnapshotSchedule;
use strongroom_seal::physical::PhysicalKeyName;
use tokio::sync::Mutex;

use self::buckets::RetainedInBuckets;
use super::names::listed;

/// In the data directory.
const LOCATIONS: &str = "snapshot-locations.json";
/// The folder in the data directory for snapshots of data that DR replication replaced. Operators
/// may delete it.
pub(crate) const REPLACED: &str = "replaced";
/// A file that could not be read is tried again after this time.
pub(crate) const RETRY: Duration = Duration::from_secs(30);

/// Where a schedule writes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct Location {
    path_prefix: String,
    file_prefix: String,
    /// Of the directory when this node wrote there. A mount point has another one while its volume
    /// is not mounted. `None`: it is not compared.
    inode: Option<u64>,
}

/// One snapshot file.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct RetainedSnapshot {
    pub(crate) path: String,
    pub(crate) keys: Vec<PhysicalKeyName>,
    /// Why `keys` is unknown.
    pub(crate) error: Option<String>,
}

/// See the module's description.
#[derive(Default)]
pub(crate) struct Retained {
    /// The applied index at the start of each snapshot that is being written.
    writing: std::sync::Mutex<Vec<u64>>,
    pub(crate) buckets: RetainedInBuckets,
    scanned: Arc<Mutex<HashMap<PathBuf, Scanned>>>,
}

struct Scanned {
    /// Inode, length and time of the last change.
    stamp: (u64, u64, i64, i64),
    at: Instant,
    keys: Result<Vec<PhysicalKeyName>, String>,
}

/// Exists while a scheduled snapshot is being written.
pub(crate) struct Writing<'r>(&'r Retained, u64);

impl Drop for Writing<'_> {
    fn drop(&mut self) {
        let mut writing = self.0.writing();
        if let Some(at) = writing.iter().position(|index| *index == self.1) {
            writing.swap_remove(at);
        }
    }
}

impl Retained {
    fn writing(&self) -> std::sync::MutexGuard<'_, Vec<u64>> {
        self.writing.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// To be called before the checkpoint is taken, and dropped after the file has its name.
    pub(crate) fn begin_writing(&self, applied: u64) -> Writing<'_> {
        self.writing().push(applied);
        Writing(self, applied)
    }

    /// Every snapshot that is being written holds at least this log index. To be read before
    /// [`Retained::list`].
    pub(crate) fn writing_since(&self) -> Option<u64> {
        self.writing().iter().copied().min()
    }

    /// All files of `schedules` and of earlier ones. After `deadline`, reading goes on for the next
    /// call.
    pub(crate) async fn list(
        &self,
        data_dir: &Path,
        schedules: &[SnapshotSchedule],
        deadline: Instant,
    ) -> Result<Vec<RetainedSnapshot>, String> {
        let data_dir = data_dir.to_owned();
        let current: Vec<_> = schedules
            .iter()
            .filter(|schedule| schedule.location.is_empty())
            .map(Location::of)
            .collect();
        let list = async {
            let mut scanned = Arc::clone(&self.scanned).lock_owned().await;
            let read = move || {
                let mut locations = load(&data_dir)?;
                locations.extend(current);
                scan(&data_dir, &locations, &mut scanned)
            };
            tokio::task::spawn_blocking(read).await
        };
        match tokio::time::timeout_at(deadline.into(), list).await {
            Ok(Ok(found)) => found.map_err(|error| error.to_string()),
            Ok(Err(error)) => Err(format_chain(&error)),
            Err(_elapsed) => Err("they are still being read; try again".to_owned()),
        }
    }
}

impl Location {
    fn of(schedule: &SnapshotSchedule) -> Self {
        Self {
            path_prefix: schedule.path_prefix.clone(),
            file_prefix: schedule.file_prefix.clone(),
            inode: None,
        }
    }

    fn files(&self, data_dir: &Path) -> io::Result<Vec<PathBuf>> {
        let dir = Path::new(&self.path_prefix);
        let is_own = self.inode.is_none() && dir == data_dir.join(REPLACED);
        if is_own && is_absent(dir) {
            return Ok(Vec::new());
        }
        let inode = dir.metadata().ok().map(|meta| meta.ino());
        if self.inode.is_some() && self.inode != inode {
            return Err(io::Error::other(format!(
                "{} is missing, or is not the directory that they were written to; mount its volume, or if those snapshots are gone, \
                 remove its entries from {LOCATIONS} in the node's data directory",
                self.path_prefix
            )));
        }
        listed(dir, &self.file_prefix).map_err(|error| about(&self.path_prefix, &error))
    }
}

/// Records that this node writes the snapshots of `schedule`, and forgets locations that hold none
/// any more. Blocks.
pub(crate) fn remember(data_dir: &Path, schedule: &SnapshotSchedule) -> io::Result<()> {
    let dir = Path::new(&schedule.path_prefix);
    let inode = dir.metadata()?.ino();
    // This folder has another inode after it was deleted and created again.
    let is_own = dir == data_dir.join(REPLACED) && is_plain_directory(dir);
    let location = Location {
        inode: (!is_own).then_some(inode),
        ..Location::of(schedule)
    };
    list::update(data_dir, LOCATIONS, |locations: &mut BTreeSet<Location>| {
        if !locations.contains(&location) {
            locations.retain(|known| !known.files(data_dir).is_ok_and(|files| files.is_empty()));
            locations.insert(location);
        }
    })
}

fn load(data_dir: &Path) -> io::Result<BTreeSet<Location>> {
    list::load::<BTreeSet<Location>>(data_dir, LOCATIONS).map(BTreeSet::from_iter)
}

/// Whether it is known to be neither a symbolic link nor a mount point, so that its files cannot
/// outlive it.
fn is_plain_directory(dir: &Path) -> bool {
    use rustix::fs::{AtFlags, CWD, StatxAttributes, StatxFlags, statx};
    let mount = StatxAttributes::MOUNT_ROOT;
    let is_unmounted = statx(CWD, dir, AtFlags::empty(), StatxFlags::empty()).is_ok_and(|it| {
        it.stx_attributes_mask.contains(mount) && !it.stx_attributes.contains(mount)
    });
    is_unmounted && dir.symlink_metadata().is_ok_and(|meta| meta.is_dir())
}

fn is_absent(path: &Path) -> bool {
    let found = path.symlink_metadata();
    found.is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
}

fn about(path: &str, error: &dyn std::error::Error) -> io::Error {
    io::Error::other(format!("{path}: {error}"))
}

fn scan(
    data_dir: &Path,
    locations: &BTreeSet<Location>,
    scanned: &mut HashMap<PathBuf, Scanned>,
) -> io::Result<Vec<RetainedSnapshot>> {
    let mut paths = BTreeSet::new();
    for location in locations {
        paths.extend(location.files(data_dir)?);
    }
    let mut earlier = std::mem::take(scanned);
    let mut snapshots = Vec::new();
    for path in paths {
        let keys = match scan_file(&path, earlier.remove(&path)) {
            Ok(file) => scanned.entry(path.clone()).or_insert(file).keys.clone(),
            // Retention has just removed it.
            Err(_) if is_absent(&path) => continue,
            Err(error) => Err(error.to_string()),
        };
        snapshots.push(RetainedSnapshot {
            path: path.display().to_string(),
            error: keys.as_ref().err().cloned(),
            keys: keys.unwrap_or_default(),
        });
    }
    Ok(snapshots)
}

fn scan_file(path: &Path, earlier: Option<Scanned>) -> io::Result<Scanned> {
    let meta = path.metadata()?;
    if !meta.is_file() {
        return Err(io::Error::other("it is not a regular file"));
    }
    let stamp = (meta.ino(), meta.len(), meta.ctime(), meta.ctime_nsec());
    let is_valid = |known: &Scanned| {
        known.stamp == stamp && (known.keys.is_ok() || known.at.elapsed() < RETRY)
    };
    match earlier.filter(is_valid) {
        Some(known) => Ok(known),
        None => Ok(Scanned {
            stamp,
            keys: needed_keys(File::open(path)?),
            at: Instant::now(),
        }),
    }
}

/// Every key that takes part, also where one of several seals would be enough.
pub(crate) fn needed_keys(file: impl io::Read) -> Result<Vec<PhysicalKeyName>, String> {
    let mut collector = Collector::new();
    let whole = archive::read(file, |_, row| {
        collector.add(&row.key, &row.value);
        Ok(())
    });
    // A restore without `-force` opens the sealed checksums too.
    collector.add(&[], &whole.map_err(|error| format_chain(&error))?.sealed);
    let found = collector.finish()?;
    let wrappings = found.needs.wrappings().into_iter();
    let versions: BTreeSet<_> = wrappings.map(|wrapping| wrapping.version).collect();
    let each = versions.into_iter();
    Ok(each
        .flat_map(|version| found.config.keys_of_version(version))
        .collect())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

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
        remember(data_dir, &schedule).unwrap();
        fs::write(dir.join("a-1.snap"), "").unwrap();
    }

    #[test]
    fn only_the_folder_of_replaced_data_may_be_deleted() {
        let temporary = tempfile::tempdir().unwrap();
        let data = temporary.path();
        let count = || {
            let found = scan(data, &load(data).unwrap(), &mut HashMap::new());
            found.ok().map(|files| files.len())
        };
        // Unlike a deletion, this keeps the inode from being used again.
        let remove = |from: &str, to: &str| fs::rename(data.join(from), data.join(to)).unwrap();
        write_snapshot(data, REPLACED);
        assert_eq!(count(), Some(1));
        remove(REPLACED, "first");
        assert_eq!(count(), Some(0));
        write_snapshot(data, REPLACED);
        assert_eq!(count(), Some(1));

        remove(REPLACED, "second");
        std::os::unix::fs::symlink(data.join("unmounted"), data.join(REPLACED)).unwrap();
        assert_eq!(count(), None);
        fs::remove_file(data.join(REPLACED)).unwrap();

        write_snapshot(data, "scheduled");
        assert_eq!(count(), Some(1));
        remove("scheduled", "third");
        assert_eq!(count(), None);
    }

    #[test]
    fn deleting_a_link_does_not_release_the_files_behind_it() {
        let temporary = tempfile::tempdir().unwrap();
        let data = temporary.path();
        fs::create_dir(data.join("elsewhere")).unwrap();
        std::os::unix::fs::symlink(data.join("elsewhere"), data.join(REPLACED)).unwrap();
        write_snapshot(data, REPLACED);
        fs::remove_file(data.join(REPLACED)).unwrap();
        assert!(scan(data, &load(data).unwrap(), &mut HashMap::new()).is_err());
    }
}
