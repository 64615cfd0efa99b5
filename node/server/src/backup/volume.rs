//! Keeps backups off the disk below a mount point whose file system is not mounted.
//!
//! The mount point is in the replicated state, so that a node that has never mounted it knows it
//! too. Invariant: on another node than the one that recorded it, a directory with earlier backups
//! is accepted, because that node may export its own disk to the others.

use std::{
    io,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    time::Instant,
};

use strongroom_backup::chain::store::{TIMEOUT, with_timeout};
use strongroom_core::{
    backup::BackupSeries,
    destination::{Destination, StorageType},
};

use super::{record, state::Snapshots};
use crate::keys::core_parameters::COMMIT_TIMEOUT;

/// A configured directory, and the mount point of its file system on one node.
#[derive(Clone, PartialEq, serde::Serialize, serde::Deserialize)]
pub(super) struct BackupVolume {
    raft_id: u64,
    directory: String,
    mount_point: String,
}

impl BackupVolume {
    /// Whether `present` is what this volume hides while it is mounted.
    fn is_mounted_over(&self, present: &Self) -> bool {
        self.directory == present.directory
            && self.mount_point != present.mount_point
            && Path::new(&self.mount_point).starts_with(&present.mount_point)
    }
}

/// Call this before a snapshot is written. `has_backups`: the directory has files of `series`.
pub(super) async fn require_mounted(
    snapshots: &Snapshots,
    series: BackupSeries<'_>,
    destination: &Destination,
    has_backups: bool,
) -> io::Result<()> {
    if destination.storage_type != StorageType::Local {
        return Ok(());
    }
    let checked = check_mounted(snapshots, series, &destination.path_prefix, has_backups);
    let Some(present) = with_timeout(TIMEOUT, Box::pin(checked)).await? else {
        return Ok(());
    };
    let (core, path) = (snapshots.core()?, series.volume_path());
    let deadline = Instant::now() + COMMIT_TIMEOUT;
    let updated = record::update(core.storage(), &path, deadline, |_| present.clone());
    Box::pin(updated).await.map_err(io::Error::other)
}

/// Like [`require_mounted`], but changes nothing. Returns the volume to record, if any.
pub(super) async fn check_mounted(
    snapshots: &Snapshots,
    series: BackupSeries<'_>,
    directory: &str,
    has_backups: bool,
) -> io::Result<Option<BackupVolume>> {
    let present = BackupVolume {
        raft_id: snapshots.cluster.raft_id.0,
        directory: directory.to_owned(),
        mount_point: mount_point(directory).await?.display().to_string(),
    };
    let (core, path) = (snapshots.core()?, series.volume_path());
    let recorded = record::load::<BackupVolume>(core.storage(), &path).await;
    if let Some(recorded) = recorded.map_err(io::Error::other)?
        && recorded.is_mounted_over(&present)
    {
        if has_backups && recorded.raft_id != present.raft_id {
            return Ok(None);
        }
        return Err(io::Error::other(format!(
            "the file system of the earlier backups is not mounted at {}; mount it, or write the \
             configuration again to use the disk below it",
            recorded.mount_point
        )));
    }
    Ok(Some(present))
}

/// Compares devices, because systemd's `ReadWritePaths` makes any directory a bind mount.
async fn mount_point(directory: &str) -> io::Result<PathBuf> {
    let mut path = tokio::fs::canonicalize(directory).await?;
    let device = tokio::fs::metadata(&path).await?.dev();
    while let Some(parent) = path.parent()
        && tokio::fs::metadata(parent).await?.dev() == device
    {
        path.pop();
    }
    Ok(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_file_system_further_up_shows_a_missing_mount() {
        let volume = |directory: &str, mount_point: &str| BackupVolume {
            raft_id: 1,
            directory: directory.to_owned(),
            mount_point: mount_point.to_owned(),
        };
        for (present, want) in [
            (volume("/a/b/c", "/"), true),
            (volume("/a/b/c", "/a"), true),
            (volume("/a/b/c", "/a/b"), false),
            (volume("/a/b/c", "/a/b/c"), false),
            (volume("/other", "/"), false),
        ] {
            assert_eq!(volume("/a/b/c", "/a/b").is_mounted_over(&present), want);
        }
    }
}
