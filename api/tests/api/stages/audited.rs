//! What is authorized, limited and audited, and what the records say.

use serde_json::{Value, json};

use super::{Device, with_header};
use crate::support::{
    lab::{Lab, policy_body},
    request,
};

const SNAPSHOT: &str = "sys/storage/raft/snapshot";
const TRANSFERS: [(&str, &str, &str, u16); 3] = [
    ("GET", SNAPSHOT, "read", 200),
    ("POST", SNAPSHOT, "update", 204),
    ("POST", "sys/storage/raft/snapshot-force", "update", 204),
];

#[tokio::test]
async fn snapshots_are_audited_on_every_node_whether_allowed_or_not() {
    for node in [0, 1] {
        for (method, path, operation, code) in TRANSFERS {
            let lab = Lab::new(2).await;
            let denied = lab.token(json!({ "policies": "kv" })).await;
            let mut device = Device::enable(&lab).await;
            for (token, code) in [(&lab.root, code), (&denied, 403)] {
                let response = lab.nodes[node].call(method, path, token, "file");
                assert_eq!(response.await.code(), code, "{method} {path}");
                let [asked, answered] = device.pair(path);
                assert_eq!(asked["request"]["operation"], operation);
                assert_eq!(asked["auth"]["policy_results"]["allowed"], code != 403);
                assert_eq!(answered["error"].is_string(), code == 403);
            }
        }
    }
}

#[tokio::test]
async fn a_restore_that_fails_is_audited_with_its_error() {
    let lab = Lab::new(1).await;
    let mut device = Device::enable(&lab).await;
    let empty = request("POST", SNAPSHOT, &lab.root, "");
    assert_eq!(lab.nodes[0].send(empty).await.code(), 400);
    assert_eq!(
        device.pair(SNAPSHOT)[1]["error"],
        "1 error occurred:\n\t* invalid request\n\n"
    );
}

#[tokio::test]
async fn without_a_working_audit_device_there_are_metrics_but_no_snapshots() {
    let lab = Lab::new(1).await;
    let device = Device::enable(&lab).await;
    let folder = device.file.parent().unwrap();
    std::fs::remove_dir_all(folder).unwrap();
    std::fs::write(folder, "in the way").unwrap();
    for (method, path, _, _) in TRANSFERS {
        let response = lab.nodes[0].call(method, path, &lab.root, "file");
        assert_eq!(response.await.code(), 500, "{method} {path}");
    }
    assert!(lab.cluster.restored.lock().unwrap().is_empty());
    assert_eq!(lab.codes("GET sys/metrics", &lab.root).await, [200]);
    std::fs::remove_file(folder).unwrap();
}

#[tokio::test]
async fn a_rules_conditions_hold_for_snapshots_and_metrics() {
    let lab = Lab::new(1).await;
    let rules = r#"
        path "sys/storage/raft/snapshot" { capabilities = ["read"], min_wrapping_ttl = "10s" }
        path "sys/metrics" { capabilities = ["read"], denied_parameters = { "format" = [] } }"#;
    lab.set("sys/policies/acl/p", json!({ "policy": rules }))
        .await;
    let token = lab.token(json!({ "policies": "p" })).await;
    let save = || request("GET", SNAPSHOT, &token, "");
    assert_eq!(lab.nodes[0].send(save()).await.code(), 403);
    // A snapshot cannot be wrapped, so asking for that does not satisfy the rule.
    let wrapped = with_header(save(), "x-vault-wrap-ttl", "60");
    assert_eq!(lab.nodes[0].send(wrapped).await.code(), 403);
    assert_eq!(lab.codes("GET sys/metrics", &token).await, [200]);
    let prometheus = "GET sys/metrics?format=prometheus";
    assert_eq!(lab.codes(prometheus, &token).await, [403]);
}

