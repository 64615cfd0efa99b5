//! Against a small identity provider, which checks what a real one does.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
};

use serde_json::json;
use strongroom_kit::{
    Operation::{Read, Write},
    testing::{MockHttpServer, MockRequest, MockResponse, TestMount},
};
use url::form_urlencoded;

use super::*;
use crate::{jose::signer::TestJwtSigner, table};

const NOW: u64 = 1_700_000_000;
const BACK: &str = "http://localhost:8250/oidc/callback";

/// What the provider knows and says.
struct Login {
    signer: TestJwtSigner,
    /// PKCE's `code_challenge`.
    challenge: String,
    /// Of the ID token.
    claims: Value,
    userinfo: Value,
    /// Codes are good for one exchange.
    is_used: bool,
    /// A device's login is in progress.
    is_pending: bool,
    /// The client is registered for `client_secret_post`.
    wants_post: bool,
    /// Replaces every response of the token endpoint.
    failure: Option<MockResponse>,
}

fn pairs(text: &str) -> BTreeMap<String, String> {
    form_urlencoded::parse(text.as_bytes())
        .into_owned()
        .collect()
}

impl Login {
    fn answer(&mut self, asked: &MockRequest) -> MockResponse {
        let url = format!("http://{}", asked.header("host"));
        match asked.line.as_str() {
            "GET /.well-known/openid-configuration" => MockResponse::new(
                200,
                json!({
                    "issuer": url, "authorization_endpoint": format!("{url}/authorize"), "token_endpoint": format!("{url}/token"),
                    "userinfo_endpoint": format!("{url}/userinfo"), "jwks_uri": format!("{url}/keys"),
                    "device_authorization_endpoint": format!("{url}/device"),
                    "token_endpoint_auth_methods_supported": null,
                }),
            ),
            "GET /keys" => MockResponse::new(200, json!({"keys": [self.signer.jwk()]})),
            "GET /userinfo" if asked.header("authorization") == "Bearer access" => {
                MockResponse::new(200, &self.userinfo)
            }
            "POST /device" => MockResponse::new(
                200,
                json!({
                    "device_code": "device", "user_code": "ABCD", "verification_uri": format!("{url}/activate"), "interval": 7,
                    "verification_uri_complete": null,
                }),
            ),
            "POST /token" => self.exchange(asked, &url),
            _ => MockResponse::new(404, ""),
        }
    }

    fn exchange(&mut self, asked: &MockRequest, url: &str) -> MockResponse {
        // `client` and `s&cret`, escaped.
        let form = pairs(&asked.body);
        let knows_us = match self.wants_post {
            true => {
                asked.body.matches("client_id=").count() == 1
                    && asked
                        .body
                        .ends_with("client_id=client&client_secret=s%26cret")
            }
            false => asked.header("authorization") == "Basic Y2xpZW50OnMlMjZjcmV0",
        };
        if let Some(failure) = &self.failure {
            return failure.clone();
        }
        if !knows_us {
            return MockResponse::new(401, json!({"error": "invalid_client"}));
        }
        let challenge = BASE64_URL_SAFE_NO_PAD.encode(Sha256::digest(
            form.get("code_verifier").map_or("", String::as_str),
        ));
        let is_right = match form["grant_type"].as_str() {
            "authorization_code" => {
                form["code"] == "code"
                    && form["redirect_uri"] == BACK
                    && challenge == self.challenge
            }
            _ => form["device_code"] == "device",
        };
        if self.is_pending {
            return MockResponse::new(400, json!({"error": "authorization_pending"}));
        }
        if !is_right || std::mem::replace(&mut self.is_used, true) {
            return MockResponse::new(400, json!({"error": "invalid_grant"}));
        }
        let mut claims = self.claims.clone();
        claims["iss"] = url.into();
        MockResponse::new(
            200,
            json!({"id_token": self.signer.sign(&claims), "access_token": "access", "token_type": "Bearer"}),
        )
    }
}

