//! Identity tokens and OIDC providers.
//!
//! Invariant: the built-in `default` key and provider allow all clients, so one that cannot be converted is replaced by one that allows none.

use serde::Deserialize;
use strongroom_identity::import::{self, Jwk};
use strongroom_kit::{Cx, Secret};

use super::store;
use crate::{
    Effect, Error,
    error::Problem,
    job::Job,
    source::{Fate, object::Object, time},
};

/// The path of a record, although it ends with a slash.
const CONFIG: &str = "oidc_tokens/config/";
const KEYS: &str = "oidc_tokens/named_keys/";
const PUBLIC_KEYS: &str = "oidc_tokens/public_keys/";
const ROLES: &str = "oidc_tokens/roles/";
const ASSIGNMENTS: &str = "oidc_provider/assignment/";
const CLIENTS: &str = "oidc_provider/client/";
const PROVIDERS: &str = "oidc_provider/provider/";
const SCOPES: &str = "oidc_provider/scope/";
const DAY: u64 = 86_400;

pub(super) fn convert(job: &Job<'_, '_>) -> Result<(), Error> {
    let has_issuer = job.record(CONFIG, |stored| config(job, stored))?;
    if has_issuer != Some(true) && job.source.names(ROLES).next().is_some() {
        let reason = "without an issuer, the source put its api_addr into the iss claim; set issuer to that address";
        job.note(Effect::Changed, "oidc/config", reason);
    }
    job.each(KEYS, |name, stored| key(job, name, stored))?;
    // The others have expired, or are copies of what the signing keys contain.
    job.source.unneeded(&[PUBLIC_KEYS]);
    job.each(ROLES, |name, stored| role(job, name, stored))?;
    job.each(SCOPES, |name, stored| scope(job, name, stored))?;
    job.each(ASSIGNMENTS, |name, stored| assignment(job, name, stored))?;
    job.each(CLIENTS, |name, stored| client(job, name, stored))?;
    job.each(PROVIDERS, |name, stored| provider(job, name, stored))?;
    close_defaults(job)
}

fn close_defaults(job: &Job<'_, '_>) -> Result<(), Error> {
    let failed =
        |folder: &str| job.source.fate(&format!("{folder}default")) == Some(Fate::Reported);
    let reason = "it is not imported, and its replacement allows no client; set allowed_client_ids";
    if failed(KEYS) {
        let key = import::OidcKey {
            algorithm: "RS256".to_owned(),
            rotation_period: DAY,
            verification_ttl: DAY,
            ..import::OidcKey::default()
        };
        super::required(job, "oidc/key/default", || {
            store(job, |rows| import::oidc_key(rows, "default", key))
        })?;
        job.note(Effect::Disabled, "oidc/key/default", reason);
    }
    if failed(PROVIDERS) {
        super::required(job, "oidc/provider/default", || {
            provider(job, "default", b"{}")
        })?;
        job.note(Effect::Disabled, "oidc/provider/default", reason);
    }
    Ok(())
}

/// Returns whether there is an issuer.
fn config(job: &Job<'_, '_>, stored: &[u8]) -> Result<bool, Problem> {
    let mut config = Object::parse(stored)?;
    config.copy_set(&["issuer"]);
    let fields = config.finish()?;
    let has_issuer = fields.contains_key("issuer");
    if has_issuer {
        job.write("oidc/config", &fields)?;
    }
    Ok(has_issuer)
}

/// A public key that a named key has published.
#[derive(Deserialize)]
struct RingEntry {
    key_id: String,
    #[serde(default)]
    expire_at: String,
}

fn key(job: &Job<'_, '_>, name: &str, stored: &[u8]) -> Result<(), Problem> {
    let mut old = Object::parse(stored)?;
    let mut key = import::OidcKey {
        algorithm: old.take("signing_algorithm")?,
        rotation_period: old.seconds("rotation_period")?,
        verification_ttl: old.seconds("verification_ttl")?,
        allowed_client_ids: old.take("allowed_client_ids")?,
        next_rotation: old.ms("next_rotation")?,
        ..import::OidcKey::default()
    };
    for field in ["signing_key", "next_signing_key"] {
        key.signing.extend(old.optional::<Jwk>(field)?);
    }
    let now = job.context.now_ms;
    for entry in old.take::<Vec<RingEntry>>("key_ring")? {
        let until = match time::ms(&entry.expire_at)? {
            // No token outlives this.
            0 => now.saturating_add(key.verification_ttl.saturating_mul(1000)),
            until => until,
        };
        let has_id = |jwk: &Jwk| jwk.get("kid").is_some_and(|id| id.reveal() == entry.key_id);
        if until > now
            && !key.signing.iter().any(has_id)
            && let Some(public) = job.take(&format!("{PUBLIC_KEYS}{}", entry.key_id))?
        {
            key.retired.push((serde_json::from_slice(&public)?, until));
        }
    }
    old.ignore(&["name"]);
    old.finish()?;
    store(job, |rows| import::oidc_key(rows, name, key))
}

