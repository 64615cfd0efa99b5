//! Continuous backup of three nodes to a shared folder.

use std::{fs, time::Duration};

use serde_json::{Value, json};
use strongroom_jepsen_tests::{Cluster, cluster, machine::wait_for};

use crate::BINARY;

const PATIENCE: Duration = Duration::from_secs(90);

/// The status, once the backup has everything that `node` has applied so far, and retention has
/// counted the chains.
fn backed_up(cluster: &Cluster, node: usize) -> Value {
    let client = cluster.client(node);
    cluster::write(&client, "kv/a", "a value");
    let leader = client.get("sys/leader").expect(200).json();
    let index = leader["raft_applied_index"].as_u64().unwrap();
    wait_for("the backup to catch up", PATIENCE, || {
        // The entry at `index` may be the status itself, which causes no file.
        cluster::write(&client, "kv/b", "another value");
        let status = client
            .get("sys/storage/raft/backup/status")
            .expect(200)
            .json()["data"]
            .clone();
        let is_counted = status["chains"].as_u64() > Some(0);
        (is_counted && status["last_index"].as_u64() >= Some(index)).then_some(status)
    })
}

#[test]
#[ignore = "needs SoftHSM"]
fn the_next_leader_continues_the_chain() {
    let mut cluster = Cluster::initialized(3, BINARY);
    cluster.mount_kv("kv", false);
    let dir = cluster.dir().join("continuous");
    fs::create_dir(&dir).unwrap();
    let first = cluster.leader();
    let config = json!({ "storage_type": "local", "interval": "1s", "path_prefix": dir });
    let written = cluster
        .client(first)
        .put("sys/storage/raft/backup/config", &config);
    assert_eq!(written.status, 204);
    let before = backed_up(&cluster, first);
    // An election may have replaced `first`.
    let writer = (1..=3)
        .find(|node| before["node"] == cluster.name(*node))
        .unwrap();

    cluster::write(&cluster.client(writer), "kv/last", "just before the crash");
    cluster.kill9(writer);
    let next = wait_for("a new leader", PATIENCE, || {
        cluster.find_leader().filter(|leader| *leader != writer)
    });
    let after = backed_up(&cluster, next);
    assert_ne!(after["node"], before["node"]);
    for field in ["chain", "timeline", "base_index"] {
        assert_eq!(after[field], before[field], "{field}");
    }
    assert_eq!(after["chains"], 1);
    assert_eq!(after["last_error"], "");
    cluster.assert_no_panics();
}
