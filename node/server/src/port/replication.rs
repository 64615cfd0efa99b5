//! Implements the API's trait for DR replication.

use std::{sync::Arc, time::Instant};

use async_trait::async_trait;
use strongroom_core::ports::{
    ClusterError,
    replication::{DrReplication, DrStatus, SecondaryTokenRequest},
};
use zeroize::Zeroizing;

use super::NodePort;
use crate::replication::{
    operations::{self, Operation},
    status,
};

impl NodePort {
    async fn operation(&self, deadline: Instant) -> Result<Operation, ClusterError> {
        let unsealed = self.0.unsealed().ok_or(ClusterError::NotLeader)?;
        Operation::begin(&unsealed.replication, deadline).await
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
        self.operation(deadline).await?.demote().await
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
            .update_primary(token, addresses)
            .await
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
        let promotion = tokio::spawn(async move {
            let operation = Self(shared).operation(deadline).await?;
            Box::pin(operation.promote(&cluster_addr, force)).await
        });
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
        let active_core = self
            .0
            .unsealed()
            .and_then(|unsealed| unsealed.serving.active_core());
        active_core.is_some_and(|active_core| operations::is_operation_token(&active_core, token))
    }
}
