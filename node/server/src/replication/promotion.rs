//! Makes a secondary serve clients: as the primary, or without replication.

use std::time::Instant;

use strongroom_base::clock;
use strongroom_core::ports::{ClusterError, replication::DrMode};
use strongroom_kit::Feature;
use strongroom_raft::Op;
use strongroom_seal::keyring::Keyring;

use super::{
    operations::{Operation, authority_at, require},
    probe::{PAUSE, PROBE_TIMEOUT},
    state_change::{ChangeError, served},
    takeover::RETRY_PERIOD_MS,
    verdict::Obstacle,
};
use crate::{
    keys::replication::{FormerPrimary, ReplicationState},
    rotation,
};

impl Operation {
    pub(crate) async fn promote(
        &self,
        cluster_addr: &str,
        force: bool,
    ) -> Result<Vec<String>, ClusterError> {
        require(&self.served.keys.replication(), DrMode::Secondary)
            .map_err(ClusterError::Refused)?;
        let position = self.position().await?;
        let (mut point, mut warnings) = (position.point, Vec::new());
        if !force && position.is_own {
            warnings.extend(self.wait_for_secondaries().await);
        } else if !force {
            Box::pin(self.rehearse(cluster_addr)).await?;
            point = Box::pin(self.drain()).await?;
        }
        self.change(DrMode::Secondary, |state, keyring| {
            if state.superseded_by > 0 && !force {
                return Err(Obstacle::Superseded.refusal("", "").into());
            }
            self.make_primary(state, keyring, cluster_addr)
        })
        .await?;
        tracing::warn!("this cluster was promoted to the DR primary");
        if !point.is_final {
            // More changes may have been stored before the promotion. A failed read must not
            // suppress the warning.
            let index = self
                .position()
                .await
                .map_or(point.index, |it| it.point.index);
            warnings.push(format!(
                "the former primary was not demoted, or could not be reached: its writes and revocations after its log index {index} are \
                 lost, and it may serve clients until this cluster reaches it"
            ));
        }
        Ok(warnings)
    }

    /// On a primary that has stepped aside at `epoch`: the secondary's promotion has failed.
    pub(super) async fn resume(&self, epoch: u64) -> Result<(), ClusterError> {
        let allowed =
            Feature::ReplicationGuards.require(self.served.core.storage().feature_level());
        allowed.map_err(|refusal| ClusterError::Refused(refusal.to_string()))?;
        self.change(DrMode::Secondary, |state, keyring| {
            if state.upstream.is_some() || (state.epoch, state.superseded_by) != (epoch, epoch) {
                return Err("it was demoted for another reason".into());
            }
            self.make_primary(state, keyring, "")
        })
        .await?;
        tracing::warn!(
            "the promotion of a DR secondary has failed; this cluster serves clients again"
        );
        Ok(())
    }

    fn make_primary(
        &self,
        state: &mut ReplicationState,
        keyring: &mut Keyring,
        cluster_addr: &str,
    ) -> Result<Vec<Op>, ChangeError> {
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
        // A full copy may have ended since the request began.
        let served = served(&self.dr.serving)?;
        rotation::add_barrier_key(&served, keyring)?;
        Ok(Vec::new())
    }

    /// Promotes a copy of the keyring, so that invalid input or an unavailable seal fails before
    /// the primary has stopped.
    async fn rehearse(&self, cluster_addr: &str) -> Result<(), ChangeError> {
        let _turn = self.dr.key_store.update_lock.lock().await;
        let (_, _, mut keyring) =
            rotation::decrypt_stored_keys(&self.dr.cluster.raft, &self.dr.host.hsm).await?;
        let mut state = ReplicationState::of(&keyring)?;
        self.make_primary(&mut state, &mut keyring, cluster_addr)
            .map(drop)
    }

    /// A demoted primary cannot connect to its secondaries, so it waits until each has sent
    /// something: an acknowledgment, or the report of its promotion. Returns a warning about those
    /// that have not.
    async fn wait_for_secondaries(&self) -> Option<String> {
        let (began_ms, until) = (clock::now_ms(), self.end_of_wait(PROBE_TIMEOUT));
        loop {
            let state = self.served.keys.replication();
            let all = state.authority.iter().flat_map(|it| &it.secondaries);
            let heard_ms = |certificate: &str| {
                let links = self.dr.links.secondaries();
                links.get(certificate).map_or(0, |link| link.heard_ms)
            };
            let silent: Vec<_> = all
                .filter(|(_, known)| known.is_active() && heard_ms(&known.certificate) <= began_ms)
                .map(|(id, _)| id.as_str())
                .collect();
            if silent.is_empty() || state.superseded_by > 0 {
                return None;
            } else if Instant::now() >= until {
                return Some(format!(
                    "make sure that none of these secondaries has been promoted, because they did not respond: {}",
                    silent.join(", ")
                ));
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    pub(crate) async fn disable_secondary(&self) -> Result<Vec<String>, ClusterError> {
        self.change(DrMode::Secondary, |state, keyring| {
            *state = ReplicationState::default();
            rotation::add_barrier_key(&self.served, keyring)?;
            Ok(Vec::new())
        })
        .await?;
        tracing::warn!("disabled DR replication; this cluster serves the data that it has");
        let warning = "this cluster now expires leases and rotates credentials by itself; if its primary still runs, both change the same \
            external systems";
        Ok(vec![warning.to_owned()])
    }
}
