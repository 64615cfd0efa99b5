//! Saving and restoring snapshots over HTTP: placement, authorization and size limits.

use std::sync::atomic::Ordering;

use crate::support::Cluster;

const SAVE: &str = "sys/storage/raft/snapshot";
const FORCE: &str = "sys/storage/raft/snapshot-force";

#[tokio::test]
async fn every_node_gives_a_snapshot_of_its_own_state() {
    let (_cluster, nodes, token) = Cluster::start(3).await;
    for (id, node) in nodes.iter().enumerate() {
        let response = node.call("GET", SAVE, &token, "").await;
        assert_eq!(response.code(), 200);
        assert_eq!(response.headers["content-type"], "application/gzip");
        assert_eq!(response.body, format!("the state of node {id}"));
    }
}

#[tokio::test]
async fn a_restore_through_any_node_is_the_leaders_and_of_any_size() {
    let (cluster, nodes, token) = Cluster::start(3).await;
    // Far more than a request's body may be.
    let file = "x".repeat(1 << 20);
    for (node, method, path) in [(0, "POST", SAVE), (2, "PUT", SAVE), (1, "POST", FORCE)] {
        let response = nodes[node].call(method, path, &token, &file).await;
        assert_eq!(response.code(), 204, "{response:?}");
    }
    assert_eq!(*cluster.restored.lock().unwrap(), vec![(0, 1 << 20); 3]);
}

#[tokio::test]
async fn a_request_for_a_pause_never_becomes_an_ordinary_restore() {
    // The test's node does not implement the paused state.
    let (cluster, nodes, token) = Cluster::start(2).await;
    for suffix in ["-paused", "-force-paused", "?paused=true"] {
        for node in &nodes {
            let path = format!("{SAVE}{suffix}");
            let response = node.call("POST", &path, &token, "file").await;
            assert_eq!(response.code(), 400, "{path}");
            assert!(response.error().contains("paused"), "{response:?}");
        }
    }
    assert!(cluster.restored.lock().unwrap().is_empty());
}

#[tokio::test]
async fn nothing_is_given_or_taken_without_a_root_token() {
    let (cluster, nodes, _token) = Cluster::start(2).await;
    for node in &nodes {
        for (method, path) in [("GET", SAVE), ("POST", SAVE), ("POST", FORCE)] {
            let response = node.call(method, path, "hvs.wrong", "file").await;
            assert_eq!(response.code(), 403, "{method} {path}");
        }
    }
    assert!(cluster.restored.lock().unwrap().is_empty());
}

#[tokio::test]
async fn refusals_have_their_own_responses() {
    let (cluster, nodes, token) = Cluster::start(2).await;
    for (method, path, file, code, text) in [
        ("POST", SAVE, "", 400, "it is empty"),
        (
            "POST",
            SAVE,
            "other seal",
            400,
            "could not verify hash file: the snapshot may be protected by another seal key; snapshot-force skips this check",
        ),
        ("POST", FORCE, "other seal", 204, ""),
        (
            "DELETE",
            SAVE,
            "",
            405,
            "1 error occurred:\n\t* unsupported operation\n\n",
        ),
        (
            "GET",
            FORCE,
            "",
            405,
            "1 error occurred:\n\t* unsupported operation\n\n",
        ),
    ] {
        for node in &nodes {
            let response = node.call(method, path, &token, file).await;
            assert_eq!(response.code(), code, "{method} {path}");
            if !text.is_empty() {
                assert_eq!(response.error(), text);
            }
        }
    }
    cluster.set_leader(None);
    cluster.set_short_timeout(true);
    for node in &nodes {
        let response = node.call("POST", SAVE, &token, "file").await;
        assert_eq!(response.code(), 503);
        assert_eq!(response.headers["retry-after"], "1");
    }
}

#[tokio::test]
async fn a_sealed_node_has_nothing_to_give_and_an_uninitialized_one_takes_a_snapshot() {
    let (cluster, nodes, token) = Cluster::start(1).await;
    nodes[0].sealed.store(true, Ordering::SeqCst);
    for method in ["GET", "POST"] {
        let response = nodes[0].call(method, SAVE, &token, "file").await;
        assert_eq!(
            (response.code(), response.error()),
            (503, "Vault is sealed".to_owned())
        );
    }
    nodes[0].initialized.store(false, Ordering::SeqCst);
    let response = nodes[0].call("POST", SAVE, "", "file").await;
    assert_eq!(response.code(), 204);
    assert_eq!(*cluster.restored.lock().unwrap(), [(0, 4)]);
    let response = nodes[0].call("GET", SAVE, "", "").await;
    assert_eq!(response.code(), 503);
}
