//! Starts Raft and the tasks of an unsealed node.

use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use arc_swap::{ArcSwap, ArcSwapOption};
use strongroom_base::errors::chain;
use strongroom_config::Config;
use strongroom_core::Service;
use strongroom_raft::{Identity, PeerInfo, Raft, Stores, Transport};
use strongroom_seal::keyring::Keyring;
use tokio::{
    net::TcpListener,
    sync::{Mutex, Notify, RwLock, Semaphore, mpsc, watch},
};
use tokio_util::sync::CancellationToken;

use super::{
    recovery::{self, recover},
    stage::FatalError,
};
use crate::{
    cluster::{gate::JoinGate, open_stores},
    keys::bundle::SealBundle,
    net::{
        cluster_tls::{self, ClusterTls},
        forward::{self, Forwarder},
    },
    port::{NodePort, member_calls, unseal},
    process::{
        jittered,
        options::{cluster_identity, forwarded_settings, peer_info, raft_options},
    },
    replication::{self, links::Links},
    rotation::{self, cluster_ca, key_report::BriefSurveys, seal_key},
    shared::{Running, Shared},
    unsealed::{
        audit_failover, auto, autopilot, backup, feature_level,
        log_hold::LogHold,
        measure,
        readiness::{self, Readiness},
        restore,
        retained::Retained,
        save, seal_failover, serving, sweep, unseal_trial,
    },
};

/// How often this node re-announces its address and version.
const ANNOUNCE: Duration = Duration::from_secs(60);
pub(crate) enum StartError {
    Fatal(FatalError),
    /// The node was told to stop; its stores are closed.
    Stopped,
    /// The cause may go away: a port in use, for one.
    Again {
        why: String,
        stores: Option<Stores>,
    },
}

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

pub(crate) async fn start(
    shared: &Arc<Shared>,
    identity: &Identity,
    bundle: &SealBundle,
    keyring: Keyring,
    stores: Option<Stores>,
    stop: &CancellationToken,
) -> Result<Arc<Running>, StartError> {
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

    let cluster = cluster_identity(config, &identity.cluster_id);
    let running = Arc::new(Running {
        raft: raft.clone(),
        raft_id: identity.raft_id,
        cluster_id: identity.cluster_id,
        cluster_name: cluster.name,
        bundle: ArcSwap::from_pointee(bundle.clone()),
        identity: tls.identity,
        keys_turn: Mutex::default(),
        seal_key_wanted: Notify::new(),
        seal_key_trouble: ArcSwapOption::empty(),
        key_surveys: BriefSurveys::default(),
        retained: Retained::default(),
        backup_flush: backup::Flush::default(),
        backup_health: ArcSwapOption::empty(),
        log_hold: LogHold::default(),
        links: Links::default(),
        keys_are_old: AtomicBool::new(false),
        seal_failover: seal_failover::Failover::new(),
        forwarder: Arc::new(Forwarder::new(raft.clone())),
        gate: JoinGate::default(),
        admissions: RwLock::default(),
        readiness: Readiness::new(shared.has_joined.load(Ordering::Relaxed)),
        core: ArcSwapOption::empty(),
        between: AtomicBool::new(false),
        trouble: ArcSwapOption::empty(),
        unseal_trial: ArcSwapOption::empty(),
        usage: ArcSwapOption::empty(),
        census: ArcSwapOption::empty(),
        died: watch::Sender::default(),
        seal: CancellationToken::new(),
        saves: Arc::new(Semaphore::new(save::AT_ONCE)),
    });
    let node = Arc::new(NodePort(Arc::clone(shared)));
    let service = Service::follower_api(node, forwarded_settings(config, &shared.limits));
    let calls = member_calls::handler(Arc::clone(shared));
    tokio::spawn(forward::serve(incoming, service, calls));
    let serve = serving::keep(Arc::clone(shared), Arc::clone(&running), keyring);
    running.spawn_critical("serving", stop, serve);
    let tidy = restore::tidy(Arc::clone(shared), Arc::clone(&running));
    running.spawn_critical("restore cleanup", stop, tidy);
    running.spawn_critical("expiration sweep", stop, sweep::sweep(Arc::clone(&running)));
    let snapshots = auto::run(Arc::clone(shared), Arc::clone(&running));
    running.spawn_critical("scheduled snapshots", stop, snapshots);
    let backups = backup::run(Arc::clone(shared), Arc::clone(&running));
    running.spawn_critical("continuous backup", stop, backups);
    let replicate = replication::run(Arc::clone(shared), Arc::clone(&running));
    running.spawn_critical("DR replication", stop, replicate);
    let audit = audit_failover::run(Arc::clone(&running));
    running.spawn_critical("audit failover", stop, audit);
    let trials = unseal_trial::run(Arc::clone(shared), Arc::clone(&running));
    running.spawn_critical("unseal checks", stop, trials);
    let failover = seal_failover::run(Arc::clone(shared), Arc::clone(&running));
    running.spawn_critical("seal failover", stop, failover);
    running.spawn_critical(
        "seal recovery",
        stop,
        unseal_trial::mend(Arc::clone(shared)),
    );
    if shared.hsm.has_break_glass_key(&bundle.config) {
        let audit = unseal::audit_start(Arc::clone(&running), "sys/unseal/break-glass");
        running.spawn_critical("auditing break-glass", stop, audit);
    }
    let audit = recovery::audit(Arc::clone(shared), Arc::clone(&running));
    running.spawn_critical("auditing a recovery", stop, audit);
    let rotate = rotation::run(Arc::clone(shared), Arc::clone(&running));
    running.spawn_critical("key rotation", stop, rotate);
    let replace = seal_key::run(Arc::clone(shared), Arc::clone(&running));
    running.spawn_critical("seal key rotation", stop, replace);
    let change_ca = cluster_ca::run(Arc::clone(shared), Arc::clone(&running));
    running.spawn_critical("cluster CA rotation", stop, change_ca);
    let renew = rotation::renew(Arc::clone(shared), Arc::clone(&running));
    running.spawn_critical("re-encryption", stop, renew);
    let follow = autopilot::follow_leadership(Arc::clone(&running));
    running.spawn_critical("leadership tracking", stop, follow);
    let metrics = measure::run(Arc::clone(&running), shared.config.telemetry.clone());
    running.spawn_critical("metrics", stop, metrics);
    let settling = Arc::clone(&running);
    running.spawn_critical("readiness", stop, async move {
        settling.readiness.settle(&settling.raft).await;
    });
    Ok(running)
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
