//! A cluster with the infrastructure that faults need, and the steps that heal it after any fault.
//!
//! Network namespaces and disks need root, so they are created only for the faults that use them.

use std::{
    collections::BTreeSet,
    fs,
    net::{IpAddr, Ipv4Addr},
    os::unix::fs::{FileExt as _, symlink},
    path::PathBuf,
    process::Command,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use serde_json::{Value, json};
use tempfile::TempDir;

use super::{PATIENCE, fault_kinds::Fault};
use crate::{
    Client, Cluster, Options,
    chaos::Chaos,
    disk::{self, Disk},
    haproxy::Haproxy,
    logs,
    machine::{program, wait_for},
    network::Network,
    run,
};

/// The clients' request timeout, which is long enough for a failover.
const TIMEOUT: Duration = Duration::from_secs(8);
/// Frequent snapshots and a short log, so that a node that was down for seconds may need a
/// snapshot.
const SNAPSHOTS: &str = "snapshot_interval = \"4s\"\nsnapshot_threshold = 128\ntrailing_logs = 32";

/// The behavior of a node's syncs. The order matches `preload.c`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Syncs {
    Normal,
    Slow,
    Hang,
    Fail,
    Skip,
}

pub(super) struct Testbed {
    // Fields drop in this order: processes, their disks, then the disk images.
    haproxy: Haproxy,
    pub(super) cluster: Cluster,
    disks: Vec<Disk>,
    hsms: Vec<Chaos>,
    dir: TempDir,
    has_network: bool,
    /// The machine that is currently not a member. In a run without replacements, no machine has
    /// this number.
    pub(super) spare: Arc<AtomicUsize>,
    /// Nodes whose exit is not a crash, because they were stopped or given a reason to stop.
    pub(super) excused: BTreeSet<usize>,
    /// The last log lines of each node that exited unexpectedly.
    pub(super) crashes: Vec<String>,
}

impl Testbed {
    pub(super) fn start(nodes: usize, faults: &[Fault]) -> Self {
        let has = |fault| faults.contains(&fault);
        let machines = nodes + usize::from(has(Fault::Replace));
        let options = Options {
            binary: run::server(),
            nodes: machines,
            key_made_before: true,
        };
        let has_network = has(Fault::Partition);
        let cluster =
            Cluster::prepare_in(&options, |nodes| has_network.then(|| Network::up(nodes)));

        let mut bed = Self {
            haproxy: Haproxy::start_without_waiting(&cluster),
            cluster,
            disks: Vec::new(),
            hsms: Vec::new(),
            dir: TempDir::with_prefix("strongroom-machines-").expect("temporary directory"),
            has_network,
            spare: Arc::new(AtomicUsize::new(nodes + 1)),
            excused: BTreeSet::new(),
            crashes: Vec::new(),
        };

        let library = bed.compile_preload();
        for node in 1..=machines {
            let dir = bed.dir.path().join(node.to_string());
            fs::create_dir(&dir).expect("directory of a machine");
            if has(Fault::Power) || has(Fault::DiskFull) {
                let disk = Disk::make(&dir, [disk::Kind::Xfs, disk::Kind::Ext4][node % 2]);
                let link = bed.cluster.data_dir(node);
                let data = disk.path().join("data");
                fs::remove_dir(&link).expect("an empty data directory");
                fs::create_dir(&data).expect("data directory");
                symlink(data, link).expect("link to the disk");
                disk.sync();
                bed.disks.push(disk);
            }

            if has(Fault::Hsm) {
                let hsm = Chaos::make(&dir);
                bed.cluster.configure(node, |config| hsm.configure(config));
                bed.hsms.push(hsm);
            }

            let control = bed.control(node);
            fs::write(&control, [0; 3]).expect("control file");
            bed.cluster.configure(node, |config| {
                config.storage_extra = SNAPSHOTS.to_owned();
                for (name, path) in [("LD_PRELOAD", &library), ("JEPSEN_CONTROL", &control)] {
                    config
                        .environment
                        .push((name.to_owned(), path.display().to_string()));
                }
            });
        }

        bed.bring_up();
        bed
    }

    fn compile_preload(&self) -> PathBuf {
        let source = self.dir.path().join("preload.c");
        let library = source.with_extension("so");
        fs::write(&source, include_str!("preload.c")).expect("source of a library");
        let mut compile = Command::new(program("cc", "gcc"));
        disk::must(
            compile
                .args(["-shared", "-fPIC", "-o"])
                .args([&library, &source])
                .arg("-ldl"),
        );
        library
    }

    fn bring_up(&mut self) {
        self.cluster.monitor_health();
        self.cluster.start_node(1);
        self.cluster.init();
        self.put(
            "sys/storage/raft/autopilot/configuration",
            &json!({"server_stabilization_time": "1s"}),
        );
        // Retire old keys as soon as the server considers them unused.
        self.put("sys/rotate/config", &json!({"retire_after": 0}));
        for node in self.members().into_iter().skip(1) {
            self.cluster.spawn(node);
        }
        self.settle(&self.members());
    }

    pub(super) fn members(&self) -> Vec<usize> {
        let spare = self.spare.load(Ordering::Relaxed);
        (1..=self.cluster.len())
            .filter(|node| *node != spare)
            .collect()
    }

    /// A client with the root token. Node 0 is the load balancer.
    pub(super) fn client(&self, node: usize) -> Client {
        let client = match node {
            0 => self.haproxy.client(&self.cluster),
            _ => self.cluster.client(node),
        };
        client.with_timeout(TIMEOUT)
    }

