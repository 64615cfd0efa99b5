//! An autoscaling group: executes a schedule on one site.
//!
//! Invariants
//! - It sends the cluster no command. It reads the membership only for the verdict, and to time a
//!   late rollback.
//! - A node is stopped only while three others pass their health check, at the load balancer too.
//! - A node's disk is deleted when it has exited. The next node gets a new name, and the *slot* (a
//!   node number of the [`Cluster`], with its address) that has been free for the longest time.

use std::{
    collections::{BTreeMap, VecDeque},
    thread,
    time::{Duration, Instant},
};

use serde_json::Value;

use super::{
    Checked,
    load::Load,
    schedule::{Instance, MAX_NODES, MIN_NODES, Step},
};
use crate::{Cluster, dr, haproxy::Haproxy};

const HEALTH: &str = "sys/health?standbyok=true&drsecondarycode=200";
/// Each poll costs a TLS handshake.
const POLL_INTERVAL: Duration = Duration::from_millis(150);

pub(super) fn version_setting(version: u32) -> String {
    format!("autopilot_upgrade_version = \"1.{version}.0\"")
}

fn node_id(instance: Instance) -> String {
    format!("node-{instance}")
}

pub(super) struct Group<'a> {
    cluster: &'a mut Cluster,
    balancer: Option<&'a Haproxy>,
    load: &'a Load,
    /// May read the membership.
    token: String,
    /// The slots of the instances that have had no signal.
    running: BTreeMap<Instance, usize>,
    stopping: Vec<usize>,
    free: VecDeque<usize>,
}

impl<'a> Group<'a> {
    /// The first three of the cluster's nine nodes must be running.
    pub(super) fn new(
        cluster: &'a mut Cluster,
        balancer: Option<&'a Haproxy>,
        load: &'a Load,
        token: String,
    ) -> Self {
        Self {
            cluster,
            balancer,
            load,
            token,
            running: (1..=MIN_NODES).map(|slot| (slot, slot)).collect(),
            stopping: Vec::new(),
            free: (MIN_NODES + 1..=MAX_NODES).collect(),
        }
    }

    /// Executes `steps`, and waits until autopilot reports a healthy cluster.
    pub(super) fn run(&mut self, steps: &[Step], say: impl Fn(&str)) -> Checked {
        for step in steps {
            say(&format!("{step:?}"));
            self.execute(step)?;
        }
        self.execute(&Step::AwaitExits)?;
        let requests = self.load.tally().requests + 10;
        self.wait("requests after the last exit", |group| {
            require(group.load.tally().requests >= requests, "too few")
        })?;
        let running: Vec<_> = self.running.keys().copied().collect();
        self.wait_for_votes(&running)?;
        self.wait("autopilot to report a healthy cluster", |group| {
            let state = group.read("sys/storage/raft/autopilot/state")?;
            require(state["healthy"] == true, &state)
        })?;
        say("healthy");
        Ok(())
    }

    fn execute(&mut self, step: &Step) -> Checked {
        match step {
            Step::Start {
                instances,
                version,
                via_balancer,
            } => self.start(instances, *version, *via_balancer),
            Step::Stop { instances, gap } => self.stop(instances, *gap),
            Step::Pause(duration) => {
                thread::sleep(*duration);
                Ok(())
            }
            Step::AwaitVotes(instances) => self.wait_for_votes(instances),
            Step::AwaitExits => self.wait("the stopped nodes to exit", |group| {
                require(group.stopping.is_empty(), format!("{:?}", group.stopping))
            }),
        }
    }

