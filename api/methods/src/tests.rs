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
