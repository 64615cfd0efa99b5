//! Sends requests to an OIDC provider, authenticated as its OAuth client (RFC 6749, section 2.3.1).
//!
//! The authentication method is part of the client's registration, which discovery does not show.
//! So `client_secret_basic` is tried first and `client_secret_post` second, and the method that
//! works is cached.

use std::{
    sync::{Arc, LazyLock},
    time::Duration,
};

use serde::{Deserialize, de::DeserializeOwned};
use strongroom_kit::{
    Secret, ZeroizingVec, external_json,
    fetch_cache::{CacheMaxAges, FetchCache},
    remote::{OutboundError, OutboundRequest},
};
use url::form_urlencoded;

use super::{keys::OidcProviderMetadata, settings::JwtAuthConfig};

const AUTH_METHOD_CACHE_AGES: CacheMaxAges = CacheMaxAges {
    fresh: Duration::from_secs(60 * 60),
    usable: Duration::from_secs(60 * 60),
};
/// The method that the provider last accepted, by endpoint and client ID.
static AUTH_METHOD_CACHE: LazyLock<FetchCache<OidcClientAuthMethod, ()>> =
    LazyLock::new(|| FetchCache::new(1_000));

/// OAuth errors about the authorization code or device code, which show that the provider accepted
/// the client's credentials.
const GRANT_ERRORS: [&str; 4] = [
    "authorization_pending",
    "expired_token",
    "invalid_grant",
    "slow_down",
];
/// Maximum length of an error description in the log.
const MAX_DESCRIPTION_CHARS: usize = 300;

#[derive(Clone, Copy, PartialEq, Eq)]
enum OidcClientAuthMethod {
    Basic,
    Post,
}

/// An OAuth error response (RFC 6749, section 5.2).
#[derive(Default, Deserialize)]
#[serde(default)]
struct ProviderErrorResponse {
    error: String,
    error_description: Option<String>,
}

/// Why a request to the provider did not succeed.
#[derive(Debug, thiserror::Error)]
pub(super) enum ProviderRequestError {
    /// The provider responded with an OAuth error code.
    #[error("{code}")]
    Rejected { code: String },
    /// An outage.
    #[error(transparent)]
    Unavailable(#[from] OutboundError),
}

pub(super) fn encode_form(pairs: &[(&str, &str)]) -> String {
    form_urlencoded::Serializer::new(String::new())
        .extend_pairs(pairs)
        .finish()
}

/// Posts `fields` to an endpoint of the provider.
pub(super) async fn post_as_client<T: DeserializeOwned>(
    config: &JwtAuthConfig,
    provider: &OidcProviderMetadata,
    url: &str,
    fields: &[(&str, &str)],
) -> Result<T, ProviderRequestError> {
    let cache_key = [url, " ", &config.oidc_client_id].concat();
    let supported = &provider.token_endpoint_auth_methods_supported;
    let methods: &[OidcClientAuthMethod] = if !supported.is_empty()
        && !supported
            .iter()
            .any(|method_name| method_name == "client_secret_basic")
    {
        &[OidcClientAuthMethod::Post]
    } else if AUTH_METHOD_CACHE
        .get_fresh(&cache_key, AUTH_METHOD_CACHE_AGES)
        .as_deref()
        == Some(&OidcClientAuthMethod::Post)
    {
        &[OidcClientAuthMethod::Post, OidcClientAuthMethod::Basic]
    } else {
        &[OidcClientAuthMethod::Basic, OidcClientAuthMethod::Post]
    };

    let mut rejections = Vec::new();
    for method in methods {
        let outcome = post_with_method(config, url, fields, *method).await?;
        let is_client_authenticated = outcome
            .as_ref()
            .err()
            .is_none_or(|rejection| GRANT_ERRORS.contains(&rejection.error.as_str()));
        if is_client_authenticated {
            AUTH_METHOD_CACHE.insert(&cache_key, &Arc::new(*method));
            return outcome.map_err(|rejection| ProviderRequestError::Rejected {
                code: log_rejection(&rejection, config, fields),
            });
        }
        rejections.extend(outcome.err());
    }

    // The first attempt may have consumed the authorization code, so its error is the one to
    // return.
    let errors: Vec<_> = rejections
        .iter()
        .map(|rejection| log_rejection(rejection, config, fields))
        .collect();
    let code = errors.into_iter().next().unwrap_or_default();
    Err(ProviderRequestError::Rejected { code })
}

async fn post_with_method<T: DeserializeOwned>(
    config: &JwtAuthConfig,
    url: &str,
    fields: &[(&str, &str)],
    method: OidcClientAuthMethod,
) -> Result<Result<T, ProviderErrorResponse>, OutboundError> {
    let id = config.oidc_client_id.as_str();
    let secret = config.oidc_client_secret.reveal();
    let mut fields = fields.to_vec();
    if method == OidcClientAuthMethod::Post {
        fields.retain(|(name, _)| *name != "client_id");
        fields.extend([("client_id", id), ("client_secret", secret)]);
    }

    let escape = |text: &str| form_urlencoded::byte_serialize(text.as_bytes()).collect::<String>();
    let escaped_id = escape(id);
    let escaped_secret = Secret::from(escape(secret));
    let trust = config.provider_trust();
    let body = ZeroizingVec::new(encode_form(&fields).into_bytes());
    let call = OutboundRequest::post(url, &trust, "application/x-www-form-urlencoded", body);
    let response = match method {
        OidcClientAuthMethod::Basic => {
            call.basic_auth(&escaped_id, escaped_secret.reveal())
                .send()
                .await?
        }
        OidcClientAuthMethod::Post => call.send().await?,
    };

    let status = response.status;
    let unexpected = || OutboundError::Broken(format!("unexpected response with status {status}"));
    let mut rejection: ProviderErrorResponse =
        external_json::decode(&response.body).unwrap_or_default();
    if response.is_success() && rejection.error.is_empty() {
        return external_json::decode(&response.body)
            .map(Ok)
            .map_err(|_| unexpected());
    }

    let is_outage = status >= 500 || (status == 429 && rejection.error != "slow_down");
    if is_outage || (rejection.error.is_empty() && !matches!(status, 400 | 401 | 403)) {
        return Err(unexpected());
    }
    let is_code = |byte: u8| byte.is_ascii_alphabetic() || byte == b'_';
    if !(1..=64).contains(&rejection.error.len()) || !rejection.error.bytes().all(is_code) {
        rejection.error = format!("status {status}");
    }
    Ok(Err(rejection))
}

/// Logs a rejection without the secrets that its description may repeat, and returns its error
/// code.
fn log_rejection(
    rejection: &ProviderErrorResponse,
    config: &JwtAuthConfig,
    fields: &[(&str, &str)],
) -> String {
    let error = rejection.error.clone();
    if !matches!(error.as_str(), "authorization_pending" | "slow_down") {
        let secrets = fields.iter().filter(|(name, _)| name.contains("code"));
        let secrets = secrets
            .map(|(_, value)| *value)
            .chain([config.oidc_client_secret.reveal()]);
        let description = rejection.error_description.clone().unwrap_or_default();
        let description = secrets.fold(description, |text, secret| {
            text.replace(secret, "[redacted]")
        });
        let description: String = description.chars().take(MAX_DESCRIPTION_CHARS).collect();
        tracing::warn!(error, ?description, "an OIDC provider rejected a request");
    }
    error
}
