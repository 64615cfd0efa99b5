//! What `sys/seal/shares` needs from the node.

use std::time::Instant;

use async_trait::async_trait;
use zeroize::Zeroizing;

use crate::{
    ports::{NewShares, RequestId, ShamirConfig, StoredBatch},
    storage::StorageError,
};

/// The recovery or unseal key, its shares, and the root key.
#[async_trait]
pub trait NodeShares: Send + Sync {
    /// Whether `shares`, as many as are needed, add up to the cluster's recovery key. Asks the HSM, once.
    async fn is_recovery_key(&self, shares: &[Zeroizing<Vec<u8>>]) -> Result<bool, StorageError>;
    /// How the recovery key is shared, by this node's state.
    async fn sharing(&self) -> Result<ShamirConfig, StorageError>;
    /// A new key and its shares.
    fn new_shares(&self, sharing: ShamirConfig) -> Result<NewShares, StorageError>;
    /// Whether `shares`, as many as are needed, add up to `key`.
    fn add_up_to(&self, shares: &[Zeroizing<Vec<u8>>], key: &[u8]) -> bool;
    /// What has to be written, and on which conditions, for `key` to take the place of the cluster's recovery key. Asks the HSM.
    async fn recovery_key_rows(
        &self,
        key: &[u8],
        sharing: ShamirConfig,
    ) -> Result<StoredBatch, StorageError>;
    /// Names of the members that would still ask for earlier unseal keys at their next start. Gives them a few seconds to store the new
    /// ones, and returns well before `deadline`.
    async fn nodes_with_old_unseal_keys(&self, _deadline: Instant) -> Vec<String> {
        Vec::new()
    }
    /// Replaces the root key, by which the keyring is encrypted. Only the leader can.
    async fn rotate_root_key(
        &self,
        request: &RequestId,
        deadline: Instant,
    ) -> Result<(), StorageError>;
}
