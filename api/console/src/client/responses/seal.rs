//! The status of the seal and of the keys, and the seal report.
//!
//! `opens_without_hsm`: one of several seals is not an HSM, and can decrypt all data on its own.

use serde::Deserialize;

use super::nullable::null_as_default;

/// The body of `sys/seal-status`.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct SealStatus {
    pub(crate) r#type: String,
    pub(crate) initialized: Option<bool>,
    pub(crate) sealed: bool,
    /// The threshold: how many key shares are required.
    pub(crate) t: u32,
    pub(crate) progress: u32,
    pub(crate) version: String,
    pub(crate) migration: bool,
    pub(crate) cluster_name: String,
    /// Whether the node unseals automatically, so that operators hold recovery keys and not unseal
    /// keys.
    pub(crate) recovery_seal: Option<bool>,
    pub(crate) opens_without_hsm: bool,
}

/// The body of `sys/seal-backend-status`.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct SealBackendStatus {
    pub(crate) backends: Vec<SealBackendHealth>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct SealBackendHealth {
    pub(crate) name: String,
    pub(crate) healthy: Option<bool>,
}

/// `sys/key-status`.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct KeyStatus {
    pub(crate) term: u32,
    pub(crate) install_time: String,
    pub(crate) encryptions: u64,
}

/// `sys/sealwrap/rewrap`.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct RewrapStatus {
    pub(crate) entries: RewrapEntryCounts,
    pub(crate) is_running: bool,
    pub(crate) fully_wrapped: bool,
    pub(crate) started: Option<String>,
    pub(crate) ended: Option<String>,
    pub(crate) seal_keys: Vec<SealKeyStatus>,
    pub(crate) unreadable: Vec<UnreadableValue>,
    pub(crate) barrier_keys: Vec<BarrierKeyInfo>,
    /// The nodes that still need an older key to unseal.
    pub(crate) nodes_behind: Vec<String>,
    /// What keeps the rotation from finishing.
    #[serde(rename = "waits_for")]
    pub(crate) blocked_by: Option<String>,
    /// The time at which the break-glass key was used.
    pub(crate) break_glass_used: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct RewrapEntryCounts {
    pub(crate) failed: u64,
    pub(crate) processed: u64,
    pub(crate) succeeded: u64,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct SealKeyStatus {
    pub(crate) seal: String,
    pub(crate) label: String,
    pub(crate) state: String,
    #[serde(deserialize_with = "null_as_default")]
    pub(crate) version: u32,
    /// The number of stored values that the key protects; `None` until they are counted.
    pub(crate) values: Option<u64>,
    pub(crate) may_destroy: bool,
    /// Why the key must be kept.
    pub(crate) reasons: Vec<KeyRetentionReason>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct KeyRetentionReason {
    pub(crate) message: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct UnreadableValue {
    #[serde(deserialize_with = "null_as_default")]
    pub(crate) mount: String,
    pub(crate) path: String,
    pub(crate) error: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct BarrierKeyInfo {
    pub(crate) term: u32,
    #[serde(deserialize_with = "null_as_default")]
    pub(crate) install_time: String,
    pub(crate) active: bool,
}

/// One page of `sys/sealwrap/report`.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct SealReportPage {
    pub(crate) next_cursor: Option<String>,
    pub(crate) findings: Vec<SealReportFinding>,
    /// The cluster's own critical security parameters, such as its keys.
    pub(crate) parameters: Vec<ProtectionGroup>,
    pub(crate) mounts: Vec<MountReport>,
    pub(crate) keys: Vec<ReportedKey>,
    pub(crate) fips: bool,
    pub(crate) algorithms: Vec<AlgorithmReport>,
    pub(crate) notes: Vec<String>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct SealReportFinding {
    pub(crate) subject: String,
    pub(crate) values: Option<u64>,
    pub(crate) message: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct MountReport {
    pub(crate) path: String,
    pub(crate) r#type: String,
    pub(crate) state: Option<String>,
    pub(crate) groups: Vec<ProtectionGroup>,
}

/// Stored values that have the same layer and keys.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct ProtectionGroup {
    pub(crate) contents: String,
    pub(crate) values: u64,
    pub(crate) layer: String,
    pub(crate) required_layer: String,
    pub(crate) mechanism: String,
    pub(crate) keys: Vec<ReportedKey>,
    pub(crate) barrier_key_term: Option<u32>,
    pub(crate) ok: bool,
}

/// A seal key. In a [`ProtectionGroup`], it has only `seal`, `label` and `version`.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct ReportedKey {
    pub(crate) seal: String,
    pub(crate) label: String,
    pub(crate) version: u32,
    pub(crate) state: String,
    pub(crate) mechanism: String,
    pub(crate) in_hsm: bool,
    #[serde(deserialize_with = "null_as_default")]
    pub(crate) attributes: KeyAttributes,
}

/// The key's PKCS#11 attributes, such as `CKA_SENSITIVE`; `None` where the HSM does not report one.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct KeyAttributes {
    pub(crate) sensitive: Option<bool>,
    pub(crate) always_sensitive: Option<bool>,
    pub(crate) extractable: Option<bool>,
    pub(crate) never_extractable: Option<bool>,
    pub(crate) local: Option<bool>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct AlgorithmReport {
    pub(crate) name: String,
    pub(crate) purpose: String,
    pub(crate) used_by: Vec<String>,
}

/// The body of `sys/init`. It has unseal keys or recovery keys, depending on the seal.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct InitialKeys<'a> {
    #[serde(borrow)]
    pub(crate) keys_base64: Vec<&'a str>,
    #[serde(borrow)]
    pub(crate) recovery_keys_base64: Vec<&'a str>,
    pub(crate) root_token: &'a str,
}
