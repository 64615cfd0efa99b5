//! Damage to one node's disk is detected, contained and repaired.

use std::{
    fs,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use bytes::Bytes;
use strongroom_raft::{
    ClusterVerification, DamageKind, KeyPrecondition, NextLeader, OpenError, ScrubOptions,
    SnapshotOptions, Stores, TransferError, VerifySpeed, VerifyStatus,
};

use crate::harness::{Cluster, Node, Stopped, check, put, read, soon};

const ROWS: usize = 40;

/// The log is purged at once, as in an old cluster, so that it is no second copy.
const PURGING: SnapshotOptions = SnapshotOptions {
    threshold: ROWS as u64,
    interval: Duration::from_millis(50),
    trailing_logs: 0,
    ..SnapshotOptions::DEFAULT
};

fn key(row: usize) -> String {
    format!("row-{row:03}")
}

/// Longer than what the row cache keeps of a write, so that a read goes to the files.
fn value(row: usize) -> String {
    format!("<value {row:03}>{}", "x".repeat(5000))
}

async fn write_rows(cluster: &mut Cluster) {
    cluster.repairs_at_start = true;
    // In one command, so that a snapshot has all of them or none.
    let mut rows = put(&key(0), &value(0));
    rows.ops
        .extend((1..ROWS).flat_map(|row| put(&key(row), &value(row)).ops));
    let index = cluster.write(rows).await.index;
    for _ in 0..ROWS {
        cluster.write(put("filler", "")).await;
    }
    if cluster.snapshots == PURGING {
        let is_purged = |node: &Node| node.raft.snapshot_stats().purged >= index;
        cluster
            .until("purged logs", |c| c.nodes.iter().all(is_purged))
            .await;
    }
}

async fn fill(cluster: &mut Cluster) {
    write_rows(cluster).await;
    // Also flushes every state.
    let verification = verify(&cluster.nodes[0]).await;
    assert!(verification.is_healthy(), "{verification:#?}");
}

async fn verify(node: &Node) -> ClusterVerification {
    let deadline = Instant::now() + Duration::from_secs(60);
    node.raft.verify(VerifySpeed::Full, deadline).await
}

/// In the order of Raft ids.
fn statuses(verification: &ClusterVerification) -> Vec<VerifyStatus> {
    verification.members.iter().map(|it| it.status).collect()
}

/// What [`statuses`] is when only `node` has `status`.
fn only(cluster: &Cluster, node: &Node, status: VerifyStatus) -> Vec<VerifyStatus> {
    let members = cluster.nodes[0].raft.status().members;
    let of = |id| {
        if id == node.identity.raft_id {
            status
        } else {
            VerifyStatus::Healthy
        }
    };
    members.iter().map(|member| of(member.raft_id)).collect()
}

fn live_dir(dir: &Path) -> PathBuf {
    let current = fs::read_to_string(dir.join("state/CURRENT")).unwrap();
    dir.join("state").join(current.trim())
}

fn files(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).unwrap();
    entries.map(|entry| entry.unwrap().path()).collect()
}

/// The table file or log segment in `dir` that holds `row`, and the offset of its value.
fn find(dir: &Path, row: usize) -> (PathBuf, u64) {
    let wanted = format!("<value {row:03}>");
    let found = files(dir).into_iter().find_map(|path| {
        let bytes = fs::read(&path).ok()?;
        let mut windows = bytes.windows(wanted.len());
        let at = windows.position(|window| window == wanted.as_bytes())?;
        Some((path, at as u64))
    });
    found.unwrap_or_else(|| panic!("row {row} is not in {}", dir.display()))
}

/// In place, so that every hard link sees it.
fn flip((path, at): &(PathBuf, u64)) {
    let file = fs::File::options()
        .read(true)
        .write(true)
        .open(path)
        .unwrap();
    let mut byte = [0];
    file.read_exact_at(&mut byte, *at).unwrap();
    file.write_all_at(&[byte[0] ^ 4], *at).unwrap();
    file.sync_all().unwrap();
}

