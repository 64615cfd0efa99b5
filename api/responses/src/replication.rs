//! DR replication: its status, and the token and public key for activating a secondary.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::Secret;

/// `sys/replication/dr/status`. The core's `DrStatus` documents the fields. It cannot be used here:
/// it is also sent between nodes, and rejects unknown enum values, such as the `mode` that a sealed
/// node reports.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
#[allow(missing_docs)]
pub struct DrStatusResponse {
    pub mode: String,
    pub state: String,
    pub cluster_id: String,
    pub epoch: u64,
    pub last_wal: u64,
    pub last_remote_wal: u64,
    pub primary_cluster_addr: String,
    pub known_secondaries: Vec<String>,
    pub secondaries: Vec<DrPeerResponse>,
    pub secondary_id: String,
    pub connection_state: String,
    pub known_primary_cluster_addrs: Vec<String>,
    pub primaries: Vec<DrPeerResponse>,
    pub promotable: bool,
    pub drained: bool,
    pub lag_ms: u64,
    pub synced_records: u64,
    pub superseded: bool,
    pub former_primary_unconfirmed: bool,
    pub last_error: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub seal_protection: Option<String>,
    pub last_verified: String,
    pub last_mismatch: String,
    pub verifying: bool,
    pub verification_error: String,
    pub operation_tokens: u64,
    pub fenced: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub problems: Option<Vec<String>>,
    pub recommended_action: String,
    pub replaced_snapshots: u64,
}

/// A primary or a secondary. The core's `DrPeer` documents the fields.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
#[allow(missing_docs)]
pub struct DrPeerResponse {
    pub node_id: String,
    pub api_address: String,
    pub cluster_address: String,
    pub connection_status: String,
    pub last_heartbeat: String,
    pub last_remote_wal: u64,
    pub lag_ms: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub seal_protection: Option<String>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_weaker_seal: bool,
    pub last_verified: String,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub recovery_keys_unconfirmed: bool,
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
