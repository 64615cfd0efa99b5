//! Converts transit keys. Each key is imported as a backup through transit's `restore` endpoint,
//! which preserves the key's `exportable` flag.
//!
//! The source stores a key as a *policy* record, with its settings and the versions that may
//! decrypt, and an *archive* record with all versions.
//!
//! Invariant: if a key is left out, `encrypt` creates no key in the mount. Otherwise there could be
//! ciphertexts of two different keys under one name.

use std::collections::BTreeMap;

use base64::{Engine as _, prelude::BASE64_STANDARD};
use serde_json::{Map, Value, json};
use strongroom_engines::import::transit_wrapping_key;
use strongroom_kit::{Cx, Failure, ZeroizingVec, random, response};

use crate::{
    FindingEffect, ImportError, SourceProduct,
    error::ConversionError,
    job::MountJob,
    source::json_record::{JsonRecord, is_zero},
};

const WRAPPING_KEY_NAME: &str = "import/wrapping-key";
/// The type number of an HMAC key in OpenBao. `restore` takes OpenBao's numbers.
const HMAC_KEY_TYPE: u8 = 10;
/// A key's record lists its versions, and about this many fit in the default `max_entry_size`.
const VERSION_COUNT_WARNING_THRESHOLD: usize = 40_000;

/// The versions of a key, by number.
type SourceTransitKeyVersions = BTreeMap<u32, Map<String, Value>>;

pub(super) fn convert(job: &MountJob<'_, '_>) -> Result<(), ImportError> {
    let mut all_imported = true;
    for name in job.source.relative_paths("policy/") {
        let path = format!("policy/{name}");
        let imported = job.convert_record(&path, |stored| convert_key(job, name, stored))?;
        all_imported &= imported.is_some() || name == WRAPPING_KEY_NAME;
    }
    // An archive without a key is left over from an interrupted deletion.
    job.source.mark_unneeded(&["archive/"]);

    for (path, endpoint, field) in [
        ("config/cache", "cache-config", "size"),
        ("config/keys", "config/keys", "disable_upsert"),
    ] {
        let imported = job.convert_record(path, |stored| {
            let mut config = JsonRecord::parse(stored)?;
            config.copy(&[field]);
            job.write_endpoint(endpoint, &config.into_request()?)
        })?;
        all_imported &= imported.is_some() || path == "config/cache" || !job.source.contains(path);
    }

    if !all_imported {
        let mut config = JsonRecord::default();
        config.set("disable_upsert", true);
        job.convert_atomically("config/keys", || {
            job.write_endpoint("config/keys", &config.into_request()?)
        })?;
        job.add_finding(
            FindingEffect::Disabled,
            "config/keys",
            "disable_upsert is set, so that encrypt creates no key in place of one that was not \
             imported; unset it when no client uses such a name",
        );
    }
    Ok(())
}

fn convert_key(job: &MountJob<'_, '_>, name: &str, stored: &[u8]) -> Result<(), ConversionError> {
    let backup = build_backup(job, name, stored)?;
    if name == WRAPPING_KEY_NAME {
        return job.run_in_engine_without_readback(async |cx: Cx<'_>| {
            transit_wrapping_key(cx, &backup).await
        });
    }
    let mut request = JsonRecord::default();
    request.set("name", name);
    request.set("backup", BASE64_STANDARD.encode(backup.as_slice()));
    job.write_endpoint_without_readback("restore", &request.into_request()?)
        .map(drop)
}

