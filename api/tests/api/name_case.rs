//! Names are lowered as in Vault, and those that version 0.2.0 lowered differently keep their
//! meaning.

use serde_json::{Value, json};
use strongroom_kit::{
    Operation::{Delete, List, Read, Write},
    testing::TestMount,
};

use crate::support::lab::{Lab, issued_token, policy_body};

/// As typed, in Vault's form, and in the legacy form.
const NAMES: [[&str; 3]; 3] = [
    ["İK", "ik", "i\u{307}k"],
    ["ΞΕΝΟΣ", "ξενοσ", "ξενος"],
    ["KİŞI/ΟΔΟΣ", "kişi/οδοσ", "ki\u{307}şi/οδος"],
];

async fn lab_at(level: u32) -> Lab {
    let lab = Lab::new(1).await;
    lab.raise_level(level);
    lab
}

fn url(folder: &str, name: &str) -> String {
    let escaped = name.bytes().map(|byte| match byte {
        b'/' => "/".to_owned(),
        byte => format!("%{byte:02X}"),
    });
    format!("{folder}/{}", escaped.collect::<String>())
}

fn policy(name: &str) -> String {
    url("sys/policies/acl", name)
}

async fn code(lab: &Lab, method: &str, path: &str, token: &str) -> u16 {
    let request_line = format!("{method} {path}");
    lab.call(0, &request_line, token, Value::Null).await.code()
}

async fn read(lab: &Lab, path: &str) -> Value {
    let request_line = format!("GET {path}");
    lab.as_root(0, &request_line).await.json()["data"].clone()
}

#[tokio::test]
async fn policy_names_have_vaults_form_once_no_older_node_can_read_them() {
    for [typed, folded, legacy] in NAMES {
        for (level, want) in [(2, legacy), (3, folded)] {
            let lab = lab_at(level).await;
            lab.set(&policy(typed), policy_body("kv/a", &["deny"]))
                .await;
            assert_eq!(read(&lab, &policy(typed)).await["name"], want);
            let params = json!({ "policies": [typed], "no_default_policy": true });
            let token = lab.set("auth/token/create", params.clone()).await;
            assert_eq!(token["auth"]["policies"], json!([want]));
            lab.set("identity/entity/name/e", json!({ "policies": [typed] }))
                .await;
            let entity = read(&lab, "identity/entity/name/e").await;
            assert_eq!(entity["policies"], json!([want]));
        }
    }
}

#[tokio::test]
async fn policy_names_of_identities_keep_their_capitals_once_every_node_ignores_them() {
    for (level, want) in [(4, ["alpha", "zeta"]), (5, ["Zeta", "alpha"])] {
        let lab = lab_at(level).await;
        for path in ["identity/entity/name/e", "identity/group/name/g"] {
            lab.set(path, json!({ "policies": ["alpha", " Zeta", "alpha"] }))
                .await;
            assert_eq!(read(&lab, path).await["policies"], json!(want));
            let root = json!({ "policies": ["ROOT"] });
            let refused = lab.call(0, &format!("PUT {path}"), &lab.root, root).await;
            assert_eq!(refused.error(), "policies cannot contain root");
        }
    }
}

#[tokio::test]
async fn a_deny_holds_whichever_forms_the_policy_and_the_reference_have() {
    for [typed, folded, legacy] in NAMES {
        for stored in [folded, legacy] {
            let lab = lab_at(2).await;
            lab.set(&policy(stored), policy_body("kv/a", &["deny"]))
                .await;
            lab.role(json!({ "policies": ["kv", typed] })).await;
            let mut tokens = Vec::new();
            for level in [2, 3] {
                lab.raise_level(level);
                tokens.push(issued_token(&lab.log_in(0).await.json()));
                tokens.push(lab.token(json!({ "policies": ["kv", typed] })).await);
            }
            for token in &tokens {
                assert_eq!(code(&lab, "GET", "kv/a", token).await, 403, "{stored}");
            }
            lab.set(&policy(typed), policy_body("kv/*", &["deny"]))
                .await;
            assert_eq!(read(&lab, &policy(typed)).await["name"], stored);
            assert_eq!(code(&lab, "DELETE", &policy(typed), &lab.root).await, 204);
            for token in &tokens {
                assert_eq!(code(&lab, "GET", "kv/a", token).await, 200, "{stored}");
            }
        }
    }
}

