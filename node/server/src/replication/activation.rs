//! Gives a secondary its primary: redeems an activation token, or replaces the primary's addresses.

use std::time::{Duration, Instant};

use strongroom_client::address::host_and_port;
use strongroom_core::ports::{ClusterError, replication::DrMode};
use strongroom_kit::Feature;

use super::{
    credentials::{self, ActivationToken},
    dial::{self, MAX_ADDRESSES},
    membership::{MembershipError, Proof, is_current_primary},
    operations::{Operation, require},
    position::{self, Position},
    wire::{Hello, Point, Purpose, Stop},
};
use crate::{
    keys::replication::{ReplicationState, Upstream},
    process::options::cluster_uuid,
};

/// How long an activation waits for the primary's leader.
const PATIENCE: Duration = Duration::from_secs(10);
const REDIAL: Duration = Duration::from_millis(250);

impl Operation {
    pub(crate) async fn generate_public_key(&self) -> Result<String, ClusterError> {
        let (key, public_key) = credentials::generate_key().map_err(ClusterError::Failed)?;
        let mode = self.served.keys.replication().mode;
        if mode == DrMode::Primary {
            let why = "this is a DR primary; generate the key on the cluster that is to follow it";
            return Err(ClusterError::Refused(why.to_owned()));
        }
        self.change(mode, |state, _| {
            state.pending_key = key.clone();
            Ok(Vec::new())
        })
        .await?;
        Ok(public_key)
    }

    /// Uses up the token at its primary, and completes it with this cluster's key and secret.
    /// `addresses` replace its own.
    async fn redeem(
        &self,
        text: &str,
        mode: DrMode,
        addresses: &[String],
    ) -> Result<ActivationToken, ClusterError> {
        let state = self.served.keys.replication();
        let mut token = self
            .check_token(text, mode, &state)
            .map_err(ClusterError::Refused)?;
        let upstream = &mut token.upstream;
        upstream.secret = credentials::generate_secret().map_err(ClusterError::Failed)?;
        if !addresses.is_empty() {
            (upstream.addresses, upstream.is_pinned) = (addresses.to_vec(), true);
        }
        let hello = dial::hello(&self.dr, upstream, Purpose::Activate, state.epoch);
        let until = self.deadline.min(Instant::now() + PATIENCE);
        loop {
            match Box::pin(dial::dial(upstream, &hello)).await {
                Ok(_) => return Ok(token),
                Err(Stop::Failed(_)) if Instant::now() < until => tokio::time::sleep(REDIAL).await,
                Err(stop) => {
                    return Err(ClusterError::Refused(format!(
                        "{}; nothing was changed",
                        stop.why()
                    )));
                }
            }
        }
    }

    /// Has the primary of a redeemed token prove its membership. `None`: this cluster already
    /// follows it.
    async fn request_proof(&self, upstream: &Upstream) -> Result<Option<Proof>, ClusterError> {
        let state = self.served.keys.replication();
        if is_current_primary(&state, upstream) {
            return Ok(None);
        }
        let position = Position::load(&self.dr.cluster.raft).await;
        let position = position.map_err(ClusterError::Unavailable)?;
        let purpose = Purpose::Replicate;
        let mut hello = Hello {
            // Without it, the primary would start a full copy.
            position: position.map(|position| position.point),
            ..dial::hello(&self.dr, upstream, purpose, state.epoch)
        };
        let until = self.deadline.min(Instant::now() + PATIENCE);
        let why = loop {
            let request = Box::pin(Proof::request(upstream, &hello));
            match tokio::time::timeout_at(self.deadline.into(), request).await {
                Ok(Ok(proof)) => return Ok(Some(proof)),
                Ok(Err(Stop::NeedsFullCopy(_))) if !hello.wants_full_copy => {
                    hello.wants_full_copy = true;
                }
                Ok(Err(Stop::Failed(_))) if Instant::now() < until => {
                    tokio::time::sleep(REDIAL).await;
                }
                Ok(Err(stop)) => break stop.why().to_owned(),
                Err(_elapsed) => break "the request timed out".to_owned(),
            }
        };
        Err(ClusterError::Refused(format!(
            "the primary has not proved that it has this cluster's data: {why}; use a new activation token"
        )))
    }

