//! DR replication: its status, and the token and public key for activating a secondary.
//!
//! [`DrStatus`] is also sent between nodes, and `strongroom-api` re-exports it with the types of its
//! fields. So its enums cannot have a variant for unknown values, and it does not decode the
//! response of a sealed node, whose `mode` is `unknown`. As in Vault's API, `wal` in a name stands
//! for the Raft log or an index in it.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::Secret;

/// The cluster's role in DR replication.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum DrMode {
    /// The cluster does not replicate.
    #[default]
    Disabled,
    /// The cluster serves clients and sends its changes to its secondaries.
    Primary,
    /// The cluster holds a copy of a primary's data and serves no clients.
    Secondary,
}

/// What replication is doing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum DrState {
    /// The cluster is a primary.
    Running,
    /// The secondary has no primary to connect to, as after a demotion.
    #[default]
    Idle,
    /// The secondary is not connected to its primary.
    Connecting,
    /// The secondary is receiving a full copy of the data.
    MerkleSync,
    /// The secondary is receiving changes.
    StreamWals,
}

/// Whether a peer is connected.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum DrConnection {
    /// The peer is connected.
    Connected,
    /// The peer is not connected.
    #[default]
    Disconnected,
    /// The secondary's activation token has not been used.
    Pending,
}

/// Which kinds of seal key can decrypt a cluster's data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum DrSealProtection {
    /// The cluster has not reported it.
    #[default]
    Unknown,
    /// Only keys in HSMs.
    Hsm,
    /// Keys in HSMs, or the break-glass shares.
    BreakGlass,
    /// At least one seal is not an HSM.
    Software,
}

impl DrSealProtection {
    fn is_unknown(&self) -> bool {
        *self == Self::Unknown
    }
}

/// A secondary as its primary sees it, or the primary as a secondary sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[non_exhaustive]
pub struct DrPeer {
    /// The ID of the secondary. Empty for a primary.
    pub node_id: String,
    /// The API address of the peer's leader at the last contact. Empty if this cluster's leader has
    /// had none.
    pub api_address: String,
    /// The cluster address of the peer's leader at the last contact.
    pub cluster_address: String,
    /// Whether the peer is connected.
    pub connection_status: DrConnection,
    /// The time of the last message from the peer, in RFC 3339 format. Empty if there was none.
    pub last_heartbeat: String,
    /// The index in the primary's log through which the secondary has confirmed all changes.
    pub last_remote_wal: u64,
    /// The age of the oldest change that the secondary has not confirmed, in milliseconds.
    pub lag_ms: u64,
    /// Which kinds of seal key can decrypt the secondary's data, as it last reported to this
    /// cluster's leader. Omitted if unknown, and for a primary.
    #[serde(skip_serializing_if = "DrSealProtection::is_unknown")]
    pub seal_protection: DrSealProtection,
    /// Whether the secondary's data can be decrypted without an HSM in a way that this cluster's
    /// cannot. Omitted if false.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_weaker_seal: bool,
    /// Whether the data is audited, but no node of the secondary has an audit device. Omitted if
    /// false.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub lacks_audit_device: bool,
    /// When the secondary's data was last found equal to the primary's, in RFC 3339 format. Empty
    /// if that is unknown.
    pub last_verified: String,
    /// Whether the secondary has not confirmed the primary's current recovery keys, and so may
    /// require the previous ones. Omitted if false.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub recovery_keys_unconfirmed: bool,
}

