//! The phases of a node.

use std::sync::Arc;

use strongroom_seal::config::SealConfig;

use crate::unsealed_node::UnsealedNode;

/// The node's position in its lifecycle.
pub(crate) enum NodePhase {
    /// The data directory has not been opened, and its files alone do not show whether this node is
    /// in a cluster: it may be new, or its init or join was interrupted.
    Starting,
    /// The node is in no cluster yet. `reason` says why a join is not progressing, for
    /// `sys/seal-status`.
    Uninitialized { reason: Option<String> },
    /// The node can join a cluster, or create one from a snapshot, as soon as operators have
    /// provided that cluster's unseal keys. Nothing of the cluster is on disk yet.
    Joining {
        config: SealConfig,
        source: JoinSource,
        reason: String,
    },
    /// The keys are still wrapped; `reason` says why.
    Sealed {
        config: SealConfig,
        reason: String,
        /// An unseal attempt has failed, so there is no telling how long unsealing will take.
        unseal_failed: bool,
    },
    /// Raft is running and the keyring is decrypted.
    Unsealed(Arc<UnsealedNode>),
    /// The cluster has removed this node.
    Removed { config: SealConfig },
}

/// Where a node in [`NodePhase::Joining`] gets its cluster from.
pub(crate) enum JoinSource {
    /// Another node. The join continues as soon as the unseal keys are complete.
    Peer,
    /// A snapshot, which the operator must restore again after providing its unseal keys.
    Snapshot,
}