    fn check_token(
        &self,
        text: &str,
        mode: DrMode,
        state: &ReplicationState,
    ) -> Result<ActivationToken, String> {
        require(state, mode)?;
        let mut token = ActivationToken::decode(text)?;
        if token.upstream.primary_id == cluster_uuid(&self.dr.cluster.id) {
            return Err("the activation token was issued by this cluster".to_owned());
        } else if mode == DrMode::Secondary && token.set_id != state.set_id {
            return Err(MembershipError::OtherSet.to_string());
        } else if token.epoch < state.epoch {
            return Err(format!(
                "the activation token is from a primary at epoch {}, and this cluster has followed epoch {}",
                token.epoch, state.epoch
            ));
        }
        if token.upstream.key.reveal().is_empty() {
            token.upstream.key = state.pending_key.clone();
            credentials::client_tls(&token.upstream)
                .map_err(|_| "the activation token is for another public key than the last one that this cluster has generated")?;
        }
        Ok(token)
    }

    pub(crate) async fn enable_secondary(&self, token: &str) -> Result<(), ClusterError> {
        let token = self.redeem(token, DrMode::Disabled, &[]).await?;
        self.change(DrMode::Disabled, |state, _| {
            *state = ReplicationState {
                mode: DrMode::Secondary,
                set_id: token.set_id.clone(),
                epoch: token.epoch,
                upstream: Some(token.upstream.clone()),
                ..ReplicationState::default()
            };
            Ok(vec![position::delete()])
        })
        .await?;
        tracing::warn!("this cluster is a DR secondary; the primary's data will replace its own");
        Ok(())
    }

    pub(crate) async fn update_primary(
        &self,
        token: &str,
        addresses: &[String],
    ) -> Result<(), ClusterError> {
        let addresses: Result<Vec<_>, _> = addresses.iter().map(|it| host_and_port(it)).collect();
        let addresses = addresses
            .map_err(|why| ClusterError::Refused(format!("update_primary_addrs: {why}")))?;
        if addresses.len() > MAX_ADDRESSES {
            return Err(ClusterError::Refused(format!(
                "update_primary_addrs has more than {MAX_ADDRESSES} addresses"
            )));
        } else if token.is_empty() {
            return self.update_addresses(&addresses).await;
        }
        let token = self.redeem(token, DrMode::Secondary, &addresses).await?;
        let proof = self.request_proof(&token.upstream).await?;
        let level = self.served.core.storage().feature_level();
        let accepts_old_primary = Feature::ReplicationGuards.require(level).is_err();
        // The position of a secondary that is receiving changes is not final, and must not be a
        // condition.
        let position = Position::load(&self.dr.cluster.raft)
            .await
            .map_err(ClusterError::Unavailable)?;
        let mut ops = Vec::new();
        if let Some(position) = position.filter(|position| position.point.is_final) {
            let point = Point {
                is_final: false,
                ..position.point.clone()
            };
            let put = position::put(&point, self.dr.cluster.raft.state().last_restore(), level);
            ops = vec![position.unchanged(), put.map_err(ClusterError::Failed)?];
        }
        self.change(DrMode::Secondary, |state, keyring| {
            // Against the keys that this change is conditional on: a full copy may have replaced
            // them during the request.
            let verified = match &proof {
                Some(proof) => proof.verify(state, keyring, accepts_old_primary),
                None if is_current_primary(state, &token.upstream) => Ok(()),
                None => Err(MembershipError::PrimaryChanged),
            };
            verified.map_err(|error| {
                tracing::warn!(%error, "refused a new DR primary");
                error.to_string()
            })?;
            let primary = state
                .upstream
                .as_ref()
                .map(|it| (&it.primary_id, state.epoch));
            let is_same = primary == Some((&token.upstream.primary_id, token.epoch));
            // The new primary's keys clear it, and are stored only with data that belongs to its
            // history.
            let superseded_by = state
                .superseded_by
                .max(if is_same { 0 } else { token.epoch });
            *state = ReplicationState {
                superseded_by,
                mode: DrMode::Secondary,
                set_id: token.set_id.clone(),
                epoch: token.epoch,
                upstream: Some(token.upstream.clone()),
                operation_tokens: std::mem::take(&mut state.operation_tokens),
                operation_token_expiries: std::mem::take(&mut state.operation_token_expiries),
                former: state
                    .former
                    .take()
                    .filter(|former| former.upstream.primary_id != token.upstream.primary_id),
                ..ReplicationState::default()
            };
            Ok(ops.clone())
        })
        .await?;
        tracing::info!(epoch = token.epoch, "this DR secondary has a new primary");
        Ok(())
    }

    async fn update_addresses(&self, addresses: &[String]) -> Result<(), ClusterError> {
        self.change(DrMode::Secondary, |state, _| {
            if addresses.is_empty() {
                return Err("token or update_primary_addrs is required".into());
            }
            let upstream = state.upstream.as_mut();
            let upstream =
                upstream.ok_or("this cluster has no primary; provide an activation token")?;
            (upstream.addresses, upstream.is_pinned) = (addresses.to_vec(), true);
            Ok(Vec::new())
        })
        .await
    }
}
