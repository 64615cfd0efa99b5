//! Logins of people at an identity provider: OpenID Connect Core 1.0 with the authorization code and PKCE (RFC 7636) or the implicit
//! flow (`form_post.rs`), and the device flow (RFC 8628).
//!
//! A login begins with `oidc/auth_url`, which anybody may call. Nothing is stored then: what has to be known at its end travels in the
//! `state`, which only this mount can make and open (`state.rs`), so that any node can end it, also after another one leads.
//!
//! Invariants
//! - A login ends once: its state is used up with the token that it gives.
//! - The provider's codes are good for one exchange, whose answer is remembered for as long as a request may have to be decided again.
//! - The ID token is the provider's, for us, and for this login (`nonce`).

use std::{
    sync::{Arc, LazyLock},
    time::Duration,
};

use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use strongroom_kit::{
    Answer, Cx, Data, Failure, Grant, Secret, Text, addresses,
    crypto::Sha256,
    memory::{Ages, Memory},
    remote::{Call, CallError},
};
use url::Url;

use super::{
    client::{self, form},
    form_post::{self, Response},
    keys::{self, Provider},
    login, role,
    settings::{self, Settings},
    state::{self, Begun, StateKey},
};
use crate::jose::{
    Token,
    validity::{self, Expected},
};

/// Time for which the answer to a code is remembered.
const REMEMBERED: Duration = Duration::from_secs(60);
const AGES: Ages = Ages {
    fresh: REMEMBERED,
    usable: REMEMBERED,
};
static EXCHANGED: LazyLock<Memory<Tokens, CallError>> = LazyLock::new(|| Memory::new(1_000));

const NOT_FOR_PEOPLE: &str = "OIDC login is not configured for this mount";
/// Seconds between two questions of who waits for a device's login.
const POLL_INTERVAL: u64 = 5;
/// Claims about the ID token itself, which `userinfo` does not change.
const ABOUT_THE_TOKEN: [&str; 8] = [
    "iss",
    "aud",
    "azp",
    "exp",
    "nbf",
    "iat",
    "nonce",
    "auth_time",
];

fn failed(why: impl std::fmt::Display) -> Failure {
    Failure::BadRequest(format!("Vault login failed. {why}"))
}

/// An outage of the provider. Anybody can start a login, so the cause goes to the log.
fn unavailable(error: CallError) -> Failure {
    tracing::warn!(%error, "an OIDC provider is unavailable");
    Failure::Away("Vault login failed. The identity provider is unavailable.".to_owned())
}

/// Parameters for starting an OIDC login.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct Wanted {
    /// Name of the role to log in with. Empty uses the mount's `default_role`.
    role: String,
    /// URL to which the provider redirects the browser after the login. Must be in the role's `allowed_redirect_uris`.
    redirect_uri: String,
    /// A random value that the client must send again to complete the login. Required if the role's `callback_mode` is `device`.
    client_nonce: Secret,
}

/// The authorization URL of an OIDC login.
#[derive(Default, Serialize, JsonSchema)]
pub(super) struct Address {
    /// URL to open in a browser. Empty if the role does not allow `redirect_uri`.
    auth_url: String,
    /// Seconds to wait between requests to `oidc/poll`. Only if the role's `callback_mode` is `device`.
    #[serde(skip_serializing_if = "Option::is_none")]
    poll_interval: Option<String>,
    /// The `state` to send to `oidc/poll`. Only if the role's `callback_mode` is `device`.
    #[serde(skip_serializing_if = "Option::is_none")]
    state: Option<String>,
    /// Code that the user must enter at `auth_url`. Only if the role's `callback_mode` is `device` and the URL does not contain the code.
    #[serde(skip_serializing_if = "Option::is_none")]
    user_code: Option<String>,
}

