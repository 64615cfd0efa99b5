//! Keeps a [`Core`] whose keys match the data in the state.
//!
//! In: the keys the node was unsealed with, the state's count of restores. Out: the core that the API works on, replaced
//! whenever a restore, or the repair of a diverged state, has replaced the data.
//!
//! Invariants
//! - A core is used only with data of the restore count it was made for; what it writes is refused by apply otherwise.
//! - Once a restore's seal keys are open, nobody opens those of the replaced data, whose version numbers may be the same.
//! - While the HSM does not open the new keys the node waits, with back-off, and says so in `seal-status`.
//! - `seal.json` follows the keys in the state.

use std::{
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};

use strongroom_base::errors::chain;
use strongroom_core::{core::Core, ports::Timer};
use strongroom_raft::Raft;
use strongroom_seal::keyring::Keyring;
use tokio::sync::Notify;

use super::keyring;
use crate::{
    backup::continuous,
    cluster::staging::Restorer,
    handles::{Cluster, Host, KeyStore, Served, Serving},
    keys::{
        Keys,
        bundle::SealBundle,
        key_use::KeyUse,
        kms,
        rows::failed,
        wire::{BarrierPort, SealWrapPort, StorePort},
    },
    process::{jittered, options::cluster_identity},
};

/// First and longest pause between attempts to open new keys.
const FIRST_PAUSE: Duration = Duration::from_millis(200);
const LONGEST_PAUSE: Duration = Duration::from_secs(5);
/// Pause before looking again whether the state has caught up.
const LOOK: Duration = Duration::from_millis(50);
/// A joiner to which nothing has been sent for so long says so.
const NOTHING_CAME: Duration = Duration::from_secs(10);
const NOTHING_SENT: &str = "joined, but received no data: the leader cannot reach this node's cluster_addr, or the node was removed \
    from the cluster after it joined (check `operator raft list-peers` on another node). If it was removed, start it with an empty \
    data directory";

static POST_UNSEAL: Timer = Timer::new(
    "vault.core.post_unseal",
    "Time from the start of Raft after unsealing until the node serves requests, in milliseconds",
);

/// What [`keep`] works with.
pub(crate) struct Keeper {
    pub(crate) host: Arc<Host>,
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) key_store: Arc<KeyStore>,
    pub(crate) serving: Arc<Serving>,
    pub(crate) restorer: Arc<Restorer>,
    /// Notified when there is a new core.
    pub(crate) changed: Arc<Notify>,
    /// Notified when this node has switched to new keys.
    pub(crate) seal_key_wanted: Arc<Notify>,
}

/// Serves by `keyring` as soon as the state is where it belongs, and by others when a restore brings them. Runs as long
/// as the node.
pub(crate) async fn keep(keeper: Keeper, keyring: Keyring) {
    let mut bundle = keeper.key_store.bundle.load_full();
    let mut keyring = Some(keyring);
    let mut timing = Some(POST_UNSEAL.start());
    let mut former = std::sync::Weak::<Core>::new();
    loop {
        let opened = match keyring.take() {
            Some(keyring) => keyring,
            None => {
                let (newer, opened) = open_newest(&keeper).await;
                if let Err(error) = newer.save(&keeper.host.config.storage.path) {
                    // The copy in the state is newer, so that the next start does without.
                    tracing::error!(error = %chain(&error), "the new seal data could not be written to disk");
                }
                bundle = newer;
                keeper.key_store.are_old.store(false, Ordering::Relaxed);
                opened
            }
        };
        if caught_up(&keeper.serving, bundle.restores).await {
            let mismatches = keeper.cluster.raft.integrity_stats().digest_mismatches;
            let served = make_core(&keeper.host, &keeper.cluster, opened, &bundle);
            if let Some(former) = former.upgrade() {
                served.core.audit().take_over(former.audit());
            }
            former = Arc::downgrade(&served.core);
            let keys = Arc::clone(&served.keys);
            // Before the first write: backups and DR replication rely on its time.
            continuous::stamp_commands(&keeper.cluster.raft, bundle.config.level());
            keeper.serving.current.store(Some(Arc::new(served)));
            keeper.serving.between.store(false, Ordering::Release);
            drop(timing.take());
            keeper.changed.notify_waiters();
            tracing::info!("the node is serving requests");
            let state = keeper.cluster.raft.state();
            tokio::select! {
                _ = state.restored(bundle.restores) => {}
                () = keyring::follow(&keeper.host, &keeper.key_store, &keeper.serving, &keeper.seal_key_wanted, &keys) => {}
                () = divergence_repaired(&keeper.cluster.raft, mismatches) => {
                    // Its caches may hold rows of the replaced state under a current log index.
                    keeper.serving.between.store(true, Ordering::Release);
                    keeper.serving.current.store(None);
                    continue;
                }
            }
        }
        keeper.cluster.raft.state().restored(bundle.restores).await;
        keeper.serving.between.store(true, Ordering::Release);
        keeper.serving.current.store(None);
        tracing::info!("a restore has replaced the data; decrypting its keys");
    }
}