#[tokio::test]
async fn snapshots_metrics_and_invalid_tokens_count_against_rate_quotas() {
    let lab = Lab::new(2).await;
    lab.set("sys/quotas/rate-limit/all", json!({ "rate": 1 }))
        .await;
    // Every node has read the quota.
    lab.codes("GET sys/quotas/config", &lab.root).await;
    let save = format!("GET {SNAPSHOT}");
    for (request_line, token, code) in [
        (save.as_str(), lab.root.as_str(), 200),
        ("GET sys/metrics", &lab.root, 200),
        ("GET kv/a", "hvs.invalid", 403),
        ("PUT kv/a", "", 403),
        (&save, "hvs.invalid", 403),
    ] {
        lab.cluster.advance_secs(2);
        assert_eq!(
            lab.codes(request_line, token).await,
            [code; 2],
            "{request_line}"
        );
        assert_eq!(
            lab.codes(request_line, token).await,
            [429; 2],
            "{request_line}"
        );
    }
}

#[tokio::test]
async fn help_is_audited_as_help_and_never_wrapped() {
    let lab = Lab::new(1).await;
    let token = lab.token(json!({ "policies": "default" })).await;
    let mut device = Device::enable(&lab).await;
    for path in ["kv/a", "sys/health", "sys/metrics", SNAPSHOT] {
        let help = lab.wrapped(0, &format!("GET {path}?help=1"), &token).await;
        assert!(help.unwrap_err().json()["help"].is_string(), "{path}");
        assert_eq!(device.pair(path)[0]["request"]["operation"], "help");
    }
}

#[tokio::test]
async fn records_say_what_was_decided() {
    let lab = Lab::new(1).await;
    let two = json!({ "type": "kv", "options": { "version": "2" } });
    lab.set("sys/mounts/two", two).await;
    let no_sudo = policy_body("*", &["create", "read", "update"]);
    lab.set("sys/policies/acl/no-sudo", no_sudo).await;
    lab.set("sys/policies/acl/create", policy_body("*", &["create"]))
        .await;
    let no_sudo = lab.token(json!({ "policies": "no-sudo" })).await;
    let create = lab.token(json!({ "policies": "create" })).await;
    let mut device = Device::enable(&lab).await;
    for (request_line, token, operation, allowed) in [
        ("GET sys/audit", &no_sudo, "read", false),
        ("PUT kv/b", &no_sudo, "create", true),
        ("PUT kv/b", &no_sudo, "update", true),
        ("PUT two/data/b", &lab.root, "create", true),
        ("PUT two/data/b", &create, "update", false),
        ("PUT cubbyhole/b", &no_sudo, "create", true),
        ("PUT auth/token/roles/b", &create, "create", true),
        ("PUT sys/tools/random", &create, "update", false),
        ("GET nowhere/b", &no_sudo, "read", true),
    ] {
        let response = lab
            .call(0, request_line, token, json!({ "data": { "v": 1 } }))
            .await;
        assert_eq!(
            response.code() != 403,
            allowed,
            "{request_line}: {response:?}"
        );
        for record in device.pair(request_line.split_once(' ').unwrap().1) {
            assert_eq!(record["request"]["operation"], operation, "{request_line}");
            assert_eq!(
                record["auth"]["policy_results"]["allowed"], allowed,
                "{request_line}"
            );
        }
    }
}

#[tokio::test]
async fn requests_without_a_valid_token_are_audited_without_their_bodies() {
    let lab = Lab::new(1).await;
    let mut device = Device::enable(&lab).await;
    for token in ["hvs.invalid", ""] {
        for path in ["kv/a", "nowhere/a", "sys/mounts/x", SNAPSHOT] {
            let body = json!({ "v": "secret" });
            let response = lab.call(0, &format!("PUT {path}"), token, body).await;
            assert_eq!(response.code(), 403);
            for record in device.pair(path) {
                let error = record["error"].as_str().unwrap();
                assert!(error.contains(crate::support::token_error_message(token)));
                assert_eq!(record["request"]["data"], Value::Null);
                assert_eq!(record["auth"]["policy_results"], Value::Null);
                assert!(!record.to_string().contains("hvs.invalid"));
            }
        }
    }
}

