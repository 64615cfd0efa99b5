//! What a node reports about its own health.

pub use strongroom_responses::nodes::{DiskVitals, HsmVitals, NodeVitals};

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