pub(super) async fn auth_url(cx: Cx<'_>, wanted: Wanted) -> Result<Data<Address>, Failure> {
    let settings = settings::need(cx).await?;
    if !settings.is_for_people() {
        return Err(Failure::bad(NOT_FOR_PEOPLE));
    }
    let (name, role) = login::role(cx, &settings, &wanted.role).await?;
    let key = cx.store.get::<StateKey>("").await?;
    let key = key.ok_or_else(|| Failure::bad(NOT_FOR_PEOPLE))?;
    let provider = provider(&settings).await?;
    let mut begun = Begun::new(name, cx.now())?;
    begun.client = key.client(wanted.client_nonce.reveal())?;
    if role.callback_mode == "device" {
        if wanted.client_nonce.reveal().is_empty() {
            return Err(Failure::bad("missing client_nonce"));
        }
        return device(&settings, &provider, &role, &key, begun).await;
    }
    if wanted.redirect_uri.is_empty() {
        return Err(Failure::bad("missing redirect_uri"));
    }
    if !may_return_to(&wanted.redirect_uri, &role.allowed_redirect_uris) {
        tracing::warn!(
            "an OIDC login requested a redirect_uri that is not in the role's allowed_redirect_uris"
        );
        return Ok(Data(Address::default()));
    }
    begun.redirect_uri = wanted.redirect_uri;
    let challenge = BASE64_URL_SAFE_NO_PAD.encode(Sha256::digest(key.verifier(&begun)?));
    let (nonce, state, scopes) = (key.nonce(&begun)?, key.seal(&begun)?, scopes(&role));
    let max_age = role.max_age.0.to_string();
    let post_uri = form_post::redirect_uri(cx, &begun.redirect_uri);
    let mut query = vec![("client_id", settings.oidc_client_id.as_str())];
    if settings.is_implicit() {
        query.extend([
            ("nonce", nonce.as_str()),
            ("redirect_uri", &post_uri),
            ("response_mode", "form_post"),
            ("response_type", "id_token"),
        ]);
    } else {
        // As in Vault, without `response_mode`: its CLI posts without the configured CA and namespace.
        query.extend([
            ("code_challenge", challenge.as_str()),
            ("code_challenge_method", "S256"),
            ("nonce", &nonce),
            ("redirect_uri", &begun.redirect_uri),
            ("response_type", "code"),
        ]);
    }
    query.extend([("scope", scopes.as_str()), ("state", &state)]);
    if role.max_age.0 > 0 {
        query.push(("max_age", &max_age));
    }
    let endpoint = &provider.authorization_endpoint;
    let mark = if endpoint.contains('?') { '&' } else { '?' };
    Ok(Data(Address {
        auth_url: format!("{endpoint}{mark}{}", form(&query)),
        ..Address::default()
    }))
}

fn scopes(role: &role::Settings) -> String {
    let wanted = role.oidc_scopes.iter().map(String::as_str);
    let wanted = wanted.filter(|scope| *scope != "openid");
    let all: Vec<_> = ["openid"].into_iter().chain(wanted).collect();
    all.join(" ")
}

/// On this machine any port will do: RFC 8252, section 7.3.
fn may_return_to(uri: &str, allowed: &[String]) -> bool {
    let without_port = |uri: &str| {
        let mut uri: Url = uri.parse().ok()?;
        let is_local = matches!(uri.host_str(), Some("localhost" | "127.0.0.1" | "[::1]"));
        uri.set_port(None).ok()?;
        is_local.then_some(uri)
    };
    match without_port(uri) {
        Some(uri) => allowed
            .iter()
            .any(|one| without_port(one).as_ref() == Some(&uri)),
        None => allowed.iter().any(|one| one == uri),
    }
}

async fn provider(settings: &Settings) -> Result<Arc<Provider>, Failure> {
    let provider = keys::provider(&settings.oidc_discovery_url, &settings.providers_trust()).await;
    provider.map_err(unavailable)
}

/// Parameters of the OIDC provider's redirect.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct Returned {
    /// The `state` parameter of the provider's redirect.
    state: String,
    /// The authorization code from the provider's redirect. Empty or `no_code` uses the response sent to `POST oidc/callback`.
    code: Secret,
    /// The `client_nonce` that was sent to `oidc/auth_url`, if any.
    client_nonce: Secret,
    /// The provider's error code, if it rejected the login.
    error: String,
}

