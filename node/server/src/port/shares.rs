//! Recovery and unseal keys.

use std::time::Instant;

use async_trait::async_trait;
use strongroom_core::{
    ports::{NewShares, NodeShares, ShamirConfig, ShareDigests, StoreError, StoredBatch},
    request_id::RequestId,
    storage::StorageError,
};
use strongroom_seal::{hsm::shared_key, shares};
use zeroize::Zeroizing;

use super::NodePort;
use crate::rotation::{key_status, recovery};

#[async_trait]
impl NodeShares for NodePort {
    async fn is_recovery_key(&self, shares: &[Zeroizing<Vec<u8>>]) -> Result<bool, StorageError> {
        let unsealed = self.0.unsealed().ok_or(StoreError::Superseded)?;
        recovery::verify_shares(&unsealed.key_store, shares).await
    }

    /// Returns the number of recovery shares and their threshold.
    async fn sharing(&self) -> Result<ShamirConfig, StorageError> {
        let unsealed = self.0.unsealed().ok_or(StoreError::Superseded)?;
        recovery::read_share_config(&unsealed.key_store).await
    }

    fn new_shares(&self, sharing: ShamirConfig) -> Result<NewShares, StorageError> {
        recovery::new_shares(sharing)
    }

    /// Whether `shares` combine to `key`.
    fn add_up_to(&self, shares: &[Zeroizing<Vec<u8>>], key: &[u8]) -> bool {
        recovery::shares_match_key(shares, key)
    }

    /// Builds the batch of writes that makes `key` the recovery key.
    async fn recovery_key_rows(
        &self,
        key: &[u8],
        sharing: ShamirConfig,
    ) -> Result<StoredBatch, StorageError> {
        let unsealed = self.0.unsealed().ok_or(StoreError::Superseded)?;
        recovery::recovery_key_replacement_batch(&unsealed.key_store, key, sharing).await
    }

    async fn nodes_with_old_unseal_keys(&self, deadline: Instant) -> Vec<String> {
        match self.0.unsealed() {
            Some(unsealed) if self.0.config.seal.needs_unseal_keys() => {
                key_status::nodes_with_old_unseal_keys(
                    &unsealed.key_store,
                    &unsealed.serving,
                    deadline,
                )
                .await
            }
            Some(_) | None => Vec::new(),
        }
    }

    async fn rotate_root_key(
        &self,
        request: &RequestId,
        deadline: Instant,
    ) -> Result<(), StorageError> {
        let unsealed = self.0.unsealed().ok_or(StoreError::Superseded)?;
        recovery::rotate_root_key(&unsealed.key_store, request, deadline).await
    }

    fn digests(&self) -> Option<&dyn ShareDigests> {
        Some(self)
    }
}

#[async_trait]
impl ShareDigests for NodePort {
    fn key_digest(&self, key: &[u8]) -> [u8; 32] {
        shared_key::digest(key)
    }

    async fn current_key_digest(&self) -> Result<[u8; 32], StorageError> {
        let unsealed = self.0.unsealed().ok_or(StoreError::Superseded)?;
        recovery::current_key_digest(&unsealed.key_store).await
    }

    fn derive_all(&self, given: &[Zeroizing<Vec<u8>>]) -> Option<NewShares> {
        let key = shares::combine(given, u8::try_from(given.len()).ok()?).ok()?;
        Some(NewShares {
            key: key.into_zeroizing(),
            shares: shares::derive_all(given).ok()?,
        })
    }
}
