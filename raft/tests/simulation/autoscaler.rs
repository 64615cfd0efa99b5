//! An autoscaler that starts and stops 3 to 9 nodes in batches, and deletes their disks, while a
//! node crashes or the leader is cut off.

use std::time::Duration;

use futures_util::future::{join, join_all};
use strongroom_raft::{
    NextLeader,
    simulated::{self, choose, delay},
};
use tokio::time::timeout;

use crate::{
    clients::{Clients, catch_up},
    cluster::{Cluster, Node, in_ms},
    faults::partition,
};

const ROUNDS: usize = 3;

pub(crate) async fn run(cluster: Cluster) {
    cluster.form(if choose(0..4) == 0 { 5 } else { 3 }).await;
    let clients = Clients::start(&cluster);
    let mut crashed = Vec::new();
    for _ in 0..ROUNDS {
        let version = ["0.0.9", "0.1.0", "0.2.0"][choose(0..3) as usize];
        for _ in 0..choose(1..10 - running(&cluster).len() as u64) {
            let name = format!("n{}@{version}", cluster.nodes().len());
            while !cluster.join(&name).await {
                delay(50..100).await;
            }
        }
        wait_until_all_serve(&cluster).await;
        // Sometimes around the end of the stabilization time, when autopilot moves the votes.
        delay(if choose(0..4) == 0 {
            9500..11_000
        } else {
            0..300
        })
        .await;

        let batch = choose_batch(running(&cluster));
        let max_gap = [1, 100, 2000][choose(0..3) as usize];
        let stops = batch.iter().map(async |node| {
            delay(0..max_gap).await;
            node.unless_killed(stop(node)).await;
            node.crash();
        });
        let (_, lost) = join(join_all(stops), disturb(&cluster, &batch)).await;
        crashed.extend(lost);

        wait_until_all_serve(&cluster).await;
        let recovers = async {
            while !tolerates_a_failure(&cluster) {
                remove_second_crashed_voter(&cluster, &crashed).await;
                delay(100..200).await;
            }
        };
        timeout(Duration::from_secs(30), recovers)
            .await
            .expect("the cluster tolerates no failure");
    }
    clients.check(&cluster).await;
    cluster.shutdown().await;
}

fn running(cluster: &Cluster) -> Vec<Node> {
    cluster.nodes().into_iter().filter(Node::is_up).collect()
}

fn tolerates_a_failure(cluster: &Cluster) -> bool {
    let members = cluster
        .leader()
        .into_iter()
        .flat_map(|leader| leader.raft.status().members);
    let voters: Vec<_> = members
        .filter(|member| member.voter)
        .map(|member| member.raft_id)
        .collect();
    let running_voters = running(cluster)
        .into_iter()
        .filter(|node| voters.contains(&node.identity.raft_id));
    running_voters.count() > voters.len() / 2 + 1
}

/// Autopilot never shrinks an odd number of voters. If two of five have crashed and do not return,
/// an operator must remove one. A node that has stopped gracefully must lose its vote without that.
async fn remove_second_crashed_voter(cluster: &Cluster, crashed: &[u64]) {
    let Some(leader) = cluster.leader() else {
        return;
    };
    let members = leader.raft.status().members;
    let mut lost = members
        .iter()
        .filter(|member| member.voter && crashed.contains(&member.raft_id));
    if let Some(member) = lost.nth(1) {
        let removal = leader.raft.remove_node(&member.info.name).await;
        tracing::info!(node = member.raft_id, ?removal);
    }
}

async fn wait_until_all_serve(cluster: &Cluster) {
    for node in running(cluster) {
        let serves = async { while catch_up(&node.raft).await.is_none() {} };
        let served = timeout(Duration::from_secs(15), serves).await;
        assert!(
            served.is_ok(),
            "the quorum is lost: {:?}",
            node.raft.status()
        );
    }
}

/// The oldest nodes, the newest as in a rollback, or any; at least three remain.
fn choose_batch(mut nodes: Vec<Node>) -> Vec<Node> {
    match choose(0..3) {
        0 => {}
        1 => nodes.reverse(),
        _ => nodes.sort_by_cached_key(|_| choose(0..1000)),
    }
    let most = nodes.len() as u64 - 3;
    nodes.truncate(choose(1..most * 2).min(most) as usize);
    nodes
}

/// The server's steps after SIGTERM, with a short shutdown delay or none.
async fn stop(node: &Node) {
    tracing::info!(node = node.identity.raft_id, "stop");
    for (timeout_ms, pause) in [(15_000, 0..500), (5000, 0..1)] {
        let vote = node.raft.transfer_vote(in_ms(timeout_ms)).await;
        let leadership = node
            .raft
            .transfer_leader(NextLeader::Anybody, in_ms(3000))
            .await;
        tracing::info!(node = node.identity.raft_id, ?vote, ?leadership);
        delay(pause).await;
    }
}

/// At most one fault, at about the time of the first vote transfer. Returns the Raft ID of a node
/// that has crashed and will not return.
async fn disturb(cluster: &Cluster, batch: &[Node]) -> Option<u64> {
    delay(0..80).await;
    let mut nodes = running(cluster);
    let any = nodes.swap_remove(choose(0..nodes.len() as u64) as usize);
    let node = cluster.leader().filter(|_| choose(0..3) > 0).unwrap_or(any);
    let is_target = |other: &Node| other.identity == node.identity;
    match choose(0..4) {
        0 => {}
        1 => {
            tracing::info!(node = node.identity.raft_id, "isolate");
            partition(cluster, is_target);
            delay(500..4000).await;
            simulated::heal();
        }
        _ => {
            tracing::info!(node = node.identity.raft_id, "crash");
            node.crash();
            if batch.iter().any(is_target) {
                return Some(node.identity.raft_id);
            }
            delay(0..3000).await;
            cluster.restart(&node).await;
        }
    }
    None
}
