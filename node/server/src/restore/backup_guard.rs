//! Keeps a restore from replacing data that the continuous backup has not stored.
//!
//! A *flush* asks the backup to store all changes so far.

use strongroom_core::{
    backup, core::Core, destination::StorageType, ports::SnapshotError, restore_plan,
};

use crate::{
    backup::continuous::{self, state::ContinuousBackup},
    cluster::snapshot_error::bad_snapshot,
};

/// How many flushes a restore awaits before staging, from a backup that is behind but not failing,
/// as it is while it uploads its first base snapshot.
pub(super) const FLUSHES_BEFORE_STAGING: usize = 3;
/// The same limit before the commit. It is higher, because the backup must now read past the staged
/// snapshot in the log. Otherwise a large snapshot would be rejected at every attempt.
pub(super) const FLUSHES_BEFORE_COMMIT: usize = 30;

pub(super) const LOST_CHANGES_WARNING: &str =
    "the continuous backup lacks the latest changes, so they are permanently lost";

/// Waits up to `flushes` times for the backup to catch up. If it does not, rejects the restore.
pub(super) async fn require_backed_up(
    backup: &ContinuousBackup,
    flushes: usize,
) -> Result<(), SnapshotError> {
    if is_backed_up(backup, flushes).await {
        return Ok(());
    }
    Err(lost_changes_error())
}

fn lost_changes_error() -> SnapshotError {
    bad_snapshot(
        "the continuous backup lacks the latest changes, which the restore would destroy; nothing \
         was changed. Check sys/storage/raft/backup/status, or save a snapshot and use -force",
    )
}

/// Like [`require_backed_up`], for a forced restore. It waits once, and only warns.
pub(super) async fn warn_of_lost_changes(backup: &ContinuousBackup) -> Option<String> {
    (!is_backed_up(backup, 1).await).then(|| LOST_CHANGES_WARNING.to_owned())
}

/// Stores the changes since a successful flush, while writes are paused. If that fails, rejects
/// the restore or, with `force`, returns a warning.
pub(super) async fn store_last_changes(
    backup: &ContinuousBackup,
    core: &Core,
    force: bool,
) -> Result<Option<String>, SnapshotError> {
    if !expects_backup(core).await || continuous::flush_again(backup, 1).await {
        Ok(None)
    } else if force {
        Ok(Some(LOST_CHANGES_WARNING.to_owned()))
    } else {
        Err(lost_changes_error())
    }
}

/// Like [`require_backed_up`], for a verification. It only warns, because the snapshot is intact.
pub(super) async fn warn_unless_backed_up(backup: &ContinuousBackup) -> Option<String> {
    let warning = "the continuous backup lacks the latest changes; until it has them, a restore \
                   needs -force, and destroys them";
    (!is_backed_up(backup, 1).await).then(|| warning.to_owned())
}

/// Whether the backup has all changes so far. Also `true` if the cluster is not backed up.
async fn is_backed_up(backup: &ContinuousBackup, attempts: usize) -> bool {
    let Some(core) = backup.serving.core() else {
        return false;
    };
    !Box::pin(expects_backup(&core)).await || Box::pin(continuous::flush(backup, attempts)).await
}

/// Where the backup has the current data, in the form that `-from` takes.
pub(super) async fn location(core: &Core) -> Option<String> {
    let config = backup::config(core).await.ok().flatten();
    let to = config?.destination;
    let location = match to.storage_type {
        StorageType::Local => to.path_prefix,
        StorageType::Azure => format!("azure://{}/{}", to.bucket, to.path_prefix),
        StorageType::S3 | StorageType::Gcs => to.url(""),
    };
    expects_backup(core).await.then_some(location)
}

/// A paused cluster writes no backup, and neither does one that was restored with the configuration
/// of another cluster. A configuration that cannot be read counts as this cluster's.
async fn expects_backup(core: &Core) -> bool {
    if matches!(restore_plan::is_paused(core).await, Ok(true)) {
        return false;
    }
    match backup::config(core).await {
        Ok(config) => config.is_some_and(|config| config.cluster_id == core.cluster().id),
        Err(_) => true,
    }
}
