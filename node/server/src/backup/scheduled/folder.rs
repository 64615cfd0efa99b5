//! One snapshot to a directory of this node.
//!
//! Invariant: a file gets its name only when it is complete and synced.

use std::{
    fs::{self, OpenOptions},
    io,
    os::unix::fs::{MetadataExt as _, OpenOptionsExt as _},
    path::Path,
};

use strongroom_core::snapshot_auto::SnapshotSchedule;
use tokio::runtime::Handle;

use crate::{
    backup::{
        locations::SnapshotDirectory,
        names::matching_files,
        save::{ScheduleStamp, Snapshot},
        spool::check_room,
        state::Snapshots,
    },
    process::files,
};

const PARTIAL_SUFFIX: &str = ".snap.part";

/// Saves a snapshot as `name` in the schedule's directory, where its files take `used` bytes.
pub(super) async fn save(
    snapshots: &Snapshots,
    schedule: &SnapshotSchedule,
    name: &str,
    stamp: Option<ScheduleStamp>,
    used: u64,
) -> io::Result<()> {
    let _writing = snapshots
        .retained
        .begin_writing(snapshots.cluster.raft.state().applied());
    let snapshot = Snapshot::take(snapshots).await;
    let snapshot = snapshot.map_err(io::Error::other)?.stamped(stamp);
    check_space(schedule.local_max_space, used, snapshot.meta().size)?;

    let (schedule, name, runtime) = (schedule.clone(), name.to_owned(), Handle::current());
    let storage = &snapshots.host.config.storage;
    let (data, reserve) = (storage.path.clone(), storage.disk_reserve_bytes);
    let span = tracing::Span::current();
    let written = tokio::task::spawn_blocking(move || {
        let _entered = span.enter();
        let dir = Path::new(&schedule.path_prefix);
        if fs::metadata(dir)?.dev() == fs::metadata(&data)?.dev() {
            let room = strongroom_raft::free_bytes_above_reserve(&data, reserve)?;
            check_room(room, snapshot.meta().size)?;
        }
        SnapshotDirectory::of_schedule(&schedule).remember(&data)?;
        remove_partial_files(dir, &schedule.file_prefix)?;
        let partial = dir.join(format!("{name}.part"));
        let written = write(&snapshot, &partial, &runtime)
            .and_then(|()| fs::rename(&partial, dir.join(name)));
        if written.is_err() {
            // If it stays, the next attempt removes it.
            let _ = fs::remove_file(&partial);
        }
        written.and_then(|()| files::sync_dir(dir))
    });
    written.await?
}

fn write(snapshot: &Snapshot, path: &Path, runtime: &Handle) -> io::Result<()> {
    let file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)?;
    snapshot.write_file(file, runtime)?.sync_all()
}

/// Removes what interrupted attempts have left.
fn remove_partial_files(dir: &Path, prefix: &str) -> io::Result<()> {
    for path in matching_files(dir, prefix, PARTIAL_SUFFIX)? {
        if let Err(error) = fs::remove_file(&path) {
            tracing::warn!(%error, path = %path.display(), "an incomplete snapshot could not be deleted");
        }
    }
    Ok(())
}

fn check_space(limit: u64, used: u64, size: u64) -> io::Result<()> {
    if limit > 0 && used.saturating_add(size) > limit {
        return Err(io::Error::other(format!(
            "the snapshot needs about {size} bytes and {used} are already used, including any snapshots that are kept from before a restore (see delete_earlier_timelines); local_max_space allows {limit}"
        )));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn space_is_counted() {
        for (limit, size, fits) in [(0, 1000, true), (100, 40, true), (100, 41, false)] {
            assert_eq!(check_space(limit, 60, size).is_ok(), fits, "{limit} {size}");
        }
    }

    #[test]
    fn a_snapshot_leaves_the_reserve_alone() {
        assert!(check_room(10, 10).is_ok());
        let refused = check_room(9, 10).unwrap_err();
        assert!(refused.to_string().contains("disk_reserve"), "{refused}");
    }
}
