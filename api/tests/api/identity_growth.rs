//! The reads that a change causes do not grow with the number of groups, policies or mounts.

use std::sync::atomic::Ordering;

use serde_json::{Value, json};
use strongroom_api::ports::LocalNode as _;
use strongroom_kit::feature::MAX_LEVEL;

use crate::support::{
    Fault,
    lab::{Lab, issued_token, policy_body},
};

/// Values that node 1 decrypts for a successful read of `kv/a`.
async fn cost_of_read(lab: &Lab, token: &str) -> usize {
    let before = lab.cluster.values_decrypted.load(Ordering::SeqCst);
    let response = lab.call(1, "GET kv/a", token, Value::Null).await;
    assert_eq!(response.code(), 200);
    lab.cluster.values_decrypted.load(Ordering::SeqCst) - before
}

async fn delete(lab: &Lab, path: &str) {
    let request_line = format!("DELETE {path}");
    let response = lab.as_root(0, &request_line).await;
    assert!(response.status.is_success(), "{path}: {response:?}");
}

/// Nests an AppRole's entity in the groups `g0` to `g{depth}`, of which the last has the policy
/// `kv`. Returns a token and the entity's ID.
async fn nested(lab: &Lab, depth: usize) -> (String, String) {
    lab.role(json!({ "token_policies": "later" })).await;
    let login = lab.log_in(0).await.json();
    let entity = login["auth"]["entity_id"].as_str().unwrap();
    let mut members = json!({ "member_entity_ids": [entity] });
    for n in 0..=depth {
        let group = lab.set(&format!("identity/group/name/g{n}"), members).await;
        members = json!({ "member_group_ids": [group["data"]["id"]] });
    }
    let top = format!("identity/group/name/g{depth}");
    lab.set(&top, json!({ "policies": "kv" })).await;
    (issued_token(&login), entity.to_owned())
}

#[tokio::test]
async fn an_unrelated_change_reloads_no_entity_group_or_policy() {
    let lab = Lab::new(2).await;
    let (token, _) = nested(&lab, 20).await;
    assert!(cost_of_read(&lab, &token).await > 20);
    let usual = cost_of_read(&lab, &token).await;
    for (path, body) in [
        ("sys/policies/acl/other", policy_body("x", &["read"])),
        ("identity/group/name/other", json!({})),
        ("identity/entity/name/other", json!({})),
    ] {
        lab.set(path, body).await;
        assert_eq!(cost_of_read(&lab, &token).await, usual, "{path}");
    }
}

#[tokio::test]
async fn every_related_change_takes_effect_on_every_node() {
    let lab = Lab::new(2).await;
    let (token, entity) = nested(&lab, 3).await;
    let entity = format!("identity/entity/id/{entity}");
    let inner = lab.as_root(0, "GET identity/group/name/g1");
    let inner = inner.await.json()["data"]["id"].take();
    let [allow, deny] = ["read", "deny"].map(|right| policy_body("kv/*", &[right]));
    let [subgroups, policies, disabled] = ["member_group_ids", "policies", "disabled"]
        .map(|field| move |value: Value| json!({ field: value }));
    for (path, removal, undo) in [
        ("sys/policies/acl/kv", deny.clone(), allow.clone()),
        // It did not exist when the ACL was compiled.
        ("sys/policies/acl/later", deny, policy_body("x", &["read"])),
        (
            "identity/group/name/g2",
            subgroups(json!([])),
            subgroups(json!([inner])),
        ),
        (
            "identity/group/name/g3",
            policies(json!([])),
            policies(json!(["kv"])),
        ),
        (
            entity.as_str(),
            disabled(json!(true)),
            disabled(json!(false)),
        ),
    ] {
        assert_eq!(lab.codes("GET kv/a", &token).await, [200; 2], "{path}");
        lab.set(path, removal).await;
        assert_eq!(lab.codes("GET kv/a", &token).await, [403; 2], "{path}");
        lab.set(path, undo).await;
    }
    for path in ["sys/policies/acl/kv", "identity/group/name/g1"] {
        assert_eq!(lab.codes("GET kv/a", &token).await, [200; 2], "{path}");
        delete(&lab, path).await;
        assert_eq!(lab.codes("GET kv/a", &token).await, [403; 2], "{path}");
        lab.set("sys/policies/acl/kv", allow.clone()).await;
    }
}

