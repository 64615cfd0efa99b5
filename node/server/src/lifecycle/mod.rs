//! A node's lifecycle: uninitialized → (init | join | restore) → sealed → unsealed → (sealed by
//! request →) stopped, driven by one task.
//!
//! The seal's handle ([`Hsm`](strongroom_seal::hsm::Hsm)) hides the type of seal: a Shamir seal is
//! unavailable until operators have provided its unseal keys, just as an HSM is unavailable until
//! it is connected.
//!
//! The task acts on the data directory, the HSM's health, requests from the API (init, join,
//! restore) and the stop signal. Its own state is a [`LifecycleStage`]; it publishes a
//! [`NodePhase`], which determines the API's responses.
//!
//! Invariants
//! - Only this task changes the phase, starts Raft, or writes the identity (`node.json`). It also
//!   stops Raft, except at process exit ([`stop::close`](crate::stop::close)).
//! - Until the node is unsealed, only this task writes `seal.json`. Afterwards, the
//!   [`serving`](crate::tasks::serving) task updates it after rotations and restores.
//! - Every failure to join or unseal that is not a [`FatalError`] is retried: the listener stays
//!   up, `seal-status` reports the reason, and no operator is needed when the cause goes away.
//! - Before unseal, no connection on the cluster port is made or accepted. A join uses the other
//!   nodes' API port.
//!
//! `Hsm::lock` wipes operators' unseal keys from memory, and `SealHealth::Locked` means that the
//! seal lacks them.

pub(crate) mod create;
mod critical;
pub(crate) mod development;
pub(crate) mod joining;
mod recovery;
mod rediscovery;
pub(crate) mod self_init;
pub(crate) mod stage;
pub(crate) mod startup;

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use strongroom_base::errors::format_chain;
use strongroom_core::ports::{InitError, JoinError, SnapshotError};
use strongroom_kit::backoff::Backoff;
use strongroom_raft::RaftIdentity;
use strongroom_seal::{hsm::SealHealth, keyring::Keyring};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tracing::Instrument as _;

use self::{
    create::{INIT_RESPONSE_LOST, initialize, reply_when_ready, restore},
    joining::{
        RetryTarget, configured_targets, handle_join_request, try_each_join_target,
        wait_for_unseal_keys,
    },
    stage::{DataDirectoryError, FatalError, LifecycleStage, NodeStartError, SealedNode},
    startup::{local_peer_info, publish_peer_info, start_unsealed_node},
};
use crate::{
    cluster::{
        init,
        join::{self, ChallengeOutcome},
        leave, open_stores,
    },
    failure_log::FailureLog,
    keys::bundle::SealBundle,
    process::{jittered, task_span},
    shared::{ALREADY_IN_CLUSTER, JoinSource, LifecycleRequest, NodePhase, SharedNodeState},
    stop::{SEALED_BY_REQUEST, shut_down_raft},
    tasks::feature_level,
};

const MISSING_SEAL_ADVICE: &str = "put that seal in this node's configuration and restart; if the \
    cluster is migrating from it, its stanza needs `disabled = true`";
/// The initial and the maximum delay between attempts to unseal.
const MIN_RETRY_DELAY: Duration = Duration::from_millis(200);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(5);
/// The delay between rounds over the `retry_join` targets.
pub(crate) const JOIN_RETRY_DELAY: Duration = Duration::from_millis(1500);

/// Runs the node until `stop` is cancelled.
pub(crate) async fn run_lifecycle(
    shared: Arc<SharedNodeState>,
    mut requests: mpsc::Receiver<LifecycleRequest>,
    stop: CancellationToken,
) -> Result<(), FatalError> {
    let dir = &shared.config.storage.path;
    let mut stage = load_initial_stage(&shared)
        .await
        .map_err(|error| FatalError::data_directory(dir, error))?;
    loop {
        // Write the feature level to `node.json` before unsealing, which may take operators days:
        // an older version must not open this directory meanwhile.
        if let LifecycleStage::Sealed(node) = &stage {
            let recorded = feature_level::record(dir, node.bundle.config.level()).await;
            recorded.map_err(|error| FatalError::data_directory(dir, error))?;
            self_init::markers::remove_consent(dir)
                .map_err(|error| FatalError::data_directory(dir, error))?;
        }

        stage = match stage {
            LifecycleStage::Uninitialized => {
                run_uninitialized(&shared, &mut requests, &stop).await?
            }
            LifecycleStage::Sealed(node) => {
                match unseal(&shared, &node.bundle, &mut requests, &stop).await {
                    None => {
                        if let Some(stores) = node.stores {
                            stores.close().await;
                        }
                        LifecycleStage::Stopped
                    }
                    Some(keyring) => {
                        run_unsealed(&shared, *node, keyring, &mut requests, &stop).await?
                    }
                }
            }
            LifecycleStage::Removed { bundle, reason } => {
                run_removed(&shared, &bundle, reason, &mut requests, &stop).await
            }
            LifecycleStage::SealedUntilRestart => wait_for_stop(&mut requests, &stop).await,
            LifecycleStage::Stopped => return Ok(()),
        };
    }
}

