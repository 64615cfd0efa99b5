//! The messages by which a node joins a cluster.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A request to join a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(default)]
#[allow(missing_docs)]
pub struct JoinRequest {
    /// The API address of a node of the cluster to join, such as `https://node1.example.com:8200`.
    pub leader_api_addr: String,
    /// The PEM-encoded CA certificate that verifies the TLS certificate at `leader_api_addr`.
    pub leader_ca_cert: String,
    /// The PEM-encoded client certificate to present to `leader_api_addr`.
    pub leader_client_cert: String,
    /// The PEM-encoded private key of `leader_client_cert`.
    pub leader_client_key: String,
    /// The server name to verify in the TLS certificate. Defaults to the host of `leader_api_addr`.
    pub leader_tls_servername: String,
    /// Whether the node joins in the background and retries until it succeeds. The response then
    /// has `joined` set to false.
    pub retry: bool,
    /// Whether the node joins as a permanent non-voter.
    pub non_voter: bool,
    /// Must be empty: `auto_join` is supported only in the `retry_join` stanza of the server
    /// configuration.
    pub auto_join: String,
}

/// A joining node's request for a challenge.
#[derive(Clone, Debug, Deserialize, Serialize, JsonSchema)]
pub struct ChallengeRequest {
    /// The `node_id` of the joining node.
    pub server_id: String,
}

/// A challenge for a joining node.
#[derive(Clone, Debug, Deserialize, Serialize, JsonSchema)]
pub struct JoinChallenge {
    /// The base64-encoded challenge, which only the cluster's seal can decrypt.
    pub challenge: String,
    /// An opaque value that the joining node returns with its answer.
    pub nonce: String,
    /// The cluster's seal configuration, which tells the joining node which key to use.
    pub seal_config: serde_json::Value,
}

/// A joining node's answer to a challenge.
#[derive(Clone, Debug, Deserialize, Serialize, JsonSchema)]
pub struct JoinAnswerRequest {
    /// The `node_id` of the joining node.
    pub server_id: String,
    /// The base64-encoded proof that the node has decrypted the challenge.
    pub answer: String,
    /// The nonce that was returned with the challenge.
    pub nonce: String,
    /// A random hexadecimal value that binds the leader's proof to this answer.
    #[serde(default)]
    pub salt: String,
    /// The cluster address of the joining node, as `host:port`.
    pub cluster_addr: String,
    /// The `api_addr` of the joining node.
    #[serde(default)]
    pub api_addr: String,
    /// The host name of the joining node.
    #[serde(default)]
    pub hostname: String,
    /// The Strongroom version of the joining node.
    #[serde(default)]
    pub version: String,
    /// Whether the node joins as a permanent non-voter.
    #[serde(default)]
    pub non_voter: bool,
    /// Whether the node avoids becoming the leader while another voter can lead.
    #[serde(default)]
    pub leader_ineligible: bool,
    /// The version that autopilot uses for the joining node in upgrade migrations.
    #[serde(default)]
    pub upgrade_version: String,
    /// The redundancy zone of the joining node.
    #[serde(default)]
    pub redundancy_zone: String,
}

/// The response to a correct answer. It contains no plaintext keys.
#[derive(Clone, Debug, Deserialize, Serialize, JsonSchema)]
pub struct JoinGrant {
    /// The ID of the cluster.
    pub cluster_id: String,
    /// The Raft ID assigned to the joining node. IDs are never reused.
    pub raft_id: u64,
    /// An opaque bundle of the seal configuration, the wrapped root key and the encrypted keyring.
    pub seal_bundle: String,
    /// The base64-encoded proof that this response comes from the issuer of the challenge.
    pub proof: String,
}

/// Why a join request, a challenge request or the answer to a challenge failed.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    /// The request is invalid. The message is for the caller.
    #[error("{0}")]
    BadRequest(String),
    /// The proof is wrong: the joining node's HSM does not hold the cluster's key.
    #[error("{0}")]
    Refused(String),
    /// The HSM or the cluster is temporarily unavailable.
    #[error("{0}")]
    Unavailable(String),
    /// Any other error. The message contains no secrets.
    #[error("{0}")]
    Failed(String),
}
