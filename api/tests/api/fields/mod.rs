//! A request field that removes or restricts something has that effect, or is refused.

use serde_json::{Value, json};

use crate::support::lab::{Lab, issued_token, policy_body};

async fn read(lab: &Lab, path: &str) -> Value {
    let request_line = format!("GET {path}");
    lab.as_root(0, &request_line).await.json()["data"].clone()
}

#[tokio::test]
async fn null_removes_members_policies_and_metadata() {
    let lab = Lab::new(1).await;
    lab.role(json!({})).await;
    lab.set("sys/auth/userpass", json!({ "type": "userpass" }))
        .await;
    lab.set("sys/mounts/pki", json!({ "type": "pki" })).await;
    lab.set("auth/userpass/users/u", json!({ "password": "p" }))
        .await;
    let entity = lab.set("identity/entity", json!({ "name": "e" })).await["data"]["id"].clone();
    let group = lab.set("identity/group", json!({})).await["data"]["id"].clone();
    let (kv, map) = (json!(["kv"]), json!({ "a": "b" }));
    for (path, field, value) in [
        (
            "identity/group/name/g",
            "member_entity_ids",
            &json!([entity]),
        ),
        ("identity/group/name/g", "member_group_ids", &json!([group])),
        ("identity/group/name/g", "policies", &kv),
        ("identity/group/name/g", "metadata", &map),
        ("identity/entity/name/e", "policies", &kv),
        ("identity/oidc/assignment/a", "entity_ids", &json!([entity])),
        ("identity/oidc/provider/p", "allowed_client_ids", &kv),
        ("auth/userpass/users/u", "token_policies", &kv),
        ("auth/userpass/users/u", "policies", &kv),
        ("auth/approle/role/r", "token_policies", &kv),
        ("auth/token/roles/r", "allowed_entity_aliases", &kv),
        ("auth/token/roles/r", "orphan", &json!(true)),
        ("sys/mounts/kv/tune", "audit_non_hmac_request_keys", &kv),
        ("pki/config/urls", "ocsp_servers", &json!(["http://a"])),
    ] {
        lab.set(path, json!({ field: value })).await;
        assert_eq!(read(&lab, path).await[field], *value, "{path} {field}");
        lab.set(path, json!({ field: null })).await;
        let left = read(&lab, path).await[field].clone();
        assert!(
            [json!(null), json!([]), json!(false)].contains(&left),
            "{path} {field}: {left}"
        );
    }
}

#[tokio::test]
async fn null_keeps_a_ttl_a_single_transit_request_and_an_external_groups_members() {
    let lab = Lab::new(1).await;
    lab.role(json!({ "token_max_ttl": 60 })).await;
    lab.role(json!({ "token_max_ttl": null })).await;
    assert_eq!(read(&lab, "auth/approle/role/r").await["token_max_ttl"], 60);
    lab.set("sys/mounts/transit", json!({ "type": "transit" }))
        .await;
    let single = json!({ "plaintext": "YQ==", "batch_input": null });
    assert!(lab.set("transit/encrypt/k", single).await["data"]["ciphertext"].is_string());
    let group = json!({ "type": "external", "member_entity_ids": null, "member_group_ids": null });
    assert!(lab.set("identity/group", group).await["data"]["id"].is_string());
}

#[tokio::test]
async fn an_mfa_enforcement_takes_only_types_of_auth_methods() {
    let lab = Lab::new(1).await;
    let method = lab
        .set("identity/mfa/method/totp", json!({ "issuer": "a" }))
        .await;
    let known = strongroom_methods::kinds().map(|kind| (kind, 204));
    for (kind, code) in
        known.chain(["Userpass", "user-pass", "kv", "token"].map(|kind| (kind, 400)))
    {
        let body =
            json!({ "mfa_method_ids": method["data"]["method_id"], "auth_method_types": [kind] });
        let response = lab.call(0, "POST identity/mfa/login-enforcement/e", &lab.root, body);
        assert_eq!(response.await.code(), code, "{kind}");
    }
}

#[tokio::test]
async fn alias_metadata_reaches_policy_templates() {
    let lab = Lab::new(1).await;
    let core = strongroom_api::ports::LocalNode::core(&*lab.nodes[0]).unwrap();
    core.storage()
        .raise_feature_level(strongroom_kit::feature::MAX_LEVEL);
    lab.role(json!({ "token_policies": "kv,not-own", "alias_metadata": { "own": "a" } }))
        .await;
    let accessor = read(&lab, "sys/auth").await["approle/"]["accessor"].clone();
    let own = [
        "kv/{{identity.entity.aliases.",
        accessor.as_str().unwrap(),
        ".custom_metadata.own}}",
    ];
    lab.set(
        "sys/policies/acl/not-own",
        policy_body(&own.concat(), &["deny"]),
    )
    .await;
    lab.set("kv/b", json!({ "v": 2 })).await;
    let token = issued_token(&lab.log_in(0).await.json());
    assert_eq!(lab.codes("GET kv/a", &token).await, [403]);
    assert_eq!(lab.codes("GET kv/b", &token).await, [200]);
}

#[tokio::test]
async fn an_alias_keeps_its_external_id_from_feature_level_2() {
    let lab = Lab::new(1).await;
    let accessor = read(&lab, "sys/auth").await["token/"]["accessor"].take();
    let alias =
        json!({ "name": "a", "mount_accessor": accessor, "external_id": "x", "issuer": "i" });
    let early = lab
        .call(0, "PUT identity/entity-alias", &lab.root, alias.clone())
        .await;
    assert!(early.error().contains("needs feature level 2"), "{early:?}");
    strongroom_api::ports::LocalNode::core(&*lab.nodes[0])
        .unwrap()
        .storage()
        .raise_feature_level(2);
    let id = lab.set("identity/entity-alias", alias).await["data"]["id"].take();
    let path = format!("identity/entity-alias/id/{}", id.as_str().unwrap());
    lab.set(&path, json!({ "name": "b" })).await;
    let alias = read(&lab, &path).await;
    assert_eq!([&alias["external_id"], &alias["issuer"]], ["x", "i"]);
}
