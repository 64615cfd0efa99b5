//! Snapshots, restores, and the state of the backups.

use std::sync::Arc;

use async_trait::async_trait;
use strongroom_core::{
    ports::{BodyStream, NodeSnapshots, SnapshotError},
    restore::{RestoreImpact, RestoreOptions, RestoreOutcome, RestoreRequest, SnapshotReport},
    seal_keys::PhysicalKey,
    snapshot_runs::ScheduleHealth,
};
use tracing::Instrument as _;

use super::NodePort;
use crate::{
    backup::{manual, shared_directory},
    process::task_span,
    restore,
    shared::{self, NodePhase},
};

#[async_trait]
impl NodeSnapshots for NodePort {
    fn backup_health(&self) -> Option<strongroom_core::backup::Health> {
        self.0.unsealed()?.backup.health.load().as_deref().copied()
    }

    fn backup_inventory(&self) -> Option<strongroom_core::backup::BackupInventory> {
        self.0
            .unsealed()?
            .backup
            .inventory
            .load()
            .as_deref()
            .cloned()
    }

    async fn members_without_directory(&self, directory: &str) -> Vec<String> {
        let Some(unsealed) = self.0.unsealed() else {
            return Vec::new();
        };
        shared_directory::members_without(&unsealed.cluster, directory.into()).await
    }

    fn timeline(&self) -> Option<String> {
        Some(hex::encode(self.0.unsealed()?.raft.state().timeline()))
    }

    /// The timeline as snapshot schedules record it: the cluster ID, and the numbers of restores
    /// and quorum recoveries.
    fn schedule_timeline(&self) -> Option<String> {
        let unsealed = self.0.unsealed()?;
        let timeline = crate::backup::scheduled::timeline(&unsealed.cluster);
        Some(timeline.as_str().to_owned())
    }

    async fn snapshot(&self) -> Result<BodyStream, SnapshotError> {
        let unsealed = self.0.unsealed().ok_or_else(sealed_error)?;
        manual::save(&unsealed.snapshots).await
    }

    async fn restore_with(
        &self,
        file: BodyStream,
        options: RestoreOptions,
    ) -> Result<SnapshotReport, SnapshotError> {
        Ok(self.execute_restore(file, options.into()).await?.report)
    }

    async fn execute_restore(
        &self,
        file: BodyStream,
        request: RestoreRequest,
    ) -> Result<RestoreOutcome, SnapshotError> {
        self.restore_keeping(file, request, Vec::new()).await
    }

    async fn restore_keeping(
        &self,
        file: BodyStream,
        request: RestoreRequest,
        keep: Vec<String>,
    ) -> Result<RestoreOutcome, SnapshotError> {
        let shared = Arc::clone(&self.0);
        // Runs in its own task, so that a client that disconnects does not cancel it halfway.
        let task = if request.options.creates_cluster {
            if !self.is_empty() {
                return Err(SnapshotError::Unavailable(
                    shared::ALREADY_IN_CLUSTER.to_owned(),
                ));
            }
            tokio::spawn(
                async move {
                    let report =
                        shared::create_cluster_from_snapshot(&shared, file, request).await?;
                    Ok(RestoreOutcome::new(report, RestoreImpact::default()))
                }
                .instrument(task_span("restore")),
            )
        } else {
            let unsealed = shared.unsealed().ok_or_else(sealed_error)?;
            if !unsealed.raft.role().is_ready_leader {
                return Err(SnapshotError::NotLeader);
            }
            tokio::spawn(
                async move { restore::restore(&unsealed.restore_context, file, request, &keep).await }
                    .instrument(task_span("restore")),
            )
        };
        task.await.unwrap_or(Err(SnapshotError::Unknown))
    }

    async fn open_snapshot(
        &self,
        file: BodyStream,
    ) -> Result<strongroom_core::ports::OpenedSnapshot, SnapshotError> {
        let unsealed = self.0.unsealed().ok_or_else(sealed_error)?;
        crate::loaded_snapshot::open(&unsealed.restore_context.prover, file).await
    }

    async fn backup_states(
        &self,
        chain: Option<BodyStream>,
        until_ms: Option<u64>,
    ) -> Result<Box<dyn strongroom_core::ports::BackupStates>, SnapshotError> {
        let unsealed = self.0.unsealed().ok_or_else(sealed_error)?;
        let prover = &unsealed.restore_context.prover;
        let until = until_ms.map(strongroom_kit::time::UnixMillis);
        crate::loaded_snapshot::backup_states(prover, &unsealed.backup, chain, until).await
    }

    async fn schedule_health(&self, name: &str, url: &str) -> ScheduleHealth {
        match self.0.unsealed() {
            Some(unsealed) => unsealed.schedules.health(name, url).await,
            None => ScheduleHealth::Pending("the node is sealed".to_owned()),
        }
    }

    async fn discard_backups(
        &self,
        keys: &[PhysicalKey],
    ) -> Result<strongroom_core::seal_keys::DiscardedBackups, SnapshotError> {
        let unsealed = self.0.unsealed().ok_or_else(sealed_error)?;
        let chains = &unsealed.key_reporter.chains;
        crate::backup::discard::discard(&unsealed.backup, &unsealed.schedules, chains, keys).await
    }

    /// Whether this node belongs to no cluster, as far as it knows.
    fn is_empty(&self) -> bool {
        let phase = self.0.phase.load();
        self.0.may_be_uninitialized() || matches!(&**phase, NodePhase::Joining { .. })
    }
}

fn sealed_error() -> SnapshotError {
    SnapshotError::Unavailable("Vault is sealed".to_owned())
}
