//! The request pipeline: which node executes a request, and what the client sees when the leader, a
//! response or the HSM is lost.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use bytes::Bytes;
use http::HeaderValue;
use serde_json::json;
use strongroom_api::{HttpSettings, NOT_LEADER, RequestLimits, Service, ports::StoredBatch};
use tokio::sync::Notify;

use crate::support::{Cluster, Fault, TestResponse, request, settings, wait::unfinished_put};

const MOUNT: &str = r#"{"type":"kv"}"#;
const WRAPPED: &str = r#"{"type":"kv","seal_wrap":true}"#;

#[tokio::test]
async fn any_node_takes_a_write_and_every_node_reads_it() {
    let (cluster, nodes, token) = Cluster::start(3).await;
    for (method, path, body) in [
        ("POST", "sys/mounts/kv", MOUNT),
        (
            "PUT",
            "kv/app",
            r#"{"n":1.10,"big":123456789012345678901234567890}"#,
        ),
    ] {
        let answer = nodes[1].call(method, path, &token, body).await;
        assert_eq!(answer.code(), 204, "{answer:?}");
        assert!(answer.headers.contains_key("x-vault-index"));
    }
    for node in &nodes {
        let answer = node.call("GET", "kv/app", &token, "").await;
        assert_eq!(answer.code(), 200);
        let text = String::from_utf8(answer.body.to_vec()).unwrap();
        assert!(
            text.contains(r#""data":{"big":123456789012345678901234567890,"n":1.10}"#),
            "{text}"
        );
    }
    for (_, value) in cluster.stored() {
        assert!(
            !value.windows(4).any(|window| window == b"1.10"),
            "plaintext is stored"
        );
    }
}

#[tokio::test]
async fn a_client_that_forbids_forwarding_is_sent_to_the_leader() {
    let (_cluster, nodes, token) = Cluster::start(2).await;
    let mut http_request = request("PUT", "kv/a%20b?x=1", &token, "{}");
    http_request.headers_mut().insert(
        "x-vault-no-request-forwarding",
        HeaderValue::from_static("true"),
    );
    let response = nodes[1].send(http_request).await;
    assert_eq!(response.code(), 307);
    assert_eq!(
        response.headers["location"],
        "https://10.0.0.0:8200/v1/kv/a%20b?x=1"
    );
}

#[tokio::test]
async fn a_forwarded_request_is_never_sent_on() {
    let (cluster, nodes, token) = Cluster::start(2).await;
    for leader in [Some(0), None] {
        cluster.set_leader(leader);
        let forwarded = Service::follower_api(nodes[1].port(), settings());
        let response = TestResponse::fetch(&forwarded, request("PUT", "kv/a", &token, "{}")).await;
        assert_eq!(response.code(), 503);
        assert!(response.headers.contains_key(&NOT_LEADER));
    }
}

/// Polls `requests`, which must not finish, until the runtime is idle. Needs a paused clock, which
/// advances only then.
async fn assert_held(requests: impl Future) {
    let finished = tokio::time::timeout(Duration::from_millis(100), requests).await;
    assert!(finished.is_err(), "not held");
}

/// A node that stops forgets its keys before its followers know that it is gone.
#[tokio::test(start_paused = true)]
async fn a_write_that_meets_a_sealed_leader_waits_for_the_next_one() {
    let (cluster, nodes, token) = Cluster::start(3).await;
    nodes[0].sealed.store(true, Ordering::SeqCst);
    let mut write = Box::pin(nodes[1].call("POST", "sys/mounts/kv", &token, MOUNT));
    assert_held(&mut write).await;
    cluster.set_leader(Some(2));
    let response = write.await;
    assert_eq!(response.code(), 204, "{response:?}");
}

#[tokio::test]
async fn a_read_that_writes_is_executed_by_the_leader() {
    let (cluster, nodes, token) = Cluster::start(2).await;
    for (path, body) in [("sys/mounts/kv", MOUNT), ("kv/app", r#"{"a":1}"#)] {
        nodes[0].call("POST", path, &token, body).await;
    }
    let mut keys = cluster.stored().into_iter().map(|(key, _)| key);
    let counted = keys.find(|key| key.ends_with(b"/app"));
    assert!(counted.is_some());
    *cluster.key_read_as_write.lock().unwrap() = counted;
    let read = || request("GET", "kv/app", &token, "");
    assert_eq!(nodes[1].send(read()).await.code(), 200);
    // A read that the leader has committed is not stale, even if that was requested.
    let mut stale = read();
    let stale_wanted = HeaderValue::from_static("stale");
    stale
        .headers_mut()
        .insert("x-strongroom-consistency", stale_wanted);
    let response = nodes[1].send(stale).await;
    assert_eq!(response.code(), 200);
    assert!(!response.headers.contains_key("x-strongroom-consistency"));
    // It is tried again like a write, on the leader as well.
    for fault in [Fault::NoQuorum, Fault::LostAndUnknown] {
        for node in &nodes {
            cluster.fail_next_commits(&[fault]);
            assert_eq!(node.send(read()).await.code(), 200, "{fault:?}");
        }
    }
    // It waits for a leader like a write, and one that was sent on is not sent on again.
    let forwarded = Service::follower_api(nodes[1].port(), settings());
    let response = TestResponse::fetch(&forwarded, read()).await;
    assert_eq!(response.headers[&NOT_LEADER], "nothing-done");
    let mut forbidden = read();
    forbidden.headers_mut().insert(
        "x-vault-no-request-forwarding",
        HeaderValue::from_static("true"),
    );
    assert_eq!(nodes[1].send(forbidden).await.code(), 307);
}

#[tokio::test(start_paused = true)]
async fn requests_are_held_while_nobody_leads() {
    let (cluster, nodes, token) = Cluster::start(2).await;
    nodes[0].call("POST", "sys/mounts/kv", &token, MOUNT).await;
    cluster.set_leader(None);
    // One by each way: the node that will lead, and one that will not.
    let mut all = Box::pin(futures_util::future::join3(
        nodes[1].call("PUT", "kv/a", &token, r#"{"a":1}"#),
        nodes[0].call("PUT", "kv/b", &token, r#"{"a":1}"#),
        nodes[0].call("GET", "sys/mounts", &token, ""),
    ));
    assert_held(&mut all).await;
    cluster.set_leader(Some(1));
    let (one, other, read) = all.await;
    assert_eq!((one.code(), other.code(), read.code()), (204, 204, 200));
}

#[tokio::test]
async fn a_node_that_leaves_says_so_and_serves_on() {
    let (_cluster, nodes, token) = Cluster::start(2).await;
    for node in &nodes {
        node.leaving.store(true, Ordering::SeqCst);
        for (path, status) in [
            ("sys/health", 503),
            ("sys/health?standbyok=true", 503),
            ("sys/mounts", 200),
        ] {
            let response = node.call("GET", path, &token, "").await;
            assert_eq!(response.code(), status, "{path}");
        }
    }
}

#[tokio::test]
async fn a_node_that_is_cut_off_says_so() {
    let (_cluster, nodes, token) = Cluster::start(2).await;
    for node in &nodes {
        node.is_partitioned.store(true, Ordering::SeqCst);
        for (path, status) in [
            ("sys/health", 474),
            ("sys/health?standbyok=true", 474),
            ("sys/health?haunhealthycode=200", 200),
            ("sys/health?haunhealthycode=x", 400),
        ] {
            let response = node.call("GET", path, &token, "").await;
            assert_eq!(response.code(), status, "{path}");
        }
    }
}

#[tokio::test]
async fn without_a_leader_a_request_ends_in_a_clear_error() {
    let (cluster, nodes, token) = Cluster::start(1).await;
    cluster.set_leader(None);
    cluster.set_short_timeout(true);
    for method in ["PUT", "GET"] {
        let response = nodes[0].call(method, "sys/mounts/kv", &token, MOUNT).await;
        assert_eq!(response.code(), 503, "{method}");
        assert!(
            !response.headers.contains_key(&NOT_LEADER),
            "the internal header got out"
        );
    }
}

#[tokio::test]
async fn a_write_whose_response_is_lost_is_applied_once() {
    let (cluster, nodes, token) = Cluster::start(2).await;
    nodes[0].call("POST", "sys/mounts/kv", &token, MOUNT).await;
    let put = || request("PUT", "kv/app", &token, r#"{"a":1}"#);
    for (sender, lost_responses, faults) in [
        (1, 1, &[][..]),
        (1, 0, &[Fault::AppliedButUnknown][..]),
        (0, 0, &[Fault::AppliedButUnknown][..]),
        (0, 0, &[Fault::LostAndUnknown][..]),
        (
            1,
            1,
            &[Fault::LostAndUnknown, Fault::NotLeader, Fault::NoQuorum][..],
        ),
    ] {
        let before = cluster.applied();
        cluster
            .lost_responses
            .store(lost_responses, Ordering::SeqCst);
        cluster.fail_next_commits(faults);
        let response = nodes[sender].send(put()).await;
        assert_eq!(response.code(), 204, "{faults:?}: {response:?}");
        assert_eq!(cluster.applied() - before, 1, "{faults:?}");
    }
}

#[tokio::test]
async fn leadership_lost_at_commit_moves_the_request_to_the_new_leader() {
    let (cluster, nodes, token) = Cluster::start(2).await;
    nodes[0].call("POST", "sys/mounts/kv", &token, MOUNT).await;
    cluster.fail_next_commits(&[Fault::NotLeader]);
    let send = nodes[0].call("PUT", "kv/app", &token, r#"{"a":1}"#);
    let (response, ()) = tokio::join!(send, async { cluster.set_leader(Some(1)) });
    assert_eq!(response.code(), 204, "{response:?}");
}

#[tokio::test]
async fn a_clients_own_id_names_one_request_and_no_other() {
    let (cluster, nodes, token) = Cluster::start(2).await;
    nodes[0].call("POST", "sys/mounts/kv", &token, MOUNT).await;
    let send = |sender: usize, path: &'static str, body: &'static str| {
        let mut request = request("PUT", path, &token, body);
        let id = HeaderValue::from_static("6f6d8c5e-3a43-4c34-9f33-000000000001");
        request.headers_mut().insert("x-strongroom-request-id", id);
        let node = Arc::clone(&nodes[sender]);
        async move { node.send(request).await.code() }
    };
    let before = cluster.applied();
    assert_eq!(send(0, "kv/a", r#"{"v":1}"#).await, 204);
    assert_eq!(send(0, "kv/a", r#"{"v":1}"#).await, 204);
    assert_eq!(send(1, "kv/a", r#"{"v":1}"#).await, 204);
    assert_eq!(cluster.applied() - before, 1, "a retry was applied again");
    assert_eq!(send(1, "kv/a", r#"{"v":2}"#).await, 204);
    assert_eq!(send(0, "kv/b", r#"{"v":1}"#).await, 204);
    assert_eq!(
        cluster.applied() - before,
        3,
        "another request was taken for a retry"
    );
    // To read again is another request.
    let id = "6f6d8c5e-3a43-4c34-9f33-000000000002";
    let mut read = request("GET", "kv/a", &token, "");
    read.headers_mut()
        .insert("x-strongroom-request-id", HeaderValue::from_static(id));
    assert_ne!(nodes[0].send(read).await.json()["request_id"], id);
    let mut bad = request("PUT", "kv/a", &token, "{}");
    bad.headers_mut()
        .insert("x-strongroom-request-id", HeaderValue::from_static("7"));
    assert_eq!(nodes[0].send(bad).await.code(), 400);
}

/// The first-seen index shows whether the record of an earlier attempt may have been dropped.
#[tokio::test]
async fn every_copy_of_a_request_says_when_the_first_was_seen() {
    let (cluster, nodes, token) = Cluster::start(2).await;
    let mount = request("POST", "sys/mounts/kv", &token, MOUNT);
    assert_eq!(nodes[0].send(mount).await.code(), 204);
    for sender in [0, 1] {
        cluster.first_seen_indexes.lock().unwrap().clear();
        let index = cluster.state.lock().unwrap().index;
        // The first attempt is applied, and its outcome is lost.
        cluster.fail_next_commits(&[Fault::AppliedButUnknown, Fault::LostAndUnknown]);
        let write = request("PUT", "kv/a", &token, r#"{"v":1}"#);
        assert_eq!(nodes[sender].send(write).await.code(), 204);
        assert_eq!(*cluster.first_seen_indexes.lock().unwrap(), [index; 3]);
    }
}

#[tokio::test]
async fn failures_of_the_store_have_their_own_responses() {
    let (cluster, nodes, token) = Cluster::start(1).await;
    nodes[0].call("POST", "sys/mounts/kv", &token, MOUNT).await;
    for (fault, status, retry) in [
        (Fault::Busy, 503, true),
        (Fault::TooLarge, 413, false),
        (Fault::Panic, 500, false),
    ] {
        cluster.fail_next_commits(&[fault]);
        let response = nodes[0]
            .call("PUT", "kv/a", &token, r#"{"secret":"x"}"#)
            .await;
        assert_eq!(response.code(), status, "{fault:?}");
        assert_eq!(
            response.headers.contains_key("retry-after"),
            retry,
            "{fault:?}"
        );
    }
    let response = nodes[0].call("PUT", "kv/a", &token, r#"{"a":1}"#).await;
    assert_eq!(response.code(), 204, "the node must go on after a panic");
}

#[tokio::test]
async fn an_unknown_outcome_is_reported_as_such() {
    let (cluster, nodes, token) = Cluster::start(1).await;
    nodes[0].call("POST", "sys/mounts/kv", &token, MOUNT).await;
    cluster.fail_next_commits(&[Fault::LostAndUnknown; 1000]);
    cluster.set_short_timeout(true);
    let response = nodes[0].call("PUT", "kv/a", &token, r#"{"a":1}"#).await;
    assert_eq!(response.code(), 500);
    assert!(
        response
            .error()
            .contains("outcome of this request is unknown"),
        "{response:?}"
    );
    assert!(!response.headers.contains_key(&NOT_LEADER));
}

#[tokio::test]
async fn a_slow_reader_of_an_old_value_leaves_the_newest_cached() {
    let (cluster, nodes, token) = Cluster::start(2).await;
    let write = |body: &'static str| nodes[0].call("PUT", "kv/app", &token, body);
    let read = || nodes[1].call("GET", "kv/app", &token, "");
    nodes[0]
        .call("POST", "sys/mounts/kv", &token, WRAPPED)
        .await;
    // The token is wrapped too.
    nodes[1].call("GET", "sys/mounts", &token, "").await;
    write(r#"{"v":1}"#).await;
    let go = Arc::new(Notify::new());
    *cluster.slow_unwrap.lock().unwrap() = Some(Arc::clone(&go));
    let newest = async {
        while cluster.slow_unwrap.lock().unwrap().is_some() {
            tokio::task::yield_now().await;
        }
        write(r#"{"v":2}"#).await;
        assert_eq!(read().await.json()["data"]["v"], 2);
        go.notify_one();
    };
    let (old, ()) = tokio::join!(read(), newest);
    assert_eq!(old.json()["data"]["v"], 1);
    cluster.hsm_unavailable.store(true, Ordering::SeqCst);
    assert_eq!(read().await.json()["data"]["v"], 2);
}

#[tokio::test]
async fn a_long_wrapped_value_is_cached_once_and_never_stale() {
    let (cluster, nodes, token) = Cluster::start(2).await;
    let send = |node: usize, method, path, body: &str| nodes[node].call(method, path, &token, body);
    send(0, "PUT", "sys/mounts/wrapped", WRAPPED).await;
    // Released once, by the node that has to unwrap it, unless it is short.
    for (value, released) in [
        ("a".repeat(5000), 1),
        ("b".repeat(5000), 2),
        ("c".into(), 2),
    ] {
        send(0, "PUT", "wrapped/a", &format!(r#"{{"a":"{value}"}}"#)).await;
        for node in [0, 1, 0, 1] {
            let response = send(node, "GET", "wrapped/a", "").await;
            assert_eq!(response.json()["data"]["a"], value);
        }
        assert_eq!(cluster.released.lock().unwrap().len(), released);
    }
    send(0, "DELETE", "wrapped/a", "").await;
    assert_eq!(send(1, "GET", "wrapped/a", "").await.code(), 404);
}

#[tokio::test]
async fn with_the_hsm_unavailable_everything_that_does_not_need_it_continues() {
    let (cluster, nodes, token) = Cluster::start(2).await;
    for (path, body) in [
        ("sys/mounts/plain", MOUNT),
        ("sys/mounts/wrapped", WRAPPED),
        ("plain/a", r#"{"a":1}"#),
        ("wrapped/written-here", r#"{"a":1}"#),
    ] {
        assert_eq!(nodes[0].call("PUT", path, &token, body).await.code(), 204);
    }
    // Makes the second node know its caller; the token is wrapped.
    assert_eq!(
        nodes[1].call("GET", "plain/a", &token, "").await.code(),
        200
    );
    cluster.hsm_unavailable.store(true, Ordering::SeqCst);
    for (node, method, path, status) in [
        (0, "GET", "plain/a", 200),
        (1, "GET", "plain/a", 200),
        (0, "PUT", "plain/a", 204),
        (0, "GET", "wrapped/written-here", 200),
        // The leader has it cached.
        (1, "GET", "wrapped/written-here", 200),
        (0, "PUT", "wrapped/new", 503),
    ] {
        let response = nodes[node].call(method, path, &token, r#"{"a":2}"#).await;
        assert_eq!(
            response.code(),
            status,
            "{method} {path} on {node}: {response:?}"
        );
        if status == 503 {
            assert!(
                response.error().contains("the HSM is not available"),
                "{response:?}"
            );
        }
    }
    cluster.hsm_unavailable.store(false, Ordering::SeqCst);
    assert_eq!(
        nodes[1]
            .call("GET", "wrapped/written-here", &token, "")
            .await
            .code(),
        200
    );
    let before = cluster.unwraps.load(Ordering::SeqCst);
    assert_eq!(
        nodes[1]
            .call("GET", "wrapped/written-here", &token, "")
            .await
            .code(),
        200
    );
    assert_eq!(
        cluster.unwraps.load(Ordering::SeqCst),
        before,
        "a warm read asked the HSM"
    );
}

#[tokio::test]
async fn a_cached_value_gives_way_to_a_newer_one() {
    let (_cluster, nodes, token) = Cluster::start(2).await;
    nodes[0].call("PUT", "sys/mounts/kv", &token, WRAPPED).await;
    for value in 1..=3 {
        let body = json!({ "v": value }).to_string();
        nodes[0].call("PUT", "kv/a", &token, &body).await;
        for node in &nodes {
            let response = node.call("GET", "kv/a", &token, "").await;
            assert_eq!(response.json()["data"]["v"], value);
        }
    }
}

#[tokio::test]
async fn a_value_moved_to_another_path_is_not_returned() {
    let (cluster, nodes, token) = Cluster::start(1).await;
    nodes[0].call("PUT", "sys/mounts/kv", &token, MOUNT).await;
    for path in ["kv/a", "kv/b"] {
        nodes[0].call("PUT", path, &token, r#"{"a":1}"#).await;
    }
    {
        let mut state = cluster.state.lock().unwrap();
        let find = |end: &[u8]| {
            let mut keys = state.map.keys();
            keys.find(|key| key.starts_with(b"logical/") && key.ends_with(end))
                .unwrap()
                .clone()
        };
        let (from, to) = (find(b"/a"), find(b"/b"));
        let moved = state.map[&from].clone();
        state.map.insert(to, moved);
    }
    assert_eq!(nodes[0].call("GET", "kv/b", &token, "").await.code(), 500);
    assert_eq!(nodes[0].call("GET", "kv/a", &token, "").await.code(), 200);
}

#[tokio::test]
async fn without_a_valid_token_nothing_is_returned() {
    let (_cluster, nodes, token) = Cluster::start(2).await;
    nodes[0].call("POST", "sys/mounts/kv", &token, MOUNT).await;
    nodes[0].call("PUT", "kv/a", &token, r#"{"a":1}"#).await;
    let (front, last) = token.split_at(token.len() - 1);
    let almost = format!("{front}{}", if last == "x" { "y" } else { "x" });
    for node in &nodes {
        for (method, path) in [
            ("GET", "kv/a"),
            ("LIST", "kv"),
            ("PUT", "kv/a"),
            ("DELETE", "kv/a"),
            ("GET", "sys/mounts"),
            ("GET", "sys/internal/ui/mounts/kv/a"),
            ("POST", "sys/mounts/x"),
            ("GET", "auth/token/lookup-self"),
            ("GET", "nothere/x"),
            ("GET", "sys/nothere"),
            ("GET", "sys/ha-status"),
            ("GET", "sys/storage/raft/configuration"),
        ] {
            for token in ["", "hvs.", almost.as_str(), "root"] {
                let response = node.call(method, path, token, r#"{"a":2}"#).await;
                assert_eq!(response.code(), 403, "{method} {path} {token:?}");
                assert_eq!(response.error(), crate::support::token_error_message(token));
            }
        }
    }
}

#[tokio::test]
async fn a_wrapped_response_comes_out_once() {
    let (_cluster, nodes, token) = Cluster::start(2).await;
    let node = &nodes[1];
    node.call("POST", "sys/mounts/kv", &token, r#"{"type":"kv"}"#)
        .await;
    node.call("PUT", "kv/a", &token, r#"{"a":1}"#).await;
    // A folder's path ends in a slash.
    let mut list = request("LIST", "kv", &token, "");
    let headers = list.headers_mut();
    headers.insert("x-vault-wrap-ttl", "60".parse().unwrap());
    let response = node.send(list).await.json();
    let wrapping = response["wrap_info"]["token"].as_str().unwrap();
    let unwrap = || node.call("POST", "sys/wrapping/unwrap", wrapping, "");
    assert_eq!(unwrap().await.json()["data"]["keys"][0], "a");
    let again = unwrap().await;
    assert_eq!(
        (again.code(), again.error().as_str()),
        (400, "wrapping token is not valid or does not exist")
    );
}

#[tokio::test]
async fn bodies_are_bounded_together_too() {
    let (_cluster, nodes, token) = Cluster::start(1).await;
    nodes[0].call("POST", "sys/mounts/kv", &token, MOUNT).await;
    let settings = HttpSettings {
        max_request_size: 1024,
        max_request_duration: Duration::from_secs(60),
        limits: RequestLimits::new(100, 16 << 10),
        ..HttpSettings::default()
    };
    let service = Service::client_api(nodes[0].port(), settings);
    // Sixteen bodies that do not end hold all there is.
    let mut held = Vec::new();
    for _ in 0..16 {
        held.push(unfinished_put(&service, "/v1/kv/a", &token).await);
    }
    let put = || request("PUT", "kv/a", &token, r#"{"a":1}"#);
    let refused = TestResponse::fetch(&service, put()).await;
    assert_eq!(refused.code(), 503, "{refused:?}");
    let read = TestResponse::fetch(&service, request("LIST", "kv", &token, "")).await;
    assert_eq!(read.code(), 404, "a request without a body needs none");
    for (sender, response) in held {
        drop(sender);
        assert_eq!(response.await.unwrap(), 400);
    }
    assert_eq!(TestResponse::fetch(&service, put()).await.code(), 204);
}

#[tokio::test]
async fn bodies_are_bounded() {
    let (_cluster, nodes, token) = Cluster::start(1).await;
    nodes[0].call("POST", "sys/mounts/kv", &token, MOUNT).await;
    let limit = 1000;
    for (size, status) in [(limit, 204), (limit + 1, 413)] {
        let settings = HttpSettings {
            max_request_size: limit,
            ..settings()
        };
        let frame = r#"{"a":""}"#.len();
        let body = format!(r#"{{"a":"{}"}}"#, "x".repeat(size - frame));
        assert_eq!(body.len(), size);
        let service = Service::client_api(nodes[0].port(), settings);
        let response = TestResponse::fetch(&service, request("PUT", "kv/a", &token, &body)).await;
        assert_eq!(response.code(), status, "{size}");
        if status == 413 {
            assert_eq!(response.error(), "http: request body too large");
        }
    }
}

#[tokio::test]
async fn every_response_has_vaults_headers() {
    let (_cluster, nodes, token) = Cluster::start(1).await;
    for (method, path) in [
        ("GET", "sys/health"),
        ("GET", "sys/mounts"),
        ("POST", "sys/mounts/kv"),
        ("GET", "nothere/x"),
        ("FOO", "sys/mounts"),
        ("GET", "kv/%00"),
    ] {
        let response = nodes[0].call(method, path, &token, MOUNT).await;
        for (name, value) in [
            ("cache-control", "no-store"),
            ("content-type", "application/json"),
            (
                "strict-transport-security",
                "max-age=31536000; includeSubDomains",
            ),
        ] {
            assert_eq!(response.headers[name], value, "{method} {path}");
        }
        // A JSON body ends in a newline, as Go's encoder writes it.
        assert!(response.body.is_empty() || response.body.ends_with(b"\n"));
    }
}

proptest::proptest! {
    #![proptest_config(proptest::test_runner::Config { cases: 64, ..Default::default() })]

    #[test]
    fn no_request_brings_the_server_down(
        method in "(GET|PUT|POST|LIST|DELETE|PATCH|HEAD|OPTIONS)",
        path in "[ -~]{0,40}",
        body in proptest::collection::vec(proptest::prelude::any::<u8>(), 0..80),
    ) {
        let escaped: String = path.bytes().map(|byte| match byte {
            b'/' => "/".to_owned(),
            byte => format!("%{byte:02x}"),
        }).collect();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        let code = runtime.block_on(async {
            let (_cluster, nodes, token) = Cluster::start(1).await;
            let mut http_request = request(&method, &escaped, &token, "");
            *http_request.body_mut() = Bytes::from(body);
            nodes[0].send(http_request).await.code()
        });
        proptest::prop_assert!(code < 500, "{} {}: {}", method, path, code);
    }
}

/// An attacker with the barrier keys and write access to the disk forges values without the HSM.
#[tokio::test]
async fn a_value_without_the_layer_of_its_kind_is_not_accepted() {
    let (cluster, nodes, token) = Cluster::start(1).await;
    for (path, body) in [("sys/mounts/wrapped", WRAPPED), ("wrapped/a", r#"{"a":1}"#)] {
        let answer = nodes[0].call("PUT", path, &token, body).await;
        assert_eq!(answer.code(), 204, "{answer:?}");
    }
    let read = || nodes[0].call("GET", "wrapped/a", &token, "");
    assert_eq!(read().await.code(), 200);
    // What the mount's values and the token's entry look like, and what the other kind would.
    for (prefix, other_layer) in [("logical/", b"H"), ("sys/token/root/", b"W")] {
        let stored = cluster.stored();
        let found = stored
            .iter()
            .find(|(key, _)| key.starts_with(prefix.as_bytes()));
        let (key, value) = found.unwrap();
        let other = [other_layer, &value[1..]].concat();
        for (layer, forged, code) in [
            ("barrier only", value.slice("W00000000".len()..), 500),
            ("the other", other.into(), 500),
            ("its own", value.clone(), 200),
        ] {
            cluster
                .apply(StoredBatch {
                    request_id: uuid::Uuid::new_v4().into_bytes(),
                    puts: vec![(key.clone(), forged)],
                    ..StoredBatch::default()
                })
                .unwrap();
            let answer = read().await;
            assert_eq!(answer.code(), code, "{prefix} with {layer}: {answer:?}");
        }
    }
}
