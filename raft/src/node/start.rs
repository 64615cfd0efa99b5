//! Starts a node: validates the settings, creates openraft, and spawns the background tasks.
//!
//! Invariants
//! - A failed start closes the stores, so that they can be opened again.
//! - No connection is accepted before the stored membership has been loaded into the directory of
//!   members.
//!
//! In the options, `pace` holds autopilot's intervals. A *guest* is a peer that is not a member,
//! such as a DR secondary.

use std::{collections::HashMap, sync::Arc, time::Duration};

use futures_util::future::BoxFuture;
use openraft::SnapshotPolicy;
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};
use tokio_util::task::TaskTracker;

use crate::{
    disk::{
        DirLock, Stores,
        state::{OpenraftHandle, StateMachine},
    },
    health::{compaction, drain::TransferDrain, watchdog::Watchdog},
    integrity::IntegrityMonitor,
    members::{
        MembershipManager, candidacy,
        failure_detector::{LeaderFailureDetector, end_leader_lease},
        reconcile,
    },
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
    reads::{ReadIndexProvider, local::LocalStateReader},
    types::error::RaftStartError,
    writes::{CommandProposer, MAX_ENTRY_SIZE},
};

/// The listeners and TLS configuration of the cluster port.
pub struct RaftTransport {
    /// Bound listeners.
    pub listeners: Vec<TcpListener>,
    /// Requests and verifies the peer's certificate; offers [`crate::ALPN`] and the names in
    /// `streams`.
    pub server_tls: Arc<rustls::ServerConfig>,
    /// Verifies the server. This crate sets the ALPN name for each connection.
    pub client_tls: Arc<rustls::ClientConfig>,
    /// The receivers of connections for other protocols, by ALPN name.
    pub streams: HashMap<&'static str, mpsc::Sender<IncomingStream>>,
}

impl std::fmt::Debug for RaftTransport {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Transport({} listeners)", self.listeners.len())
    }
}

impl Raft {
    /// Starts Raft on `stores`. Without a `transport` it can only be the single member of its
    /// cluster.
    ///
    /// # Errors
    /// `Settings` for options out of range; `Raft` when openraft refuses the stored state.
    pub async fn start(
        stores: Stores,
        options: RaftOptions,
        transport: Option<RaftTransport>,
    ) -> Result<Self, RaftStartError> {
        start_boxed(stores, options, transport).await
    }
}

/// Boxed here, so that the crates that start a node do not each compile openraft's main loop.
#[inline(never)]
fn start_boxed(
    stores: Stores,
    options: RaftOptions,
    transport: Option<RaftTransport>,
) -> BoxFuture<'static, Result<Raft, RaftStartError>> {
    Box::pin(start(stores, options, transport))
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
        // At least openraft's leader lease plus an election timeout: a leader that is cut off from
        // its quorum must step down.
        quorum_loss_probe_interval: Some(ms(timing.election_max * 2)),
        // A former leader that restarts campaigns like any other node, not at once.
        enable_leader_restore: Some(false),
        allow_log_reversion: None,
        max_payload_entries: 1024,
        max_append_entries: Some(4096),
        api_batch_linger_ms: Some(0),
        state_machine_channel_size: Some(65_536),
        snapshot_policy: SnapshotPolicy::Never,
        // `health/compaction.rs` decides what to purge, since it also considers the size in bytes.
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
    let links = transport.as_ref().map(|transport| {
        let dialer = Dialer::new(
            options.identity.clone(),
            Arc::clone(&directory),
            Arc::clone(&transport.client_tls),
            timing.connect_step_timeout(),
        );
        Arc::new(PeerLinks::new(
            raft_id,
            Arc::new(dialer.for_running_node(stores.log.clone(), options.me.cluster_addr.clone())),
            timing.election_max,
            tasks.closing.clone(),
            Arc::clone(&stores.state.counters),
            role.subscribe(),
        ))
    });

    let store_tasks = TaskTracker::new();
    let created = start_openraft(raft_id, config, &stores, links.clone(), &store_tasks);
    let openraft_handle = match created.await {
        Ok(openraft_handle) => openraft_handle,
        Err(error) => {
            stores.close().await;
            return Err(error);
        }
    };

    let cluster = ClusterHandle::new(raft_id, openraft_handle, stores.log, links, timing);
    // openraft renews the last leader's lease at startup, for reads that rely on it. There are none
    // here, and it would delay the election after a restart of the whole cluster.
    if let Some(vote) = cluster.log.vote() {
        end_leader_lease(&cluster, vote).await;
    }
    let snapshot_receiver = SnapshotReceiver {
        cluster: cluster.clone(),
        state: stores.state,
        incoming: Arc::default(),
    };
    let node = Arc::new(RaftInner::new(
        options,
        &snapshot_receiver,
        &role,
        tasks,
        store_tasks,
        stores.lock,
    ));

    // Before the first connection is accepted, so that no member is mistaken for a non-member.
    start_role_tracker(&node, Arc::clone(&directory), role);
    spawn_membership_tasks(&node);
    spawn_storage_tasks(&node);
    if let Some(transport) = transport {
        spawn_cluster_port(&node, transport, directory, snapshot_receiver);
    }

    elect_if_sole_voter(&cluster, raft_id).await;
    Ok(Raft(Arc::new(node)))
}

