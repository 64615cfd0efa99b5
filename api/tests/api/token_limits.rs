//! A token keeps the limits of its parent and its role, at creation and at renewal.

use std::time::{Duration, Instant};

use serde_json::{Value, json};
use strongroom_api::{
    ports::LocalNode as _,
    request_id::RequestId,
    storage::{Batch, Layer},
};

use crate::support::{
    TestResponse,
    lab::{Lab, issued_token, policy_body},
};

const READ: &str = "GET kv/a";

/// A cluster with the policy `creator`, which may create tokens and has no `sudo`.
async fn lab() -> Lab {
    let lab = Lab::new(1).await;
    let creator = policy_body("auth/token/create*", &["update"]);
    lab.set("sys/policies/acl/creator", creator).await;
    lab
}

async fn creator(lab: &Lab) -> String {
    lab.token(json!({ "policies": ["creator", "kv"] })).await
}

async fn post(lab: &Lab, path: &str, token: &str, body: Value) -> TestResponse {
    let request = format!("POST auth/token/{path}");
    lab.call(0, &request, token, body).await
}

async fn lookup(lab: &Lab, token: &str) -> Value {
    let body = json!({ "token": token });
    lab.set("auth/token/lookup", body).await["data"].take()
}

/// Returns the TTL that a renewal for 3000 seconds gives.
async fn renew(lab: &Lab, token: &str) -> Value {
    let body = json!({ "token": token, "increment": 3000 });
    lab.set("auth/token/renew", body).await["auth"]["lease_duration"].take()
}

/// Stores the role `r` with these fields verbatim, as version 0.1.0 did.
async fn store_role(lab: &Lab, fields: &Value) {
    lab.set("auth/token/roles/r", json!({})).await;
    let mut paths = lab.stored("").into_iter();
    let path = paths.find(|path| path.ends_with("token/role/r")).unwrap();
    let mut batch = Batch::default();
    batch.put(path, fields.to_string().into_bytes(), Layer::Barrier);
    let core = lab.nodes[0].core().unwrap();
    let deadline = Instant::now() + Duration::from_secs(60);
    let id = RequestId::random();
    core.storage().commit(batch, &id, deadline).await.unwrap();
}

#[tokio::test]
async fn only_the_role_decides_whether_its_tokens_are_orphans() {
    let lab = lab().await;
    lab.role(json!({ "token_policies": ["creator", "kv"] }))
        .await;
    lab.set("auth/token/roles/r", json!({ "orphan": false }))
        .await;
    let login = lab.log_in(0).await.json();
    let parent = issued_token(&login);
    let child = post(&lab, "create/r", &parent, json!({ "no_parent": true })).await;
    let child = child.json();
    assert_eq!(child["auth"]["orphan"], false);
    assert_eq!(child["auth"]["entity_id"], login["auth"]["entity_id"]);
    assert!(child["warnings"][0].as_str().unwrap().contains("no_parent"));
    assert_eq!(lab.codes(READ, &issued_token(&child)).await, [200]);
    lab.set("auth/token/revoke", json!({ "token": parent }))
        .await;
    assert_eq!(lab.codes(READ, &issued_token(&child)).await, [403]);
}

#[tokio::test]
async fn a_child_inherits_bound_cidrs() {
    let lab = lab().await;
    lab.set("sys/namespaces/team", Value::Null).await;
    lab.role(json!({ "token_policies": "all", "token_bound_cidrs": "127.0.0.1/32" }))
        .await;
    lab.set("auth/token/roles/r", json!({})).await;
    let parent = issued_token(&lab.log_in(0).await.json());
    let bound = json!(["127.0.0.1"]);
    for (path, body, expected) in [
        ("auth/token/create", json!({}), &bound),
        ("auth/token/create", json!({ "type": "batch" }), &bound),
        ("team/auth/token/create", json!({}), &bound),
        // As in Vault: a policy has to grant each of these.
        ("auth/token/create-orphan", json!({}), &Value::Null),
        ("auth/token/create/r", json!({}), &Value::Null),
    ] {
        let child = lab.call(0, &format!("POST {path}"), &parent, body).await;
        let child = lookup(&lab, &issued_token(&child.json())).await;
        assert_eq!(child["bound_cidrs"], *expected, "{path}");
    }
}

