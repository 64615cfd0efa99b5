//! Transit keys. Each becomes a backup for the `restore` endpoint, which leaves it as exportable or unexportable as it was.
//!
//! Invariant: if a key is left out, `encrypt` creates no key in the mount. Otherwise one name would have ciphertexts of two keys.

use std::collections::BTreeMap;

use base64::{Engine as _, prelude::BASE64_STANDARD};
use serde_json::{Map, Value, json};
use strongroom_engines::import::transit_wrapping_key;
use strongroom_kit::{Cx, Failure, Text, answer, made};

use crate::{
    Effect, Error, Product,
    error::Problem,
    job::Job,
    source::object::{Object, is_zero},
};

const WRAPPING_KEY: &str = "import/wrapping-key";
/// The type number of an HMAC key in OpenBao. `restore` takes OpenBao's numbers.
const HMAC: u8 = 10;
/// A key's record lists its versions, and about so many fit in the default `max_entry_size`.
const MANY_VERSIONS: usize = 40_000;

/// The versions of a key, by number.
type Versions = BTreeMap<u32, Map<String, Value>>;

pub(super) fn convert(job: &Job<'_, '_>) -> Result<(), Error> {
    let mut all = true;
    for name in job.source.names("policy/") {
        let path = format!("policy/{name}");
        let done = job.record(&path, |stored| key(job, name, stored))?;
        all &= done.is_some() || name == WRAPPING_KEY;
    }
    // An archive without a key is left by an interrupted deletion.
    job.source.unneeded(&["archive/"]);
    for (path, endpoint, field) in [
        ("config/cache", "cache-config", "size"),
        ("config/keys", "config/keys", "disable_upsert"),
    ] {
        let done = job.record(path, |stored| {
            let mut config = Object::parse(stored)?;
            config.copy(&[field]);
            job.write(endpoint, &config.finish()?)
        })?;
        all &= done.is_some() || path == "config/cache" || !job.source.has(path);
    }
    if !all {
        let mut config = Object::default();
        config.set("disable_upsert", true);
        job.attempt("config/keys", || {
            job.write("config/keys", &config.finish()?)
        })?;
        job.note(
            Effect::Disabled,
            "config/keys",
            "disable_upsert is set, so that encrypt creates no key in place of one that was not imported; unset it when no client uses such a name",
        );
    }
    Ok(())
}

