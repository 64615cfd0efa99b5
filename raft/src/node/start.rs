//! Bringing a node up: settings, openraft, the tasks around it.
//!
//! Invariants
//! - A failed start closes the stores, so that they can be opened again.
//! - Nothing is accepted from peers before the membership is known.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex},
    time::Duration,
};

use openraft::SnapshotPolicy;
use tokio::sync::{mpsc, watch};
use tokio_util::task::TaskTracker;

use crate::{
    disk::{
        Stores,
        state::{OpenraftHandle, StateMachine},
    },
    health::{compaction, watchdog::Watchdog},
    integrity::IntegrityMonitor,
    members::{MembershipManager, candidacy, failure_detector::LeaderFailureDetector, reconcile},
    net::{
        ClusterPortServer, Dialer, IncomingStream, PeerClientFactory, PeerDirectory, PeerLinks,
        SnapshotReceiver,
        cluster::ClusterHandle,
        role::{RaftRole, RaftTimeouts},
    },
    node::{
        Raft, RaftInner, RaftOptions, call_handler::PeerCallHandler, role_tracker::RoleTracker,
    },
    process::{runtime::TcpListener, tasks::TaskSupervisor},
    reads::{ReadIndex, local::LocalStateReader},
    types::error::RaftStartError,
    writes::{CommandProposer, MAX_ENTRY_SIZE},
};

/// The cluster port.
pub struct RaftTransport {
    /// Bound listeners.
    pub listeners: Vec<TcpListener>,
    /// Asks for and verifies the peer's certificate; offers [`crate::ALPN`] and the names in `streams`.
    pub server_tls: Arc<rustls::ServerConfig>,
    /// Verifies the server; the ALPN name is set here per connection.
    pub client_tls: Arc<rustls::ClientConfig>,
    /// Who gets the connections of other protocols, by ALPN name.
    pub streams: HashMap<&'static str, mpsc::Sender<IncomingStream>>,
}

impl std::fmt::Debug for RaftTransport {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Transport({} listeners)", self.listeners.len())
    }
}

impl Raft {
    /// Starts Raft on `stores`. Without a `transport` it can only be the single member of its cluster.
    ///
    /// # Errors
    /// `Settings` for options out of range; `Raft` when openraft refuses the stored state.
    pub async fn start(
        stores: Stores,
        options: RaftOptions,
        transport: Option<RaftTransport>,
    ) -> Result<Self, RaftStartError> {
        start(stores, options, transport).await
    }
}

fn openraft_config(
    options: &RaftOptions,
) -> Result<(RaftTimeouts, openraft::Config), RaftStartError> {
    if !(1..=10).contains(&options.multiplier) {
        return Err(RaftStartError::Settings(format!(
            "performance_multiplier is {}; it must be 1 to 10",
            options.multiplier
        )));
    }
    if options.max_entry_size > MAX_ENTRY_SIZE {
        return Err(RaftStartError::Settings(format!(
            "max_entry_size is {}; the maximum is {MAX_ENTRY_SIZE}",
            options.max_entry_size
        )));
    }
    let timing = RaftTimeouts::new(options.multiplier);
    let ms = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    let config = openraft::Config {
        cluster_name: "strongroom".to_owned(),
        heartbeat_interval: ms(timing.heartbeat),
        heartbeat_min_interval: Some(0),
        election_timeout_min: ms(timing.election_min),
        election_timeout_max: ms(timing.election_max),
        enable_pre_vote: Some(true),
        // At least a lease and an election time-out: a leader cut off from its quorum must let go.
        quorum_loss_probe_interval: Some(ms(timing.election_max * 2)),
        // A leader that restarts quickly must be elected again: it may have forgotten what it had committed.
        enable_leader_restore: Some(false),
        allow_log_reversion: None,
        max_payload_entries: 1024,
        max_append_entries: Some(4096),
        api_batch_linger_ms: 0,
        state_machine_channel_size: Some(65_536),
        snapshot_policy: SnapshotPolicy::Never,
        // What is purged, `compaction.rs` decides, by bytes as well.
        max_in_snapshot_log_to_keep: u64::MAX,
        install_snapshot_timeout: 60_000,
        ..openraft::Config::default()
    };
    let config = config
        .validate()
        .map_err(|error| RaftStartError::Settings(error.to_string()))?;
    Ok((timing, config))
}

