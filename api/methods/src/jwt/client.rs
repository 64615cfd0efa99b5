//! Requests to an OIDC provider that authenticate this server as its client: RFC 6749, section 2.3.1.
//!
//! The method belongs to the client's registration, which discovery does not show. So `client_secret_basic` is tried first and
//! `client_secret_post` second, and a client for which only the second works is remembered.

use std::{
    sync::{Arc, LazyLock},
    time::Duration,
};

use serde::{Deserialize, de::DeserializeOwned};
use strongroom_kit::{
    Secret, Text,
    memory::{Ages, Memory},
    remote::{Call, CallError},
};
use url::form_urlencoded;

use super::{keys::Provider, settings::Settings};

const AGES: Ages = Ages {
    fresh: Duration::from_secs(60 * 60),
    usable: Duration::from_secs(60 * 60),
};
/// By endpoint and client ID: the method that the provider accepted last.
static ACCEPTED: LazyLock<Memory<Method, ()>> = LazyLock::new(|| Memory::new(1_000));

/// Errors about the grant: the provider has accepted the client.
const GRANT_ERRORS: [&str; 4] = [
    "authorization_pending",
    "expired_token",
    "invalid_grant",
    "slow_down",
];
/// Characters of an error description that are logged.
const MAX_DESCRIPTION: usize = 300;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Method {
    Basic,
    Post,
}

/// RFC 6749, section 5.2.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Refusal {
    error: String,
    error_description: Option<String>,
}

pub(super) fn form(pairs: &[(&str, &str)]) -> String {
    form_urlencoded::Serializer::new(String::new())
        .extend_pairs(pairs)
        .finish()
}

/// Posts `fields` to an endpoint of the provider. The inner error is the code with which it refuses; the outer one is an outage.
pub(super) async fn post<T: DeserializeOwned>(
    settings: &Settings,
    provider: &Provider,
    url: &str,
    fields: &[(&str, &str)],
) -> Result<Result<T, String>, CallError> {
    let name = [url, " ", &settings.oidc_client_id].concat();
    let offered = &provider.token_endpoint_auth_methods_supported;
    let methods: &[Method] =
        if !offered.is_empty() && !offered.iter().any(|one| one == "client_secret_basic") {
            &[Method::Post]
        } else if ACCEPTED.known(&name, AGES).as_deref() == Some(&Method::Post) {
            &[Method::Post, Method::Basic]
        } else {
            &[Method::Basic, Method::Post]
        };
    let mut refusals = Vec::new();
    for method in methods {
        let outcome = attempt(settings, url, fields, *method).await?;
        let is_accepted = outcome
            .as_ref()
            .err()
            .is_none_or(|refusal| GRANT_ERRORS.contains(&refusal.error.as_str()));
        if is_accepted {
            ACCEPTED.keep(&name, &Arc::new(*method));
            return Ok(outcome.map_err(|refusal| report(&refusal, settings, fields)));
        }
        refusals.extend(outcome.err());
    }
    // The first attempt may have spent the code, so its error is the one that counts.
    let errors: Vec<_> = refusals
        .iter()
        .map(|refusal| report(refusal, settings, fields))
        .collect();
    Ok(Err(errors.into_iter().next().unwrap_or_default()))
}

async fn attempt<T: DeserializeOwned>(
    settings: &Settings,
    url: &str,
    fields: &[(&str, &str)],
    method: Method,
) -> Result<Result<T, Refusal>, CallError> {
    let (id, secret) = (
        settings.oidc_client_id.as_str(),
        settings.oidc_client_secret.reveal(),
    );
    let mut fields = fields.to_vec();
    if method == Method::Post {
        fields.retain(|(name, _)| *name != "client_id");
        fields.extend([("client_id", id), ("client_secret", secret)]);
    }
    let escape = |text: &str| form_urlencoded::byte_serialize(text.as_bytes()).collect::<String>();
    let (id, secret) = (escape(id), Secret::from(escape(secret)));
    let trust = settings.providers_trust();
    let body = Text::new(form(&fields).into_bytes());
    let call = Call::post(url, &trust, "application/x-www-form-urlencoded", body);
    let response = match method {
        Method::Basic => call.basic(&id, secret.reveal()).send().await?,
        Method::Post => call.send().await?,
    };
    let status = response.status;
    let unexpected = || CallError::Broken(format!("unexpected response with status {status}"));
    let mut refusal: Refusal = serde_json::from_slice(&response.body).unwrap_or_default();
    if response.is_success() && refusal.error.is_empty() {
        return serde_json::from_slice(&response.body)
            .map(Ok)
            .map_err(|_| unexpected());
    }
    let is_outage = status >= 500 || (status == 429 && refusal.error != "slow_down");
    if is_outage || (refusal.error.is_empty() && !matches!(status, 400 | 401 | 403)) {
        return Err(unexpected());
    }
    let is_code = |byte: u8| byte.is_ascii_alphabetic() || byte == b'_';
    if !(1..=64).contains(&refusal.error.len()) || !refusal.error.bytes().all(is_code) {
        refusal.error = format!("status {status}");
    }
    Ok(Err(refusal))
}

/// Logs a refusal without the secrets that its description may repeat, and returns its code.
fn report(refusal: &Refusal, settings: &Settings, fields: &[(&str, &str)]) -> String {
    let error = refusal.error.clone();
    if !matches!(error.as_str(), "authorization_pending" | "slow_down") {
        let secrets = fields.iter().filter(|(name, _)| name.contains("code"));
        let secrets = secrets
            .map(|(_, value)| *value)
            .chain([settings.oidc_client_secret.reveal()]);
        let description = refusal.error_description.clone().unwrap_or_default();
        let description = secrets.fold(description, |text, secret| {
            text.replace(secret, "[redacted]")
        });
        let description: String = description.chars().take(MAX_DESCRIPTION).collect();
        tracing::warn!(error, ?description, "an OIDC provider rejected a request");
    }
    error
}
