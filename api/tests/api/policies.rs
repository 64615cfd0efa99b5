//! Policies and handlers must read a request the same way.

use serde_json::{Value, json};
use strongroom_api::ports::LocalNode as _;

use crate::support::lab::Lab;

#[tokio::test]
async fn another_spelling_does_not_escape_a_rule_in_any_namespace() {
    let lab = Lab::new(1).await;
    lab.set("sys/namespaces/Shop", json!({})).await;
    lab.set("sys/auth/Corp", json!({ "type": "approle" })).await;
    lab.set("Shop/sys/auth/Corp", json!({ "type": "approle" }))
        .await;
    let body = json!({ "policy": "path \"a\" {}" });
    // The token's namespace, and the request's relative to it.
    for (own, below) in [("", ""), ("Shop/", ""), ("", "Shop/")] {
        let policy = format!(
            r#"path "*" {{ policy = "sudo" }}
            path "{below}sys/policies/acl/own" {{ policy = "read" }}
            path "{below}identity/group/name/Admins" {{ policy = "deny" }}
            path "{below}auth/Corp/role/web" {{ policy = "deny" }}"#
        );
        let token = lab.token_with(own, &policy).await;
        for (method, path, is_allowed) in [
            ("DELETE", "sys/policies/acl/own/", false),
            ("POST", "sys/policies/acl/OWN", false),
            ("POST", "sys/policies/acl/OTHER", true),
            ("POST", "identity/group/name/admins", false),
            ("POST", "identity/group/name/users", true),
            ("POST", "auth/Corp/role/WEB", false),
            ("POST", "auth/Corp/role/OTHER", true),
        ] {
            let request_line = format!("{method} {own}{below}{path}");
            let response = lab.call(0, &request_line, &token, body.clone()).await;
            assert_eq!(response.status.is_success(), is_allowed, "{request_line}");
            assert_eq!(response.code() == 403, !is_allowed, "{request_line}");
        }
    }
}

#[tokio::test]
async fn a_rule_for_a_folder_of_policies_does_not_reach_the_policy_of_that_name() {
    let lab = Lab::new(1).await;
    let policy = r#"path "sys/policies/acl/kv/*" { policy = "write" }"#;
    let token = lab.token_with("", policy).await;
    for (request_line, token, status) in [
        ("GET sys/policies/acl/kv/", &token, 404),
        ("DELETE sys/policies/acl/kv/", &token, 400),
        ("GET sys/policies/acl/kv", &lab.root, 200),
    ] {
        let response = lab.call(0, request_line, token, Value::Null).await;
        assert_eq!(response.code(), status, "{request_line}");
    }
}

#[tokio::test]
async fn a_list_field_holds_only_what_the_policy_allows() {
    let lab = Lab::new(1).await;
    lab.set("sys/auth/approle", json!({ "type": "approle" }))
        .await;
    let policy = r#"path "auth/approle/role/+" {
        policy = "write"
        allowed_parameters = { token_policies = ["dev-*"] }
        denied_parameters = { token_policies = ["dev-admin"] }
    }"#;
    let token = lab.token_with("", policy).await;
    for (policies, is_allowed) in [
        (json!("dev-a, dev-b"), true),
        (json!(["dev-a", "dev-b"]), true),
        (json!("dev-a,admin"), false),
        (json!(["dev-a", "admin"]), false),
        (json!("dev-ADMIN"), false),
    ] {
        let body = json!({ "token_policies": policies });
        let response = lab.call(0, "POST auth/approle/role/r", &token, body).await;
        assert_eq!(response.status.is_success(), is_allowed, "{policies}");
    }
    let role = lab.as_root(0, "GET auth/approle/role/r").await;
    assert_eq!(
        role.json()["data"]["token_policies"],
        json!(["dev-a", "dev-b"])
    );
}

#[tokio::test]
async fn a_listing_is_explained_as_it_is_decided() {
    let lab = Lab::new(1).await;
    let token = lab
        .token_with("", r#"path "kv/*" { capabilities = ["list"] }"#)
        .await;
    assert_eq!(
        lab.call(0, "LIST kv", &token, Value::Null).await.code(),
        200
    );
    let question = json!({ "paths": ["kv"], "operation": "list", "token": token });
    let explained = lab.set("sys/capabilities/explain", question).await;
    assert_eq!(explained["data"]["paths"]["kv"]["allowed"], true);
}

#[tokio::test]
async fn merging_entities_requires_sudo_from_feature_level_3() {
    let lab = Lab::new(1).await;
    let core = lab.nodes[0].core().unwrap();
    for (level, capabilities, status) in [
        (2, r#""update""#, 204),
        (2, r#""read""#, 403),
        (3, r#""update""#, 403),
        (3, r#""update", "sudo""#, 204),
    ] {
        core.storage().raise_feature_level(level);
        let policy = format!(r#"path "identity/entity/*" {{ capabilities = [{capabilities}] }}"#);
        let token = lab.token_with("", &policy).await;
        let from = lab.set("identity/entity", json!({})).await;
        let to = lab.set("identity/entity", json!({})).await;
        let ids =
            json!({ "from_entity_ids": [from["data"]["id"]], "to_entity_id": to["data"]["id"] });
        let response = lab.call(0, "POST identity/entity/merge", &token, ids).await;
        assert_eq!(response.code(), status, "level {level}: {capabilities}");
    }
}
