//! Maintains a [`Core`] whose keys match the data in the state.
//!
//! The first core is built with the keys that the node was unsealed with. It is replaced whenever
//! the data is replaced: by a restore, which raises the state's restore count, or by the repair of
//! a state that has diverged from the other members'.
//!
//! Invariants
//! - A core is used only with data of the restore count that it was built for; otherwise its writes
//!   are rejected when they are applied.
//! - Once a restore's seal keys are open, no task opens those of the replaced data, whose version
//!   numbers may be the same.
//! - While the HSM cannot open the new keys, the node retries with backoff and reports that in
//!   `sys/seal-status`.
//! - `seal.json` is rewritten whenever the seal bundle in the state changes.

use std::{
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};

use strongroom_base::{clock, errors::format_chain};
use strongroom_core::{CachePruner, core::Core, evidence, ports::Timer};
use strongroom_kit::backoff::Backoff;
use strongroom_raft::Raft;
use strongroom_seal::keyring::Keyring;
use tokio::sync::Notify;

use super::{
    audit_relay::{self, ClusterAuditPeers},
    declared_audit,
    keyring::{self, LoadKeysError},
    plugin_failover::PluginAvailability,
    plugins,
};
use crate::{
    backup::continuous,
    cluster::staging::RestoreCoordinator,
    handles::{ActiveCore, HostHandle, KeyStore, NodeClusterHandle, ServingHandle},
    keys::{
        NodeKeys,
        adapters::{BarrierPort, SealWrapPort, StorePort},
        bundle::{OpenKeyringError, SealBundle},
        encryption_counter::EncryptionCounter,
        kms,
    },
    process::{jittered, memory, options::cluster_identity},
    replication::{rotation_guard::LeaderRotationGuard, shared::state::Replication},
};

/// The bounds of the backoff between attempts to decrypt new keys.
const MIN_RETRY_DELAY: Duration = Duration::from_millis(200);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(5);
/// How often the state is checked while waiting for it to catch up or be repaired.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The store records up to about 20,000 changed keys between two prunings of the caches.
const CACHE_PRUNE_INTERVAL: Duration = Duration::from_secs(2);
/// A joining node that has received no data for this long reports a warning.
const NO_DATA_TIMEOUT: Duration = Duration::from_secs(10);
const NO_DATA_WARNING: &str = "joined, but received no data: the leader cannot reach this node's \
    cluster_addr, or the node was removed from the cluster after it joined (check `operator raft \
    list-peers` on another node). If it was removed, start it with an empty data directory";

static POST_UNSEAL_TIMER: Timer = Timer::new(
    "vault.core.post_unseal",
    "Time from the start of Raft after unsealing until the node serves requests, in milliseconds",
);

/// The handles that [`supervise_core`] uses.
pub(crate) struct CoreSupervisor {
    pub(crate) replication: Arc<Replication>,
    pub(crate) host: Arc<HostHandle>,
    pub(crate) cluster: Arc<NodeClusterHandle>,
    pub(crate) key_store: Arc<KeyStore>,
    pub(crate) serving: Arc<ServingHandle>,
    pub(crate) restore_coordinator: Arc<RestoreCoordinator>,
    /// `None` during self-initialization, which runs no plugins.
    pub(crate) plugins: Option<Arc<PluginAvailability>>,
    /// Notified when there is a new core.
    pub(crate) core_changed: Arc<Notify>,
    /// Notified when this node has switched to new keys.
    pub(crate) seal_key_wakeup: Arc<Notify>,
}

