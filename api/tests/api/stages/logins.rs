//! What the pipeline adds to an auth method: MFA across namespaces and remounts, and external
//! groups at renewal.

use serde_json::{Value, json};

use super::{enforce, mfa_method};
use crate::support::{
    TestResponse,
    lab::{Lab, issued_token},
};

/// Sets up `method` for the entity that is behind `login`, and returns its current code.
async fn enroll(lab: &Lab, namespace: &str, method: &Value, login: &TestResponse) -> Value {
    let whose = json!({ "method_id": method, "entity_id": login.json()["auth"]["entity_id"] });
    let generate = format!("{namespace}identity/mfa/method/totp/admin-generate");
    let app = lab.set(&generate, whose).await;
    lab.set("sys/mounts/totp", json!({ "type": "totp" })).await;
    lab.set("totp/keys/app", json!({ "url": app["data"]["url"] }))
        .await;
    let code = lab.as_root(0, "GET totp/code/app").await;
    code.json()["data"]["code"].clone()
}

async fn validate(
    lab: &Lab,
    namespace: &str,
    login: &TestResponse,
    method: &Value,
    code: &Value,
) -> TestResponse {
    let body = json!({
        "mfa_request_id": login.json()["auth"]["mfa_requirement"]["mfa_request_id"],
        "mfa_payload": { method.as_str().unwrap(): [code] },
    });
    lab.call(0, &format!("POST {namespace}sys/mfa/validate"), "", body)
        .await
}

#[tokio::test]
async fn an_mfa_enforcement_reaches_every_namespace_below() {
    const INNER: &str = "team/app/";
    let lab = Lab::new(1).await;
    lab.set("sys/namespaces/team", json!({})).await;
    lab.set("team/sys/namespaces/app", json!({})).await;
    lab.set("team/app/sys/auth/approle", json!({ "type": "approle" }))
        .await;
    let role =
        json!({ "role_id": "r", "bind_secret_id": false, "secret_id_bound_cidrs": "127.0.0.1" });
    lab.set("team/app/auth/approle/role/r", role).await;
    let log_in = || {
        lab.call(
            0,
            "POST team/app/auth/approle/login",
            "",
            json!({ "role_id": "r" }),
        )
    };
    let first = log_in().await;
    let method = mfa_method(&lab).await;
    enforce(&lab, "", &method).await;
    let waiting = log_in().await;
    assert_eq!(waiting.json()["auth"]["client_token"], "");
    assert_eq!(
        validate(&lab, INNER, &waiting, &method, &json!("123456"))
            .await
            .code(),
        403
    );
    let code = enroll(&lab, INNER, &method, &first).await;
    assert_ne!(
        issued_token(&validate(&lab, INNER, &waiting, &method, &code).await.json()),
        ""
    );

    // An enforcement of the same name adds to that of the parent.
    let own = lab
        .set(
            "team/app/identity/mfa/method/totp",
            json!({ "issuer": "app" }),
        )
        .await;
    enforce(&lab, INNER, &own["data"]["method_id"]).await;
    let needed = log_in().await.json()["auth"]["mfa_requirement"]["mfa_constraints"].clone();
    assert_eq!(needed.as_object().unwrap().len(), 2, "{needed}");
}

#[tokio::test]
async fn a_login_that_waits_for_mfa_does_not_outlive_a_remount() {
    let lab = Lab::new(1).await;
    lab.role(json!({})).await;
    let method = mfa_method(&lab).await;
    let code = enroll(&lab, "", &method, &lab.log_in(0).await).await;
    enforce(&lab, "", &method).await;
    let waiting = lab.log_in(0).await;
    lab.set(
        "sys/remount",
        json!({ "from": "auth/approle", "to": "auth/moved" }),
    )
    .await;
    assert_eq!(
        validate(&lab, "", &waiting, &method, &code).await.error(),
        "invalid request ID"
    );
}

#[tokio::test]
async fn a_waiting_login_gets_no_token_when_its_enforcement_is_deleted() {
    let lab = Lab::new(1).await;
    lab.role(json!({})).await;
    let method = mfa_method(&lab).await;
    enroll(&lab, "", &method, &lab.log_in(0).await).await;
    enforce(&lab, "", &method).await;
    let waiting = lab.log_in(0).await;
    let names = lab.as_root(0, "LIST identity/mfa/login-enforcement").await;
    let delete = format!(
        "DELETE identity/mfa/login-enforcement/{}",
        names.json()["data"]["keys"][0].as_str().unwrap()
    );
    assert_eq!(lab.as_root(0, &delete).await.code(), 204);
    let response = validate(&lab, "", &waiting, &method, &json!("000000")).await;
    assert!(response.error().contains("log in again"), "{response:?}");
}

