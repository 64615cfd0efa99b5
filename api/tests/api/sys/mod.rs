//! The small endpoints under `sys/`. Messages that clients match on are Vault's.

mod authorization;
mod browsers;
mod caches;
mod console_sessions;
mod line_ends;
mod matched_errors;
mod mfa;
mod monitor;
mod namespaces;
mod plugins;
mod production_check;
mod quotas;
mod reference;
mod replication;
mod seal_member;
mod vault_clients;
mod vault_settings;

use std::sync::Arc;

use serde_json::{Value, json};
use strongroom_api::{ExpirySweeper, ports::LocalNode as _};

use crate::support::{Cluster, Fault, NOW_MS, TestNode, TestResponse, request};

/// Whether all that `wanted` says is in `found`.
fn holds(found: &Value, wanted: &Value) -> bool {
    match (found, wanted) {
        (Value::Object(found), Value::Object(wanted)) => wanted
            .iter()
            .all(|(name, wanted)| holds(found.get(name).unwrap_or(&Value::Null), wanted)),
        (found, wanted) => found == wanted,
    }
}

/// With time for passwords, which take long where nothing is optimised.
async fn send(
    node: &Arc<TestNode>,
    method: &str,
    path: &str,
    token: &str,
    body: &str,
) -> TestResponse {
    let settings = strongroom_api::HttpSettings::default();
    let service = strongroom_api::Service::client_api(node.port(), settings);
    TestResponse::fetch(&service, request(method, path, token, body)).await
}

/// Sends requests in order. A case is: method, path, body, expected status, and part of the
/// expected response or error message.
async fn check(node: &Arc<TestNode>, token: &str, cases: &[(&str, &str, Value, u16, Value)]) {
    for (method, path, body, status, wanted) in cases {
        let body = if body.is_null() {
            String::new()
        } else {
            body.to_string()
        };
        let response = send(node, method, path, token, &body).await;
        assert_eq!(
            response.code(),
            *status,
            "{method} {path} {body}: {response:?}"
        );
        let found = response.json();
        let is_right = match wanted.as_str() {
            Some(text) => response.error() == text,
            None => wanted.is_null() || holds(&found, wanted),
        };
        assert!(is_right, "{method} {path} {body}: {found}\nwanted {wanted}");
    }
}

#[tokio::test]
async fn tools_match_vault() {
    let (_cluster, nodes, token) = Cluster::start(2).await;
    let hello = "aGVsbG8=";
    let sum = |sum: &str| json!({ "data": { "sum": sum } });
    check(&nodes[1], &token, &[
        ("POST", "sys/tools/hash", json!({ "input": hello }), 200, sum("2cf24dba5fb0a30e26e83b2ac5b9e29e1b161e5c1fa7425e73043362938b9824")),
        ("POST", "sys/tools/hash/sha2-224", json!({ "input": hello, "algorithm": "sha3-256" }), 200, sum("ea09ae9cc6768c50fcee903ed054556e5bfc8347907f12598aa24193")),
        ("POST", "sys/tools/hash/sha2-384", json!({ "input": hello }), 200, sum("59e1748777448c69de6b800d7a33bbfb9ff1b463e44354c3553bcdb9c666fa90125a3c79f90397bdf5f6a13de828684f")),
        ("POST", "sys/tools/hash/sha2-512", json!({ "input": hello, "format": "base64" }), 200, sum("m3HSJL1i83hdltRq0+o9czGb+8KJDKra4t/3JRlnPKcjI8PZm6XBHXx6zG4UuMXaDEZjR1wuXDre9G9zvN7AQw==")),
        ("POST", "sys/tools/hash/sha3-224", json!({ "input": hello }), 200, sum("b87f88c72702fff1748e58b87e9141a42c0dbedc29a78cb0d4a5cd81")),
        ("POST", "sys/tools/hash", json!({ "input": hello, "algorithm": "sha3-256" }), 200, sum("3338be694f50c5f338814986cdf0686453a888b84f424d792af4b9202398f392")),
        ("POST", "sys/tools/hash/sha3-384", json!({ "input": hello }), 200, sum("720aea11019ef06440fbf05d87aa24680a2153df3907b23631e7177ce620fa1330ff07c0fddee54699a4c3ee0ee9d887")),
        ("POST", "sys/tools/hash/sha3-512", json!({ "input": hello }), 200, sum("75d527c368f2efe848ecf6b073a36767800805e9eef2b1857d5f984f036eb6df891d75f72d9b154518c1cd58835286d1da9a38deba3de98b5a53e5ed78a84976")),
        ("POST", "sys/tools/hash", json!({}), 200, sum("e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855")),
        ("POST", "sys/tools/hash/md5", json!({ "input": hello }), 400, json!("unsupported algorithm md5")),
        ("POST", "sys/tools/hash", json!({ "input": "!!" }), 400, json!("unable to decode input as base64")),
        ("POST", "sys/tools/random/0", json!({}), 400, json!("'bytes' cannot be less than 1")),
        ("POST", "sys/tools/random/10485761", json!({}), 400, json!("'bytes' should be less than 10485760")),
        ("POST", "sys/tools/random/zz", json!({}), 400, json!("error parsing url-set byte count: not a number")),
        ("POST", "sys/tools/random/8", json!({ "format": "x" }), 400, json!("unsupported encoding format \"x\"; must be \"hex\" or \"base64\"")),
    ]).await;
    for (path, body, len) in [
        ("sys/tools/random", json!({ "format": "hex" }), 64),
        ("sys/tools/random/8", json!({ "format": "hex" }), 16),
        ("sys/tools/random/all/8", json!({ "format": "hex" }), 16),
        ("sys/tools/random/seal", json!({ "bytes": "4" }), 8),
    ] {
        let call = || nodes[0].call("POST", path, &token, &body.to_string());
        let [one, other] = [call().await, call().await].map(|response| response.json());
        let bytes = one["data"]["random_bytes"].as_str().unwrap();
        assert_eq!(bytes.len(), len, "{path}");
        assert_ne!(one["data"], other["data"], "{path}");
    }
}

