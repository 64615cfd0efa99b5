//! Which writes a follower executes and which it forwards. Each is applied at most once.

use std::{
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};

use bytes::Bytes;
use http::HeaderValue;
use serde_json::{Value, json};
use strongroom_api::{
    ports::{Barrier as _, IdempotencyRecord, LocalNode as _, StoreError, StoredBatch},
    request_id::RequestId,
    storage::{Batch, Layer, StorageError},
};
use uuid::Uuid;
use zeroize::Zeroizing;

use crate::support::{Cluster, Fault, TestBarrier, TestNode, request};

async fn with_mount() -> (Arc<Cluster>, Vec<Arc<TestNode>>, String) {
    let (cluster, nodes, token) = Cluster::start(2).await;
    for (path, body) in [
        ("sys/mounts/kv", r#"{"type":"kv"}"#),
        ("sys/mounts/wrapped", r#"{"type":"kv","seal_wrap":true}"#),
    ] {
        let created = nodes[0].call("POST", path, &token, body).await;
        assert_eq!(created.code(), 204);
    }
    (cluster, nodes, token)
}

fn forwards(cluster: &Cluster) -> usize {
    cluster.forwards.load(Ordering::SeqCst)
}

#[tokio::test]
async fn plain_writes_are_finished_by_the_follower_and_all_others_sent_on() {
    let (cluster, nodes, token) = with_mount().await;
    let long = format!("kv/{}", "a".repeat(5000));
    for (method, path, token, body, code, is_forwarded) in [
        ("PUT", "kv/a", token.as_str(), r#"{"v":1}"#, 204, false),
        ("POST", "wrapped/a", &token, r#"{"v":2}"#, 204, false),
        ("PUT", "cubbyhole/a", &token, r#"{"v":3}"#, 204, false),
        ("DELETE", "kv/b", &token, "", 204, false),
        ("DELETE", "kv", &token, "", 204, true),
        ("DELETE", "kv/folder/", &token, "", 204, true),
        // A token that is still unknown after a read index is refused without forwarding.
        ("PUT", "kv/a", "hvs.nobodys", r#"{"v":1}"#, 403, false),
        ("PUT", "kv/a", "", r#"{"v":1}"#, 403, false),
        // The leader decides on every other error.
        ("PUT", "kv/a", &token, "{}", 400, true),
        ("PUT", "kv/a/", &token, r#"{"v":1}"#, 400, true),
        ("PUT", &long, &token, r#"{"v":1}"#, 400, true),
        ("PUT", "nowhere/a", &token, r#"{"v":1}"#, 404, true),
        (
            "PUT",
            "sys/mounts/more",
            &token,
            r#"{"type":"kv"}"#,
            204,
            true,
        ),
    ] {
        let before = forwards(&cluster);
        let response = nodes[1].call(method, path, token, body).await;
        assert_eq!(response.code(), code, "{method} {path}: {response:?}");
        assert_eq!(forwards(&cluster) > before, is_forwarded, "{method} {path}");
    }
    for (path, want) in [("kv/a", 1), ("wrapped/a", 2), ("cubbyhole/a", 3)] {
        let read = nodes[0].call("GET", path, &token, "").await;
        let read: Value = serde_json::from_slice(&read.body).unwrap();
        assert_eq!(read["data"], json!({ "v": want }), "{path}");
    }
}

#[tokio::test]
async fn a_follower_that_was_overtaken_leaves_the_request_to_the_leader() {
    let (cluster, nodes, token) = with_mount().await;
    let id = "0b0b0b0b-0000-4000-8000-000000000001";
    let put = || {
        let mut put = request("PUT", "kv/a", &token, r#"{"v":1}"#);
        put.headers_mut()
            .insert("x-strongroom-request-id", HeaderValue::from_static(id));
        put
    };
    let mounts = TestBarrier(Arc::clone(&cluster))
        .key("core/mounts-version")
        .unwrap();
    *cluster.conflicting_key.lock().unwrap() = Some(mounts);
    let (applied, sent) = (cluster.applied(), forwards(&cluster));
    assert_eq!(nodes[1].send(put()).await.code(), 204);
    assert_eq!(cluster.applied(), applied + 1);
    assert_eq!(forwards(&cluster), sent + 1);
    // The client retries at any node after a lost response. Nothing more is applied.
    for node in [&nodes[1], &nodes[0], &nodes[1]] {
        assert_eq!(node.send(put()).await.code(), 204);
        assert_eq!(cluster.applied(), applied + 1);
    }
}

#[tokio::test]
async fn a_failed_condition_whose_response_is_lost_is_executed_once() {
    let (cluster, nodes, token) = with_mount().await;
    let mounts = TestBarrier(Arc::clone(&cluster))
        .key("core/mounts-version")
        .unwrap();
    *cluster.conflicting_key.lock().unwrap() = Some(mounts);
    cluster.fail_next_commits(&[Fault::AppliedButUnknown]);
    let applied = cluster.applied();
    let put = request("PUT", "kv/a", &token, r#"{"v":1}"#);
    assert_eq!(nodes[1].send(put).await.code(), 204);
    assert_eq!(cluster.applied(), applied + 1);
}

#[tokio::test]
async fn a_lost_outcome_is_requested_again_under_the_same_id() {
    for fault in [Fault::AppliedButUnknown, Fault::LostAndUnknown] {
        let (cluster, nodes, token) = with_mount().await;
        let applied = cluster.applied();
        cluster.fail_next_commits(&[fault]);
        let put = request("PUT", "kv/a", &token, r#"{"v":1}"#);
        assert_eq!(nodes[1].send(put).await.code(), 204, "{fault:?}");
        assert_eq!(cluster.applied(), applied + 1, "{fault:?}");
    }
}

#[tokio::test]
async fn a_refusal_of_the_second_copy_says_nothing_about_the_first() {
    for node in [0, 1] {
        for first in [Fault::AppliedButUnknown, Fault::LostAndUnknown] {
            let (cluster, nodes, token) = with_mount().await;
            let put = || request("PUT", "kv/a", &token, r#"{"v":1}"#);
            cluster.fail_next_commits(&[first, Fault::TooLarge]);
            let response = nodes[node].send(put()).await;
            assert_eq!(response.code(), 500, "{node} {first:?}");
            assert!(response.error().contains("outcome"), "{}", response.error());
            // A refusal of the only copy is one of the request. A follower's own attempt is refused
            // too.
            let faults = vec![Fault::TooLarge; node + 1];
            cluster.fail_next_commits(&faults);
            assert_eq!(nodes[node].send(put()).await.code(), 413, "{node}");
        }
    }
}

#[tokio::test]
async fn a_client_is_not_sent_elsewhere_with_what_may_be_applied() {
    let (cluster, nodes, token) = with_mount().await;
    cluster.fail_next_commits(&vec![Fault::AppliedButUnknown; 1000]);
    let applied = cluster.applied();
    let mut put = request("PUT", "kv/a", &token, r#"{"v":1}"#);
    put.headers_mut().insert(
        "x-vault-no-request-forwarding",
        HeaderValue::from_static("true"),
    );
    let sending = tokio::spawn({
        let node = Arc::clone(&nodes[0]);
        async move { node.send(put).await.code() }
    });
    while cluster.applied() == applied {
        tokio::task::yield_now().await;
    }
    cluster.set_leader(Some(1));
    assert_eq!(sending.await.unwrap(), 500);
}

#[tokio::test]
async fn the_index_in_the_response_covers_the_write() {
    use base64::Engine as _;
    let (cluster, nodes, token) = with_mount().await;
    let put = request("PUT", "kv/a", &token, r#"{"v":1}"#);
    let response = nodes[1].send(put).await;
    let header = response.headers["x-vault-index"].as_bytes();
    let json = base64::engine::general_purpose::STANDARD
        .decode(header)
        .unwrap();
    let json: Value = serde_json::from_slice(&json).unwrap();
    let index = cluster.state.lock().unwrap().index;
    assert_eq!(json["value"], json!(index.to_string()));
}

#[tokio::test]
async fn what_is_generated_for_a_request_is_issued_once_on_any_node() {
    let (cluster, nodes, _) = Cluster::start(2).await;
    let deadline = Instant::now() + Duration::from_secs(10);
    let [leader, follower] = [0, 1].map(|node| nodes[node].core().unwrap().storage().clone());
    let follower = follower.guarded(Arc::default());
    let id = RequestId::new(Uuid::from_u128(7), 0);
    assert_eq!(leader.idempotency_record(&id).await, Ok(None));
    let mut first = None;
    for (storage, generated) in [(&follower, b"one"), (&leader, b"two"), (&follower, b"six")] {
        let mut batch = Batch::default();
        batch.put("core/generated", generated.to_vec(), Layer::Barrier);
        let committed = storage.commit_with(batch, &id, generated, deadline).await;
        let (index, answer) = committed.unwrap();
        assert_eq!(answer.as_deref().map(|answer| &answer[..]), first);
        first = Some(b"one");
        let answer = Zeroizing::new(b"one".to_vec());
        let known = Some(IdempotencyRecord::Applied { index, answer });
        assert_eq!(storage.idempotency_record(&id).await, Ok(known));
    }
    // Under keys that a restore has replaced since.
    let other = id.derive_step("other");
    let unreadable = StoredBatch {
        request_id: other.bytes(),
        answer: Bytes::from_static(b"other keys"),
        ..StoredBatch::default()
    };
    cluster.apply(unreadable).unwrap();
    let unknown = Err(StorageError::Store(StoreError::Unknown));
    assert_eq!(leader.idempotency_record(&other).await, unknown);
}

#[tokio::test]
async fn a_non_idempotent_write_is_not_sent_again_after_an_unknown_outcome() {
    crate::leases::add_engine();
    for (path, expected_forwards) in [("things/once", 0), ("things/leader-once", 1)] {
        // The follower caches the token, and a mount table that lacks `things/`.
        let (cluster, nodes, token) = with_mount().await;
        let read = request("GET", "kv/a", &token, "");
        assert_eq!(nodes[1].send(read).await.code(), 404);
        let mount = request("POST", "sys/mounts/things", &token, r#"{"type":"things"}"#);
        assert_eq!(nodes[0].send(mount).await.code(), 204);

        for cached_table in ["outdated", "current"] {
            let before = forwards(&cluster);
            cluster.fail_next_commits(&[Fault::LostAndUnknown]);
            let response = nodes[1].call("POST", path, &token, "{}").await;
            assert_eq!(response.code(), 500, "{path}, {cached_table}: {response:?}");
            assert!(response.error().contains("is unknown"), "{response:?}");
            assert_eq!(forwards(&cluster) - before, expected_forwards, "{path}");
        }
    }
}