/// The status of DR replication.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[non_exhaustive]
pub struct DrStatus {
    /// The cluster's role in DR replication.
    pub mode: DrMode,
    /// What replication is doing.
    pub state: DrState,
    /// The ID that a primary shares with its secondaries.
    pub cluster_id: String,
    /// The number of primaries that the replicated data has had. Each promotion raises it.
    pub epoch: u64,
    /// The last applied index of this cluster's log. On a demoted primary, the index of the
    /// demotion.
    pub last_wal: u64,
    /// On a secondary, the index in the primary's log through which it has all changes.
    pub last_remote_wal: u64,
    /// The address that secondaries connect to instead of those of the primary's nodes. Empty if
    /// there is none.
    pub primary_cluster_addr: String,
    /// The IDs of the secondaries that have been activated.
    pub known_secondaries: Vec<String>,
    /// The secondaries of a primary, or of a demoted primary that has no new primary yet.
    pub secondaries: Vec<DrPeer>,
    /// The ID that the primary knows this secondary by.
    pub secondary_id: String,
    /// On a secondary, `ready` if it is connected, and otherwise `transient_failure` or `idle`.
    pub connection_state: String,
    /// The cluster addresses that a secondary connects to.
    pub known_primary_cluster_addrs: Vec<String>,
    /// The primary of a secondary.
    pub primaries: Vec<DrPeer>,
    /// Whether a secondary can be promoted: it has a complete copy of the data, is not superseded,
    /// and its quorum, seal, disk and audit devices work.
    pub promotable: bool,
    /// Whether a secondary has every write of a primary that was demoted, so that a promotion loses
    /// nothing.
    pub drained: bool,
    /// On a secondary, how far its copy is behind the primary, in milliseconds. On a primary, the
    /// largest lag of a secondary.
    pub lag_ms: u64,
    /// The number of records that a secondary has received of a full copy in progress.
    pub synced_records: u64,
    /// Whether another cluster has taken over as the primary, and this cluster does not have its
    /// data yet.
    pub superseded: bool,
    /// Whether this cluster was promoted and its former primary has not confirmed that it has
    /// stopped serving.
    pub former_primary_unconfirmed: bool,
    /// Why replication is not making progress, or a notice that a comparison found a secondary's
    /// data to differ from the primary's. Empty if neither is the case.
    pub last_error: String,
    /// Which kinds of seal key can decrypt this cluster's data.
    #[serde(skip_serializing_if = "DrSealProtection::is_unknown")]
    pub seal_protection: DrSealProtection,
    /// When the secondary's data was last found equal to the primary's, in RFC 3339 format. On a
    /// primary, the earliest time of its secondaries. Empty if a copy has not been verified, or if
    /// a secondary has not reported to this cluster's leader.
    pub last_verified: String,
    /// When a secondary's data was last found to differ from the primary's, in RFC 3339 format.
    /// Empty if that is not known to have happened.
    pub last_mismatch: String,
    /// Whether a comparison of the data is requested or in progress.
    pub verifying: bool,
    /// Why the last comparison of the data had no result. Empty if it had one.
    pub verification_error: String,
    /// The number of valid DR operation tokens of a secondary.
    pub operation_tokens: u64,
    /// Whether this primary serves no clients, because another cluster may have taken over.
    pub fenced: bool,
    /// Why replication is not healthy, the most urgent first. Empty if it is healthy. Omitted if
    /// that is unknown, as when the leader runs version 0.2.0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub problems: Option<Vec<String>>,
    /// The command that resolves the most urgent problem. Empty if none is needed or known.
    pub recommended_action: String,
    /// The number of snapshots in `replaced/` in the leader's data directory. Each has data that a
    /// full copy has replaced, and that the primary may lack.
    pub replaced_snapshots: u64,
    /// Why this primary postpones the automatic rotation of keys and root credentials. Omitted if it
    /// does not.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rotations_postponed: Option<String>,
    /// Whether the data is audited, but no node of this cluster has an audit device. Omitted if
    /// false.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub lacks_audit_device: bool,
}

/// `sys/replication/dr/primary/secondary-token`.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default, description = "")]
pub struct ActivationTokenResponse {
    /// The activation token, if `secondary_public_key` was set. Otherwise it is in
    /// `wrap_info.token`, and cannot be unwrapped.
    pub token: Secret,
}

/// `sys/replication/dr/secondary/generate-public-key`.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default, description = "")]
pub struct PublicKeyResponse {
    /// The public key, for `sys/replication/dr/primary/secondary-token` on the primary.
    pub secondary_public_key: String,
}
