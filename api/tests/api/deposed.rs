//! A deposed leader that does not know it yet never responds from its stale state. Leadership is
//! confirmed only where necessary.

use std::sync::atomic::Ordering;

use crate::support::{Cluster, request};

const MOUNT: &str = r#"{"type":"kv"}"#;

#[tokio::test]
async fn what_commits_nothing_is_decided_by_the_real_leader() {
    for (method, path, body, code) in [
        ("PUT", "new/a", r#"{"a":1}"#, 204),
        ("PUT", "new/a", "{}", 400),
        ("PUT", "nowhere/a", r#"{"a":1}"#, 404),
        ("DELETE", "sys/mounts/new", "", 204),
        ("POST", "sys/mounts/new", MOUNT, 400),
        ("POST", "sys/mounts/new/tune", r#"{"description":"d"}"#, 204),
        ("GET", "sys/ha-status", "", 200),
    ] {
        // The old leader may know the token, or not yet.
        for lacks in ["nothing", "sys/token/"] {
            let (cluster, nodes, token) = Cluster::start(2).await;
            cluster.depose(1, lacks.as_bytes());
            let enable = request("POST", "sys/mounts/new", &token, MOUNT);
            assert_eq!(nodes[1].send(enable).await.code(), 204);
            let response = nodes[0].call(method, path, &token, body).await;
            let what = format!("{method} {path} {lacks}: {response:?}");
            assert_eq!(response.code(), code, "{what}");
            let mount = nodes[1].call("GET", "sys/mounts/new", &token, "");
            let there = if method == "DELETE" { 400 } else { 200 };
            assert_eq!(mount.await.code(), there, "{what}");
        }
    }
}

#[tokio::test]
async fn a_restore_is_not_refused_for_a_token_that_came_later() {
    let (cluster, nodes, token) = Cluster::start(2).await;
    cluster.depose(1, b"sys/token/");
    let restore = request("POST", "sys/storage/raft/snapshot", &token, "a snapshot");
    assert_ne!(nodes[0].send(restore).await.code(), 403);
}

#[tokio::test]
async fn leadership_is_confirmed_only_without_a_commit() {
    let (cluster, nodes, token) = Cluster::start(1).await;
    for (method, path, body, code, asked) in [
        ("POST", "sys/mounts/kv", MOUNT, 204, 0),
        ("PUT", "kv/a", r#"{"a":1}"#, 204, 0),
        ("DELETE", "kv/a", "", 204, 0),
        ("PUT", "kv/a", "{}", 400, 1),
        ("PUT", "nowhere/a", r#"{"a":1}"#, 404, 1),
        ("DELETE", "sys/mounts/kv", "", 204, 0),
        ("POST", "sys/step-down", "{}", 204, 0),
    ] {
        let before = cluster.confirmed.load(Ordering::SeqCst);
        let response = nodes[0].call(method, path, &token, body).await;
        assert_eq!(response.code(), code, "{method} {path}: {response:?}");
        let after = cluster.confirmed.load(Ordering::SeqCst);
        assert_eq!(after - before, asked, "{method} {path}");
    }
}
