//! The audit devices of `sys/audit`.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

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
