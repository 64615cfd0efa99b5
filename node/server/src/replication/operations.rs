//! What operators do to the replication state; see
//! [`strongroom_core::ports::replication::DrReplication`].
//!
//! A secondary's [`activation`](super::activation) and [`promotion`](super::promotion) have their
//! own modules.

use std::{sync::Arc, time::Instant};

use strongroom_base::clock;
use strongroom_client::address::host_and_port;
use strongroom_core::ports::{
    ClusterError,
    replication::{DrMode, SecondaryTokenRequest},
};
use strongroom_kit::{Feature, Secret, random};
use strongroom_raft::Op;
use strongroom_seal::keyring::Keyring;
use zeroize::Zeroizing;

use super::{
    credentials::{self, ActivationToken},
    position, primary_keys,
    state::Replication,
    state_change::{self, ChangeError},
};
use crate::{
    handles::ActiveCore,
    keys::{
        core_parameters::error_text,
        replication::{Authority, KnownSecondary, ReplicationState, Upstream},
    },
    process::options::cluster_uuid,
};

/// The keyring holds them all.
pub(super) const MAX_SECONDARIES: usize = 16;
const MAX_ID: usize = 128;

/// One request on the leader.
pub(crate) struct Operation {
    pub(super) dr: Arc<Replication>,
    pub(super) served: Arc<ActiveCore>,
    pub(super) deadline: Instant,
}

pub(super) fn require(state: &ReplicationState, mode: DrMode) -> Result<(), String> {
    let describe = |mode| match mode {
        DrMode::Disabled => "a cluster without DR replication",
        DrMode::Primary => "a DR primary",
        DrMode::Secondary => "a DR secondary",
    };
    if state.mode == mode {
        return Ok(());
    }
    Err(format!(
        "this operation requires {}, and this is {}",
        describe(mode),
        describe(state.mode)
    ))
}

fn authority(state: &mut ReplicationState) -> Result<&mut Authority, String> {
    require(state, DrMode::Primary)?;
    state
        .authority
        .as_mut()
        .ok_or_else(|| "the primary has no replication CA".to_owned())
}

/// The CA that `state` has, or else a new one, with `cluster_addr`.
pub(super) fn authority_at(
    state: &mut ReplicationState,
    cluster_addr: &str,
) -> Result<Authority, String> {
    let mut authority = state
        .authority
        .take()
        .map_or_else(credentials::generate_authority, Ok)?;
    if !cluster_addr.is_empty() {
        host_and_port(cluster_addr).map_err(|why| format!("primary_cluster_addr: {why}"))?;
        cluster_addr.clone_into(&mut authority.cluster_addr);
    }
    Ok(authority)
}

impl Operation {
    /// Fails unless this node leads a cluster that can replicate.
    pub(crate) async fn begin(
        dr: &Arc<Replication>,
        deadline: Instant,
    ) -> Result<Self, ClusterError> {
        if !dr.cluster.raft.role().is_ready_leader {
            return Err(ClusterError::NotLeader);
        }
        let served = state_change::served(&dr.serving).map_err(ClusterError::Unavailable)?;
        let allowed = Feature::Replication.require(served.core.storage().feature_level());
        allowed.map_err(|refusal| ClusterError::Refused(refusal.to_string()))?;
        served
            .keys
            .catch_up()
            .await
            .map_err(|error| ClusterError::Unavailable(error_text(error)))?;
        Ok(Self {
            dr: Arc::clone(dr),
            served,
            deadline,
        })
    }

    /// Changes the state of a cluster that is in `mode`.
    pub(super) async fn change(
        &self,
        mode: DrMode,
        mut decide: impl FnMut(&mut ReplicationState, &mut Keyring) -> Result<Vec<Op>, ChangeError>
        + Send,
    ) -> Result<(), ClusterError> {
        let in_mode = |state: &mut ReplicationState, keyring: &mut Keyring| {
            require(state, mode)?;
            decide(state, keyring)
        };
        Box::pin(state_change::change(&self.dr, self.deadline, in_mode)).await
    }

