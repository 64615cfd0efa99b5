//! What operators do to the replication state; see [`strongroom_api::ports::replication::DrReplication`].

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use strongroom_api::ports::{
    ClusterError,
    replication::{DrMode, SecondaryTokenRequest},
};
use strongroom_kit::{Feature, Secret, made};
use strongroom_raft::Op;
use strongroom_seal::keyring::Keyring;
use zeroize::Zeroizing;

use super::{
    credentials::{self, ActivationToken, fingerprint},
    dial::{self, MAX_ADDRESSES, host_and_port},
    position::{self, Position},
    primary_keys,
    state_change::{self, ChangeError},
    takeover::SOUGHT_FOR_MS,
    wire::{HEARTBEAT, Point, Purpose, Stop},
};
use crate::{
    clock,
    server::{
        keys::{
            replication::{Authority, FormerPrimary, KnownSecondary, ReplicationState, Upstream},
            rows::failed,
        },
        process::options::cluster_uuid,
        rotation,
        shared::{Running, Served, Shared},
    },
};

/// The keyring holds them all.
pub(super) const MAX_SECONDARIES: usize = 16;
const MAX_OPERATION_TOKENS: usize = 16;
const MAX_ID: usize = 128;
/// How long an activation waits for the primary's leader, and a promotion for the last changes.
const PATIENCE: Duration = Duration::from_secs(10);
const PAUSE: Duration = Duration::from_millis(50);
const REDIAL: Duration = Duration::from_millis(250);

/// One request on the leader.
pub(crate) struct Operation<'o> {
    shared: &'o Shared,
    running: Arc<Running>,
    served: Arc<Served>,
    deadline: Instant,
}

