//! Starts and controls a cluster of real processes, on 127.0.0.1 or in network namespaces.
//!
//! Nodes are numbered from 1. Each has its own directory with its configuration, data, log and copy
//! of the HSM token. The files and the commands come from `deploy/launcher/`.

use std::{
    fs,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
    process::ExitStatus,
    sync::Arc,
    time::Duration,
};

use rustix::process::Signal;
use serde_json::{Value, json};
use tempfile::TempDir;

mod ask;
mod health;

pub use self::ask::{assert_stored, read, write, write_all};
pub use crate::config::NodeConfig;
use crate::{
    cli,
    hsm::{KEY_LABEL, PIN, TOKEN_LABEL, Token},
    launcher, logs,
    machine::{self, Turn, free_port, softhsm_module, wait_for},
    network::Network,
    process::Process,
    tls::Tls,
};

/// The timeout of most waits. Three nodes that start together on two cores unseal within a few
/// seconds; the margin is for a busy machine.
const PATIENCE: Duration = Duration::from_secs(30);

/// The parameters of a new cluster.
#[derive(Clone, Debug)]
pub struct Options {
    /// Path of `strongroom`.
    pub binary: PathBuf,
    /// Number of nodes.
    pub nodes: usize,
    /// Whether the seal key is on the tokens before the first start. Otherwise init generates it
    /// (`generate_key`).
    pub key_made_before: bool,
}

/// The result of `sys/init`.
#[derive(Clone, Debug)]
pub struct Init {
    /// Shares of the recovery key in hex, or of the unseal key if operators unseal the nodes.
    pub recovery_keys: Vec<String>,
    /// The root token.
    pub root_token: String,
}

#[derive(Debug)]
struct Node {
    dir: PathBuf,
    config: NodeConfig,
    token: Token,
    /// Overrides the cluster's server binary for this node.
    binary: Option<PathBuf>,
    process: Option<Process>,
    health_monitor: Option<health::HealthMonitor>,
}

impl Node {
    fn log(&self) -> PathBuf {
        self.dir.join("log")
    }

    fn data(&self) -> PathBuf {
        self.dir.join("data")
    }

    fn running(&mut self) -> bool {
        self.process
            .as_mut()
            .is_some_and(|process| process.ended().is_none())
    }
}

/// The processes, directories and HSMs of one cluster. Dropping it kills the processes and removes
/// the files.
///
/// If `STRONGROOM_TEST_KEEP` is set, the directory of a failed test is kept. With the value
/// `always`, every directory is kept.
#[derive(Debug)]
pub struct Cluster {
    // Fields drop in this order: processes before their files, and the `Turn` last.
    nodes: Vec<Node>,
    golden: Token,
    tls: Tls,
    init: Option<Init>,
    binary: PathBuf,
    /// [`Options::binary`], even if the environment selects another server.
    built_binary: PathBuf,
    network: Option<Arc<Network>>,
    /// The number of nodes in a shared network that belong to the preceding cluster.
    offset: usize,
    monitors_health: bool,
    dir: Option<TempDir>,
    _turn: Arc<Turn>,
}

impl Cluster {
    /// Creates the directories, tokens and configuration files for `options`, without starting a
    /// process.
    #[must_use]
    pub fn prepare(options: &Options) -> Self {
        Self::prepare_in(options, |_| None)
    }

    /// As [`Cluster::prepare`], but puts the nodes in the network that `network` creates for the
    /// given node count.
    pub fn prepare_in(options: &Options, network: impl FnOnce(usize) -> Option<Network>) -> Self {
        let turn = Arc::new(Turn::wait());
        Self::assemble(options, turn, network(options.nodes).map(Arc::new), 0, None)
    }

    /// Prepares two clusters with different HSM tokens and keys. They share a [`Turn`], the API's
    /// CA, and the network that `network` creates for all nodes.
    pub fn prepare_pair(
        options: &Options,
        network: impl FnOnce(usize) -> Option<Network>,
    ) -> (Self, Self) {
        let turn = Arc::new(Turn::wait());
        let network = network(2 * options.nodes).map(Arc::new);
        let first = Self::assemble(options, Arc::clone(&turn), network.clone(), 0, None);
        let tls = Some(first.tls.clone());
        let second = Self::assemble(options, turn, network, options.nodes, tls);
        (first, second)
    }