/// Determines the node's first stage from its data directory.
async fn load_initial_stage(
    shared: &SharedNodeState,
) -> Result<LifecycleStage, DataDirectoryError> {
    let dir = &shared.config.storage.path;
    self_init::markers::discard_unfinished(dir)?;
    if leave::has_left(dir)? {
        if shared.config.storage.leave_on_shutdown {
            return Ok(LifecycleStage::Uninitialized);
        }
        tracing::warn!(
            "this node left the cluster at its last shutdown, and `leave_on_shutdown` is not set: \
             to rejoin, start it with an empty data directory"
        );
    }

    let Some(identity) = RaftIdentity::load(dir)? else {
        recovery::ensure_no_peers_file(dir)?;
        return Ok(LifecycleStage::Uninitialized);
    };
    if identity.name != shared.config.storage.node_id {
        return Err(DataDirectoryError::OtherNodeId {
            stored: identity.name,
            configured: shared.config.storage.node_id.clone(),
        });
    }

    let stores = open_stores(dir, &identity).await?;
    let bundle = SealBundle::load_newest(dir, &stores.state())?;
    if let Some(bundle) = bundle {
        return Ok(SealedNode {
            identity,
            bundle,
            stores: Some(stores),
        }
        .into());
    }

    // A `node.json` without a seal bundle means that an init was interrupted. The Raft log shows
    // whether it had committed its last step.
    let bootstrap_node = init::start_single_node(&shared.config, identity.clone(), stores).await?;
    let committed = bootstrap_node.committed_bundle();
    bootstrap_node.close().await;
    match committed? {
        None => {
            recovery::ensure_no_peers_file(dir)?;
            Ok(LifecycleStage::Uninitialized)
        }
        Some(bundle) => {
            bundle.save(dir)?;
            tracing::info!("completed an initialization that was interrupted after its last step");
            Ok(SealedNode {
                identity,
                bundle,
                stores: None,
            }
            .into())
        }
    }
}

/// Waits for an init or a restore, or joins a cluster.
async fn run_uninitialized(
    shared: &Arc<SharedNodeState>,
    requests: &mut mpsc::Receiver<LifecycleRequest>,
    stop: &CancellationToken,
) -> Result<LifecycleStage, FatalError> {
    shared.set_phase(NodePhase::Uninitialized { reason: None });
    tracing::info!("the node is not initialized; waiting for `operator init` or a cluster to join");

    let retry_join = configured_targets(shared)?;
    let mut retry_targets: Vec<_> = retry_join
        .iter()
        .map(|stanza| RetryTarget {
            stanza: stanza.clone(),
            non_voter: shared.config.storage.retry_join_as_non_voter,
            former_cluster_id: leave::former_cluster_id(&shared.config.storage.path),
        })
        .collect();

    let mut failure_log = FailureLog::default();
    loop {
        let round = try_each_join_target(shared, &retry_targets);
        let outcome = tokio::select! {
            () = stop.cancelled() => return Ok(LifecycleStage::Stopped),
            lifecycle_request = requests.recv() => match lifecycle_request {
                None => return Ok(LifecycleStage::Stopped),
                Some(LifecycleRequest::Init { request, root_token, reply }) => {
                    let created =
                        initialize(shared, &retry_join, request, root_token, &reply).await;
                    let created = created.map(|(result, node, _)| (result, node));
                    match reply_when_ready(shared, created, reply, Some(INIT_RESPONSE_LOST)) {
                        Some(stage) => return Ok(stage),
                        None => continue,
                    }
                }
                Some(LifecycleRequest::SelfInit { trigger, reply }) => {
                    match Box::pin(self_init::run(shared, &retry_join, trigger, reply)).await? {
                        Some(stage) => return Ok(stage),
                        None => continue,
                    }
                }
                Some(LifecycleRequest::Restore { mut candidate, id, request, reply }) => {
                    if request.options.verify_only {
                        let checked = create::check_snapshot(shared, &mut candidate, request).await;
                        // The client may have disconnected.
                        drop(reply.send(checked.map(|(_, report)| report)));
                        continue;
                    }
                    let created = restore(shared, &retry_join, &mut candidate, id, request).await;
                    match reply_when_ready(shared, created, reply, None) {
                        Some(stage) => return Ok(stage),
                        None => continue,
                    }
                }
                Some(LifecycleRequest::Join { request, reply }) => {
                    match handle_join_request(shared, request, reply, &mut retry_targets).await {
                        Some(outcome) => outcome,
                        None => continue,
                    }
                }
            },
            challenge_result = round => match challenge_result {
                Err(error) => Err(error),
                Ok(ChallengeOutcome::Decrypted(challenge)) => {
                    join::complete_join(*challenge, &shared.hsm, &shared.config.storage.path).await
                }
                Ok(ChallengeOutcome::NeedsUnsealKeys(config)) => {
                    wait_for_unseal_keys(shared, config);
                    continue;
                }
            },
        };

        match outcome {
            Ok((identity, bundle)) => {
                tracing::info!(raft_id = identity.raft_id, "joined the cluster");
                shared.has_joined.store(true, Ordering::Relaxed);
                return Ok(SealedNode {
                    identity,
                    bundle,
                    stores: None,
                }
                .into());
            }
            Err(error) => report_join_failure(shared, &error, &mut failure_log),
        }
    }
}

