//! The faults of a run on two sites. Each ends with all nodes healthy, though the secondary may
//! lag.

use rand::{RngExt as _, rngs::StdRng};
use serde_json::json;

use super::{
    Sites, applied_index, as_root, call, get, leader,
    load::{FAST, Load},
    operation_token, poll, send, wait_healthy,
};
use crate::{Cluster, network::Partition};

/// Log entries that a node keeps. A switchover must take fewer, or it may need a full copy.
pub(super) const TRAILING_LOGS: u64 = 512;
/// What each node logs when a full copy has replaced its data.
const REPLACED: &str = "a restore has replaced the data";
/// Writes that must be acknowledged while a fault lasts.
const WRITES: u64 = 12;

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Fault {
    /// Kills the primary's leader
    KillPrimaryLeader,
    /// Kills a follower of the primary
    KillPrimaryFollower,
    /// Kills the secondary's leader
    KillSecondaryLeader,
    /// Kills a follower of the secondary
    KillSecondaryFollower,
    /// Drops all packets between the sites
    PartitionSites,
    /// Cuts the primary's leader off from its followers, but not from the secondary
    IsolatePrimaryLeader,
    /// Cuts the secondary's leader off from its followers, but not from the primary
    IsolateSecondaryLeader,
    /// Rotates the primary's barrier key
    BarrierKey,
    /// Rolls out a new HSM key on the primary
    PrimarySealKey,
    /// Rolls out a new HSM key on the secondary, and rotates its root key
    SecondarySealKey,
    /// Leaves the primary's leader without the log that the secondary needs
    PurgeLog,
}

impl Fault {
    pub(super) fn inflict(self, sites: &mut Sites, load: &Load, random: &mut StdRng) {
        match self {
            Self::KillPrimaryLeader => kill(&mut sites.primary, 0, load),
            Self::KillPrimaryFollower => kill(&mut sites.primary, random.random_range(1..3), load),
            Self::KillSecondaryLeader => kill(&mut sites.secondary, 0, load),
            Self::KillSecondaryFollower => {
                kill(&mut sites.secondary, random.random_range(1..3), load);
            }
            Self::PartitionSites => {
                partition(sites);
                load.wait_for_writes(WRITES * random.random_range(1..5_u64));
                heal(&sites.primary);
            }
            Self::IsolatePrimaryLeader => isolate_leader(&sites.primary, load),
            Self::IsolateSecondaryLeader => isolate_leader(&sites.secondary, load),
            Self::BarrierKey => {
                as_root(&sites.primary, "sys/rotate", &json!({}));
            }
            Self::PrimarySealKey => {
                let token = sites.primary.root_token().unwrap().to_owned();
                rotate_seal_key(&mut sites.primary, &token, random.random());
            }
            Self::SecondarySealKey => {
                let token = operation_token(&sites.secondary);
                let path = "sys/rotate/root";
                send(&sites.secondary, Some(&token), path, &json!({}));
                rotate_seal_key(&mut sites.secondary, &token, random.random());
            }
            Self::PurgeLog => {
                // An election at the wrong moment can let the secondary continue from another
                // node's log.
                let forced = (0..3).any(|_| purge_log(sites, load));
                assert!(forced, "a purged log did not cause a full copy");
            }
        }
        wait_healthy(&sites.primary);
        wait_healthy(&sites.secondary);
    }
}

/// Grows with each full copy that `cluster` receives.
pub(super) fn full_copies(cluster: &Cluster) -> usize {
    let count = |node| cluster.log_text(node).matches(REPLACED).count();
    (1..=cluster.len()).map(count).sum()
}

/// Cuts the sites off from each other. Clients still reach both.
pub(super) fn partition(sites: &Sites) {
    let (primary, network) = (&sites.primary, sites.primary.network());
    let nodes = (1..=primary.len()).map(|node| primary.in_network(node));
    let nodes: Vec<_> = nodes.collect();
    network.cut(&Partition::split("the sites", &nodes, network.nodes()));
}

/// Ends the partition, once it has had an effect.
pub(super) fn heal(cluster: &Cluster) {
    poll("a dropped packet", || match cluster.network().dropped() {
        0 => Err("none".to_owned()),
        _ => Ok(()),
    });
    cluster.wait_health_rule_tested();
    cluster.network().heal();
}