    fn assemble(
        options: &Options,
        turn: Arc<Turn>,
        network: Option<Arc<Network>>,
        offset: usize,
        tls: Option<Tls>,
    ) -> Self {
        let binary = machine::server(&options.binary);
        assert!(binary.exists(), "{} is not built", binary.display());
        let dir = tempfile::Builder::new()
            .prefix("strongroom-test-")
            .tempdir()
            .expect("temporary directory");

        let addresses: Vec<IpAddr> = network
            .iter()
            .flat_map(|network| (1..=network.nodes()).map(|node| network.address(node).into()))
            .collect();
        let tls = tls.unwrap_or_else(|| Tls::make(dir.path(), &addresses));
        let golden = dir.path().join("hsm-golden");
        let golden = if options.key_made_before {
            Token::with_seal_key(&golden)
        } else {
            Token::make(&golden)
        };
        fs::create_dir_all(dir.path().join("home")).expect("home directory");

        let mut cluster = Self {
            nodes: Vec::new(),
            golden,
            tls,
            init: None,
            binary,
            built_binary: options.binary.clone(),
            network,
            offset,
            monitors_health: false,
            dir: Some(dir),
            _turn: turn,
        };
        for _ in 0..options.nodes {
            cluster.add_node();
        }

        // Every node lists all nodes, as it would with a shared configuration file.
        let all: Vec<String> = (1..=options.nodes)
            .map(|number| cluster.url(number))
            .collect();
        for number in 1..=options.nodes {
            cluster.configure(number, |config| {
                config.retry_join.clone_from(&all);
                config.generate_key = !options.key_made_before;
            });
        }
        cluster
    }

    /// Starts `nodes` uninitialized nodes that share an existing seal key.
    #[must_use]
    pub fn start(nodes: usize, binary: &str) -> Self {
        let options = Options {
            binary: binary.into(),
            nodes,
            key_made_before: true,
        };
        let mut cluster = Self::prepare(&options);
        cluster.start_all();
        cluster
    }

    /// Starts `nodes` nodes, initializes the cluster, and waits until all are unsealed voters.
    #[must_use]
    pub fn initialized(nodes: usize, binary: &str) -> Self {
        let mut cluster = Self::start(nodes, binary);
        cluster.init_and_join();
        cluster
    }

    /// Initializes the running nodes, and waits until all are unsealed voters.
    pub fn init_and_join(&mut self) {
        self.init();
        self.request_joins();
        self.wait_all();
    }

    /// Asks every other node to join node 1 now, which saves the pause between two rounds of
    /// `retry_join`.
    fn request_joins(&self) {
        let ca = fs::read_to_string(&self.tls.ca_file).expect("the CA's certificate");
        let body = json!({ "leader_api_addr": self.url(1), "leader_ca_cert": ca });
        for number in 2..=self.nodes.len() {
            // If this fails, `retry_join` still joins the node.
            let _ = self
                .anonymous(number)
                .request("PUT", "/v1/sys/storage/raft/join", Some(&body));
        }
    }

    /// Starts the prepared nodes, initializes the cluster, and waits until all are voters.
    pub fn bring_up(&mut self) {
        self.start_all();
        self.init_and_join();
    }

    /// Starts all nodes together, and waits until each responds on its API port.
    pub fn start_all(&mut self) {
        for number in 1..=self.nodes.len() {
            self.spawn(number);
        }
        for number in 1..=self.nodes.len() {
            self.wait_listening(number);
        }
    }

