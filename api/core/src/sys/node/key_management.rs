//! What `sys/seal` needs from the node for key rotation and the seal report.

use std::time::Instant;

use async_trait::async_trait;

use crate::{
    ports::{
        ClusterError, ClusterKeys, OuterEncryption, RequestId, SealInventory, StoreError,
        ValueHeader,
    },
    state::{
        rewrap::ValueCounts,
        seal_keys::{self, PhysicalKey},
    },
    storage::StorageError,
};

/// Rotation and inventory of the barrier keys, the seal keys and the cluster CA.
#[async_trait]
pub trait NodeKeyManagement: Send + Sync {
    /// Replaces the barrier's key; what older ones have encrypted stays readable. Only the leader can. Once for each `request`, however often
    /// it comes. When it returns, this node encrypts by the new one.
    async fn rotate_barrier_key(
        &self,
        request: &RequestId,
        deadline: Instant,
    ) -> Result<(), StorageError>;
    /// Has another key of the HSM's take over; `Some`: what that waits for. Only the leader can. Once for each `request`, however often it comes.
    async fn rotate_seal_key(
        &self,
        request: &RequestId,
        deadline: Instant,
    ) -> Result<Option<String>, ClusterError>;
    /// Has the nodes know one another by another CA, step by step, in the background. Only the leader can. Once for each `request`.
    async fn rotate_cluster_ca(
        &self,
        request: &RequestId,
        deadline: Instant,
    ) -> Result<(), StorageError>;
    /// Every key of the cluster.
    async fn keys(&self) -> Result<ClusterKeys, StorageError>;
    /// Every physical seal key, and whether it may be destroyed. `counts` were read after a linearization.
    async fn physical_keys(
        &self,
        counts: &ValueCounts,
        _deadline: Instant,
    ) -> Result<Vec<PhysicalKey>, StorageError> {
        Ok(seal_keys::list_unchecked_keys(self.keys().await?, counts))
    }
    /// What the header of a stored value says. Does not ask the HSM.
    fn value_header(&self, _stored: &[u8]) -> ValueHeader {
        ValueHeader {
            outer: OuterEncryption::Unrecognized,
            version: 0,
            parts: 0,
        }
    }
    /// The seal keys, for the seal report. Asks the HSMs for their attributes only if given a time to wait until.
    async fn seal_inventory(
        &self,
        _attributes_until: Option<Instant>,
    ) -> Result<SealInventory, StorageError> {
        let reason = "this node cannot report on its seals";
        Err(StoreError::Fatal(reason.to_owned()).into())
    }
    /// Fails if another member may be able to read the value under this stored key, which this node cannot.
    async fn confirm_unreadable(
        &self,
        _key: &[u8],
        _deadline: Instant,
    ) -> Result<(), ClusterError> {
        let reason = "this node cannot query the other nodes";
        Err(ClusterError::Refused(reason.to_owned()))
    }
    /// Cancels a change of the seal key that has not taken over, and returns warnings. Only the leader can.
    async fn cancel_seal_key_change(&self) -> Result<Vec<String>, ClusterError> {
        let reason = "this node cannot cancel a seal key change";
        Err(ClusterError::Refused(reason.to_owned()))
    }
}
