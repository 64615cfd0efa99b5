//! The node's interface for key rotation and the seal report, used by `operations/keys/`.

use std::time::Instant;

use async_trait::async_trait;

use crate::{
    ports::{
        ClusterError, ClusterKeys, CoreKeyVerification, OuterEncryption, RequestId, SealEvidence,
        SealInventory, SealKeyChange, StoreError, ValueHeader,
    },
    state::{
        rewrap::ValueCounts,
        seal_keys::{self, PhysicalKey, PhysicalKeyStatus},
    },
    storage::StorageError,
};

/// Rotation and inventory of the barrier keys, the seal keys and the cluster CA.
#[async_trait]
pub trait NodeKeyManagement: Send + Sync {
    /// Rotates the barrier key. Data encrypted with older keys stays readable. Succeeds only on the
    /// leader, and is idempotent per `request`. When it returns, this node encrypts with the new
    /// key.
    async fn rotate_barrier_key(
        &self,
        request: &RequestId,
        deadline: Instant,
    ) -> Result<(), StorageError>;
    /// Rotates the seal key in the HSM. Returns the reason if the new key cannot become active yet.
    /// Succeeds only on the leader, and is idempotent per `request`.
    async fn rotate_seal_key(
        &self,
        request: &RequestId,
        deadline: Instant,
    ) -> Result<Option<String>, ClusterError>;
    /// The fallbacks and weaknesses of the newest seal key, if this node has prepared it.
    fn new_seal_key_warnings(&self) -> Vec<String> {
        Vec::new()
    }
    /// Starts a stepwise background rotation of the CA that authenticates nodes to each other.
    /// Succeeds only on the leader, and is idempotent per `request`.
    async fn rotate_cluster_ca(
        &self,
        request: &RequestId,
        deadline: Instant,
    ) -> Result<(), StorageError>;
    /// The status of the cluster's seal keys and barrier keys, without key material.
    async fn keys(&self) -> Result<ClusterKeys, StorageError>;
    /// Like [`NodeKeyManagement::keys`], and also tells a pending change of keys from a member that
    /// is merely unreachable.
    async fn keys_and_change(&self) -> Result<(ClusterKeys, SealKeyChange), StorageError> {
        let keys = self.keys().await?;
        if keys.behind.is_empty() && keys.waits_for.is_none() {
            return Ok((keys, SealKeyChange::None));
        }
        Ok((keys, SealKeyChange::Pending))
    }
    /// Whether this node has a disabled seal that stored values or members may still need. Does not
    /// wait for other nodes.
    async fn needs_disabled_seal(&self) -> bool {
        false
    }
    /// Every physical seal key (a key object in an HSM or another seal), and whether it may be
    /// destroyed. `counts` must have been read after waiting for a read index.
    async fn physical_keys(
        &self,
        counts: &ValueCounts,
        _deadline: Instant,
    ) -> Result<Vec<PhysicalKey>, StorageError> {
        Ok(seal_keys::list_unchecked_keys(self.keys().await?, counts))
    }
    /// Like [`NodeKeyManagement::physical_keys`], and also reports which keys are gone, and which
    /// ones manually saved snapshots need.
    async fn physical_key_statuses(
        &self,
        counts: &ValueCounts,
        deadline: Instant,
    ) -> Result<Vec<PhysicalKeyStatus>, StorageError> {
        let keys = self.physical_keys(counts, deadline).await?;
        Ok(keys.into_iter().map(Into::into).collect())
    }
    /// Parses the header of a stored value. Does not call the HSM.
    fn value_header(&self, _stored: &[u8]) -> ValueHeader {
        ValueHeader {
            outer: OuterEncryption::Unrecognized,
            version: 0,
            parts: 0,
        }
    }
    /// The seal keys, for the seal report (which keys and layers protect the stored values).
    /// Queries the HSMs for key attributes only if `attributes_until` gives a deadline, which it
    /// never does for a node that has [`NodeKeyManagement::seal_evidence`].
    async fn seal_inventory(
        &self,
        _attributes_until: Option<Instant>,
    ) -> Result<SealInventory, StorageError> {
        let reason = "this node cannot report on its seals";
        Err(StoreError::Fatal(reason.to_owned()).into())
    }
    /// Asks every member about its tokens and seal keys, for the seal report. What is not reported
    /// by `deadline` is unknown. `None` if this node cannot ask.
    async fn seal_evidence(
        &self,
        _deadline: Instant,
    ) -> Result<Option<SealEvidence>, StorageError> {
        Ok(None)
    }
    /// Like [`Self::seal_evidence`], and also returns the members' notes for the report.
    async fn seal_evidence_with_notes(
        &self,
        deadline: Instant,
    ) -> Result<(Option<SealEvidence>, Vec<String>), StorageError> {
        Ok((self.seal_evidence(deadline).await?, Vec::new()))
    }
    /// Decrypts the root key, the recovery key and the keyring with every seal that has wrapped
    /// them. Fails if one of those seals is unavailable.
    async fn verify_core_keys(&self) -> Result<Vec<CoreKeyVerification>, StorageError> {
        let reason = "this node cannot verify its keys";
        Err(StoreError::Fatal(reason.to_owned()).into())
    }
    /// For a value that this node cannot decrypt, fails if another member may be able to. `key` is
    /// the value's stored key.
    async fn confirm_unreadable(
        &self,
        _key: &[u8],
        _deadline: Instant,
    ) -> Result<(), ClusterError> {
        let reason = "this node cannot query the other nodes";
        Err(ClusterError::Refused(reason.to_owned()))
    }
    /// Allows the change back to the retired seal key that every member is configured for. Succeeds
    /// only on the leader.
    async fn revert_seal_key(&self) -> Result<(), ClusterError> {
        let reason = "this node cannot return to a retired seal key";
        Err(ClusterError::Refused(reason.to_owned()))
    }
    /// Cancels a seal key change whose new key is not active yet, and returns warnings. Succeeds
    /// only on the leader.
    async fn cancel_seal_key_change(&self) -> Result<Vec<String>, ClusterError> {
        let reason = "this node cannot cancel a seal key change";
        Err(ClusterError::Refused(reason.to_owned()))
    }
}