    /// Prepares one more node that joins the others once it is started. Returns its number.
    pub fn add_node(&mut self) -> usize {
        let number = self.nodes.len() + 1;
        let dir = self.dir().join(format!("node-{number}"));
        fs::create_dir_all(dir.join("data")).expect("data directory");
        let (host, api_port, cluster_port) = match &self.network {
            None => (Ipv4Addr::LOCALHOST.into(), free_port(), free_port()),
            Some(network) => (network.address(self.in_network(number)).into(), 8200, 8201),
        };

        let config = NodeConfig {
            name: format!("node-{number}"),
            host,
            api_port,
            cluster_port,
            lib: softhsm_module(),
            token_label: TOKEN_LABEL.to_owned(),
            slot: None,
            pin: PIN.to_owned(),
            key_label: KEY_LABEL.to_owned(),
            generate_key: false,
            seal: None,
            retry_join: (1..number).map(|other| self.url(other)).collect(),
            log_level: "info",
            listener_extra: String::new(),
            storage_extra: String::new(),
            extra: String::new(),
            environment: Vec::new(),
        };

        let token = self.golden.copy_to(&dir.join("hsm"));
        self.nodes.push(Node {
            dir,
            config,
            token,
            binary: None,
            process: None,
            health_monitor: None,
        });
        self.configure(number, |_| ());
        number
    }

    /// Changes a node's configuration file, which the node reads at its next start.
    pub fn configure(&mut self, number: usize, change: impl FnOnce(&mut NodeConfig)) {
        let tls = self.tls.clone();
        let node = self.node_mut(number);
        change(&mut node.config);
        fs::write(
            node.dir.join("strongroom.hcl"),
            node.config.hcl(&node.data(), &tls),
        )
        .expect("configuration file");
    }

    /// Sets the server binary for a node's next start. `None` selects the cluster's binary.
    pub fn set_binary(&mut self, number: usize, binary: Option<&Path>) {
        self.node_mut(number).binary = binary.map(Path::to_owned);
    }

    // ---- Processes ----

    /// Starts a node and waits until it responds on its API port.
    pub fn start_node(&mut self, number: usize) {
        self.spawn(number);
        self.wait_listening(number);
    }

    /// Starts a node and does not wait.
    pub fn spawn(&mut self, number: usize) {
        let node = self.node(number);
        // A release build ignores these variables.
        let needs_debug_build = node.config.environment.iter().any(|(name, _)| {
            name == "STRONGROOM_FAIL_POINT" || name == "STRONGROOM_DISABLE_SAFEGUARD"
        });
        let program = match &node.binary {
            Some(binary) => binary,
            None if needs_debug_build => &self.built_binary,
            None => &self.binary,
        };
        let arguments = json!({"program": program, "config": self.config_file(number)});
        let server = node.token.call("server_command", arguments);
        let mut command = launcher::command(&server, |program| match &self.network {
            None => cli::clean(program),
            Some(network) => {
                let mut command = cli::clean(&Network::enter());
                network.prefix(self.in_network(number), &mut command, program);
                command
            }
        });

        let node = self.node_mut(number);
        assert!(!node.running(), "node {number} runs already");
        command.envs(
            node.config
                .environment
                .iter()
                .map(|(name, value)| (name, value)),
        );

        node.process = Some(Process::start(
            &format!("node {number}"),
            &mut command,
            &node.log(),
        ));
        self.update_health_monitors();
    }

    /// Sends SIGKILL and restores the node's copy of the HSM token; see [`crate::hsm`].
    pub fn kill9(&mut self, number: usize) {
        let golden = self.golden.clone();
        let node = self.node_mut(number);
        if let Some(process) = node.process.take() {
            process.kill();
        }
        node.token.restore_from(&golden);
    }

    /// Sends SIGKILL and keeps the node's HSM token, including a key that init generated, unless
    /// the kill destroyed the token.
    pub fn kill9_keep_token(&mut self, number: usize) {
        let golden = self.golden.clone();
        let node = self.node_mut(number);
        if let Some(process) = node.process.take() {
            process.kill();
        }
        if node.token.is_destroyed() {
            node.token.restore_from(&golden);
        }
    }

    /// Sends SIGTERM and does not wait.
    pub fn request_stop(&self, number: usize) {
        self.process(number).signal(Signal::TERM);
    }

    /// Sends SIGTERM and waits until the node has exited.
    pub fn terminate(&mut self, number: usize) -> ExitStatus {
        let process = self
            .node_mut(number)
            .process
            .take()
            .expect("a running node");
        process.terminate(PATIENCE)
    }