/// Starts openraft on `stores`. Its tasks that use them are tracked by `store_tasks`.
async fn start_openraft(
    raft_id: u64,
    config: openraft::Config,
    stores: &Stores,
    links: Option<Arc<PeerLinks>>,
    store_tasks: &TaskTracker,
) -> Result<OpenraftHandle, RaftStartError> {
    let machine = StateMachine::new(Arc::clone(&stores.state), stores.log.clone())
        .tolerating_damage()
        .with_task_tracker(store_tasks);
    let config = Arc::new(openraft::Config {
        enable_elect: !stores.log.awaits_recovered_membership(),
        ..config
    });
    let clients = PeerClientFactory(links);
    OpenraftHandle::new(raft_id, config, clients, stores.log.clone(), machine)
        .await
        .map_err(|fatal| RaftStartError::Raft(fatal.to_string()))
}

impl RaftInner {
    /// Creates the node's components on the cluster handle and state of `snapshot_receiver`. The
    /// write batcher, the integrity monitor and the read batchers spawn their tasks here.
    fn new(
        options: RaftOptions,
        snapshot_receiver: &SnapshotReceiver,
        role: &watch::Sender<RaftRole>,
        tasks: TaskSupervisor,
        store_tasks: TaskTracker,
        dir_lock: DirLock,
    ) -> Self {
        let SnapshotReceiver { cluster, state, .. } = snapshot_receiver;
        let members = MembershipManager {
            cluster: cluster.clone(),
            vitals: Arc::default(),
            drain: TransferDrain::default(),
            tracker: Arc::default(),
            poll_wakeup: Arc::default(),
            autopilot_wakeup: Arc::default(),
        };
        let writes = Arc::new(CommandProposer::new(
            cluster.clone(),
            Arc::clone(&members.vitals),
            role.subscribe(),
            options.max_entry_size,
            tasks.clone(),
        ));
        let integrity = IntegrityMonitor::start(
            snapshot_receiver.clone(),
            Arc::clone(&members.vitals),
            Arc::clone(&writes),
            &tasks,
        );

        Self {
            cluster: cluster.clone(),
            members,
            read_index: ReadIndexProvider::new(cluster.clone(), Arc::clone(state), &tasks),
            reads: LocalStateReader::new(Arc::clone(state)),
            state: Arc::clone(state),
            options,
            dialer: cluster
                .links
                .as_ref()
                .map(|links| Arc::clone(&links.dialer)),
            role: role.subscribe(),
            leader_since_ms: Arc::default(),
            guest_protocol: Arc::default(),
            change_stream_hold: Arc::new(compaction::NO_LOG_HOLD.into()),
            writes,
            integrity,
            tasks,
            store_tasks,
            dir_lock: Mutex::new(Some(dir_lock)),
            is_closed: tokio::sync::Mutex::new(false),
        }
    }
}