#[tokio::test]
async fn a_login_in_thousands_of_groups_is_conditional_on_them() {
    let lab = Lab::new(1).await;
    nested(&lab, 1600).await;
    lab.cluster.fail_next_commits(&[Fault::Held]);
    let revoke = async {
        lab.cluster.held.notified().await;
        let body = json!({ "policies": [] });
        lab.set("identity/group/name/g1600", body).await;
        lab.cluster.resume_commit.notify_one();
    };
    let (login, ()) = tokio::join!(lab.log_in(0), revoke);
    assert_eq!(login.code(), 200);
    assert_eq!(
        login.json()["auth"]["policies"],
        json!(["default", "later"])
    );
}

#[tokio::test]
async fn subgroups_of_level_1_keep_their_capabilities_and_links_at_level_2() {
    let lab = Lab::new(2).await;
    let set_level = |level| {
        lab.raise_level(level);
    };
    let group = async |name: &str| {
        let request_line = format!("GET identity/group/name/{name}");
        lab.as_root(1, &request_line).await.json()["data"].take()
    };
    let rows = || {
        let paths = lab.stored("");
        paths.iter().filter(|it| it.contains("/subgroup/")).count()
    };
    set_level(1);
    let (token, _) = nested(&lab, 1).await;
    let mut ids = vec![group("g0").await["id"].take()];
    for n in 0..40 {
        let path = format!("identity/group/name/other{n}");
        ids.push(lab.set(&path, json!({})).await["data"]["id"].take());
    }
    let body = json!({ "member_group_ids": ids });
    lab.set("identity/group/name/g1", body).await;
    assert_eq!(rows(), 0);

    set_level(MAX_LEVEL);
    delete(&lab, "identity/group/name/other39").await;
    assert_eq!(rows(), 40);
    ids.pop();
    ids.sort_by_key(Value::to_string);
    let parent = group("g1").await;
    assert_eq!(parent["member_group_ids"], json!(ids));
    assert_eq!(lab.codes("GET kv/a", &token).await, [200; 2]);
    let cycle = json!({ "member_group_ids": [parent["id"]] });
    let refused = lab.call(1, "POST identity/group/name/g0", &lab.root, cycle);
    assert_eq!(refused.await.code(), 400);

    delete(&lab, "identity/group/name/g1").await;
    assert_eq!(rows(), 0);
    assert_eq!(lab.codes("GET kv/a", &token).await, [403; 2]);
}

/// What node 1 decrypts after it has missed some changes of a table with so many namespaces.
async fn cost_of_catching_up(namespaces: usize, level: u32) -> usize {
    let lab = Lab::new(2).await;
    lab.raise_level(level);
    let kv = json!({ "type": "kv" });
    for n in 0..namespaces {
        lab.set(&format!("sys/namespaces/n{n}"), json!({})).await;
    }
    for path in ["sys/mounts/old", "sys/mounts/moved", "n0/sys/mounts/kv"] {
        lab.set(path, kv.clone()).await;
    }
    cost_of_read(&lab, &lab.root).await;
    delete(&lab, "sys/mounts/old").await;
    let onto_old = json!({ "from": "moved", "to": "old" });
    lab.set("sys/remount", onto_old).await;
    delete(&lab, "sys/namespaces/n0").await;
    lab.set("sys/namespaces/new", json!({})).await;
    let cost = cost_of_read(&lab, &lab.root).await;

    let mut tables = Vec::new();
    for node in &lab.nodes {
        let core = node.core().unwrap();
        tables.push(core.mounts().current(core.storage()).await.unwrap());
    }
    assert_eq!(tables[0].mounts, tables[1].mounts);
    assert!(tables[1].mounts["n0/kv/"].tainted);
    assert_eq!(lab.stored("core/mounts-changes/").is_empty(), level == 1);
    cost
}

#[tokio::test]
async fn a_node_that_missed_changes_reloads_only_their_mounts() {
    let few = cost_of_catching_up(3, MAX_LEVEL).await;
    assert_eq!(cost_of_catching_up(30, MAX_LEVEL).await, few);
    // Version 0.1.0 keeps no record of changes.
    assert!(cost_of_catching_up(30, 1).await > 120);
}
