//! Converts the SSH engine: issuers and roles. A mount of Vault, or of an early OpenBao, has a
//! *single CA* instead of issuers.

use std::collections::BTreeMap;

use serde_json::{Map, Value};
use strongroom_engines::import::ssh_issuer;
use strongroom_kit::{Cx, Failure, RequestFields, Secret, random};

use crate::{
    FindingEffect, ImportError,
    error::ConversionError,
    job::MountJob,
    source::{ConversionStatus, json_record::JsonRecord},
};

/// The storage paths of the keys of a mount's single CA: the current path, then the legacy one.
const CA_PUBLIC_KEY_PATHS: [&str; 2] = ["config/ca_public_key", "public_key"];
const CA_PRIVATE_KEY_PATHS: [&str; 2] = ["config/ca_private_key", "config/ca_bundle"];
/// This record exists once OpenBao has migrated the single CA to an issuer.
const MIGRATION_LOG_PATH: &str = "config/migrationLog";
const ZERO_ADDRESS_PATH: &str = "config/zeroaddress";
const ALLOW_COMMAS_FIELD: &str = "allow_commas_in_identity_templates";

pub(super) fn convert(job: &MountJob<'_, '_>) -> Result<(), ImportError> {
    let has_rsa_ca = convert_issuers(job)?;
    convert_roles(job, has_rsa_ca)?;

    // An OTP is stored only under its salted hash, and revoking its lease in Strongroom could not
    // remove it. So OTPs are not imported.
    let mut unused_otps = 0_usize;
    for name in job.source.relative_paths("otp/") {
        job.source
            .mark(&format!("otp/{name}"), ConversionStatus::Reported);
        unused_otps += 1;
    }
    if unused_otps > 0 {
        let reason = format!("unused OTPs ({unused_otps}) are no longer valid; request new ones");
        job.add_finding(FindingEffect::Changed, "otp/", reason);
    }

    // The salt of OTPs, and the host keys of dynamic roles, which the source has stopped using.
    job.source
        .mark_unneeded(&["salt", "keys/", MIGRATION_LOG_PATH]);
    Ok(())
}

/// Returns whether the mount has, or had before OpenBao's migration, a single CA with an RSA key.
fn convert_issuers(job: &MountJob<'_, '_>) -> Result<bool, ImportError> {
    let has_rsa_ca = job.convert_atomically("config/ca", || {
        let public_key = consume_ca_key(job, CA_PUBLIC_KEY_PATHS)?;
        let private_key = consume_ca_key(job, CA_PRIVATE_KEY_PATHS)?;
        let is_configured = !public_key.reveal().is_empty() || !private_key.reveal().is_empty();
        // After the migration these keys are only copies, and their issuer may have been deleted.
        if is_configured && !job.source.contains(MIGRATION_LOG_PATH) {
            let id = random::uuid().map_err(Failure::from)?;
            store_issuer(job, "config/ca", &id, "", public_key.reveal(), &private_key)?;
            let mut config = JsonRecord::default();
            config.set("default", id);
            job.write_endpoint("config/issuers", &config.into_request()?)?;
        }
        Ok(public_key.reveal().starts_with("ssh-rsa "))
    })?;

    job.convert_each("config/issuer/", |id, stored| {
        let mut stored = JsonRecord::parse(stored)?;
        let name: String = stored.take("name")?;
        let public_key: String = stored.take("public_key")?;
        let private_key: Secret = stored.take("private_key")?;
        stored.ignore(&["id", "version"]);
        stored.reject_unhandled_fields()?;
        let subject = format!("config/issuer/{id}");
        store_issuer(job, &subject, id, &name, &public_key, &private_key)
    })?;

    job.convert_record("config/issuers", |stored| {
        let mut config = JsonRecord::parse(stored)?;
        config.copy_nonzero(&["default"]);
        let config = config.into_request()?;
        if !config.is_empty() {
            job.write_endpoint("config/issuers", &config)?;
        }
        Ok(())
    })?;
    Ok(has_rsa_ca == Some(true))
}

