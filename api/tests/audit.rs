//! Audit devices in the pipeline: what happens is written down before it is answered.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::indexing_slicing,
    clippy::panic,
    reason = "a test may stop at the first surprise"
)]

mod support;

use serde_json::{Value, json};
use support::{Cluster, lab::Lab, request};

#[tokio::test]
async fn a_node_writes_what_it_answers_from_the_moment_a_device_is_enabled() {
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
        let answer = nodes[0].send(request(method, path, &token, body)).await;
        assert_eq!(answer.code(), code, "{method} {path}: {answer:?}");
    }
    let stranger = nodes[0]
        .send(request("GET", "kv/a", "hvs.nobodys", ""))
        .await;
    assert_eq!(stranger.code(), 403);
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
async fn a_login_that_ends_in_a_refusal_is_written_down_as_one() {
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
async fn only_the_headers_that_were_asked_for_are_written() {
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
    let mut asked = request("GET", "kv/a", &lab.root, "");
    for name in ["x-plain", "x-hashed", "x-other"] {
        asked.headers_mut().insert(name, "v".parse().unwrap());
    }
    assert_eq!(lab.nodes[0].send(asked).await.code(), 200);
    let text = std::fs::read_to_string(&file).unwrap();
    let last: Value = serde_json::from_str(text.lines().last().unwrap()).unwrap();
    assert_eq!(
        last["request"]["headers"],
        json!({ "x-plain": ["v"], "x-hashed": [hashed["hash"]] })
    );
}
