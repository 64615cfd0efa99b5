//! Mounts: concurrent, interrupted and repeated changes, and visibility in listings.

use std::sync::{Arc, atomic::Ordering};

use bytes::Bytes;
use serde_json::json;

use crate::support::{Cluster, Fault, repeated, request};

const MOUNT: &str = r#"{"type":"kv"}"#;

#[tokio::test]
async fn mounts_enabled_at_once_do_not_overwrite_each_other() {
    let (_cluster, nodes, token) = Cluster::start(2).await;
    let many = (0..12).map(|number| {
        let (node, token) = (Arc::clone(&nodes[number % 2]), token.clone());
        async move {
            let path = format!("sys/mounts/team{}/kv", number / 2);
            node.call("POST", &path, &token, MOUNT).await.code()
        }
    });
    let mut codes = futures_util::future::join_all(many).await;
    codes.sort_unstable();
    assert_eq!(
        codes,
        [[204; 6], [400; 6]].concat(),
        "one of each pair wins"
    );
    let mounts = nodes[1].call("GET", "sys/mounts", &token, "").await.json();
    for number in 0..6 {
        assert_eq!(mounts["data"][format!("team{number}/kv/")]["type"], "kv");
    }
}

/// Two names are written while 600 are listed: never the second without the first.
#[tokio::test]
async fn a_listing_is_of_one_moment() {
    let (cluster, nodes, token) = Cluster::start(1).await;
    let node = &nodes[0];
    let send = |method, path, body| node.call(method, path, &token, body);
    send("POST", "sys/mounts/kv", MOUNT).await;
    send("PUT", "kv/b", r#"{"a":1}"#).await;
    let stored = cluster.stored();
    let (key, _) = stored.iter().find(|(key, _)| key.ends_with(b"/b")).unwrap();
    let near = |name: &str| [&key[..key.len() - 1], name.as_bytes()].concat();
    {
        let mut state = cluster.state.lock().unwrap();
        let many = (0..600).map(|number| (near(&format!("m{number:03}")), (1, Bytes::new())));
        state.map.extend(many);
    }
    *cluster.concurrent_keys.lock().unwrap() = vec![near("a"), near("z")];
    let listed = send("LIST", "kv", "").await.json();
    let names = listed["data"]["keys"].as_array().unwrap();
    assert_eq!(
        (
            names.len(),
            names.contains(&json!("a")),
            names.contains(&json!("z"))
        ),
        (601, false, false)
    );
}

#[tokio::test]
async fn disabling_removes_the_data_and_leaves_the_neighbours() {
    let (cluster, nodes, token) = Cluster::start(1).await;
    let node = &nodes[0];
    for mount in ["kv", "kv2"] {
        node.call("POST", &format!("sys/mounts/{mount}"), &token, MOUNT)
            .await;
    }
    for number in 0..1200 {
        let path = format!("kv/{}/s{number:04}", number % 3);
        assert_eq!(
            node.call("PUT", &path, &token, r#"{"a":1}"#).await.code(),
            204
        );
    }
    node.call("PUT", "kv/0", &token, r#"{"a":1}"#).await;
    node.call("PUT", "kv2/s", &token, r#"{"a":1}"#).await;
    let listed = node.call("LIST", "kv", &token, "").await.json();
    assert_eq!(listed["data"]["keys"], json!(["0", "0/", "1/", "2/"]));
    let listed = node.call("GET", "kv/1?list=true", &token, "").await.json();
    assert_eq!(listed["data"]["keys"].as_array().unwrap().len(), 400);

    assert_eq!(
        node.call("DELETE", "sys/mounts/kv", &token, "")
            .await
            .code(),
        204
    );
    let left = cluster.stored();
    let data = left.iter().filter(|(key, _)| key.starts_with(b"logical/"));
    assert_eq!(data.count(), 1, "only the neighbour's secret is left");
    assert_eq!(node.call("GET", "kv/0", &token, "").await.code(), 404);
    assert_eq!(node.call("GET", "kv2/s", &token, "").await.code(), 200);
    // Enabled again, it starts empty.
    node.call("POST", "sys/mounts/kv", &token, MOUNT).await;
    assert_eq!(node.call("LIST", "kv", &token, "").await.code(), 404);
}

#[tokio::test]
async fn a_disable_that_was_cut_off_can_be_finished() {
    let (cluster, nodes, token) = Cluster::start(1).await;
    let node = &nodes[0];
    node.call("POST", "sys/mounts/kv", &token, MOUNT).await;
    node.call("PUT", "kv/a", &token, r#"{"a":1}"#).await;
    let disable = || request("DELETE", "sys/mounts/kv", &token, "");
    // The second commit of a disable removes data, the third the mount.
    for (faults, status) in [
        (&[Fault::None, Fault::Panic][..], 500),
        (&[Fault::None, Fault::None, Fault::Panic][..], 500),
        (&[Fault::None, Fault::Busy][..], 204),
        (&[][..], 204),
    ] {
        cluster.fail_next_commits(faults);
        assert_eq!(node.send(disable()).await.code(), status, "{faults:?}");
        assert_eq!(node.call("GET", "kv/a", &token, "").await.code(), 404);
        let mounts = node.call("GET", "sys/mounts", &token, "").await.json();
        assert_eq!(mounts["data"]["kv/"], json!(null));
    }
    let left = cluster.stored();
    assert!(!left.iter().any(|(key, _)| key.starts_with(b"logical/")));
}

#[tokio::test]
async fn unauthenticated_listings_follow_listing_visibility() {
    let (_cluster, nodes, token) = Cluster::start(1).await;
    let node = &nodes[0];
    node.call("POST", "sys/mounts/hidden", &token, MOUNT).await;
    let seen = r#"{"type":"kv","config":{"listing_visibility":"unauth"}}"#;
    node.call("POST", "sys/mounts/seen", &token, seen).await;
    let response = node.call("GET", "sys/internal/ui/mounts", "", "").await;
    let expected = json!({
        "auth": {},
        "secret": { "seen/": { "description": "", "options": {}, "type": "kv" } },
    });
    assert_eq!(response.json()["data"], expected);
}

#[tokio::test]
async fn a_cubbyhole_belongs_to_one_token() {
    let (cluster, nodes, token) = Cluster::start(2).await;
    let send = |method: &str, path: &str| {
        let request = request(method, path, &token, r#"{"a":1}"#);
        let node = Arc::clone(&nodes[1]);
        async move { node.send(request).await }
    };
    assert_eq!(send("PUT", "cubbyhole/a").await.code(), 204);
    let response = send("GET", "cubbyhole/a").await.json();
    assert_eq!(
        (&response["data"]["a"], &response["lease_duration"]),
        (&json!(1), &json!(0))
    );
    let accessor = send("GET", "auth/token/lookup-self").await.json();
    let accessor = accessor["data"]["accessor"].as_str().unwrap().to_owned();
    for (key, _) in cluster.stored() {
        let key = String::from_utf8_lossy(&key).into_owned();
        assert!(!key.contains(&accessor) && !key.contains(&token), "{key}");
    }
    assert_eq!(
        send("LIST", "cubbyhole").await.json()["data"]["keys"],
        json!(["a"])
    );
    assert_eq!(send("DELETE", "cubbyhole/a").await.code(), 204);
    assert_eq!(send("LIST", "cubbyhole").await.code(), 404);
}

#[tokio::test]
async fn enabling_an_engine_twice_by_loss_of_the_response_succeeds() {
    let (cluster, nodes, token) = Cluster::start(2).await;
    cluster.lost_responses.store(1, Ordering::SeqCst);
    let enable = || request("POST", "sys/mounts/kv", &token, MOUNT);
    assert_eq!(nodes[1].send(enable()).await.code(), 204);
    // The same from another client is a conflict.
    let again = nodes[1].send(enable()).await;
    assert_eq!(
        (again.code(), again.error().as_str()),
        (400, "path is already in use at kv/")
    );
}

#[tokio::test]
async fn a_mount_moves_once_and_says_how_it_went() {
    let (cluster, nodes, token) = Cluster::start(2).await;
    let node = &nodes[1];
    let send = |method: &str, path: &str, body: &str| {
        let request = request(method, path, &token, body);
        async move { node.send(request).await }
    };
    send("POST", "sys/mounts/kv", MOUNT).await;
    send("PUT", "kv/a", r#"{"a":1}"#).await;
    cluster.lost_responses.store(1, Ordering::SeqCst);
    let move_it = || send("POST", "sys/remount", r#"{"from":"kv","to":"team/kv"}"#);
    let moved = move_it().await.json();
    let id = moved["data"]["migration_id"].as_str().unwrap();
    let status = send("GET", &format!("sys/remount/status/{id}"), "").await;
    assert_eq!(
        status.json()["data"]["migration_info"],
        json!({ "source_mount": "kv/", "target_mount": "team/kv/", "status": "success" })
    );
    assert_eq!(send("GET", "team/kv/a", "").await.code(), 200);
    assert_eq!(move_it().await.error(), "no matching mount at \"kv/\"");
}

#[tokio::test]
async fn a_mount_gets_versions_and_keeps_its_secrets() {
    let (_cluster, nodes, token) = Cluster::start(2).await;
    let node = &nodes[1];
    let send = |method: &str, path: &str, body: &str| {
        let request = request(method, path, &token, body);
        async move { node.send(request).await }
    };
    send("POST", "sys/mounts/kv", MOUNT).await;
    send("PUT", "kv/team/a", r#"{"a":1}"#).await;
    let tune = |version: &str| format!(r#"{{"options":{{"version":"{version}"}}}}"#);
    let tuned = send("POST", "sys/mounts/kv/tune", &tune("2")).await;
    assert_eq!(tuned.code(), 204);
    let secret = send("GET", "kv/data/team/a", "").await.json();
    assert_eq!(secret["data"]["data"], json!({ "a": 1 }));
    assert_ne!(secret["data"]["metadata"]["created_time"], "");
    let names = send("LIST", "kv/metadata", "").await.json();
    assert_eq!(names["data"]["keys"], json!(["team/"]));
    let back = send("POST", "sys/mounts/kv/tune", &tune("1")).await;
    assert_eq!(back.error(), "cannot downgrade mount from version 2");
}

/// The first attempt of a request is held at its last step. Meanwhile a retry finishes on another
/// leader, and the mount is enabled again.
#[tokio::test]
async fn a_late_copy_of_a_disable_spares_the_mount_that_came_after_it() {
    let (cluster, nodes, token) = Cluster::start(2).await;
    let node = &nodes[0];
    let send = |method: &str, path: &str, body: &str| {
        let request = request(method, path, &token, body);
        async move { node.send(request).await.code() }
    };
    let disable = || repeated(request("DELETE", "sys/mounts/kv", &token, ""), 1);
    assert_eq!(send("POST", "sys/mounts/kv", MOUNT).await, 204);
    assert_eq!(send("PUT", "kv/a", r#"{"a":1}"#).await, 204);
    // The steps: out of routing, the data, the mount.
    cluster.fail_next_commits(&[Fault::None, Fault::None, Fault::Held]);
    let first = tokio::spawn({
        let (node, disable) = (Arc::clone(node), disable());
        async move { node.send(disable).await.code() }
    });
    cluster.held.notified().await;
    cluster.set_leader(Some(1));
    assert_eq!(nodes[1].send(disable()).await.code(), 204);
    cluster.set_leader(Some(0));
    assert_eq!(send("POST", "sys/mounts/kv", MOUNT).await, 204);
    assert_eq!(send("PUT", "kv/a", r#"{"a":2}"#).await, 204);
    cluster.resume_commit.notify_one();
    assert_eq!(first.await.unwrap(), 204);
    assert_eq!(send("GET", "kv/a", "").await, 200);
    // So does one that comes when all is over.
    assert_eq!(node.send(disable()).await.code(), 204);
    assert_eq!(send("GET", "kv/a", "").await, 200);
}

#[tokio::test]
async fn a_request_that_had_nothing_to_change_never_changes_anything() {
    let (_cluster, nodes, token) = Cluster::start(1).await;
    let disable = || repeated(request("DELETE", "sys/mounts/kv", &token, ""), 1);
    assert_eq!(nodes[0].send(disable()).await.code(), 204);
    let enable = request("POST", "sys/mounts/kv", &token, MOUNT);
    assert_eq!(nodes[0].send(enable).await.code(), 204);
    assert_eq!(nodes[0].send(disable()).await.code(), 204);
    let list = request("GET", "sys/mounts/kv", &token, "");
    assert_eq!(nodes[0].send(list).await.code(), 200);
}

#[tokio::test]
async fn an_enable_that_others_came_before_is_made_once() {
    let (cluster, nodes, token) = Cluster::start(1).await;
    let node = &nodes[0];
    let enable = || repeated(request("POST", "sys/mounts/kv", &token, MOUNT), 1);
    cluster.fail_next_commits(&[Fault::Held]);
    let first = tokio::spawn({
        let (node, enable) = (Arc::clone(node), enable());
        async move { node.send(enable).await.code() }
    });
    cluster.held.notified().await;
    let other = request("POST", "sys/mounts/other", &token, MOUNT);
    assert_eq!(node.send(other).await.code(), 204);
    cluster.resume_commit.notify_one();
    assert_eq!(first.await.unwrap(), 204);
    let disable = request("DELETE", "sys/mounts/kv", &token, "");
    assert_eq!(node.send(disable).await.code(), 204);
    assert_eq!(node.send(enable()).await.code(), 204);
    let read = request("GET", "sys/mounts/kv", &token, "");
    assert_eq!(node.send(read).await.code(), 400);
}

#[tokio::test]
async fn no_mount_exceeds_the_system_max_ttl() {
    let (_cluster, nodes, token) = Cluster::start(1).await;
    let body = r#"{"type":"kv","config":{"default_lease_ttl":"90000h"}}"#;
    let response = nodes[0].call("POST", "sys/mounts/kv", &token, body).await;
    assert_eq!(response.code(), 400);
    let why = "the default lease TTL exceeds the server's maximum of 2764800";
    assert_eq!(response.json()["errors"], json!([why]));
}
