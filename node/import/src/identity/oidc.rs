//! Converts the keys and roles of identity tokens, and OIDC providers.
//!
//! Invariant: the built-in `default` key and provider allow all clients, so one that cannot be
//! converted is replaced by one that allows none.

use serde::Deserialize;
use strongroom_identity::import::{self, JwkMembers};
use strongroom_kit::{Cx, Secret};

use super::run_in_transaction;
use crate::{
    FindingEffect, ImportError,
    error::ConversionError,
    job::MountJob,
    source::{ConversionStatus, json_record::JsonRecord, time},
};

/// The path of a record, although it ends with a slash.
const CONFIG_PATH: &str = "oidc_tokens/config/";
const KEYS_PREFIX: &str = "oidc_tokens/named_keys/";
const PUBLIC_KEYS_PREFIX: &str = "oidc_tokens/public_keys/";
const ROLES_PREFIX: &str = "oidc_tokens/roles/";
const ASSIGNMENTS_PREFIX: &str = "oidc_provider/assignment/";
const CLIENTS_PREFIX: &str = "oidc_provider/client/";
const PROVIDERS_PREFIX: &str = "oidc_provider/provider/";
const SCOPES_PREFIX: &str = "oidc_provider/scope/";
const SECONDS_PER_DAY: u64 = 86_400;

pub(super) fn convert(job: &MountJob<'_, '_>) -> Result<(), ImportError> {
    let has_issuer = job.convert_record(CONFIG_PATH, |stored| convert_config(job, stored))?;
    let has_roles = job.source.relative_paths(ROLES_PREFIX).next().is_some();
    if job.context.source.is_directory() && !job.source.contains(CONFIG_PATH) {
        let reason = "no issuer is stored, but vault operator migrate does not copy it; if you use \
                      identity tokens, set issuer to the source's, or else to its api_addr";
        job.add_finding(FindingEffect::Changed, "oidc/config", reason);
    } else if has_issuer != Some(true) && has_roles {
        let reason = "without an issuer, the source put its api_addr into the iss claim; set \
                      issuer to that address, unless vault operator migrate has dropped another";
        job.add_finding(FindingEffect::Changed, "oidc/config", reason);
    }

    job.convert_each(KEYS_PREFIX, |name, stored| convert_key(job, name, stored))?;
    // The public keys that `convert_key` did not use have expired, or are copies of what the
    // signing keys contain.
    job.source.mark_unneeded(&[PUBLIC_KEYS_PREFIX]);

    job.convert_each(ROLES_PREFIX, |name, stored| convert_role(job, name, stored))?;
    job.convert_each(SCOPES_PREFIX, |name, stored| {
        convert_scope(job, name, stored)
    })?;
    job.convert_each(ASSIGNMENTS_PREFIX, |name, stored| {
        convert_assignment(job, name, stored)
    })?;
    job.convert_each(CLIENTS_PREFIX, |name, stored| {
        convert_client(job, name, stored)
    })?;
    job.convert_each(PROVIDERS_PREFIX, |name, stored| {
        convert_provider(job, name, stored)
    })?;
    replace_failed_defaults(job)
}

/// Replaces a `default` key or provider that was not converted by one that allows no client.
fn replace_failed_defaults(job: &MountJob<'_, '_>) -> Result<(), ImportError> {
    let failed = |folder: &str| {
        job.source.status(&format!("{folder}default")) == Some(ConversionStatus::Reported)
    };
    let reason = "it is not imported, and its replacement allows no client; set allowed_client_ids";
    if failed(KEYS_PREFIX) {
        let key = import::OidcKey {
            algorithm: "RS256".to_owned(),
            rotation_period: SECONDS_PER_DAY,
            verification_ttl: SECONDS_PER_DAY,
            ..import::OidcKey::default()
        };
        super::convert_or_abort_import(job, "oidc/key/default", || {
            run_in_transaction(job, |store| import::oidc_key(store, "default", key))
        })?;
        job.add_finding(FindingEffect::Disabled, "oidc/key/default", reason);
    }
    if failed(PROVIDERS_PREFIX) {
        super::convert_or_abort_import(job, "oidc/provider/default", || {
            convert_provider(job, "default", b"{}")
        })?;
        job.add_finding(FindingEffect::Disabled, "oidc/provider/default", reason);
    }
    Ok(())
}

