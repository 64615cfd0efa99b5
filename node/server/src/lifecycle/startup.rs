//! Starts Raft and the tasks of an unsealed node.

use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use arc_swap::ArcSwap;
use strongroom_base::errors::chain;
use strongroom_config::Config;
use strongroom_core::Service;
use strongroom_raft::{Identity, PeerInfo, Raft, Stores, Transport};
use strongroom_seal::keyring::Keyring;
use tokio::{
    net::TcpListener,
    sync::{Mutex, RwLock, mpsc, watch},
};
use tokio_util::sync::CancellationToken;

use super::{
    critical::CriticalTasks,
    recovery::{self, recover},
    stage::{FatalError, StartError},
};
use crate::{
    backup::{continuous, scheduled},
    cluster::open_stores,
    handles::{Cluster, Host, KeyStore},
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
    },
    replication, restore,
    rotation::{self, cluster_ca, seal_key},
    running::Running,
    shared::Shared,
    tasks::{
        audit_failover, autopilot, feature_level, measure,
        readiness::{self, Readiness},
        seal_failover,
        serving::{self, Keeper},
        sweep, unseal_trial,
    },
};

/// How often this node re-announces its address and version.
const ANNOUNCE: Duration = Duration::from_secs(60);

/// What the cluster port needs besides Raft: its sockets and certificates.
async fn cluster_port(
    config: &Config,
    identity: &Identity,
    keyring: &Keyring,
) -> Result<(Vec<TcpListener>, ClusterTls), String> {
    let tls = cluster_tls::node_tls(
        keyring,
        &identity.cluster_id,
        identity.raft_id,
        &[strongroom_raft::ALPN, forward::ALPN],
    )
    .map_err(|error| format!("cluster certificates: {}", chain(&error)))?;
    let mut listeners = Vec::new();
    for address in config.cluster_listeners() {
        let listener = TcpListener::bind(address)
            .await
            .map_err(|error| format!("cluster address {address}: {error}"))?;
        listeners.push(listener);
    }
    Ok((listeners, tls))
}

pub(super) async fn start(
    shared: &Arc<Shared>,
    identity: &Identity,
    bundle: &SealBundle,
    keyring: Keyring,
    stores: Option<Stores>,
    stop: &CancellationToken,
) -> Result<(Arc<Running>, CriticalTasks), StartError> {
    let config = &shared.config;
    let (listeners, tls) = match cluster_port(config, identity, &keyring).await {
        Ok(port) => port,
        Err(why) => return Err(StartError::Again { why, stores }),
    };
    let (forwarded, incoming) = mpsc::channel(64);
    let transport = Transport {
        listeners,
        server_tls: tls.server,
        client_tls: tls.client,
        streams: HashMap::from([(forward::ALPN, forwarded)]),
    };
    let dir = &config.storage.path;
    let unusable = |why: String| {
        StartError::Fatal(FatalError::DataDirectory {
            dir: dir.clone(),
            why,
        })
    };
    let stores = match stores {
        Some(stores) => stores,
        None => open_stores(dir, identity)
            .await
            .map_err(|error| unusable(chain(&error)))?,
    };
    let recorded = feature_level::record(dir, bundle.config.level()).await;
    let recorded = recorded.map_err(unusable)?;
    let options = raft_options(config, identity.clone());
    let stores = recover(shared, bundle, stores, (&options, &transport), stop).await?;
    let raft = Raft::start(stores, options, Some(transport))
        .await
        .map_err(|error| unusable(chain(&error)))?;
    raft.set_recorded_level(recorded);
    raft.set_scrub_options(config.storage.scrub);

    let host = Arc::new(shared.host());
    let cluster = Cluster {
        raft: raft.clone(),
        raft_id: identity.raft_id,
        id: identity.cluster_id,
        name: cluster_identity(config, &identity.cluster_id).name,
        forwarder: Arc::new(Forwarder::new(raft.clone())),
        admissions: RwLock::default(),
    };
    let key_store = KeyStore {
        raft,
        hsm: shared.hsm.clone(),
        bundle: ArcSwap::from_pointee(bundle.clone()),
        identity: tls.identity,
        turn: Mutex::default(),
        are_old: AtomicBool::new(false),
    };
    let readiness = Readiness::new(shared.has_joined.load(Ordering::Relaxed));
    let running = Arc::new(Running::new(
        &host,
        cluster,
        key_store,
        &shared.restorer,
        readiness,
    ));
    let node = Arc::new(NodePort(Arc::clone(shared)));
    let service = Service::follower_api(node, forwarded_settings(config, &shared.limits));
    let calls = member_calls::handler(Arc::clone(shared));
    tokio::spawn(forwarded::serve(incoming, service, calls));
    let tasks = CriticalTasks::new(stop.clone());
    spawn_tasks(&tasks, shared, &host, &running, bundle, keyring);
    Ok((running, tasks))
}

