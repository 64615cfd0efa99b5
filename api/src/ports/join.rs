//! The messages by which a node joins a cluster.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Parameters of `sys/storage/raft/join` (Vault's names).
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(default)]
#[allow(missing_docs)]
pub struct JoinRequest {
    pub leader_api_addr: String,
    pub leader_ca_cert: String,
    pub leader_client_cert: String,
    pub leader_client_key: String,
    pub leader_tls_servername: String,
    pub retry: bool,
    pub non_voter: bool,
    pub auto_join: String,
}

/// Body of `sys/storage/raft/bootstrap/challenge`.
#[derive(Clone, Debug, Deserialize, Serialize, JsonSchema)]
pub struct ChallengeRequest {
    /// The joiner's `node_id`.
    pub server_id: String,
}

/// What the leader answers to a challenge request (under `data`).
#[derive(Clone, Debug, Deserialize, Serialize, JsonSchema)]
pub struct Challenge {
    /// Base64 of bytes only the cluster's HSM key can open.
    pub challenge: String,
    /// Opaque to the joiner; goes back with the answer.
    pub nonce: String,
    /// The cluster's seal configuration, so that the joiner knows which HSM key to use.
    pub seal_config: serde_json::Value,
}

/// Body of `sys/storage/raft/bootstrap/answer`.
#[derive(Clone, Debug, Deserialize, Serialize, JsonSchema)]
pub struct AnswerRequest {
    /// The joiner's `node_id`.
    pub server_id: String,
    /// Base64 proof made from the opened challenge.
    pub answer: String,
    /// As given with the challenge.
    pub nonce: String,
    /// Random, in hex: the grant is proved for this answer alone.
    #[serde(default)]
    pub salt: String,
    /// `host:port` of the joiner's cluster port.
    pub cluster_addr: String,
    /// The joiner's `api_addr`.
    #[serde(default)]
    pub api_addr: String,
    /// The joiner's host name.
    #[serde(default)]
    pub hostname: String,
    /// The joiner's software version.
    #[serde(default)]
    pub version: String,
    /// Whether it shall stay without a vote.
    #[serde(default)]
    pub non_voter: bool,
    /// Never leads while another voter can.
    #[serde(default)]
    pub leader_ineligible: bool,
    /// The version it counts as.
    #[serde(default)]
    pub upgrade_version: String,
    /// Its redundancy zone.
    #[serde(default)]
    pub redundancy_zone: String,
}

/// What a node that proved itself gets (under `data`): nothing in it is plaintext.
#[derive(Clone, Debug, Deserialize, Serialize, JsonSchema)]
pub struct JoinGrant {
    /// The cluster's id.
    pub cluster_id: String,
    /// The joiner's Raft id, never used before.
    pub raft_id: u64,
    /// Seal configuration, HSM-wrapped root key and encrypted keyring, opaque here.
    pub seal_bundle: String,
    /// Base64 proof, made from the challenge, that this is from whoever has given it.
    pub proof: String,
}

/// Why a join, a challenge or an answer was refused.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    /// The text is for the caller.
    #[error("{0}")]
    BadRequest(String),
    /// The proof does not fit: the joiner's HSM does not hold the cluster's key.
    #[error("{0}")]
    Refused(String),
    /// The HSM, or the cluster, does not answer now.
    #[error("{0}")]
    Unavailable(String),
    /// Anything else; the text holds no secret.
    #[error("{0}")]
    Failed(String),
}
