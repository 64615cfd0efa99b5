//! SSH issuers and roles.

use std::collections::BTreeMap;

use serde_json::{Map, Value};
use strongroom_engines::import::ssh_issuer;
use strongroom_kit::{Cx, Failure, Fields, Secret, made};

use crate::{
    Effect, Error,
    error::Problem,
    job::Job,
    source::{Fate, object::Object},
};

/// Where the halves of a mount's only CA are, and where early releases had them.
const PUBLIC_KEY: [&str; 2] = ["config/ca_public_key", "public_key"];
const PRIVATE_KEY: [&str; 2] = ["config/ca_private_key", "config/ca_bundle"];
/// OpenBao has turned the only CA into an issuer.
const MIGRATION_LOG: &str = "config/migrationLog";
const ZERO_ADDRESS: &str = "config/zeroaddress";
const ALLOW_COMMAS: &str = "allow_commas_in_identity_templates";

pub(super) fn convert(job: &Job<'_, '_>) -> Result<(), Error> {
    let has_rsa_ca = issuers(job)?;
    roles(job, has_rsa_ca)?;
    // Only a salted hash names an OTP, and revoking a lease could not remove it here.
    let mut unused = 0_usize;
    for name in job.source.names("otp/") {
        job.source.mark(&format!("otp/{name}"), Fate::Reported);
        unused += 1;
    }
    if unused > 0 {
        let reason = format!("unused OTPs ({unused}) are no longer valid; request new ones");
        job.note(Effect::Changed, "otp/", reason);
    }
    // The salt of OTPs, and the host keys of dynamic roles, which the source has stopped using.
    job.source.unneeded(&["salt", "keys/", MIGRATION_LOG]);
    Ok(())
}

/// Returns whether the mount has, or had before OpenBao's migration, a single CA with an RSA key.
fn issuers(job: &Job<'_, '_>) -> Result<bool, Error> {
    let has_rsa_ca = job.attempt("config/ca", || {
        let (public, private) = (ca_key(job, PUBLIC_KEY)?, ca_key(job, PRIVATE_KEY)?);
        let is_configured = !public.reveal().is_empty() || !private.reveal().is_empty();
        // After the migration these are copies, and their issuer may have been deleted.
        if is_configured && !job.source.has(MIGRATION_LOG) {
            let id = made::uuid().map_err(Failure::from)?;
            issuer(job, "config/ca", &id, "", public.reveal(), &private)?;
            let mut config = Object::default();
            config.set("default", id);
            job.write("config/issuers", &config.finish()?)?;
        }
        Ok(public.reveal().starts_with("ssh-rsa "))
    })?;
    job.each("config/issuer/", |id, stored| {
        let mut stored = Object::parse(stored)?;
        let (name, public): (String, String) = (stored.take("name")?, stored.take("public_key")?);
        let private: Secret = stored.take("private_key")?;
        stored.ignore(&["id", "version"]);
        stored.finish()?;
        let subject = format!("config/issuer/{id}");
        issuer(job, &subject, id, &name, &public, &private)
    })?;
    job.record("config/issuers", |stored| {
        let mut config = Object::parse(stored)?;
        config.copy_set(&["default"]);
        let config = config.finish()?;
        if !config.is_empty() {
            job.write("config/issuers", &config)?;
        }
        Ok(())
    })?;
    Ok(has_rsa_ca == Some(true))
}

/// In an attempt: the key at the first of `paths` that has one; empty if none has.
fn ca_key(job: &Job<'_, '_>, paths: [&str; 2]) -> Result<Secret, Problem> {
    let [current, legacy] = paths.map(|path| job.take(path));
    let Some(stored) = current?.or(legacy?) else {
        return Ok(Secret::default());
    };
    if !stored.starts_with(b"{") {
        return Ok(String::from_utf8_lossy(&stored).into_owned().into());
    }
    let mut stored = Object::parse(&stored)?;
    let key = stored.optional::<Secret>("key")?;
    let key = key.or(stored.optional("certificate")?);
    stored.finish()?;
    Ok(key.unwrap_or_default())
}