    /// The address at which the nodes reach the harness.
    pub(super) fn host(&self) -> IpAddr {
        if self.has_network {
            self.cluster.network().address(254).into()
        } else {
            Ipv4Addr::LOCALHOST.into()
        }
    }

    /// Sends an operator's write. Retries it under one request ID at each member in turn until it
    /// succeeds.
    pub(super) fn put(&self, path: &str, body: &Value) {
        let id = uuid::Uuid::new_v4().to_string();
        let began = Instant::now();
        for node in self.members().into_iter().cycle() {
            let client = self
                .client(node)
                .with_header("X-Strongroom-Request-Id", &id);
            let why = match client.request("PUT", &format!("/v1/{path}"), Some(body)) {
                Ok(answer) if answer.status < 300 => return,
                Ok(answer) => answer.text(),
                Err(error) => error.to_string(),
            };
            assert!(began.elapsed() < PATIENCE, "gave up on {path}: {why}");
            thread::sleep(Duration::from_millis(200));
        }
    }

    pub(super) fn mount(&self, path: &str, kind: &str) {
        self.put(&format!("sys/mounts/{path}"), &json!({"type": kind}));
    }

    pub(super) fn disk(&self, node: usize) -> &Disk {
        &self.disks[node - 1]
    }

    pub(super) fn hsm(&self, node: usize) -> &Chaos {
        &self.hsms[node - 1]
    }

    /// Sets a node's wall clock `minutes` ahead of the real time.
    pub(super) fn set_clock(&self, node: usize, minutes: i8) {
        self.order(node, 0, minutes.cast_unsigned());
    }

    pub(super) fn set_syncs(&self, node: usize, syncs: Syncs) {
        self.order(node, 1, syncs as u8);
    }

    fn order(&self, node: usize, offset: u64, byte: u8) {
        let file = fs::File::options().write(true).open(self.control(node));
        file.and_then(|file| file.write_all_at(&[byte], offset))
            .expect("control file");
    }

    fn control(&self, node: usize) -> PathBuf {
        self.dir.path().join(format!("{node}/control"))
    }

    pub(super) fn kill(&mut self, node: usize) {
        self.note_crashes();
        self.excused.insert(node);
        self.cluster.kill9(node);
    }

    pub(super) fn terminate(&mut self, node: usize) {
        self.excused.insert(node);
        if !self.cluster.terminate(node).success() {
            self.note_crash(node);
        }
    }

    pub(super) fn wipe(&mut self, node: usize) {
        self.kill(node);
        self.cluster.wipe(node);
        if let Some(disk) = self.disks.get(node - 1) {
            disk.sync();
        }
    }

    pub(super) fn note_crashes(&mut self) {
        for node in self.members() {
            if !self.cluster.runs(node) && self.excused.insert(node) {
                self.note_crash(node);
            }
        }
    }

    fn note_crash(&mut self, node: usize) {
        let tail = logs::tail(&self.cluster.log(node), 12);
        self.crashes.push(format!("node {node} ended:\n{tail}"));
    }

    /// Ends all faults and waits until the cluster is healthy. Nodes restart before the network
    /// heals.
    pub(super) fn heal(&mut self) {
        self.note_crashes();
        self.disks.iter().for_each(Disk::make_room);
        self.hsms.iter().for_each(|hsm| hsm.order(""));
        for node in self.members() {
            self.set_clock(node, 0);
            self.set_syncs(node, Syncs::Normal);
            self.cluster.token(node).give_back();
            if self.cluster.runs(node) {
                self.cluster.resume(node);
            } else {
                self.restart(node);
            }
        }
        if self.has_network {
            self.cluster.network().heal();
        }
        self.settle(&self.members());
    }

    /// Starts an exited node with a fresh copy of the token. Any later exit counts as a crash.
    pub(super) fn restart(&mut self, node: usize) {
        self.cluster.kill9(node);
        self.cluster.spawn(node);
        self.excused.remove(&node);
    }

    /// Waits until each of `nodes` serves reads from its own state, and exactly these nodes are
    /// members and voters.
    pub(super) fn settle(&mut self, nodes: &[usize]) {
        wait_for(
            &format!("nodes {nodes:?} to serve and vote"),
            PATIENCE,
            || {
                for node in nodes.iter().copied() {
                    if self.cluster.runs(node) {
                        continue;
                    }
                    // A node whose disk failed may have exited only now.
                    if self.excused.insert(node) {
                        self.note_crash(node);
                        panic!("node {node} does not stay up");
                    }
                    self.restart(node);
                }

                let agrees = |node: &usize| {
                    let servers = self.cluster.servers(*node);
                    servers.len() == nodes.len()
                        && servers.iter().all(|server| server["voter"] == true)
                };
                let is_well =
                    nodes.iter().all(|node| self.serves(*node)) && nodes.iter().all(agrees);
                if !is_well {
                    // Poll slowly, because each request costs a TLS handshake.
                    thread::sleep(Duration::from_millis(150));
                }
                is_well.then_some(())
            },
        );
    }

    pub(super) fn serves(&self, node: usize) -> bool {
        let client = self
            .client(node)
            .with_header("X-Vault-No-Request-Forwarding", "true");
        let answer = client.request("GET", "/v1/auth/token/lookup-self", None);
        answer.is_ok_and(|answer| answer.status == 200)
    }
}
