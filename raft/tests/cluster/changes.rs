//! The change stream: replayed over a checkpoint it gives the state, on every node.

use std::{collections::BTreeMap, time::Duration};

use strongroom_raft::{
    AppliedChange, ChangesError, Checkpoint, KeyEffect, KeyPrecondition, Op, Raft, SnapshotOptions,
};

use crate::harness::{Cluster, check, put, soon};

type Rows = BTreeMap<Vec<u8>, (u64, Vec<u8>)>;

fn rows(checkpoint: &Checkpoint) -> Rows {
    let rows = checkpoint.rows().unwrap().map(Result::unwrap);
    rows.map(|(key, index, value)| (key.into_vec(), (index, value)))
        .collect()
}

/// The changes in `(after, last]`, read in pieces of `max_bytes`.
async fn stream(raft: &Raft, mut after: u64, last: u64, max_bytes: usize) -> Vec<AppliedChange> {
    raft.wait_applied(last, soon()).await.unwrap();
    let mut all = Vec::new();
    while after < last {
        let found = raft.changes(after, max_bytes).await.unwrap();
        assert!(found.through > after);
        assert_eq!(found.timeline, raft.state().timeline());
        after = found.through;
        all.extend(found.changes);
    }
    all
}

/// Puts and deletions, many of which fail a check, repeat a request or are superseded. Returns the
/// index of a final put.
async fn write_randomly(cluster: &Cluster, seed: &mut u64) -> u64 {
    let mut below = |limit: u8| {
        *seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        seed.to_be_bytes()[0] % limit
    };
    for number in 0..60 {
        let mut command = put(&format!("k{}", below(12)), &format!("v{number}"));
        if below(2) == 0 {
            let key = format!("k{}", below(12)).into();
            command.ops.push(Op::Delete { key });
        }
        if below(2) == 0 {
            let key = format!("k{}", below(12));
            command.ops.push(check(&key, KeyPrecondition::Absent));
        }
        command.request_id = [below(2) * below(30); 16];
        command.restores = u64::from(below(10) == 0);
        cluster.write(command).await;
    }
    cluster.write(put("last", "")).await.index
}

#[tokio::test(flavor = "multi_thread")]
async fn the_stream_over_a_checkpoint_is_the_state_on_every_node() {
    let (mut cluster, mut seed) = (Cluster::of_three().await, 42);
    write_randomly(&cluster, &mut seed).await;
    let base = cluster.nodes[0].raft.state().checkpoint().unwrap();
    assert_eq!(base.timeline(), cluster.nodes[0].raft.state().timeline());
    let (after, mut replayed) = (base.index(), rows(&base));
    drop(base);
    write_randomly(&cluster, &mut seed).await;
    let leader = cluster.leader().await;
    let stopped = cluster.stop(leader).await;
    write_randomly(&cluster, &mut seed).await;
    cluster.restart(stopped).await;
    let last = write_randomly(&cluster, &mut seed).await;

    let changes = stream(&cluster.nodes[0].raft, after, last, usize::MAX).await;
    assert!((20..170).contains(&changes.len()), "{}", changes.len());
    for change in &changes {
        for effect in &change.effects {
            match effect {
                KeyEffect::Put { key, value } => {
                    replayed.insert(key.to_vec(), (change.index, value.to_vec()))
                }
                KeyEffect::Delete { key } => replayed.remove(&key[..]),
            };
        }
    }
    for (node, max_bytes) in cluster.nodes.iter().zip([0, 500, 1 << 20]) {
        assert_eq!(stream(&node.raft, after, last, max_bytes).await, changes);
        assert_eq!(rows(&node.raft.state().checkpoint().unwrap()), replayed);
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_carry_a_time_only_while_there_is_a_clock() {
    let cluster = Cluster::of_three().await;
    let at = cluster.leader().await;
    let (leader, follower) = (&cluster.nodes[at].raft, &cluster.nodes[(at + 1) % 3].raft);
    let time_of = async |proposer: &Raft| {
        let applied = proposer.propose_or_forward(put("k", "v"), soon()).await;
        let index = applied.unwrap().index;
        stream(leader, index - 1, index, 0).await[0].time_ms
    };
    assert_eq!((time_of(leader).await, time_of(follower).await), (0, 0));
    leader.set_command_clock(Some(|| 7));
    assert_eq!((time_of(leader).await, time_of(follower).await), (7, 7));
    follower.set_command_clock(Some(|| 8));
    assert_eq!(time_of(follower).await, 8);
    leader.set_command_clock(None);
    assert_eq!(time_of(leader).await, 0);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hold_keeps_the_log_until_it_is_released() {
    let cluster = Cluster::with_snapshots(SnapshotOptions {
        threshold: 20,
        interval: Duration::from_millis(40),
        trailing_logs: 5,
        ..SnapshotOptions::default()
    })
    .await;
    let raft = &cluster.nodes[0].raft;
    let after = cluster.write(put("first", "")).await.index;
    raft.hold_changes(Some(after));
    let last = write_randomly(&cluster, &mut 1).await;
    let purged = || raft.snapshot_stats().purged;
    cluster.until("a purge", |_| purged() >= after).await;
    assert_eq!(purged(), after);
    let changes = stream(raft, after, last, 1000).await;
    assert_eq!(changes.last().unwrap().index, last);
    raft.hold_all_changes();
    let last = write_randomly(&cluster, &mut 2).await;
    let changes = stream(raft, after, last, 1000).await;
    assert_eq!((purged(), changes.last().unwrap().index), (after, last));
    raft.hold_changes(None);
    cluster.until("the release", |_| purged() > after).await;
    let gone = raft.changes(after, 1000).await;
    assert_eq!(gone, Err(ChangesError::Unavailable));
    cluster.shutdown().await;
}
