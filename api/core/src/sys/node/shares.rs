//! The node's interface for key shares, used by the handlers in `sys/seal/shares/`.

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
    /// Whether `shares`, a threshold of them, reconstruct the cluster's recovery key. Calls the HSM
    /// once.
    async fn is_recovery_key(&self, shares: &[Zeroizing<Vec<u8>>]) -> Result<bool, StorageError>;
    /// The number of shares and the threshold of the recovery key, according to this node's state.
    async fn sharing(&self) -> Result<ShamirConfig, StorageError>;
    /// Generates a key and splits it into shares.
    fn new_shares(&self, sharing: ShamirConfig) -> Result<NewShares, StorageError>;
    /// Whether `shares`, a threshold of them, combine to `key` by Shamir's scheme. Does not call
    /// the HSM.
    fn add_up_to(&self, shares: &[Zeroizing<Vec<u8>>], key: &[u8]) -> bool;
    /// The writes and preconditions, on stored keys, that replace the cluster's recovery key with
    /// `key`. Commits nothing. Calls the HSM.
    async fn recovery_key_rows(
        &self,
        key: &[u8],
        sharing: ShamirConfig,
    ) -> Result<StoredBatch, StorageError>;
    /// Names of the members that would still ask for earlier unseal keys at their next start. Gives
    /// them a few seconds to store the seal bundle that the new unseal keys decrypt, and returns
    /// well before `deadline`.
    async fn nodes_with_old_unseal_keys(&self, _deadline: Instant) -> Vec<String> {
        Vec::new()
    }
    /// Rotates the root key, which encrypts the keyring. Succeeds only on the leader.
    async fn rotate_root_key(
        &self,
        request: &RequestId,
        deadline: Instant,
    ) -> Result<(), StorageError>;
    /// `None` if this node cannot record key holders.
    fn digests(&self) -> Option<&dyn ShareDigests> {
        None
    }
}

/// Relates shares to their key, for the record of key holders.
#[async_trait]
pub trait ShareDigests: Send + Sync {
    /// A one-way digest that identifies `key`.
    fn key_digest(&self, key: &[u8]) -> [u8; 32];
    /// The [digest](ShareDigests::key_digest) of the cluster's recovery key. Calls the HSM once.
    async fn current_key_digest(&self) -> Result<[u8; 32], StorageError>;
    /// The key that `shares`, a threshold of them, combine to, and every share that its split can
    /// have. `None` if they are malformed.
    fn derive_all(&self, shares: &[Zeroizing<Vec<u8>>]) -> Option<NewShares>;
}
