//! A node's life: empty → (init | join) → sealed → unsealed → (sealed by request →) stopped, driven by one task.
//!
//! What kind of seal there is, is the business of the handle to it ([`Hsm`](strongroom_seal::hsm::Hsm)): one that operators open is
//! not there before they have, as an HSM is not before it is connected.
//!
//! In: the data directory, the HSM's health, orders from the API (init, join), the stop signal. Out: the phase that the
//! API answers by.
//!
//! Invariants
//! - Only this task changes the phase, starts or stops Raft, or writes the identity; and the bundle too, but for new keys
//!   that a restore brings ([`serving`](crate::tasks::serving)).
//! - Every failure but a broken data directory or a fatal storage error is waited out with back-off: the listener stays
//!   up, `seal-status` says why, nothing needs a person when the cause goes away.
//! - Before unseal no connection to a peer is made or accepted.

pub(crate) mod create;
mod critical;
pub(crate) mod development;
pub(crate) mod joining;
mod recovery;
pub(crate) mod stage;
pub(crate) mod startup;

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use strongroom_base::errors::chain;
use strongroom_core::ports::{InitError, SnapshotError};
use strongroom_raft::Identity;
use strongroom_seal::{hsm::Health, keyring::Keyring};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use self::{
    create::{LOST_INIT, initialize, reply_when_ready, restore},
    joining::{WAITS, configured_targets, join_round, ordered_join, wait_for_unseal_keys},
    stage::{FatalError, SealedNode, Stage, StartError},
    startup::{announce, own_info, start},
};
use crate::{
    cluster::{
        init,
        join::{self, Challenged},
        leave, open_stores,
    },
    keys::bundle::SealBundle,
    process::jittered,
    shared::{HAS_CLUSTER, Order, Phase, Shared},
    stop::{SEALED, shut_down},
    tasks::feature_level,
};

/// First and longest pause between attempts to unseal or to join.
const FIRST_PAUSE: Duration = Duration::from_millis(200);
const LONGEST_PAUSE: Duration = Duration::from_secs(5);
/// Pause between rounds over the `retry_join` targets.
pub(crate) const JOIN_PAUSE: Duration = Duration::from_millis(1500);
/// Runs the node until `stop`.
pub(crate) async fn drive(
    shared: Arc<Shared>,
    mut orders: mpsc::Receiver<Order>,
    stop: CancellationToken,
) -> Result<(), FatalError> {
    let mut stage = on_disk(&shared).await?;
    loop {
        // Before unsealing, which may take operators days: an older version must not open this directory meanwhile.
        if let Stage::Sealed(node) = &stage {
            let dir = shared.config.storage.path.clone();
            let recorded = feature_level::record(&dir, node.bundle.config.level()).await;
            recorded.map_err(|why| FatalError::DataDirectory { dir, why })?;
        }
        stage = match stage {
            Stage::Empty => uninitialized(&shared, &mut orders, &stop).await?,
            Stage::Sealed(node) => match unseal(&shared, &node.bundle, &mut orders, &stop).await {
                None => {
                    if let Some(stores) = node.stores {
                        stores.close().await;
                    }
                    Stage::Stopped
                }
                Some(keyring) => run(&shared, *node, keyring, &mut orders, &stop).await?,
            },
            Stage::Removed { bundle, why } => {
                removed(&shared, &bundle, why, &mut orders, &stop).await
            }
            Stage::Shut => until_stop(&mut orders, &stop).await,
            Stage::Stopped => return Ok(()),
        };
    }
}

