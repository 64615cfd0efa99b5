//! Starts Raft and the tasks of an unsealed node.
//!
//! The *recorded level* is the feature level in this node's `node.json`. `follower_api` serves the
//! requests that followers forward to this node.

use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use arc_swap::ArcSwap;
use strongroom_base::errors::format_chain;
use strongroom_config::ServerConfig;
use strongroom_core::Service;
use strongroom_raft::{PeerInfo, Raft, RaftId, RaftIdentity, RaftTransport, Stores};
use strongroom_seal::keyring::Keyring;
use tokio::{
    net::TcpListener,
    sync::{Mutex, RwLock, mpsc, watch},
};
use tokio_util::sync::CancellationToken;
use tracing::Instrument as _;

use super::{
    critical::CriticalTasks,
    recovery::{self, recover},
    stage::{ClusterPortError, DataDirectoryError, FatalError, NodeStartError},
};
use crate::{
    backup::{continuous, scheduled},
    cluster::open_stores,
    failure_log::FailureLog,
    handles::{HostHandle, KeyStore, NodeClusterHandle},
    keys::bundle::SealBundle,
    net::{
        cluster_tls::{self, ClusterTls},
        forward::{self, Forwarder},
        forwarded,
    },
    port::{NodePort, member_calls, unseal},
    process::{
        jittered,
        options::{cluster_identity, forwarded_settings, peer_info, raft_options},
        task_span,
    },
    replication, restore,
    rotation::{self, cluster_ca, seal_key},
    shared::SharedNodeState,
    tasks::{
        audit_evidence, audit_failover, autopilot, duplicate_labels, feature_level,
        health_comparison, plugins,
        readiness::{self, Readiness},
        seal_failover, seal_key_usage,
        serving::{self, CoreSupervisor},
        sweep, system_events, unseal_trial, usage_metrics,
    },
    unsealed_node::UnsealedNode,
};

/// How often this node checks that the membership has its current addresses and version.
const PUBLISH_PEER_INFO_INTERVAL: Duration = Duration::from_secs(60);

/// Creates the certificates of the cluster port, and binds its sockets.
async fn bind_cluster_port(
    config: &ServerConfig,
    identity: &RaftIdentity,
    keyring: &Keyring,
) -> Result<(Vec<TcpListener>, ClusterTls), ClusterPortError> {
    let tls = cluster_tls::node_tls(
        keyring,
        &identity.cluster_id,
        RaftId(identity.raft_id),
        &[strongroom_raft::ALPN, forward::ALPN],
    )?;
    let mut listeners = Vec::new();
    for address in config.cluster_listen_addresses() {
        let listener = TcpListener::bind(address)
            .await
            .map_err(|source| ClusterPortError::Bind { address, source })?;
        listeners.push(listener);
    }
    Ok((listeners, tls))
}

#[expect(
    clippy::result_large_err,
    reason = "the error returns the stores, once per start"
)]
pub(super) async fn start_unsealed_node(
    shared: &Arc<SharedNodeState>,
    identity: &RaftIdentity,
    bundle: &SealBundle,
    keyring: Keyring,
    stores: Option<Stores>,
    stop: &CancellationToken,
) -> Result<(Arc<UnsealedNode>, CriticalTasks), NodeStartError> {
    let config = &shared.config;
    let (listeners, tls) = match bind_cluster_port(config, identity, &keyring).await {
        Ok(port) => port,
        Err(error) => return Err(NodeStartError::Retry { error, stores }),
    };
    let (stream_sender, incoming) = mpsc::channel(64);
    let transport = RaftTransport {
        listeners,
        server_tls: tls.server,
        client_tls: tls.client,
        streams: HashMap::from([(forward::ALPN, stream_sender)]),
    };

    let dir = &config.storage.path;
    let fatal =
        |error: DataDirectoryError| NodeStartError::Fatal(FatalError::data_directory(dir, error));
    let stores = match stores {
        Some(stores) => stores,
        None => open_stores(dir, identity)
            .await
            .map_err(|error| fatal(error.into()))?,
    };
    let feature_level_on_disk = feature_level::record(dir, bundle.config.level()).await;
    let feature_level_on_disk = feature_level_on_disk.map_err(|error| fatal(error.into()))?;

    let options = raft_options(config, identity.clone());
    let stores = recover(shared, bundle, stores, &options, &transport, stop).await?;
    let raft = Raft::start(stores, options, Some(transport))
        .await
        .map_err(|error| fatal(error.into()))?;
    // Purge no log entries until `LogHold` knows what backup and DR replication need.
    raft.hold_all_changes();
    raft.set_recorded_level(feature_level_on_disk);
    raft.set_scrub_options(config.storage.scrub);

    let host = Arc::new(shared.host());
    let cluster = NodeClusterHandle {
        raft: raft.clone(),
        raft_id: RaftId(identity.raft_id),
        id: identity.cluster_id,
        name: cluster_identity(config, &identity.cluster_id).name,
        forwarder: Arc::new(Forwarder::new(raft.clone())),
        join_lock: RwLock::default(),
    };
    let key_store = KeyStore {
        raft,
        hsm: shared.hsm.clone(),
        bundle: ArcSwap::from_pointee(bundle.clone()),
        tls_identity: tls.identity,
        update_lock: Mutex::default(),
        keys_are_stale: AtomicBool::new(false),
    };
    let readiness = Readiness::new(shared.has_joined.load(Ordering::Relaxed));
    let unsealed = Arc::new(UnsealedNode::new(
        &host,
        cluster,
        key_store,
        &shared.restore_coordinator,
        readiness,
    ));

    let node = Arc::new(NodePort(Arc::clone(shared)));
    let service = Service::follower_api(node, forwarded_settings(config, &shared.limits));
    let call_handler = member_calls::handler(Arc::clone(shared));
    tokio::spawn(
        forwarded::serve(incoming, service, call_handler)
            .instrument(task_span("forwarded requests")),
    );
    let tasks = CriticalTasks::new(stop.clone());
    spawn_tasks(&tasks, shared, &host, &unsealed, bundle, keyring);
    Ok((unsealed, tasks))
}