pub(super) async fn callback(cx: Cx<'_>, returned: Returned) -> Result<Grant, Failure> {
    let settings = settings::need(cx).await?;
    let (key, begun) = state::pending(cx, &returned.state).await?;
    let posted = (settings.is_form_post() && returned.error.is_empty())
        .then(|| form_post::posted(&begun, returned.code.reveal()));
    let response = posted.flatten().unwrap_or_else(|| {
        Arc::new(Response {
            code: returned.code,
            error: returned.error,
            ..Response::default()
        })
    });
    if !response.error.is_empty() {
        let known = [
            "access_denied",
            "invalid_request",
            "invalid_scope",
            "server_error",
            "temporarily_unavailable",
            "unauthorized_client",
            "unsupported_response_type",
            "login_required",
            "interaction_required",
            "consent_required",
        ];
        let error = response.error.to_ascii_lowercase();
        let error = known.iter().find(|known| **known == error);
        return Err(failed(
            error.unwrap_or(&"The identity provider rejected the login."),
        ));
    }
    key.check_client(&begun, returned.client_nonce.reveal())?;
    if !begun.device.is_empty() {
        return Err(failed("Expired or missing OAuth state."));
    }
    // Only what the configured flow returns counts, so a client cannot avoid the code exchange.
    let is_implicit = settings.is_implicit();
    let credential = if is_implicit {
        &response.id_token
    } else {
        &response.code
    };
    if credential.reveal().is_empty() {
        return Err(failed("No code or id_token received."));
    }
    let provider = provider(&settings).await?;
    let tokens = if is_implicit {
        Arc::new(Tokens {
            id_token: credential.clone(),
            ..Tokens::default()
        })
    } else {
        let verifier = key.verifier(&begun)?;
        let query = [
            ("grant_type", "authorization_code"),
            ("code", credential.reveal()),
            ("redirect_uri", &begun.redirect_uri),
            ("code_verifier", &verifier),
        ];
        let tokens = exchange(&settings, &provider, &begun, &query).await;
        tokens.map_err(unavailable)?
    };
    let nonce = key.nonce(&begun)?;
    end(cx, &settings, &provider, begun, &tokens, Some(&nonce)).await
}

/// What the provider answers to a code.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Tokens {
    id_token: Secret,
    access_token: Secret,
    refresh_token: Secret,
    /// The provider's error code, if it refuses.
    #[serde(skip)]
    error: String,
}

/// Asks the provider's `token` endpoint; what it refuses is an answer, too.
async fn exchange(
    settings: &Settings,
    provider: &Provider,
    begun: &Begun,
    query: &[(&str, &str)],
) -> Result<Arc<Tokens>, CallError> {
    let fetch = async {
        let outcome = client::post(settings, provider, &provider.token_endpoint, query).await?;
        Ok(outcome.unwrap_or_else(|error| Tokens {
            error,
            ..Tokens::default()
        }))
    };
    if !begun.device.is_empty() {
        // Most answers are that it is not done yet; the last one is remembered like any other.
        let known = EXCHANGED.known(&begun.id, AGES);
        if let Some(tokens) = known {
            return Ok(tokens);
        }
        let tokens = Arc::new(fetch.await?);
        if tokens.error.is_empty() {
            EXCHANGED.keep(&begun.id, &tokens);
        }
        return Ok(tokens);
    }
    let code = Text::new(form(query).into_bytes());
    let name = BASE64_URL_SAFE_NO_PAD.encode(Sha256::digest(&code));
    EXCHANGED
        .get(&[&begun.id, " ", &name].concat(), AGES, fetch)
        .await
}

