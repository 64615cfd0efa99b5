//! Kills and restarts for tests that schedule their own faults. Random faults of all kinds are in
//! [`crate::suite`].

use std::{thread, time::Duration};

use rand::{RngExt, SeedableRng, rngs::StdRng};

use crate::cluster::Cluster;

/// A fault to inject into the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// SIGKILL of one node, and a restart.
    Kill(usize),
    /// SIGKILL of the leader, and a restart.
    KillLeader,
    /// SIGKILL of all nodes at once, and a restart of all.
    KillAll,
}

/// Injects faults.
pub struct Nemesis {
    random: StdRng,
}

impl Nemesis {
    /// The same seed gives the same pauses.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self {
            random: StdRng::seed_from_u64(seed),
        }
    }

    /// Injects `fault` and waits until every node serves again.
    pub fn inflict(&mut self, cluster: &mut Cluster, fault: Fault) {
        let nodes = match fault {
            Fault::Kill(node) => vec![node],
            Fault::KillLeader => vec![cluster.leader()],
            Fault::KillAll => (1..=cluster.len()).collect(),
        };
        println!("kill -9 of nodes {nodes:?}");
        for node in &nodes {
            cluster.kill9(*node);
        }
        self.rest(0..1500);
        for node in nodes {
            cluster.start_node(node);
        }
        cluster.wait_all();
    }

    /// Sleeps for a random number of milliseconds in `range`.
    pub fn rest(&mut self, range: std::ops::Range<u64>) {
        thread::sleep(Duration::from_millis(self.random.random_range(range)));
    }
}