/// Starts each task with the handles that it uses.
fn spawn_tasks(
    tasks: &CriticalTasks,
    shared: &Arc<SharedNodeState>,
    host: &Arc<HostHandle>,
    unsealed: &UnsealedNode,
    bundle: &SealBundle,
    keyring: Keyring,
) {
    let cluster = || Arc::clone(&unsealed.cluster);
    let serving = || Arc::clone(&unsealed.serving);
    let supervisor = CoreSupervisor {
        replication: Arc::clone(&unsealed.replication),
        host: Arc::clone(host),
        cluster: cluster(),
        key_store: Arc::clone(&unsealed.key_store),
        serving: serving(),
        restore_coordinator: Arc::clone(&shared.restore_coordinator),
        plugins: (!shared.is_private).then(|| Arc::clone(&unsealed.plugins)),
        core_changed: Arc::clone(&shared.core_changed),
        seal_key_wakeup: Arc::clone(&unsealed.seal_key_rotation.wakeup),
    };

    plugins::drain_before_transfers(&unsealed.serving);
    tasks.spawn("serving", serving::supervise_core(supervisor, keyring));
    tasks.spawn(
        "restore cleanup",
        restore::clean_up_interrupted_restores(
            unsealed.raft.clone(),
            Arc::clone(&shared.restore_coordinator),
        ),
    );
    tasks.spawn(
        "expiration sweep",
        sweep::run(cluster(), serving(), Arc::clone(&unsealed.replication)),
    );
    // A cluster that may be discarded, and still has its root token, must leave no backup. The
    // heads of its audit logs are stored once it is known to stay.
    if !shared.is_private {
        tasks.spawn(
            "scheduled snapshots",
            scheduled::run(Arc::clone(&unsealed.schedules)),
        );
        tasks.spawn(
            "continuous backup",
            continuous::run(Arc::clone(&unsealed.backup)),
        );
        tasks.spawn(
            "backup directories",
            Arc::clone(&unsealed.backup_directories).run(),
        );
        system_events::report_unseal(host, &bundle.config);
        let observer = system_events::observe(
            Arc::clone(&host.system_events),
            Arc::clone(&unsealed.key_store),
            serving(),
        );
        tasks.spawn("system events", observer);
        let evidence = audit_evidence::run(Arc::clone(&unsealed.replication));
        tasks.spawn("audit evidence", evidence);
    }
    tasks.spawn(
        "DR replication",
        replication::run(Arc::clone(&unsealed.replication)),
    );
    tasks.spawn("audit failover", audit_failover::run(cluster(), serving()));
    let node = Arc::clone(shared);
    tasks.spawn(
        "health comparison",
        health_comparison::run(
            cluster(),
            move || node.conditions(),
            Arc::clone(&unsealed.health_comparison),
        ),
    );
    spawn_key_tasks(tasks, shared, host, unsealed, bundle);
    tasks.spawn(
        "leadership tracking",
        autopilot::follow_leadership(cluster(), serving()),
    );
    tasks.spawn(
        "metrics",
        usage_metrics::run(
            serving(),
            Arc::clone(&unsealed.usage_counts),
            shared.config.telemetry.clone(),
        ),
    );
    let readiness = Arc::clone(&unsealed.readiness);
    let raft = unsealed.raft.clone();
    tasks.spawn("readiness", async move {
        readiness.wait_until_ready(&raft).await
    });
}

