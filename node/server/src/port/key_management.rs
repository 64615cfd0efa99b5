//! Rotation and inventory of keys, and the evidence for the seal report.

use std::time::Instant;

use async_trait::async_trait;
use strongroom_base::errors::format_chain;
use strongroom_core::{
    ports::{ClusterError, ClusterKeys, NodeKeyManagement, SealKeyChange, StoreError},
    request_id::RequestId,
    rewrap::ValueCounts,
    seal_keys::PhysicalKeyStatus,
    storage::StorageError,
};

use super::{NodePort, seal_evidence, seal_report};
use crate::rotation::{self, cluster_ca, inventory, key_change, key_status, retired_key, seal_key};

#[async_trait]
impl NodeKeyManagement for NodePort {
    async fn rotate_barrier_key(
        &self,
        request: &RequestId,
        deadline: Instant,
    ) -> Result<(), StorageError> {
        let unsealed = self.0.unsealed().ok_or(StoreError::Superseded)?;
        rotation::rotate_barrier_key(&unsealed.key_store, &unsealed.serving, request, deadline)
            .await
    }

    async fn rotate_seal_key(
        &self,
        request: &RequestId,
        deadline: Instant,
    ) -> Result<Option<String>, ClusterError> {
        let unsealed = self.0.unsealed().ok_or(ClusterError::NotLeader)?;
        seal_key::request_rotation(&unsealed.seal_key_rotation, request, deadline).await
    }

    fn new_seal_key_warnings(&self) -> Vec<String> {
        let unsealed = self.0.unsealed();
        unsealed
            .and_then(|unsealed| seal_key::new_key_warnings(&unsealed.seal_key_rotation))
            .unwrap_or_default()
    }

    async fn rotate_cluster_ca(
        &self,
        request: &RequestId,
        deadline: Instant,
    ) -> Result<(), StorageError> {
        let unsealed = self.0.unsealed().ok_or(StoreError::Superseded)?;
        cluster_ca::begin_rotation(
            &unsealed.cluster,
            &unsealed.key_store,
            &unsealed.serving,
            request,
            deadline,
        )
        .await
    }

    async fn keys(&self) -> Result<ClusterKeys, StorageError> {
        Ok(self.keys_and_change().await?.0)
    }

    async fn keys_and_change(&self) -> Result<(ClusterKeys, SealKeyChange), StorageError> {
        match self.0.unsealed() {
            Some(unsealed) => key_status::cluster_keys(&unsealed.seal_key_rotation).await,
            None => Err(StoreError::Superseded.into()),
        }
    }

    async fn needs_disabled_seal(&self) -> bool {
        match self.0.unsealed() {
            Some(unsealed) => key_status::needs_disabled_seal(&unsealed.seal_key_rotation).await,
            None => false,
        }
    }

    async fn physical_key_statuses(
        &self,
        counts: &ValueCounts,
        deadline: Instant,
    ) -> Result<Vec<PhysicalKeyStatus>, StorageError> {
        let unsealed = self.0.unsealed().ok_or(StoreError::Superseded)?;
        inventory::physical_keys(&unsealed.key_reporter, counts, deadline).await
    }

    fn value_header(&self, stored: &[u8]) -> strongroom_core::ports::ValueHeader {
        seal_report::value_header(stored)
    }

    async fn seal_inventory(
        &self,
        _attributes_until: Option<Instant>,
    ) -> Result<strongroom_core::ports::SealInventory, StorageError> {
        seal_report::inventory(&self.0)
    }

    async fn seal_evidence_with_notes(
        &self,
        deadline: Instant,
    ) -> Result<(Option<strongroom_core::ports::SealEvidence>, Vec<String>), StorageError> {
        let (evidence, notes) = seal_evidence::collect(&self.0, deadline).await?;
        Ok((Some(evidence), notes))
    }

    async fn verify_core_keys(
        &self,
    ) -> Result<Vec<strongroom_core::ports::CoreKeyVerification>, StorageError> {
        seal_report::verify_core_keys(&self.0).await
    }

    async fn confirm_unreadable(&self, key: &[u8], deadline: Instant) -> Result<(), ClusterError> {
        let unsealed = self.0.unsealed().ok_or(ClusterError::NotLeader)?;
        let confirmed = rotation::unreadable_value::confirm_unreadable(
            &self.0.hsm,
            &unsealed.cluster,
            key,
            deadline,
        );
        confirmed
            .await
            .map_err(|error| ClusterError::Refused(format_chain(&error)))
    }

    async fn revert_seal_key(&self) -> Result<(), ClusterError> {
        let unsealed = self.0.unsealed().ok_or(ClusterError::NotLeader)?;
        retired_key::revert(&unsealed.seal_key_rotation).await
    }

    async fn cancel_seal_key_change(&self) -> Result<Vec<String>, ClusterError> {
        let unsealed = self.0.unsealed().ok_or(ClusterError::NotLeader)?;
        key_change::cancel(&unsealed.seal_key_rotation).await
    }
}