#[tokio::test]
async fn a_roles_policy_lists_ignore_case_and_blanks() {
    for (role, policy) in [
        (json!({ "disallowed_policies_glob": ["Admin*"] }), "Admin1"),
        (json!({ "disallowed_policies_glob": [" a* "] }), "admin"),
        (json!({ "disallowed_policies_glob": [" "] }), "admin"),
        (json!({ "disallowed_policies": [" admin"] }), "admin"),
        (json!({ "disallowed_policies": [""] }), "admin"),
        (json!({ "disallowed_policies": ["root", "Ä"] }), "ä"),
        (json!({ "allowed_policies_glob": [" K*"] }), "admin"),
    ] {
        for is_from_older_version in [false, true] {
            let lab = lab().await;
            if is_from_older_version {
                store_role(&lab, &role).await;
            } else {
                lab.set("auth/token/roles/r", role.clone()).await;
            }
            let parent = creator(&lab).await;
            for (policy, status) in [(policy, 400), ("kv", 200)] {
                let body = json!({ "policies": [policy] });
                let child = post(&lab, "create/r", &parent, body).await;
                assert_eq!(child.code(), status, "{role} {policy}: {child:?}");
            }
        }
    }
}

#[tokio::test]
async fn a_stored_blank_allow_list_still_allows_nothing() {
    let lab = lab().await;
    let role = json!({ "allowed_policies": [""], "disallowed_policies": ["x"] });
    store_role(&lab, &role).await;
    lab.set("auth/token/roles/r", json!({ "renewable": false }))
        .await;
    let body = json!({ "policies": ["all"] });
    let child = post(&lab, "create/r", &creator(&lab).await, body).await;
    assert_eq!(child.code(), 400, "{child:?}");
}

#[tokio::test]
async fn a_stored_role_that_would_now_be_refused_keeps_working() {
    let lab = lab().await;
    let role = json!({ "path_suffix": "v1", "token_type": "batch", "orphan": true });
    store_role(&lab, &role).await;
    lab.set("auth/token/roles/r", role.clone()).await;
    let body = json!({ "policies": ["kv"] });
    let token = issued_token(&lab.set("auth/token/create/r", body).await);
    assert_eq!(lookup(&lab, &token).await["path"], "auth/token/create/r/v1");
    assert_eq!(post(&lab, "roles/new", &lab.root, role).await.code(), 400);
}

#[tokio::test]
async fn the_default_policy_can_be_withheld() {
    let lab = lab().await;
    let body = json!({ "policies": ["creator"], "no_default_policy": true });
    let without = lab.token(body).await;
    let child = post(&lab, "create", &without, json!({ "policies": ["default"] })).await;
    assert_eq!(child.errors(), ["child policies must be subset of parent"]);

    let parent = creator(&lab).await;
    for (name, role) in [
        ("flag", json!({ "token_no_default_policy": true })),
        ("list", json!({ "disallowed_policies": "x" })),
    ] {
        lab.set(&format!("auth/token/roles/{name}"), role).await;
    }
    for (path, body) in [
        ("create", json!({ "no_default_policy": true })),
        ("create/list", json!({ "no_default_policy": true })),
        ("create/flag", json!({})),
    ] {
        let child = post(&lab, path, &parent, body).await.json();
        let expected = json!(["creator", "kv"]);
        assert_eq!(child["auth"]["policies"], expected, "{path}");
    }
}

#[tokio::test]
async fn a_string_is_not_split_at_commas() {
    let lab = lab().await;
    let body = json!({ "policies": "kv,all", "meta": "a=b,c=d" });
    let token = lookup(&lab, &lab.token(body).await).await;
    assert_eq!(token["policies"], json!(["default", "kv,all"]));
    assert_eq!(token["meta"], json!({ "a": "b,c=d" }));
    // Neither stands for "all of the parent's".
    for blank in [",", " "] {
        let token = lab.token(json!({ "policies": blank })).await;
        assert_eq!(lab.codes(READ, &token).await, [403], "{blank:?}");
    }
}

