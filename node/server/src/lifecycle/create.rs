//! Creates a cluster, by init or from a snapshot, and replies once it serves.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use strongroom_base::errors::chain;
use strongroom_config::RetryJoin;
use strongroom_core::{
    ports::{InitError, InitRequest, InitResult, SnapshotError},
    restore::{RestoreOptions, SnapshotReport},
};
use strongroom_seal::hsm::Health;
use tokio::sync::oneshot;
use zeroize::Zeroizing;

use super::stage::{SealedNode, Stage};
use crate::{
    cluster::{
        candidate::Candidate,
        init::{self, HalfInit},
        join::{self, Other},
    },
    keys::bundle::SealBundle,
    restore::checks,
    shared::{Phase, SNAPSHOT_WAITS, Shared},
};

/// How long the answer to an init waits for the node to serve; the keys exist by then, so it is given in any case.
pub(crate) const INIT_GRACE: Duration = Duration::from_secs(10);
/// Recovery keys and root token are given out once.
pub(crate) const LOST_INIT: &str = "the client disconnected before it received the initialization response, so the recovery keys and root \
    token are lost; wipe the data directory and initialize again";

/// Carries out an init.
pub(crate) async fn initialize(
    shared: &Shared,
    configured: &[RetryJoin],
    request: InitRequest,
    root_token: Option<Zeroizing<String>>,
    reply: &oneshot::Sender<Result<InitResult, InitError>>,
) -> Result<(InitResult, SealedNode), InitError> {
    let shape = init::check_request(&request, shared.config.seal.is_opened_by_hand())?;
    if let Some(level) = request.feature_level {
        let allowed = shared.seals.borrow().require_level(level);
        allowed.map_err(InitError::BadRequest)?;
    }
    init::await_entropy(&shared.config, &shared.hsm).await?;
    let make = async |half: &HalfInit| {
        let already = half
            .finished()
            .map_err(|error| InitError::Failed(chain(&error)))?;
        if already.is_some() {
            return Err(InitError::AlreadyInitialized);
        }
        half.initialize(&shared.hsm, shape, root_token, || !reply.is_closed())
            .await
    };
    let made = create_cluster(shared, configured, make, |error| error).await;
    match &made {
        // Whoever has unseal keys shall show that they work.
        Ok((_, node)) => _ = shared.hsm.lock(&node.bundle.config),
        Err(_) => shared.hsm.forget_shared_key(),
    }
    made
}

/// The checks of [`restore`]. If the snapshot needs unseal keys, the node accepts them afterwards.
pub(crate) async fn check_snapshot(
    shared: &Shared,
    candidate: &Candidate,
    options: RestoreOptions,
) -> Result<(strongroom_seal::hsm::Hsm, SnapshotReport), SnapshotError> {
    let seal_config = &candidate.bundle.config;
    if shared.hsm.health_for(Some(seal_config)) == Health::Locked {
        shared.set_phase(Phase::Joining {
            config: seal_config.clone(),
            why: SNAPSHOT_WAITS.to_owned(),
        });
        return Err(SnapshotError::Unavailable(SNAPSHOT_WAITS.to_owned()));
    }
    let has_waited =
        matches!(&**shared.phase.load(), Phase::Joining { why, .. } if why == SNAPSHOT_WAITS);
    if has_waited && options.verify_only {
        shared.set_phase(Phase::Uninitialized { why: None });
    }
    checks::on_empty_node(&shared.prover(), candidate, options).await
}

/// Makes a new cluster of a snapshot, as an init makes one of nothing: cut off at any point, it can be done again.
pub(crate) async fn restore(
    shared: &Shared,
    configured: &[RetryJoin],
    candidate: &Candidate,
    id: [u8; 16],
    options: RestoreOptions,
) -> Result<(SnapshotReport, SealedNode), SnapshotError> {
    let (hsm, report) = check_snapshot(shared, candidate, options).await?;
    let make = async |half: &HalfInit| {
        let bundle = half.restore(&hsm, candidate, id).await?;
        if let Err(error) = shared.hsm.open_restored(&bundle.config).await {
            // Unsealing tries again.
            tracing::warn!(error = %chain(&error), "decrypting the keys of the restored data failed");
        }
        Ok((report, bundle))
    };
    let failed = |error: InitError| {
        let why = if matches!(error, InitError::AlreadyInitialized) {
            "another node is already in a cluster; restore the snapshot there".to_owned()
        } else {
            chain(&error)
        };
        SnapshotError::Unavailable(format!("nothing was restored: {why}"))
    };
    create_cluster(shared, configured, make, failed).await
}