struct Setting {
    login: Arc<Mutex<Login>>,
    provider: MockHttpServer,
    mount: TestMount<'static>,
}

async fn setting(role: Value) -> Setting {
    let login = Arc::new(Mutex::new(Login {
        signer: TestJwtSigner::new("a"),
        challenge: String::new(),
        claims: json!({"sub": "u1", "aud": "client", "iat": NOW, "exp": NOW + 100, "email": "bob@example.com"}),
        userinfo: json!({"sub": "u1", "groups": ["ops"], "iss": "x"}),
        is_used: false,
        is_pending: false,
        wants_post: false,
        failure: None,
    }));
    let answers = Arc::clone(&login);
    let provider = MockHttpServer::start(move |asked| answers.lock().unwrap().answer(asked))
        .await
        .unwrap();
    let mount = TestMount::new(table("oidc").unwrap());
    let config = json!({"oidc_discovery_url": provider.url, "oidc_client_id": "client", "oidc_client_secret": "s&cret", "default_role": "people"});
    mount.run(Write, "config", config).await.unwrap();
    let mut all = json!({"user_claim": "email", "groups_claim": "groups", "allowed_redirect_uris": "http://localhost/oidc/callback,https://ui.example.com/cb", "token_policies": "p"});
    all.as_object_mut()
        .unwrap()
        .extend(role.as_object().unwrap().clone());
    mount.run(Write, "role/people", all).await.unwrap();
    Setting {
        login,
        provider,
        mount,
    }
}

impl Setting {
    async fn begin(&self, redirect_uri: &str) -> Result<Value, Failure> {
        let wanted = json!({"redirect_uri": redirect_uri, "client_nonce": "n"});
        let answer = self.mount.run(Write, "oidc/auth_url", wanted).await?;
        Ok(serde_json::from_slice(&answer.data.unwrap()).unwrap())
    }

    /// As a person does it; the query that the browser comes back with.
    async fn at_provider(&self) -> Value {
        let begun = self.begin(BACK).await.unwrap();
        let url = begun["auth_url"].as_str().unwrap();
        let query = pairs(url.split_once('?').unwrap().1);
        let mut login = self.login.lock().unwrap();
        login.challenge.clone_from(&query["code_challenge"]);
        login.claims["nonce"] = query["nonce"].clone().into();
        login.is_used = false;
        json!({"state": query["state"], "code": "code", "client_nonce": "n"})
    }

    async fn come_back(&self, query: &Value) -> Result<LoginGrant, Failure> {
        let answer = self.mount.run(Read, "oidc/callback", query).await?;
        Ok(*answer.grant.unwrap())
    }
}

#[tokio::test]
async fn a_person_logs_in_at_the_provider() {
    let setting = setting(json!({"oidc_scopes": "email,groups"})).await;
    let begun = setting.begin(BACK).await.unwrap();
    let url = begun["auth_url"].as_str().unwrap();
    assert!(
        url.starts_with(&format!(
            "{}/authorize?client_id=client&code_challenge=",
            setting.provider.url
        )),
        "{url}"
    );
    let query = pairs(url.split_once('?').unwrap().1);
    assert_eq!(
        (
            query["scope"].as_str(),
            query["response_type"].as_str(),
            query["redirect_uri"].as_str()
        ),
        ("openid email groups", "code", BACK)
    );
    assert!(
        begun.get("state").is_none(),
        "Vault's client takes that for another way to log in"
    );

    let query = setting.at_provider().await;
    let grant = setting.come_back(&query).await.unwrap();
    assert_eq!(
        (
            grant.alias.unwrap().name.as_str(),
            grant.group_aliases.as_slice()
        ),
        ("bob@example.com", &["ops".to_owned()][..])
    );
    assert_eq!(json!(grant.metadata), json!({"role": "people"}));
    let again = setting.come_back(&query).await.unwrap_err();
    assert_eq!(
        again.to_string(),
        "Vault login failed. Expired or missing OAuth state."
    );
}