#[tokio::test]
async fn a_limit_below_one_second_is_not_taken_for_none() {
    let lab = lab().await;
    for field in ["ttl", "lease", "explicit_max_ttl", "period"] {
        let token = post(&lab, "create", &lab.root, json!({ field: "500ms" })).await;
        assert_eq!(token.errors(), [format!("{field} must be at least 1s")]);
        let token = post(&lab, "create", &lab.root, json!({ field: "0s" })).await;
        assert_eq!(token.code(), 200, "{token:?}");
    }
}

#[tokio::test]
async fn renewal_follows_a_tightened_role() {
    for (before, after, ttl) in [
        (json!({}), json!({ "token_explicit_max_ttl": 60 }), 60),
        (json!({ "period": 7200 }), json!({ "period": 0 }), 3000),
        (json!({ "period": 7200 }), json!({ "period": 60 }), 60),
        // A limit that the token was issued with stays.
        (
            json!({ "explicit_max_ttl": 90 }),
            json!({ "explicit_max_ttl": 0 }),
            90,
        ),
    ] {
        let lab = lab().await;
        lab.set("auth/token/roles/r", before).await;
        let body = json!({ "policies": ["kv"], "ttl": 30 });
        let token = issued_token(&lab.set("auth/token/create/r", body).await);
        lab.set("auth/token/roles/r", after.clone()).await;
        assert_eq!(renew(&lab, &token).await, ttl, "{after}");
        let is_periodic = after["period"] == 60;
        assert_eq!(lookup(&lab, &token).await["period"].is_u64(), is_periodic);
    }
}

#[tokio::test]
async fn a_roles_period_does_not_lengthen_a_batch_token() {
    let lab = lab().await;
    lab.set("auth/token/roles/r", json!({ "token_period": 7200 }))
        .await;
    for (requested, ttl) in [(60, 60), (9000, 7200)] {
        let body = json!({ "policies": ["kv"], "type": "batch", "ttl": requested });
        let token = lab.set("auth/token/create/r", body).await;
        assert_eq!(token["auth"]["lease_duration"], ttl);
    }
}

#[tokio::test]
async fn a_disabled_entity_gets_no_token_through_an_alias() {
    let lab = lab().await;
    let role = json!({ "allowed_entity_aliases": [" B* "] });
    lab.set("auth/token/roles/r", role).await;
    let body = json!({ "policies": ["default"], "entity_alias": "Bob" });
    let first = lab.set("auth/token/create/r", body.clone()).await;
    let entity = first["auth"]["entity_id"].as_str().unwrap();
    let entity = format!("identity/entity/id/{entity}");
    lab.set(&entity, json!({ "policies": "kv" })).await;
    let second = lab.set("auth/token/create/r", body.clone()).await;
    assert_eq!(second["auth"]["identity_policies"], json!(["kv"]));
    lab.set(&entity, json!({ "disabled": true })).await;
    assert_eq!(post(&lab, "create/r", &lab.root, body).await.code(), 403);
}

#[tokio::test]
async fn a_wrapping_token_cannot_rewrap_itself() {
    let lab = lab().await;
    let rewrap = "POST sys/wrapping/rewrap";
    let token = lab.wrapped(0, READ, &lab.root).await.unwrap();
    assert_eq!(lab.call(0, rewrap, &token, json!({})).await.code(), 403);
    let token = lab.wrapped(0, READ, &lab.root).await.unwrap();
    let body = json!({ "token": token });
    assert_eq!(lab.call(0, rewrap, &lab.root, body).await.code(), 200);
}

#[tokio::test]
async fn unwrapping_obeys_the_conditions_of_the_callers_policy() {
    let lab = lab().await;
    for action in ["unwrap", "rewrap"] {
        let path = format!("sys/wrapping/{action}");
        let policy =
            format!(r#"path "{path}" {{ capabilities = ["update"], min_wrapping_ttl = 10 }}"#);
        lab.set("sys/policies/acl/p", json!({ "policy": policy }))
            .await;
        let body = json!({ "policies": ["p"], "no_default_policy": true });
        let caller = lab.token(body).await;
        let body = json!({ "token": lab.wrapped(0, READ, &lab.root).await.unwrap() });
        let response = lab.call(0, &format!("POST {path}"), &caller, body).await;
        assert_eq!(response.code(), 403, "{action}: {response:?}");
    }
}