/// See [`Raft::start`].
async fn start(
    stores: Stores,
    options: RaftOptions,
    transport: Option<RaftTransport>,
) -> Result<Raft, RaftStartError> {
    let (timing, config) = match openraft_config(&options) {
        Ok(settings) => settings,
        Err(error) => {
            stores.close().await;
            return Err(error);
        }
    };
    let raft_id = options.identity.raft_id;
    let tasks = TaskSupervisor::default();
    let role = watch::Sender::new(RaftRole::default());
    let directory = Arc::<PeerDirectory>::default();
    let dialer = transport.as_ref().map(|transport| {
        let (identity, tls) = (options.identity.clone(), Arc::clone(&transport.client_tls));
        let dialer = Dialer::new(
            identity,
            Arc::clone(&directory),
            tls,
            timing.connect_step_timeout(),
        );
        Arc::new(dialer.with_log(stores.log.clone()))
    });
    let links = dialer.clone().map(|dialer| {
        Arc::new(PeerLinks::new(
            raft_id,
            dialer,
            timing.election_max,
            tasks.closing.clone(),
            Arc::clone(&stores.state.counters),
            role.subscribe(),
        ))
    });
    let store_users = TaskTracker::new();
    let machine = StateMachine::new(Arc::clone(&stores.state), stores.log.clone());
    let machine = machine.tolerating_damage().tracked_by(&store_users);
    let created = OpenraftHandle::new(
        raft_id,
        Arc::new(openraft::Config {
            enable_elect: !stores.log.awaits_epoch(),
            ..config
        }),
        PeerClientFactory(links.clone()),
        stores.log.clone(),
        machine,
    );
    let raft_core = match created.await {
        Ok(raft_core) => raft_core,
        Err(fatal) => {
            stores.close().await;
            return Err(RaftStartError::Raft(fatal.to_string()));
        }
    };
    let cluster = ClusterHandle::new(raft_id, raft_core, stores.log, links, timing);
    let vitals = Arc::default();
    let members = MembershipManager {
        cluster: cluster.clone(),
        vitals: Arc::clone(&vitals),
        tracker: Arc::default(),
    };
    let failure_detector = dialer.clone().map(|dialer| {
        Arc::new(LeaderFailureDetector::new(
            members.clone(),
            dialer,
            tasks.clone(),
        ))
    });
    let writes = CommandProposer::new(
        cluster.clone(),
        Arc::clone(&vitals),
        role.subscribe(),
        options.max_entry_size,
        tasks.clone(),
    );
    let writes = Arc::new(writes);
    let snapshot_receiver = SnapshotReceiver {
        cluster: cluster.clone(),
        state: Arc::clone(&stores.state),
        incoming: Arc::default(),
    };
    let integrity = IntegrityMonitor::start(
        snapshot_receiver.clone(),
        Arc::clone(&vitals),
        Arc::clone(&writes),
        &tasks,
    );
    let leader_since_ms = Arc::default();
    let raft = Raft(Arc::new(RaftInner {
        cluster: cluster.clone(),
        members: members.clone(),
        read_index: ReadIndex::new(cluster.clone(), Arc::clone(&stores.state), &tasks),
        reads: LocalStateReader::new(Arc::clone(&stores.state)),
        state: stores.state,
        options,
        dialer,
        role: role.subscribe(),
        leader_since_ms: Arc::clone(&leader_since_ms),
        guest_protocol: Arc::default(),
        change_stream_hold: Arc::new(compaction::NO_HOLD.into()),
        writes,
        integrity,
        tasks: tasks.clone(),
        store_users,
        dir_lock: Mutex::new(Some(stores.lock)),
        is_closed: tokio::sync::Mutex::new(false),
    }));
    let role_tracker = RoleTracker {
        cluster: cluster.clone(),
        state: raft.state(),
        directory: Arc::clone(&directory),
        role,
        leader_since_ms,
    };
    // Before the first connection is accepted: a member must not be taken for a non-member.
    role_tracker.refresh();
    tasks.spawn_critical("role", role_tracker.run());
    let intervals = raft.0.options.pace;
    let reconcile = reconcile::run(members.clone(), raft.watch(), intervals);
    tasks.spawn_critical("autopilot", reconcile);
    tasks.spawn_critical("members' damage", reconcile::poll_damage(members.clone()));
    tasks.spawn_critical("standing for election", candidacy::run(members.clone()));
    let watchdog = Watchdog {
        vitals: Arc::clone(&vitals),
        cluster: cluster.clone(),
        state: raft.state(),
        log: cluster.log.clone(),
        dir: cluster.log.path().to_owned(),
        reserve_bytes: raft.0.options.min_free_disk,
    };
    tasks.spawn_critical("watchdog", watchdog.run());
    let compaction = compaction::run(
        cluster.clone(),
        vitals,
        raft.state(),
        cluster.log.clone(),
        Arc::clone(&raft.0.change_stream_hold),
        raft.0.options.snapshots,
    );
    tasks.spawn_critical("snapshots and purge", compaction);
    if let (Some(transport), Some(failure_detector)) = (transport, failure_detector) {
        let server = ClusterPortServer {
            identity: raft.0.options.identity.clone(),
            cluster: cluster.clone(),
            handler: PeerCallHandler {
                node: Arc::clone(&raft.0),
                failure_detector,
            },
            directory,
            tls: transport.server_tls,
            guests: Arc::clone(&raft.0.guest_protocol),
            stream_handlers: transport.streams,
            step_timeout: timing.connect_step_timeout(),
            tasks,
            current_connections: Mutex::default(),
            snapshot_receiver,
            logged_rejections: Mutex::default(),
        };
        server.spawn(transport.listeners);
    }
    elect_if_sole_voter(&cluster, raft_id).await;
    Ok(raft)
}

/// The only voter has nobody to wait for.
async fn elect_if_sole_voter(cluster: &ClusterHandle, raft_id: u64) {
    let is_sole_voter = cluster
        .raft_core
        .with_raft_state(move |state| {
            let voters: Vec<u64> = state.membership_state.effective().voter_ids().collect();
            voters == [raft_id]
        })
        .await;
    if matches!(is_sole_voter, Ok(true)) && !cluster.log.awaits_epoch() {
        // An error means that Raft has stopped, which `fatal` tells.
        drop(cluster.raft_core.trigger().elect(false).await);
    }
}