fn issuer(
    job: &Job<'_, '_>,
    subject: &str,
    id: &str,
    name: &str,
    public: &str,
    private: &Secret,
) -> Result<(), Problem> {
    if private.reveal().is_empty() {
        let reason = "the snapshot has only its public key, so it cannot sign; configure a new CA";
        job.changed(subject, reason);
    }
    job.run(async |cx: Cx<'_>| ssh_issuer(cx, id, name, public, private))
}

fn roles(job: &Job<'_, '_>, has_rsa_ca: bool) -> Result<(), Error> {
    let listed = job.record(ZERO_ADDRESS, |stored| {
        let mut config = Object::parse(stored)?;
        let roles: Vec<String> = config.take("roles")?;
        config.finish()?;
        Ok(roles)
    })?;
    let mut listed = listed.unwrap_or_default();
    // Whether each of them was imported.
    let mut imported: BTreeMap<_, _> = listed.iter().map(|name| (name.clone(), false)).collect();
    job.each("roles/", |name, stored| {
        let path = format!("roles/{name}");
        let Some(fields) = role(job, &path, Object::parse(stored)?, has_rsa_ca)? else {
            return Ok(());
        };
        match imported.get_mut(name) {
            // The endpoint of the list reads these again.
            Some(is_imported) => {
                job.write(&path, &fields)?;
                *is_imported = true;
            }
            None => {
                job.write_once(&path, &fields)?;
            }
        }
        Ok(())
    })?;
    listed.retain(|name| imported.get(name) == Some(&true));
    if !listed.is_empty() {
        let mut config = Object::default();
        config.set("roles", listed);
        job.attempt(ZERO_ADDRESS, || job.write(ZERO_ADDRESS, &config.finish()?))?;
    }
    Ok(())
}

/// The request that creates a role; `None` for one that the source cannot use either.
fn role(
    job: &Job<'_, '_>,
    path: &str,
    mut role: Object,
    has_rsa_ca: bool,
) -> Result<Option<Fields>, Problem> {
    if role.peek("key_type").and_then(Value::as_str) == Some("dynamic") {
        job.changed(path, "dynamic key roles issue nothing, and were dropped");
        return Ok(None);
    }
    let has_template = |list: &str| {
        let text = role.peek(list).and_then(Value::as_str);
        role.peek(&format!("{list}_template")) == Some(&Value::Bool(true))
            && text.is_some_and(|text| text.contains("{{"))
    };
    let has_templates = has_template("allowed_users") || has_template("allowed_domains");
    if has_templates && role.peek(ALLOW_COMMAS).is_none() {
        job.changed(
            path,
            "an identity template expands to several principals only for metadata that operators write; set allow_commas_in_identity_templates if others must",
        );
    }
    // The source upgrades a role when it is used, so older forms can remain.
    let version: u32 = role.take("role_version")?;
    if version < 2 && has_rsa_ca {
        role.set("algorithm_signer", "ssh-rsa");
    }
    let not_before = role.seconds("not_before_duration")?;
    if version >= 3 {
        role.set("not_before_duration", not_before);
    }
    let lengths = key_lengths(&mut role)?;
    role.set("allowed_user_key_lengths", lengths);
    role.copy(&[ALLOW_COMMAS]);
    role.copy_set(&[
        "algorithm_signer",
        "allow_bare_domains",
        "allow_empty_principals",
        "allow_host_certificates",
        "allow_subdomains",
        "allow_user_certificates",
        "allow_user_key_ids",
        "allow_wildcards_in_identity_templates",
        "allowed_critical_options",
        "allowed_domains",
        "allowed_domains_template",
        "allowed_extensions",
        "allowed_users",
        "allowed_users_template",
        "cidr_list",
        "default_critical_options",
        "default_extensions",
        "default_extensions_template",
        "default_user",
        "default_user_template",
        "exclude_cidr_list",
        "issuer_ref",
        "key_id_format",
        "key_type",
        "max_ttl",
        "port",
        "ttl",
    ]);
    role.finish().map(Some)
}

/// Takes the allowed sizes by key type. Early releases had one for each.
fn key_lengths(role: &mut Object) -> Result<Map<String, Value>, Problem> {
    let single: BTreeMap<String, u32> = role.take("allowed_user_key_lengths")?;
    let mut lists: BTreeMap<String, Option<Vec<u32>>> =
        role.take("allowed_user_key_types_lengths")?;
    if lists.is_empty() {
        lists.extend(
            single
                .into_iter()
                .map(|(kind, bits)| (kind, Some(vec![bits]))),
        );
    }
    let is_restricted = !lists.is_empty();
    // The source refuses a type without sizes.
    lists.retain(|_, bits| bits.as_ref().is_some_and(|bits| !bits.is_empty()));
    if is_restricted && lists.is_empty() {
        return Err(Problem::new("allowed_user_key_lengths allows no key"));
    }
    let lists = lists.into_iter();
    let lists = lists.map(|(kind, bits)| (kind, Value::from(bits.unwrap_or_default())));
    Ok(lists.collect())
}

#[cfg(test)]
mod tests {
    use aws_lc_rs::signature::Ed25519KeyPair;
    use serde_json::json;
    use strongroom_api::mounts::Mount;
    use strongroom_kit::{Operation::Read, pem};

    use super::*;
    use crate::{
        Product,
        testing::{Converted, convert_mount, source},
    };

    fn converted(records: &[(&str, String)]) -> Converted {
        let source = source(Product::OpenBao, records.iter().cloned());
        let done = convert_mount(&source, Mount::new("ssh/", "ssh", ""), Vec::new(), convert);
        assert_eq!(done.open, Vec::<String>::new());
        done
    }

    #[test]
    fn a_legacy_ca_is_imported_unless_it_was_migrated() {
        let der = Ed25519KeyPair::generate().unwrap().to_pkcs8v1().unwrap();
        let key = pem::encode("PRIVATE KEY", der.as_ref()).to_string();
        let bundle = (
            "config/ca_bundle",
            json!({ "certificate": key }).to_string(),
        );
        let done = converted(std::slice::from_ref(&bundle));
        let shown = done.mount.data(Read, "config/ca", "{}").unwrap();
        assert!(shown["public_key"].to_string().contains("ssh-ed25519 "));
        let done = converted(&[bundle, (MIGRATION_LOG, "{}".to_owned())]);
        assert!(done.mount.data.all().is_empty());
    }

    #[test]
    fn a_legacy_role_keeps_its_restrictions_and_an_unknown_one_is_left_out() {
        let old = json!({ "key_type": "ca", "allow_user_certificates": true, "allowed_user_key_lengths": { "rsa": 4096 } });
        let newer = json!({ "key_type": "otp", "default_user": "u", "newer_restriction": true });
        let done = converted(&[
            ("public_key", "ssh-rsa AAAA".to_owned()),
            ("roles/old", old.to_string()),
            ("roles/newer", newer.to_string()),
            (ZERO_ADDRESS, json!({ "roles": ["newer"] }).to_string()),
        ]);
        let shown = done.mount.data(Read, "roles/old", "{}").unwrap();
        assert_eq!(shown["allowed_user_key_lengths"], json!({ "rsa": [4096] }));
        assert_eq!(shown["algorithm_signer"], "ssh-rsa");
        assert_eq!(shown["not_before_duration"], 30);
        for path in ["roles/newer", ZERO_ADDRESS] {
            assert!(done.mount.ask(Read, path, "{}").is_err(), "{path}");
        }
    }
}
