//! The nodes of an upgrade behind HAProxy, and the actions that an operator or an orchestrator
//! performs on them.

use std::{
    collections::BTreeMap,
    fmt,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use serde_json::json;

use super::caller::{Caller, Tally};
use crate::{
    client::Client,
    cluster::{Cluster, Options},
    dr::Sites,
    haproxy::Haproxy,
    machine::wait_for,
};

/// The timeout for the cluster's automatic actions. The slowest is the removal of a dead server,
/// after a minute.
pub(super) const TIMEOUT: Duration = Duration::from_secs(180);
/// The number of machines behind HAProxy. The first three form the cluster; the others replace them
/// under new names.
pub(super) const MACHINES: usize = 6;
/// Keeps the log so short that a node with an empty disk can catch up only through a Raft snapshot.
const STORAGE: &str = "trailing_logs = 1\n  snapshot_threshold = 64\n  snapshot_interval = \"1s\"";

/// One of the two binaries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Build {
    Old,
    New,
}

impl Build {
    pub(super) fn other(self) -> Self {
        match self {
            Self::Old => Self::New,
            Self::New => Self::Old,
        }
    }
}

impl fmt::Display for Build {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Old => "old",
            Self::New => "new",
        })
    }
}

/// Starts the first `nodes` nodes of `cluster` with `binary`, initializes them, and waits until all
/// vote.
pub(super) fn initialize(cluster: &mut Cluster, nodes: usize, binary: &Path) {
    for node in 1..=nodes {
        cluster.set_binary(node, Some(binary));
        cluster.spawn(node);
    }
    (1..=nodes).for_each(|node| cluster.wait_listening(node));
    cluster.init();
    cluster.wait_all();
}

/// A cluster of two builds.
#[derive(Debug)]
pub(super) struct Fleet {
    haproxy: Haproxy,
    /// The primary is this cluster. The secondary runs only with a
    /// [`Recovery`](super::recovery::Recovery).
    pub(super) sites: Sites,
    pub(super) tally: Arc<Tally>,
    old: PathBuf,
    new: PathBuf,
    /// The running members of the cluster.
    members: BTreeMap<usize, Build>,
}

impl Fleet {
    /// Starts and initializes three nodes of the old build.
    pub(super) fn start(old: &Path, new: &Path) -> Self {
        let options = Options {
            binary: new.to_owned(),
            nodes: MACHINES,
            key_made_before: true,
        };
        let mut sites = Sites::prepare(&options, |_| None);
        sites.monitor_health();
        let cluster = &mut sites.primary;
        for node in 1..=MACHINES {
            cluster.configure(node, |config| STORAGE.clone_into(&mut config.storage_extra));
        }
        initialize(cluster, 3, old);
        let fleet = Self {
            haproxy: Haproxy::start(cluster),
            sites,
            tally: Arc::default(),
            old: old.to_owned(),
            new: new.to_owned(),
            members: (1..=3).map(|node| (node, Build::Old)).collect(),
        };
        // HAProxy treats every server as healthy until its first check.
        (4..=MACHINES).for_each(|node| fleet.wait_balanced(node, false));
        fleet
    }

    pub(super) fn binary(&self, build: Build) -> &Path {
        match build {
            Build::Old => &self.old,
            Build::New => &self.new,
        }
    }

    pub(super) fn members(&self) -> Vec<usize> {
        self.members.keys().copied().collect()
    }

    pub(super) fn build_of(&self, node: usize) -> Build {
        self.members[&node]
    }

    pub(super) fn members_of(&self, build: Build) -> Vec<usize> {
        let members = self.members().into_iter();
        members.filter(|node| self.members[node] == build).collect()
    }

    /// A client of HAProxy with the root token, for the operator's requests. They are not part of
    /// the load.
    pub(super) fn operator(&self) -> Client {
        self.haproxy.client(&self.sites.primary)
    }

    pub(super) fn balanced_caller(&self) -> Caller {
        let client = Client::new(self.haproxy.addr(), self.sites.primary.tls().client.clone());
        self.caller("HAProxy", client)
    }

    /// A caller for each member.
    pub(super) fn direct_callers(&self) -> Vec<Caller> {
        let caller = |(node, build): (&usize, &Build)| {
            let name = format!("node {node} ({build})");
            self.caller(&name, self.sites.primary.anonymous(*node))
        };
        self.members.iter().map(caller).collect()
    }

