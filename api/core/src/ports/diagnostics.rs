//! What a node reports about its own health.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
pub use strongroom_responses::{
    conditions::{Condition, ConditionKind, ConditionSeverity, Conditions},
    nodes::{DiskVitals, HsmVitals, NodeVitals},
};

/// What `sys/check` examines of a node's configuration and host.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default)]
#[non_exhaustive]
pub struct HostFacts {
    /// The settings that should be equal on all nodes. None is secret.
    pub settings: BTreeMap<String, Value>,
    /// Whether memory is not locked, and the host has swap. Null if unknown.
    pub may_swap: Option<bool>,
    /// The addresses of the listeners without TLS, except those on loopback.
    pub cleartext_listeners: Vec<String>,
    /// The earliest expiry of the certificates that were loaded from each file, in milliseconds
    /// since the Unix epoch. Null if unknown.
    pub certificate_expiry_ms: BTreeMap<String, Option<u64>>,
    /// Why the listeners' TLS files could not be loaded again.
    pub tls_errors: Vec<String>,
    /// Whether a static seal is enabled.
    pub has_static_seal: bool,
    /// The warnings of `sys/seal-status`, except those about a static seal and recovery keys.
    pub warnings: Vec<String>,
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
