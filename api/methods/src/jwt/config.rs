//! `config`: reads, updates and imports the settings of a mount.
//!
//! `strict_logins` marks a new configuration, so that it rejects JWT logins if it has
//! `oidc_client_id`; version 0.2.0 allowed them.

use serde_json::{Value, json};
use strongroom_kit::{Cx, Failure, RequestFields, Response, Secret, case::Case as _, fields};

use super::{
    keys::{self, JwtKeySource},
    providers,
    settings::JwtAuthConfig,
    state::OidcStateKey,
};
use crate::{response::response_with_defaults, strict_logins};

/// The discovery document's path, which operators often include in `oidc_discovery_url` by mistake.
const DISCOVERY_PATH: &str = ".well-known/openid-configuration";

pub(super) async fn read_config(cx: Cx<'_>, (): ()) -> Result<Response, Failure> {
    let mut config: JwtAuthConfig = cx.store.get_or_not_found("").await?;
    let fetch_error = keys::key_fetch_error(&config.key_source(), keys::REFETCH_CACHE_AGES).await;
    config.oidc_client_secret = Secret::default();
    config.uses_implicit_flow = false;
    providers::redact(&mut config.provider_config);
    let mut fields = fields::to_object(&config)?;
    // As in Vault, a pair has only the keys that were given.
    if let Some(Value::Array(pairs)) = fields.get_mut("jwks_pairs") {
        for pair in pairs.iter_mut().filter_map(Value::as_object_mut) {
            pair.retain(|_, value| value != "");
        }
    }

    let status = if fetch_error.is_none() {
        "valid"
    } else {
        "invalid"
    };
    let response = response_with_defaults(
        &fields,
        json!({"status": status, "unsupported_critical_cert_extensions": []}),
    )?;
    Ok(match fetch_error {
        Some(reason) => {
            response.with_warning(format!("failed to fetch the signing keys: {reason}"))
        }
        None => response,
    })
}

pub(super) async fn write_config(
    cx: Cx<'_>,
    mut config: JwtAuthConfig,
) -> Result<Response, Failure> {
    let mut response = normalize_config(&mut config)?;
    response
        .warnings
        .extend(providers::validate(cx, &config.provider_config).await?);
    response
        .warnings
        .extend(config.adapt_to_feature_level(cx.store.feature_level()));
    let source_name = match &config.key_source() {
        JwtKeySource::OidcDiscovery(..) => "oidc discovery URL",
        JwtKeySource::StaticPem(_) | JwtKeySource::JwksUrls(_) => "jwks URL",
    };
    // Bypass the cache: the operator may just have changed the keys at the provider.
    if let Some(reason) = keys::key_fetch_error(&config.key_source(), keys::BYPASS_CACHE).await {
        let reason = format!("error checking {source_name}: {reason}");
        if !config.skip_jwks_validation {
            return Err(Failure::BadRequest(reason));
        }
        response = response.with_warning(reason);
    }
    save_config(cx, &config).await?;
    Ok(response)
}

/// Normalizes and validates `config`. Returns a response with any warnings.
fn normalize_config(config: &mut JwtAuthConfig) -> Result<Response, Failure> {
    config.default_role = config.default_role.fold_case();
    for pem in &mut config.jwt_validation_pubkeys {
        *pem = pem.trim().to_owned();
    }
    let mut response = Response::default();
    if let Some((base, _)) = config.oidc_discovery_url.split_once(DISCOVERY_PATH) {
        response = response.with_warning(format!("'oidc_discovery_url' was shortened to {base:?}"));
        config.oidc_discovery_url = base.to_owned();
    }
    config.validate()?;
    Ok(response)
}

async fn save_config(cx: Cx<'_>, config: &JwtAuthConfig) -> Result<(), Failure> {
    if cx.store.get::<OidcStateKey>("").await?.is_none() {
        cx.store.put("", &OidcStateKey::new()?)?;
    }
    if !cx.store.contains::<JwtAuthConfig>("").await? {
        strict_logins::mark(cx, "config");
    }
    cx.store.put("", config)
}

/// Stores the configuration without fetching keys or loading a provider's credentials.
pub async fn import_config(cx: Cx<'_>, fields: &RequestFields) -> Result<(), Failure> {
    let mut config: JwtAuthConfig = crate::import::parse_fields(fields)?;
    normalize_config(&mut config)?;
    providers::validate_values(cx, &config.provider_config)?;
    config.adapt_to_feature_level(cx.store.feature_level());
    save_config(cx, &config).await
}