    /// Sends SIGTERM to all running nodes together, so that their grace periods for load balancers
    /// overlap, and waits until they have exited.
    ///
    /// # Panics
    /// If a node exits with an error.
    pub fn terminate_all(&mut self) {
        std::thread::scope(|scope| {
            for node in &mut self.nodes {
                let Some(process) = node.process.take() else {
                    continue;
                };
                let name = &node.config.name;
                scope.spawn(move || {
                    let status = process.terminate(PATIENCE);
                    assert!(status.success(), "{name}: {status}");
                });
            }
        });
    }

    /// Sends SIGSTOP, so that the node exists but makes no progress.
    pub fn pause(&self, number: usize) {
        self.process(number).signal(Signal::STOP);
    }

    /// Sends SIGSTOP and waits until no thread is running. A thread that is in the kernel, such as
    /// in a sync, does not return to user code.
    pub fn freeze(&self, number: usize) {
        self.pause(number);
        let tasks = format!("/proc/{}/task", self.pid(number));
        wait_for(&format!("node {number} to stand still"), PATIENCE, || {
            let mut tasks = fs::read_dir(&tasks).ok()?.flatten();
            let stands = |task: fs::DirEntry| {
                let stat = fs::read_to_string(task.path().join("stat")).unwrap_or_default();
                // The state follows the command name, which is in parentheses and may contain any
                // character.
                let state = stat
                    .rsplit_once(") ")
                    .and_then(|(_, rest)| rest.chars().next());
                // The thread has exited, is stopped, or is in an uninterruptible wait.
                matches!(state, None | Some('T' | 't' | 'D' | 'Z' | 'X'))
            };
            tasks.all(stands).then_some(())
        });
    }

    /// Sends SIGHUP and returns the node's log message about reloading its seals.
    #[must_use]
    pub fn reload(&self, number: usize) -> String {
        let before = self.log_text(number).len();
        self.process(number).signal(Signal::HUP);
        wait_for(&format!("node {number} to reload"), 2 * PATIENCE, || {
            let log = self.log_text(number);
            let (_, rest) = log.get(before..)?.split_once("reloading the seals")?;
            Some(rest.split_once('\n')?.0.to_owned())
        })
    }

    /// Sends SIGCONT.
    pub fn resume(&self, number: usize) {
        self.process(number).signal(Signal::CONT);
    }

    /// Removes everything a stopped node has stored.
    pub fn wipe(&mut self, number: usize) {
        let node = self.node_mut(number);
        assert!(!node.running(), "node {number} runs");
        // The data directory may be a symbolic link to the node's own disk.
        let data = node.data().canonicalize().expect("data directory");
        fs::remove_dir_all(&data).expect("removing data");
        fs::create_dir_all(data).expect("data directory");
    }

    /// Whether the node's process is running.
    pub fn runs(&mut self, number: usize) -> bool {
        self.node_mut(number).running()
    }

    /// Waits until the node's process exits on its own.
    pub fn wait_ended(&mut self, number: usize) -> ExitStatus {
        let process = self
            .node_mut(number)
            .process
            .as_mut()
            .expect("a started node");
        wait_for(&format!("node {number} to end"), PATIENCE, || {
            process.ended()
        })
    }

    // ---- The HSM ----

    /// The token from which every node's token is copied.
    #[must_use]
    pub fn golden(&self) -> &Token {
        &self.golden
    }

    /// A node's copy of the token.
    #[must_use]
    pub fn token(&self, number: usize) -> &Token {
        &self.node(number).token
    }

    /// Makes a node's token, with the key that its init generated, the golden token, and copies it
    /// to the other nodes.
    pub fn adopt_token_of(&mut self, number: usize) {
        let made = self.node(number).token.clone();
        self.golden.restore_from(&made);
        for other in 1..=self.nodes.len() {
            if other != number {
                self.node(other).token.restore_from(&self.golden);
            }
        }
    }

    /// Moves the data directory `data` to a node that has never run, and copies the token in `hsm`
    /// to all nodes.
    pub fn take_over(&mut self, number: usize, data: &Path, hsm: &Path) {
        fs::remove_dir_all(self.data_dir(number)).expect("removing data");
        fs::rename(data, self.data_dir(number)).expect("data directory");
        self.golden.restore_from(&Token::existing(hsm));
        for node in &self.nodes {
            node.token.restore_from(&self.golden);
        }
    }