/// Reports a template that does not work here. It is stored all the same, for the operator to correct.
fn check_template(job: &Job<'_, '_>, subject: &str, template: &str) {
    if let Err(Problem::Record(reason)) = import::check_template(template).map_err(Problem::from) {
        let reason = format!("its template does not work here; correct it: {reason}");
        job.note(Effect::Disabled, subject, reason);
    }
}

fn role(job: &Job<'_, '_>, name: &str, stored: &[u8]) -> Result<(), Problem> {
    let mut old = Object::parse(stored)?;
    let role = import::OidcRole {
        client_id: old.take("client_id")?,
        key: old.take("key")?,
        template: old.take("template")?,
        ttl: old.seconds("token_ttl")?,
    };
    old.finish()?;
    check_template(job, &format!("oidc/role/{name}"), &role.template);
    store(job, |rows| import::oidc_role(rows, name, role))
}

fn scope(job: &Job<'_, '_>, name: &str, stored: &[u8]) -> Result<(), Problem> {
    let mut old = Object::parse(stored)?;
    let description: String = old.take("description")?;
    let template: String = old.take("template")?;
    old.finish()?;
    check_template(job, &format!("oidc/scope/{name}"), &template);
    // It stays in memory: a provider checks that its scopes exist.
    job.run(async move |cx: Cx<'_>| import::oidc_scope(cx.store, name, description, template))
}

fn assignment(job: &Job<'_, '_>, name: &str, stored: &[u8]) -> Result<(), Problem> {
    // Built in, and not changeable in either product.
    if name == "allow_all" {
        return Ok(());
    }
    let path = format!("oidc/assignment/{name}");
    let mut old = Object::parse(stored)?;
    for field in ["entity_ids", "group_ids"] {
        let mut ids: Vec<String> = old.take(field)?;
        if ids.iter().any(|id| id == "*") {
            ids.retain(|id| id != "*");
            let reason = format!(
                "\"*\" was removed from {field}: it matched nobody in the source, and would match everybody here"
            );
            job.changed(&path, reason);
        }
        old.set(field, ids);
    }
    job.write_once(&path, &old.finish()?).map(|_| ())
}

fn client(job: &Job<'_, '_>, name: &str, stored: &[u8]) -> Result<(), Problem> {
    let mut old = Object::parse(stored)?;
    let secret: Secret = old.take("client_secret")?;
    let client_secret = match old.take::<u32>("type")? {
        0 if !secret.reveal().is_empty() => Some(secret),
        1 => None,
        _ => return Err(Problem::new("its type is unknown, or it has no secret")),
    };
    let mut client = import::OidcClient {
        client_id: old.take("client_id")?,
        client_secret,
        redirect_uris: old.take("redirect_uris")?,
        assignments: old.take("assignments")?,
        key: old.take("key")?,
        id_token_ttl: old.seconds("id_token_ttl")?,
        access_token_ttl: old.seconds("access_token_ttl")?,
    };
    // Only OpenBao has these two.
    let uses_code = old.optional::<bool>("authorization_code")?.unwrap_or(true);
    let uses_credentials: bool = old.take("client_credentials")?;
    old.ignore(&["name", "namespace_id"]);
    old.finish()?;
    let subject = format!("oidc/client/{name}");
    if uses_credentials {
        let reason = "the client credentials flow is not supported; let the client log in and use an identity token role";
        job.note(Effect::NotImported, &subject, reason);
    }
    if !uses_code {
        client.assignments.clear();
        let reason = "the authorization code flow cannot be turned off, so its assignments were removed instead";
        job.note(Effect::Disabled, &subject, reason);
    }
    store(job, |rows| import::oidc_client(rows, name, client))
}

fn provider(job: &Job<'_, '_>, name: &str, stored: &[u8]) -> Result<(), Problem> {
    let path = format!("oidc/provider/{name}");
    let mut old = Object::parse(stored)?;
    // Always sent: `default` allows all clients unless it is told otherwise.
    let clients: Vec<String> = old.take("allowed_client_ids")?;
    let is_used = !clients.is_empty() && job.source.names(CLIENTS).next().is_some();
    old.set("allowed_client_ids", clients);
    old.copy_set(&["issuer", "scopes_supported"]);
    let fields = old.finish()?;
    if is_used && !fields.contains_key("issuer") {
        let reason = "without an issuer, the source put its api_addr into the iss claim; if clients use this provider, set issuer to that address";
        job.changed(&path, reason);
    }
    job.write_once(&path, &fields).map(|_| ())
}
