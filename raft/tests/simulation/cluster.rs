//! Starts, crashes and restarts simulated nodes.

use std::{
    collections::{BTreeMap, HashMap},
    fs,
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use strongroom_raft::{
    AutopilotIntervals, PeerInfo, Raft, RaftAutopilotSettings, RaftIdentity, RaftOptions,
    RaftTransport, SnapshotOptions, Stores,
    simulated::{Process, TcpListener, choose, delay, seeded},
};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::ca::Ca;

const CLUSTER: [u8; 16] = [0x5a; 16];
/// [`Process::sync_ms`] of a healthy disk.
pub(crate) const HEALTHY: Option<u64> = Some(8);

/// A deadline in virtual time.
pub(crate) fn in_ms(ms: u64) -> Instant {
    tokio::time::Instant::now().into_std() + Duration::from_millis(ms)
}

#[derive(Clone)]
pub(crate) struct Node {
    pub(crate) raft: Raft,
    pub(crate) process: Process,
    pub(crate) identity: RaftIdentity,
    dir: PathBuf,
}

impl Node {
    pub(crate) fn is_up(&self) -> bool {
        !self.process.killed.is_cancelled()
    }

    /// The result of `work`, unless the node crashes first.
    pub(crate) async fn unless_killed<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            () = self.process.killed.cancelled() => None,
            result = work => Some(result),
        }
    }

    /// Cuts the node off and copies its files as they are, without the memtables and the log's
    /// unsynced records. The next start uses that copy, so whatever the node still does while it
    /// shuts down has no effect.
    pub(crate) fn crash(&self) {
        if !self.is_up() {
            return;
        }
        self.process.killed.cancel();
        copy(&self.dir, &self.image());
        self.process.sync_ms.send_replace(HEALTHY);
        let raft = self.raft.clone();
        tokio::spawn(seeded(async move { raft.shutdown().await }));
    }

    fn image(&self) -> PathBuf {
        format!("{}+", self.dir.display()).into()
    }
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir(to).unwrap();
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        let to = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy(&entry.path(), &to);
        } else if let Err(error) = fs::copy(entry.path(), to) {
            // RocksDB's threads remove obsolete files.
            assert_eq!(error.kind(), std::io::ErrorKind::NotFound);
        }
    }
}

/// A name may end in `@VERSION`.
fn info(name: &str, address: SocketAddr) -> PeerInfo {
    PeerInfo {
        name: name.to_owned(),
        cluster_addr: address.to_string(),
        version: name
            .split_once('@')
            .map_or("0.1.0", |(_, version)| version)
            .to_owned(),
        ..PeerInfo::default()
    }
}

/// Every node that was ever started, crashed and replaced ones too. Clones share them.
#[derive(Clone)]
pub(crate) struct Cluster {
    root: PathBuf,
    ca: Arc<Ca>,
    snapshots: SnapshotOptions,
    nodes: Arc<Mutex<BTreeMap<u64, Node>>>,
}

impl Cluster {
    pub(crate) fn new(root: &Path) -> Self {
        let snapshots = SnapshotOptions {
            threshold: choose(5..60),
            interval: Duration::from_secs(1),
            trailing_logs: choose(0..10),
            ..SnapshotOptions::default()
        };
        Self {
            root: root.to_owned(),
            ca: Arc::new(Ca::new()),
            snapshots,
            nodes: Arc::default(),
        }
    }

    /// Initialises one node and has others join until there are `size` voters.
    pub(crate) async fn form(&self, size: usize) {
        let first = self.start_empty(1, "n0", self.free_address()).await;
        first.raft.initialize().await.unwrap();
        for number in 1..size {
            while !self.join(&format!("n{number}")).await {
                delay(10..20).await;
            }
        }
        while !first
            .raft
            .status()
            .members
            .iter()
            .all(|member| member.voter)
        {
            delay(10..20).await;
        }
    }

    /// Adds a node with an empty disk, which replaces any of the same name. Returns whether a
    /// leader admitted it.
    pub(crate) async fn join(&self, name: &str) -> bool {
        let address = self.free_address();
        let Some(leader) = self.leader() else {
            return false;
        };
        let Ok(raft_id) = leader.raft.add_node(info(name, address)).await else {
            return false;
        };
        self.start_empty(raft_id, name, address).await;
        true
    }

    fn free_address(&self) -> SocketAddr {
        ([10, 0, 0, self.nodes().len() as u8], 8201).into()
    }

    async fn start_empty(&self, raft_id: u64, name: &str, address: SocketAddr) -> Node {
        let identity = RaftIdentity {
            cluster_id: CLUSTER,
            raft_id,
            name: name.to_owned(),
        };
        self.start(identity, address, self.root.join(raft_id.to_string()))
            .await
    }

    pub(crate) async fn restart(&self, crashed: &Node) {
        self.start(
            crashed.identity.clone(),
            crashed.process.address,
            crashed.image(),
        )
        .await;
    }

    async fn start(&self, identity: RaftIdentity, address: SocketAddr, dir: PathBuf) -> Node {
        let raft_id = identity.raft_id;
        tracing::info!(raft_id, identity.name, "start");
        let process = Process {
            address,
            killed: CancellationToken::new(),
            sync_ms: watch::Sender::new(HEALTHY),
        };
        let (server_tls, client_tls) = self.ca.tls(&CLUSTER, raft_id);
        let transport = RaftTransport {
            listeners: vec![TcpListener::bind(&process)],
            server_tls,
            client_tls,
            streams: HashMap::new(),
        };
        let options = RaftOptions {
            identity: identity.clone(),
            me: info(&identity.name, address),
            multiplier: 1,
            max_entry_size: 1 << 20,
            min_free_disk: Some(1),
            snapshots: self.snapshots,
            pace: AutopilotIntervals::default(),
        };
        let starting = Box::pin(async {
            let stores = Stores::open(&dir, &identity).unwrap();
            Raft::start(stores, options, Some(transport)).await.unwrap()
        });
        let raft = process.enter(starting).await;
        raft.set_autopilot(RaftAutopilotSettings::default());
        let node = Node {
            raft,
            process,
            identity,
            dir,
        };
        self.nodes.lock().unwrap().insert(raft_id, node.clone());
        let watched = node.clone();
        tokio::spawn(async move {
            if let Some(why) = watched
                .unless_killed(watched.raft.wait_for_fatal_error())
                .await
            {
                panic!("node {raft_id} has failed: {why}");
            }
        });
        node
    }

    pub(crate) fn nodes(&self) -> Vec<Node> {
        self.nodes.lock().unwrap().values().cloned().collect()
    }

    pub(crate) fn any(&self) -> Node {
        let mut nodes = self.nodes();
        nodes.swap_remove(choose(0..nodes.len() as u64) as usize)
    }

    pub(crate) fn leader(&self) -> Option<Node> {
        let leaders = self
            .nodes()
            .into_iter()
            .filter(|node| node.is_up() && node.raft.role().is_ready_leader);
        leaders.max_by_key(|node| node.raft.role().term)
    }

    pub(crate) async fn shutdown(&self) {
        for node in self.nodes() {
            node.raft.shutdown().await;
        }
    }
}