/// Gives a token to whom the provider's answer is about.
async fn end(
    cx: Cx<'_>,
    settings: &Settings,
    provider: &Provider,
    begun: Begun,
    tokens: &Tokens,
    nonce: Option<&str>,
) -> Result<Grant, Failure> {
    if !tokens.error.is_empty() {
        return Err(failed(format!(
            "Error exchanging oidc code: {}.",
            tokens.error
        )));
    }
    if tokens.id_token.reveal().is_empty() {
        return Err(failed("No id_token found in response."));
    }
    let (name, role) = login::role(cx, settings, &begun.role).await?;
    if !addresses::admit(&role.token_bound_cidrs, cx.request.client) {
        return Err(Failure::Denied);
    }
    let invalid = |why: String| Failure::BadRequest(format!("Token verification failed. {why}"));
    let token =
        Token::parse(tokens.id_token.reveal()).map_err(|error| invalid(error.to_string()))?;
    if !settings.takes(token.algorithm) {
        return Err(invalid(
            "the ID token is signed with an unexpected algorithm".to_owned(),
        ));
    }
    let mut claims = login::signed_claims(settings, &token, invalid).await?;
    check_claims(cx, settings, provider, &role, &claims, nonce).map_err(invalid)?;
    add_userinfo(settings, provider, tokens, &mut claims).await;
    let grant = login::grant(cx, settings, claims, (name, &role), &tokens.access_token).await;
    let mut grant = grant.map_err(|failure| {
        if let Failure::BadRequest(why) = failure {
            failed(why)
        } else {
            failure
        }
    })?;
    for name in &role.oauth2_metadata {
        let token = match name.as_str() {
            "id_token" => &tokens.id_token,
            "access_token" => &tokens.access_token,
            _ => &tokens.refresh_token,
        };
        let name = ["oauth2_", name].concat();
        grant.metadata.insert(name, token.reveal().to_owned());
    }
    begun.use_up(cx.store, cx.now()).await?;
    Ok(grant)
}

/// Whether a signed ID token is for this client, role and login.
fn check_claims(
    cx: Cx<'_>,
    settings: &Settings,
    provider: &Provider,
    role: &role::Settings,
    claims: &Value,
    nonce: Option<&str>,
) -> Result<(), String> {
    let client = [settings.oidc_client_id.clone()];
    let expected = Expected {
        issuer: &provider.issuer,
        subject: &role.bound_subject,
        audiences: &client,
        leeways: role.leeways(),
        may_be_undated: false,
    };
    validity::check(claims, expected, cx.now())?;
    let audiences = validity::audiences(claims);
    let is_bound = |one: &String| audiences.contains(&one.as_str());
    let bound = &role.bound_audiences;
    if !bound.is_empty() && !bound.iter().any(is_bound) {
        return Err(
            "invalid audience (aud) claim: audience claim does not match any expected audience"
                .to_owned(),
        );
    }
    let authorized = claims.get("azp").and_then(Value::as_str);
    if authorized.is_some_and(|party| party != settings.oidc_client_id) {
        return Err("the ID token was issued to another client (azp)".to_owned());
    }
    // A token from the browser may have been issued to any of its audiences. Version 0.1.0 accepts both kinds from the token endpoint.
    if nonce.is_some() && settings.is_implicit() {
        if audiences.len() > 1 && authorized.is_none() {
            return Err(
                "the ID token has several audiences and no authorized party (azp)".to_owned(),
            );
        }
        if !claims.get("exp").is_some_and(Value::is_number) {
            return Err("the ID token has no expiration time (exp)".to_owned());
        }
    }
    if nonce.is_some_and(|nonce| claims.get("nonce") != Some(&nonce.into())) {
        return Err("invalid ID token nonce.".to_owned());
    }
    if role.max_age.0 > 0 {
        let since = claims.get("auth_time").and_then(Value::as_u64).unwrap_or(0);
        if since.saturating_add(role.max_age.0).saturating_add(60) < cx.now() {
            return Err(
                "the user's last authentication (auth_time) is older than the role's max_age"
                    .to_owned(),
            );
        }
    }
    Ok(())
}

