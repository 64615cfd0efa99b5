//! Converts the JWT and OIDC auth methods: `config` and `role/<name>`. Without `config`, every
//! login fails.

use serde_json::Value;
use strongroom_kit::Cx;
use strongroom_methods::import;

use super::{
    convert_each_lowercase_name,
    settings::{copy_flag_or_default, parse_with_token_settings},
};
use crate::{
    FindingEffect, ImportError,
    error::ConversionError,
    job::MountJob,
    source::{
        json_record::{JsonRecord, is_zero},
        time,
    },
};

const DEPRECATED_TOKEN_FIELDS: &[&str] = &[
    "bound_cidrs",
    "max_ttl",
    "num_uses",
    "period",
    "policies",
    "ttl",
];

pub(super) fn convert(job: &MountJob<'_, '_>) -> Result<(), ImportError> {
    job.convert_record("config", |json| convert_config(job, json))?;
    convert_each_lowercase_name(job, "role/", |name, json| {
        convert_role(job, &format!("role/{name}"), json)
    })?;
    job.report_unhandled_records(
        "cel/",
        FindingEffect::NotImported,
        "CEL roles are not supported; create a role with bound_claims",
    );
    Ok(())
}

fn convert_config(job: &MountJob<'_, '_>, json: &[u8]) -> Result<(), ConversionError> {
    let mut config = JsonRecord::parse(json)?;
    copy_flag_or_default(&mut config, "namespace_in_state", false)?;
    config.copy_nonzero(&[
        "bound_issuer",
        "default_role",
        "jwks_ca_pem",
        "jwks_pairs",
        "jwks_url",
        "jwt_supported_algs",
        "jwt_validation_pubkeys",
        "oidc_client_id",
        "oidc_client_secret",
        "oidc_discovery_ca_pem",
        "oidc_discovery_url",
        "oidc_response_mode",
        "oidc_response_types",
        "override_allowed_server_names",
        "provider_config",
        "unsupported_critical_cert_extensions",
    ]);
    let fields = config.into_request()?;
    job.run_in_engine(async |cx: Cx<'_>| import::jwt_config(cx, &fields).await)
}

fn convert_role(job: &MountJob<'_, '_>, path: &str, json: &[u8]) -> Result<(), ConversionError> {
    let mut role = parse_with_token_settings(job, path, json, DEPRECATED_TOKEN_FIELDS)?;
    // Roles that predate OIDC logins have no type.
    role.set("role_type", "jwt");
    if role.peek("callback_mode").and_then(Value::as_str) == Some("direct") {
        role.ignore(&["callback_mode"]);
        job.report_difference(
            path,
            "callback_mode direct is not supported and becomes client; add the client's address \
             to allowed_redirect_uris",
        );
    }

    if role.peek("role_type").and_then(Value::as_str) != Some("oidc")
        && role.peek("bound_audiences").is_none_or(is_zero)
        && job.context.source.is_vault_before([1, 17, 0])
    {
        job.report_difference(
            path,
            "the source may accept a JWT with an aud claim, which is refused here without \
             bound_audiences; set them if your JWTs have that claim",
        );
    }
    // Neither field is needed: Strongroom uses the OIDC provider's polling interval, and only the
    // unsupported callback mode `direct` asks the user for confirmation.
    role.ignore(&["oidc_disable_confirmation", "poll_interval"]);
    role.copy_nonzero(&[
        "allowed_redirect_uris",
        "bound_audiences",
        "bound_claims",
        "bound_claims_type",
        "bound_subject",
        "callback_mode",
        "claim_mappings",
        "groups_claim",
        "oauth2_metadata",
        "oidc_scopes",
        "role_type",
        "user_claim",
        "user_claim_json_pointer",
        "verbose_oidc_logging",
    ]);
    role.copy_durations(&["max_age"])?;

    // A leeway can be negative, so its sign is preserved.
    for field in [
        "clock_skew_leeway",
        "expiration_leeway",
        "not_before_leeway",
    ] {
        let leeway: i64 = role.take(field)?;
        let seconds =
            i64::try_from(time::nanos_to_seconds(leeway.unsigned_abs())).unwrap_or(i64::MAX);
        role.set(field, seconds * leeway.signum());
    }
    job.write_endpoint_without_readback(path, &role.into_request()?)
        .map(drop)
}
