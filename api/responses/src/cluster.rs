//! The leader, autopilot and the feature level.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// The leader of the cluster, as seen by this node.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default)]
pub struct LeaderStatus {
    /// Always true.
    pub ha_enabled: bool,
    /// Whether this node is the leader.
    pub is_self: bool,
    /// When this node became the leader, in RFC 3339 format. Present only on the leader.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub active_time: Option<String>,
    /// The API address of the leader. Empty if no leader is known.
    pub leader_address: String,
    /// The cluster address of the leader. Empty if no leader is known.
    pub leader_cluster_address: String,
    /// Always false. Present for compatibility with Vault.
    pub performance_standby: bool,
    /// Always 0. Present for compatibility with Vault.
    pub performance_standby_last_remote_wal: u64,
    /// The highest Raft log index that this node knows to be committed.
    pub raft_committed_index: u64,
    /// The highest Raft log index that the node has applied.
    pub raft_applied_index: u64,
}

/// `sys/storage/raft/autopilot/state`.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct AutopilotStateResponse {
    /// Whether every node is healthy.
    pub healthy: bool,
    /// The number of healthy voters that can fail without loss of quorum.
    pub failure_tolerance: Option<usize>,
    /// `failure_tolerance` plus the healthy standbys of redundancy zones.
    pub optimistic_failure_tolerance: usize,
    /// The node ID of the leader.
    pub leader: String,
    /// The node IDs of the voters.
    pub voters: Vec<String>,
    /// The node IDs of the other nodes. `null` if there are none.
    pub non_voters: Option<Vec<String>>,
    /// Every node, by node ID.
    pub servers: BTreeMap<String, AutopilotServerResponse>,
    /// Every redundancy zone, by name. Omitted if there are none.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub redundancy_zones: BTreeMap<String, RedundancyZoneResponse>,
    /// The state of the upgrade migration.
    pub upgrade_info: AutopilotUpgradeResponse,
}

/// A node as the leader sees it.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct AutopilotServerResponse {
    /// The node ID.
    pub id: String,
    /// The same as `id`.
    pub name: String,
    /// `host:port` of the cluster port.
    pub address: String,
    /// `alive`, `failed`, or `left` for a node that has stopped gracefully and has no vote.
    pub node_status: String,
    /// The time since the node last responded, as a duration string.
    pub last_contact: String,
    /// The term of the node's last log entry.
    pub last_term: Option<u64>,
    /// The index of the node's last log entry.
    pub last_index: Option<u64>,
    /// Whether the node responds and keeps up with the log.
    pub healthy: bool,
    /// When the node's health last changed, in RFC 3339 format.
    pub stable_since: String,
    /// `leader`, `voter` or `non-voter`.
    pub status: String,
    /// The node's software version.
    pub version: Option<String>,
    /// The version that autopilot uses for the node in upgrade migrations.
    pub upgrade_version: String,
    /// `voter`, `read-replica`, `zone-voter` or `zone-standby`.
    pub node_type: String,
    /// Whether the node is a permanent non-voter.
    pub read_replica: bool,
    /// The node's redundancy zone. Omitted if it has none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub redundancy_zone: Option<String>,
}

/// A redundancy zone.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RedundancyZoneResponse {
    /// The node IDs of its nodes.
    pub servers: Vec<String>,
    /// The node IDs of its voters.
    pub voters: Vec<String>,
    /// How many of its nodes can fail while one that may vote remains.
    pub failure_tolerance: usize,
}

/// The upgrade migration. The lists hold node IDs.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct AutopilotUpgradeResponse {
    /// The status of the migration, as Vault names it.
    pub status: String,
    /// The newest version in the cluster.
    pub target_version: String,
    /// Voters with the target version.
    pub target_version_voters: Vec<String>,
    /// Non-voters with the target version.
    pub target_version_non_voters: Vec<String>,
    /// Voters with an older version.
    pub other_version_voters: Vec<String>,
    /// Non-voters with an older version.
    pub other_version_non_voters: Vec<String>,
    /// Always empty. Present for compatibility with Vault.
    pub redundancy_zones: Map<String, Value>,
}

/// `sys/storage/raft/feature-level`.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default, description = "")]
pub struct FeatureLevelResponse {
    /// The feature level that the cluster runs at.
    pub active: u32,
    /// The highest feature level that every node supports. Equal to `active` while a node is
    /// unreachable.
    pub possible: u32,
    /// Whether `possible` is higher than `active`.
    pub can_finalize: bool,
    /// Every node of the cluster, non-voters included.
    pub members: Vec<MemberFeatureLevels>,
}

/// The feature levels of one node.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default, description = "")]
pub struct MemberFeatureLevels {
    /// The `node_id` of the node.
    pub node_id: String,
    /// The version that the node last announced.
    pub version: String,
    /// Whether the node responded to this check. If not, its levels are `null`.
    pub reachable: bool,
    /// The lowest feature level that the node supports.
    pub min_level: Option<u32>,
    /// The highest feature level that the node supports.
    pub max_level: Option<u32>,
    /// The feature level recorded in the node's data directory. A version that does not support it
    /// cannot start there.
    pub recorded_level: Option<u32>,
}
