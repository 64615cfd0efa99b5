//! A token cannot create one that is free of its control groups.

use serde_json::json;

use super::{Bank, controlled};

#[tokio::test]
async fn a_new_token_sheds_no_control_group_of_its_creators_entity() {
    let bank = Bank::open().await;
    let lab = &bank.lab;
    bank.set_rules(r#"path "auth/token/*" { capabilities = ["update"] }"#)
        .await;
    lab.set(
        "sys/policy/dual",
        json!({ "policy": controlled("kv/safe") }),
    )
    .await;
    lab.set(
        "identity/group/name/officers",
        json!({ "policies": ["dual"] }),
    )
    .await;
    lab.set("auth/token/roles/orphans", json!({ "orphan": true }))
        .await;
    for (path, status) in [
        ("create", 200),
        ("create-orphan", 400),
        ("create/orphans", 400),
    ] {
        let line = format!("POST auth/token/{path}");
        let response = lab.call(0, &line, &bank.ada.token, json!({})).await;
        assert_eq!(response.code(), status, "{path}: {response:?}");
    }
}
