//! The node's interface for snapshots and backup, used by the handlers in `sys/cluster/`.

use async_trait::async_trait;

use crate::ports::{
    BodyStream, OpenedSnapshot, SnapshotError,
    restore::{RestoreOptions, SnapshotReport},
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

/// Snapshots, restores, and the status of continuous backup.
#[async_trait]
pub trait NodeSnapshots: Send + Sync {
    /// The health of the continuous backup; `None` unless this node is the leader. Cheap.
    fn backup_health(&self) -> Option<Health> {
        None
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
    /// Authenticates a snapshot file or a backup chain, and opens it for reading. Changes no data.
    async fn open_snapshot(&self, _file: BodyStream) -> Result<OpenedSnapshot, SnapshotError> {
        let reason = "this server cannot load snapshots";
        Err(SnapshotError::BadSnapshot(reason.to_owned()))
    }
    /// Whether this node belongs to no cluster yet, so that it can create one from a snapshot.
    fn is_empty(&self) -> bool;
}
