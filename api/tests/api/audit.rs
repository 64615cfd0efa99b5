//! Audit devices in the pipeline: a request is recorded before its response is sent.

use std::sync::atomic::Ordering;

use serde_json::{Value, json};

use crate::support::{
    Cluster,
    lab::{Lab, issued_token},
    request,
};

#[tokio::test]
async fn a_node_audits_from_the_moment_a_device_is_enabled() {
    let folder = std::env::temp_dir().join(format!("strongroom-audit-{}", std::process::id()));
    std::fs::create_dir_all(&folder).unwrap();
    let file = folder.join("audit.log");
    let (_cluster, nodes, token) = Cluster::start(1).await;
    let enable = json!({ "type": "file", "options": { "file_path": file } }).to_string();
    let mount = r#"{"type":"kv"}"#;
    for (method, path, body, code) in [
        ("POST", "sys/mounts/kv", mount, 204),
        ("PUT", "sys/audit/file", enable.as_str(), 204),
        ("PUT", "kv/a", r#"{"v":"hunter2"}"#, 204),
        ("GET", "kv/a", "", 200),
        ("GET", "kv/none", "", 404),
    ] {
        let response = nodes[0].call(method, path, &token, body).await;
        assert_eq!(response.code(), code, "{method} {path}: {response:?}");
    }
    let unauthenticated = nodes[0].call("GET", "kv/a", "hvs.nobodys", "").await;
    assert_eq!(unauthenticated.code(), 403);
    let text = std::fs::read_to_string(&file).unwrap();
    let records: Vec<Value> = text
        .lines()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect();
    let found = |kind: &str, path: &str| {
        let mut found = records.iter();
        found.find(|record| record["type"] == kind && record["request"]["path"] == path)
    };
    for path in ["kv/a", "kv/none"] {
        let asked = found("request", path).unwrap();
        let answered = found("response", path).unwrap_or_else(|| panic!("{text}"));
        assert_eq!(asked["request"]["id"], answered["request"]["id"]);
        assert_eq!(asked["auth"]["display_name"], "root");
    }
    let read = records
        .iter()
        .find(|record| record["response"]["data"]["v"].is_string());
    assert!(read.is_some(), "{text}");
    assert!(
        !text.contains("hunter2") && !text.contains(&token),
        "{text}"
    );
    std::fs::remove_dir_all(&folder).unwrap();
}

#[tokio::test]
async fn a_login_that_ends_in_a_refusal_is_recorded_as_one() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("audit.log");
    let lab = Lab::new(1).await;
    lab.role(json!({})).await;
    let first = lab.log_in(0).await.json();
    let entity = first["auth"]["entity_id"].as_str().unwrap().to_owned();
    let disabled = json!({ "disabled": true });
    lab.set(&format!("identity/entity/id/{entity}"), disabled)
        .await;
    let device = json!({ "type": "file", "options": { "file_path": file } });
    lab.set("sys/audit/file", device).await;
    assert_eq!(lab.log_in(0).await.code(), 403);
    let text = std::fs::read_to_string(&file).unwrap();
    let mut records = text
        .lines()
        .map(|line| serde_json::from_str::<Value>(line).unwrap());
    let refused = records.find(|record| {
        record["type"] == "response" && record["request"]["path"] == "auth/approle/login"
    });
    let refused = refused.unwrap_or_else(|| panic!("{text}"));
    let error = refused["error"].as_str().unwrap_or_default();
    assert!(error.contains("permission denied"), "{refused}");
}

#[tokio::test]
async fn each_record_says_of_its_caller_what_is_true_at_its_time() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("audit.log");
    let lab = Lab::new(1).await;
    let device = json!({ "type": "file", "options": { "file_path": file } });
    lab.set("sys/audit/file", device).await;
    let caller = async |token: &str| {
        assert_eq!(
            lab.call(0, "GET kv/a", token, Value::Null).await.code(),
            200
        );
        let text = std::fs::read_to_string(&file).unwrap();
        let last: Value = serde_json::from_str(text.lines().last().unwrap()).unwrap();
        last["auth"].clone()
    };
    let limited = lab.token(json!({ "policies": "kv", "num_uses": 5 })).await;
    assert_eq!(caller(&limited).await["remaining_uses"], 5);
    assert_eq!(caller(&limited).await["remaining_uses"], 4);

    // Batch tokens are not stored, so only their names distinguish them.
    let role = json!({ "token_policies": "kv", "token_type": "batch" });
    lab.role(role).await;
    let one = lab.log_in(0).await.json();
    // The barrier of these tests has no nonces.
    lab.cluster.advance_secs(1);
    let other = lab.log_in(0).await.json();
    assert_ne!(issued_token(&one), issued_token(&other));
    let before = caller(&issued_token(&one)).await;
    let others = caller(&issued_token(&other)).await;
    assert_ne!(others["client_token"], before["client_token"]);

    let entity = before["entity_id"].as_str().unwrap();
    let more = json!({ "policies": "all" });
    lab.set(&format!("identity/entity/id/{entity}"), more).await;
    let after = caller(&issued_token(&one)).await;
    assert_eq!(before["policies"], json!(["default", "kv"]));
    assert_eq!(after["policies"], json!(["all", "default", "kv"]));
}