fn require(state: &ReplicationState, mode: DrMode) -> Result<(), String> {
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
fn authority_at(state: &mut ReplicationState, cluster_addr: &str) -> Result<Authority, String> {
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

impl<'o> Operation<'o> {
    /// Fails unless this node leads a cluster that can replicate.
    pub(crate) async fn begin(shared: &'o Shared, deadline: Instant) -> Result<Self, ClusterError> {
        let running = shared
            .running()
            .filter(|running| running.raft.role().is_ready_leader);
        let running = running.ok_or(ClusterError::NotLeader)?;
        let served = state_change::served(&running).map_err(ClusterError::Unavailable)?;
        let allowed = Feature::Replication.require(served.core.storage().feature_level());
        allowed.map_err(|refusal| ClusterError::Refused(refusal.to_string()))?;
        served
            .keys
            .catch_up()
            .await
            .map_err(|error| ClusterError::Unavailable(failed(error)))?;
        Ok(Self {
            shared,
            running,
            served,
            deadline,
        })
    }

    /// Changes the state of a cluster that is in `mode`.
    async fn change(
        &self,
        mode: DrMode,
        mut decide: impl FnMut(&mut ReplicationState, &mut Keyring) -> Result<Vec<Op>, ChangeError>
        + Send,
    ) -> Result<(), ClusterError> {
        let in_mode = |state: &mut ReplicationState, keyring: &mut Keyring| {
            require(state, mode)?;
            decide(state, keyring)
        };
        Box::pin(state_change::change(
            self.shared,
            &self.running,
            self.deadline,
            in_mode,
        ))
        .await
    }

    pub(crate) async fn enable_primary(&self, cluster_addr: &str) -> Result<(), ClusterError> {
        self.change(DrMode::Disabled, |state, _| {
            if self.running.bundle.load().config.recovery().shares == 0 {
                let why = "the cluster has no recovery shares, which a promotion needs; generate them at sys/rotate/recovery/init";
                return Err(why.into());
            }
            *state = ReplicationState {
                mode: DrMode::Primary,
                set_id: made::uuid().map_err(failed)?,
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
            Ok(vec![position::put_demotion(&self.running.raft)?])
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
                primary_id: cluster_uuid(&self.running.cluster_id),
                addresses: primary_keys::addresses(&self.running, Some(authority))?,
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

    pub(crate) async fn generate_public_key(&self) -> Result<String, ClusterError> {
        let (key, public_key) = credentials::generate_key().map_err(ClusterError::Failed)?;
        let mode = match self.served.keys.replication().mode {
            DrMode::Secondary => DrMode::Secondary,
            DrMode::Disabled | DrMode::Primary => DrMode::Disabled,
        };
        self.change(mode, |state, _| {
            state.pending_key = key.clone();
            Ok(Vec::new())
        })
        .await?;
        Ok(public_key)
    }

    /// Uses up the token at its primary, and completes it with this cluster's key and secret. `addresses` replace its own.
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
        let hello = dial::hello(
            self.shared,
            &self.running,
            upstream,
            Purpose::Activate,
            state.epoch,
        );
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

    fn check_token(
        &self,
        text: &str,
        mode: DrMode,
        state: &ReplicationState,
    ) -> Result<ActivationToken, String> {
        require(state, mode)?;
        let mut token = ActivationToken::decode(text)?;
        if token.upstream.primary_id == cluster_uuid(&self.running.cluster_id) {
            return Err("the activation token was issued by this cluster".to_owned());
        } else if mode == DrMode::Secondary && token.set_id != state.set_id {
            return Err("the activation token is from a primary of another replication set; disable this secondary first".to_owned());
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
        // The position of a secondary that is receiving changes is not final, and must not be a condition.
        let position = Position::load(&self.running.raft)
            .await
            .map_err(ClusterError::Unavailable)?;
        let mut ops = Vec::new();
        if let Some(position) = position.filter(|position| position.point.is_final) {
            let point = Point {
                is_final: false,
                ..position.point.clone()
            };
            let put = position::put(&point, self.running.raft.state().last_restore());
            ops = vec![position.unchanged(), put.map_err(ClusterError::Failed)?];
        }
        self.change(DrMode::Secondary, |state, _| {
            *state = ReplicationState {
                mode: DrMode::Secondary,
                set_id: token.set_id.clone(),
                epoch: token.epoch,
                upstream: Some(token.upstream.clone()),
                operation_tokens: std::mem::take(&mut state.operation_tokens),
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

    /// The position, after a wait for the last changes of a primary that is connected and has been demoted.
    async fn drained_position(&self, force: bool) -> Result<Position, ClusterError> {
        let until = self.deadline.min(Instant::now() + PATIENCE);
        let began_ms = clock::now_ms();
        // A demotion just before this request is reported within a heartbeat.
        let heartbeat = Instant::now() + HEARTBEAT;
        loop {
            let position = Position::load(&self.running.raft)
                .await
                .map_err(ClusterError::Unavailable)?;
            let why =
                "this secondary has no complete copy of the data yet, so it cannot be promoted";
            let position = position.ok_or_else(|| ClusterError::Refused(why.to_owned()))?;
            let link = self.running.links.primary().clone();
            let is_settled = link.heard_ms > began_ms || Instant::now() >= heartbeat;
            if force
                || position.point.is_final
                || !link.is_connected
                || (is_settled && !link.is_demoted)
            {
                return Ok(position);
            } else if Instant::now() >= until {
                let why = "the demoted primary's last changes are still being received; try again, or set force=true to lose them";
                return Err(ClusterError::Refused(why.to_owned()));
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    pub(crate) async fn promote(
        &self,
        cluster_addr: &str,
        force: bool,
    ) -> Result<Vec<String>, ClusterError> {
        require(&self.served.keys.replication(), DrMode::Secondary)
            .map_err(ClusterError::Refused)?;
        self.drained_position(force).await?;
        self.change(DrMode::Secondary, |state, keyring| {
            if state.superseded_by > 0 && !force {
                let why = "another cluster has been promoted, and has writes that this one lacks; use update-primary to follow it, or set \
                    force=true";
                return Err(why.into());
            }
            let former = state.upstream.take().map(|upstream| FormerPrimary {
                upstream,
                until_ms: clock::now_ms().saturating_add(SOUGHT_FOR_MS),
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
        let position = Position::load(&self.running.raft).await.ok().flatten();
        Ok(Vec::from_iter(position.filter(|it| !it.point.is_final).map(|position| {
            format!(
                "the former primary was not demoted first: its writes and revocations after its log index {} are lost, and it may serve \
                 clients until this cluster reaches it",
                position.point.index
            )
        })))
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

    pub(crate) async fn add_operation_token(&self, token: &str) -> Result<(), ClusterError> {
        self.change(DrMode::Secondary, |state, _| {
            let tokens = &mut state.operation_tokens;
            tokens.push(fingerprint(token));
            tokens.drain(..tokens.len().saturating_sub(MAX_OPERATION_TOKENS));
            Ok(Vec::new())
        })
        .await
    }

    pub(crate) async fn delete_operation_token(&self, token: &str) -> Result<(), ClusterError> {
        let deleted = fingerprint(token);
        self.change(DrMode::Secondary, |state, _| {
            state.operation_tokens.retain(|known| *known != deleted);
            Ok(Vec::new())
        })
        .await
    }
}

/// See [`strongroom_api::ports::replication::DrReplication::is_operation_token`].
pub(crate) fn is_operation_token(served: &Served, token: &str) -> bool {
    let state = served.keys.replication();
    state.is_secondary() && state.operation_tokens.contains(&fingerprint(token))
}
