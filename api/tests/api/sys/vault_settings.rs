//! Settings of mounts, quotas and password policies that are stored from feature level 2 on.

use serde_json::{Value, json};

use super::check;
use crate::support::lab::{Lab, policy_body};

async fn read(lab: &Lab, path: &str) -> Value {
    lab.as_root(0, &format!("GET {path}")).await.json()["data"].clone()
}

#[tokio::test]
async fn mount_settings_are_dropped_with_a_warning_until_they_can_be_stored() {
    let lab = Lab::new(1).await;
    let config = json!({ "delegated_auth_accessors": ["a"], "identity_token_key": "default", "trim_request_trailing_slashes": true });
    let plain = read(&lab, "sys/mounts/kv").await["config"].clone();
    let enable = json!({ "type": "kv", "config": config });
    for (path, body) in [
        ("sys/mounts/old", &enable),
        ("sys/mounts/old/tune", &config),
    ] {
        let response = lab.set(path, body.clone()).await;
        assert_eq!(response["warnings"].as_array().unwrap().len(), 3, "{path}");
        assert_eq!(read(&lab, "sys/mounts/old").await["config"], plain);
    }
    lab.raise_level(strongroom_kit::feature::MAX_LEVEL);
    let stored = json!({ "data": { "config": config } });
    #[rustfmt::skip]
    check(&lab.nodes[0], &lab.root, &[
        ("POST", "sys/mounts/new", enable, 204, Value::Null),
        ("GET", "sys/mounts/new", Value::Null, 200, stored.clone()),
        ("POST", "sys/mounts/old/tune", config, 204, Value::Null),
        ("GET", "sys/mounts/old", Value::Null, 200, stored),
        ("POST", "sys/mounts/old/tune", json!({ "delegated_auth_accessors": [], "identity_token_key": "", "trim_request_trailing_slashes": false }), 204, Value::Null),
    ]).await;
    assert_eq!(read(&lab, "sys/mounts/old").await["config"], plain);
}

#[tokio::test]
async fn options_may_be_pairs_and_a_plugin_version_must_be_built_in() {
    let lab = Lab::new(1).await;
    let versioned = || json!({ "data": { "options": { "version": "2" } } });
    #[rustfmt::skip]
    check(&lab.nodes[0], &lab.root, &[
        ("POST", "sys/mounts/a", json!({ "type": "kv", "options": "version=2" }), 204, Value::Null),
        ("GET", "sys/mounts/a", Value::Null, 200, versioned()),
        ("POST", "sys/mounts/b", json!({ "type": "kv", "options": ["version=2"] }), 204, Value::Null),
        ("GET", "sys/mounts/b", Value::Null, 200, versioned()),
        ("POST", "sys/mounts/c", json!({ "type": "kv", "config": { "plugin_version": "v9.0.0" } }), 400, Value::Null),
        ("POST", "sys/mounts/a/tune", json!({ "plugin_version": "v0.26.2+builtin" }), 204, Value::Null),
    ]).await;
}

#[tokio::test]
async fn policies_see_the_path_without_its_trailing_slash() {
    let lab = Lab::new(2).await;
    lab.raise_level(strongroom_kit::feature::MAX_LEVEL);
    lab.role(json!({})).await;
    lab.set("sys/policies/acl/not-a", policy_body("kv/a", &["deny"]))
        .await;
    let token = lab.token(json!({ "policies": ["kv", "not-a"] })).await;
    let write = async |node: usize, path: &str| {
        lab.call(node, &format!("PUT {path}"), &token, json!({ "v": 2 }))
            .await
            .code()
    };
    assert_eq!(write(0, "kv/b/").await, 400);
    let trim = json!({ "trim_request_trailing_slashes": true });
    lab.set("sys/mounts/kv/tune", trim.clone()).await;
    lab.set("sys/auth/approle/tune", trim.clone()).await;
    for node in [0, 1] {
        assert_eq!(
            [write(node, "kv/b/").await, write(node, "kv/a/").await],
            [204, 403]
        );
        let login = lab
            .call(
                node,
                "POST auth/approle/login/",
                "",
                json!({ "role_id": "r" }),
            )
            .await;
        assert_eq!(login.code(), 200, "{login:?}");
    }
    assert_eq!(read(&lab, "kv/b").await["v"], 2);
    assert_eq!(
        lab.call(0, "POST sys/mounts/sys/tune", &lab.root, trim)
            .await
            .code(),
        400
    );
}

#[tokio::test]
async fn absolute_paths_are_exempt_from_rate_limits() {
    let lab = Lab::new(1).await;
    let field = "absolute_rate_limit_exempt_paths";
    assert_eq!(read(&lab, "sys/quotas/config").await[field], json!([]));
    lab.raise_level(strongroom_kit::feature::MAX_LEVEL);
    lab.set("sys/quotas/config", json!({ field: ["kv/a"] }))
        .await;
    assert_eq!(
        read(&lab, "sys/quotas/config").await[field],
        json!(["kv/a"])
    );
    lab.set(
        "sys/quotas/rate-limit/q",
        json!({ "rate": 1, "interval": 3600, "type": "rate-limit" }),
    )
    .await;
    // The first request makes the node read the new quota.
    for (path, want) in [("kv/a", 200), ("kv/b", 404), ("kv/b", 429), ("kv/a", 200)] {
        assert_eq!(lab.codes(&format!("GET {path}"), &lab.root).await, [want]);
    }
    lab.set("sys/quotas/config", json!({ field: [] })).await;
    assert_eq!(read(&lab, "sys/quotas/config").await[field], json!([]));
}

#[tokio::test]
async fn a_password_policy_keeps_its_entropy_source() {
    let lab = Lab::new(1).await;
    let path = "sys/policies/password/p";
    let body = |source: &str| json!({ "policy": r#"length = 10 rule "charset" { charset = "a" }"#, "entropy_source": source });
    assert!(lab.set(path, body("platform")).await["warnings"].is_array());
    assert_eq!(read(&lab, path).await["entropy_source"], Value::Null);
    lab.raise_level(strongroom_kit::feature::MAX_LEVEL);
    assert_eq!(lab.set(path, body("platform")).await, Value::Null);
    assert_eq!(read(&lab, path).await["entropy_source"], "platform");
    assert_eq!(
        lab.call(0, &format!("PUT {path}"), &lab.root, body("x"))
            .await
            .code(),
        400
    );
}
