//! jwt and oidc: `config` and `role/<name>`. Without `config` no role admits a login.

use serde_json::Value;
use strongroom_kit::Cx;
use strongroom_methods::import;

use super::{
    each_named,
    settings::{copy_flag, with_token_settings},
};
use crate::{
    Effect, Error,
    error::Problem,
    job::Job,
    source::{object::Object, time},
};

const TWINS: &[&str] = &[
    "bound_cidrs",
    "max_ttl",
    "num_uses",
    "period",
    "policies",
    "ttl",
];

pub(super) fn convert(job: &Job<'_, '_>) -> Result<(), Error> {
    job.record("config", |json| config(job, json))?;
    each_named(job, "role/", |name, json| {
        role(job, &format!("role/{name}"), json)
    })?;
    job.leave_out(
        "cel/",
        Effect::NotImported,
        "CEL roles are not supported; create a role with bound_claims",
    );
    Ok(())
}

fn config(job: &Job<'_, '_>, json: &[u8]) -> Result<(), Problem> {
    let mut config = Object::parse(json)?;
    copy_flag(&mut config, "namespace_in_state", false)?;
    config.copy_set(&[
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
    let fields = config.finish()?;
    job.run(async |cx: Cx<'_>| import::jwt_config(cx, &fields).await)
}

fn role(job: &Job<'_, '_>, path: &str, json: &[u8]) -> Result<(), Problem> {
    let mut role = with_token_settings(job, path, json, TWINS)?;
    // Roles that are older than OIDC logins have no type.
    role.set("role_type", "jwt");
    if role.peek("callback_mode").and_then(Value::as_str) == Some("direct") {
        role.ignore(&["callback_mode"]);
        job.changed(path, "callback_mode direct is not supported and becomes client; add the client's address to allowed_redirect_uris");
    }
    // The provider's interval applies, and only the mode `direct` asks for confirmation.
    role.ignore(&["oidc_disable_confirmation", "poll_interval"]);
    role.copy_set(&[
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
    for field in [
        "clock_skew_leeway",
        "expiration_leeway",
        "not_before_leeway",
    ] {
        let leeway: i64 = role.take(field)?;
        let seconds = i64::try_from(time::seconds(leeway.unsigned_abs())).unwrap_or(i64::MAX);
        role.set(field, seconds * leeway.signum());
    }
    job.write_once(path, &role.finish()?).map(drop)
}