fn flip_footer(dir: &Path) {
    let (path, _) = find(&live_dir(dir), 0);
    let length = fs::metadata(&path).unwrap().len();
    flip(&(path, length - 3));
}

/// Changes the state of a stopped node with valid checksums.
fn tamper(stopped: &Stopped, key: &str, stored: Option<&[u8]>) {
    let options = rocksdb::Options::default();
    let db =
        rocksdb::DB::open_cf(&options, live_dir(&stopped.dir), ["kv", "kv-b", "meta"]).unwrap();
    let family = db.cf_handle("kv").unwrap();
    match stored {
        Some(stored) => db.put_cf(family, key, stored).unwrap(),
        None => db.delete_cf(family, key).unwrap(),
    }
    db.flush_cf(family).unwrap();
}

/// Waits until the node at `position` has made so many repairs since it started, and checks all
/// data on all nodes.
async fn until_repaired(cluster: &Cluster, position: usize, repairs: u64) {
    let is_repaired = |c: &Cluster| {
        let raft = &c.nodes[position].raft;
        raft.integrity_stats().repairs >= repairs && raft.damage().is_none()
    };
    cluster.until("a repair", is_repaired).await;
    for node in &cluster.nodes {
        for row in 0..ROWS {
            assert!(read(node, &key(row)).await == Some(value(row)), "row {row}");
        }
    }
    let verification = verify(&cluster.nodes[position]).await;
    assert!(verification.is_healthy(), "{verification:#?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_flipped_bit_is_repaired_under_load_however_it_is_found() {
    let mut cluster = Cluster::with_snapshots(PURGING).await.grown().await;
    fill(&mut cluster).await;
    let leader = cluster.leader().await;
    let (follower, other) = ((leader + 1) % 3, (leader + 2) % 3);
    let writer = cluster.nodes[other].raft.clone();
    let load = tokio::spawn(async move {
        for count in 0..u64::MAX {
            let command = put(&format!("load-{}", count % 50), &count.to_string());
            if writer.propose_or_forward(command, soon()).await.is_err() {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        }
    });

    // By verification on demand.
    let node = &cluster.nodes[follower];
    flip(&find(&live_dir(&node.dir), 7));
    let found = verify(&cluster.nodes[leader]).await;
    assert_eq!(
        statuses(&found),
        only(&cluster, node, VerifyStatus::Damaged),
        "{found:#?}"
    );
    until_repaired(&cluster, follower, 1).await;

    // By a read on the leader, which then transfers leadership.
    let leader = cluster.leader().await;
    let node = &cluster.nodes[leader];
    let (term, repairs) = (node.raft.role().term, node.raft.integrity_stats().repairs);
    flip(&find(&live_dir(&node.dir), 7));
    node.raft.state().release(key(7).as_bytes());
    assert!(node.raft.state().get(key(7).as_bytes()).is_err());
    assert_eq!(node.raft.damage().unwrap().kind, DamageKind::State);
    until_repaired(&cluster, leader, repairs + 1).await;
    assert!(node.raft.role().term > term);

    // By the periodic scrub.
    let node = &cluster.nodes[other];
    let repairs = node.raft.integrity_stats().repairs;
    flip(&find(&live_dir(&node.dir), 30));
    node.raft.set_scrub_options(ScrubOptions {
        interval: Some(Duration::from_secs(1)),
        ..ScrubOptions::DEFAULT
    });
    until_repaired(&cluster, other, repairs + 1).await;
    load.abort();
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_snapshot_does_not_reach_a_new_member() {
    let mut cluster = Cluster::with_snapshots(PURGING).await.grown().await;
    fill(&mut cluster).await;
    let leader = cluster.leader().await;
    let kept = files(&cluster.nodes[leader].dir.join("snapshots")).remove(0);
    flip(&find(&kept, 7));
    cluster.join("d").await;
    until_repaired(&cluster, leader, 1).await;
    assert!(cluster.nodes[leader].raft.snapshot_stats().send_failures > 0);
    assert_eq!(cluster.nodes[3].raft.integrity_stats().damage_found, 0);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_state_that_does_not_open_is_repaired_and_its_node_still_votes() {
    let mut cluster = Cluster::with_snapshots(PURGING).await.grown().await;
    fill(&mut cluster).await;

    // The snapshot has a manifest of its own, so no other member is needed.
    let stopped = cluster.stop(0).await;
    let mut live = files(&live_dir(&stopped.dir)).into_iter();
    let manifest = live.find(|path| path.to_str().unwrap().contains("MANIFEST"));
    flip(&(manifest.unwrap(), 20));
    let position = cluster.restart(stopped).await;
    assert_eq!(cluster.nodes[position].raft.damage(), None);
    until_repaired(&cluster, position, 1).await;

    // The table file is the snapshot's too. The damaged node alone has the last entry, so it must
    // lead before the other can.
    let leader = cluster.leader().await;
    let behind = cluster.stop((leader + 1) % 3).await;
    cluster.write(put("last", "acknowledged")).await;
    let (damaged, away) = (cluster.stop(0).await, cluster.stop(0).await);
    flip_footer(&damaged.dir);
    let position = cluster.restart(damaged).await;
    let state = cluster.nodes[position].raft.state();
    assert!(state.is_withheld() && state.get(key(0).as_bytes()).is_err());
    cluster.restart(behind).await;
    let is_repaired = |c: &Cluster| c.nodes[position].raft.damage().is_none();
    cluster.until("a repair", is_repaired).await;
    assert_eq!(
        read(&cluster.nodes[position], "last").await.unwrap(),
        "acknowledged"
    );
    cluster.restart(away).await;
    until_repaired(&cluster, position, 1).await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_row_that_was_rolled_back_is_repaired_only_from_a_majority() {
    let mut cluster = Cluster::with_snapshots(PURGING).await.grown().await;
    fill(&mut cluster).await;
    let first = cluster.write(put("policy", "allow")).await.index;
    cluster.write(put("policy", "deny")).await;
    let rolled_back = [&first.to_be_bytes()[..], b"allow"].concat();

    // On a node that then leads.
    read(&cluster.nodes[0], "policy").await;
    let stopped = cluster.stop(0).await;
    tamper(&stopped, "policy", Some(&rolled_back));
    let position = cluster.restart(stopped).await;
    let node = &cluster.nodes[position];
    assert_eq!(read(node, "policy").await.unwrap(), "allow");
    let leader = &cluster.nodes[cluster.leader().await].raft;
    let to = NextLeader::Named(node.identity.name.clone());
    let transferred = leader.transfer_leader(to, soon()).await;
    assert!(
        matches!(transferred, Ok(()) | Err(TransferError::LeadsAlready(_))),
        "{transferred:?}"
    );
    let found = verify(&cluster.nodes[0]).await;
    assert_eq!(
        statuses(&found),
        only(&cluster, node, VerifyStatus::Diverged),
        "{found:#?}"
    );
    let served = node.raft.state().get(b"policy").ok().flatten();
    assert!(served.is_none_or(|(_, value)| value == "deny"));
    until_repaired(&cluster, position, 1).await;
    assert_eq!(read(node, "policy").await.unwrap(), "deny");
    assert_eq!(node.raft.integrity_stats().digest_mismatches, 1);
    let evidence = node.dir.join("state/diverged");
    cluster.until("the evidence", |_| evidence.exists()).await;

    // Three different states.
    for stored in [Some(&rolled_back[..]), None] {
        let stopped = cluster.stop(0).await;
        tamper(&stopped, "policy", stored);
        cluster.restart(stopped).await;
    }
    let found = verify(&cluster.nodes[0]).await;
    assert_eq!(statuses(&found), [VerifyStatus::Undecided; 3], "{found:#?}");
    for (node, want) in cluster
        .nodes
        .iter()
        .zip([Some("deny"), Some("allow"), None])
    {
        assert_eq!(read(node, "policy").await.as_deref(), want);
        assert!(node.raft.integrity_stats().digests_undecided && node.raft.damage().is_none());
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn damage_that_apply_or_a_compaction_meets_is_repaired() {
    let mut cluster = Cluster::with_snapshots(PURGING).await.grown().await;
    fill(&mut cluster).await;
    let stopped = cluster.stop(0).await;
    flip(&find(&live_dir(&stopped.dir), 20));
    let position = cluster.restart(stopped).await;
    let mut command = put("conditional", "written");
    command.ops.push(check("row-020", KeyPrecondition::Absent));
    assert!(!cluster.write(command).await.is_applied());
    until_repaired(&cluster, position, 1).await;
    assert_eq!(read(&cluster.nodes[position], "conditional").await, None);

    // Each checkpoint flushes a file that spans all rows, until they are merged.
    let node = &cluster.nodes[position];
    flip(&find(&live_dir(&node.dir), 20));
    for _ in 0..100 {
        let mut command = put("a", "");
        command.ops.extend(put("z", "").ops);
        cluster.write(command).await;
        drop(node.raft.state().checkpoint());
        if node.raft.integrity_stats().damage_found > 1 {
            break;
        }
    }
    cluster
        .until("damage", |_| node.raft.integrity_stats().damage_found > 1)
        .await;
    until_repaired(&cluster, position, 2).await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_single_node_keeps_its_last_copy() {
    let mut cluster = Cluster::new().await;
    fill(&mut cluster).await;

    // The log was never purged, so a start rebuilds the state from it.
    flip(&find(&live_dir(&cluster.nodes[0].dir), 7));
    assert_eq!(
        statuses(&verify(&cluster.nodes[0]).await),
        [VerifyStatus::Damaged]
    );
    let record = live_dir(&cluster.nodes[0].dir).join("DAMAGED");
    cluster.until("the record", |_| record.exists()).await;
    let stopped = cluster.stop(0).await;
    cluster.restart(stopped).await;
    until_repaired(&cluster, 0, 1).await;

    // A damaged log is purged behind a new snapshot.
    flip(&find(&cluster.nodes[0].dir.join("raft"), 7));
    let found = verify(&cluster.nodes[0]).await;
    assert!(
        found.members[0].detail.contains("log is damaged"),
        "{found:#?}"
    );
    until_repaired(&cluster, 0, 2).await;

    // Now there is no other copy.
    flip(&find(&live_dir(&cluster.nodes[0].dir), 7));
    assert_eq!(
        statuses(&verify(&cluster.nodes[0]).await),
        [VerifyStatus::Damaged]
    );
    let record = live_dir(&cluster.nodes[0].dir).join("DAMAGED");
    cluster.until("the record", |_| record.exists()).await;
    let stopped = cluster.stop(0).await;
    cluster.restart(stopped).await;
    let node = &cluster.nodes[0];
    assert_eq!(node.raft.damage().unwrap().kind, DamageKind::State);
    assert!(cluster.write(put("new", "value")).await.is_applied());
    assert!(read(node, &key(30)).await == Some(value(30)));
    assert!(node.raft.state().get(key(7).as_bytes()).is_err());
    let new = node.raft.state().get(b"new").unwrap();
    assert_eq!(new.unwrap().1, Bytes::from("value"));

    let stopped = cluster.stop(0).await;
    flip_footer(&stopped.dir);
    let refused = Stores::reopen_or_repair(&stopped.dir, &stopped.identity);
    assert!(
        matches!(refused, Err(OpenError::Damaged { .. })),
        "{refused:?}"
    );
    assert!(find(&live_dir(&stopped.dir), 30).0.exists());
}

/// The joiner needs the damaged entry, and no other voter can take over.
#[tokio::test(flavor = "multi_thread")]
async fn a_leader_replaces_a_damaged_log_by_a_snapshot() {
    let mut cluster = Cluster::new().await;
    fill(&mut cluster).await;
    // After a restart no entry is in memory.
    let stopped = cluster.stop(0).await;
    cluster.restart(stopped).await;
    cluster.leader().await;
    flip(&find(&cluster.nodes[0].dir.join("raft"), 7));
    cluster.join("b").await;
    until_repaired(&cluster, 0, 1).await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_catches_up_past_a_damaged_entry_of_the_leader() {
    for has_third in [true, false] {
        let mut cluster = Cluster::new().await.grown().await;
        let behind = cluster.stop(2).await;
        // More than one read of the log takes, so that the follower is past the probing when it
        // gets to the damage.
        for _ in 0..400 {
            cluster.write(put("filler", &"x".repeat(5000))).await;
        }
        write_rows(&mut cluster).await;
        // After a restart no entry is in memory.
        for stopped in [cluster.stop(0).await, cluster.stop(0).await] {
            cluster.restart(stopped).await;
        }
        cluster.write(put("filler", "")).await;
        let leader = cluster.leader().await;
        let damaged = cluster.nodes[leader].raft.clone();
        flip(&find(&cluster.nodes[leader].dir.join("raft"), 7));
        if !has_third {
            cluster.stop(1 - leader).await;
        }
        let position = cluster.restart(behind).await;
        let is_repaired = |_: &Cluster| damaged.integrity_stats().repairs > 0;
        cluster.until("a repair", is_repaired).await;
        assert!(cluster.write(put("new", "value")).await.is_applied());
        assert!(read(&cluster.nodes[position], &key(7)).await == Some(value(7)));
        cluster.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_node_keeps_a_complete_log() {
    let options = SnapshotOptions {
        trailing_logs: 100,
        ..PURGING
    };
    let mut cluster = Cluster::with_snapshots(options).await;
    fill(&mut cluster).await;
    let built = |c: &Cluster| c.nodes[0].raft.snapshot_stats().built;
    cluster.until("a snapshot", |c| built(c) > 0).await;
    flip(&find(&live_dir(&cluster.nodes[0].dir), 7));
    assert!(!verify(&cluster.nodes[0]).await.is_healthy());
    for _ in 0..150 {
        cluster.write(put("filler", "")).await;
    }
    cluster.until("another snapshot", |c| built(c) > 1).await;
    let record = live_dir(&cluster.nodes[0].dir).join("DAMAGED");
    cluster.until("the record", |_| record.exists()).await;
    let stopped = cluster.stop(0).await;
    cluster.restart(stopped).await;
    until_repaired(&cluster, 0, 1).await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transient_read_error_and_a_lost_snapshot_need_no_other_node() {
    let mut cluster = Cluster::with_snapshots(PURGING).await;
    fill(&mut cluster).await;
    let place = find(&live_dir(&cluster.nodes[0].dir), 7);
    flip(&place);
    assert!(!verify(&cluster.nodes[0]).await.is_healthy());
    flip(&place);
    until_repaired(&cluster, 0, 1).await;

    fs::remove_dir_all(cluster.nodes[0].dir.join("snapshots")).unwrap();
    cluster.join("b").await;
    until_repaired(&cluster, 0, 2).await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_member_counts_only_after_all_states_have_agreed() {
    let mut cluster = Cluster::with_snapshots(PURGING).await;
    cluster.join("b").await;
    fill(&mut cluster).await;
    cluster.join("c").await;
    cluster.until_three_voters().await;

    // Only the original of the new member's copy contradicts `b`.
    let stopped = cluster.stop(1).await;
    tamper(&stopped, "extra", Some(&[0; 9]));
    let position = cluster.restart(stopped).await;
    read(&cluster.nodes[position], "extra").await;
    let found = verify(&cluster.nodes[position]).await;
    assert_eq!(statuses(&found), [VerifyStatus::Undecided; 3], "{found:#?}");

    for (stored, want) in [
        (None, VerifyStatus::Healthy),
        (Some(&[0; 9][..]), VerifyStatus::Diverged),
    ] {
        let stopped = cluster.stop(position).await;
        tamper(&stopped, "extra", stored);
        cluster.restart(stopped).await;
        let node = &cluster.nodes[position];
        read(node, "extra").await;
        let found = verify(node).await;
        assert_eq!(statuses(&found), only(&cluster, node, want), "{found:#?}");
    }
    until_repaired(&cluster, position, 1).await;
    cluster.shutdown().await;
}