    fn start(&mut self, instances: &[Instance], version: u32, via_balancer: bool) -> Checked {
        let retry_join: Vec<_> = match self.balancer.filter(|_| via_balancer) {
            Some(balancer) => vec![balancer.url()],
            None => (1..=MAX_NODES).map(|it| self.cluster.url(it)).collect(),
        };
        for instance in instances {
            let slot = self.wait("a free slot", |group| {
                group.free.pop_front().ok_or_else(|| "none".to_owned())
            })?;
            self.cluster.configure(slot, |config| {
                config.name = node_id(*instance);
                config.storage_extra = version_setting(version);
                config.retry_join.clone_from(&retry_join);
            });
            self.cluster.spawn(slot);
            self.running.insert(*instance, slot);
        }
        instances.iter().try_for_each(|instance| {
            let what = format!("{} to pass its health check", node_id(*instance));
            self.wait(&what, |group| group.check_health(group.running[instance]))
        })
    }

    fn stop(&mut self, instances: &[Instance], gap: Duration) -> Checked {
        self.wait("three other nodes to pass their health check", |group| {
            let healthy = group.running.iter().filter(|(instance, slot)| {
                !instances.contains(instance) && group.check_health(**slot).is_ok()
            });
            let count = healthy.take(MIN_NODES).count();
            require(count == MIN_NODES, format!("{count} do"))
        })?;
        for instance in instances {
            let slot = self.running.remove(instance).expect("a running instance");
            self.cluster.request_stop(slot);
            self.stopping.push(slot);
            thread::sleep(gap);
        }
        Ok(())
    }

    /// Waits until at least three of `instances` vote, and no other node. Fewer may be listed in
    /// the middle of a membership change.
    fn wait_for_votes(&mut self, instances: &[Instance]) -> Checked {
        let names: Vec<_> = instances.iter().copied().map(node_id).collect();
        self.wait(
            &format!("three or more voters, all among {names:?}"),
            |group| {
                let voters = group.voters()?;
                let have_moved = voters.iter().all(|voter| names.contains(voter));
                require(
                    have_moved && voters.len() >= MIN_NODES,
                    format!("{voters:?} vote"),
                )
            },
        )
    }

    fn voters(&self) -> Checked<Vec<String>> {
        let data = self.read("sys/storage/raft/configuration")?;
        let servers = data["config"]["servers"].as_array().into_iter().flatten();
        let voters = servers.filter(|server| server["voter"] == true);
        let names = voters.filter_map(|server| server["node_id"].as_str());
        Ok(names.map(str::to_owned).collect())
    }

    fn read(&self, path: &str) -> Checked<Value> {
        let slot = *self.running.values().next().expect("a running instance");
        Ok(dr::get(self.cluster, slot, Some(&self.token), path)?["data"].take())
    }

    fn check_health(&self, slot: usize) -> Checked {
        let is_routed = self.balancer.is_none_or(|it| it.routes_to(slot));
        require(is_routed, format!("slot {slot} is down at the balancer"))?;
        dr::get(self.cluster, slot, None, HEALTH).map(drop)
    }

    /// Polls until `probe` succeeds. A timeout is a violation, because the cluster would need an
    /// operator.
    fn wait<T>(&mut self, what: &str, probe: impl Fn(&mut Self) -> Checked<T>) -> Checked<T> {
        let deadline = Instant::now() + dr::TIMEOUT;
        loop {
            self.load.check()?;
            self.delete_exited()?;
            match probe(self) {
                Ok(found) => return Ok(found),
                Err(_) if Instant::now() < deadline => thread::sleep(POLL_INTERVAL),
                Err(why) => return Err(format!("gave up waiting for {what}: {why}")),
            }
        }
    }

    fn delete_exited(&mut self) -> Checked {
        for slot in 1..=MAX_NODES {
            if self.free.contains(&slot) || self.cluster.runs(slot) {
                continue;
            }
            let status = self.cluster.wait_ended(slot);
            if !status.success() || !self.stopping.contains(&slot) {
                return Err(format!("the node in slot {slot} has exited: {status}"));
            }
            self.cluster.wipe(slot);
            self.stopping.retain(|it| *it != slot);
            self.free.push_back(slot);
        }
        Ok(())
    }
}

fn require(condition: bool, otherwise: impl ToString) -> Checked {
    condition.then_some(()).ok_or_else(|| otherwise.to_string())
}
