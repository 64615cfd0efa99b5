//! Implements the API's trait for DR replication.
//!
//! An `Operation` is one operator request on the leader; an *operation token* is Vault's DR
//! operation token.

use std::{collections::BTreeMap, sync::Arc, time::Instant};

use async_trait::async_trait;
use strongroom_base::clock;
use strongroom_core::ports::{
    ClusterError,
    replication::{
        DrOperationToken, DrReplication, DrStatus, DrVerificationResult, SecondaryTokenRequest,
    },
};
use tracing::Instrument as _;
use zeroize::Zeroizing;

use super::NodePort;
use crate::{
    replication::{
        secondary::operation_tokens,
        shared::{
            fence,
            operations::{Operation, PrimaryUpdate},
        },
        status,
    },
    tasks::audit_evidence,
};

impl NodePort {
    async fn operation(&self, deadline: Instant) -> Result<Operation, ClusterError> {
        let unsealed = self.0.unsealed().ok_or(ClusterError::NotLeader)?;
        Ok(Operation::begin(&unsealed.replication, deadline).await?)
    }
}

#[async_trait]
impl DrReplication for NodePort {
    async fn status(&self) -> Option<DrStatus> {
        status::current(&self.0.unsealed()?.replication).await
    }

    async fn enable_primary(
        &self,
        cluster_addr: &str,
        deadline: Instant,
    ) -> Result<(), ClusterError> {
        self.operation(deadline)
            .await?
            .enable_primary(cluster_addr)
            .await
    }

    async fn disable_primary(&self, deadline: Instant) -> Result<(), ClusterError> {
        self.operation(deadline).await?.disable_primary().await
    }

    async fn demote(&self, deadline: Instant) -> Result<(), ClusterError> {
        let operation = self.operation(deadline).await?;
        if let Some(unsealed) = self.0.unsealed() {
            let node = &unsealed.replication;
            let members = audit_evidence::flush_members(node, |_| true);
            tokio::join!(audit_evidence::flush(node), members);
        }
        operation.demote().await
    }

    async fn secondary_token(
        &self,
        request: SecondaryTokenRequest,
        deadline: Instant,
    ) -> Result<Zeroizing<String>, ClusterError> {
        self.operation(deadline)
            .await?
            .secondary_token(request)
            .await
    }

    async fn revoke_secondary(&self, id: &str, deadline: Instant) -> Result<(), ClusterError> {
        self.operation(deadline).await?.revoke_secondary(id).await
    }

    async fn generate_public_key(&self, deadline: Instant) -> Result<String, ClusterError> {
        self.operation(deadline).await?.generate_public_key().await
    }

    async fn enable_secondary(&self, token: &str, deadline: Instant) -> Result<(), ClusterError> {
        self.operation(deadline)
            .await?
            .enable_secondary(token)
            .await
    }

    async fn update_primary(
        &self,
        token: &str,
        addresses: &[String],
        deadline: Instant,
    ) -> Result<(), ClusterError> {
        self.operation(deadline)
            .await?
            .update_primary(token, addresses, PrimaryUpdate::Checked)
            .await
    }

    async fn force_update_primary(
        &self,
        token: &str,
        addresses: &[String],
        deadline: Instant,
    ) -> Result<(), ClusterError> {
        let operation = self.operation(deadline).await?;
        operation
            .update_primary(token, addresses, PrimaryUpdate::Forced)
            .await
    }

    async fn resume(&self, deadline: Instant) -> Result<(), ClusterError> {
        self.operation(deadline).await?.resume().await
    }

    async fn clear_former_primary(&self, deadline: Instant) -> Result<(), ClusterError> {
        self.operation(deadline).await?.clear_former_primary().await
    }

    fn is_demoted(&self) -> bool {
        let active = self.0.unsealed().and_then(|it| it.serving.active_core());
        active.is_some_and(|active| active.keys.replication().role().is_demoted())
    }

    fn is_fenced(&self) -> bool {
        let unsealed = self.0.unsealed();
        unsealed.is_some_and(|unsealed| fence::cause(&unsealed.replication).is_some())
    }

    fn is_cut_off(&self) -> bool {
        let unsealed = self.0.unsealed();
        unsealed.is_some_and(|unsealed| fence::is_cut_off(&unsealed.replication))
    }

    async fn wait_for_fence(&self, deadline: Instant) -> Result<(), &'static str> {
        let Some(unsealed) = self.0.unsealed() else {
            return Ok(());
        };
        let cause = fence::wait(&unsealed.replication, deadline).await;
        cause.map_or(Ok(()), |cause| Err(cause.message()))
    }

    async fn promote(
        &self,
        cluster_addr: &str,
        force: bool,
        deadline: Instant,
    ) -> Result<Vec<String>, ClusterError> {
        let shared = Arc::clone(&self.0);
        let cluster_addr = cluster_addr.to_owned();
        // Runs in its own task, to outlive a client that disconnects: the primary may already have
        // stepped aside.
        let promotion = async move {
            let operation = Self(shared).operation(deadline).await?;
            Box::pin(operation.promote(&cluster_addr, force)).await
        };
        let promotion = tokio::spawn(promotion.in_current_span());
        let failed = |error: tokio::task::JoinError| ClusterError::Failed(error.to_string());
        promotion.await.map_err(failed)?
    }

    async fn disable_secondary(&self, deadline: Instant) -> Result<Vec<String>, ClusterError> {
        self.operation(deadline).await?.disable_secondary().await
    }

    async fn add_operation_token(
        &self,
        token: &str,
        deadline: Instant,
    ) -> Result<(), ClusterError> {
        self.operation(deadline)
            .await?
            .add_operation_token(token)
            .await
    }

    async fn delete_operation_token(
        &self,
        token: &str,
        deadline: Instant,
    ) -> Result<(), ClusterError> {
        self.operation(deadline)
            .await?
            .delete_operation_token(token)
            .await
    }

    fn is_operation_token(&self, token: &str) -> bool {
        self.operation_token_accessor(token).is_some()
    }

    fn operation_token_accessor(&self, token: &str) -> Option<String> {
        let state = self.0.unsealed()?.serving.active_core()?.keys.replication();
        operation_tokens::look_up(&state, token, clock::now())
    }

    async fn operation_tokens(
        &self,
        deadline: Instant,
    ) -> Result<Vec<DrOperationToken>, ClusterError> {
        self.operation(deadline).await?.operation_tokens()
    }

    async fn revoke_operation_tokens(
        &self,
        accessor: Option<&str>,
        deadline: Instant,
    ) -> Result<usize, ClusterError> {
        let operation = self.operation(deadline).await?;
        operation.revoke_operation_tokens(accessor).await
    }

    async fn verify(
        &self,
        deadline: Instant,
    ) -> Result<Vec<(String, DrVerificationResult)>, ClusterError> {
        self.operation(deadline).await?.verify().await
    }

    async fn check_secondary(
        &self,
        id: &str,
        addresses: &[String],
        deadline: Instant,
    ) -> Result<BTreeMap<String, String>, ClusterError> {
        let operation = self.operation(deadline).await?;
        operation.check_secondary(id, addresses).await
    }
}
