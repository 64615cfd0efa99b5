//! The audit devices of `sys/audit`, and the heads of their logs.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The option with which a device also records [system events](crate::events).
pub const SYSTEM_RECORDS_OPTION: &str = "system_records";

/// An audit device.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default)]
pub struct AuditDeviceResponse {
    /// The device type: `file`, `syslog` or `socket`.
    pub r#type: String,
    /// A human-readable description of the device.
    pub description: String,
    /// Stored for compatibility with Vault. It has no effect, because DR replication copies local
    /// devices too.
    pub local: bool,
    /// The device's options, which depend on its type.
    pub options: BTreeMap<String, String>,
    /// The path of the device, with a trailing slash.
    pub path: String,
}

/// The heads of all audit logs that the cluster's nodes have written.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default)]
pub struct AuditHeadsResponse {
    /// One entry for each time that a node has started to write to a device, the oldest first.
    pub runs: Vec<AuditRun>,
    /// Heads up to this time were discarded to limit their number. Empty if none were.
    pub discarded_until: String,
    /// The number of stored heads that cannot be read.
    pub unreadable: u64,
    /// Whether the cluster is a DR secondary, which has only the heads that it has replicated.
    pub is_dr_secondary: bool,
}

/// The records that one node has written to one device without a restart.
#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default)]
pub struct AuditRun {
    /// The node ID.
    pub node: String,
    /// The path of the device, with a trailing slash.
    pub device: String,
    /// Whether no record follows the last head, because the node has stopped gracefully or the
    /// device was disabled.
    pub is_closed: bool,
    /// The first record, the last one that the cluster knows, and some between them, in order.
    pub heads: Vec<AuditHead>,
}

/// The position of a record in a hash chain. Its hash covers all earlier records.
#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default)]
pub struct AuditHead {
    /// The record's `chain.number`.
    pub number: u64,
    /// The record's `chain.hash`.
    pub hash: String,
    /// When the device wrote the record.
    pub time: String,
}