/// Publishes the role and fills `directory` before it returns, and spawns the task that keeps both
/// up to date.
fn start_role_tracker(
    node: &RaftInner,
    directory: Arc<PeerDirectory>,
    role: watch::Sender<RaftRole>,
) {
    let role_tracker = RoleTracker {
        cluster: node.cluster.clone(),
        state: Arc::clone(&node.state),
        directory,
        role,
        leader_since_ms: Arc::clone(&node.leader_since_ms),
    };
    role_tracker.refresh();
    node.tasks.spawn_critical("role", role_tracker.run());
}

/// Spawns autopilot, its poll of the members, and the task that decides whether this node
/// campaigns.
fn spawn_membership_tasks(node: &RaftInner) {
    let RaftInner { members, tasks, .. } = node;
    let autopilot = reconcile::run_autopilot(members.clone(), node.role.clone(), node.options.pace);
    tasks.spawn_critical("autopilot", autopilot);
    tasks.spawn_critical("members' health", reconcile::poll_members(members.clone()));
    tasks.spawn_critical("standing for election", candidacy::run(members.clone()));
}

/// Spawns the disk watchdog and log compaction.
fn spawn_storage_tasks(node: &RaftInner) {
    let RaftInner { cluster, tasks, .. } = node;
    let watchdog = Watchdog {
        vitals: Arc::clone(&node.members.vitals),
        drain: node.members.drain.clone(),
        cluster: cluster.clone(),
        state: Arc::clone(&node.state),
        log: cluster.log.clone(),
        dir: cluster.log.path().to_owned(),
        reserve_bytes: node.options.min_free_disk,
    };
    tasks.spawn_critical("watchdog", watchdog.run());

    let compaction = compaction::run(
        cluster.clone(),
        Arc::clone(&node.members.vitals),
        Arc::clone(&node.state),
        cluster.log.clone(),
        Arc::clone(&node.change_stream_hold),
        node.options.snapshots,
    );
    tasks.spawn_critical("snapshots and purge", compaction);
}

/// Starts accepting connections on the listeners of `transport`.
fn spawn_cluster_port(
    node: &Arc<RaftInner>,
    transport: RaftTransport,
    directory: Arc<PeerDirectory>,
    snapshot_receiver: SnapshotReceiver,
) {
    // A node with a transport always has a dialer.
    let Some(dialer) = node.dialer.clone() else {
        return;
    };
    let failure_detector =
        LeaderFailureDetector::new(node.members.clone(), dialer, node.tasks.clone());

    let server = ClusterPortServer {
        identity: node.options.identity.clone(),
        cluster: node.cluster.clone(),
        handler: PeerCallHandler {
            node: Arc::clone(node),
            failure_detector: Arc::new(failure_detector),
        },
        directory,
        tls: transport.server_tls,
        guest_protocol: Arc::clone(&node.guest_protocol),
        stream_handlers: transport.streams,
        step_timeout: node.cluster.timing.connect_step_timeout(),
        tasks: node.tasks.clone(),
        current_connections: Mutex::default(),
        snapshot_receiver,
        logged_rejections: Mutex::default(),
        tls_failure_logged_at: Mutex::default(),
    };
    server.spawn(transport.listeners);
}

/// Starts an election at once if this node is the only voter, since there is no other leader to
/// wait for.
async fn elect_if_sole_voter(cluster: &ClusterHandle, raft_id: u64) {
    let is_sole_voter = cluster
        .openraft_handle
        .with_raft_state(move |state| {
            let voters: Vec<u64> = state.membership_state.effective().voter_ids().collect();
            voters == [raft_id]
        })
        .await;
    if matches!(is_sole_voter, Ok(true)) && !cluster.log.awaits_recovered_membership() {
        // An error means that Raft has stopped, which `Raft::wait_for_fatal_error` reports.
        drop(cluster.openraft_handle.trigger().elect(false).await);
    }
}