#[tokio::test]
async fn only_the_headers_that_were_requested_are_written() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("audit.log");
    let lab = Lab::new(1).await;
    let device = json!({ "type": "file", "options": { "file_path": file } });
    lab.set("sys/audit/file", device).await;
    for (name, hmac) in [("X-Plain", false), ("X-Hashed", true)] {
        let path = format!("sys/config/auditing/request-headers/{name}");
        lab.set(&path, json!({ "hmac": hmac })).await;
    }
    let hashed = lab
        .set("sys/audit-hash/file", json!({ "input": "v" }))
        .await;
    let mut http_request = request("GET", "kv/a", &lab.root, "");
    for name in ["x-plain", "x-hashed", "x-other"] {
        http_request
            .headers_mut()
            .insert(name, "v".parse().unwrap());
    }
    assert_eq!(lab.nodes[0].send(http_request).await.code(), 200);
    let text = std::fs::read_to_string(&file).unwrap();
    let last: Value = serde_json::from_str(text.lines().last().unwrap()).unwrap();
    assert_eq!(
        last["request"]["headers"],
        json!({ "x-plain": ["v"], "x-hashed": [hashed["hash"]] })
    );
}

#[tokio::test]
async fn the_first_record_of_a_new_device_has_its_headers_on_every_node() {
    for (node, method) in [(0, "GET"), (1, "GET"), (1, "PUT")] {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("audit.log");
        let lab = Lab::new(2).await;
        let header = "sys/config/auditing/request-headers/X-Plain";
        lab.set(header, json!({ "hmac": false })).await;
        let device = json!({ "type": "file", "options": { "file_path": file } });
        lab.set("sys/audit/file", device).await;
        let mut http_request = request(method, "kv/a", &lab.root, r#"{"v":2}"#);
        http_request
            .headers_mut()
            .insert("x-plain", "v".parse().unwrap());
        assert!(lab.nodes[node].send(http_request).await.status.is_success());
        let text = std::fs::read_to_string(&file).unwrap();
        let last: Value = serde_json::from_str(text.lines().last().unwrap()).unwrap();
        let headers = &last["request"]["headers"];
        assert_eq!(*headers, json!({ "x-plain": ["v"] }), "{method} on {node}");
    }
}

/// Enables a device, and puts a file where its folder was: `logs`.
async fn break_the_only_device(lab: &Lab) -> tempfile::TempDir {
    let top = tempfile::tempdir().unwrap();
    let folder = top.path().join("logs");
    let device = json!({ "type": "file", "options": { "file_path": folder.join("audit.log") } });
    lab.set("sys/audit/file", device).await;
    std::fs::remove_dir_all(&folder).unwrap();
    std::fs::write(&folder, "in the way").unwrap();
    top
}

#[tokio::test]
async fn while_no_device_can_write_nothing_is_shown_and_nothing_is_changed() {
    let lab = Lab::new(1).await;
    let once = lab.set("auth/token/create", json!({ "num_uses": 1 })).await;
    let once = once["auth"]["client_token"].as_str().unwrap();
    let send = |method, path, token, body| lab.nodes[0].call(method, path, token, body);
    let before = send("GET", "kv/a", &lab.root, "").await.json();

    let top = break_the_only_device(&lab).await;
    let mut wrapped = request("GET", "kv/a", &lab.root, "");
    let ttl = "60".parse().unwrap();
    wrapped.headers_mut().insert("x-vault-wrap-ttl", ttl);
    let applied = lab.cluster.applied();
    let refused = [
        send("GET", "kv/a", &lab.root, "").await,
        send("GET", "kv/none", &lab.root, "").await,
        send("LIST", "kv", &lab.root, "").await,
        send("GET", "kv/a", once, "").await,
        send("PUT", "kv/a", &lab.root, r#"{"v":"other"}"#).await,
        lab.nodes[0].send(wrapped).await,
    ];
    for response in &refused {
        assert_eq!(response.code(), 500, "{response:?}");
        assert_eq!(response.json(), refused[0].json());
    }
    assert_eq!(lab.cluster.applied(), applied);

    std::fs::remove_file(top.path().join("logs")).unwrap();
    let after = send("GET", "kv/a", once, "").await;
    assert_eq!(
        (after.code(), &after.json()["data"]),
        (200, &before["data"])
    );
}

#[tokio::test]
async fn the_hsm_unwraps_no_secret_before_a_device_has_the_request() {
    let lab = Lab::new(2).await;
    let mount = json!({ "type": "kv", "seal_wrap": true });
    lab.set("sys/mounts/wrapped", mount).await;
    lab.set("wrapped/a", json!({ "v": 1 })).await;
    let _top = break_the_only_device(&lab).await;
    let read = |path| lab.as_root(1, path);
    // The node reads its token and its settings.
    assert_eq!(read("GET kv/a").await.code(), 500);
    let before = lab.cluster.unwraps.load(Ordering::SeqCst);
    assert_eq!(read("GET wrapped/a").await.code(), 500);
    assert_eq!(lab.cluster.unwraps.load(Ordering::SeqCst), before);
}

#[tokio::test]
async fn a_look_up_without_a_record_of_its_response_waits_for_that_of_its_request() {
    let lab = Lab::new(1).await;
    let mount = json!({ "type": "kv", "options": { "version": "2" } });
    lab.set("sys/mounts/two", mount).await;
    lab.set("two/data/a", json!({ "data": { "v": 1 } })).await;
    // A version whose data is missing counts as a write conflict, which gets no response record.
    {
        let mut state = lab.cluster.state.lock().unwrap();
        state.map.retain(|key, _| !key.ends_with(b"/versions/a.1"));
    }
    let read = || lab.as_root(0, "GET two/data/a");
    assert_eq!(read().await.code(), 503);
    let _top = break_the_only_device(&lab).await;
    assert_eq!(read().await.code(), 500);
}