/// Logs a failed join, and stores its reason in the phase for `seal-status`.
fn report_join_failure(shared: &SharedNodeState, error: &JoinError, failure_log: &mut FailureLog) {
    let reason = format!("joining: {}", format_chain(error));
    if failure_log.should_report(&reason) {
        tracing::warn!("{reason}");
    }

    let joining = match &**shared.phase.load() {
        NodePhase::Joining { config, .. } => Some(config.clone()),
        NodePhase::Starting
        | NodePhase::Uninitialized { .. }
        | NodePhase::Sealed { .. }
        | NodePhase::Unsealed(_)
        | NodePhase::Removed { .. } => None,
    };
    shared.set_phase(match joining {
        Some(config) => NodePhase::Joining {
            config,
            source: JoinSource::Peer,
            reason,
        },
        None => NodePhase::Uninitialized {
            reason: Some(reason),
        },
    });
}

/// Waits for the HSM and decrypts the keyring. Returns `None` if the node is stopped first.
async fn unseal(
    shared: &SharedNodeState,
    bundle: &SealBundle,
    requests: &mut mpsc::Receiver<LifecycleRequest>,
    stop: &CancellationToken,
) -> Option<Keyring> {
    let mut backoff = Backoff::new(MIN_RETRY_DELAY, MAX_RETRY_DELAY);
    let mut failure_log = FailureLog::default();
    // Keep reporting the failure of an earlier attempt until this one has finished.
    if !matches!(
        &**shared.phase.load(),
        NodePhase::Sealed {
            unseal_failed: true,
            ..
        }
    ) {
        let needs_unseal_keys = shared.hsm.health_for(Some(&bundle.config)) == SealHealth::Locked;
        let reason = if needs_unseal_keys {
            let reason = shared.waiting_for_unseal_keys(&bundle.config);
            tracing::info!("{reason}");
            reason
        } else {
            shared
                .seals
                .borrow()
                .preferred
                .seal
                .waiting_message()
                .to_owned()
        };
        shared.set_phase(NodePhase::Sealed {
            config: bundle.config.clone(),
            reason,
            unseal_failed: false,
        });
    }

    loop {
        let attempt = async {
            shared.hsm.wait_until_openable(&bundle.config).await;
            bundle.open(&shared.hsm).await
        };
        let opened = tokio::select! {
            () = stop.cancelled() => return None,
            () = reject_requests(requests) => return None,
            opened = attempt => opened,
        };
        let reason = match opened {
            Ok(keyring) => return Some(keyring),
            Err(error) if shared.hsm.lacks_seal_for(&bundle.config) => {
                format!("unsealing: {}; {MISSING_SEAL_ADVICE}", format_chain(&error))
            }
            Err(error) => format!("unsealing: {}", format_chain(&error)),
        };

        if failure_log.should_report(&reason) {
            tracing::error!("{reason}");
        }
        set_unseal_failed(shared, bundle, &reason);
        tokio::select! {
            () = stop.cancelled() => return None,
            () = reject_requests(requests) => return None,
            () = tokio::time::sleep(jittered(backoff.next_delay())) => {}
        }
    }
}

fn set_unseal_failed(shared: &SharedNodeState, bundle: &SealBundle, reason: &str) {
    shared.set_phase(NodePhase::Sealed {
        config: bundle.config.clone(),
        reason: reason.to_owned(),
        unseal_failed: true,
    });
}

/// Responds to requests that arrive when the node is already in a cluster. Resolves only when all
/// senders are dropped.
async fn reject_requests(requests: &mut mpsc::Receiver<LifecycleRequest>) {
    while let Some(lifecycle_request) = requests.recv().await {
        // The caller may have disconnected.
        let _ = match lifecycle_request {
            LifecycleRequest::Init { reply, .. } | LifecycleRequest::SelfInit { reply, .. } => {
                reply.send(Err(InitError::AlreadyInitialized)).is_ok()
            }
            LifecycleRequest::Join { reply, .. } => reply.send(Ok(true)).is_ok(),
            LifecycleRequest::Restore { reply, .. } => {
                let reason = ALREADY_IN_CLUSTER.to_owned();
                reply.send(Err(SnapshotError::Unavailable(reason))).is_ok()
            }
        };
    }
}

