//! `provider_config`: groups and claims that an identity provider does not put into its tokens in
//! the standard way.
//!
//! Invariants
//! - A provider's API is called only for a token whose signature has been verified.
//! - A list of groups is complete, or the login fails: a missing group may have a policy that
//!   denies access.
//!
//! `Params::take`, the decoder of request fields, also decodes the keys of `provider_config` and
//! collects the unknown ones.

use schemars::JsonSchema;
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::{Map, Value};
use strongroom_kit::{
    Cx, Failure, Feature, Params as _, Secret, external_json,
    fields::RawField,
    remote::{OutboundRequest, OutboundResponse},
    with_external_timeout,
};
use url::Url;

use super::{claims, role, settings::JwtAuthConfig};

mod azure;
mod gsuite;
#[cfg(test)]
mod tests;

/// Size limit of a response from a provider's API.
const MAX_RESPONSE_BYTES: usize = 4 << 20;

/// The keys of `provider_config`.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct JwtProviderOptions {
    provider: String,
    /// Replaces the URL of Microsoft Graph or of Google's APIs.
    api_url: String,
    fetch_groups: bool,
    // The rest is for `gsuite`.
    domain: String,
    fetch_user_info: bool,
    groups_recurse_max_depth: u64,
    gsuite_admin_impersonate: String,
    gsuite_service_account: Secret,
    impersonate_principal: String,
    user_custom_schemas: String,
}

impl JwtProviderOptions {
    /// Returns the options and the unknown keys. Without `provider`, every key is unknown.
    fn parse(config: &Map<String, Value>) -> Result<(Self, Vec<String>), Failure> {
        if !config.contains_key("provider") {
            return Ok((Self::default(), config.keys().cloned().collect()));
        }
        let raw_fields: Vec<_> = config
            .iter()
            .map(|(name, value)| RawField::from_json(name, value))
            .collect();
        let mut unknown = Vec::new();
        let options = Self::take(&raw_fields, &mut unknown).map_err(invalid_provider_config)?;
        Ok((options, unknown))
    }

    fn api_url<'a>(&'a self, default: &'a str) -> &'a str {
        match self.api_url.trim_end_matches('/') {
            "" => default,
            url => url,
        }
    }
}

fn invalid_provider_config(reason: impl std::fmt::Display) -> Failure {
    Failure::BadRequest(format!("invalid provider_config: {reason}"))
}

/// Validates a `provider_config` that is about to be stored. Returns a warning if any of its keys
/// are ignored.
pub(super) async fn validate(
    cx: Cx<'_>,
    config: &Map<String, Value>,
) -> Result<Option<String>, Failure> {
    let (options, _) = JwtProviderOptions::parse(config)?;
    if options.provider == "gsuite" {
        gsuite::check_credentials(cx, &options)
            .await
            .map_err(invalid_provider_config)?;
    }
    validate_values(cx, config)
}

/// Like [`validate`], but without loading credentials.
pub(super) fn validate_values(
    cx: Cx<'_>,
    config: &Map<String, Value>,
) -> Result<Option<String>, Failure> {
    let (options, unknown) = JwtProviderOptions::parse(config)?;
    let has_provider = config.contains_key("provider");
    match options.provider.as_str() {
        "" if !has_provider => {}
        "azure" | "gsuite" | "ibmisam" | "secureauth" => {}
        other => {
            return Err(invalid_provider_config(format!(
                "provider {other:?} not found in custom providers"
            )));
        }
    }

    let is_http = |url: Url| matches!(url.scheme(), "http" | "https");
    if !options.api_url.is_empty() && !options.api_url.parse().is_ok_and(is_http) {
        return Err(invalid_provider_config(
            "api_url is not an https:// or http:// URL",
        ));
    }
    Feature::VaultSettings.require_for(
        "provider_config",
        has_provider,
        cx.store.feature_level(),
    )?;

    if unknown.is_empty() {
        return Ok(None);
    }
    let reason = if has_provider {
        "unknown keys"
    } else {
        "'provider' is not set"
    };
    Ok(Some(format!(
        "provider_config: {reason}; ignored [{}]",
        unknown.join(" ")
    )))
}

/// Removes the service account key, which a read must not return.
pub(super) fn redact(config: &mut Map<String, Value>) {
    config.remove("gsuite_service_account");
}

/// Adds the provider's additional claims, and returns the user's groups unless the role's
/// `groups_claim` has them in the standard form.
pub(super) async fn fetch_groups_and_claims(
    cx: Cx<'_>,
    config: &JwtAuthConfig,
    role: &role::JwtRole,
    claims: &mut Value,
    access_token: &Secret,
) -> Result<Option<Vec<String>>, Failure> {
    let (options, _) = JwtProviderOptions::parse(&config.provider_config)?;
    let split = |claims: &Value, separator: char| {
        let groups = claims::find_claim(claims, &role.groups_claim)?
            .as_str()?
            .split(separator);
        Some(
            groups
                .filter(|group| !group.is_empty())
                .map(str::to_owned)
                .collect(),
        )
    };

    match options.provider.as_str() {
        "gsuite" => {
            with_external_timeout(Box::pin(gsuite::fetch_groups_and_schemas(
                cx, &options, role, claims,
            )))
            .await
        }
        _ if role.groups_claim.is_empty() => Ok(None),
        "azure" => {
            azure::fetch_groups(config, &options, &role.groups_claim, claims, access_token).await
        }
        "ibmisam" => Ok(split(claims, ' ')),
        "secureauth" => Ok(split(claims, ',')),
        _ => Ok(None),
    }
}

fn unavailable(api: &str, error: &str) -> Failure {
    tracing::warn!(api, error, "the API of an identity provider is unavailable");
    Failure::Away(format!("{api} is unavailable"))
}

/// Sends `call` and parses its JSON response. `api` names the API in errors.
async fn fetch_json<T: DeserializeOwned>(
    api: &str,
    call: OutboundRequest<'_>,
) -> Result<T, Failure> {
    let response = call.max_response_bytes(MAX_RESPONSE_BYTES).send().await;
    parse_response(
        api,
        &response.map_err(|error| unavailable(api, &error.to_string()))?,
    )
}

/// Parses a JSON response. An outage becomes a 5xx error, and a rejection a 400.
fn parse_response<T: DeserializeOwned>(
    api: &str,
    response: &OutboundResponse,
) -> Result<T, Failure> {
    match response.status {
        200 => external_json::decode(&response.body)
            .map_err(|_| unavailable(api, "malformed response")),
        status @ 400..=404 => {
            tracing::warn!(
                api,
                status,
                "the API of an identity provider rejected a request"
            );
            Err(Failure::BadRequest(format!(
                "{api} rejected the request with status {status}"
            )))
        }
        status => Err(unavailable(api, &format!("status {status}"))),
    }
}
