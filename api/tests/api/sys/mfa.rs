//! Logins that require MFA.

use http::HeaderValue;
use serde_json::json;

use crate::support::{
    TestResponse,
    lab::{Lab, issued_token},
    request,
};

/// A role whose logins need a code, and the method by which it is checked. Its app is an engine:
/// `totp/code/app`.
async fn guarded(lab: &Lab) -> String {
    lab.role(json!({})).await;
    let entity = lab.log_in(0).await.json()["auth"]["entity_id"].clone();
    let settings = json!({ "issuer": "here", "method_name": "app" });
    let created = lab.set("identity/mfa/method/totp", settings).await;
    let method = created["data"]["method_id"].as_str().unwrap().to_owned();
    let logins = json!({ "mfa_method_ids": [method], "auth_method_types": ["approle"] });
    lab.set("identity/mfa/login-enforcement/programs", logins)
        .await;
    let whose = json!({ "method_id": method, "entity_id": entity });
    let app = lab
        .set("identity/mfa/method/totp/admin-generate", whose)
        .await;
    let engine = json!({ "type": "totp" });
    lab.set("sys/mounts/totp", engine).await;
    let key = json!({ "url": app["data"]["url"] });
    lab.set("totp/keys/app", key).await;
    method
}

async fn code(lab: &Lab) -> String {
    let response = lab.as_root(0, "GET totp/code/app");
    let response = response.await.json();
    response["data"]["code"].as_str().unwrap().to_owned()
}

#[tokio::test]
async fn a_login_waits_for_mfa_and_continues_at_any_node() {
    let lab = Lab::new(2).await;
    let method = guarded(&lab).await;
    let waits = lab.log_in(1).await.json();
    assert_eq!(waits["auth"]["client_token"], "");
    let needed = &waits["auth"]["mfa_requirement"];
    let any = &needed["mfa_constraints"]["programs"]["any"][0];
    assert_eq!(any["id"], *method);
    let validate = async |node: usize, code: &str| -> TestResponse {
        let body = json!({
            "mfa_request_id": needed["mfa_request_id"],
            "mfa_payload": { (method.as_str()): [code] },
        });
        lab.call(node, "POST sys/mfa/validate", "", body).await
    };
    assert_eq!(validate(1, "12345").await.code(), 403);
    let right = code(&lab).await;
    let token = issued_token(&validate(0, &right).await.json());
    let itself = "GET auth/token/lookup-self";
    assert_eq!(lab.codes(itself, &token).await, [200, 200]);
    assert_eq!(
        validate(1, &right).await.error(),
        "invalid request ID",
        "it has gone on already"
    );
}

#[tokio::test]
async fn a_code_may_come_with_the_login_and_is_right_once() {
    let lab = Lab::new(2).await;
    guarded(&lab).await;
    let log_in = async |node: usize, code: &str| -> TestResponse {
        let mut http_request = request("POST", "auth/approle/login", "", r#"{"role_id":"r"}"#);
        let shown = HeaderValue::try_from(format!("app:{code}")).unwrap();
        http_request.headers_mut().insert("x-vault-mfa", shown);
        lab.nodes[node].send(http_request).await
    };
    let right = code(&lab).await;
    issued_token(&log_in(1, &right).await.json());
    assert_eq!(log_in(0, &right).await.code(), 403, "it was used");
    lab.cluster.advance_secs(60);
    issued_token(&log_in(0, &code(&lab).await).await.json());
    // Wrong ones are counted, though the logins are refused.
    for _ in 0..5 {
        assert_eq!(log_in(1, "12345").await.code(), 403);
    }
    lab.cluster.advance_secs(30);
    let stopped = log_in(0, &code(&lab).await).await;
    assert!(stopped.error().contains("too many"), "{stopped:?}");
}
