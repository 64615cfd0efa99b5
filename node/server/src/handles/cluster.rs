//! The handle for this node's cluster membership.

use std::sync::Arc;

use strongroom_raft::{LogIndex, Raft, RaftId};
use tokio::sync::RwLock;

use crate::net::forward::Forwarder;

/// Raft, and the connections to the other members.
pub(crate) struct NodeClusterHandle {
    pub(crate) raft: Raft,
    /// This node's Raft ID.
    pub(crate) raft_id: RaftId,
    /// The cluster ID.
    pub(crate) id: [u8; 16],
    /// The cluster's name.
    pub(crate) name: String,
    pub(crate) forwarder: Arc<Forwarder>,
    /// Held for reading while a joining node is admitted. Held for writing while the leader checks
    /// that all members support a higher feature level, while that level is committed, and while a
    /// restore is committed.
    pub(crate) join_lock: RwLock<()>,
}

impl NodeClusterHandle {
    /// The last log index that this node has applied.
    pub(crate) fn applied(&self) -> LogIndex {
        LogIndex(self.raft.state().applied())
    }
}
