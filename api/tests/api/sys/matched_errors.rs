//! The error texts and statuses that clients branch on: Vault 2.0.1's CLI, Agent and Go client, and
//! version 5.9.0 of the Terraform provider.
//!
//! Not provoked
//! - Texts of features that do not exist here: cloud secrets engines, plugins and events.
//! - `no named key found` and `unsupported managed key type`: these reads return 404, which the
//!   provider also takes for an absent object.

use serde_json::{Value, json};

use crate::support::lab::Lab;

const NONE: Value = Value::Null;

async fn lab() -> Lab {
    let lab = Lab::new(1).await;
    for kind in ["pki", "ssh", "kv-v2"] {
        lab.set(&format!("sys/mounts/{kind}"), json!({ "type": kind }))
            .await;
    }
    lab.role(json!({})).await;
    lab
}

/// A case is a request line, its body, the expected status, and a part of the response.
async fn provoke(lab: &Lab, token: &str, cases: &[(&str, Value, u16, &str)]) {
    for (line, body, status, text) in cases {
        let response = lab.call(0, line, token, body.clone()).await;
        let has_text = response.json().to_string().contains(text);
        assert!(
            response.code() == *status && has_text,
            "{line}: {response:?}"
        );
    }
}

#[tokio::test]
async fn terraform_recognizes_what_was_deleted() {
    let lab = lab().await;
    let accessor = || json!({ "secret_id_accessor": "x" });
    #[rustfmt::skip]
    provoke(&lab, &lab.root, &[
        ("GET sys/mounts/no", NONE, 400, "No secret engine mount at"),
        ("GET sys/mounts/auth/no", NONE, 400, "No secret engine mount at"),
        ("GET sys/auth/no", NONE, 400, "No auth engine at"),
        ("POST auth/token/lookup-accessor", json!({ "accessor": "x" }), 400, "invalid accessor"),
        ("POST auth/approle/role/r/secret-id-accessor/lookup", accessor(), 404, "failed to find accessor entry"),
        ("POST auth/approle/role/r/secret-id-accessor/destroy", accessor(), 404, "failed to find accessor entry"),
        ("POST auth/approle/role/no/secret-id-accessor/lookup", accessor(), 404, r#"role \"no\" does not exist"#),
        ("POST sys/leases/lookup", json!({ "lease_id": "a/b" }), 400, "invalid lease"),
        ("GET pki/issuer/no", NONE, 500, "unable to find PKI issuer for reference"),
        ("GET pki/issuer/no/pem", NONE, 500, "unable to find PKI issuer for reference"),
        ("GET ssh/config/ca", NONE, 400, r#"["keys haven't been configured yet"]"#),
        ("GET identity/oidc/key/no", NONE, 404, ""),
        ("LIST sys/managed-keys/awskms", NONE, 404, ""),
    ]).await;
}

#[tokio::test]
#[rustfmt::skip]
async fn the_cli_agent_and_go_client_recognize_their_errors() {
    let lab = lab().await;
    lab.set("ssh/roles/ca", json!({ "key_type": "ca", "allow_user_certificates": true })).await;
    let limited = lab.token(json!({ "policies": "kv", "no_default_policy": true })).await;
    provoke(&lab, &limited, &[("POST auth/token/renew-self", NONE, 403, "permission denied")]).await;
    lab.set("auth/token/revoke", json!({ "token": limited })).await;
    provoke(&lab, &limited, &[("GET kv/a", NONE, 403, "invalid token")]).await;
    provoke(&lab, &lab.root, &[
        ("GET no/issuers", NONE, 404, "no handler for route"),
        ("GET no/issuers", NONE, 404, "route entry not found"),
        ("GET pki/no", NONE, 404, "unsupported path"),
        ("GET pki/key/no", NONE, 400, "unable to find"),
        ("POST ssh/creds/ca", json!({ "ip": "127.0.0.1" }), 400, "key type unknown"),
        ("POST sys/seal", NONE, 204, ""),
        ("GET kv/a?help=1", NONE, 503, "Vault is sealed"),
    ]).await;
}

#[tokio::test]
async fn other_clients_get_the_responses_that_they_expect() {
    let lab = lab().await;
    let ca = || json!({ "generate_signing_key": true, "key_type": "ec" });
    #[rustfmt::skip]
    provoke(&lab, &lab.root, &[
        ("POST sys/mounts/kv", json!({ "type": "kv" }), 400, "path is already in use"),
        ("POST sys/leases/renew", json!({ "lease_id": "a/b" }), 400, "lease not found"),
        ("POST sys/wrapping/unwrap", json!({ "token": "x" }), 400, "wrapping token is not valid or does not exist"),
        ("POST kv-v2/data/a", json!({ "data": {}, "options": { "cas": 3 } }), 400, "check-and-set parameter did not match"),
        ("GET kv-v2/a", NONE, 404, "Invalid path for a versioned K/V secrets engine"),
        ("GET kv-v2/metadata?scan=true", NONE, 400, "scan is not supported"),
        ("GET kv?scan=true", NONE, 400, "scan is not supported"),
        ("GET sys/policies/acl?scan=true", NONE, 400, "scan is not supported"),
        ("GET kv/a?scan=false", NONE, 200, ""),
        ("GET ssh/public_key", NONE, 404, ""),
        ("POST ssh/config/ca", ca(), 200, ""),
        ("POST ssh/config/ca", ca(), 400, "delete them before reconfiguring"),
        ("GET sys/policy/", NONE, 200, r#""policies":["all","#),
        ("GET sys/internal/ui/mounts/kv/a", NONE, 200, r#""default_lease_ttl":2764800"#),
    ]).await;
}
