//! Describes this node's running audit devices.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::AuditBroker;

/// An audit device, as one node runs it.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default)]
pub(crate) struct AuditDeviceHealth {
    /// The path of the device, with a trailing slash.
    pub(crate) path: String,
    /// Whether an `audit` stanza declares the device.
    pub(crate) declared: bool,
    /// Whether the device has failed to start, or to write its last record.
    pub(crate) failing: bool,
    /// Whether a filter selects the device's records.
    pub(crate) filtered: bool,
    /// Whether the device gets only the records that no other device matches.
    pub(crate) fallback: bool,
    /// Whether the device writes to `discard` or `/dev/null`.
    pub(crate) discards: bool,
    /// Whether the device records secrets in plaintext.
    pub(crate) log_raw: bool,
}

impl AuditBroker {
    pub(crate) fn device_health(&self) -> Vec<AuditDeviceHealth> {
        let declared = self.declared_devices();
        let mut all = Vec::new();
        for device in &self.devices.load().all {
            let settings = device.settings.as_ref();
            all.push(AuditDeviceHealth {
                path: format!("{}/", device.path),
                declared: declared.contains_key(&device.path),
                failing: device.is_failing(),
                filtered: device.is_filtered(),
                fallback: settings.is_some_and(|it| it.is_fallback),
                discards: settings.is_some_and(|it| it.target.discards()),
                log_raw: settings.is_some_and(|it| it.format.log_raw),
            });
        }
        all
    }
}
