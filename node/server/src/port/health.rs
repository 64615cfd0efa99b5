//! Whether this node can serve, and whether it could after a restart.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use async_trait::async_trait;
use strongroom_base::clock;
use strongroom_core::ports::{Conditions, LeaderStatus, NodeHealth, NodeVitals, UnsealCheck};

use super::{NodePort, restart_check, vitals};

#[async_trait]
impl NodeHealth for NodePort {
    fn conditions(&self) -> Option<Conditions> {
        Some(self.0.conditions())
    }

    async fn refresh_conditions(&self) {
        if let Some(unsealed) = self.0.unsealed() {
            tokio::join!(
                unsealed.backup_directories.examine(),
                unsealed.plugins.refresh()
            );
        }
    }

    fn record_health_check(&self) {
        self.0.health_checked_at.store(Arc::new(Instant::now()));
    }

    fn time_without_health_check(&self) -> Option<Duration> {
        Some(self.0.health_checked_at.load().elapsed())
    }

    fn leader_status(&self) -> LeaderStatus {
        let status = self.0.unsealed().map(|unsealed| unsealed.raft.status());
        let leader = status.as_ref().and_then(|status| {
            let id = status.leader?;
            status.members.iter().find(|member| member.raft_id == id)
        });
        let is_self = status.as_ref().is_some_and(|status| status.is_ready_leader);
        let leader_since_ms = match &status {
            Some(status) if is_self => status.leader_since_ms,
            Some(_) | None => None,
        };

        LeaderStatus {
            ha_enabled: true,
            is_self,
            active_time: leader_since_ms.map(clock::rfc3339),
            leader_address: leader.map_or_else(String::new, |member| member.info.api_addr.clone()),
            leader_cluster_address: leader.map_or_else(String::new, |member| {
                format!("https://{}", member.info.cluster_addr)
            }),
            performance_standby: false,
            performance_standby_last_remote_wal: 0,
            raft_committed_index: status.as_ref().map_or(0, |status| status.committed),
            raft_applied_index: status.as_ref().map_or(0, |status| status.applied),
        }
    }

    fn vitals(&self) -> NodeVitals {
        vitals::collect_vitals(&self.0)
    }

    fn storage_damage(&self) -> Option<String> {
        Some(self.0.unsealed()?.raft.damage()?.to_string())
    }

    async fn awaits_promotion(&self) -> bool {
        match self.0.unsealed() {
            Some(unsealed) => !unsealed.readiness.check(&unsealed.raft).await,
            None => false,
        }
    }

    fn unseal_trial(&self) -> Option<UnsealCheck> {
        let unsealed = self.0.unsealed()?;
        unsealed.unseal_trial.load().as_deref().cloned()
    }

    async fn should_shed_traffic(&self) -> bool {
        let Some(unsealed) = self.0.unsealed() else {
            return true;
        };
        let state = unsealed.raft.state();
        state.is_withheld()
            || state.is_apply_halted()
            || unsealed.health_comparison.has_better_peer().await
    }

    async fn try_unseal(&self) -> Option<String> {
        match self.0.unsealed() {
            Some(unsealed) => {
                restart_check::obstacle(&self.0.host(), &unsealed.key_store.bundle.load_full())
                    .await
            }
            None => Some("it is sealed".to_owned()),
        }
    }

    /// Whether this node is shutting down.
    fn is_leaving(&self) -> bool {
        self.0.stop_requested.is_cancelled()
    }
}
