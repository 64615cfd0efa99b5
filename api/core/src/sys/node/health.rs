//! What `sys/seal/status.rs` and `sys/cluster/nodes.rs` report about the node.

use async_trait::async_trait;

use crate::ports::{LeaderStatus, NodeVitals, UnsealCheck};

/// Whether this node can serve, and whether it could after a restart.
#[async_trait]
pub trait NodeHealth: Send + Sync {
    /// `sys/leader`; only asked while unsealed.
    fn leader_status(&self) -> LeaderStatus;
    /// How this node is. Cheap, and never asks the HSM.
    fn vitals(&self) -> NodeVitals;
    /// The damage that this node has found in its storage and not repaired yet. Cheap. The text may name files.
    fn storage_damage(&self) -> Option<String> {
        None
    }
    /// Whether this node is new and the cluster, until a pending promotion, cannot lose a voter.
    async fn awaits_promotion(&self) -> bool {
        false
    }
    /// Whether this node could unseal itself again now. `None`: it is sealed, or has not tried yet.
    fn unseal_trial(&self) -> Option<UnsealCheck> {
        None
    }
    /// Whether the node is unsealed, and its seal responds but does not decrypt with the cluster's key. Never calls the seal.
    fn has_failed_seal_proof(&self) -> bool {
        false
    }
    /// Tries it now. Why this node could not unseal itself; `None`: it could.
    async fn try_unseal(&self) -> Option<String> {
        self.unseal_trial().and_then(|trial| trial.why)
    }
    /// Whether the node is about to stop: `sys/health` says so before anything else changes, so that a load balancer
    /// sends requests elsewhere while this node still serves those it has.
    fn is_leaving(&self) -> bool {
        false
    }
    /// Whether the node leads, or has heard of a leader within a time in which any election ends.
    fn has_leader(&self) -> bool {
        true
    }
}
