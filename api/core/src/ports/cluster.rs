//! Leadership, membership and autopilot.

use schemars::JsonSchema;
use serde::Serialize;

/// What part this node plays in the cluster now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NodeRole {
    /// Takes writes; it has applied the first entry of its own term.
    Leader,
    /// Another node is the leader.
    Follower {
        /// The leader's `api_addr`, e.g. `https://10.0.0.2:8200`.
        leader_api_addr: String,
    },
    /// Nobody is known to lead.
    NoLeader,
}

/// What has come of asking a leader to make way for a node whose seal works.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum SealFailover {
    /// This node does not lead any more.
    OtherLeader,
    /// Its own seal works, so it stays the leader.
    SealWorks,
    /// No other node can take over.
    Impossible,
}

/// The leader of the cluster, as seen by this node.
#[derive(Clone, Debug, Serialize, JsonSchema)]
#[allow(missing_docs)]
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

/// One node in `sys/ha-status` and `sys/storage/raft/configuration`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterMember {
    /// The operator's `node_id`.
    pub name: String,
    /// Host name the node reported.
    pub hostname: String,
    /// `api_addr`.
    pub api_addr: String,
    /// `host:port` of the cluster port.
    pub cluster_addr: String,
    /// Software version.
    pub version: String,
    /// Whether it is the leader.
    pub leader: bool,
    /// Whether its vote counts.
    pub voter: bool,
    /// The version it counts as when nodes of a new version take over.
    pub upgrade_version: String,
    /// Empty: in none.
    pub redundancy_zone: String,
    /// RFC 3339 time the leader last heard from it; only known on the leader, never for itself.
    pub last_echo: Option<String>,
}

/// A change of one member's part in the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerChange {
    /// It leaves the cluster.
    Remove,
    /// It may vote again.
    Promote,
    /// It must not vote any more.
    Demote,
}

/// Why leadership or membership was not changed.
#[derive(Debug, thiserror::Error)]
pub enum ClusterError {
    /// Nothing changed here: another node leads, and can do it.
    #[error("this node is not the leader")]
    NotLeader,
    /// Nothing changed; the text says the caller what is wrong.
    #[error("{0}")]
    Refused(String),
    /// Nothing changed, or it is not known; another try is right.
    #[error("{0}")]
    Unavailable(String),
    /// Details are for the log.
    #[error("{0}")]
    Failed(String),
}

/// One member in `autopilot/state`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AutopilotServer {
    /// The operator's `node_id`.
    pub name: String,
    /// `host:port` of the cluster port.
    pub cluster_addr: String,
    /// Software version.
    pub version: String,
    /// The version it counts as.
    pub upgrade_version: String,
    /// Empty: in none.
    pub redundancy_zone: String,
    /// Whether it answers.
    pub alive: bool,
    /// Whether it answers and keeps up.
    pub healthy: bool,
    /// Whether it leads.
    pub leader: bool,
    /// Whether its vote counts.
    pub voter: bool,
    /// Whether it is not to vote.
    pub non_voter: bool,
    /// Since it last answered.
    pub last_contact: std::time::Duration,
    /// Term of the last entry on it.
    pub last_term: u64,
    /// Index of the last entry on it.
    pub last_index: u64,
    /// RFC 3339 time since when it has been as healthy, or unhealthy, as it is.
    pub stable_since: String,
}

/// Change of version in `autopilot/state`; lists hold names.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AutopilotUpgrade {
    /// Vault's word.
    pub status: String,
    /// The newest version there is.
    pub target_version: String,
    /// Voters of that version.
    pub target_voters: Vec<String>,
    /// Others of that version.
    pub target_non_voters: Vec<String>,
    /// Voters of older versions.
    pub other_voters: Vec<String>,
    /// Others of older versions.
    pub other_non_voters: Vec<String>,
}

/// The cluster as the leader's autopilot sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AutopilotState {
    /// Every member, the older of two of one name first.
    pub servers: Vec<AutopilotServer>,
    /// Healthy voters that may fail before the cluster stops.
    pub failure_tolerance: usize,
    /// Change of version.
    pub upgrade: AutopilotUpgrade,
}

/// Why a request could not be forwarded to the leader.
#[derive(Debug, thiserror::Error)]
pub enum ForwardError {
    /// There was no leader until the deadline; the request was never sent.
    #[error("no leader")]
    NoLeader,
    /// The request was not sent.
    #[error("the leader could not be reached: {0}")]
    NotSent(String),
    /// The request was sent and no answer came: it may have been carried out.
    #[error("the connection to the leader broke after the request was sent: {0}")]
    Unknown(String),
}
