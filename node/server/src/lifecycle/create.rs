//! Creates a cluster, by init or from a snapshot, and replies once it serves.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use strongroom_base::errors::format_chain;
use strongroom_config::RetryJoin;
use strongroom_core::{
    ports::{InitError, InitRequest, InitResult, SnapshotError},
    restore::{RestoreOptions, SnapshotReport},
};
use strongroom_seal::hsm::SealHealth;
use tokio::sync::oneshot;
use zeroize::Zeroizing;

use super::stage::{LifecycleStage, SealedNode};
use crate::{
    cluster::{
        candidate::RestoreCandidate,
        init::{self, BootstrapNode},
        join::{self, PeerInitState},
    },
    keys::bundle::SealBundle,
    restore::checks,
    shared::{NodePhase, SNAPSHOT_NEEDS_UNSEAL_KEYS, SharedNodeState},
};

/// How long the answer to an init waits for the node to serve; the keys exist by then, so it is given in any case.
pub(crate) const READY_TIMEOUT: Duration = Duration::from_secs(10);
/// Recovery keys and root token are given out once.
pub(crate) const INIT_RESPONSE_LOST: &str = "the client disconnected before it received the initialization response, so the recovery keys and root \
    token are lost; wipe the data directory and initialize again";

/// Carries out an init.
pub(crate) async fn initialize(
    shared: &SharedNodeState,
    retry_join: &[RetryJoin],
    request: InitRequest,
    root_token: Option<Zeroizing<String>>,
    reply: &oneshot::Sender<Result<InitResult, InitError>>,
) -> Result<(InitResult, SealedNode), InitError> {
    let params = init::validate_request(&request, shared.config.seal.needs_unseal_keys())?;
    if let Some(level) = request.feature_level {
        let allowed = shared.seals.borrow().require_feature_level(level);
        allowed.map_err(InitError::BadRequest)?;
    }
    init::await_entropy(&shared.config, &shared.hsm).await?;
    let populate = async |bootstrap_node: &BootstrapNode| {
        let existing_bundle = bootstrap_node
            .committed_bundle()
            .map_err(|error| InitError::Failed(format_chain(&error)))?;
        if existing_bundle.is_some() {
            return Err(InitError::AlreadyInitialized);
        }
        bootstrap_node
            .initialize(&shared.hsm, params, root_token, || !reply.is_closed())
            .await
    };
    let created = create_cluster(shared, retry_join, populate, |error| error).await;
    match &created {
        // Whoever has unseal keys shall show that they work.
        Ok((_, node)) => _ = shared.hsm.lock(&node.bundle.config),
        Err(_) => shared.hsm.clear_operator_keys(),
    }
    created
}

/// The checks of [`restore`]. If the snapshot needs unseal keys, the node accepts them afterwards.
pub(crate) async fn check_snapshot(
    shared: &SharedNodeState,
    candidate: &RestoreCandidate,
    options: RestoreOptions,
) -> Result<(strongroom_seal::hsm::Hsm, SnapshotReport), SnapshotError> {
    let seal_config = &candidate.bundle.config;
    if shared.hsm.health_for(Some(seal_config)) == SealHealth::Locked {
        shared.set_phase(NodePhase::Joining {
            config: seal_config.clone(),
            reason: SNAPSHOT_NEEDS_UNSEAL_KEYS.to_owned(),
        });
        return Err(SnapshotError::Unavailable(
            SNAPSHOT_NEEDS_UNSEAL_KEYS.to_owned(),
        ));
    }
    let was_waiting = matches!(&**shared.phase.load(), NodePhase::Joining { reason, .. } if reason == SNAPSHOT_NEEDS_UNSEAL_KEYS);
    if was_waiting && options.verify_only {
        shared.set_phase(NodePhase::Uninitialized { reason: None });
    }
    checks::check_on_empty_node(&shared.prover(), candidate, options).await
}

/// Makes a new cluster of a snapshot, as an init makes one of nothing: cut off at any point, it can be done again.
pub(crate) async fn restore(
    shared: &SharedNodeState,
    retry_join: &[RetryJoin],
    candidate: &RestoreCandidate,
    id: [u8; 16],
    options: RestoreOptions,
) -> Result<(SnapshotReport, SealedNode), SnapshotError> {
    let (hsm, report) = check_snapshot(shared, candidate, options).await?;
    let populate = async |bootstrap_node: &BootstrapNode| {
        let bundle = bootstrap_node.restore(&hsm, candidate, id).await?;
        if let Err(error) = shared.hsm.open_restored(&bundle.config).await {
            // Unsealing tries again.
            tracing::warn!(error = %format_chain(&error), "decrypting the keys of the restored data failed");
        }
        Ok((report, bundle))
    };
    let map_error = |error: InitError| {
        let reason = if matches!(error, InitError::AlreadyInitialized) {
            "another node is already in a cluster; restore the snapshot there".to_owned()
        } else {
            format_chain(&error)
        };
        SnapshotError::Unavailable(format!("nothing was restored: {reason}"))
    };
    create_cluster(shared, retry_join, populate, map_error).await
}

