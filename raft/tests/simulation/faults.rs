//! What goes wrong in a schedule. Faults add up until they are repaired, so a majority can be
//! affected.

use strongroom_raft::{
    NextLeader,
    simulated::{self, choose, cut, delay},
};

use crate::cluster::{Cluster, HEALTHY, Node, in_ms};

#[derive(Clone, Copy, Debug)]
enum Fault {
    Crash,
    QuickRestart,
    Vanish,
    CrashAll,
    Stop,
    Isolate,
    Split,
    CutOneWay,
    Reset,
    SlowNetwork,
    SlowDisk,
    HangingDisk,
    Transfer,
    Replace,
}

const ALL: [Fault; 14] = [
    Fault::Crash,
    Fault::QuickRestart,
    Fault::Vanish,
    Fault::CrashAll,
    Fault::Stop,
    Fault::Isolate,
    Fault::Split,
    Fault::CutOneWay,
    Fault::Reset,
    Fault::SlowNetwork,
    Fault::SlowDisk,
    Fault::HangingDisk,
    Fault::Transfer,
    Fault::Replace,
];

/// Injects one fault, more often than not at the leader.
pub(crate) async fn inject(cluster: &Cluster) {
    let fault = ALL[choose(0..ALL.len() as u64) as usize];
    let leader = cluster.leader().filter(|_| choose(0..2) == 0);
    let node = leader.unwrap_or_else(|| cluster.any());
    let id = node.identity.raft_id;
    tracing::info!(?fault, node = id, "inject");
    match fault {
        Fault::Crash => node.crash(),
        Fault::QuickRestart => {
            // So that the crash is likely to lose writes.
            node.process.sync_ms.send_replace(None);
            delay(0..300).await;
            node.crash();
            cluster.restart(&node).await;
        }
        Fault::Vanish => {
            partition(cluster, |other| other.identity.raft_id == id);
            node.crash();
        }
        Fault::CrashAll => cluster.nodes().iter().for_each(Node::crash),
        Fault::Stop => {
            node.raft.prepare_to_stop();
            transfer(&node).await;
            node.crash();
        }
        Fault::Isolate => {
            partition(cluster, |other| other.identity.raft_id == id);
            // Mostly long enough for the others to elect a leader.
            delay(1000..3000).await;
        }
        Fault::Split => partition(cluster, |_| choose(0..2) == 0),
        Fault::CutOneWay => cut(node.process.address, cluster.any().process.address),
        Fault::Reset => simulated::reset_connections(),
        Fault::SlowNetwork => simulated::set_latency(0..choose(10..150)),
        Fault::SlowDisk => {
            node.process.sync_ms.send_replace(Some(choose(50..600)));
        }
        Fault::HangingDisk => {
            node.process.sync_ms.send_replace(None);
        }
        Fault::Transfer => transfer(&node).await,
        Fault::Replace => {
            cluster.join(&node.identity.name).await;
        }
    }
}

async fn transfer(node: &Node) {
    let result = node
        .unless_killed(node.raft.transfer_leader(NextLeader::Best, in_ms(1000)))
        .await;
    tracing::info!(?result, "transfer");
}

pub(crate) fn partition(cluster: &Cluster, side: impl Fn(&Node) -> bool) {
    let (left, right): (Vec<_>, Vec<_>) = cluster.nodes().into_iter().partition(side);
    for one in &left {
        for other in &right {
            cut(one.process.address, other.process.address);
            cut(other.process.address, one.process.address);
        }
    }
}

/// Ends all faults.
pub(crate) async fn repair(cluster: &Cluster) {
    tracing::info!("repair");
    simulated::heal();
    simulated::set_latency(0..3);
    for node in cluster.nodes() {
        node.process.sync_ms.send_replace(HEALTHY);
        if !node.is_up() {
            cluster.restart(&node).await;
        }
    }
}