#[tokio::test]
async fn a_node_tells_of_itself() {
    let (_cluster, nodes, token) = Cluster::start(2).await;
    let none = || Value::Null;
    check(&nodes[1], &token, &[
        ("GET", "sys/host-info", none(), 200, json!({ "data": { "host": { "os": "linux" } } })),
        ("GET", "sys/config/state/sanitized", none(), 200, json!({ "data": { "storage": { "type": "raft" }, "api_addr": "https://10.0.0.1:8200" } })),
        ("GET", "sys/in-flight-req", none(), 200, none()),
        ("GET", "sys/internal/counters/tokens", none(), 200, json!({ "data": { "counters": { "service_tokens": { "total": 1 } } } })),
        ("GET", "sys/internal/counters/entities", none(), 200, json!({ "data": { "counters": { "entities": { "total": 0 } } } })),
        ("POST", "identity/entity", json!({ "name": "e" }), 200, none()),
        ("GET", "sys/internal/counters/entities", none(), 200, json!({ "data": { "counters": { "entities": { "total": 1 } } } })),
        ("GET", "sys/internal/counters/requests", none(), 404, json!("The functionality has been removed on this path")),
        ("GET", "sys/loggers", none(), 200, json!({ "data": { "api": "info", "raft": "info" } })),
        ("POST", "sys/loggers/raft", json!({ "level": "Debug" }), 204, none()),
        ("GET", "sys/loggers/raft", none(), 200, json!({ "data": { "raft": "debug" } })),
        ("GET", "sys/loggers/nosuch", none(), 200, json!({ "data": {} })),
        ("DELETE", "sys/loggers", none(), 204, none()),
        ("GET", "sys/loggers", none(), 200, json!({ "data": { "api": "info", "raft": "info" } })),
        ("POST", "sys/loggers/nosuch", json!({ "level": "trace" }), 400, json!("logger \"nosuch\" not found")),
        ("POST", "sys/loggers", json!({ "level": "zz" }), 400, json!("invalid level provided: unknown log level: zz")),
        ("POST", "sys/loggers", json!({}), 400, json!("level is required")),
        ("POST", "sys/seal", json!({}), 204, none()),
        ("GET", "sys/mounts", none(), 503, json!("Vault is sealed")),
        ("GET", "sys/seal-status", none(), 200, json!({ "sealed": true, "version": strongroom_api::VERSION })),
    ]).await;
    // Only the node that received the request is affected.
    check(
        &nodes[0],
        &token,
        &[("GET", "sys/mounts", none(), 200, none())],
    )
    .await;
}