    // ---- Initialization and waiting ----

    /// Initializes the cluster through node 1, with three shares and a threshold of two.
    pub fn init(&mut self) -> Init {
        let (url, ca) = (self.url(1), &self.tls.ca_file);
        let arguments = json!({"url": url, "ca": ca, "shares": 3, "threshold": 2});
        self.keep_init(&launcher::call("initialize", &arguments))
    }

    /// Stores the keys and root token from an init response of the command line or the API.
    ///
    /// # Panics
    /// If `answer` is not an init response.
    pub fn keep_init(&mut self, answer: &Value) -> Init {
        let names = [
            "recovery_keys",
            "recovery_keys_hex",
            "keys",
            "unseal_keys_hex",
        ];
        let mut keys = names.iter().filter_map(|name| answer[name].as_array());
        let keys = keys.find(|keys| !keys.is_empty());
        let keys = keys.unwrap_or_else(|| panic!("no recovery or unseal keys in {answer}"));
        let init = Init {
            recovery_keys: keys
                .iter()
                .map(|key| key.as_str().unwrap().to_owned())
                .collect(),
            root_token: answer["root_token"]
                .as_str()
                .expect("a root token")
                .to_owned(),
        };
        self.init = Some(init.clone());
        self.update_health_monitors();
        init
    }

    /// Submits two of the unseal keys from init to a node.
    ///
    /// # Panics
    /// If that does not unseal it.
    pub fn unseal(&self, number: usize) {
        for key in self.recovery_keys().iter().take(2) {
            let answer = self
                .anonymous(number)
                .put("sys/unseal", &json!({ "key": key }));
            let _ = answer.expect(200);
        }
        self.wait_unsealed(number);
    }

    /// Waits until a node responds on its API port, with any status.
    pub fn wait_listening(&mut self, number: usize) {
        let client = self.anonymous(number).with_timeout(Duration::from_secs(2));
        wait_for(&format!("node {number} to listen"), PATIENCE, || {
            if !self.runs(number) {
                panic!(
                    "node {number} ended:\n{}",
                    logs::tail(&self.log(number), 30)
                );
            }
            client.request("GET", "/v1/sys/health", None).ok()
        });
    }

    /// The status of `sys/health`, or 0 if the node does not respond. The status does not depend on
    /// whether there is a leader.
    #[must_use]
    pub fn health(&self, number: usize) -> u16 {
        let client = self.anonymous(number).with_timeout(Duration::from_secs(2));
        client
            .request(
                "GET",
                "/v1/sys/health?standbyok=true&haunhealthycode=200",
                None,
            )
            .map_or(0, |answer| answer.status)
    }

    /// Body of `sys/seal-status`.
    #[must_use]
    pub fn seal_status(&self, number: usize) -> Value {
        self.anonymous(number)
            .get("sys/seal-status")
            .expect(200)
            .json()
    }

    /// Waits until `seal-status` of a node has a warning that contains `text`.
    pub fn wait_warning(&self, number: usize, text: &str) -> String {
        let mut last = Value::Null;
        let deadline = std::time::Instant::now() + PATIENCE;
        while std::time::Instant::now() < deadline {
            last = self.seal_status(number)["warnings"].clone();
            let all = last.as_array().map(Vec::as_slice).unwrap_or_default();
            if let Some(found) = all
                .iter()
                .filter_map(Value::as_str)
                .find(|warning| warning.contains(text))
            {
                return found.to_owned();
            }
            std::thread::sleep(Duration::from_millis(100));
        }
        panic!(
            "node {number} never warned of {text:?}; it warns: {last}\n{}",
            logs::tail(&self.log(number), 20)
        );
    }

    /// Waits until a node is unsealed and serves.
    pub fn wait_unsealed(&self, number: usize) {
        wait_for(&format!("node {number} to unseal itself"), PATIENCE, || {
            (self.health(number) == 200).then_some(())
        });
    }

