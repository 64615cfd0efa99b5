//! What the members of a cluster report about the integrity of their storage.

use schemars::JsonSchema;
use serde::Serialize;

#[doc(hidden)]
#[allow(deprecated)]
pub use crate::compat::ports_integrity::*;

/// The result of a scrub and a digest comparison on every member.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct ClusterIntegrityReport {
    /// Whether every node is `healthy`.
    pub healthy: bool,
    /// The log index at which the digests were computed. `null` without a quorum, in which case the
    /// nodes only verify their checksums.
    pub index: Option<u64>,
    /// Every node of the cluster, non-voters included.
    pub nodes: Vec<NodeVerification>,
}

/// The result for one member.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct NodeVerification {
    /// The `node_id` of the node.
    pub node_id: String,
    /// Whether the node is a voter.
    pub voter: bool,
    /// The result for the node: `healthy`, `damaged`, `diverged` (its digest differs from the
    /// majority's), `undecided` (digests differ and there is no majority), `unsupported` (version
    /// 0.1.0) or `incomplete`.
    pub status: &'static str,
    /// A description of the problem. Empty if the node is healthy.
    pub detail: String,
    /// The digest of the node's state, in hexadecimal.
    pub digest: Option<String>,
    /// The number of bytes that the node's scrub has read.
    pub scrubbed_bytes: u64,
}