/// Messages and values are Vault's, except for `retire_after`.
#[tokio::test]
async fn the_barrier_key_is_replaced_on_request_and_when_the_operator_wants() {
    let (cluster, nodes, token) = Cluster::start(2).await;
    let none = || Value::Null;
    let shown = |enabled: bool, interval: Value, max: u64| json!({ "data": { "enabled": enabled, "interval": interval, "max_operations": max } });
    let range = json!("max_operations must be in the range [1000000,3865470566]");
    check(&nodes[1], &token, &[
        ("GET", "sys/rotate/config", none(), 200, shown(true, json!(0), 3_865_470_566)),
        ("GET", "sys/rotate/config", none(), 200, json!({ "data": { "retire_after": "768h0m0s" } })),
        ("POST", "sys/rotate/config", json!({}), 204, none()),
        ("POST", "sys/rotate/config", json!({ "enabled": false }), 204, none()),
        ("POST", "sys/rotate/config", json!({ "interval": "1h" }), 400, json!("interval must be greater or equal to 24h0m0s")),
        ("POST", "sys/rotate/config", json!({ "interval": 86400 }), 204, none()),
        ("GET", "sys/rotate/keyring/config", none(), 200, shown(false, json!("24h0m0s"), 3_865_470_566)),
        ("POST", "sys/rotate/config", json!({ "max_operations": 999_999 }), 400, range.clone()),
        ("POST", "sys/rotate/config", json!({ "max_operations": 4_000_000_000_u64 }), 400, range),
        ("POST", "sys/rotate/keyring/config", json!({ "max_operations": 1_000_000, "interval": 0, "enabled": "true", "retire_after": "1h" }), 204, none()),
        ("GET", "sys/rotate/config", none(), 200, shown(true, json!(0), 1_000_000)),
        ("GET", "sys/rotate/config", none(), 200, json!({ "data": { "retire_after": "1h0m0s" } })),
        ("GET", "sys/rotate", none(), 405, none()),
    ]).await;
    assert!(cluster.changes.lock().unwrap().is_empty());
    check(
        &nodes[1],
        &token,
        &[
            ("PUT", "sys/rotate", none(), 204, none()),
            (
                "POST",
                "sys/rotate/keyring",
                json!({ "any": "thing" }),
                204,
                none(),
            ),
        ],
    )
    .await;
    assert_eq!(*cluster.changes.lock().unwrap(), ["rotated", "rotated"]);
}