/// Starts the tasks that watch the seal, audit how the node started, and rotate keys.
fn spawn_key_tasks(
    tasks: &CriticalTasks,
    shared: &SharedNodeState,
    host: &Arc<HostHandle>,
    unsealed: &UnsealedNode,
    bundle: &SealBundle,
) {
    let host = || Arc::clone(host);
    let cluster = || Arc::clone(&unsealed.cluster);
    let key_store = || Arc::clone(&unsealed.key_store);
    let serving = || Arc::clone(&unsealed.serving);

    tasks.spawn(
        "unseal checks",
        unseal_trial::run(
            host(),
            key_store(),
            serving(),
            Arc::clone(&unsealed.unseal_trial),
        ),
    );
    tasks.spawn(
        "seal failover",
        seal_failover::run(cluster(), key_store(), Arc::clone(&unsealed.seal_failover)),
    );
    tasks.spawn(
        "seal key usage",
        seal_key_usage::run(Arc::clone(&shared.seal_key_usage), serving()),
    );
    tasks.spawn(
        "duplicate labels",
        duplicate_labels::run(shared.hsm.clone(), key_store()),
    );
    tasks.spawn(
        "seal recovery",
        unseal_trial::reopen_unavailable_seals(shared.hsm.clone()),
    );

    if shared.hsm.has_break_glass_key(&bundle.config) {
        let audit = unseal::audit_startup_event(serving(), "sys/unseal/break-glass");
        tasks.spawn("auditing break-glass", audit);
    }
    tasks.spawn(
        "auditing a recovery",
        recovery::audit_recovery(host(), serving()),
    );
    tasks.spawn(
        "peers file",
        recovery::watch_peers_file(host(), unsealed.raft.clone()),
    );

    tasks.spawn(
        "key rotation",
        rotation::run_auto_rotation(key_store(), serving()),
    );
    tasks.spawn(
        "seal key rotation",
        seal_key::run(Arc::clone(&unsealed.seal_key_rotation)),
    );
    tasks.spawn(
        "cluster CA rotation",
        cluster_ca::run(cluster(), key_store(), serving()),
    );
    tasks.spawn(
        "re-encryption",
        rotation::run_rewrap(host(), key_store(), serving()),
    );
}

/// Keeps this node's addresses and version current in the membership, by sending them to the leader
/// whenever they differ. Once is not enough, because a leader of an older version drops the fields
/// that it does not know.
pub(crate) async fn publish_peer_info(raft: Raft, info: PeerInfo) {
    let (version_sender, version_receiver) = watch::channel(None);
    tokio::join!(
        publish_peer_info_loop(&raft, &info, version_receiver),
        readiness::request_promotion(&raft, &version_sender)
    );
}

/// `version_override` is an upgrade version that replaces the configured one; see
/// [`readiness::request_promotion`].
async fn publish_peer_info_loop(
    raft: &Raft,
    info: &PeerInfo,
    mut version_override: watch::Receiver<Option<String>>,
) {
    let mut failure_log = FailureLog::default();
    let mut role = raft.watch();
    loop {
        let mut info = info.clone();
        if let Some(version) = &*version_override.borrow_and_update() {
            info.upgrade_version.clone_from(version);
        }
        let delay = match raft.announce(info).await {
            Ok(()) => PUBLISH_PEER_INFO_INTERVAL,
            Err(error) => {
                let reason = format_chain(&error);
                if failure_log.should_report(&reason) {
                    tracing::debug!("announcing this node's addresses: {reason}");
                }
                Duration::from_secs(1)
            }
        };

        role.mark_unchanged();
        tokio::select! {
            () = tokio::time::sleep(jittered(delay)) => {}
            Ok(()) = version_override.changed() => {}
            changed = role.changed(), if delay == PUBLISH_PEER_INFO_INTERVAL => if changed.is_err() {
                return;
            },
        }
    }
}

pub(crate) fn local_peer_info(shared: &SharedNodeState) -> PeerInfo {
    peer_info(&shared.config)
}
