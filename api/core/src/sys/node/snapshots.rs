//! The node's interface for snapshots and backup, used by the handlers in `operations/`.

use async_trait::async_trait;
use strongroom_responses::keys::{DiscardedBackups, PhysicalKey};

use crate::ports::{
    BackupStates, BodyStream, OpenedSnapshot, SnapshotError,
    restore::{RestoreOptions, RestoreOutcome, RestoreRequest, SnapshotReport},
};

/// The health of continuous backup, which only the leader knows. It is not stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Health {
    /// The age of the oldest change that is not in the backup yet: 0 if there is none, and `None`
    /// if it is unknown.
    pub age_ms: Option<u64>,
    /// The last attempt failed, or the configuration cannot be read.
    pub is_failing: bool,
}

/// What the leader has found at the destination of continuous backup. It is not stored.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BackupInventory {
    /// The revision of the configuration that it describes.
    pub revision: String,
    /// What can be restored, oldest first.
    pub ranges: Vec<RestorableRange>,
    /// One message for each chain that has a damaged, missing or unreadable file.
    pub verification_errors: Vec<String>,
    /// The current chain has been read back and is intact through this log index. 0 if not at all.
    pub verified_index: u64,
}

/// A part of one timeline that a continuous backup holds without a gap. Bounds are inclusive, and
/// times are milliseconds since the Unix epoch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RestorableRange {
    /// The timeline, in hexadecimal.
    pub timeline: String,
    /// The earliest log index that can be restored.
    pub from_index: u64,
    /// The time of `from_index`.
    pub from_ms: u64,
    /// The latest log index that can be restored.
    pub until_index: u64,
    /// The time of `until_index`.
    pub until_ms: u64,
    /// Its files have been read back, except those written since the last verification.
    pub is_verified: bool,
}

/// What the leader has found out about the last snapshot of a schedule. It is not stored.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ScheduleHealth {
    /// The snapshot exists, is intact, and has the current keys.
    Healthy,
    /// A snapshot or its check has not finished. Holds what is awaited.
    Pending(String),
    /// The snapshot is missing, is damaged or has lost its key, so the leader saves another.
    Lost(String),
    /// The snapshot could not be checked, for this reason.
    Unreadable(String),
}

/// Snapshots, restores, and the status of continuous backup.
#[async_trait]
pub trait NodeSnapshots: Send + Sync {
    /// The health of the continuous backup; `None` unless this node is the leader. Cheap.
    fn backup_health(&self) -> Option<Health> {
        None
    }
    /// What the destination of continuous backup holds; `None` unless this node is the leader and
    /// has listed it. Cheap.
    fn backup_inventory(&self) -> Option<BackupInventory> {
        None
    }
    /// The names of the members that report that they do not see a file that this node creates in
    /// the directory.
    async fn members_without_directory(&self, _directory: &str) -> Vec<String> {
        Vec::new()
    }
    /// The ID of the timeline that this node's data belongs to, in hexadecimal, as continuous
    /// backup records it. Cheap.
    fn timeline(&self) -> Option<String> {
        None
    }
    /// The current timeline in the form that snapshot schedules record: see
    /// [`SnapshotScheduleStatus::timeline`](crate::snapshot_auto::SnapshotScheduleStatus::timeline).
    /// Cheap.
    fn schedule_timeline(&self) -> Option<String> {
        None
    }
    /// The state as a snapshot file. The caller has made sure that this node's state is recent
    /// enough.
    async fn snapshot(&self) -> Result<BodyStream, SnapshotError>;
    /// Verifies a snapshot file and, depending on `options`, replaces all data with it (only on the
    /// leader) or creates a cluster from it (only on a node that belongs to none).
    async fn restore_with(
        &self,
        file: BodyStream,
        options: RestoreOptions,
    ) -> Result<SnapshotReport, SnapshotError>;
    /// Like [`NodeSnapshots::restore_with`], but can restore into the paused state, and reports
    /// what the restore undoes. The default does neither.
    async fn execute_restore(
        &self,
        file: BodyStream,
        request: RestoreRequest,
    ) -> Result<RestoreOutcome, SnapshotError> {
        if request.paused {
            let reason = "this node cannot restore into the paused state; nothing was changed";
            return Err(SnapshotError::BadSnapshot(reason.to_owned()));
        }
        Ok(RestoreOutcome {
            report: self.restore_with(file, request.options).await?,
            ..RestoreOutcome::default()
        })
    }
    /// Like [`NodeSnapshots::execute_restore`], but keeps the present state of the mounts and
    /// settings that `keep` names. The default can keep nothing.
    async fn restore_keeping(
        &self,
        file: BodyStream,
        request: RestoreRequest,
        keep: Vec<String>,
    ) -> Result<RestoreOutcome, SnapshotError> {
        if !keep.is_empty() {
            let reason = "this node cannot keep anything in a restore; nothing was changed";
            return Err(SnapshotError::BadSnapshot(reason.to_owned()));
        }
        self.execute_restore(file, request).await
    }
    /// Authenticates a snapshot file or a backup chain, and opens it for reading. Changes no data.
    async fn open_snapshot(&self, _file: BodyStream) -> Result<OpenedSnapshot, SnapshotError> {
        let reason = "this server cannot load snapshots";
        Err(SnapshotError::BadSnapshot(reason.to_owned()))
    }
    /// The states of an uploaded backup chain or, without one, of the cluster's continuous backup
    /// and scheduled snapshots up to `until_ms`. Changes no data.
    async fn backup_states(
        &self,
        _chain: Option<BodyStream>,
        _until_ms: Option<u64>,
    ) -> Result<Box<dyn BackupStates>, SnapshotError> {
        let reason = "this server cannot search backups";
        Err(SnapshotError::BadSnapshot(reason.to_owned()))
    }
    /// Checks the last snapshot of a schedule, which has this URL. Only on the leader.
    async fn schedule_health(&self, _name: &str, _url: &str) -> ScheduleHealth {
        ScheduleHealth::Pending("this server cannot check snapshots".to_owned())
    }
    /// Deletes the chains and scheduled snapshots that need one of the retired `keys`, provided
    /// that newer ones exist. Only on the leader.
    async fn discard_backups(
        &self,
        _keys: &[PhysicalKey],
    ) -> Result<DiscardedBackups, SnapshotError> {
        let reason = "this server cannot delete backups";
        Err(SnapshotError::BadSnapshot(reason.to_owned()))
    }
    /// Whether this node belongs to no cluster yet, so that it can create one from a snapshot.
    fn is_empty(&self) -> bool;
}
