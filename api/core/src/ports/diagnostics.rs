//! What a node reports about its own health.

use schemars::JsonSchema;
use serde::Serialize;

/// The health report of a node. Counts and latencies cover the last minute.
#[derive(Clone, Debug, Default, Serialize, JsonSchema)]
pub struct NodeVitals {
    /// The `node_id` of the node.
    pub name: String,
    /// The Strongroom version of the node.
    pub version: String,
    /// When the node started, in RFC 3339 format.
    pub started: String,
    /// Whether the node is unsealed.
    pub unsealed: bool,
    /// Whether the node is the leader.
    pub leads: bool,
    /// The highest Raft log index that the node has applied.
    pub applied_index: u64,
    /// The memory used by the server process, in bytes.
    pub memory_bytes: u64,
    /// The number of client requests served in the last minute.
    pub requests: u64,
    /// The number of client requests in the last minute that returned a 5xx status.
    pub errors: u64,
    /// The health of the node's seal.
    pub hsm: HsmVitals,
    /// The health of the node's data disk.
    pub disk: DiskVitals,
}

/// The health of the node's seal.
#[derive(Clone, Debug, Default, Serialize, JsonSchema)]
pub struct HsmVitals {
    /// Whether the node could auto-unseal after a restart.
    pub available: bool,
    /// A human-readable description of the seal's state, including the cause of a failure.
    pub state: String,
    /// With multiple seals, the names of those that failed the last check.
    pub seals_away: Vec<String>,
    /// The number of HSM calls in the last minute.
    pub calls: u64,
    /// The number of HSM calls in the last minute that failed.
    pub failed: u64,
    /// The median latency of HSM calls in the last minute, in milliseconds.
    pub call_ms: Option<f64>,
    /// The 99th percentile latency of HSM calls in the last minute, in milliseconds.
    pub slow_call_ms: Option<f64>,
}

/// The health of the node's data disk.
#[derive(Clone, Debug, Default, Serialize, JsonSchema)]
pub struct DiskVitals {
    /// The free disk space, in bytes.
    pub free_bytes: u64,
    /// The total disk space, in bytes.
    pub size_bytes: u64,
    /// The median time to sync a write to disk in the last minute, in milliseconds.
    pub sync_ms: Option<f64>,
    /// The 99th percentile time to sync a write to disk in the last minute, in milliseconds.
    pub slow_sync_ms: Option<f64>,
}

/// The response format of `sys/metrics`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MetricsFormat {
    /// The JSON format of go-metrics.
    Json,
    /// The Prometheus text format, version 0.0.4.
    Prometheus,
}

/// The format of the lines that `sys/monitor` streams.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MonitorFormat {
    /// Text, as Vault's logger writes it.
    Standard,
    /// One JSON object per line, with Vault's field names.
    Json,
}
