//! The report on whether each physical seal key may be destroyed. A physical key is the actual key
//! in an HSM, a cloud service or the configuration that a version of the seal key uses.
//!
//! Invariant: a key may be destroyed only if it has no [`KeyRetentionReason`], and anything unknown
//! counts as a reason.

use schemars::JsonSchema;
use serde::Serialize;

use super::rewrap::ValueCounts;
#[doc(hidden)]
#[allow(deprecated)]
pub use crate::compat::seal_keys::*;
use crate::ports::ClusterKeys;

/// A key in an HSM, a static key, a transit key, a cloud key or key version, or one set of unseal
/// keys.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct PhysicalKey {
    /// The name of the seal that uses the key, or used it last.
    pub seal: String,
    /// The type of the key's seal: `pkcs11`, `awskms`, `gcpckms`, `azurekeyvault`, `static`,
    /// `transit` or `shamir`.
    #[serde(rename = "type")]
    pub seal_type: String,
    /// The label in the HSM, the ID of a static key, the path of a transit key, the ARN of an AWS
    /// key, the name of a Google or Azure key version, or `unseal-key`.
    pub label: String,
    /// The `CKA_ID` of an HSM key, in hexadecimal. For unseal keys, the number of rekeys that
    /// preceded them. Otherwise empty.
    pub id: String,
    /// The purpose of the key.
    pub purpose: KeyPurpose,
    /// The lifecycle state of the key.
    pub state: PhysicalKeyState,
    /// The latest version of the seal key that uses this physical key. `null` if none is recorded.
    pub version: Option<u32>,
    /// The number of stored values that needed the key at the end of the last rewrap. `null` if
    /// they have not been counted.
    pub values: Option<u64>,
    /// Whether the key can be destroyed without affecting the cluster or its scheduled snapshots.
    pub may_destroy: bool,
    /// The reasons why the key must be kept. Empty if `may_destroy` is true.
    pub reasons: Vec<KeyRetentionReason>,
}

/// The purpose of the key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum KeyPurpose {
    /// The key encrypts data.
    Encryption,
    /// The key authenticates what another HSM key encrypts.
    Hmac,
}

/// The lifecycle state of the key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum PhysicalKeyState {
    /// The key is in a node's configuration, but the cluster has not used it.
    Configured,
    /// The key was replaced, or its activation was canceled.
    DecryptOnly,
    /// The key is about to become active.
    Prepared,
    /// The key protects new values.
    Active,
}

/// Why a key must be kept.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct KeyRetentionReason {
    /// A machine-readable code for the reason.
    pub code: ReasonCode,
    /// A human-readable description of the reason.
    pub message: String,
}

/// The kind of a reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ReasonCode {
    /// The key is active.
    Active,
    /// The key is about to become active.
    Prepared,
    /// The former unseal keys serve as the recovery keys.
    RecoveryKey,
    /// Stored values need the key.
    Values,
    /// The values that need the key have not been counted.
    ValuesUnknown,
    /// An enabled seal of a node names the key as its current one.
    NodeConfiguration,
    /// A node names the key as `previous_key` or in a disabled seal, and may fail to start without
    /// it.
    StillConfigured,
    /// A node has not stored the current keys on its disk.
    NodeBehind,
    /// A node could not unseal with the current keys.
    NodeCannotUnseal,
    /// A node did not report.
    NodeUnreachable,
    /// A node runs a version that cannot report.
    NodeUnsupported,
    /// A scheduled snapshot needs the key.
    Snapshot,
    /// What a scheduled snapshot needs is unknown.
    SnapshotUnknown,
    /// A snapshot is being restored.
    RestoreInProgress,
    /// Keys or members changed during the check.
    ClusterChanged,
}

/// Lists the keys as not destroyable, for a node that cannot query the other members.
pub(crate) fn list_unchecked_keys(keys: ClusterKeys, counts: &ValueCounts) -> Vec<PhysicalKey> {
    let physical_keys = keys.seal.into_iter().map(|key| PhysicalKey {
        seal_type: key.seal.clone(),
        seal: key.seal,
        label: key.label,
        id: key.id,
        purpose: KeyPurpose::Encryption,
        state: match key.state {
            "active" => PhysicalKeyState::Active,
            "decrypt-only" => PhysicalKeyState::DecryptOnly,
            _ => PhysicalKeyState::Prepared,
        },
        version: Some(key.version),
        values: counts.of_version(key.version),
        may_destroy: false,
        reasons: vec![KeyRetentionReason {
            code: ReasonCode::NodeUnsupported,
            message: "this node cannot check what needs the key".to_owned(),
        }],
    });
    physical_keys.collect()
}