/// The code is good for one exchange, and the handler is called again if another request was
/// faster.
#[tokio::test]
async fn a_login_that_is_decided_again_exchanges_its_code_once() {
    let setting = setting(json!({})).await;
    let query = setting.at_provider().await;
    let first = setting
        .mount
        .run_uncommitted(Read, "oidc/callback", &query)
        .await
        .unwrap();
    let second = setting
        .mount
        .run_uncommitted(Read, "oidc/callback", &query)
        .await
        .unwrap();
    assert_eq!(first.0.grant, second.0.grant);
    assert!(setting.mount.data.commit(first.1));
    assert!(!setting.mount.data.commit(second.1), "one login, one token");
}

#[tokio::test]
async fn answers_that_are_not_for_this_login_are_refused() {
    let setting = setting(json!({"max_age": 60})).await;
    let failed = |reason: &str| format!("Vault login failed. {reason}");
    let fine = json!({"auth_time": NOW});
    for (change, claims, want) in [
        (json!({}), json!({}), "Token verification failed. the user's last authentication (auth_time) is older than the role's max_age".to_owned()),
        (json!({}), fine.clone(), String::new()),
        (json!({"state": "x"}), fine.clone(), failed("Expired or missing OAuth state.")),
        (json!({"client_nonce": "x"}), fine.clone(), "invalid client_nonce".to_owned()),
        (json!({"code": ""}), fine.clone(), failed("No code or id_token received.")),
        (json!({"code": "x"}), fine.clone(), failed("Error exchanging oidc code: invalid_grant.")),
        (json!({"error": "access_denied"}), fine.clone(), failed("access_denied")),
        (json!({"error": "<script>"}), fine, failed("The identity provider rejected the login.")),
        (json!({}), json!({"nonce": "x", "auth_time": NOW}), "Token verification failed. invalid ID token nonce.".to_owned()),
        (json!({}), json!({"aud": "x", "auth_time": NOW}), "Token verification failed. invalid audience (aud) claim: audience claim does not match any expected audience".to_owned()),
        (json!({}), json!({"azp": "x", "auth_time": NOW}), "Token verification failed. the ID token was issued to another client (azp)".to_owned()),
        (json!({}), json!({"email": null, "auth_time": NOW}), failed("claim \"email\" not found in token")),
    ] {
        let before = setting.login.lock().unwrap().claims.clone();
        let mut query = setting.at_provider().await;
        query.as_object_mut().unwrap().extend(change.as_object().unwrap().clone());
        setting.login.lock().unwrap().claims.as_object_mut().unwrap().extend(claims.as_object().unwrap().clone());
        let got = setting.come_back(&query).await;
        let got = got.err().map_or_else(String::new, |error| error.to_string());
        assert_eq!(got, want, "{change} {claims}");
        setting.login.lock().unwrap().claims = before;
    }
}

#[tokio::test]
async fn userinfo_of_another_subject_is_not_used() {
    let setting = setting(json!({"groups_claim": "", "user_claim": "name"})).await;
    setting.login.lock().unwrap().claims["name"] = "bob".into();
    for (userinfo, want) in [
        (json!({"sub": "u1", "name": "Bob"}), "Bob"),
        (json!({"sub": "u2", "name": "Eve"}), "bob"),
        (json!({"name": "Eve"}), "bob"),
    ] {
        setting.login.lock().unwrap().userinfo = userinfo;
        let query = setting.at_provider().await;
        assert_eq!(setting.come_back(&query).await.unwrap().display_name, want);
    }
}

