//! A user logs in to a program, as programs go about it.

use base64::{
    Engine as _,
    prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD},
};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use strongroom_kit::{Operation, testing::TestMount};

use super::{UnverifiedOidcToken, signing::OidcPublicKey};
use crate::TABLE;

const BACK: &str = "http://127.0.0.1:9999/back";

struct Lab {
    mount: TestMount<'static>,
    entity: &'static str,
}

/// Status and answer.
async fn ask(
    mount: &TestMount<'_>,
    operation: Operation,
    path: &str,
    body: &Value,
) -> (u16, Value) {
    match mount.run(operation, path, body).await {
        Ok(answer) => {
            let data = answer
                .data
                .map(|data| serde_json::from_slice(&data).unwrap());
            (answer.status.unwrap_or(200), data.unwrap_or_default())
        }
        Err(failure) => (0, json!(failure.to_string())),
    }
}

impl Lab {
    async fn new() -> Self {
        let mut mount = TestMount::new(&TABLE);
        for (path, body) in [
            (
                "oidc/key/k",
                json!({"algorithm": "ES256", "allowed_client_ids": "*"}),
            ),
            (
                "oidc/scope/profile",
                json!({"template": r#"{"username": {{identity.entity.name}}}"#}),
            ),
            (
                "oidc/scope/other",
                json!({"template": r#"{"username": "x"}"#}),
            ),
            (
                "oidc/provider/p",
                json!({"issuer": "https://x.org", "allowed_client_ids": "*", "scopes_supported": "profile,other"}),
            ),
            (
                "oidc/client/app",
                json!({"key": "k", "assignments": "allow_all", "redirect_uris": BACK}),
            ),
            (
                "oidc/client/public",
                json!({"key": "k", "assignments": "allow_all", "redirect_uris": BACK, "client_type": "public"}),
            ),
            (
                "oidc/client/nobody",
                json!({"key": "k", "redirect_uris": BACK}),
            ),
        ] {
            let (status, answer) = ask(&mount, Operation::Write, path, &body).await;
            assert_eq!(status, 200, "{path}: {answer}");
        }
        let (_, made) = ask(&mount, Operation::Write, "entity", &json!({"name": "ann"})).await;
        let entity: &str = made["id"].as_str().unwrap().to_owned().leak();
        mount.entity_id = entity;
        Self { mount, entity }
    }

    async fn client(&self, name: &str) -> (Value, Value) {
        let (_, client) = ask(
            &self.mount,
            Operation::Read,
            &format!("oidc/client/{name}"),
            &json!({}),
        )
        .await;
        (client["client_id"].clone(), client["client_secret"].clone())
    }

    async fn authorize(&self, client: &str, more: Value) -> Value {
        let mut body = json!({
            "client_id": self.client(client).await.0, "redirect_uri": BACK, "response_type": "code", "scope": "openid profile", "state": "s",
            "nonce": "n",
        });
        body.as_object_mut()
            .unwrap()
            .extend(more.as_object().unwrap().clone());
        let (status, answer) = ask(
            &self.mount,
            Operation::Read,
            "oidc/provider/p/authorize",
            &body,
        )
        .await;
        assert_eq!(answer["state"], body["state"]);
        assert_eq!(status == 200, answer["error"].is_null(), "{answer}");
        answer
    }

    async fn token(&self, more: Value) -> (u16, Value) {
        let mut body = json!({"grant_type": "authorization_code", "redirect_uri": BACK});
        body.as_object_mut()
            .unwrap()
            .extend(more.as_object().unwrap().clone());
        ask(
            &self.mount,
            Operation::Write,
            "oidc/provider/p/token",
            &body,
        )
        .await
    }
}

#[tokio::test]
async fn a_client_receives_the_identity_of_the_user() {
    let mut lab = Lab::new().await;
    let (id, secret) = lab.client("app").await;
    let basic = format!("{}:{}", id.as_str().unwrap(), secret.as_str().unwrap());
    let basic = format!("Basic {}", BASE64_STANDARD.encode(basic));
    let code = lab.authorize("app", json!({"max_age": 60})).await["code"].clone();
    lab.mount.authorization = basic.leak();
    let (status, tokens) = lab.token(json!({"code": code})).await;
    assert_eq!(
        (status, &tokens["token_type"]),
        (200, &json!("Bearer")),
        "{tokens}"
    );

    let token = UnverifiedOidcToken::parse(tokens["id_token"].as_str().unwrap()).unwrap();
    let store = strongroom_kit::Transaction::new(&lab.mount.data);
    let key = store
        .get::<OidcPublicKey>(&token.key_id)
        .await
        .unwrap()
        .unwrap();
    let claims: Value = token.claims(&key).unwrap();
    let half =
        |text: &Value| BASE64_URL_SAFE_NO_PAD.encode(&Sha256::digest(text.as_str().unwrap())[..16]);
    let now = lab.mount.now_ms / 1000;
    let want = json!({
        "iss": "https://x.org/v1/test/oidc/provider/p", "sub": lab.entity, "aud": id, "iat": now, "exp": now + 86_400, "namespace": "root",
        "nonce": "n", "auth_time": now, "username": "ann", "at_hash": half(&tokens["access_token"]), "c_hash": half(&code),
    });
    assert_eq!(claims, want);
    let (_, keys) = ask(
        &lab.mount,
        Operation::Read,
        "oidc/provider/p/.well-known/keys",
        &json!({}),
    )
    .await;
    let mut keys = keys["keys"].as_array().unwrap().iter();
    assert!(keys.any(|known| known["kid"] == token.key_id));

    // The code is used up, and the identity token is no access token.
    let (status, again) = lab.token(json!({"code": code})).await;
    assert_eq!((status, &again["error"]), (400, &json!("invalid_grant")));
    for (token, want) in [
        (&tokens["access_token"], 200),
        (&tokens["id_token"], 401),
        (&json!("x"), 401),
    ] {
        lab.mount.authorization = format!("Bearer {}", token.as_str().unwrap()).leak();
        let (status, who) = ask(
            &lab.mount,
            Operation::Read,
            "oidc/provider/p/userinfo",
            &json!({}),
        )
        .await;
        assert_eq!(status, want, "{who}");
        if want == 200 {
            assert_eq!(who, json!({"sub": lab.entity, "username": "ann"}));
        }
    }
    lab.mount.authorization = format!("Bearer {}", tokens["access_token"].as_str().unwrap()).leak();
    lab.mount.now_ms += 86_400_000;
    let (status, _) = ask(
        &lab.mount,
        Operation::Read,
        "oidc/provider/p/userinfo",
        &json!({}),
    )
    .await;
    assert_eq!(status, 401);
}

#[tokio::test]
async fn a_public_client_uses_pkce() {
    let lab = Lab::new().await;
    let (id, _) = lab.client("public").await;
    let verifier = "v".repeat(50);
    let challenge = BASE64_URL_SAFE_NO_PAD.encode(Sha256::digest(&verifier));
    let with = json!({"code_challenge": challenge, "code_challenge_method": "S256"});
    for (shown, want) in [
        (json!(verifier), ""),
        (json!("w".repeat(50)), "invalid_grant"),
        (Value::Null, "invalid_request"),
    ] {
        let code = lab.authorize("public", with.clone()).await["code"].clone();
        let (_, response) = lab
            .token(json!({"client_id": id, "code": code, "code_verifier": shown}))
            .await;
        assert_eq!(
            response["error"].as_str().unwrap_or_default(),
            want,
            "{response}"
        );
        // Whoever guesses has one try.
        let (status, _) = lab
            .token(json!({"client_id": id, "code": code, "code_verifier": verifier}))
            .await;
        assert_eq!(status, 400);
    }
}

#[tokio::test]
async fn errors_follow_the_standards() {
    let mut lab = Lab::new().await;
    for (more, error) in [
        (json!({"client_id": null}), "invalid_client_id"),
        (json!({"client_id": "x"}), "invalid_client_id"),
        (json!({"response_type": null}), "invalid_request"),
        (
            json!({"response_type": "token"}),
            "unsupported_response_type",
        ),
        (json!({"scope": "profile"}), "invalid_request"),
        (
            json!({"redirect_uri": "http://127.0.0.1:9999/other"}),
            "invalid_redirect_uri",
        ),
        (
            json!({"redirect_uri": "http://127.0.0.1.x.org:9999/back"}),
            "invalid_redirect_uri",
        ),
        (
            json!({"redirect_uri": "http://127.0.0.1:80@x.org/back"}),
            "invalid_redirect_uri",
        ),
        (
            json!({"code_challenge": "x".repeat(43), "code_challenge_method": "x"}),
            "invalid_request",
        ),
        (json!({"max_age": 0}), "invalid_request"),
        (
            json!({"client_id": lab.client("public").await.0}),
            "invalid_request",
        ),
        (
            json!({"client_id": lab.client("nobody").await.0}),
            "access_denied",
        ),
    ] {
        assert_eq!(
            lab.authorize("app", more.clone()).await["error"],
            error,
            "{more}"
        );
    }
    // A program on somebody's own machine may listen on any port.
    let other = json!({"redirect_uri": "http://127.0.0.1:1234/back"});
    assert!(lab.authorize("app", other).await["code"].is_string());

    let (id, secret) = lab.client("app").await;
    for (more, status, error) in [
        (json!({}), 400, "invalid_request"),
        (
            json!({"client_id": id, "client_secret": "x"}),
            401,
            "invalid_client",
        ),
        (json!({"client_id": id}), 401, "invalid_client"),
        (
            json!({"client_id": id, "client_secret": secret, "grant_type": "x"}),
            400,
            "unsupported_grant_type",
        ),
        (
            json!({"client_id": id, "client_secret": secret}),
            400,
            "invalid_request",
        ),
        (
            json!({"client_id": id, "client_secret": secret, "code": "x"}),
            400,
            "invalid_grant",
        ),
    ] {
        let (got, response) = lab.token(more.clone()).await;
        assert_eq!(
            (got, response["error"].as_str()),
            (status, Some(error)),
            "{more}"
        );
    }
    let own = json!({"client_id": id, "client_secret": secret});
    let with = |more: Value| {
        let mut own = own.clone();
        own.as_object_mut()
            .unwrap()
            .extend(more.as_object().unwrap().clone());
        own
    };
    let code = lab
        .authorize("app", json!({"scope": "openid profile other"}))
        .await["code"]
        .clone();
    let (_, response) = lab.token(with(json!({"code": code}))).await;
    assert_eq!(response["error"], "invalid_scope");
    let code = lab.authorize("app", json!({})).await["code"].clone();
    let (_, response) = lab
        .token(with(
            json!({"code": code, "redirect_uri": "http://127.0.0.1:1/back"}),
        ))
        .await;
    assert_eq!(response["error"], "invalid_grant");
    let code = lab.authorize("app", json!({})).await["code"].clone();
    lab.mount.now_ms += 300_000;
    let (_, response) = lab.token(with(json!({"code": code}))).await;
    assert_eq!(response["error"], "invalid_grant");
}