    pub(crate) async fn enable_primary(&self, cluster_addr: &str) -> Result<(), ClusterError> {
        self.change(DrMode::Disabled, |state, _| {
            if self.dr.key_store.bundle.load().config.recovery().shares == 0 {
                let why = "the cluster has no recovery shares, which a promotion needs; generate them at sys/rotate/recovery/init";
                return Err(why.into());
            }
            *state = ReplicationState {
                mode: DrMode::Primary,
                set_id: random::uuid().map_err(error_text)?,
                epoch: 1,
                authority: Some(authority_at(state, cluster_addr)?),
                ..ReplicationState::default()
            };
            Ok(Vec::new())
        })
        .await?;
        tracing::info!("enabled DR replication as a primary");
        Ok(())
    }

    pub(crate) async fn disable_primary(&self) -> Result<(), ClusterError> {
        self.change(DrMode::Primary, |state, _| {
            *state = ReplicationState::default();
            Ok(Vec::new())
        })
        .await?;
        tracing::warn!("disabled DR replication; the secondaries receive no more changes");
        Ok(())
    }

    pub(crate) async fn demote(&self) -> Result<(), ClusterError> {
        self.change(DrMode::Primary, |state, _| {
            state.mode = DrMode::Secondary;
            Ok(vec![position::put_demotion(&self.dr.cluster.raft)?])
        })
        .await?;
        tracing::warn!("this cluster was demoted to a DR secondary and serves no clients");
        Ok(())
    }

    pub(crate) async fn secondary_token(
        &self,
        request: SecondaryTokenRequest,
    ) -> Result<Zeroizing<String>, ClusterError> {
        let id = &request.id;
        if id.is_empty() || id.len() > MAX_ID || id.contains(char::is_control) {
            return Err(ClusterError::Refused(format!(
                "id must be 1 to {MAX_ID} bytes long, without control characters"
            )));
        }
        let mut token = Zeroizing::default();
        self.change(DrMode::Primary, |state, _| {
            let (set_id, epoch, now_ms) = (state.set_id.clone(), state.epoch, clock::now_ms());
            let authority = authority(state)?;
            let secondaries = &mut authority.secondaries;
            secondaries.retain(|_, known| known.is_active() || now_ms < known.expires_ms);
            if secondaries.contains_key(id) {
                return Err(format!(
                    "the secondary {id:?} exists or has an activation token; revoke it first"
                )
                .into());
            } else if secondaries.len() >= MAX_SECONDARIES {
                return Err(format!("a primary has at most {MAX_SECONDARIES} secondaries").into());
            }
            let (key, public_key) = match request.public_key.as_str() {
                "" => credentials::generate_key()?,
                given => (Secret::default(), given.to_owned()),
            };
            let (certificate, its_fingerprint) =
                credentials::issue_secondary(authority, &public_key)?;
            let known = KnownSecondary {
                certificate: its_fingerprint,
                secret: String::new(),
                expires_ms: now_ms.saturating_add(request.ttl.saturating_mul(1000)),
                allow_without_hsm: request.allow_without_hsm,
            };
            authority.secondaries.insert(id.clone(), known);
            let upstream = Upstream {
                secondary_id: id.clone(),
                primary_id: cluster_uuid(&self.dr.cluster.id),
                addresses: primary_keys::addresses(&self.dr.cluster.raft, Some(authority))?,
                is_pinned: false,
                ca_certificate: authority.ca_certificate.clone(),
                certificate,
                key,
                secret: Secret::default(),
            };
            token = ActivationToken {
                set_id,
                epoch,
                upstream,
            }
            .encode()?;
            Ok(Vec::new())
        })
        .await?;
        tracing::warn!(
            secondary = id,
            "issued an activation token, which grants a copy of all data"
        );
        Ok(token)
    }

    pub(crate) async fn revoke_secondary(&self, id: &str) -> Result<(), ClusterError> {
        self.change(DrMode::Primary, |state, _| {
            match authority(state)?.secondaries.remove(id) {
                Some(_) => Ok(Vec::new()),
                None => Err(format!("there is no secondary {id:?}").into()),
            }
        })
        .await?;
        tracing::info!(secondary = id, "revoked a DR secondary");
        Ok(())
    }
}