#[tokio::test]
async fn browsers_are_sent_back_to_where_the_role_allows() {
    let setting = setting(json!({})).await;
    for (uri, want) in [
        ("http://localhost:1/oidc/callback", true),
        ("http://localhost/oidc/callback", true),
        ("http://localhost:1/other", false),
        ("http://localhost.example.com/oidc/callback", false),
        ("http://127.0.0.1:1/oidc/callback", false),
        ("https://ui.example.com/cb", true),
        ("https://ui.example.com:1/cb", false),
        ("https://ui.example.com/cb?x", false),
        ("javascript:alert(1)", false),
    ] {
        let url = setting.begin(uri).await.unwrap()["auth_url"].clone();
        assert_eq!(url != "", want, "{uri}");
    }
    assert_eq!(
        setting.begin("").await.unwrap_err().to_string(),
        "missing redirect_uri"
    );
}

#[tokio::test]
async fn a_device_login_is_pending_until_the_user_authorizes_it() {
    let setting = setting(json!({"callback_mode": "device"})).await;
    setting.login.lock().unwrap().is_pending = true;
    let begun = setting.begin("").await.unwrap();
    assert_eq!(
        (&begun["user_code"], &begun["poll_interval"]),
        (&json!("ABCD"), &json!("7"))
    );
    let waiting = json!({"state": begun["state"], "client_nonce": "n"});
    let poll = async |waiting: &Value| setting.mount.run(Write, "oidc/poll", waiting).await;
    let wrong = json!({"state": begun["state"], "client_nonce": "x"});
    assert_eq!(
        poll(&wrong).await.unwrap_err().to_string(),
        "invalid client_nonce"
    );
    for _ in 0..2 {
        assert_eq!(
            poll(&waiting).await.unwrap_err().to_string(),
            "authorization_pending"
        );
    }
    setting.login.lock().unwrap().is_pending = false;
    assert_eq!(
        poll(&waiting).await.unwrap().grant.unwrap().display_name,
        "bob@example.com"
    );
    assert!(poll(&waiting).await.is_err());
}

#[tokio::test]
async fn a_client_that_is_registered_for_client_secret_post_logs_in() {
    let setting = setting(json!({})).await;
    setting.login.lock().unwrap().wants_post = true;
    for _ in 0..2 {
        setting
            .come_back(&setting.at_provider().await)
            .await
            .unwrap();
    }
    let requests = setting.provider.requests();
    let exchanges = requests
        .iter()
        .filter(|request| request.line == "POST /token");
    assert_eq!(exchanges.count(), 3, "the method is remembered");
    setting
        .mount
        .run(Write, "role/people", json!({"callback_mode": "device"}))
        .await
        .unwrap();
    setting.login.lock().unwrap().is_used = false;
    let begun = setting.begin("").await.unwrap();
    let waiting = json!({"state": begun["state"], "client_nonce": "n"});
    setting
        .mount
        .run(Write, "oidc/poll", waiting)
        .await
        .unwrap();
}

#[tokio::test]
async fn a_providers_refusal_is_named_and_its_outage_is_a_server_error() {
    let setting = setting(json!({})).await;
    let fail = async |status, error: &str| {
        setting.login.lock().unwrap().failure =
            Some(MockResponse::new(status, json!({"error": error})));
        setting
            .come_back(&setting.at_provider().await)
            .await
            .unwrap_err()
    };
    assert_eq!(
        fail(401, "invalid_client").await,
        login_failed("Error exchanging oidc code: invalid_client.")
    );
    assert_eq!(
        fail(400, "<script>").await,
        login_failed("Error exchanging oidc code: status 400.")
    );
    for status in [429, 503] {
        assert!(matches!(
            fail(status, "temporarily_unavailable").await,
            Failure::Away(_)
        ));
    }
}

const CONSOLE: &str = "https://ui.example.com/ui/vault/auth/oidc/oidc/callback";

impl Setting {
    async fn with_form_post(types: &str) -> Self {
        let role = json!({"groups_claim": "", "allowed_redirect_uris": [BACK, CONSOLE]});
        let setting = setting(role).await;
        let config = json!({
            "oidc_discovery_url": setting.provider.url, "oidc_client_id": "client", "oidc_client_secret": "s&cret", "default_role": "people",
            "oidc_response_mode": "form_post", "oidc_response_types": types,
        });
        setting.mount.run(Write, "config", config).await.unwrap();
        setting
    }