fn key(job: &Job<'_, '_>, name: &str, stored: &[u8]) -> Result<(), Problem> {
    let backup = backup(job, name, stored)?;
    if name == WRAPPING_KEY {
        return job.run_once(async |cx: Cx<'_>| transit_wrapping_key(cx, &backup).await);
    }
    let mut request = Object::default();
    request.set("name", name);
    request.set("backup", BASE64_STANDARD.encode(backup.as_slice()));
    job.write_once("restore", &request.finish()?).map(drop)
}

/// The JSON of a backup that has all versions among the key's own.
fn backup(job: &Job<'_, '_>, name: &str, stored: &[u8]) -> Result<Text, Problem> {
    let subject = format!("policy/{name}");
    let archive = job.take(&format!("archive/{name}"))?;
    let mut policy = Object::parse(stored)?;
    let kind = kind(job.source.product(), policy.take("type")?)?;
    policy.set("type", kind);
    let size: u32 = policy.take("key_size")?;
    // It is the size of the next version.
    policy.set("key_size", if kind == HMAC { size.max(32) } else { size });
    let mut versions = versions(&mut policy, archive.as_ref())?;
    if versions.len() > MANY_VERSIONS {
        let reason = "its versions may exceed the default max_entry_size; trim the key, or raise that setting";
        job.changed(&subject, reason);
    }
    if upgrade_convergence(&mut policy, &versions)? {
        job.changed(
            &subject,
            "versions with convergent encryption version 2 decrypt as before, but encrypt to other ciphertexts; rewrap ciphertexts that are compared",
        );
    }
    // Versions of early releases have no HMAC key.
    for version in versions.values_mut() {
        if version.get("hmac_key").is_none_or(is_zero) {
            let random = made::bytes(32).map_err(Failure::from)?;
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
    let policy = answer::object_text(&*policy.finish()?)?;
    let parts: [&[u8]; 3] = [br#"{"policy":"#, policy.as_slice(), b"}"];
    Ok(Text::new(parts.concat()))
}

/// The number that `restore` takes for a type. From 10 on, the products give them different meanings.
fn kind(product: Product, number: u8) -> Result<u8, Problem> {
    match (product, number) {
        (Product::Vault, 0..=9) | (Product::OpenBao, 0..=14) => Ok(number),
        (Product::Vault, 11) => Ok(HMAC),
        (Product::Vault | Product::OpenBao, _) => Err(Problem::Record(format!(
            "its type (number {number}) is not supported, or its key material is in another system; move its clients to another key"
        ))),
    }
}

/// Takes the key's versions, and adds those that only its archive has.
fn versions(policy: &mut Object, archive: Option<&Text>) -> Result<Versions, Problem> {
    let mut versions: Versions = policy.take("keys")?;
    // The earliest releases had one version.
    if let Some(only) = policy.optional::<String>("key")?
        && let Value::Object(version) = json!({ "key": only })
    {
        versions.entry(1).or_insert(version);
    }
    let start: u32 = policy.take("archive_min_version")?;
    let last: u32 = policy.take("archive_version")?;
    policy.ignore(&["latest_version"]);
    let Some(archive) = archive else {
        return Ok(versions);
    };
    let archived: Vec<Map<String, Value>> = Object::parse(archive)?.take("keys")?;
    // The archive is written before the key. After an interrupted trim it starts later than the key says, and after an interrupted
    // rotation it has a version that never came into use.
    let count = u32::try_from(archived.len()).unwrap_or(u32::MAX);
    let start = start.max(last.saturating_add(1).saturating_sub(count));
    for (number, version) in (start..=last).zip(archived) {
        if number > 0 && !version.values().all(is_zero) {
            versions.entry(number).or_insert(version);
        }
    }
    Ok(versions)
}

/// Makes a convergent key one of version 3. Returns whether it had versions of version 2, which differs only in how it chooses nonces.
fn upgrade_convergence(policy: &mut Object, versions: &Versions) -> Result<bool, Problem> {
    let of_key: i64 = policy.take("convergent_version")?;
    if policy.peek("convergent_encryption").is_none_or(is_zero) {
        return Ok(false);
    }
    let uses_hkdf = policy.peek("kdf").and_then(Value::as_u64) == Some(1);
    let mut has_changed = false;
    for version in versions.values() {
        let own = version.get("convergent_version").and_then(Value::as_i64);
        match own.filter(|own| *own != 0).unwrap_or(of_key) {
            3 => {}
            2 if uses_hkdf => has_changed = true,
            _ => {
                return Err(Problem::new(
                    "its version of convergent encryption is not supported; decrypt its data on the source, and encrypt them with a new key",
                ));
            }
        }
    }
    policy.set("convergent_version", 3);
    Ok(has_changed)
}

#[cfg(test)]
mod tests {
    use strongroom_api::mounts::Mount;
    use strongroom_kit::Operation::{Read, Write};

    use super::*;
    use crate::testing::{Converted, convert_mount, source};

    fn version(byte: u8) -> Value {
        json!({ "key": BASE64_STANDARD.encode([byte; 32]), "creation_time": byte })
    }

    fn converted(product: Product, records: &[(&str, Value)]) -> Converted {
        let records = records.iter().map(|(path, it)| (*path, it.to_string()));
        let mount = Mount::new("transit/", "transit", "");
        let done = convert_mount(&source(product, records), mount, Vec::new(), convert);
        assert_eq!(done.open, Vec::<String>::new());
        done
    }

    #[test]
    fn type_numbers_are_those_of_the_product() {
        let records = [(
            "policy/k",
            json!({ "type": 11, "keys": { "1": version(1) } }),
        )];
        let shown = |product| {
            let done = converted(product, &records);
            done.mount.data(Read, "keys/k", "{}").unwrap()["type"].clone()
        };
        assert_eq!(shown(Product::Vault), "hmac");
        if !strongroom_kit::fips::ENABLED {
            assert_eq!(shown(Product::OpenBao), "xchacha20-poly1305");
        }
    }

    #[test]
    fn encrypt_does_not_replace_a_key_that_was_left_out() {
        let keys = json!({ "1": version(1) });
        for policy in [
            json!({ "keys": keys, "type": 12 }),
            json!({ "keys": keys, "newer_restriction": true }),
            json!({ "keys": keys, "derived": true, "convergent_encryption": true }),
        ] {
            let done = converted(Product::Vault, &[("policy/k", policy)]);
            let effects: Vec<_> = done.findings.iter().map(|it| it.effect).collect();
            assert_eq!(effects, [Effect::NotImported, Effect::Disabled]);
            let encrypted = done.mount.ask(Write, "encrypt/k", r#"{"plaintext":""}"#);
            assert!(encrypted.is_err());
        }
    }

    #[test]
    fn an_archive_that_is_ahead_of_its_key_keeps_the_numbers() {
        let policy = json!({ "keys": { "3": version(3) }, "archive_version": 3, "min_decryption_version": 3 });
        let rotated = json!([{}, version(1), version(2), version(3), version(4)]);
        let trimmed = json!([version(2), version(3)]);
        for archive in [rotated, trimmed] {
            let archive = json!({ "keys": archive });
            let records = [("policy/k", policy.clone()), ("archive/k", archive)];
            let mount = converted(Product::Vault, &records).mount;
            let shown = mount.data(Write, "keys/k/config", r#"{"min_decryption_version":2}"#);
            assert_eq!(shown.unwrap()["keys"], json!({ "2": 2, "3": 3 }));
        }
    }
}