/// Serves with `keyring` as soon as the state has caught up, and with new keys after each restore.
/// Runs while the node is unsealed.
pub(crate) async fn supervise_core(supervisor: CoreSupervisor, keyring: Keyring) {
    let mut bundle = supervisor.key_store.bundle.load_full();
    let mut keyring = Some(keyring);
    let mut timing = Some(POST_UNSEAL_TIMER.start());
    let mut previous_core = std::sync::Weak::<Core>::new();
    loop {
        let decrypted_keyring = match keyring.take() {
            Some(keyring) => keyring,
            None => {
                let (newer, decrypted_keyring) = decrypt_newest_keys(&supervisor).await;
                if let Err(error) = newer.save(&supervisor.host.config.storage.path) {
                    // Not fatal: the next startup finds the newer copy in the state.
                    tracing::error!(
                        error = %format_chain(&error),
                        "the new seal data could not be written to disk"
                    );
                }
                bundle = newer;
                supervisor
                    .key_store
                    .keys_are_stale
                    .store(false, Ordering::Relaxed);
                decrypted_keyring
            }
        };

        if wait_for_catch_up(&supervisor.serving, bundle.restores).await
            == StateCatchUpOutcome::Reached
        {
            let mismatches = supervisor.cluster.raft.integrity_stats().digest_mismatches;
            let active_core = build_core(
                &supervisor.host,
                &supervisor.cluster,
                decrypted_keyring,
                &bundle,
            );
            let core = Arc::clone(&active_core.core);
            let host = &supervisor.host;
            evidence::attach(&core, &host.audit_chains, &host.system_events);
            if let Some(previous_core) = previous_core.upgrade() {
                core.audit().inherit_devices(previous_core.audit());
            }
            previous_core = Arc::downgrade(&core);
            // This must precede the first request.
            let mut audit_settings = supervisor.host.audit.subscribe();
            core.set_audit_config(&audit_settings.borrow_and_update());
            let peers = ClusterAuditPeers(Arc::clone(&supervisor.cluster));
            core.audit().set_peers(Box::new(peers));
            core.set_rotation_guard(Box::new(LeaderRotationGuard::new(&supervisor.replication)));
            if supervisor.plugins.is_some() {
                plugins::enable(&core, &supervisor.host.config, &supervisor.replication);
            }
            let keys = Arc::clone(&active_core.keys);

            // This must precede the first write: backups and DR replication rely on the timestamps
            // of commands.
            continuous::stamp_commands(&supervisor.cluster.raft, bundle.config.level());
            supervisor
                .serving
                .current
                .store(Some(Arc::new(active_core)));
            supervisor
                .serving
                .rebuilding
                .store(false, Ordering::Release);
            drop(timing.take());
            supervisor.core_changed.notify_waiters();
            tracing::info!("the node is serving requests");

            // Serve until a restore or a repair replaces the data.
            let state = supervisor.cluster.raft.state();
            tokio::select! {
                _ = state.wait_for_restore(bundle.restores) => {}
                never = declared_audit::apply_reloads(&core, audit_settings) => match never {},
                never = Box::pin(audit_relay::maintain(&core)) => match never {},
                never = Box::pin(core.preload_root_tokens()) => match never {},
                never = Box::pin(run_plugins(&supervisor, &core)) => match never {},
                never = prune_caches(&core) => match never {},
                () = keyring::reload_on_change(
                    &supervisor.host,
                    &supervisor.key_store,
                    &supervisor.serving,
                    &supervisor.seal_key_wakeup,
                    &keys,
                ) => {}
                () = wait_for_divergence_repair(&supervisor.cluster.raft, mismatches) => {
                    // The core's caches may hold values of the diverged state, which look current
                    // because the repair keeps the log indexes.
                    supervisor.serving.rebuilding.store(true, Ordering::Release);
                    supervisor.serving.current.store(None);
                    continue;
                }
            }
        }

        supervisor
            .cluster
            .raft
            .state()
            .wait_for_restore(bundle.restores)
            .await;
        supervisor.serving.rebuilding.store(true, Ordering::Release);
        supervisor.serving.current.store(None);
        tracing::info!("a restore has replaced the data; decrypting its keys");
    }
}

/// Dropping this future kills the core's plugins.
async fn run_plugins(supervisor: &CoreSupervisor, core: &Core) -> ! {
    let Some(availability) = &supervisor.plugins else {
        std::future::pending::<!>().await
    };
    let has_directory = supervisor.host.config.plugins.directory.is_some();
    tokio::select! {
        never = core.supervise_plugins() => never,
        never = availability.run(has_directory) => never,
    }
}

async fn prune_caches(core: &Core) -> ! {
    let mut pruner = CachePruner::new(core);
    loop {
        tokio::time::sleep(CACHE_PRUNE_INTERVAL).await;
        let evicted = pruner.prune(clock::now_ms()).await;
        if evicted > 0 {
            tracing::trace!(evicted, "pruned the caches");
        }
    }
}