/// Founds a cluster whose only member is this node and whose keys and data `make` puts in.
async fn create_cluster<T, E>(
    shared: &Shared,
    configured: &[RetryJoin],
    make: impl AsyncFnOnce(&HalfInit) -> Result<(T, SealBundle), E>,
    failed: impl Fn(InitError) -> E,
) -> Result<(T, SealedNode), E> {
    let founding = ClusterCreation::announce(shared).map_err(&failed)?;
    founding
        .be_the_only_one(configured)
        .await
        .map_err(&failed)?;
    let dir = &shared.config.storage.path;
    let half = init::bootstrap(&shared.config, dir)
        .await
        .map_err(&failed)?;
    let identity = half.identity.clone();
    let made = make(&half).await;
    half.close().await;
    let (result, bundle) = made?;
    bundle
        .save(dir)
        .map_err(|error| failed(InitError::Failed(chain(&error))))?;
    founding.succeeded();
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
struct ClusterCreation<'a> {
    shared: &'a Shared,
    attempt: String,
    succeeded: bool,
}

impl<'a> ClusterCreation<'a> {
    fn announce(shared: &'a Shared) -> Result<Self, InitError> {
        let mut random = [0; 16];
        getrandom::fill(&mut random).map_err(|error| InitError::Failed(error.to_string()))?;
        let attempt = hex::encode(random);
        shared.founding.store(Some(Arc::new(attempt.clone())));
        Ok(Self {
            shared,
            attempt,
            succeeded: false,
        })
    }

    /// Refuses when a node of `configured` belongs to a cluster, which this one is about to join, or makes one.
    async fn be_the_only_one(&self, configured: &[RetryJoin]) -> Result<(), InitError> {
        let mut targets = Vec::new();
        for stanza in configured {
            targets.extend(join::targets(stanza).await.map_err(|why| {
                InitError::Failed(format!(
                    "a cluster may already exist, so nothing was done: {why}"
                ))
            })?);
        }
        let asked = targets.iter().map(join::ask);
        let answers = futures_util::future::join_all(asked).await;
        if answers.contains(&Other::Initialized) {
            return Err(InitError::AlreadyInitialized);
        }
        let mut asked = answers.iter().zip(&targets);
        if let Some((_, target)) = asked.find(|(answer, _)| **answer == Other::Undecided) {
            return Err(InitError::Undecided(target.address.clone()));
        }
        let another = answers.iter().zip(&targets).find(|(answer, _)| {
            // This node itself may be behind an address of the list, a load balancer's for one.
            matches!(answer, Other::ClusterCreation(attempt) if *attempt != self.attempt)
        });
        match another {
            None => Ok(()),
            Some((_, target)) => Err(InitError::Elsewhere(target.address.clone())),
        }
    }

    fn succeeded(mut self) {
        self.succeeded = true;
    }
}

impl Drop for ClusterCreation<'_> {
    fn drop(&mut self) {
        if !self.succeeded {
            self.shared.founding.store(None);
        }
    }
}

/// Replies to the init or restore request: as soon as it serves, or after [`INIT_GRACE`] whatever keeps it from serving,
/// since what was made is there by then. `None`: none was made, and the caller has been told. `lost`: for the log, if
/// nobody waits any more for what was made.
pub(crate) fn reply_when_ready<T: Send + 'static, E: std::error::Error + Send + 'static>(
    shared: &Arc<Shared>,
    made: Result<(T, SealedNode), E>,
    reply: oneshot::Sender<Result<T, E>>,
    lost: Option<&'static str>,
) -> Option<Stage> {
    match made {
        Ok((result, node)) => {
            tracing::info!("the cluster is initialized");
            let shared = Arc::clone(shared);
            tokio::spawn(async move {
                serves(&shared, Instant::now() + INIT_GRACE).await;
                if reply.send(Ok(result)).is_err()
                    && let Some(lost) = lost
                {
                    tracing::error!("{lost}");
                }
            });
            Some(node.into())
        }
        Err(error) => {
            tracing::warn!(error = %chain(&error), "initialization failed");
            // Nobody to tell if the caller has gone away.
            let _ = reply.send(Err(error));
            None
        }
    }
}

/// Waits until this node leads and serves, or until `deadline`; not at all if operators have to unseal it first.
async fn serves(shared: &Shared, deadline: Instant) {
    let serves = || {
        shared.running().is_some_and(|running| {
            running.core().is_some() && running.raft.watch().borrow().is_ready_leader
        })
    };
    let waits_for_operators = || match &**shared.phase.load() {
        Phase::Sealed { config, .. } => shared.hsm.health_for(Some(config)) == Health::Locked,
        Phase::Starting
        | Phase::Uninitialized { .. }
        | Phase::Joining { .. }
        | Phase::Unsealed(_)
        | Phase::Removed { .. } => false,
    };
    while Instant::now() < deadline && !waits_for_operators() && !serves() {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}
