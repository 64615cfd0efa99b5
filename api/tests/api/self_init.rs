//! What a self-initialization may do, and whether it has left an administrator.

use serde_json::{Value, json};
use strongroom_api::{ports::LocalNode as _, self_init::require_administrator};
use strongroom_kit::feature::MAX_LEVEL;

use crate::support::lab::Lab;

const NO_LOGIN: &str = "no configured auth method";
const NO_POLICY: &str = "no user, role or group gets";

async fn initializing(method: &str) -> Lab {
    let lab = Lab::new(1).await;
    lab.raise_level(MAX_LEVEL);
    lab.nodes[0].core().unwrap().begin_self_initialization();
    for (name, capability) in [("admin", "update"), ("denied", "deny")] {
        let policy = format!(r#"path "*" {{ capabilities = ["{capability}"] }}"#);
        lab.set(&format!("sys/policy/{name}"), json!({ "policy": policy }))
            .await;
    }
    lab.set("sys/auth/m", json!({ "type": method })).await;
    lab
}

/// Sends a write, and checks what is missing afterwards.
async fn step(lab: &Lab, path: &str, body: Value, missing: Option<&str>) -> Value {
    let mut response = lab.set(path, body).await;
    match (
        require_administrator(&lab.nodes[0].core().unwrap()).await,
        missing,
    ) {
        (Ok(()), None) => {}
        (Err(error), Some(text)) if error.to_string().contains(text) => {}
        other => panic!("{path}: {other:?}"),
    }
    response["data"].take()
}

async fn accessor(lab: &Lab) -> Value {
    lab.as_root(0, "GET sys/auth/m").await.json()["data"]["accessor"].take()
}

#[tokio::test]
#[rustfmt::skip]
async fn a_user_needs_the_policy_an_enabled_entity_and_no_mfa() {
    let lab = &initializing("userpass").await;
    step(lab, "auth/m/users/ann", json!({ "password": "p", "policies": "admin" }), None).await;
    step(lab, "auth/m/users/ann", json!({ "policies": "admin,denied" }), Some(NO_POLICY)).await;
    step(lab, "auth/m/users/ann", json!({ "policies": "amdin" }), Some(NO_POLICY)).await;
    let entity = step(lab, "identity/entity/name/e", json!({ "policies": "admin" }), Some(NO_POLICY)).await;
    let alias = json!({ "name": "ann", "canonical_id": entity["id"], "mount_accessor": accessor(lab).await });
    step(lab, "identity/entity-alias", alias, None).await;
    step(lab, "identity/entity/name/e", json!({ "disabled": true }), Some(NO_POLICY)).await;
    step(lab, "identity/entity/name/e", json!({ "disabled": false }), None).await;
    let totp = step(lab, "identity/mfa/method/totp", json!({ "issuer": "i" }), None).await;
    let enforcement = json!({ "mfa_method_ids": [totp["method_id"]], "auth_method_types": ["userpass"] });
    step(lab, "identity/mfa/login-enforcement/all", enforcement, Some("MFA")).await;
}

#[tokio::test]
#[rustfmt::skip]
async fn generated_approle_credentials_are_known_to_nobody() {
    let lab = &initializing("approle").await;
    step(lab, "auth/m/role/a", json!({ "token_policies": "admin" }), Some(NO_LOGIN)).await;
    step(lab, "auth/m/role/a/custom-secret-id", json!({ "secret_id": "one" }), Some(NO_LOGIN)).await;
    step(lab, "auth/m/role/b", json!({ "token_policies": "admin", "role_id": "b" }), Some(NO_LOGIN)).await;
    step(lab, "auth/m/role/b/secret-id", json!({}), Some(NO_LOGIN)).await;
    step(lab, "auth/m/role/b/custom-secret-id", json!({ "secret_id": "two" }), None).await;
}

#[tokio::test]
#[rustfmt::skip]
async fn a_directorys_group_counts_once_the_method_is_configured() {
    let lab = &initializing("ldap").await;
    let unused = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("ldap://{}", unused.local_addr().unwrap());
    step(lab, "auth/m/groups/ops", json!({ "policies": "admin" }), Some(NO_LOGIN)).await;
    step(lab, "auth/m/config", json!({ "url": url, "userdn": "dc=x" }), None).await;
    step(lab, "auth/m/groups/ops", json!({ "policies": "other" }), Some(NO_POLICY)).await;
    let group = step(lab, "identity/group/name/ops", json!({ "type": "external" }), Some(NO_POLICY)).await;
    step(lab, "identity/group/name/all", json!({ "policies": "admin", "member_group_ids": [group["id"]] }), Some(NO_POLICY)).await;
    let alias = json!({ "name": "ops", "canonical_id": group["id"], "mount_accessor": accessor(lab).await });
    step(lab, "identity/group-alias", alias, None).await;
}

#[tokio::test]
async fn an_empty_auth_method_of_any_type_has_no_login() {
    let lab = &initializing("userpass").await;
    for kind in strongroom_methods::kinds() {
        step(
            lab,
            &format!("sys/auth/{kind}"),
            json!({ "type": kind }),
            Some(NO_LOGIN),
        )
        .await;
    }
}

#[tokio::test]
async fn what_a_discard_cannot_undo_is_refused() {
    let lab = initializing("ldap").await;
    for path in [
        "auth/m/config/rotate-root",
        "auth/token/create-orphan",
        "sys/generate-root/attempt",
        "sys/replication/dr/primary/enable",
        "sys/rotate/recovery/init",
        "sys/seal",
    ] {
        let response = lab
            .call(0, &format!("POST {path}"), &lab.root, json!({}))
            .await;
        assert!(
            response.error().contains("during self-initialization"),
            "{path}: {response:?}"
        );
    }
}

#[tokio::test]
#[rustfmt::skip]
async fn a_misspelled_field_is_refused_at_any_depth() {
    let lab = initializing("userpass").await;
    for (path, body, name) in [
        ("auth/m/users/a", json!({ "password": "p", "token_bound_cidr": "::1" }), "token_bound_cidr"),
        ("sys/mounts/a", json!({ "type": "kv", "sealwrap": true }), "sealwrap"),
        ("sys/mounts/a", json!({ "type": "kv", "config": { "max_ttl": 1 } }), "config.max_ttl"),
        ("sys/mounts/a", json!({ "type": "kv", "options": { "verison": 2 } }), "options.verison"),
        ("sys/auth/m/tune", json!({ "user_lockout_config": { "limit": 1 } }), "user_lockout_config.limit"),
        ("sys/audit/a", json!({ "type": "file", "options": [{ "mod": "0600" }] }), "options.mod"),
    ] {
        let response = lab.call(0, &format!("POST {path}"), &lab.root, body).await;
        assert_eq!(response.error(), format!("unknown fields: {name}"));
    }
    assert_eq!(lab.as_root(0, "GET auth/m/users/a").await.code(), 404);

    lab.set("kv/free", json!({ "any": { "name": 1 } })).await;
    lab.set("sys/mounts/a", json!({ "type": "kv", "options": { "version": 2 } })).await;
    lab.set("a/data/free", json!({ "data": { "any": 1 }, "options": { "cas": 0 } })).await;
    lab.set("identity/entity/name/e", json!({ "metadata": { "any": "1" } })).await;
}
