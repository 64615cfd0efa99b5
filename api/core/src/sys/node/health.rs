//! The node's health interface, used by the status endpoints, `sys/nodes` and `sys/check`.

use std::time::Duration;

use async_trait::async_trait;

use crate::ports::{Conditions, LeaderStatus, NodeVitals, UnsealCheck};

/// Whether this node can serve, and whether it could after a restart.
#[async_trait]
pub trait NodeHealth: Send + Sync {
    /// The response of `sys/leader`. Called only while the node is unsealed.
    fn leader_status(&self) -> LeaderStatus;
    /// This node's health report. Cheap, and never calls the HSM.
    fn vitals(&self) -> NodeVitals;
    /// Everything that keeps this node from serving, or needs an operator's attention. Cheap, and
    /// never calls the HSM. If this is `None`, `sys/health` asks the other methods.
    fn conditions(&self) -> Option<Conditions> {
        None
    }
    /// Examines now what the node otherwise examines periodically for [`NodeHealth::conditions`].
    async fn refresh_conditions(&self) {}
    /// Notes that `sys/health` was requested.
    fn record_health_check(&self) {}
    /// The time since `sys/health` was last requested, or else since the node started.
    fn time_without_health_check(&self) -> Option<Duration> {
        None
    }
    /// The damage that this node has found in its storage and not repaired yet. Cheap. The text may
    /// name files.
    fn storage_damage(&self) -> Option<String> {
        None
    }
    /// Whether this node has just joined, and stopping a voter would cost the quorum until a
    /// pending promotion or demotion has happened. `sys/health` fails meanwhile, so that an
    /// orchestrator does not stop the next node.
    async fn awaits_promotion(&self) -> bool {
        false
    }
    /// The result of the last unseal trial: the check that the seal still decrypts the stored root
    /// key and keyring, so that this node could auto-unseal. `None` if it is sealed, or has not
    /// checked yet.
    fn unseal_trial(&self) -> Option<UnsealCheck> {
        None
    }
    /// Whether the node is unsealed, and its seal key has failed the proof that it is the cluster's
    /// key: the seal responds, but does not decrypt with that key. Never calls the seal.
    fn has_failed_seal_proof(&self) -> bool {
        false
    }
    /// Whether a node with damaged storage, failing audit devices or a failed seal proof should
    /// leave the load balancer: another node would serve better, or this one can read nothing.
    async fn should_shed_traffic(&self) -> bool {
        true
    }
    /// Runs an unseal trial now, which does not unseal anything. Returns the reason if this node
    /// could not auto-unseal.
    async fn try_unseal(&self) -> Option<String> {
        self.unseal_trial().and_then(|trial| trial.why)
    }
    /// Whether the node is about to stop. `sys/health` reports this before the shutdown begins, so
    /// that a load balancer routes requests elsewhere while this node still serves those in flight.
    fn is_leaving(&self) -> bool {
        false
    }
    /// Whether the node is the leader, or has heard from one within the time that an election can
    /// take.
    fn has_leader(&self) -> bool {
        true
    }
}