/// Starts each task with the handles that it uses.
fn spawn_tasks(
    tasks: &CriticalTasks,
    shared: &Shared,
    host: &Arc<Host>,
    running: &Running,
    bundle: &SealBundle,
    keyring: Keyring,
) {
    let host = || Arc::clone(host);
    let cluster = || Arc::clone(&running.cluster);
    let key_store = || Arc::clone(&running.key_store);
    let serving = || Arc::clone(&running.serving);
    let keeper = Keeper {
        host: host(),
        cluster: cluster(),
        key_store: key_store(),
        serving: serving(),
        restorer: Arc::clone(&shared.restorer),
        changed: Arc::clone(&shared.changed),
        seal_key_wanted: Arc::clone(&running.seal_key.wanted),
    };
    tasks.spawn("serving", serving::keep(keeper, keyring));
    tasks.spawn(
        "restore cleanup",
        restore::tidy(running.raft.clone(), Arc::clone(&shared.restorer)),
    );
    tasks.spawn("expiration sweep", sweep::sweep(serving()));
    tasks.spawn(
        "scheduled snapshots",
        scheduled::run(Arc::clone(&running.snapshots)),
    );
    tasks.spawn(
        "continuous backup",
        continuous::run(Arc::clone(&running.backup)),
    );
    tasks.spawn(
        "DR replication",
        replication::run(Arc::clone(&running.replication)),
    );
    tasks.spawn("audit failover", audit_failover::run(cluster(), serving()));
    tasks.spawn(
        "unseal checks",
        unseal_trial::run(
            host(),
            key_store(),
            serving(),
            Arc::clone(&running.unseal_trial),
        ),
    );
    tasks.spawn(
        "seal failover",
        seal_failover::run(cluster(), key_store(), Arc::clone(&running.seal_failover)),
    );
    tasks.spawn("seal recovery", unseal_trial::mend(shared.hsm.clone()));
    if shared.hsm.has_break_glass_key(&bundle.config) {
        let audit = unseal::audit_start(serving(), "sys/unseal/break-glass");
        tasks.spawn("auditing break-glass", audit);
    }
    tasks.spawn("auditing a recovery", recovery::audit(host(), serving()));
    tasks.spawn("key rotation", rotation::run(key_store(), serving()));
    tasks.spawn(
        "seal key rotation",
        seal_key::run(Arc::clone(&running.seal_key)),
    );
    tasks.spawn(
        "cluster CA rotation",
        cluster_ca::run(cluster(), key_store(), serving()),
    );
    tasks.spawn(
        "re-encryption",
        rotation::renew(host(), key_store(), serving()),
    );
    tasks.spawn(
        "leadership tracking",
        autopilot::follow_leadership(cluster(), serving()),
    );
    tasks.spawn(
        "metrics",
        measure::run(
            serving(),
            Arc::clone(&running.counts),
            shared.config.telemetry.clone(),
        ),
    );
    let (readiness, raft) = (Arc::clone(&running.readiness), running.raft.clone());
    tasks.spawn("readiness", async move { readiness.settle(&raft).await });
}

/// Keeps this node's addresses and version on record: a leader of an older version drops what it does not know.
pub(crate) async fn announce(raft: Raft, info: PeerInfo) {
    let (alias, aliases) = watch::channel(None);
    tokio::join!(
        announce_as(&raft, &info, aliases),
        readiness::request_vote(&raft, &alias)
    );
}

/// `alias`: an upgrade version that replaces the configured one; see [`readiness::request_vote`].
async fn announce_as(raft: &Raft, info: &PeerInfo, mut alias: watch::Receiver<Option<String>>) {
    let mut last_why = String::new();
    let mut role = raft.watch();
    loop {
        let mut info = info.clone();
        if let Some(version) = &*alias.borrow_and_update() {
            info.upgrade_version.clone_from(version);
        }
        let pause = match raft.announce(info).await {
            Ok(()) => ANNOUNCE,
            Err(error) => {
                let why = chain(&error);
                if why != last_why {
                    tracing::debug!("announcing this node's addresses: {why}");
                    last_why = why;
                }
                Duration::from_secs(1)
            }
        };
        role.mark_unchanged();
        tokio::select! {
            () = tokio::time::sleep(jittered(pause)) => {}
            Ok(()) = alias.changed() => {}
            changed = role.changed(), if pause == ANNOUNCE => if changed.is_err() {
                return;
            },
        }
    }
}

pub(crate) fn own_info(shared: &Shared) -> PeerInfo {
    peer_info(&shared.config)
}
