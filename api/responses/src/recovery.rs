//! Continuous backup, snapshot schedules, loaded snapshots and the recovery of mounts.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The status of continuous backup.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default)]
pub struct BackupStatus {
    /// Whether the status describes the current configuration. False after a configuration change
    /// or a restore, until the leader has attempted a backup with it.
    pub config_applied: bool,
    /// The age of the oldest change that is not in the backup yet, rounded up to seconds; 0 if
    /// there is none. Null if it is unknown, as in a stale read on a follower.
    pub age_seconds: Option<u64>,
    /// Whether the last attempt failed, the current chain is damaged, the backup's latest timestamp
    /// is ahead of the leader's clock, or the leader cannot read the configuration.
    pub failing: bool,
    /// Whether the cluster is paused after a restore. It writes no backup until it is activated.
    pub paused: bool,
    /// The start of the newest gap-free restorable range of the current timeline, in RFC 3339
    /// format. Null if there is none.
    pub restorable_from: Option<String>,
    /// The end of the range that starts at `restorable_from`, in RFC 3339 format. Null if there is
    /// none.
    pub restorable_until: Option<String>,
    /// All ranges that can be restored, oldest first. A point between two ranges cannot be
    /// restored. Null until the leader has listed the destination.
    pub restorable_ranges: Option<Vec<RestorableRangeResponse>>,
    /// The current chain has been read back and is intact through this log index; 0 if not at all.
    pub verified_index: u64,
    /// One message for each chain in which the leader has found a damaged, missing or unreadable
    /// file.
    pub verification_errors: Vec<String>,
    /// The name of the current chain: a base snapshot and the change files that follow it.
    pub chain: String,
    /// The number of chains at the destination, as of the last retention run; 0 before the first.
    pub chains: u32,
    /// The ID of the cluster's history. It changes with each restore and quorum recovery.
    pub timeline: String,
    /// Whether chains from before a restore or quorum recovery are exempt from `retain`. Setting
    /// `delete_earlier_timelines` removes the exemption.
    pub keeps_earlier_timelines: bool,
    /// The log index of the current chain's base snapshot.
    pub base_index: u64,
    /// The time of the current chain's base snapshot, in RFC 3339 format.
    pub base_time: Option<String>,
    /// The backup has all changes through this log index.
    pub last_index: u64,
    /// When a file was last written, in RFC 3339 format.
    pub last_write_time: Option<String>,
    /// Why the last attempt failed. Empty if it succeeded.
    pub last_error: String,
    /// The number of attempts that have failed since one succeeded.
    pub consecutive_errors: u32,
    /// The node that made the last attempt.
    pub node: String,
}

/// A part of one timeline that can be restored. Bounds are inclusive.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default)]
pub struct RestorableRangeResponse {
    /// The ID of the timeline.
    pub timeline: String,
    /// The earliest log index that can be restored.
    pub from_index: u64,
    /// The time of the state at `from_index`, in RFC 3339 format.
    pub from_time: Option<String>,
    /// The latest log index that can be restored.
    pub until_index: u64,
    /// The time of the state at `until_index`, in RFC 3339 format.
    pub until_time: Option<String>,
    /// Whether the leader has read the range's files back, except those of the current chain after
    /// `verified_index`. If false, the bounds come from file names alone, and the range may shrink
    /// when its files are read.
    pub verified: bool,
}

/// `sys/storage/raft/snapshot-auto/config/{name}`. The endpoint adds the settings of a bucket.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SnapshotScheduleResponse {
    /// Seconds between two snapshots.
    pub interval: Option<u64>,
    /// The number of snapshots to retain.
    pub retain: u32,
    /// An absolute directory, or the prefix in the bucket exactly as it was configured.
    pub path_prefix: String,
    /// The prefix of the file names.
    pub file_prefix: String,
    /// The maximum total size of the schedule's snapshots, in bytes. 0 means no limit.
    pub local_max_space: u64,
    /// The ID of the bucket's location. Omitted for a directory.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub location: String,
    /// `local`, or the type of the bucket.
    pub storage_type: String,
    /// Always false. Present for compatibility with Vault.
    pub autoload_enabled: bool,
}

/// `sys/storage/raft/snapshot-auto/status/{name}`. Times are in RFC 3339 format.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SnapshotScheduleStatusResponse {
    /// Whether the last attempt succeeded, and the leader has just found its snapshot intact and
    /// under the current keys. Version 0.3.0 omits it.
    pub healthy: Option<bool>,
    /// Why a new snapshot, or the check of the last one, is awaited. Empty if none is.
    pub waits_for: String,
    /// Whether the cluster is paused after a restore.
    pub paused: bool,
    /// Whether snapshots from before a restore are exempt from `retain`.
    pub keeps_earlier_timelines: bool,
    /// The number of attempts that have failed since one succeeded.
    pub consecutive_errors: u32,
    /// The start of the last attempt.
    pub last_snapshot_start: Option<String>,
    /// The end of the last attempt.
    pub last_snapshot_end: Option<String>,
    /// Why the last attempt failed. Empty if it succeeded.
    pub last_snapshot_error: String,
    /// The URL of the last snapshot that was taken.
    pub last_snapshot_url: String,
    /// The node that made the last attempt.
    pub last_snapshot_node: String,
    /// When the next attempt is due.
    pub next_snapshot_start: Option<String>,
}

/// A loaded snapshot.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default)]
pub struct LoadedSnapshotResponse {
    /// The value for `read_snapshot_id` and `recover_snapshot_id`.
    pub snapshot_id: String,
    /// `ready`, or `loading` while a search continues.
    pub status: String,
    /// The ID of the cluster that has loaded the snapshot.
    pub cluster_id: String,
    /// When the snapshot was loaded, in RFC 3339 format.
    pub created_at: String,
    /// When the snapshot is unloaded automatically, in RFC 3339 format.
    pub expires_at: String,
    /// The log index of the snapshot's data.
    pub snapshot_index: u64,
    /// The time of the snapshot's data, in RFC 3339 format.
    pub snapshot_time: String,
}

/// How far the recovery of a mount is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
pub enum MountRecoveryStatus {
    /// The leader is looking for the mount in the backups.
    #[default]
    Searching,
    /// The leader is copying its values.
    Copying,
    /// The mount is enabled.
    Complete,
    /// The leader has changed or the cluster was restored, and the mount does not exist.
    Interrupted,
}

/// The recovery of a whole mount.
#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default)]
pub struct MountRecoveryResponse {
    /// The value for `resume`.
    pub recovery_id: String,
    /// `searching`, `copying`, `complete`, or `interrupted` by a change of leader or a restore. A
    /// recovery that has failed returns an error instead.
    pub status: MountRecoveryStatus,
    /// The full path of the new mount, once it is complete.
    pub path: String,
    /// The type of the new mount, once it is complete.
    pub r#type: String,
    /// The number of stored values that were copied so far.
    pub values: u64,
    /// The log index of the copied state.
    pub snapshot_index: u64,
    /// The time of the copied state, in RFC 3339 format. Empty until it is found, and after a change
    /// of leader.
    pub snapshot_time: String,
}