/// Runs Raft and serves until the node is stopped, sealed or removed, or a fatal error occurs.
async fn run_unsealed(
    shared: &Arc<SharedNodeState>,
    node: SealedNode,
    keyring: Keyring,
    requests: &mut mpsc::Receiver<LifecycleRequest>,
    stop: &CancellationToken,
) -> Result<LifecycleStage, FatalError> {
    let SealedNode {
        identity,
        bundle,
        stores,
    } = node;

    // The tasks of the unsealed node stop when this function returns, for whatever reason.
    let unsealed_scope = stop.child_token();
    let _cancel_guard = unsealed_scope.clone().drop_guard();
    let (running, tasks) =
        match start_unsealed_node(shared, &identity, &bundle, keyring, stores, &unsealed_scope)
            .await
        {
            Ok(started) => started,
            Err(NodeStartError::Fatal(error)) => return Err(error),
            Err(NodeStartError::Stopped) => return Ok(LifecycleStage::Stopped),
            Err(NodeStartError::Retry { error, stores }) => {
                let reason = format_chain(&error);
                tracing::error!("{reason}");
                set_unseal_failed(shared, &bundle, &reason);
                tokio::select! {
                    () = stop.cancelled() => {}
                    () = tokio::time::sleep(jittered(MAX_RETRY_DELAY)) => {}
                }
                return Ok(SealedNode {
                    identity,
                    bundle,
                    stores,
                }
                .into());
            }
        };

    shared.set_phase(NodePhase::Unsealed(Arc::clone(&running)));
    tracing::info!(raft_id = identity.raft_id, "the node is unsealed");
    let background = CancellationToken::new();
    tokio::spawn(
        background
            .clone()
            .run_until_cancelled_owned(publish_peer_info(
                running.raft.clone(),
                local_peer_info(shared),
            ))
            .instrument(task_span("publishing peer info")),
    );

    let outcome = tokio::select! {
        () = stop.cancelled() => Ok(LifecycleStage::Stopped),
        () = reject_requests(requests) => Ok(LifecycleStage::Stopped),
        reason = running.raft.wait_for_fatal_error() => Err(FatalError::Storage(reason)),
        error = feature_level::record_changes(
            &shared.config.storage.path,
            &identity,
            &running.key_store,
            &running.serving,
        ) => Err(FatalError::FeatureLevel(error)),
        never = Box::pin(rediscovery::run(shared, &running.raft)) => match never {},
        name = tasks.panicked() => Err(FatalError::Task(name)),
        reason = running.raft.wait_for_removal() => {
            shut_down_raft(&running).await;
            Ok(LifecycleStage::Removed { bundle: Box::new(bundle), reason })
        }
        () = running.cancelled_on_seal.cancelled() => {
            // The newest bundle that this node has decrypted.
            let bundle = SealBundle::clone(&running.key_store.bundle.load());
            let can_unseal_again = shared.hsm.lock(&bundle.config);
            // From this phase change on, nothing is served, so the seal request gets its response.
            let reason = if can_unseal_again {
                shared.waiting_for_unseal_keys(&bundle.config)
            } else {
                SEALED_BY_REQUEST.to_owned()
            };
            set_unseal_failed(shared, &bundle, &reason);
            shut_down_raft(&running).await;
            if can_unseal_again {
                Ok(SealedNode { identity, bundle, stores: None }.into())
            } else {
                Ok(LifecycleStage::SealedUntilRestart)
            }
        }
    };
    background.cancel();
    outcome
}

/// Runs a node that the cluster has removed. It serves nothing, and only reports its removal.
async fn run_removed(
    shared: &SharedNodeState,
    bundle: &SealBundle,
    reason: String,
    requests: &mut mpsc::Receiver<LifecycleRequest>,
    stop: &CancellationToken,
) -> LifecycleStage {
    let dir = shared.config.storage.path.display();
    tracing::error!(
        "this node was removed from the cluster and does not serve requests ({reason}). To rejoin: \
         stop it, move {dir} away, and start it with an empty data directory; it joins under the \
         same name and replicates the data from the other nodes"
    );
    shared.set_phase(NodePhase::Removed {
        config: bundle.config.clone(),
    });
    wait_for_stop(requests, stop).await
}

/// Stays in the current phase until the node is stopped.
async fn wait_for_stop(
    requests: &mut mpsc::Receiver<LifecycleRequest>,
    stop: &CancellationToken,
) -> LifecycleStage {
    tokio::select! {
        () = stop.cancelled() => {}
        () = reject_requests(requests) => {}
    }
    LifecycleStage::Stopped
}