/// Builds the JSON of a backup in which `keys` holds all versions, including the archived ones.
fn build_backup(
    job: &MountJob<'_, '_>,
    name: &str,
    stored: &[u8],
) -> Result<ZeroizingVec, ConversionError> {
    let subject = format!("policy/{name}");
    let archive = job.consume_record(&format!("archive/{name}"))?;
    let mut policy = JsonRecord::parse(stored)?;
    let key_type = convert_key_type(job.source.product(), policy.take("type")?)?;
    policy.set("type", key_type);
    let size: u32 = policy.take("key_size")?;
    // `key_size` is the size of the next version.
    policy.set(
        "key_size",
        if key_type == HMAC_KEY_TYPE {
            size.max(32)
        } else {
            size
        },
    );

    let mut versions = take_versions(&mut policy, archive.as_ref())?;
    if versions.len() > VERSION_COUNT_WARNING_THRESHOLD {
        let reason = "its versions may exceed the default max_entry_size; trim the key, or raise \
                      that setting";
        job.report_difference(&subject, reason);
    }
    let had_convergent_version_2 = upgrade_convergence(&mut policy, &versions)?;
    if had_convergent_version_2 {
        job.report_difference(
            &subject,
            "versions with convergent encryption version 2 decrypt as before, but encrypt to \
             other ciphertexts; rewrap ciphertexts that are compared",
        );
    }

    // Versions of early releases have no HMAC key.
    for version in versions.values_mut() {
        if version.get("hmac_key").is_none_or(is_zero) {
            let random = random::bytes(32).map_err(Failure::from)?;
            let encoded = BASE64_STANDARD.encode(random.as_slice());
            version.insert("hmac_key".to_owned(), encoded.into());
        }
    }

    let numbered = versions.into_iter();
    let numbered = numbered.map(|(number, version)| (number.to_string(), Value::Object(version)));
    policy.set("keys", numbered.collect::<Map<String, Value>>());
    policy.copy(&[
        "AllowImportedKeyRotation",
        "Imported",
        "allow_plaintext_backup",
        "auto_rotate_period",
        "convergent_encryption",
        "deletion_allowed",
        "derived",
        "exportable",
        "kdf",
        "min_available_version",
        "min_decryption_version",
        "min_encryption_version",
        "soft_deleted",
    ]);
    policy.ignore(&["backup_info", "name", "restore_info"]);

    let policy = response::object_to_json_bytes(&*policy.into_request()?)?;
    let parts: [&[u8]; 3] = [br#"{"policy":"#, policy.as_slice(), b"}"];
    Ok(ZeroizingVec::new(parts.concat()))
}

/// Returns the number that `restore` uses for a key type. From 10 on, the numbers mean different
/// types in Vault and OpenBao.
fn convert_key_type(product: SourceProduct, number: u8) -> Result<u8, ConversionError> {
    match (product, number) {
        (SourceProduct::Vault, 0..=9) | (SourceProduct::OpenBao, 0..=14) => Ok(number),
        (SourceProduct::Vault, 11) => Ok(HMAC_KEY_TYPE),
        (SourceProduct::Vault | SourceProduct::OpenBao, _) => {
            Err(ConversionError::Skipped(format!(
                "its type (number {number}) is not supported, or its key material is in another \
                 system; move its clients to another key"
            )))
        }
    }
}

/// Takes the key's versions, and adds those that only its archive has.
fn take_versions(
    policy: &mut JsonRecord,
    archive: Option<&ZeroizingVec>,
) -> Result<SourceTransitKeyVersions, ConversionError> {
    let mut versions: SourceTransitKeyVersions = policy.take("keys")?;
    // The earliest releases stored a single version, in `key`.
    if let Some(legacy_key) = policy.take_optional::<String>("key")?
        && let Value::Object(version) = json!({ "key": legacy_key })
    {
        versions.entry(1).or_insert(version);
    }

    let first_archived: u32 = policy.take("archive_min_version")?;
    let last_archived: u32 = policy.take("archive_version")?;
    policy.ignore(&["latest_version"]);
    let Some(archive) = archive else {
        return Ok(versions);
    };
    let archived: Vec<Map<String, Value>> = JsonRecord::parse(archive)?.take("keys")?;

    // The source writes the archive before the policy record. After an interrupted trim the archive
    // starts at a later version than the policy record says, and after an interrupted rotation it
    // has a version that was never used.
    let count = u32::try_from(archived.len()).unwrap_or(u32::MAX);
    let first_archived = first_archived.max(last_archived.saturating_add(1).saturating_sub(count));
    for (number, version) in (first_archived..=last_archived).zip(archived) {
        if number > 0 && !version.values().all(is_zero) {
            versions.entry(number).or_insert(version);
        }
    }
    Ok(versions)
}

/// Upgrades a convergent key to version 3 of convergent encryption. Returns whether any key version
/// used version 2, which differs only in how it derives nonces.
fn upgrade_convergence(
    policy: &mut JsonRecord,
    versions: &SourceTransitKeyVersions,
) -> Result<bool, ConversionError> {
    let key_convergent_version: i64 = policy.take("convergent_version")?;
    if policy.peek("convergent_encryption").is_none_or(is_zero) {
        return Ok(false);
    }

    let uses_hkdf = policy.peek("kdf").and_then(Value::as_u64) == Some(1);
    let mut uses_version_2 = false;
    for version in versions.values() {
        let convergent_version = version.get("convergent_version").and_then(Value::as_i64);
        match convergent_version
            .filter(|convergent_version| *convergent_version != 0)
            .unwrap_or(key_convergent_version)
        {
            3 => {}
            2 if uses_hkdf => uses_version_2 = true,
            _ => {
                return Err(ConversionError::skipped(
                    "its version of convergent encryption is not supported; decrypt its data on \
                     the source, and encrypt them with a new key",
                ));
            }
        }
    }
    policy.set("convergent_version", 3);
    Ok(uses_version_2)
}

#[cfg(test)]
mod tests {
    use strongroom_api::mounts::Mount;
    use strongroom_kit::Operation::{Read, Write};

    use super::*;
    use crate::testing::{ConvertedTestMount, convert_mount, source_snapshot};

    fn version(byte: u8) -> Value {
        json!({ "key": BASE64_STANDARD.encode([byte; 32]), "creation_time": byte })
    }

    fn converted(product: SourceProduct, records: &[(&str, Value)]) -> ConvertedTestMount {
        let records = records.iter().map(|(path, it)| (*path, it.to_string()));
        let mount = Mount::new("transit/", "transit", "");
        let result = convert_mount(
            &source_snapshot(product, records),
            mount,
            Vec::new(),
            convert,
        );
        assert_eq!(result.pending_paths, Vec::<String>::new());
        result
    }

    #[test]
    fn a_key_type_number_means_different_types_in_vault_and_openbao() {
        let records = [(
            "policy/k",
            json!({ "type": 11, "keys": { "1": version(1) } }),
        )];
        let shown = |product| {
            let result = converted(product, &records);
            result.mount.data(Read, "keys/k", "{}").unwrap()["type"].clone()
        };
        assert_eq!(shown(SourceProduct::Vault), "hmac");
        if !strongroom_kit::fips::ENABLED {
            assert_eq!(shown(SourceProduct::OpenBao), "xchacha20-poly1305");
        }
    }

    #[test]
    fn encrypt_creates_no_key_under_the_name_of_one_that_was_not_imported() {
        let keys = json!({ "1": version(1) });
        for policy in [
            json!({ "keys": keys, "type": 12 }),
            json!({ "keys": keys, "newer_restriction": true }),
            json!({ "keys": keys, "derived": true, "convergent_encryption": true }),
        ] {
            let result = converted(SourceProduct::Vault, &[("policy/k", policy)]);
            let effects: Vec<_> = result.findings.iter().map(|it| it.effect).collect();
            assert_eq!(
                effects,
                [FindingEffect::NotImported, FindingEffect::Disabled]
            );
            let encrypted = result
                .mount
                .run_blocking(Write, "encrypt/k", r#"{"plaintext":""}"#);
            assert!(encrypted.is_err());
        }
    }

    #[test]
    fn version_numbers_are_kept_after_an_interrupted_rotation_or_trim() {
        let policy = json!({ "keys": { "3": version(3) }, "archive_version": 3, "min_decryption_version": 3 });
        let rotated = json!([{}, version(1), version(2), version(3), version(4)]);
        let trimmed = json!([version(2), version(3)]);
        for archive in [rotated, trimmed] {
            let archive = json!({ "keys": archive });
            let records = [("policy/k", policy.clone()), ("archive/k", archive)];
            let mount = converted(SourceProduct::Vault, &records).mount;
            let shown = mount.data(Write, "keys/k/config", r#"{"min_decryption_version":2}"#);
            assert_eq!(shown.unwrap()["keys"], json!({ "2": 2, "3": 3 }));
        }
    }
}
