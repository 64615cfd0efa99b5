//! What all auth methods have in common.

use serde_json::json;
use strongroom_kit::{
    Operation::{Read, Write},
    reference::fields,
    testing::TestMount,
};

use crate::{kinds, table};

#[tokio::test]
async fn every_method_stores_alias_metadata_from_feature_level_2_on() {
    let certificate = rcgen::generate_simple_self_signed(vec!["a".to_owned()]).unwrap();
    for kind in kinds() {
        let (path, mut body) = match kind {
            "approle" => ("role/r", json!({})),
            "aws" => (
                "role/r",
                json!({"bound_iam_principal_arn": "arn:aws:iam::1:*", "resolve_aws_unique_ids": false}),
            ),
            "azure" => ("role/r", json!({"bound_group_ids": "g"})),
            "cert" => ("certs/r", json!({"certificate": certificate.cert.pem()})),
            "gcp" => ("role/r", json!({"type": "gce", "bound_projects": "p"})),
            "github" => (
                "config",
                json!({"organization": "o", "organization_id": 1, "base_url": "http://127.0.0.1:1"}),
            ),
            "jwt" | "oidc" => (
                "role/r",
                json!({"role_type": "jwt", "user_claim": "sub", "bound_subject": "s"}),
            ),
            "kubernetes" => (
                "role/r",
                json!({"bound_service_account_names": "a", "bound_service_account_namespaces": "a"}),
            ),
            "ldap" => ("config", json!({})),
            "userpass" => ("users/r", json!({"password": "p"})),
            other => panic!("add {other} to this test"),
        };
        let mount = TestMount::new(table(kind).unwrap());
        let schema = (mount.table.row(Write, path).unwrap().ask)();
        assert!(
            fields(&schema).any(|(name, ..)| name == "alias_metadata"),
            "{kind}"
        );
        body["alias_metadata"] = json!({"team": "a"});
        mount.data.set_feature_level(1);
        let refused = mount.run(Write, path, &body).await.unwrap_err().to_string();
        assert!(
            refused.contains("needs feature level 2"),
            "{kind}: {refused}"
        );
        mount.data.set_feature_level(2);
        mount.run(Write, path, &body).await.unwrap();
        let stored = mount.data(Read, path, "{}").unwrap();
        assert_eq!(stored["alias_metadata"], body["alias_metadata"], "{kind}");
    }
}

#[test]
fn token_strictly_bind_ip_is_refused_and_not_dropped() {
    for (kind, path) in [
        ("approle", "role/r"),
        ("approle", "role/r/token-bound-cidrs"),
        ("cert", "certs/r"),
        ("jwt", "role/r"),
        ("kubernetes", "role/r"),
        ("ldap", "config"),
        ("oidc", "role/r"),
        ("userpass", "users/r"),
    ] {
        let mount = TestMount::new(table(kind).unwrap());
        let is_refused = |value: bool| {
            let result = mount.data(Write, path, json!({"token_strictly_bind_ip": value}));
            result.is_err_and(|error| error.to_string().starts_with("token_strictly_bind_ip"))
        };
        assert!(is_refused(true) && !is_refused(false), "{kind} {path}");
    }
}

#[test]
fn policies_under_their_older_name_are_normalized() {
    let certificate = rcgen::generate_simple_self_signed(vec!["a".to_owned()]).unwrap();
    let body = json!({
        "policies": "B,a,a", "certificate": certificate.cert.pem(), "role_type": "jwt", "user_claim": "sub", "bound_subject": "s",
        "bound_service_account_names": "a", "bound_service_account_namespaces": "a",
        "password_hash": "$2a$05$CCCCCCCCCCCCCCCCCCCCC.E5YPO9kmyuRGyh0XouQYb4YMJKvyOeW\n",
    });
    for (kind, path) in [
        ("approle", "role/r"),
        ("cert", "certs/r"),
        ("jwt", "role/r"),
        ("kubernetes", "role/r"),
        ("ldap", "groups/r"),
        ("ldap", "users/r"),
        ("userpass", "users/r"),
    ] {
        let mount = TestMount::new(table(kind).unwrap());
        mount.data(Write, path, &body).unwrap();
        let stored = mount.data(Read, path, "{}").unwrap();
        assert_eq!(stored["policies"], json!(["a", "b"]), "{kind} {path}");
    }
}