#[tokio::test]
async fn invalid_tokens_cannot_fill_the_audit_device() {
    let lab = Lab::new(1).await;
    // Admitted, because it is stored; refused only by the pipeline.
    lab.set(
        "auth/token/roles/far",
        json!({ "token_bound_cidrs": "10.0.0.1" }),
    )
    .await;
    let far = lab
        .set("auth/token/create/far", json!({ "policies": "kv" }))
        .await;
    let far = far["auth"]["client_token"].as_str().unwrap();
    let mut device = Device::enable(&lab).await;
    let long = format!("PUT kv/{}", "a".repeat(8000));
    for token in ["hvs.invalid", far].into_iter().cycle().take(1000) {
        let body = json!({ "k".repeat(10_000): 1 });
        assert_eq!(lab.call(0, &long, token, body).await.code(), 403);
    }
    assert_eq!(device.records(&long[4..1028]).len(), 2 * 300);
    assert!(device.read < 2 * 300 * 2048, "{} bytes", device.read);

    assert_eq!(lab.codes("GET kv/a", &lab.root).await, [200]);
    device.pair("kv/a");
    lab.cluster.advance_secs(5);
    assert_eq!(lab.codes("GET kv/a", "hvs.invalid").await, [403]);
    let [asked, _] = device.pair("kv/a");
    let error = asked["error"].as_str().unwrap();
    assert!(error.contains("700 earlier requests"), "{error}");
}

#[tokio::test]
async fn an_identity_providers_tokens_in_metadata_are_hashed() {
    let lab = Lab::new(1).await;
    let mut device = Device::enable(&lab).await;
    let meta = json!({ "oauth2_refresh_token": "planted", "role": "staff" });
    let token = lab.token(json!({ "policies": "kv", "meta": meta })).await;
    assert_eq!(lab.codes("GET kv/a", &token).await, [200]);
    let [asked, _] = device.pair("kv/a");
    assert_eq!(asked["auth"]["metadata"]["role"], "staff");
    let text = std::fs::read_to_string(&device.file).unwrap();
    assert!(!text.contains("planted"), "{text}");
}

#[tokio::test]
async fn records_of_endpoints_for_anybody_are_short() {
    let lab = Lab::new(1).await;
    let mut device = Device::enable(&lab).await;
    let body = json!({ "k".repeat(20_000): 1 });
    for (path, query) in [
        ("sys/unseal", "?help=1"),
        ("sys/mfa/validate", ""),
        ("sys/decode-token", ""),
    ] {
        let before = device.read;
        lab.call(0, &format!("PUT {path}{query}"), "", body.clone())
            .await;
        device.pair(path);
        assert!(device.read - before < 10_000, "{path}");
    }
}

#[tokio::test]
async fn a_malformed_header_does_not_hide_an_invalid_token() {
    let lab = Lab::new(1).await;
    let mut device = Device::enable(&lab).await;
    let read = crate::support::request("GET", "kv/a", "hvs.invalid", "");
    let read = super::with_header(read, "x-vault-inconsistent", "x");
    assert_eq!(lab.nodes[0].send(read).await.code(), 403);
    device.pair("kv/a");
}

#[tokio::test]
async fn an_unwrap_that_no_policy_allows_is_recorded_as_denied() {
    let lab = Lab::new(1).await;
    let wrapping = lab.wrapped(0, "GET kv/a", &lab.root).await.unwrap();
    let token = lab
        .token(json!({ "policies": "kv", "no_default_policy": true }))
        .await;
    let mut device = Device::enable(&lab).await;
    let response = lab
        .call(
            0,
            "PUT sys/wrapping/unwrap",
            &token,
            json!({ "token": wrapping }),
        )
        .await;
    assert_eq!(response.code(), 403);
    for record in device.pair("sys/wrapping/unwrap") {
        assert_eq!(record["auth"]["policy_results"]["allowed"], false);
    }
}