    /// Waits until all of `numbers` are unsealed and serving. If one exits instead, returns the end
    /// of its log.
    pub fn wait_unsealed_or_ended(&mut self, numbers: &[usize]) -> Option<String> {
        let numbers = numbers.to_vec();
        wait_for("nodes to unseal themselves, or to end", PATIENCE, || {
            let ended = numbers.iter().find(|number| !self.runs(**number));
            if let Some(number) = ended {
                let tail = logs::tail(&self.log(*number), 12);
                return Some(Some(format!("node {number} does not start again:\n{tail}")));
            }
            let serve = numbers.iter().all(|number| self.health(*number) == 200);
            serve.then_some(None)
        })
    }

    /// Waits until every node is unsealed, there is a leader, and all running nodes vote.
    pub fn wait_all(&mut self) {
        let running: Vec<usize> = (1..=self.nodes.len())
            .filter(|number| self.runs(*number))
            .collect();
        for number in &running {
            self.wait_unsealed(*number);
        }
        let what = format!("{} voters", running.len());
        wait_for(&what, PATIENCE, || {
            let leader = self.find_leader()?;
            (self.voters(leader) >= running.len()).then_some(())
        });
    }

    fn voters(&self, number: usize) -> usize {
        let servers = self.servers(number);
        servers
            .iter()
            .filter(|server| server["voter"] == true)
            .count()
    }

    /// The members as a node sees them: `sys/storage/raft/configuration`.
    #[must_use]
    pub fn servers(&self, number: usize) -> Vec<Value> {
        let answer = self
            .client(number)
            .request("GET", "/v1/sys/storage/raft/configuration", None);
        let body = answer.map_or(Value::Null, |answer| answer.json());
        body["data"]["config"]["servers"]
            .as_array()
            .cloned()
            .unwrap_or_default()
    }

    /// The number of the first node that reports itself as the leader.
    #[must_use]
    pub fn find_leader(&self) -> Option<usize> {
        (1..=self.nodes.len()).find(|number| {
            let client = self.anonymous(*number).with_timeout(Duration::from_secs(2));
            let answer = client.request("GET", "/v1/sys/leader", None);
            answer.is_ok_and(|answer| answer.json()["is_self"] == true)
        })
    }

    /// As [`Cluster::find_leader`], waiting for one.
    #[must_use]
    pub fn leader(&self) -> usize {
        wait_for("a leader", PATIENCE, || self.find_leader())
    }

    /// A running node that is not the leader.
    ///
    /// # Panics
    /// If there is none.
    pub fn follower(&mut self) -> usize {
        let leader = self.leader();
        let found = (1..=self.nodes.len()).find(|number| *number != leader && self.runs(*number));
        found.expect("a follower")
    }

    // ---- Accessors ----

    /// Number of nodes, running or not.
    #[must_use]
    pub fn len(&self) -> usize {
        self.nodes.len()
    }