/// Converts `oidc/config`. Returns whether it sets an issuer.
fn convert_config(job: &MountJob<'_, '_>, stored: &[u8]) -> Result<bool, ConversionError> {
    let mut config = JsonRecord::parse(stored)?;
    config.copy_nonzero(&["issuer"]);
    let fields = config.into_request()?;
    let has_issuer = fields.contains_key("issuer");
    if has_issuer {
        job.write_endpoint("oidc/config", &fields)?;
    }
    Ok(has_issuer)
}

/// A public key that an OIDC key (a *named key* in the source) has published for verification.
#[derive(Deserialize)]
struct SourceOidcKeyRingEntry {
    key_id: String,
    #[serde(default)]
    expire_at: String,
}

fn convert_key(job: &MountJob<'_, '_>, name: &str, stored: &[u8]) -> Result<(), ConversionError> {
    let mut record = JsonRecord::parse(stored)?;
    let mut key = import::OidcKey {
        algorithm: record.take("signing_algorithm")?,
        rotation_period: record.take_seconds("rotation_period")?,
        verification_ttl: record.take_seconds("verification_ttl")?,
        allowed_client_ids: record.take("allowed_client_ids")?,
        next_rotation: record.take_unix_ms("next_rotation")?,
        ..import::OidcKey::default()
    };
    for field in ["signing_key", "next_signing_key"] {
        key.signing
            .extend(record.take_optional::<JwkMembers>(field)?);
    }

    let now_ms = job.context.now_ms;
    for entry in record.take::<Vec<SourceOidcKeyRingEntry>>("key_ring")? {
        let expires_at_ms = match time::parse_unix_ms(&entry.expire_at)? {
            // The entry has no expiry. No token that its key has signed outlives
            // `verification_ttl`.
            0 => now_ms.saturating_add(key.verification_ttl.saturating_mul(1000)),
            expires_at_ms => expires_at_ms,
        };
        let has_id =
            |jwk: &JwkMembers| jwk.get("kid").is_some_and(|id| id.reveal() == entry.key_id);
        if expires_at_ms > now_ms
            && !key.signing.iter().any(has_id)
            && let Some(public_key) =
                job.consume_record(&format!("{PUBLIC_KEYS_PREFIX}{}", entry.key_id))?
        {
            key.retired
                .push((serde_json::from_slice(&public_key)?, expires_at_ms));
        }
    }

    record.ignore(&["name"]);
    record.reject_unhandled_fields()?;
    run_in_transaction(job, |store| import::oidc_key(store, name, key))
}

/// Reports a template that Strongroom does not accept. It is stored anyway, for the operator to
/// correct.
fn check_template(job: &MountJob<'_, '_>, subject: &str, template: &str) {
    if let Err(ConversionError::Skipped(reason)) =
        import::check_template(template).map_err(ConversionError::from)
    {
        let reason = format!("its template does not work here; correct it: {reason}");
        job.add_finding(FindingEffect::Disabled, subject, reason);
    }
}

fn convert_role(job: &MountJob<'_, '_>, name: &str, stored: &[u8]) -> Result<(), ConversionError> {
    let mut record = JsonRecord::parse(stored)?;
    let role = import::OidcRole {
        client_id: record.take("client_id")?,
        key: record.take("key")?,
        template: record.take("template")?,
        ttl: record.take_seconds("token_ttl")?,
    };
    record.reject_unhandled_fields()?;
    check_template(job, &format!("oidc/role/{name}"), &role.template);
    run_in_transaction(job, |store| import::oidc_role(store, name, role))
}

