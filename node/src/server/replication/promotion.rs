//! Makes a secondary serve clients: as the primary, or without replication.

use strongroom_api::ports::{ClusterError, replication::DrMode};

use super::{
    operations::{Operation, authority_at, require},
    position::Position,
    takeover::RETRY_PERIOD_MS,
};
use crate::{
    clock,
    server::{
        keys::replication::{FormerPrimary, ReplicationState},
        rotation,
    },
};

impl Operation<'_> {
    pub(crate) async fn promote(
        &self,
        cluster_addr: &str,
        force: bool,
    ) -> Result<Vec<String>, ClusterError> {
        require(&self.served.keys.replication(), DrMode::Secondary)
            .map_err(ClusterError::Refused)?;
        let before = self.drained_position(force).await?;
        self.change(DrMode::Secondary, |state, keyring| {
            if state.superseded_by > 0 && !force {
                let why = "another cluster has been promoted, and has writes that this one lacks; use update-primary to follow it, or set \
                    force=true";
                return Err(why.into());
            }
            let former = state.upstream.take().map(|upstream| FormerPrimary {
                upstream,
                until_ms: clock::now_ms().saturating_add(RETRY_PERIOD_MS),
            });
            *state = ReplicationState {
                mode: DrMode::Primary,
                set_id: std::mem::take(&mut state.set_id),
                epoch: state.epoch.max(state.superseded_by).saturating_add(1),
                authority: Some(authority_at(state, cluster_addr)?),
                former: former.or(state.former.take()),
                ..ReplicationState::default()
            };
            rotation::add_term(&self.served, keyring)?;
            Ok(Vec::new())
        })
        .await?;
        tracing::warn!("this cluster was promoted to the DR primary");
        if before.point.is_final {
            return Ok(Vec::new());
        }
        // More changes may have been stored before the promotion. A failed read must not suppress the warning.
        let latest = Position::load(&self.running.raft).await;
        let point = latest.ok().flatten().unwrap_or(before).point;
        Ok(vec![format!(
            "the former primary was not demoted, or could not be reached: its writes and revocations after its log index {} are lost, and it may serve \
             clients until this cluster reaches it",
            point.index
        )])
    }

    pub(crate) async fn disable_secondary(&self) -> Result<Vec<String>, ClusterError> {
        self.change(DrMode::Secondary, |state, keyring| {
            *state = ReplicationState::default();
            rotation::add_term(&self.served, keyring)?;
            Ok(Vec::new())
        })
        .await?;
        tracing::warn!("disabled DR replication; this cluster serves the data that it has");
        let warning = "this cluster now expires leases and rotates credentials by itself; if its primary still runs, both change the same \
            external systems";
        Ok(vec![warning.to_owned()])
    }
}
