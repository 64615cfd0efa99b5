//! What the `vault` command and the Terraform provider need from `sys`. The responses are those of
//! Vault 2.0.1 Community.

use std::sync::atomic::Ordering;

use serde_json::{Value, json};

use super::check;
use crate::support::{lab::Lab, request};

#[tokio::test]
async fn debug_and_usage_get_what_they_read() {
    let lab = Lab::new(2).await;
    let none = || Value::Null;
    let status = json!({ "data": { "mode": "disabled" } });
    check(
        &lab.nodes[1],
        "",
        &[("GET", "sys/replication/status", none(), 200, status)],
    )
    .await;
    let report = json!({ "data": {
        "start_time": "2026-01-01T00:00:00Z", "end_time": "2026-02-01T00:00:00Z", "by_namespace": [], "total": { "clients": 0 },
    } });
    #[rustfmt::skip]
    check(&lab.nodes[1], &lab.root, &[
        ("GET", "sys/internal/counters/activity?start_time=2026-01-01T00:00:00Z&end_time=1769904000", none(), 200, report),
        ("GET", "sys/internal/counters/activity?end_time=x", none(), 400, json!("end_time is not an RFC 3339 time")),
        ("GET", "sys/pprof/heap", none(), 400, none()),
        ("GET", "sys/pprof/profile?seconds=5", none(), 400, none()),
    ]).await;
    let usage = lab
        .call(0, "GET sys/internal/counters/activity", &lab.root, none())
        .await;
    assert!(
        usage.json()["warnings"][0]
            .as_str()
            .unwrap()
            .starts_with("clients are not counted")
    );
}

#[tokio::test]
async fn reloading_a_built_in_plugin_succeeds() {
    let lab = Lab::new(2).await;
    lab.role(json!({})).await;
    let reloaded = || json!({ "warnings": null });
    let nothing = || json!({ "warnings": ["no plugins were reloaded"] });
    let (backend, runtimes) = (
        "sys/plugins/reload/backend",
        json!({ "data": { "runtimes": [] } }),
    );
    #[rustfmt::skip]
    check(&lab.nodes[1], &lab.root, &[
        ("PUT", backend, json!({ "plugin": "kv", "mounts": null, "scope": "" }), 200, reloaded()),
        ("PUT", backend, json!({ "mounts": "kv/,auth/approle", "scope": "global" }), 202, reloaded()),
        ("PUT", backend, json!({ "plugin": "pki" }), 200, nothing()),
        ("PUT", backend, json!({ "mounts": ["approle"] }), 400, json!("cannot fetch mount entry on \"approle/\"")),
        ("PUT", backend, json!({}), 400, json!("plugin or mounts must be provided")),
        ("PUT", backend, json!({ "plugin": "kv", "mounts": "kv" }), 400, json!("plugin and mounts are mutually exclusive")),
        ("PUT", backend, json!({ "plugin": "kv", "scope": "x" }), 400, json!("reload scope must be omitted or 'global'")),
        ("PUT", "sys/plugins/reload/secret/kv", json!({}), 200, reloaded()),
        ("PUT", "sys/plugins/reload/auth/approle", json!({}), 200, reloaded()),
        ("PUT", "sys/plugins/reload/auth/kv", json!({}), 200, nothing()),
        ("PUT", "sys/plugins/reload/x/kv", json!({}), 404, Value::Null),
        ("GET", "sys/plugins/runtimes/catalog", Value::Null, 200, runtimes.clone()),
        ("LIST", "sys/plugins/runtimes/catalog", Value::Null, 200, runtimes),
    ]).await;
    assert!(lab.set(backend, json!({ "plugin": "kv" })).await["data"]["reload_id"].is_string());
}

#[tokio::test]
async fn the_only_node_stays_the_leader_after_a_step_down() {
    let lab = Lab::new(1).await;
    lab.nodes[0].alone.store(true, Ordering::SeqCst);
    assert_eq!(lab.codes("PUT sys/step-down", &lab.root).await, [204]);
    assert_eq!(*lab.cluster.leader.lock().unwrap(), Some(0));
}

#[tokio::test]
async fn the_placeholder_for_a_missing_unlock_key_needs_sudo() {
    let lab = Lab::new(1).await;
    lab.set("sys/namespaces/n", json!({})).await;
    lab.set("sys/namespaces/api-lock/lock/n", json!({})).await;
    lab.set(
        "sys/policies/acl/u",
        crate::support::lab::policy_body("sys/*", &["update"]),
    )
    .await;
    let without_sudo = lab.token(json!({ "policies": ["u"] })).await;
    for (token, want) in [(&without_sudo, 400), (&lab.root, 200)] {
        let body = json!({ "unlock_key": "(not set)" });
        let response = lab
            .call(0, "PUT sys/namespaces/api-lock/unlock/n", token, body)
            .await;
        assert_eq!(response.code(), want, "{response:?}");
    }
}

#[tokio::test]
async fn a_wrapped_secret_id_shows_its_accessor() {
    let lab = Lab::new(1).await;
    lab.role(json!({})).await;
    lab.set("auth/approle/role/s", json!({})).await;
    lab.set("kv/b", json!({ "secret_id_accessor": "data" }))
        .await;
    let wrap_info = async |method: &str, path: &str| {
        let mut request = request(method, path, &lab.root, "");
        request.headers_mut().insert("x-vault-wrap-ttl", 60.into());
        lab.nodes[0].send(request).await.json()["wrap_info"].clone()
    };
    let info = wrap_info("POST", "auth/approle/role/s/secret-id").await;
    let secret_id = lab
        .set("sys/wrapping/unwrap", json!({ "token": info["token"] }))
        .await;
    assert!(info["wrapped_accessor"].is_string(), "{info}");
    assert_eq!(
        info["wrapped_accessor"],
        secret_id["data"]["secret_id_accessor"]
    );
    let info = wrap_info("GET", "kv/b").await;
    assert!(
        info["token"].is_string() && info["wrapped_accessor"].is_null(),
        "{info}"
    );
}

#[tokio::test]
async fn a_policy_name_is_converted_with_a_warning() {
    let lab = Lab::new(1).await;
    let policy = crate::support::lab::policy_body("kv/*", &["read"]);
    let warned = json!({ "warnings": ["policy name was converted to web"] });
    #[rustfmt::skip]
    check(&lab.nodes[0], &lab.root, &[
        ("PUT", "sys/policies/acl/Web", policy.clone(), 200, warned.clone()),
        ("PUT", "sys/policy/WEB", policy.clone(), 200, warned),
        ("PUT", "sys/policies/acl/web", policy.clone(), 204, Value::Null),
        ("PUT", "sys/policies/acl/web", json!({ "policy": policy["policy"], "cas": 0 }), 400, Value::Null),
    ]).await;
}

#[tokio::test]
async fn only_a_gcp_mount_is_tuned_by_the_path_of_its_configuration() {
    let lab = Lab::new(1).await;
    for (kind, status) in [("gcp", 204), ("userpass", 400)] {
        lab.set(&format!("sys/auth/{kind}"), json!({ "type": kind }))
            .await;
        let tune = format!("POST sys/mounts/auth/{kind}/config/tune");
        let tuned = lab
            .call(0, &tune, &lab.root, json!({ "description": "a" }))
            .await;
        assert_eq!(tuned.code(), status, "{kind}");
    }
}