    pub(super) fn caller(&self, name: &str, client: Client) -> Caller {
        let root_token = self
            .sites
            .primary
            .root_token()
            .expect("an initialized cluster");
        Caller::new(name, client, root_token, &self.tally)
    }

    /// Adds a machine that has the HSM key, joins no cluster and gets none of the load.
    pub(super) fn add_separate_node(&mut self) -> usize {
        let cluster = &mut self.sites.primary;
        let node = cluster.add_node();
        cluster.configure(node, |config| config.retry_join.clear());
        node
    }

    /// Stops a member with SIGTERM, and waits until HAProxy no longer routes to it.
    pub(super) fn stop(&mut self, node: usize) {
        self.members.remove(&node);
        let status = self.sites.primary.terminate(node);
        assert!(status.success(), "node {node} stopped with {status}");
        self.wait_balanced(node, false);
    }

    /// Kills a member with SIGKILL, excusing the requests that this interrupts.
    pub(super) fn kill(&mut self, node: usize) {
        self.members.remove(&node);
        self.tally.during_kill(|| self.sites.primary.kill9(node));
    }

    /// Starts the process of a node that is not expected to become a member.
    pub(super) fn spawn(&mut self, node: usize, build: Build) {
        let binary = self.binary(build).to_owned();
        self.sites.primary.set_binary(node, Some(&binary));
        self.sites.primary.spawn(node);
    }

    /// Starts a node and waits only for status 200 from `sys/health`, as an orchestrator and its
    /// load balancer do.
    pub(super) fn start_node(&mut self, node: usize, build: Build) {
        self.spawn(node, build);
        self.sites.primary.wait_listening(node);
        let client = self.sites.primary.anonymous(node);
        wait_for(&format!("node {node} to be healthy"), TIMEOUT, || {
            assert!(self.sites.primary.runs(node), "node {node} has exited");
            let health = client.request("GET", "/v1/sys/health?standbyok=true", None);
            health.ok().filter(|response| response.status == 200)
        });
        self.wait_balanced(node, true);
        self.members.insert(node, build);
    }

    /// Waits until HAProxy sends requests to `node`, or until it no longer does.
    fn wait_balanced(&self, node: usize, is_up: bool) {
        let what = format!("HAProxy to see node {node} go up or down");
        wait_for(&what, TIMEOUT, || {
            (self.haproxy.routes_to(node) == is_up).then_some(())
        });
    }

    /// Waits until the running members are the only members, and all vote.
    pub(super) fn wait_settled(&self) {
        let members = self.members();
        let expected = members.iter().map(|node| self.sites.primary.name(*node));
        let expected: Vec<_> = expected.map(|name| (name, true)).collect();
        wait_for(&format!("the voters to be {members:?}"), TIMEOUT, || {
            let servers = self.sites.primary.servers(members[0]);
            let mut found: Vec<_> = servers
                .iter()
                .map(|server| {
                    (
                        server["node_id"].as_str().unwrap_or(""),
                        server["voter"] == true,
                    )
                })
                .collect();
            found.sort_unstable();
            (found == expected).then_some(())
        });
    }

    /// Makes `node` the leader. Autopilot soon replaces a leader of the old build with one of the
    /// new build, unless a new node transferred leadership to it. An old node therefore gets
    /// leadership through a new one.
    pub(super) fn make_leader(&self, node: usize) {
        let is_old = self.build_of(node) == Build::Old;
        let via = self.members_of(Build::New).pop().filter(|_| is_old);
        wait_for(&format!("node {node} to lead"), TIMEOUT, || {
            let mut route = via.into_iter().chain([node]);
            route.try_for_each(|next| self.hand_over(next))
        });
    }

    fn hand_over(&self, node: usize) -> Option<()> {
        if self.sites.primary.find_leader()? == node {
            return Some(());
        }
        let body = json!({"to": self.sites.primary.name(node)});
        (self.operator().put("sys/step-down", &body).status == 204).then_some(())
    }

    /// How often `node` has logged `text`.
    pub(super) fn logged(&self, node: usize, text: &str) -> usize {
        self.sites.primary.log_text(node).matches(text).count()
    }
}