    /// The query of a new login's authorization URL.
    async fn request(&self, redirect_uri: &str) -> BTreeMap<String, String> {
        let begun = self.begin(redirect_uri).await.unwrap();
        pairs(
            begun["auth_url"]
                .as_str()
                .unwrap()
                .split_once('?')
                .unwrap()
                .1,
        )
    }

    fn id_token(&self, nonce: &str) -> String {
        let login = self.login.lock().unwrap();
        let mut claims = login.claims.clone();
        claims["iss"] = self.provider.url.as_str().into();
        claims["nonce"] = nonce.into();
        login.signer.sign(&claims)
    }

    async fn post(&self, form: Value) -> Result<Response, Failure> {
        self.mount.run(Write, "oidc/callback", form).await
    }

    async fn complete(&self, state: &str, code: &str) -> Result<LoginGrant, Failure> {
        self.come_back(&json!({"state": state, "code": code, "client_nonce": "n"}))
            .await
    }
}

#[tokio::test]
async fn a_posted_id_token_completes_its_own_login_once() {
    let setting = Setting::with_form_post("code,id_token").await;
    let query = setting.request(BACK).await;
    assert_eq!(
        ["response_type", "response_mode", "redirect_uri"].map(|name| query[name].as_str()),
        ["id_token", "form_post", BACK]
    );
    assert!(!query.contains_key("code_challenge"));
    let (state, token) = (&query["state"], setting.id_token(&query["nonce"]));
    let unsigned = TestJwtSigner::new("a").sign(&json!({"nonce": query["nonce"]}));
    for (mut form, want) in [
        (
            json!({}),
            "Vault login failed. No code or id_token received.",
        ),
        (
            json!({"code": "code"}),
            "Vault login failed. No code or id_token received.",
        ),
        (
            json!({"error": "access_denied"}),
            "Vault login failed. access_denied",
        ),
        (
            json!({"id_token": setting.id_token("x")}),
            "Token verification failed. invalid ID token nonce.",
        ),
        (json!({"id_token": unsigned}), "Token verification failed."),
    ] {
        form["state"] = state.as_str().into();
        setting.post(form).await.unwrap();
        let error = setting.complete(state, "").await.unwrap_err().to_string();
        assert!(error.starts_with(want), "{error}");
    }
    for form in [
        json!({"state": "x", "id_token": token}),
        json!({"state": state, "id_token": token, "client_nonce": "x"}),
        json!({"state": state, "id_token": "x".repeat(40_000)}),
    ] {
        assert!(matches!(
            setting.post(form).await,
            Err(Failure::BadRequest(_))
        ));
    }
    let stored = setting.mount.data.paths();
    let response = setting
        .post(json!({"state": state, "id_token": token}))
        .await;
    assert!(response.unwrap().grant.is_none());
    assert_eq!(setting.mount.data.paths(), stored);
    let without_nonce = setting.come_back(&json!({"state": state})).await;
    assert_eq!(
        without_nonce.unwrap_err().to_string(),
        "invalid client_nonce"
    );
    assert_eq!(
        setting.complete(state, "").await.unwrap().display_name,
        "bob@example.com"
    );
    assert_eq!(
        setting.complete(state, "").await.unwrap_err(),
        login_failed("Expired or missing OAuth state.")
    );
}

#[tokio::test]
async fn a_posted_id_token_needs_an_expiration_and_an_unambiguous_client() {
    let setting = Setting::with_form_post("id_token").await;
    let (both, exp) = (json!(["client", "other"]), NOW + 100);
    for (mut claims, want) in [
        (json!({"aud": both, "iat": NOW, "exp": exp}), Some("(azp)")),
        (json!({"aud": "client", "iat": NOW}), Some("(exp)")),
        (
            json!({"aud": both, "iat": NOW, "exp": exp, "azp": "client"}),
            None,
        ),
    ] {
        claims["email"] = "bob@example.com".into();
        setting.login.lock().unwrap().claims = claims;
        let query = setting.request(BACK).await;
        let form = json!({"state": query["state"], "id_token": setting.id_token(&query["nonce"])});
        setting.post(form).await.unwrap();
        let result = setting.complete(&query["state"], "").await;
        match want {
            Some(want) => assert!(result.unwrap_err().to_string().ends_with(want), "{want}"),
            None => assert_eq!(result.unwrap().display_name, "bob@example.com"),
        }
    }
}