fn convert_scope(job: &MountJob<'_, '_>, name: &str, stored: &[u8]) -> Result<(), ConversionError> {
    let mut record = JsonRecord::parse(stored)?;
    let description: String = record.take("description")?;
    let template: String = record.take("template")?;
    record.reject_unhandled_fields()?;
    check_template(job, &format!("oidc/scope/{name}"), &template);
    // The write is cached in memory for later transactions, because a provider checks that its
    // scopes exist.
    job.run_in_engine(async move |cx: Cx<'_>| {
        import::oidc_scope(cx.store, name, description, template)
    })
}

fn convert_assignment(
    job: &MountJob<'_, '_>,
    name: &str,
    stored: &[u8],
) -> Result<(), ConversionError> {
    // This assignment is built in, and cannot be changed in the source or in Strongroom.
    if name == "allow_all" {
        return Ok(());
    }
    let path = format!("oidc/assignment/{name}");
    let mut record = JsonRecord::parse(stored)?;
    for field in ["entity_ids", "group_ids"] {
        let mut ids: Vec<String> = record.take(field)?;
        if ids.iter().any(|id| id == "*") {
            ids.retain(|id| id != "*");
            let reason = format!(
                "\"*\" was removed from {field}: it matched nobody in the source, and would match \
                 everybody here"
            );
            job.report_difference(&path, reason);
        }
        record.set(field, ids);
    }
    job.write_endpoint_without_readback(&path, &record.into_request()?)
        .map(|_| ())
}

fn convert_client(
    job: &MountJob<'_, '_>,
    name: &str,
    stored: &[u8],
) -> Result<(), ConversionError> {
    let mut record = JsonRecord::parse(stored)?;
    let secret: Secret = record.take("client_secret")?;
    // 0 is a confidential client, and 1 a public one.
    let client_secret = match record.take::<u32>("type")? {
        0 if !secret.reveal().is_empty() => Some(secret),
        1 => None,
        _ => {
            return Err(ConversionError::skipped(
                "its type is unknown, or it has no secret",
            ));
        }
    };
    let mut client = import::OidcClient {
        client_id: record.take("client_id")?,
        client_secret,
        redirect_uris: record.take("redirect_uris")?,
        assignments: record.take("assignments")?,
        key: record.take("key")?,
        id_token_ttl: record.take_seconds("id_token_ttl")?,
        access_token_ttl: record.take_seconds("access_token_ttl")?,
    };

    // Only OpenBao has these two fields.
    let uses_authorization_code_flow = record
        .take_optional::<bool>("authorization_code")?
        .unwrap_or(true);
    let uses_client_credentials_flow: bool = record.take("client_credentials")?;
    record.ignore(&["name", "namespace_id"]);
    record.reject_unhandled_fields()?;

    let subject = format!("oidc/client/{name}");
    if uses_client_credentials_flow {
        let reason = "the client credentials flow is not supported; let the client log in and use \
                      an identity token role";
        job.add_finding(FindingEffect::NotImported, &subject, reason);
    }
    if !uses_authorization_code_flow {
        client.assignments.clear();
        let reason = "the authorization code flow cannot be turned off, so its assignments were \
                      removed instead";
        job.add_finding(FindingEffect::Disabled, &subject, reason);
    }
    run_in_transaction(job, |store| import::oidc_client(store, name, client))
}

fn convert_provider(
    job: &MountJob<'_, '_>,
    name: &str,
    stored: &[u8],
) -> Result<(), ConversionError> {
    let path = format!("oidc/provider/{name}");
    let mut record = JsonRecord::parse(stored)?;
    // Always sent, because the `default` provider allows all clients unless this field is set.
    let clients: Vec<String> = record.take("allowed_client_ids")?;
    let is_used = !clients.is_empty() && job.source.relative_paths(CLIENTS_PREFIX).next().is_some();
    record.set("allowed_client_ids", clients);
    record.copy_nonzero(&["issuer", "scopes_supported"]);
    let fields = record.into_request()?;
    if is_used && !fields.contains_key("issuer") {
        let reason = "without an issuer, the source put its api_addr into the iss claim; if \
                      clients use this provider, set issuer to that address";
        job.report_difference(&path, reason);
    }
    job.write_endpoint_without_readback(&path, &fields)
        .map(|_| ())
}