/// What the data directory says this node is.
async fn on_disk(shared: &Shared) -> Result<Stage, FatalError> {
    let dir = &shared.config.storage.path;
    let unusable = |why: String| FatalError::DataDirectory {
        dir: dir.clone(),
        why,
    };
    std::fs::create_dir_all(dir).map_err(|error| unusable(error.to_string()))?;
    if leave::has_left(dir).map_err(|error| unusable(error.to_string()))? {
        if shared.config.storage.leave_on_shutdown {
            leave::move_aside(dir).map_err(|error| unusable(error.to_string()))?;
            return Ok(Stage::Empty);
        }
        tracing::warn!(
            "this node left the cluster at its last shutdown, and `leave_on_shutdown` is not set: to rejoin, start it with an empty data \
             directory"
        );
    }
    let Some(identity) = Identity::load(dir).map_err(|error| unusable(chain(&error)))? else {
        recovery::refuse_without_data(dir).map_err(unusable)?;
        return Ok(Stage::Empty);
    };
    if identity.name != shared.config.storage.node_id {
        return Err(unusable(format!(
            "it belongs to node_id {:?}, but the configuration specifies {:?}; a data directory keeps its node_id, even on another host",
            identity.name, shared.config.storage.node_id
        )));
    }
    let stores = open_stores(dir, &identity)
        .await
        .map_err(|error| unusable(chain(&error)))?;
    let bundle =
        SealBundle::newest(dir, &stores.state()).map_err(|error| unusable(chain(&error)))?;
    if let Some(bundle) = bundle {
        return Ok(SealedNode {
            identity,
            bundle,
            stores: Some(stores),
        }
        .into());
    }
    // An identity without seal data: an init was cut off. Its log tells whether it had finished.
    let half = init::solo(&shared.config, identity.clone(), stores)
        .await
        .map_err(|error| unusable(chain(&error)))?;
    let finished = half.finished().map_err(|error| unusable(chain(&error)));
    half.close().await;
    match finished? {
        None => {
            recovery::refuse_without_data(dir).map_err(unusable)?;
            Ok(Stage::Empty)
        }
        Some(bundle) => {
            bundle.save(dir).map_err(|error| unusable(chain(&error)))?;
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

/// Waits for an init, or joins.
async fn uninitialized(
    shared: &Arc<Shared>,
    orders: &mut mpsc::Receiver<Order>,
    stop: &CancellationToken,
) -> Result<Stage, FatalError> {
    shared.set_phase(Phase::Uninitialized { why: None });
    tracing::info!("the node is not initialized; waiting for `operator init` or a cluster to join");
    let configured = configured_targets(shared)?;
    let mut retrying: Vec<_> = configured
        .iter()
        .cloned()
        .map(|target| (target, shared.config.storage.retry_join_as_non_voter))
        .collect();
    let mut last_why = String::new();
    loop {
        let round = join_round(shared, &retrying);
        let outcome = tokio::select! {
                    () = stop.cancelled() => return Ok(Stage::Stopped),
                    order = orders.recv() => match order {
                        None => return Ok(Stage::Stopped),
                        Some(Order::Init {
                            request,
                            root_token,
                            reply,
                        }) => {
                            let made =
                                initialize(shared, &configured, request, root_token, &reply).await;
                            match reply_when_ready(shared, made, reply, Some(LOST_INIT)) {
                                Some(stage) => return Ok(stage),
                                None => continue,
                            }
                        }
                        Some(Order::Restore {
                            candidate,
                            id,
        options,
                            reply,
                        }) => {
                            if options.verify_only {
                                let checked = create::check_snapshot(shared, &candidate, options).await;
                                // The client may be gone.
                                drop(reply.send(checked.map(|(_, report)| report)));
                                continue;
                            }
                            let made = restore(shared, &configured, &candidate, id, options).await;
                            match reply_when_ready(shared, made, reply, None) {
                                Some(stage) => return Ok(stage),
                                None => continue,
                            }
                        }
                        Some(Order::Join { request, reply }) => {
                            match ordered_join(shared, request, reply, &mut retrying).await {
                                Some(outcome) => outcome,
                                None => continue,
                            }
                        }
                    },
                    challenged = round => match challenged {
                        Err(why) => Err(why),
                        Ok(Challenged::Opened(opened)) => {
                            join::finish(*opened, &shared.hsm, &shared.config.storage.path).await
                        }
                        Ok(Challenged::Locked(config)) => {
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
            Err(why) => {
                let why = format!("joining: {}", chain(&why));
                // Once per cause, or a waiting node fills the log.
                if why != last_why {
                    tracing::warn!("{why}");
                    last_why.clone_from(&why);
                }
                let joining = match &**shared.phase.load() {
                    Phase::Joining { config, .. } => Some(config.clone()),
                    Phase::Starting
                    | Phase::Uninitialized { .. }
                    | Phase::Sealed { .. }
                    | Phase::Unsealed(_)
                    | Phase::Removed { .. } => None,
                };
                shared.set_phase(match joining {
                    Some(config) => Phase::Joining { config, why },
                    None => Phase::Uninitialized { why: Some(why) },
                });
            }
        }
    }
}

/// Waits for the HSM and opens the keyring; `None` when the node is told to stop.
async fn unseal(
    shared: &Shared,
    bundle: &SealBundle,
    orders: &mut mpsc::Receiver<Order>,
    stop: &CancellationToken,
) -> Option<Keyring> {
    let mut pause = FIRST_PAUSE;
    let mut last_why = String::new();
    // Why an earlier attempt has failed is told until this one is through.
    if !matches!(&**shared.phase.load(), Phase::Sealed { failed: true, .. }) {
        let waits_for_operators = shared.hsm.health_for(Some(&bundle.config)) == Health::Locked;
        let why = if waits_for_operators {
            WAITS
        } else {
            shared.seals.borrow().first.seal.awaited()
        };
        shared.set_phase(Phase::Sealed {
            config: bundle.config.clone(),
            why: why.to_owned(),
            failed: false,
        });
    }
    loop {
        let attempt = async {
            shared.hsm.ready_for(&bundle.config).await;
            bundle.open(&shared.hsm).await
        };
        let opened = tokio::select! {
            () = stop.cancelled() => return None,
            () = refuse(orders) => return None,
            opened = attempt => opened,
        };
        let why = match opened {
            Ok(keyring) => return Some(keyring),
            Err(error) => format!("unsealing: {}", chain(&error)),
        };
        if why != last_why {
            tracing::error!("{why}");
            last_why.clone_from(&why);
        }
        set_failed(shared, bundle, &why);
        tokio::select! {
            () = stop.cancelled() => return None,
            () = refuse(orders) => return None,
            () = tokio::time::sleep(jittered(pause)) => {}
        }
        pause = (pause * 2).min(LONGEST_PAUSE);
    }
}

fn set_failed(shared: &Shared, bundle: &SealBundle, why: &str) {
    shared.set_phase(Phase::Sealed {
        config: bundle.config.clone(),
        why: why.to_owned(),
        failed: true,
    });
}

/// Answers orders that came too late; ends only when nobody can give any more.
async fn refuse(orders: &mut mpsc::Receiver<Order>) {
    while let Some(order) = orders.recv().await {
        // The caller may have gone away.
        let _ = match order {
            Order::Init { reply, .. } => reply.send(Err(InitError::AlreadyInitialized)).is_ok(),
            Order::Join { reply, .. } => reply.send(Ok(true)).is_ok(),
            Order::Restore { reply, .. } => {
                let why = HAS_CLUSTER.to_owned();
                reply.send(Err(SnapshotError::Unavailable(why))).is_ok()
            }
        };
    }
}

/// Runs Raft and serves until told to stop or until storage fails.
async fn run(
    shared: &Arc<Shared>,
    node: SealedNode,
    keyring: Keyring,
    orders: &mut mpsc::Receiver<Order>,
    stop: &CancellationToken,
) -> Result<Stage, FatalError> {
    let SealedNode {
        identity,
        bundle,
        stores,
    } = node;
    // Its tasks end with it, whatever becomes of the node.
    let life = stop.child_token();
    let _ended = life.clone().drop_guard();
    let (running, tasks) = match start(shared, &identity, &bundle, keyring, stores, &life).await {
        Ok(started) => started,
        Err(StartError::Fatal(error)) => return Err(error),
        Err(StartError::Stopped) => return Ok(Stage::Stopped),
        Err(StartError::Again { why, stores }) => {
            tracing::error!("{why}");
            set_failed(shared, &bundle, &why);
            tokio::select! {
                () = stop.cancelled() => {}
                () = tokio::time::sleep(jittered(LONGEST_PAUSE)) => {}
            }
            return Ok(SealedNode {
                identity,
                bundle,
                stores,
            }
            .into());
        }
    };
    shared.set_phase(Phase::Unsealed(Arc::clone(&running)));
    tracing::info!(raft_id = identity.raft_id, "the node is unsealed");
    let background = CancellationToken::new();
    tokio::spawn(
        background
            .clone()
            .run_until_cancelled_owned(announce(running.raft.clone(), own_info(shared))),
    );
    let outcome = tokio::select! {
        () = stop.cancelled() => Ok(Stage::Stopped),
        () = refuse(orders) => Ok(Stage::Stopped),
        why = running.raft.fatal() => Err(FatalError::Storage(why)),
        why = feature_level::follow(&shared.config.storage.path, &identity, &running.key_store, &running.serving) => Err(FatalError::FeatureLevel(why)),
        name = tasks.died() => Err(FatalError::Task(name)),
        why = running.raft.removed() => {
            shut_down(&running).await;
            Ok(Stage::Removed { bundle: Box::new(bundle), why })
        }
        () = running.seal.cancelled() => {
            // The newest that this node has opened.
            let bundle = SealBundle::clone(&running.key_store.bundle.load());
            let can_be_opened = shared.hsm.lock(&bundle.config);
            // Whoever has asked for it is answered now: nothing is served any more.
            set_failed(shared, &bundle, if can_be_opened { WAITS } else { SEALED });
            shut_down(&running).await;
            if can_be_opened {
                Ok(SealedNode { identity, bundle, stores: None }.into())
            } else {
                Ok(Stage::Shut)
            }
        }
    };
    background.cancel();
    outcome
}

/// The cluster has removed this node: nothing is served but the news of it.
async fn removed(
    shared: &Shared,
    bundle: &SealBundle,
    why: String,
    orders: &mut mpsc::Receiver<Order>,
    stop: &CancellationToken,
) -> Stage {
    let dir = shared.config.storage.path.display();
    tracing::error!(
        "this node was removed from the cluster and does not serve requests ({why}). To rejoin: stop it, move {dir} away, and start it \
         with an empty data directory; it joins under the same name and replicates the data from the other nodes"
    );
    shared.set_phase(Phase::Removed {
        config: bundle.config.clone(),
    });
    until_stop(orders, stop).await
}

/// Nothing changes any more until somebody stops the node.
async fn until_stop(orders: &mut mpsc::Receiver<Order>, stop: &CancellationToken) -> Stage {
    tokio::select! {
        () = stop.cancelled() => {}
        () = refuse(orders) => {}
    }
    Stage::Stopped
}