/// Founds a cluster whose only member is this node and whose keys and data `make` puts in.
async fn create_cluster<T, E>(
    shared: &SharedNodeState,
    retry_join: &[RetryJoin],
    populate: impl AsyncFnOnce(&BootstrapNode) -> Result<(T, SealBundle), E>,
    map_error: impl Fn(InitError) -> E,
) -> Result<(T, SealedNode), E> {
    let creation = ClusterCreationGuard::announce(shared).map_err(&map_error)?;
    creation
        .ensure_no_other_cluster(retry_join)
        .await
        .map_err(&map_error)?;
    let dir = &shared.config.storage.path;
    let bootstrap_node = init::bootstrap(&shared.config, dir)
        .await
        .map_err(&map_error)?;
    let identity = bootstrap_node.identity.clone();
    let created = populate(&bootstrap_node).await;
    bootstrap_node.close().await;
    let (result, bundle) = created?;
    bundle
        .save(dir)
        .map_err(|error| map_error(InitError::Failed(format_chain(&error))))?;
    creation.succeeded();
    let node = SealedNode {
        identity,
        bundle,
        stores: None,
    };
    Ok((result, node))
}

/// Says to other nodes that this one makes a cluster, until it is dropped; for ever, once it has succeeded.
///
/// Two nodes that know each other never both go on: each says so before it asks, so of two that ask at about the same
/// time at least one hears of the other. It may be both, and then neither goes on.
struct ClusterCreationGuard<'a> {
    shared: &'a SharedNodeState,
    attempt_id: String,
    succeeded: bool,
}

impl<'a> ClusterCreationGuard<'a> {
    fn announce(shared: &'a SharedNodeState) -> Result<Self, InitError> {
        let mut random = [0; 16];
        getrandom::fill(&mut random).map_err(|error| InitError::Failed(error.to_string()))?;
        let attempt_id = hex::encode(random);
        shared
            .init_attempt_id
            .store(Some(Arc::new(attempt_id.clone())));
        Ok(Self {
            shared,
            attempt_id,
            succeeded: false,
        })
    }

    /// Refuses when a node of `configured` belongs to a cluster, which this one is about to join, or makes one.
    async fn ensure_no_other_cluster(&self, retry_join: &[RetryJoin]) -> Result<(), InitError> {
        let mut targets = Vec::new();
        for stanza in retry_join {
            targets.extend(join::resolve_targets(stanza).await.map_err(|reason| {
                InitError::Failed(format!(
                    "a cluster may already exist, so nothing was done: {reason}"
                ))
            })?);
        }
        let queries = targets.iter().map(join::query_init_state);
        let states = futures_util::future::join_all(queries).await;
        if states.contains(&PeerInitState::Initialized) {
            return Err(InitError::AlreadyInitialized);
        }
        let mut queries = states.iter().zip(&targets);
        if let Some((_, target)) = queries.find(|(state, _)| **state == PeerInitState::Starting) {
            return Err(InitError::Undecided(target.address.clone()));
        }
        let competitor = states.iter().zip(&targets).find(|(state, _)| {
            // This node itself may be behind an address of the list, a load balancer's for one.
            matches!(state, PeerInitState::Initializing(attempt) if *attempt != self.attempt_id)
        });
        match competitor {
            None => Ok(()),
            Some((_, target)) => Err(InitError::Elsewhere(target.address.clone())),
        }
    }

    fn succeeded(mut self) {
        self.succeeded = true;
    }
}

impl Drop for ClusterCreationGuard<'_> {
    fn drop(&mut self) {
        if !self.succeeded {
            self.shared.init_attempt_id.store(None);
        }
    }
}

/// Replies to the init or restore request: as soon as it serves, or after [`READY_TIMEOUT`] whatever keeps it from serving,
/// since what was made is there by then. `None`: none was made, and the caller has been told. `lost`: for the log, if
/// nobody waits any more for what was made.
pub(crate) fn reply_when_ready<T: Send + 'static, E: std::error::Error + Send + 'static>(
    shared: &Arc<SharedNodeState>,
    created: Result<(T, SealedNode), E>,
    reply: oneshot::Sender<Result<T, E>>,
    lost_message: Option<&'static str>,
) -> Option<LifecycleStage> {
    match created {
        Ok((result, node)) => {
            tracing::info!("the cluster is initialized");
            let shared = Arc::clone(shared);
            tokio::spawn(async move {
                wait_until_serving(&shared, Instant::now() + READY_TIMEOUT).await;
                if reply.send(Ok(result)).is_err()
                    && let Some(lost_message) = lost_message
                {
                    tracing::error!("{lost_message}");
                }
            });
            Some(node.into())
        }
        Err(error) => {
            tracing::warn!(error = %format_chain(&error), "initialization failed");
            // Nobody to tell if the caller has gone away.
            let _ = reply.send(Err(error));
            None
        }
    }
}

/// Waits until this node leads and serves, or until `deadline`; not at all if operators have to unseal it first.
async fn wait_until_serving(shared: &SharedNodeState, deadline: Instant) {
    let is_serving = || {
        shared.unsealed().is_some_and(|unsealed| {
            unsealed.core().is_some() && unsealed.raft.watch().borrow().is_ready_leader
        })
    };
    let needs_unseal_keys = || match &**shared.phase.load() {
        NodePhase::Sealed { config, .. } => {
            shared.hsm.health_for(Some(config)) == SealHealth::Locked
        }
        NodePhase::Starting
        | NodePhase::Uninitialized { .. }
        | NodePhase::Joining { .. }
        | NodePhase::Unsealed(_)
        | NodePhase::Removed { .. } => false,
    };
    while Instant::now() < deadline && !needs_unseal_keys() && !is_serving() {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}
