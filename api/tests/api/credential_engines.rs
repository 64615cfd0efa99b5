//! What the core does for the secrets engines that share their type names with auth methods.

use serde_json::json;
use strongroom_kit::feature::MAX_LEVEL;

use crate::support::lab::Lab;

#[tokio::test]
async fn the_engines_need_level_3_and_their_auth_methods_do_not() {
    for (engine, method) in [
        ("aws", "aws"),
        ("kubernetes", "kubernetes"),
        ("ldap", "ldap"),
        ("openldap", "ldap"),
    ] {
        let lab = Lab::new(1).await;
        lab.raise_level(2);
        lab.set("sys/auth/a", json!({ "type": method })).await;
        let mount = json!({ "type": engine });
        let refused = lab
            .call(0, "POST sys/mounts/e", &lab.root, mount.clone())
            .await;
        assert!(refused.error().contains("feature level 3"), "{refused:?}");
        lab.raise_level(MAX_LEVEL);
        lab.set("sys/mounts/e", mount).await;
    }
}

#[tokio::test]
async fn another_case_of_a_name_does_not_avoid_a_deny_rule() {
    let lab = Lab::new(1).await;
    lab.raise_level(MAX_LEVEL);
    lab.set("sys/mounts/e", json!({ "type": "ldap" })).await;
    let policy = r#"
        path "e/*" { capabilities = ["read"] }
        path "e/static-cred/prod" { capabilities = ["deny"] }"#;
    lab.set("sys/policy/p", json!({ "policy": policy })).await;
    let token = lab.token(json!({ "policies": ["p"] })).await;
    assert_eq!(lab.codes("GET e/static-cred/PROD", &token).await, [403]);
    assert_ne!(lab.codes("GET e/static-cred/TEST", &token).await, [403]);
}