/// Adds what the provider says of the person at its `userinfo` endpoint. Without it the claims of the ID token have to do.
async fn add_userinfo(
    settings: &Settings,
    provider: &Provider,
    tokens: &Tokens,
    claims: &mut Value,
) {
    if provider.userinfo_endpoint.is_empty() || tokens.access_token.reveal().is_empty() {
        return;
    }
    let trust = settings.providers_trust();
    let call = Call::get(&provider.userinfo_endpoint, &trust);
    let more = match call.bearer(tokens.access_token.reveal()).send().await {
        Ok(answer) if answer.is_success() => serde_json::from_slice(&answer.body).ok(),
        Ok(_) | Err(_) => None,
    };
    let more: Option<Map<String, Value>> = more;
    let (Some(claims), Some(more)) = (claims.as_object_mut(), more) else {
        tracing::warn!(
            "failed to fetch userinfo from an OIDC provider; using only the ID token's claims"
        );
        return;
    };
    if more.get("sub") != claims.get("sub") {
        tracing::warn!(
            "ignoring the userinfo of an OIDC provider: its subject (sub) differs from the ID token's"
        );
        return;
    }
    let more = more.into_iter();
    claims.extend(more.filter(|(name, _)| !ABOUT_THE_TOKEN.contains(&name.as_str())));
}

/// What the provider says to the start of a device's login.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Device {
    device_code: String,
    user_code: String,
    verification_uri: String,
    verification_uri_complete: String,
    /// What older ones say.
    verification_url: String,
    interval: u64,
}

async fn device(
    settings: &Settings,
    provider: &Provider,
    role: &role::Settings,
    key: &StateKey,
    mut begun: Begun,
) -> Result<Data<Address>, Failure> {
    let endpoint = &provider.device_authorization_endpoint;
    if endpoint.is_empty() {
        return Err(Failure::bad("no device auth endpoint url discovered"));
    }
    let scopes = scopes(role);
    let query = [
        ("client_id", settings.oidc_client_id.as_str()),
        ("scope", &scopes),
    ];
    let outcome = client::post(settings, provider, endpoint, &query)
        .await
        .map_err(unavailable)?;
    let refused = |why: &str| failed(format!("Error authorizing device: {why}."));
    let device: Device = outcome.map_err(|error| refused(&error))?;
    if device.device_code.is_empty() {
        return Err(refused("the response has no device_code"));
    }
    begun.device = device.device_code;
    let pages = [
        device.verification_uri_complete,
        device.verification_uri,
        device.verification_url,
    ];
    let is_complete = pages.first().is_some_and(|page| !page.is_empty());
    let interval = if device.interval == 0 {
        POLL_INTERVAL
    } else {
        device.interval
    };
    Ok(Data(Address {
        auth_url: pages
            .into_iter()
            .find(|page| !page.is_empty())
            .unwrap_or_default(),
        poll_interval: Some(interval.to_string()),
        state: Some(key.seal(&begun)?),
        user_code: (!is_complete).then_some(device.user_code),
    }))
}

/// Identifies a pending device login.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct Waiting {
    /// The `state` that `oidc/auth_url` returned.
    state: String,
    /// The `client_nonce` that was sent to `oidc/auth_url`.
    client_nonce: Secret,
}

pub(super) async fn poll(cx: Cx<'_>, waiting: Waiting) -> Result<Answer, Failure> {
    let (key, begun) = state::pending(cx, &waiting.state).await?;
    if key.client(waiting.client_nonce.reveal())? != begun.client {
        return Err(Failure::bad("invalid client_nonce"));
    }
    if begun.device.is_empty() {
        return Err(failed("Expired or missing OAuth state."));
    }
    let settings = settings::need(cx).await?;
    let provider = provider(&settings).await?;
    let code = begun.device.clone();
    let query = [
        ("grant_type", "urn:ietf:params:oauth:grant-type:device_code"),
        ("device_code", code.as_str()),
        ("client_id", &settings.oidc_client_id),
    ];
    let tokens = exchange(&settings, &provider, &begun, &query).await;
    let tokens = tokens.map_err(unavailable)?;
    match tokens.error.as_str() {
        "" => {}
        pending @ ("authorization_pending" | "slow_down") => return Err(Failure::bad(pending)),
        error => {
            return Err(Failure::BadRequest(format!(
                "authorization failed: {error}"
            )));
        }
    }
    let grant = end(cx, &settings, &provider, begun, &tokens, None).await?;
    strongroom_kit::Reply::answer(grant)
}

#[cfg(test)]
mod tests;
