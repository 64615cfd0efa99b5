//! Mocks of token services. The tests of `strongroom-methods` include this file too.

use std::sync::LazyLock;

use aws_lc_rs::signature::{
    RSA_PKCS1_2048_8192_SHA256, RSA_PSS_2048_8192_SHA256, UnparsedPublicKey,
};
use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use serde_json::{Value, json};
use strongroom_kit::testing::{MockHttpServer, MockRequest, MockResponse};

pub(crate) const NOW: u64 = 1_700_000_000;

/// An environment with only these variables.
pub(crate) fn variables(pairs: &[(&str, &str)]) -> impl Fn(&str) -> Option<String> + Sync + use<> {
    let environment: std::collections::BTreeMap<_, _> = pairs
        .iter()
        .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
        .collect();
    move |name| environment.get(name).cloned()
}

/// A parameter from the query, or else from the form in the body.
pub(crate) fn parameter(request: &MockRequest, name: &str) -> String {
    let form = request
        .line
        .split_once('?')
        .map_or(request.body.as_str(), |(_, query)| query);
    let pair = url::form_urlencoded::parse(form.as_bytes()).find(|(key, _)| key == name);
    pair.map(|(_, value)| value.into_owned())
        .unwrap_or_default()
}

/// The claims of a JWT, which `key` must have signed with RS256 or PS256.
pub(crate) fn verified_claims(jwt: &str, key: &rcgen::KeyPair) -> Value {
    let decode = |part: &str| BASE64_URL_SAFE_NO_PAD.decode(part).unwrap();
    let json = |part: &str| serde_json::from_slice::<Value>(&decode(part)).unwrap();
    let (signing_input, signature) = jwt.rsplit_once('.').unwrap();
    let (header, claims) = signing_input.split_once('.').unwrap();
    let algorithm = match json(header)["alg"].as_str() {
        Some("RS256") => &RSA_PKCS1_2048_8192_SHA256,
        Some("PS256") => &RSA_PSS_2048_8192_SHA256,
        other => panic!("{other:?}"),
    };
    UnparsedPublicKey::new(algorithm, key.public_key_raw())
        .verify(signing_input.as_bytes(), &decode(signature))
        .unwrap();
    json(claims)
}

static SERVICE_ACCOUNT_KEY: LazyLock<rcgen::KeyPair> =
    LazyLock::new(|| rcgen::KeyPair::generate_for(&rcgen::PKCS_RSA_SHA256).unwrap());

pub(crate) fn key_file(server: &MockHttpServer) -> String {
    let key = json!({
        "type": "service_account",
        "client_email": "sa@x",
        "private_key": SERVICE_ACCOUNT_KEY.serialize_pem(),
        "token_uri": format!("{}/token", server.url),
    });
    key.to_string()
}

/// Mocks Google's token services. Each token's text shows how it was obtained. Returns `None` for a
/// request to another service.
pub(crate) fn token_services(request: &MockRequest) -> Option<MockResponse> {
    let token =
        |text: String| MockResponse::new(200, json!({"access_token": text, "expires_in": 3600}));
    let field = |name| parameter(request, name);
    let (path, _) = request.line.split_once('?').unwrap_or((&request.line, ""));
    let bearer = request
        .header("authorization")
        .trim_start_matches("Bearer ");

    Some(match path {
        "POST /token" if field("refresh_token") == "refresh" => token("user".to_owned()),
        "POST /token" if field("refresh_token") == "busy" => MockResponse::new(503, ""),
        "POST /token" if !field("subject_token").is_empty() => {
            token(format!("federated:{}", field("subject_token")))
        }
        "POST /token" if !field("assertion").is_empty() => {
            let assertion = field("assertion");
            let claims = match assertion.strip_prefix("signed:") {
                Some(claims) => serde_json::from_str(claims).unwrap(),
                None => verified_claims(&assertion, &SERVICE_ACCOUNT_KEY),
            };
            assert_eq!(
                claims["aud"],
                format!("http://{}/token", request.header("host"))
            );
            let [issuer, subject] =
                ["iss", "sub"].map(|name| claims[name].as_str().unwrap_or_default());
            token(format!("{issuer}:{subject}"))
        }
        "POST /token" => MockResponse::new(
            400,
            json!({"error": "invalid_grant", "error_description": request.body}),
        ),
        "GET /computeMetadata/v1/instance/service-accounts/default/token"
            if request.header("metadata-flavor") == "Google" =>
        {
            token("machine".to_owned())
        }
        "POST /v1/projects/-/serviceAccounts/other@x:generateAccessToken" => MockResponse::new(
            200,
            json!({
                "accessToken": format!("other-by-{bearer}"),
                "expireTime": "2023-11-14T23:13:20Z",
            }),
        ),
        "POST /v1/projects/-/serviceAccounts/other@x:signJwt" if bearer == "machine" => {
            let body: Value = serde_json::from_str(&request.body).unwrap();
            MockResponse::new(
                200,
                json!({"signedJwt": format!("signed:{}", body["payload"].as_str().unwrap())}),
            )
        }
        _ => return None,
    })
}
