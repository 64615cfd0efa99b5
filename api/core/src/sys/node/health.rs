//! The node's health interface, used by `sys/seal/status.rs` and `sys/cluster/nodes.rs`.

use async_trait::async_trait;

use crate::ports::{LeaderStatus, NodeVitals, UnsealCheck};

/// Whether this node can serve, and whether it could after a restart.
#[async_trait]
pub trait NodeHealth: Send + Sync {
    /// The response of `sys/leader`. Called only while the node is unsealed.
    fn leader_status(&self) -> LeaderStatus;
    /// This node's health report. Cheap, and never calls the HSM.
    fn vitals(&self) -> NodeVitals;
    /// The damage that this node has found in its storage and not repaired yet. Cheap. The text may name files.
    fn storage_damage(&self) -> Option<String> {
        None
    }
    /// Whether this node is new and the cluster, until a pending promotion, cannot lose a voter.
    async fn awaits_promotion(&self) -> bool {
        false
    }
    /// The result of the last check whether this node could auto-unseal. `None` if it is sealed, or has not checked yet.
    fn unseal_trial(&self) -> Option<UnsealCheck> {
        None
    }
    /// Whether the node is unsealed, and its seal responds but does not decrypt with the cluster's key. Never calls the seal.
    fn has_failed_seal_proof(&self) -> bool {
        false
    }
    /// Checks now whether this node could auto-unseal. Returns the reason if it could not.
    async fn try_unseal(&self) -> Option<String> {
        self.unseal_trial().and_then(|trial| trial.why)
    }
    /// Whether the node is about to stop. `sys/health` reports this before anything else changes, so that a load balancer routes requests elsewhere while this node still serves those in flight.
    fn is_leaving(&self) -> bool {
        false
    }
    /// Whether the node is the leader, or has heard from one within the time that an election can take.
    fn has_leader(&self) -> bool {
        true
    }
}