/// The node that is `distance` places after the leader.
pub(super) fn after_leader(cluster: &Cluster, distance: usize) -> usize {
    (poll("a leader", || leader(cluster)) - 1 + distance) % cluster.len() + 1
}

fn kill(cluster: &mut Cluster, distance: usize, load: &Load) {
    let node = after_leader(cluster, distance);
    cluster.kill9(node);
    load.wait_for_writes(WRITES);
    cluster.spawn(node);
}

fn isolate_leader(cluster: &Cluster, load: &Load) {
    let isolated = after_leader(cluster, 0);
    let others = || (1..=cluster.len()).filter(move |node| *node != isolated);
    let both_ways = |other| {
        let (one, other) = (cluster.in_network(isolated), cluster.in_network(other));
        [(one, other), (other, one)]
    };
    cluster.network().cut(&Partition {
        name: "the leader".to_owned(),
        cut: others().flat_map(both_ways).collect(),
    });
    poll("another leader", || {
        let found = others().find(|node| leads(cluster, *node));
        found.ok_or_else(|| "none".to_owned())
    });
    load.wait_for_writes(WRITES);
    heal(cluster);
}

fn leads(cluster: &Cluster, node: usize) -> bool {
    get(cluster, node, None, "sys/leader").is_ok_and(|status| status["is_self"] == true)
}

/// Returns when the new key is active, so that the next fault meets the rewrap.
fn rotate_seal_key(cluster: &mut Cluster, token: &str, id: u32) {
    let label = format!("seal-{id:08x}");
    cluster.golden().make_key(&label, &format!("{id:08x}"));
    // The leader goes last, which saves elections.
    let last = after_leader(cluster, 0);
    for node in (1..=cluster.len())
        .filter(|node| *node != last)
        .chain([last])
    {
        cluster.configure(node, |config| config.key_label.clone_from(&label));
        // This also gives the node the new key.
        cluster.kill9(node);
        cluster.spawn(node);
        wait_healthy(cluster);
    }
    poll("the new seal key to take over", || {
        let path = "sys/sealwrap/rewrap";
        let status = get(cluster, leader(cluster)?, Some(token), path)?;
        let mut keys = status["data"]["seal_keys"].as_array().into_iter().flatten();
        let is_active = keys.any(|key| key["label"] == label && key["state"] == "active");
        is_active.then_some(()).ok_or_else(|| status.to_string())
    });
}

/// Nodes hold their log for a secondary, so this makes a node the leader that has just joined by a
/// later Raft snapshot. Returns whether the secondary then received a full copy.
fn purge_log(sites: &mut Sites, load: &Load) -> bool {
    load.set_pause(FAST);
    sites.wait_caught_up();
    let copies = full_copies(&sites.secondary);
    partition(sites);
    let primary = &mut sites.primary;
    wait_for_snapshots_after(primary, applied_index(primary).max(TRAILING_LOGS) + WRITES);
    let node = after_leader(primary, 1);
    primary.kill9(node);
    primary.wipe(node);
    primary.spawn(node);
    wait_healthy(primary);
    poll("the new node to lead", || {
        if leads(primary, node) {
            return Ok(());
        }
        let (token, body) = (primary.root_token(), json!({ "to": primary.name(node) }));
        let path = "sys/step-down";
        let response = call(primary, leader(primary)?, token, "PUT", path, Some(&body))?;
        Err(response.text())
    });
    heal(primary);
    sites.wait_caught_up();
    wait_healthy(&sites.secondary);
    full_copies(&sites.secondary) > copies
}

fn wait_for_snapshots_after(primary: &Cluster, index: u64) {
    for node in 1..=primary.len() {
        poll("a Raft snapshot", || {
            let path = "sys/metrics?format=prometheus";
            let metrics = call(primary, node, primary.root_token(), "GET", path, None)?.text();
            let mut lines = metrics.lines();
            let line = lines.find(|line| line.starts_with("strongroom_snapshot_index"));
            let latest = line.and_then(|line| line.rsplit(' ').next()?.parse::<u64>().ok());
            let is_later = latest > Some(index);
            is_later.then_some(()).ok_or_else(|| format!("{line:?}"))
        });
    }
}