/// Resolves when the state has diverged more than `known_mismatches` times and has been replaced.
/// Until the repair, the state is *withheld*: every read fails.
async fn wait_for_divergence_repair(raft: &Raft, known_mismatches: u64) {
    raft.wait_for_digest_mismatch(known_mismatches).await;
    while raft.state().is_withheld() {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// The outcome of [`wait_for_catch_up`].
#[derive(Clone, Copy, PartialEq, Eq)]
enum StateCatchUpOutcome {
    /// The state holds the expected data.
    Reached,
    /// A later restore has already replaced that data.
    Superseded,
}

/// Waits until this node's state holds the data of restore count `restores`, including the
/// cluster's first entries, which a node that has just joined lacks.
async fn wait_for_catch_up(serving: &ServingHandle, restores: u64) -> StateCatchUpOutcome {
    let state = serving.raft.state();
    let mut changes = serving.raft.watch();
    let started = Instant::now();
    let mut has_warned = false;
    loop {
        let outcome = match SealBundle::from_state(&state) {
            Ok(Some(stored)) if stored.restores == restores => Some(StateCatchUpOutcome::Reached),
            Ok(Some(stored)) if stored.restores > restores => Some(StateCatchUpOutcome::Superseded),
            Ok(_) => None,
            // Raft has reported the corruption and is repairing it.
            Err(_) if state.damage().is_some() => None,
            Err(error) => {
                tracing::error!(error = %format_chain(&error), "reading the seal data failed");
                None
            }
        };
        if let Some(outcome) = outcome {
            if has_warned {
                serving.unavailable_reason.store(None);
            }
            return outcome;
        }

        if !has_warned && state.applied() == 0 && started.elapsed() > NO_DATA_TIMEOUT {
            has_warned = true;
            tracing::warn!("{NO_DATA_WARNING}");
            serving
                .unavailable_reason
                .store(Some(Arc::new(NO_DATA_WARNING.to_owned())));
        }
        // A timeout only triggers the next check.
        let _ = tokio::time::timeout(POLL_INTERVAL, changes.changed()).await;
    }
}

/// Decrypts the keys in the state with the HSM, retrying until it succeeds.
async fn decrypt_newest_keys(supervisor: &CoreSupervisor) -> (Arc<SealBundle>, Keyring) {
    let mut backoff = Backoff::new(MIN_RETRY_DELAY, MAX_RETRY_DELAY);
    loop {
        let error =
            match decrypt_restored_keys(&supervisor.key_store, &supervisor.restore_coordinator)
                .await
            {
                Ok(decrypted) => {
                    supervisor.serving.unavailable_reason.store(None);
                    return decrypted;
                }
                Err(error) => error,
            };

        // From here on it may take a long time, so requests are rejected instead of held.
        supervisor
            .serving
            .rebuilding
            .store(false, Ordering::Release);
        let reason = format!(
            "decrypting the keys of the restored data: {}",
            format_chain(&error)
        );
        let previous = supervisor
            .serving
            .unavailable_reason
            .swap(Some(Arc::new(reason.clone())));
        // Log each cause once, so that a waiting node does not flood the log.
        if previous.is_none_or(|previous| *previous != reason) {
            tracing::error!("{reason}");
        }
        tokio::time::sleep(jittered(backoff.next_delay())).await;
    }
}

/// Decrypts the keyring of the restored data, and loads its CAs, because this node may have missed
/// a step of a CA rotation before the restore.
async fn decrypt_restored_keys(
    key_store: &KeyStore,
    restore_coordinator: &RestoreCoordinator,
) -> Result<(Arc<SealBundle>, Keyring), LoadKeysError> {
    let bundle = SealBundle::from_state(&key_store.raft.state())?.map(Arc::new);
    let bundle = bundle.ok_or(LoadKeysError::Missing)?;

    let _guard = key_store.update_lock.lock().await;
    let opened = key_store.hsm.open_restored(&bundle.config).await;
    opened.map_err(OpenKeyringError::Hsm)?;
    let keyring = bundle.open(&key_store.hsm).await?;
    key_store.tls_identity.reload_trusted_cas(&keyring)?;
    restore_coordinator.snapshot_unseal_keys.cancel();
    // Store it while `update_lock` is held, because the next holder may open the keys in
    // `key_store.bundle`.
    key_store.bundle.store(Arc::clone(&bundle));
    Ok((bundle, keyring))
}

fn build_core(
    host: &HostHandle,
    cluster: &NodeClusterHandle,
    keyring: Keyring,
    bundle: &SealBundle,
) -> ActiveCore {
    let raft = cluster.raft.clone();
    let encryption_counter = Arc::new(EncryptionCounter::new(raft.state()));
    let keys = Arc::new(NodeKeys::new(raft.clone(), keyring, &host.hsm, bundle));

    let core = Core::new(
        Arc::new(StorePort::new(
            raft,
            bundle.restores,
            Arc::clone(&encryption_counter),
        )),
        Arc::new(BarrierPort::with_node_keys(
            Arc::clone(&keys),
            encryption_counter,
        )),
        Arc::new(SealWrapPort::new(Arc::clone(&keys.seal_wrapper))),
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
    core.storage()
        .set_cache_size(memory::cache_bytes(host.config.cache_size));
    let core = core
        .with_lease_limits(host.config.lease_limits)
        .with_lockout(host.config.user_lockout.clone())
        .with_irrevocable_lease_removal(host.config.remove_irrevocable_lease_after);
    ActiveCore {
        restores: bundle.restores,
        core: Arc::new(core),
        keys,
    }
}