/// In an [atomic conversion](MountJob::convert_atomically): returns the key at the first of `paths`
/// that exists, or an empty key if neither does.
fn consume_ca_key(job: &MountJob<'_, '_>, paths: [&str; 2]) -> Result<Secret, ConversionError> {
    let [current, legacy] = paths.map(|path| job.consume_record(path));
    let Some(stored) = current?.or(legacy?) else {
        return Ok(Secret::default());
    };
    if !stored.starts_with(b"{") {
        return Ok(String::from_utf8_lossy(&stored).into_owned().into());
    }
    let mut stored = JsonRecord::parse(&stored)?;
    let key = stored.take_optional::<Secret>("key")?;
    let key = key.or(stored.take_optional("certificate")?);
    stored.reject_unhandled_fields()?;
    Ok(key.unwrap_or_default())
}

fn store_issuer(
    job: &MountJob<'_, '_>,
    subject: &str,
    id: &str,
    name: &str,
    public_key: &str,
    private_key: &Secret,
) -> Result<(), ConversionError> {
    if private_key.reveal().is_empty() {
        let reason = "the snapshot has only its public key, so it cannot sign; configure a new CA";
        job.report_difference(subject, reason);
    }
    job.run_in_engine(async |cx: Cx<'_>| ssh_issuer(cx, id, name, public_key, private_key))
}

fn convert_roles(job: &MountJob<'_, '_>, has_rsa_ca: bool) -> Result<(), ImportError> {
    let zero_address_roles = job.convert_record(ZERO_ADDRESS_PATH, |stored| {
        let mut config = JsonRecord::parse(stored)?;
        let roles: Vec<String> = config.take("roles")?;
        config.reject_unhandled_fields()?;
        Ok(roles)
    })?;
    let mut zero_address_roles = zero_address_roles.unwrap_or_default();

    // Whether each zero-address role, which issues OTPs for any host, was imported.
    let mut imported: BTreeMap<_, _> = zero_address_roles
        .iter()
        .map(|name| (name.clone(), false))
        .collect();
    job.convert_each("roles/", |name, stored| {
        let path = format!("roles/{name}");
        let Some(fields) = role_fields(job, &path, JsonRecord::parse(stored)?, has_rsa_ca)? else {
            return Ok(());
        };
        match imported.get_mut(name) {
            // These writes stay readable in memory, because the `config/zeroaddress` endpoint reads
            // the roles.
            Some(is_imported) => {
                job.write_endpoint(&path, &fields)?;
                *is_imported = true;
            }
            None => {
                job.write_endpoint_without_readback(&path, &fields)?;
            }
        }
        Ok(())
    })?;

    zero_address_roles.retain(|name| imported.get(name) == Some(&true));
    if !zero_address_roles.is_empty() {
        let mut config = JsonRecord::default();
        config.set("roles", zero_address_roles);
        job.convert_atomically(ZERO_ADDRESS_PATH, || {
            job.write_endpoint(ZERO_ADDRESS_PATH, &config.into_request()?)
        })?;
    }
    Ok(())
}

/// Returns the request fields that create a role, or `None` for a role that the source cannot use
/// either.
fn role_fields(
    job: &MountJob<'_, '_>,
    path: &str,
    mut role: JsonRecord,
    has_rsa_ca: bool,
) -> Result<Option<RequestFields>, ConversionError> {
    if role.peek("key_type").and_then(Value::as_str) == Some("dynamic") {
        job.report_difference(path, "dynamic key roles issue nothing, and were dropped");
        return Ok(None);
    }

    let has_template = |list: &str| {
        let text = role.peek(list).and_then(Value::as_str);
        role.peek(&format!("{list}_template")) == Some(&Value::Bool(true))
            && text.is_some_and(|text| text.contains("{{"))
    };
    let has_templates = has_template("allowed_users") || has_template("allowed_domains");
    if has_templates && role.peek(ALLOW_COMMAS_FIELD).is_none() {
        job.report_difference(
            path,
            "an identity template expands to several principals only for metadata that operators \
             write; set allow_commas_in_identity_templates if others must",
        );
    }

    // The source upgrades a role when it is used, so older forms can remain. Before version 2, the
    // default algorithm of an RSA CA was `ssh-rsa`; before version 3, `not_before_duration` was not
    // stored.
    let version: u32 = role.take("role_version")?;
    if version < 2 && has_rsa_ca {
        role.set("algorithm_signer", "ssh-rsa");
    }
    let not_before = role.take_seconds("not_before_duration")?;
    if version >= 3 {
        role.set("not_before_duration", not_before);
    }

    let lengths = take_key_lengths(&mut role)?;
    role.set("allowed_user_key_lengths", lengths);
    role.copy(&[ALLOW_COMMAS_FIELD]);
    role.copy_nonzero(&[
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
    role.into_request().map(Some)
}

/// Takes the allowed key sizes by key type. Early releases stored a single size for each type.
fn take_key_lengths(role: &mut JsonRecord) -> Result<Map<String, Value>, ConversionError> {
    let legacy_lengths: BTreeMap<String, u32> = role.take("allowed_user_key_lengths")?;
    let mut lists: BTreeMap<String, Option<Vec<u32>>> =
        role.take("allowed_user_key_types_lengths")?;
    if lists.is_empty() {
        lists.extend(
            legacy_lengths
                .into_iter()
                .map(|(key_type, bits)| (key_type, Some(vec![bits]))),
        );
    }
    let is_restricted = !lists.is_empty();
    // The source refuses keys of a type that has no sizes.
    lists.retain(|_, bits| bits.as_ref().is_some_and(|bits| !bits.is_empty()));
    if is_restricted && lists.is_empty() {
        return Err(ConversionError::skipped(
            "allowed_user_key_lengths allows no key",
        ));
    }
    let lists = lists.into_iter();
    let lists = lists.map(|(key_type, bits)| (key_type, Value::from(bits.unwrap_or_default())));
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
        SourceProduct,
        testing::{ConvertedTestMount, convert_mount, source_snapshot},
    };

    fn converted(records: &[(&str, String)]) -> ConvertedTestMount {
        let source = source_snapshot(SourceProduct::OpenBao, records.iter().cloned());
        let result = convert_mount(&source, Mount::new("ssh/", "ssh", ""), Vec::new(), convert);
        assert_eq!(result.pending_paths, Vec::<String>::new());
        result
    }

    #[test]
    fn a_legacy_ca_is_imported_unless_it_was_migrated() {
        let der = Ed25519KeyPair::generate().unwrap().to_pkcs8v1().unwrap();
        let key = pem::encode("PRIVATE KEY", der.as_ref()).to_string();
        let bundle = (
            "config/ca_bundle",
            json!({ "certificate": key }).to_string(),
        );
        let result = converted(std::slice::from_ref(&bundle));
        let shown = result.mount.data(Read, "config/ca", "{}").unwrap();
        assert!(shown["public_key"].to_string().contains("ssh-ed25519 "));
        let result = converted(&[bundle, (MIGRATION_LOG_PATH, "{}".to_owned())]);
        assert!(result.mount.data.paths().is_empty());
    }

    #[test]
    fn a_legacy_role_keeps_its_restrictions_and_a_role_with_an_unknown_field_is_skipped() {
        let old = json!({ "key_type": "ca", "allow_user_certificates": true, "allowed_user_key_lengths": { "rsa": 4096 } });
        let newer = json!({ "key_type": "otp", "default_user": "u", "newer_restriction": true });
        let result = converted(&[
            ("public_key", "ssh-rsa AAAA".to_owned()),
            ("roles/old", old.to_string()),
            ("roles/newer", newer.to_string()),
            (ZERO_ADDRESS_PATH, json!({ "roles": ["newer"] }).to_string()),
        ]);
        let shown = result.mount.data(Read, "roles/old", "{}").unwrap();
        assert_eq!(shown["allowed_user_key_lengths"], json!({ "rsa": [4096] }));
        assert_eq!(shown["algorithm_signer"], "ssh-rsa");
        assert_eq!(shown["not_before_duration"], 30);
        for path in ["roles/newer", ZERO_ADDRESS_PATH] {
            assert!(
                result.mount.run_blocking(Read, path, "{}").is_err(),
                "{path}"
            );
        }
    }
}
