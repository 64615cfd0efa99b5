//! What a node reports about its own health.

use schemars::JsonSchema;
use serde::Serialize;

/// How a node is, as it says itself. What is a time is of the last minute: the median, and what one in a hundred was slower than.
#[derive(Clone, Debug, Default, Serialize, JsonSchema)]
pub struct Vitals {
    /// Its `node_id`.
    pub name: String,
    /// The program's.
    pub version: String,
    /// RFC 3339 time.
    pub started: String,
    /// Whether it serves.
    pub unsealed: bool,
    /// Whether it leads.
    pub leads: bool,
    /// Log index up to which it has applied.
    pub applied_index: u64,
    /// What its process takes.
    pub memory_bytes: u64,
    /// Requests of clients that it has answered in the last minute.
    pub requests: u64,
    /// Those of them with a status from 500 on.
    pub errors: u64,
    /// What protects its keys.
    pub hsm: HsmVitals,
    /// Where its data are.
    pub disk: DiskVitals,
}

/// What a node says of its HSM.
#[derive(Clone, Debug, Default, Serialize, JsonSchema)]
pub struct HsmVitals {
    /// Whether the node could unseal itself now.
    pub available: bool,
    /// The same in words, and why not.
    pub state: String,
    /// Names of those of several seals that did not answer at the last trial.
    pub seals_away: Vec<String>,
    /// Calls in the last minute.
    pub calls: u64,
    /// Those of them that the HSM did not answer as it should.
    pub failed: u64,
    /// Milliseconds that a call takes.
    pub call_ms: Option<f64>,
    /// Milliseconds that the slowest hundredth takes at least.
    pub slow_call_ms: Option<f64>,
}

/// What a node says of its disk.
#[derive(Clone, Debug, Default, Serialize, JsonSchema)]
pub struct DiskVitals {
    /// Room that is left.
    pub free_bytes: u64,
    /// All there is.
    pub size_bytes: u64,
    /// Milliseconds that it takes to have a write on the disk for good.
    pub sync_ms: Option<f64>,
    /// Milliseconds that the slowest hundredth takes at least.
    pub slow_sync_ms: Option<f64>,
}

/// In which form `sys/metrics` is wanted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MetricsFormat {
    /// As go-metrics writes it.
    Json,
    /// Text format 0.0.4.
    Prometheus,
}

/// The format of the lines that `sys/monitor` streams.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MonitorFormat {
    /// Text, as Vault's logger writes it.
    Standard,
    /// One JSON object a line, with Vault's field names.
    Json,
}