    /// Whether there is no node.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.nodes.is_empty()
    }

    /// The directory that contains all of the cluster's files.
    ///
    /// # Panics
    /// Never: the directory exists until the cluster is dropped.
    #[must_use]
    pub fn dir(&self) -> &Path {
        self.dir.as_ref().expect("there until drop").path()
    }

    /// Leaves the directory in place when the cluster is dropped, and returns it.
    pub fn keep(&mut self) -> &Path {
        self.dir
            .iter_mut()
            .for_each(|dir| dir.disable_cleanup(true));
        self.dir()
    }

    /// The home directory for command-line clients.
    #[must_use]
    pub fn home(&self) -> PathBuf {
        self.dir().join("home")
    }

    /// The network between the nodes.
    ///
    /// # Panics
    /// If the cluster runs on loopback.
    #[must_use]
    pub fn network(&self) -> &Network {
        self.network
            .as_deref()
            .expect("a cluster with a network of its own")
    }

    /// A node's number in [`Cluster::network`].
    #[must_use]
    pub fn in_network(&self, number: usize) -> usize {
        self.offset + number
    }

    /// Path of `strongroom`.
    #[must_use]
    pub fn binary(&self) -> &Path {
        &self.binary
    }

    /// Certificates.
    #[must_use]
    pub fn tls(&self) -> &Tls {
        &self.tls
    }

    /// The root token, after init.
    #[must_use]
    pub fn root_token(&self) -> Option<&str> {
        self.init.as_ref().map(|init| init.root_token.as_str())
    }

    /// The recovery shares in hex; none before init.
    #[must_use]
    pub fn recovery_keys(&self) -> &[String] {
        self.init.as_ref().map_or(&[], |init| &init.recovery_keys)
    }

    /// A node's `node_id`.
    #[must_use]
    pub fn name(&self, number: usize) -> &str {
        &self.node(number).config.name
    }

    /// The address of a node's API listener.
    #[must_use]
    pub fn api_socket(&self, number: usize) -> SocketAddr {
        let config = &self.node(number).config;
        SocketAddr::from((config.host, config.api_port))
    }

    /// A node's cluster address.
    #[must_use]
    pub fn cluster_socket(&self, number: usize) -> SocketAddr {
        let config = &self.node(number).config;
        SocketAddr::from((config.host, config.cluster_port))
    }

    /// `https://ADDRESS:PORT` of a node's API.
    #[must_use]
    pub fn url(&self, number: usize) -> String {
        format!("https://{}", self.api_socket(number))
    }

    /// A node's configuration file.
    #[must_use]
    pub fn config_file(&self, number: usize) -> PathBuf {
        self.node(number).dir.join("strongroom.hcl")
    }

    /// A node's data directory.
    #[must_use]
    pub fn data_dir(&self, number: usize) -> PathBuf {
        self.node(number).data()
    }

    /// A node's log.
    #[must_use]
    pub fn log(&self, number: usize) -> PathBuf {
        self.node(number).log()
    }

    /// A node's whole log.
    #[must_use]
    pub fn log_text(&self, number: usize) -> String {
        String::from_utf8_lossy(&fs::read(self.log(number)).unwrap_or_default()).into_owned()
    }

    /// Process id of a running node.
    #[must_use]
    pub fn pid(&self, number: usize) -> u32 {
        self.process(number).pid()
    }

    /// Asserts that no node has logged a panic, or a WARN or ERROR that matches none of the lists
    /// in `allowed` (see [`logs`]).
    ///
    /// # Panics
    /// If a node has. The message includes the lines.
    #[track_caller]
    pub fn assert_logs_clean(&self, allowed: &[&[&str]]) {
        let allowed = allowed.concat();
        for number in 1..=self.nodes.len() {
            let lines = logs::surprises(&self.log(number), &allowed);
            let count = lines.len();
            let shown = &lines[..lines.len().min(20)];
            assert!(
                count == 0,
                "node {number} has logged {count} surprises:\n{}",
                shown.join("\n")
            );
        }
    }

    /// Asserts that no node has logged a panic.
    ///
    /// # Panics
    /// If a node has. The message includes the lines.
    #[track_caller]
    pub fn assert_no_panics(&self) {
        for number in 1..=self.nodes.len() {
            let lines = logs::panics(&self.log(number));
            assert!(
                lines.is_empty(),
                "node {number} has panicked:\n{}",
                lines.join("\n")
            );
        }
    }

    fn node(&self, number: usize) -> &Node {
        self.nodes
            .get(number - 1)
            .unwrap_or_else(|| panic!("there is no node {number}"))
    }

    fn node_mut(&mut self, number: usize) -> &mut Node {
        self.nodes
            .get_mut(number - 1)
            .unwrap_or_else(|| panic!("there is no node {number}"))
    }

    fn process(&self, number: usize) -> &Process {
        self.node(number)
            .process
            .as_ref()
            .unwrap_or_else(|| panic!("node {number} does not run"))
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        let keep = std::env::var_os("STRONGROOM_TEST_KEEP");
        if keep.as_deref().is_some_and(|keep| keep == "always")
            && let Some(dir) = self.dir.take()
        {
            eprintln!("everything is in {}", dir.keep().display());
        }

        if !std::thread::panicking() {
            return;
        }
        for node in &self.nodes {
            eprintln!(
                "---- {} ----\n{}",
                node.config.name,
                logs::tail(&node.log(), 25)
            );
            // Also print panics that precede the tail: `deploy/test` does not retry a test in which
            // a node has panicked.
            for line in logs::panics(&node.log()) {
                eprintln!("{line}");
            }
        }

        if keep.is_some()
            && let Some(dir) = self.dir.take()
        {
            eprintln!("everything is in {}", dir.keep().display());
        }
    }
}
