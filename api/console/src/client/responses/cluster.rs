//! The status of nodes, of Raft and of an upgrade, and the cluster's audit devices, leases and
//! quotas.

use std::collections::BTreeMap;

use serde::Deserialize;

use super::nullable::null_as_default;

/// The body of `sys/leader`.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct LeaderStatus {
    pub(crate) leader_address: String,
}

/// `sys/nodes`.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct NodesHealth {
    pub(crate) nodes: BTreeMap<String, NodeVitals>,
}

/// A node's own health report. That of an unreachable node has only `error`. Counts and latencies
/// cover the last minute.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct NodeVitals {
    pub(crate) error: Option<String>,
    pub(crate) name: Option<String>,
    pub(crate) version: Option<String>,
    /// The start time of the process.
    pub(crate) started: String,
    pub(crate) unsealed: bool,
    #[serde(rename = "leads")]
    pub(crate) is_leader: bool,
    pub(crate) memory_bytes: Option<u64>,
    pub(crate) requests: Option<u64>,
    pub(crate) errors: u64,
    pub(crate) storage_damage: Option<String>,
    pub(crate) hsm: HsmVitals,
    pub(crate) disk: DiskVitals,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct HsmVitals {
    pub(crate) available: bool,
    pub(crate) state: String,
    /// With several seals, the names of those that are unavailable.
    #[serde(rename = "seals_away")]
    pub(crate) unavailable_seals: Vec<String>,
    pub(crate) calls: u64,
    pub(crate) failed: u64,
    /// The median latency.
    pub(crate) call_ms: Option<f64>,
    /// The 99th percentile.
    pub(crate) slow_call_ms: Option<f64>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct DiskVitals {
    pub(crate) free_bytes: u64,
    pub(crate) size_bytes: u64,
    /// The median latency.
    pub(crate) sync_ms: Option<f64>,
    /// The 99th percentile.
    pub(crate) slow_sync_ms: Option<f64>,
}

/// `sys/storage/raft/autopilot/state`.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct AutopilotState {
    pub(crate) failure_tolerance: Option<u64>,
    pub(crate) servers: BTreeMap<String, AutopilotServer>,
    pub(crate) upgrade_info: AutopilotUpgrade,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct AutopilotServer {
    pub(crate) healthy: bool,
    pub(crate) status: String,
    pub(crate) last_contact: String,
    pub(crate) last_term: Option<u64>,
    pub(crate) last_index: Option<u64>,
    pub(crate) version: Option<String>,
    pub(crate) upgrade_version: String,
    pub(crate) redundancy_zone: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct AutopilotUpgrade {
    pub(crate) status: String,
    pub(crate) target_version: String,
}

/// `sys/storage/raft/feature-level`.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct FeatureLevelStatus {
    pub(crate) active: u32,
    /// The highest level that every node supports.
    #[serde(rename = "possible")]
    pub(crate) highest_supported: u32,
    pub(crate) can_finalize: bool,
    pub(crate) members: Vec<MemberFeatureLevels>,
}

/// The feature levels that one node supports; 0 if it is unreachable.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct MemberFeatureLevels {
    pub(crate) node_id: String,
    pub(crate) version: String,
    pub(crate) reachable: bool,
    #[serde(deserialize_with = "null_as_default")]
    pub(crate) min_level: u32,
    #[serde(deserialize_with = "null_as_default")]
    pub(crate) max_level: u32,
}

/// An entry of `sys/audit`.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct AuditDevice {
    pub(crate) r#type: String,
    pub(crate) options: BTreeMap<String, String>,
}

/// `sys/leases/lookup`.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct LeaseLookup {
    #[serde(deserialize_with = "null_as_default")]
    pub(crate) issue_time: String,
    #[serde(deserialize_with = "null_as_default")]
    pub(crate) expire_time: String,
    pub(crate) renewable: bool,
}

/// `sys/leases?type=irrevocable`.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct IrrevocableLeases {
    pub(crate) lease_count: usize,
    pub(crate) leases: Vec<IrrevocableLease>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct IrrevocableLease {
    pub(crate) lease_id: String,
    pub(crate) error: String,
}

/// `sys/quotas/rate-limit/{name}`, or `sys/quotas/lease-count/{name}`, which alone has
/// `max_leases`.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Quota {
    pub(crate) path: String,
    pub(crate) max_leases: Option<u64>,
    pub(crate) rate: f64,
    pub(crate) interval: Option<u64>,
}

/// `sys/storage/raft/snapshot-auto/config/{name}`.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct SnapshotSchedule {
    pub(crate) interval: Option<u64>,
}

/// `sys/storage/raft/snapshot-auto/status/{name}`.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct SnapshotScheduleStatus {
    pub(crate) consecutive_errors: usize,
    #[serde(deserialize_with = "null_as_default")]
    pub(crate) last_snapshot_end: String,
    pub(crate) last_snapshot_error: String,
    pub(crate) last_snapshot_url: String,
}