#[tokio::test]
async fn commas_alone_do_not_clear_bound_cidrs() {
    let lab = Lab::new(1).await;
    lab.role(json!({})).await;
    for (path, field) in [
        ("auth/approle/role/bound", "secret_id_bound_cidrs"),
        ("auth/approle/role/bound", "token_bound_cidrs"),
        ("auth/token/roles/bound", "token_bound_cidrs"),
    ] {
        lab.set(path, json!({ field: "10.0.0.0/8" })).await;
        let response = lab
            .call(0, &format!("PUT {path}"), &lab.root, json!({ field: "," }))
            .await;
        assert_eq!(response.code(), 400, "{path} {field}");
    }
}

const PUBLIC_KEY: &str = "-----BEGIN PUBLIC KEY-----\nMCowBQYDK2VwAyEAxWEgwwLT5/AK2Q4aG6UzXx1B0Mtt2/htsZ5JMy9QPYk=\n-----END PUBLIC KEY-----";
/// `{"sub":"ann","aud":"a","nbf":1,"exp":4102444800,"groups":["ops","dev"]}`, signed with that
/// Ed25519 key.
const JWT: &str = "eyJhbGciOiJFZERTQSJ9.eyJzdWIiOiJhbm4iLCJhdWQiOiJhIiwibmJmIjoxLCJleHAiOjQxMDI0NDQ4MDAsImdyb3VwcyI6WyJvcHMiLCJkZXYiXX0.\
                   CDZsBjLzbRgB9TqQq3o8vuifLRHhCox1PrYU1h2HGn_pAFHraG4zqQnMZoEUQL-dd2rmhl0HeDx9fb5BLgt0Dg";

#[tokio::test]
async fn a_renewal_drops_external_groups_whose_alias_is_gone_or_renamed() {
    for method in ["DELETE", "POST"] {
        let lab = Lab::new(1).await;
        lab.set("sys/auth/jwt", json!({ "type": "jwt" })).await;
        let config =
            json!({ "jwt_validation_pubkeys": [PUBLIC_KEY], "jwt_supported_algs": "EdDSA" });
        lab.set("auth/jwt/config", config).await;
        let role = json!({ "role_type": "jwt", "bound_audiences": "a", "user_claim": "sub", "groups_claim": "groups" });
        lab.set("auth/jwt/role/r", role).await;
        let mount = lab.as_root(0, "GET sys/auth/jwt").await;
        let accessor = &mount.json()["data"]["accessor"];
        let mut aliases = Vec::new();
        for (name, policy) in [("ops", "kv"), ("dev", "other")] {
            let group = lab
                .set(
                    "identity/group",
                    json!({ "type": "external", "policies": policy }),
                )
                .await;
            let alias = json!({ "name": name, "mount_accessor": accessor, "canonical_id": group["data"]["id"] });
            aliases.push(lab.set("identity/group-alias", alias).await["data"]["id"].clone());
        }
        let login = lab
            .call(
                0,
                "POST auth/jwt/login",
                "",
                json!({ "role": "r", "jwt": JWT }),
            )
            .await;
        let token = issued_token(&login.json());
        let renew = async || {
            let renewed = lab
                .call(0, "POST auth/token/renew-self", &token, json!({}))
                .await;
            renewed.json()["auth"]["identity_policies"].clone()
        };
        lab.cluster.advance_secs(1);
        assert_eq!(renew().await, json!(["kv", "other"]));
        assert_eq!(lab.codes("GET kv/a", &token).await, [200]);

        let request_line = format!(
            "{method} identity/group-alias/id/{}",
            aliases[0].as_str().unwrap()
        );
        let renamed = json!({ "name": "admins", "mount_accessor": accessor });
        assert!(
            lab.call(0, &request_line, &lab.root, renamed)
                .await
                .status
                .is_success()
        );
        assert_eq!(renew().await, json!(["other"]), "{method}");
        assert_eq!(lab.codes("GET kv/a", &token).await, [403], "{method}");
    }
}
