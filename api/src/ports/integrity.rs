//! What the members of a cluster report about the integrity of their storage.

use schemars::JsonSchema;
use serde::Serialize;

/// The result of a scrub and a digest comparison on every member.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct Verification {
    /// Whether every node is `healthy`.
    pub healthy: bool,
    /// The log index at which the digests were computed. `null` without a quorum: then the nodes only scrub.
    pub index: Option<u64>,
    /// Every node of the cluster, non-voters included.
    pub nodes: Vec<NodeVerification>,
}

/// The result for one member.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct NodeVerification {
    /// The node's `node_id`.
    pub node_id: String,
    /// Whether it votes.
    pub voter: bool,
    /// `healthy`, `damaged`, `diverged` (its digest differs from the majority's), `undecided` (digests differ and there is no majority),
    /// `unsupported` (version 0.1.0) or `incomplete`.
    pub status: &'static str,
    /// What is wrong. Empty if the node is healthy.
    pub detail: String,
    /// The digest of its state, hexadecimal.
    pub digest: Option<String>,
    /// Bytes that its scrub has read.
    pub scrubbed_bytes: u64,
}