#[tokio::test]
async fn only_the_browser_that_posted_completes_a_console_login() {
    let setting = Setting::with_form_post("id_token").await;
    let query = setting.request(CONSOLE).await;
    let (state, uri) = (&query["state"], &query["redirect_uri"]);
    assert!(
        uri.starts_with("https://ui.example.com/v1/") && uri.ends_with("/oidc/callback"),
        "{uri}"
    );
    let form = json!({"state": state, "id_token": setting.id_token(&query["nonce"])});
    let response = setting.post(form).await.unwrap();
    let (page, back) = response.headers[0].1.split_once('?').unwrap();
    assert_eq!((response.status, page), (Some(303), CONSOLE));
    for code in ["", "no_code", "x"] {
        assert_eq!(
            setting.complete(state, code).await.unwrap_err(),
            login_failed("No code or id_token received.")
        );
    }
    let back = pairs(back);
    setting
        .complete(&back["state"], &back["code"])
        .await
        .unwrap();
}

#[tokio::test]
async fn the_code_flow_takes_a_posted_code_and_no_id_token() {
    let refused = setting(json!({})).await.post(json!({})).await;
    assert_eq!(refused.unwrap_err(), Failure::UnsupportedOperation);

    let setting = Setting::with_form_post("code").await;
    let query = setting.request(BACK).await;
    let form = json!({"state": query["state"], "id_token": setting.id_token(&query["nonce"])});
    setting.post(form).await.unwrap();
    assert_eq!(
        setting.complete(&query["state"], "").await.unwrap_err(),
        login_failed("No code or id_token received.")
    );
    for code in ["code", "no_code"] {
        let form = setting.at_provider().await;
        setting.post(form.clone()).await.unwrap();
        setting
            .complete(form["state"].as_str().unwrap(), code)
            .await
            .unwrap();
    }
}

#[tokio::test]
async fn the_implicit_flow_and_ignored_extensions_wait_for_feature_level_2() {
    let setting = Setting::with_form_post("id_token").await;
    let read = setting.mount.run(Read, "config", json!({})).await.unwrap();
    let mut config: Value = serde_json::from_slice(&read.data.unwrap()).unwrap();
    assert_eq!(config.get("uses_implicit_flow"), None);
    config["oidc_client_secret"] = "s&cret".into();
    setting.mount.data.set_feature_level(1);
    setting.mount.run(Write, "config", &config).await.unwrap();
    // Finalizing does not change the flow of a stored configuration.
    setting.mount.data.set_feature_level(2);
    assert_eq!(setting.request(BACK).await["response_type"], "code");
    setting
        .come_back(&setting.at_provider().await)
        .await
        .unwrap();

    let config = json!({"oidc_discovery_url": setting.provider.url, "unsupported_critical_cert_extensions": "2.5.29.54,x"});
    for (level, warning, want) in [
        (1, "feature level 2", json!([])),
        (2, "not an OID", json!(["2.5.29.54", "x"])),
    ] {
        setting.mount.data.set_feature_level(level);
        let response = setting.mount.run(Write, "config", &config).await.unwrap();
        assert!(matches!(response.warnings.as_slice(), [one] if one.contains(warning)));
        let response = setting.mount.run(Read, "config", json!({})).await.unwrap();
        let data: Value = serde_json::from_slice(&response.data.unwrap()).unwrap();
        assert_eq!(data["unsupported_critical_cert_extensions"], want);
    }
}
