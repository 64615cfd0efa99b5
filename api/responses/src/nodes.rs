//! The health reports of `sys/nodes`.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize, de::Error as _};
use serde_json::Value;

use crate::conditions::Conditions;

/// The health reports of all nodes.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default)]
pub struct NodesHealthResponse {
    /// The health report of each node, by `node_id`. The entry of an unreachable node has only
    /// `error`.
    pub nodes: BTreeMap<String, NodeHealthResponse>,
}

/// The health report of a node, or why there is none.
#[derive(Serialize, JsonSchema)]
#[serde(untagged)]
#[schemars(description = "")]
pub enum NodeHealthResponse {
    /// The responding node's own report. Decoding yields this variant for every node's report.
    #[schemars(description = "")]
    Report(Box<NodeReport>),
    /// The report of another node, passed on with the fields that only its version has. Decoding
    /// never yields this variant.
    #[schemars(description = "")]
    Relayed(Value),
    /// The node did not report.
    #[schemars(description = "")]
    Unreachable(UnreachableNode),
}

/// Not derived: every field of a report has a default, so an error would decode as a report.
impl<'de> Deserialize<'de> for NodeHealthResponse {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let entry = Value::deserialize(deserializer)?;
        if let Ok(node) = UnreachableNode::deserialize(&entry) {
            return Ok(Self::Unreachable(node));
        }
        let report = NodeReport::deserialize(&entry).map_err(D::Error::custom)?;
        Ok(Self::Report(Box::new(report)))
    }
}

/// What a node reports about itself.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[schemars(description = "")]
pub struct NodeReport {
    /// The node's health.
    #[serde(flatten)]
    pub vitals: NodeVitals,
    /// The damage that the node has found in its storage and not repaired yet.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub storage_damage: Option<String>,
    /// What keeps the node from serving, or needs an operator's attention. Omitted by older
    /// versions.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub conditions: Option<Conditions>,
    /// The node's API address. Omitted by older versions.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub api_addr: Option<String>,
}

/// The error of a node that says that it is sealed.
pub const NODE_IS_SEALED: &str = "the node is sealed";

/// The entry of a node that did not report.
#[derive(Serialize, Deserialize, JsonSchema)]
#[schemars(description = "")]
pub struct UnreachableNode {
    /// Why the node's health report could not be fetched.
    pub error: String,
}

/// The health report of a node. Counts and latencies cover the last minute.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default)]
pub struct NodeVitals {
    /// The `node_id` of the node.
    pub name: String,
    /// The Strongroom version of the node.
    pub version: String,
    /// When the node started, in RFC 3339 format.
    pub started: String,
    /// Whether the node is unsealed.
    pub unsealed: bool,
    /// Whether the node is the leader.
    pub leads: bool,
    /// The highest Raft log index that the node has applied.
    pub applied_index: u64,
    /// The memory used by the server process, in bytes.
    pub memory_bytes: u64,
    /// The number of client requests served in the last minute.
    pub requests: u64,
    /// The number of client requests in the last minute that returned a 5xx status.
    pub errors: u64,
    /// The health of the node's seal.
    pub hsm: HsmVitals,
    /// The health of the node's data disk.
    pub disk: DiskVitals,
}

/// The health of the node's seal.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default)]
pub struct HsmVitals {
    /// Whether the node could auto-unseal after a restart.
    pub available: bool,
    /// A human-readable description of the seal's state, including the cause of a failure.
    pub state: String,
    /// With multiple seals, the names of those that failed the last check.
    pub seals_away: Vec<String>,
    /// The number of HSM calls in the last minute.
    pub calls: u64,
    /// The number of HSM calls in the last minute that failed.
    pub failed: u64,
    /// The median latency of HSM calls in the last minute, in milliseconds.
    pub call_ms: Option<f64>,
    /// The 99th percentile latency of HSM calls in the last minute, in milliseconds.
    pub slow_call_ms: Option<f64>,
}

/// The health of the node's data disk.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default)]
pub struct DiskVitals {
    /// The free disk space, in bytes.
    pub free_bytes: u64,
    /// The total disk space, in bytes.
    pub size_bytes: u64,
    /// The median time to sync a write to disk in the last minute, in milliseconds.
    pub sync_ms: Option<f64>,
    /// The 99th percentile time to sync a write to disk in the last minute, in milliseconds.
    pub slow_sync_ms: Option<f64>,
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_entry_is_an_error_or_a_report_of_any_version() {
        let decode = |entry: Value| NodeHealthResponse::deserialize(&entry);
        assert!(matches!(
            decode(json!({ "error": "down" })),
            Ok(NodeHealthResponse::Unreachable(node)) if node.error == "down"
        ));
        assert!(matches!(
            decode(json!({ "disk": { "sync_ms": 0.25 }, "newer": 1 })),
            Ok(NodeHealthResponse::Report(report)) if report.vitals.disk.sync_ms == Some(0.25)
        ));
        assert!(decode(json!({ "unsealed": "yes" })).is_err());
    }

    #[test]
    fn defaults_do_not_make_fields_optional_in_the_schema() {
        let schema = schemars::schema_for!(DiskVitals).to_value();
        assert_eq!(schema["required"], json!(["free_bytes", "size_bytes"]));
    }
}
