//! Logins that need a second factor.

use http::HeaderValue;
use serde_json::{Value, json};

use crate::support::{
    Answer,
    lab::{Lab, token_in},
    request,
};

/// A role whose logins need a code, and the method by which it is checked. Its app is an engine:
/// `totp/code/app`.
async fn guarded(lab: &Lab) -> String {
    lab.role(json!({})).await;
    let entity = lab.log_in(0).await.json()["auth"]["entity_id"].clone();
    let settings = json!({ "issuer": "here", "method_name": "app" });
    let made = lab.set("identity/mfa/method/totp", settings).await;
    let method = made["data"]["method_id"].as_str().unwrap().to_owned();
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
    let answer = lab.ask(0, "GET totp/code/app", &lab.root, Value::Null);
    let answer = answer.await.json();
    answer["data"]["code"].as_str().unwrap().to_owned()
}

#[tokio::test]
async fn a_login_waits_for_its_second_factor_and_goes_on_at_any_node() {
    let lab = Lab::new(2).await;
    let method = guarded(&lab).await;
    let waits = lab.log_in(1).await.json();
    assert_eq!(waits["auth"]["client_token"], "");
    let needed = &waits["auth"]["mfa_requirement"];
    let any = &needed["mfa_constraints"]["programs"]["any"][0];
    assert_eq!(any["id"], *method);
    let validate = async |node: usize, code: &str| -> Answer {
        let body = json!({
            "mfa_request_id": needed["mfa_request_id"],
            "mfa_payload": { (method.as_str()): [code] },
        });
        lab.ask(node, "POST sys/mfa/validate", "", body).await
    };
    assert_eq!(validate(1, "12345").await.code(), 403);
    let right = code(&lab).await;
    let token = token_in(&validate(0, &right).await.json());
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
    let log_in = async |node: usize, code: &str| -> Answer {
        let mut asked = request("POST", "auth/approle/login", "", r#"{"role_id":"r"}"#);
        let shown = HeaderValue::try_from(format!("app:{code}")).unwrap();
        asked.headers_mut().insert("x-vault-mfa", shown);
        lab.nodes[node].send(asked).await
    };
    let right = code(&lab).await;
    token_in(&log_in(1, &right).await.json());
    assert_eq!(log_in(0, &right).await.code(), 403, "it was used");
    lab.cluster.pass(60);
    token_in(&log_in(0, &code(&lab).await).await.json());
    // Wrong ones are counted, though the logins are refused.
    for _ in 0..5 {
        assert_eq!(log_in(1, "12345").await.code(), 403);
    }
    lab.cluster.pass(30);
    let stopped = log_in(0, &code(&lab).await).await;
    assert!(stopped.error().contains("too many"), "{stopped:?}");
}
