//! Tests the OIDC provider's authorization code flow, with the requests that a client sends.

use base64::{
    Engine as _,
    prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD},
};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use strongroom_kit::{Operation, testing::TestMount};

use super::{UnverifiedOidcToken, signing::OidcPublicKey};
use crate::TABLE;

const REDIRECT_URI: &str = "http://127.0.0.1:9999/back";

struct OidcFixture {
    mount: TestMount<'static>,
    entity: &'static str,
}

/// Executes a request. Returns the HTTP status and the body, or 0 and the message of a `Failure`.
async fn send(
    mount: &TestMount<'_>,
    operation: Operation,
    path: &str,
    body: &Value,
) -> (u16, Value) {
    match mount.run(operation, path, body).await {
        Ok(response) => {
            let data = response
                .data
                .map(|data| serde_json::from_slice(&data).unwrap());
            (response.status.unwrap_or(200), data.unwrap_or_default())
        }
        Err(failure) => (0, json!(failure.to_string())),
    }
}

impl OidcFixture {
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
                json!({"key": "k", "assignments": "allow_all", "redirect_uris": REDIRECT_URI}),
            ),
            (
                "oidc/client/public",
                json!({"key": "k", "assignments": "allow_all", "redirect_uris": REDIRECT_URI, "client_type": "public"}),
            ),
            (
                "oidc/client/nobody",
                json!({"key": "k", "redirect_uris": REDIRECT_URI}),
            ),
        ] {
            let (status, response) = send(&mount, Operation::Write, path, &body).await;
            assert_eq!(status, 200, "{path}: {response}");
        }
        let (_, created) = send(&mount, Operation::Write, "entity", &json!({"name": "ann"})).await;
        let entity: &str = created["id"].as_str().unwrap().to_owned().leak();
        mount.entity_id = entity;
        Self { mount, entity }
    }

    async fn client(&self, name: &str) -> (Value, Value) {
        let (_, client) = send(
            &self.mount,
            Operation::Read,
            &format!("oidc/client/{name}"),
            &json!({}),
        )
        .await;
        (client["client_id"].clone(), client["client_secret"].clone())
    }

    async fn authorize(&self, client: &str, extra_fields: Value) -> Value {
        let mut body = json!({
            "client_id": self.client(client).await.0, "redirect_uri": REDIRECT_URI, "response_type": "code", "scope": "openid profile", "state": "s",
            "nonce": "n",
        });
        body.as_object_mut()
            .unwrap()
            .extend(extra_fields.as_object().unwrap().clone());
        let (status, response) = send(
            &self.mount,
            Operation::Read,
            "oidc/provider/p/authorize",
            &body,
        )
        .await;
        assert_eq!(response["state"], body["state"]);
        assert_eq!(status == 200, response["error"].is_null(), "{response}");
        response
    }

    async fn token(&self, extra_fields: Value) -> (u16, Value) {
        let mut body = json!({"grant_type": "authorization_code", "redirect_uri": REDIRECT_URI});
        body.as_object_mut()
            .unwrap()
            .extend(extra_fields.as_object().unwrap().clone());
        send(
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
    let mut fixture = OidcFixture::new().await;
    let (id, secret) = fixture.client("app").await;
    let basic = format!("{}:{}", id.as_str().unwrap(), secret.as_str().unwrap());
    let basic = format!("Basic {}", BASE64_STANDARD.encode(basic));
    let code = fixture.authorize("app", json!({"max_age": 60})).await["code"].clone();
    fixture.mount.authorization = basic.leak();
    let (status, tokens) = fixture.token(json!({"code": code})).await;
    assert_eq!(
        (status, &tokens["token_type"]),
        (200, &json!("Bearer")),
        "{tokens}"
    );

    let token = UnverifiedOidcToken::parse(tokens["id_token"].as_str().unwrap()).unwrap();
    let store = strongroom_kit::Transaction::new(&fixture.mount.data);
    let key = store
        .get::<OidcPublicKey>(&token.key_id)
        .await
        .unwrap()
        .unwrap();
    let claims: Value = token.claims(&key).unwrap();
    let left_half_hash =
        |text: &Value| BASE64_URL_SAFE_NO_PAD.encode(&Sha256::digest(text.as_str().unwrap())[..16]);
    let now = fixture.mount.now_ms / 1000;
    let want = json!({
        "iss": "https://x.org/v1/test/oidc/provider/p", "sub": fixture.entity, "aud": id, "iat": now, "exp": now + 86_400, "namespace": "root",
        "nonce": "n", "auth_time": now, "username": "ann", "at_hash": left_half_hash(&tokens["access_token"]), "c_hash": left_half_hash(&code),
    });
    assert_eq!(claims, want);
    let (_, keys) = send(
        &fixture.mount,
        Operation::Read,
        "oidc/provider/p/.well-known/keys",
        &json!({}),
    )
    .await;
    let mut keys = keys["keys"].as_array().unwrap().iter();
    assert!(keys.any(|known| known["kid"] == token.key_id));

    // The code is consumed, and `userinfo` does not accept the ID token as an access token.
    let (status, again) = fixture.token(json!({"code": code})).await;
    assert_eq!((status, &again["error"]), (400, &json!("invalid_grant")));
    for (token, want) in [
        (&tokens["access_token"], 200),
        (&tokens["id_token"], 401),
        (&json!("x"), 401),
    ] {
        fixture.mount.authorization = format!("Bearer {}", token.as_str().unwrap()).leak();
        let (status, user_info) = send(
            &fixture.mount,
            Operation::Read,
            "oidc/provider/p/userinfo",
            &json!({}),
        )
        .await;
        assert_eq!(status, want, "{user_info}");
        if want == 200 {
            assert_eq!(user_info, json!({"sub": fixture.entity, "username": "ann"}));
        }
    }
    fixture.mount.authorization =
        format!("Bearer {}", tokens["access_token"].as_str().unwrap()).leak();
    fixture.mount.now_ms += 86_400_000;
    let (status, _) = send(
        &fixture.mount,
        Operation::Read,
        "oidc/provider/p/userinfo",
        &json!({}),
    )
    .await;
    assert_eq!(status, 401);
}

#[tokio::test]
async fn a_public_client_uses_pkce() {
    let fixture = OidcFixture::new().await;
    let (id, _) = fixture.client("public").await;
    let verifier = "v".repeat(50);
    let challenge = BASE64_URL_SAFE_NO_PAD.encode(Sha256::digest(&verifier));
    let pkce_fields = json!({"code_challenge": challenge, "code_challenge_method": "S256"});
    for (presented_verifier, want) in [
        (json!(verifier), ""),
        (json!("w".repeat(50)), "invalid_grant"),
        (Value::Null, "invalid_request"),
    ] {
        let code = fixture.authorize("public", pkce_fields.clone()).await["code"].clone();
        let (_, response) = fixture
            .token(json!({"client_id": id, "code": code, "code_verifier": presented_verifier}))
            .await;
        assert_eq!(
            response["error"].as_str().unwrap_or_default(),
            want,
            "{response}"
        );
        // The first exchange consumes the code even if it fails, so a verifier can be guessed only
        // once.
        let (status, _) = fixture
            .token(json!({"client_id": id, "code": code, "code_verifier": verifier}))
            .await;
        assert_eq!(status, 400);
    }
}

#[tokio::test]
async fn invalid_requests_get_oauth_error_codes() {
    let mut fixture = OidcFixture::new().await;
    for (extra_fields, error) in [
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
            json!({"client_id": fixture.client("public").await.0}),
            "invalid_request",
        ),
        (
            json!({"client_id": fixture.client("nobody").await.0}),
            "access_denied",
        ),
    ] {
        assert_eq!(
            fixture.authorize("app", extra_fields.clone()).await["error"],
            error,
            "{extra_fields}"
        );
    }
    // A loopback redirect URI may have any port (RFC 8252).
    let other = json!({"redirect_uri": "http://127.0.0.1:1234/back"});
    assert!(fixture.authorize("app", other).await["code"].is_string());

    let (id, secret) = fixture.client("app").await;
    for (extra_fields, status, error) in [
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
        let (got, response) = fixture.token(extra_fields.clone()).await;
        assert_eq!(
            (got, response["error"].as_str()),
            (status, Some(error)),
            "{extra_fields}"
        );
    }
    let credentials = json!({"client_id": id, "client_secret": secret});
    let with_credentials = |extra_fields: Value| {
        let mut credentials = credentials.clone();
        credentials
            .as_object_mut()
            .unwrap()
            .extend(extra_fields.as_object().unwrap().clone());
        credentials
    };
    let code = fixture
        .authorize("app", json!({"scope": "openid profile other"}))
        .await["code"]
        .clone();
    let (_, response) = fixture.token(with_credentials(json!({"code": code}))).await;
    assert_eq!(response["error"], "invalid_scope");
    let code = fixture.authorize("app", json!({})).await["code"].clone();
    let (_, response) = fixture
        .token(with_credentials(
            json!({"code": code, "redirect_uri": "http://127.0.0.1:1/back"}),
        ))
        .await;
    assert_eq!(response["error"], "invalid_grant");
    let code = fixture.authorize("app", json!({})).await["code"].clone();
    fixture.mount.now_ms += 300_000;
    let (_, response) = fixture.token(with_credentials(json!({"code": code}))).await;
    assert_eq!(response["error"], "invalid_grant");
}