/// Resolves when the state has diverged more often than `known` times, and has been replaced.
async fn divergence_repaired(raft: &Raft, known: u64) {
    while raft.integrity_stats().digest_mismatches == known || raft.state().is_withheld() {
        tokio::time::sleep(LOOK).await;
    }
}

/// Waits until this node's state holds the data of that many restores, with the cluster's first entries (a fresh
/// joiner's does not yet). `false`: it has gone past them.
async fn caught_up(serving: &Serving, restores: u64) -> bool {
    let state = serving.raft.state();
    let mut changes = serving.raft.watch();
    let began = Instant::now();
    let mut told = false;
    loop {
        let reached = match SealBundle::from_state(&state) {
            Ok(Some(found)) if found.restores == restores => Some(true),
            Ok(Some(found)) if found.restores > restores => Some(false),
            Ok(_) => None,
            // Raft has reported it, and repairs it.
            Err(_) if state.damage().is_some() => None,
            Err(error) => {
                tracing::error!(error = %chain(&error), "reading the seal data failed");
                None
            }
        };
        if let Some(reached) = reached {
            if told {
                serving.trouble.store(None);
            }
            return reached;
        }
        if !told && state.applied() == 0 && began.elapsed() > NOTHING_CAME {
            told = true;
            tracing::warn!("{NOTHING_SENT}");
            serving
                .trouble
                .store(Some(Arc::new(NOTHING_SENT.to_owned())));
        }
        // A time-out only means: look again.
        let _ = tokio::time::timeout(LOOK, changes.changed()).await;
    }
}

/// The keys in the state, opened by the HSM; waits for as long as that takes.
async fn open_newest(keeper: &Keeper) -> (Arc<SealBundle>, Keyring) {
    let state = keeper.cluster.raft.state();
    let mut pause = FIRST_PAUSE;
    loop {
        let why = match SealBundle::from_state(&state).map(|found| found.map(Arc::new)) {
            Ok(Some(bundle)) => {
                match open_restored(&keeper.key_store, &keeper.restorer, &bundle).await {
                    Ok(keyring) => {
                        keeper.serving.trouble.store(None);
                        return (bundle, keyring);
                    }
                    Err(why) => why,
                }
            }
            Ok(None) => "the restored data contains no keys".to_owned(),
            Err(error) => chain(&error),
        };
        // From here on it may take long: requests are refused instead of held.
        keeper.serving.between.store(false, Ordering::Release);
        let why = format!("decrypting the keys of the restored data: {why}");
        let known = keeper.serving.trouble.swap(Some(Arc::new(why.clone())));
        // Once per cause, or a waiting node fills the log.
        if known.is_none_or(|known| *known != why) {
            tracing::error!("{why}");
        }
        tokio::time::sleep(jittered(pause)).await;
        pause = (pause * 2).min(LONGEST_PAUSE);
    }
}

/// Opens the keys that a restore has brought, and takes over their CAs: this node may have missed a step of a CA rotation before it.
async fn open_restored(
    key_store: &KeyStore,
    restorer: &Restorer,
    bundle: &Arc<SealBundle>,
) -> Result<Keyring, String> {
    let _turn = key_store.turn.lock().await;
    let opened = key_store.hsm.open_restored(&bundle.config).await;
    opened.map_err(failed)?;
    let keyring = bundle.open(&key_store.hsm).await.map_err(failed)?;
    key_store.identity.renew(&keyring).map_err(failed)?;
    restorer.unseal_keys.cancel();
    // During the turn: whoever has the next one may open the keys of `running.bundle`.
    key_store.bundle.store(Arc::clone(bundle));
    Ok(keyring)
}

fn make_core(host: &Host, cluster: &Cluster, keyring: Keyring, bundle: &SealBundle) -> Served {
    let raft = cluster.raft.clone();
    let key_use = Arc::new(KeyUse::new(raft.state()));
    let keys = Arc::new(Keys::new(raft.clone(), keyring, &host.hsm, bundle));
    let core = Core::new(
        Arc::new(StorePort::new(raft, bundle.restores, Arc::clone(&key_use))),
        Arc::new(BarrierPort::following(Arc::clone(&keys), key_use)),
        Arc::new(SealWrapPort::new(Arc::clone(&keys.wrapper))),
        cluster_identity(&host.config, &cluster.id),
    );
    let level = bundle.config.level().min(cluster.raft.recorded_level());
    core.storage().raise_feature_level(level);
    let core = if host.config.kms_libraries.is_empty() {
        core
    } else {
        core.with_kms(Arc::new(kms::KmsPort::new(
            &host.config,
            host.seals.subscribe(),
            cluster.raft.clone(),
        )))
    };
    Served {
        restores: bundle.restores,
        core: Arc::new(core.with_lease_limits(host.config.lease_limits)),
        keys,
    }
}