#[tokio::test]
async fn what_a_node_waits_for_is_shown() {
    let (cluster, nodes, token) = Cluster::start(1).await;
    cluster.fail_next_commits(&[Fault::Held]);
    // The list covers the whole process, so no other test may use this path.
    let write = nodes[0].call("PUT", "cubbyhole/in-flight?x=1", &token, r#"{"a":1}"#);
    let inspect = async {
        cluster.held.notified().await;
        let response = nodes[0].call("GET", "sys/in-flight-req", &token, "").await;
        cluster.resume_commit.notify_one();
        response.json()
    };
    let (written, shown) = tokio::join!(write, inspect);
    assert_eq!(written.code(), 204);
    let waits = json!({
        "start_time": "2026-11-23T17:40:35Z",
        "client_remote_address": "127.0.0.1",
        "request_path": "/v1/cubbyhole/in-flight",
        "request_method": "PUT",
    });
    let mut shown = shown.as_object().unwrap().values();
    let found = shown.find(|shown| shown["request_path"] == waits["request_path"]);
    let mut found = found.unwrap().clone();
    // It came some milliseconds before.
    assert!(
        found["start_time"]
            .as_str()
            .unwrap()
            .starts_with("2026-11-23T17:40:3")
    );
    found["start_time"] = waits["start_time"].clone();
    assert_eq!(found, waits);
}

#[tokio::test]
async fn the_catalog_has_what_can_be_enabled() {
    let (_cluster, nodes, token) = Cluster::start(1).await;
    nodes[0].core().unwrap().storage().raise_feature_level(4);
    let none = || Value::Null;
    let response = nodes[0]
        .call("GET", "sys/plugins/catalog", &token, "")
        .await;
    let data = &response.json()["data"];
    for (kind, folder) in [("auth", "auth"), ("secret", "mounts")] {
        for name in data[kind].as_array().unwrap() {
            let name = name.as_str().unwrap();
            let path = format!("sys/{folder}/{name}");
            let one = format!("sys/plugins/catalog/{kind}/{name}");
            check(
                &nodes[0],
                &token,
                &[
                    ("POST", &path, json!({ "type": name }), 204, none()),
                    (
                        "GET",
                        &one,
                        none(),
                        200,
                        json!({ "data": { "name": name, "builtin": true } }),
                    ),
                ],
            )
            .await;
        }
    }
    check(
        &nodes[0],
        &token,
        &[
            (
                "LIST",
                "sys/plugins/catalog/auth",
                none(),
                200,
                json!({ "data": { "keys": data["auth"] } }),
            ),
            (
                "GET",
                "sys/plugins/catalog/auth/nosuch",
                none(),
                404,
                none(),
            ),
            ("LIST", "sys/plugins/catalog/nosuch", none(), 405, none()),
        ],
    )
    .await;
}

#[tokio::test]
async fn locked_users_are_listed_and_unlocked() {
    let (_cluster, nodes, token) = Cluster::start(1).await;
    let none = || Value::Null;
    check(&nodes[0], &token, &[
        ("POST", "sys/auth/up", json!({ "type": "userpass", "config": { "user_lockout_config": { "lockout_threshold": "1" } } }), 204, none()),
        ("POST", "auth/up/users/bob", json!({ "password": "pw" }), 204, none()),
        ("GET", "sys/locked-users", none(), 200, json!({ "data": { "total": 0, "by_namespace": [{ "namespace_id": "root", "namespace_path": "", "counts": 0, "mount_accessors": [] }] } })),
    ]).await;
    let wrong = r#"{"password":"no"}"#;
    let response = send(&nodes[0], "POST", "auth/up/login/bob", "", wrong).await;
    assert_eq!(response.code(), 400);
    let mounts = nodes[0].call("GET", "sys/auth", &token, "").await;
    let accessor = mounts.json()["data"]["up/"]["accessor"]
        .as_str()
        .unwrap()
        .to_owned();
    let of_mount = json!({ "mount_accessor": accessor, "counts": 1, "alias_identifiers": ["bob"] });
    let locked = json!({ "data": { "total": 1, "by_namespace": [{ "namespace_id": "root", "namespace_path": "", "counts": 1, "mount_accessors": [of_mount] }] } });
    let login = json!({ "password": "pw" });
    check(
        &nodes[0],
        &token,
        &[
            ("GET", "sys/locked-users", none(), 200, locked.clone()),
            (
                "GET",
                &format!("sys/locked-users?mount_accessor={accessor}"),
                none(),
                200,
                locked,
            ),
            (
                "GET",
                "sys/locked-users?mount_accessor=zz",
                none(),
                200,
                json!({ "data": { "total": 0 } }),
            ),
            ("POST", "auth/up/login/bob", login.clone(), 403, none()),
            (
                "POST",
                "sys/locked-users/zz/unlock/bob",
                json!({}),
                204,
                none(),
            ),
            ("POST", "auth/up/login/bob", login.clone(), 403, none()),
            (
                "POST",
                &format!("sys/locked-users/{accessor}/unlock/bob"),
                json!({}),
                204,
                none(),
            ),
            ("POST", "auth/up/login/bob", login, 200, none()),
        ],
    )
    .await;
}

#[tokio::test]
async fn versions_are_recorded_when_they_lead() {
    let (cluster, nodes, token) = Cluster::start(1).await;
    let list = || nodes[0].call("LIST", "sys/version-history", &token, "");
    assert_eq!(list().await.json()["data"]["keys"], json!([]));
    let core = strongroom_api::ports::LocalNode::core(&*nodes[0]).unwrap();
    let mut sweeper = ExpirySweeper::default();
    for _ in 0..2 {
        sweeper.sweep(&core, NOW_MS).await.unwrap();
    }
    let applied = cluster.applied();
    // The next leader of the same version.
    ExpirySweeper::default()
        .sweep(&core, NOW_MS + 5000)
        .await
        .unwrap();
    assert_eq!(cluster.applied(), applied);
    let data = list().await.json()["data"].clone();
    assert_eq!(data["keys"], json!([strongroom_api::VERSION]));
    let info = &data["key_info"][strongroom_api::VERSION];
    assert_eq!(info["timestamp_installed"], "2026-11-23T17:40:35Z");
    assert_eq!(
        (&info["previous_version"], &info["build_date"]),
        (&Value::Null, &json!("2026-11-23T00:00:00Z"))
    );
}

#[tokio::test]
async fn openapi_has_the_mounts_that_the_caller_sees() {
    let (_cluster, nodes, token) = Cluster::start(1).await;
    for (path, body) in [
        ("sys/mounts/team/kv", r#"{"type":"kv-v2"}"#),
        (
            "sys/policies/acl/p",
            r#"{"policy":"path \"team/kv/data/a\" { capabilities = [\"read\"] }"}"#,
        ),
    ] {
        assert_eq!(nodes[0].call("POST", path, &token, body).await.code(), 204);
    }
    let created = r#"{"policies":["p"],"no_default_policy":true}"#;
    let created = nodes[0]
        .call("POST", "auth/token/create", &token, created)
        .await;
    let some = created.json()["auth"]["client_token"]
        .as_str()
        .unwrap()
        .to_owned();
    for (token, query, path, has) in [
        (token.as_str(), "", "/team/kv/data/{path}", true),
        (&token, "", "/sys/tools/hash/{urlalgorithm}", true),
        (
            &token,
            "?generic_mount_paths=true",
            "/{team_kv_mount_path}/data/{path}",
            true,
        ),
        (&some, "", "/team/kv/data/{path}", true),
        (&some, "", "/sys/tools/hash/{urlalgorithm}", false),
        ("", "", "/team/kv/data/{path}", false),
    ] {
        let path_of = format!("sys/internal/specs/openapi{query}");
        let mut http_request = request("GET", &path_of, token, "");
        if token.is_empty() {
            http_request.headers_mut().remove("x-vault-token");
        }
        let document = nodes[0].send(http_request).await.json();
        assert_eq!(document["openapi"], "3.0.2", "{document}");
        assert_eq!(document["paths"].get(path).is_some(), has, "{path} {query}");
    }
}