#[tokio::test]
async fn no_form_of_a_name_escapes_a_restriction() {
    let lab = lab_at(3).await;
    let rules = r#"
        path "sys/policies/acl/*" { capabilities = ["update"] }
        path "sys/policies/acl/admin" { capabilities = ["deny"] }"#;
    lab.set("sys/policy/editor", json!({ "policy": rules }))
        .await;
    let editor = lab.token(json!({ "policies": ["editor"] })).await;
    lab.set(
        "auth/token/roles/r",
        json!({ "disallowed_policies": "admin" }),
    )
    .await;
    for name in ["ADMİN", "admi\u{307}n"] {
        let write = format!("POST {}", policy(name));
        assert_eq!(
            lab.call(0, &write, &editor, policy_body("*", &["read"]))
                .await
                .code(),
            403
        );
        let params = json!({ "policies": [name] });
        let created = lab
            .call(0, "POST auth/token/create/r", &lab.root, params)
            .await;
        assert_eq!(created.code(), 400, "{name}");
    }
    let reserved = json!({ "policies": ["RESPONSE-WRAPPİNG"] });
    let created = lab
        .call(0, "POST auth/token/create", &lab.root, reserved)
        .await;
    assert_eq!(created.code(), 400);
}

#[tokio::test]
async fn a_parent_and_a_role_from_a_lower_level_still_allow_their_policy() {
    let lab = lab_at(2).await;
    lab.set(&policy("İK"), policy_body("auth/token/create", &["update"]))
        .await;
    lab.set(
        "auth/token/roles/r",
        json!({ "allowed_policies": "i\u{307}k" }),
    )
    .await;
    let params = json!({ "policies": ["İK"] });
    let parent = lab.token(params.clone()).await;
    lab.raise_level(3);
    lab.set("auth/token/create/r", params.clone()).await;
    let child = lab.call(0, "POST auth/token/create", &parent, params).await;
    assert_eq!(child.code(), 200, "{child:?}");
}

#[tokio::test]
async fn entities_and_groups_are_found_by_every_form_of_their_name() {
    for kind in ["entity", "group"] {
        for [typed, folded, legacy] in NAMES {
            let lab = lab_at(3).await;
            let (create, lookup) = (
                format!("identity/{kind}"),
                format!("identity/lookup/{kind}"),
            );
            for (stored, asked) in [
                (typed, [typed, folded, legacy]),
                (folded, [typed, folded, folded]),
            ] {
                let id = lab.set(&create, json!({ "name": stored })).await["data"]["id"].clone();
                for name in asked {
                    let found = lab.set(&lookup, json!({ "name": name })).await;
                    assert_eq!(found["data"]["id"], id, "{stored} as {name}");
                }
                let path = format!("{create}/id/{}", id.as_str().unwrap());
                assert_eq!(code(&lab, "DELETE", &path, &lab.root).await, 204);
                let found = lab.set(&lookup, json!({ "name": folded })).await;
                assert_eq!(found["data"], Value::Null);
            }
        }
    }
}

#[test]
fn ldap_mappings_are_found_in_either_form() {
    for [typed, folded, legacy] in NAMES {
        for (level, stored) in [(2, legacy), (3, folded)] {
            let mount = TestMount::new(strongroom_methods::table("ldap").unwrap());
            let path = format!("groups/{typed}");
            mount.data.set_feature_level(level);
            mount
                .run_blocking(Write, &path, json!({ "policies": "a" }))
                .unwrap();
            mount.data.set_feature_level(3);
            assert_eq!(
                mount.data(Read, &path, "{}").unwrap()["policies"],
                json!(["a"])
            );
            mount
                .run_blocking(Write, &path, json!({ "policies": "b" }))
                .unwrap();
            assert_eq!(
                mount.data(List, "groups", "{}").unwrap()["keys"],
                json!([stored])
            );
            mount.run_blocking(Delete, &path, "{}").unwrap();
            assert_eq!(mount.data.paths(), []);
        }
    }
}
