//! DR replication, continuous backup and loaded snapshots.
//!
//! `former_primary_unconfirmed`: the old primary has not confirmed that it stopped serving.
//! `synced_records`: the records received of a full copy. `config_applied`: the leader has tried
//! the current backup configuration.

use serde::Deserialize;

use super::nullable::null_as_default;

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct ReplicationStatus {
    pub(crate) mode: String,
    pub(crate) state: String,
    pub(crate) cluster_id: String,
    pub(crate) epoch: u64,
    /// The last log index.
    pub(crate) last_wal: u64,
    pub(crate) primary_cluster_addr: String,
    pub(crate) known_secondaries: Vec<String>,
    pub(crate) secondaries: Vec<ReplicationPeer>,
    pub(crate) secondary_id: String,
    pub(crate) known_primary_cluster_addrs: Vec<String>,
    pub(crate) primaries: Vec<ReplicationPeer>,
    pub(crate) promotable: bool,
    /// Whether this secondary has every write of its demoted primary.
    pub(crate) drained: bool,
    /// Whether another cluster has been promoted.
    pub(crate) superseded: bool,
    pub(crate) fenced: bool,
    pub(crate) former_primary_unconfirmed: bool,
    pub(crate) lag_ms: u64,
    pub(crate) synced_records: u64,
    pub(crate) last_error: String,
    pub(crate) last_verified: String,
    pub(crate) verification_error: String,
    pub(crate) operation_tokens: u64,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct ReplicationPeer {
    pub(crate) node_id: String,
    pub(crate) api_address: String,
    pub(crate) connection_status: String,
    pub(crate) last_heartbeat: String,
    /// The last log index that was replicated.
    pub(crate) last_remote_wal: u64,
    pub(crate) lag_ms: u64,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct EncryptedActivationToken<'a> {
    pub(crate) token: &'a str,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct ActivationPublicKey {
    pub(crate) secondary_public_key: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct ContinuousBackupStatus {
    pub(crate) config_applied: bool,
    pub(crate) age_seconds: Option<u64>,
    pub(crate) failing: bool,
    #[serde(deserialize_with = "null_as_default")]
    pub(crate) restorable_from: String,
    #[serde(deserialize_with = "null_as_default")]
    pub(crate) restorable_until: String,
    #[serde(deserialize_with = "null_as_default")]
    pub(crate) restorable_ranges: Vec<BackupTimeRange>,
    pub(crate) verification_errors: Vec<String>,
    #[serde(deserialize_with = "null_as_default")]
    pub(crate) last_write_time: String,
    pub(crate) last_error: String,
    pub(crate) consecutive_errors: usize,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct BackupTimeRange {
    pub(crate) timeline: String,
    #[serde(deserialize_with = "null_as_default")]
    pub(crate) from_time: String,
    #[serde(deserialize_with = "null_as_default")]
    pub(crate) until_time: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct LoadedSnapshotInfo {
    pub(crate) snapshot_time: String,
}
