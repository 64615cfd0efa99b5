//! Leadership, membership and autopilot.

pub use strongroom_responses::cluster::LeaderStatus;

/// This node's current role in the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NodeRole {
    /// This node accepts writes. It has applied the first entry of its own term.
    Leader,
    /// Another node is the leader.
    Follower {
        /// The leader's `api_addr`, e.g. `https://10.0.0.2:8200`.
        leader_api_addr: String,
    },
    /// No leader is known.
    NoLeader,
}

/// The result of asking the leader to transfer leadership to a node whose seal works.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum SealFailover {
    /// This node is no longer the leader.
    OtherLeader,
    /// This node's own seal works, so it remains the leader.
    SealWorks,
    /// No other node can take over.
    Impossible,
}

/// One node in `sys/ha-status` and `sys/storage/raft/configuration`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterMember {
    /// The operator's `node_id`.
    pub name: String,
    /// The host name that the node reported.
    pub hostname: String,
    /// The node's `api_addr`.
    pub api_addr: String,
    /// `host:port` of the cluster port.
    pub cluster_addr: String,
    /// The node's software version.
    pub version: String,
    /// Whether the node is the leader.
    pub leader: bool,
    /// Whether the node is a voter.
    pub voter: bool,
    /// The version that autopilot uses for the node in upgrade migrations.
    pub upgrade_version: String,
    /// The node's redundancy zone. Empty if it has none.
    pub redundancy_zone: String,
    /// When the leader last heard from the node (Vault's "echo"), in RFC 3339 format. Known only on
    /// the leader, and never for the leader itself.
    pub last_echo: Option<String>,
}

/// A change to one node's membership.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerChange {
    /// Removes the node from the cluster.
    Remove,
    /// Allows the node to become a voter again.
    Promote,
    /// Makes the node a non-voter.
    Demote,
}

/// Why leadership or membership was not changed.
#[derive(Debug, thiserror::Error)]
pub enum ClusterError {
    /// Nothing changed. Another node is the leader and can make the change.
    #[error("this node is not the leader")]
    NotLeader,
    /// The change was rejected, and nothing changed. The message tells the caller why.
    #[error("{0}")]
    Refused(String),
    /// Nothing changed, or the outcome is unknown. The caller should retry.
    #[error("{0}")]
    Unavailable(String),
    /// An internal error. The message is for the log.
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
    /// The node's software version.
    pub version: String,
    /// The version that autopilot uses for the node in upgrade migrations.
    pub upgrade_version: String,
    /// The node's redundancy zone. Empty if it has none.
    pub redundancy_zone: String,
    /// Whether the node responds to the leader.
    pub alive: bool,
    /// Whether the node responds and keeps up with the log.
    pub healthy: bool,
    /// Whether the node is the leader.
    pub leader: bool,
    /// Whether the node is currently a voter.
    pub voter: bool,
    /// Whether the node is a permanent non-voter.
    pub non_voter: bool,
    /// The time since the node last responded.
    pub last_contact: std::time::Duration,
    /// The term of the node's last log entry.
    pub last_term: u64,
    /// The index of the node's last log entry.
    pub last_index: u64,
    /// When the node's health last changed, in RFC 3339 format.
    pub stable_since: String,
}

/// The upgrade migration in `autopilot/state`. The lists hold node IDs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AutopilotUpgrade {
    /// The status of the migration, as Vault names it.
    pub status: String,
    /// The newest version in the cluster.
    pub target_version: String,
    /// Voters with the target version.
    pub target_voters: Vec<String>,
    /// Non-voters with the target version.
    pub target_non_voters: Vec<String>,
    /// Voters with an older version.
    pub other_voters: Vec<String>,
    /// Non-voters with an older version.
    pub other_non_voters: Vec<String>,
}

/// The cluster as the leader's autopilot sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AutopilotState {
    /// Every member. If two have the same node ID, the older one comes first.
    pub servers: Vec<AutopilotServer>,
    /// The number of healthy voters that can fail without loss of quorum.
    pub failure_tolerance: usize,
    /// The state of the upgrade migration.
    pub upgrade: AutopilotUpgrade,
}

/// Why a request could not be forwarded to the leader.
#[derive(Debug, thiserror::Error)]
pub enum ForwardError {
    /// No leader was known before the deadline, so the request was not sent.
    #[error("no leader")]
    NoLeader,
    /// The request was not sent.
    #[error("the leader could not be reached: {0}")]
    NotSent(String),
    /// The request was sent, but no response arrived. It may have been executed.
    #[error("the connection to the leader broke after the request was sent: {0}")]
    Unknown(String),
}
