//! Converts PKI keys and issuers, their defaults and their CRL numbers.

use std::collections::BTreeMap;

use strongroom_kit::{Feature, Secret, random};
use strongroom_pki::import::{ImportedPkiIssuer, PkiMountImport};

use super::{settings, take_revocation_ms};
use crate::{ImportError, error::ConversionError, job::MountJob, source::json_record::JsonRecord};

/// The key and certificates of the single CA that a mount had before it could have several issuers.
const LEGACY_BUNDLE_PATH: &str = "config/ca_bundle";
const MIGRATION_LOG_PATH: &str = "config/legacyMigrationBundleLog";

// Bits of an issuer's stored `usage`.
const CRL_SIGNING: u64 = 4;
const OCSP_SIGNING: u64 = 8;
const USAGES: [(u64, &str); 3] = [
    (2, "issuing-certificates"),
    (CRL_SIGNING, "crl-signing"),
    (OCSP_SIGNING, "ocsp-signing"),
];
/// The values of `leaf_not_after_behavior`, indexed by their stored number.
const NOT_AFTER_BEHAVIORS: [&str; 4] = ["err", "truncate", "permit", "always_enforce_err"];
/// Issuer flags that each turn off a check of the certificates that the issuer signs.
const DISABLE_CHECK_FLAGS: [&str; 4] = [
    "disable_critical_extension_checks",
    "disable_name_checks",
    "disable_name_constraint_checks",
    "disable_path_length_checks",
];

pub(super) fn convert(job: &MountJob<'_, '_>) -> Result<PkiMountImport, ImportError> {
    let mut mount_import = PkiMountImport::default();
    let crl_numbers = read_crl_numbers(job)?;

    job.convert_each("config/key/", |id, json| {
        let mut key = JsonRecord::parse(json)?;
        let name: String = key.take("name")?;
        let private_key: Secret = key.take("private_key")?;
        if key.take::<String>("private_key_type")? == "ManagedPrivateKey" {
            return Err(ConversionError::skipped(
                "it is a managed key; add it again with keys/generate/kms",
            ));
        }
        key.ignore(&["id", "public_key"]);
        key.reject_unhandled_fields()?;
        job.run_in_engine(async |cx| mount_import.add_key(cx, id, &name, private_key.reveal()))
    })?;

    job.convert_each("config/issuer/", |id, json| {
        let mut new_issuer = parse_issuer(job, id, JsonRecord::parse(json)?)?;
        new_issuer.crl_number = crl_numbers.get(id).copied().unwrap_or(0);
        job.run_in_engine(async |cx| mount_import.add_issuer(cx, new_issuer))
    })?;

    job.convert_record("config/keys", |json| {
        mount_import.set_default_key(&JsonRecord::parse(json)?.take::<String>("default")?);
        Ok(())
    })?;
    job.convert_record("config/issuers", |json| {
        let mut config = JsonRecord::parse(json)?;
        let id: String = config.take("default")?;
        mount_import.set_default_issuer(&id, config.take("default_follows_latest_issuer")?);
        Ok(())
    })?;

    if job.source.contains(MIGRATION_LOG_PATH) {
        // The source has migrated the bundle to a key and issuers, which may have been deleted
        // since.
        job.source
            .mark_unneeded(&[LEGACY_BUNDLE_PATH, MIGRATION_LOG_PATH]);
    } else {
        convert_legacy_bundle(job, &mut mount_import)?;
    }
    Ok(mount_import)
}

/// Returns the next CRL number of each issuer, by ID. An issuer's complete and delta CRLs share one
/// sequence.
fn read_crl_numbers(job: &MountJob<'_, '_>) -> Result<BTreeMap<String, u64>, ImportError> {
    let mut highest = BTreeMap::<String, u64>::new();
    for path in ["crls/config", "unified-crls/config"] {
        job.convert_record(path, |json| {
            let mut config = JsonRecord::parse(json)?;
            let crls: BTreeMap<String, String> = config.take("issuer_id_crl_map")?;
            let numbers: BTreeMap<String, u64> = config.take("crl_number_map")?;
            for (issuer, crl) in crls {
                let highest_number = highest.entry(issuer).or_default();
                *highest_number = numbers.get(&crl).copied().unwrap_or(0).max(*highest_number);
            }
            Ok(())
        })?;
    }
    Ok(highest)
}

fn parse_issuer(
    job: &MountJob<'_, '_>,
    id: &str,
    mut stored: JsonRecord,
) -> Result<ImportedPkiIssuer, ConversionError> {
    let subject = format!("config/issuer/{id}");
    let mut usage_bits: u64 = stored.take("usage")?;
    // The first version of the record had no bit for OCSP.
    if stored.take::<u64>("version")? == 0 && usage_bits & CRL_SIGNING != 0 {
        usage_bits |= OCSP_SIGNING;
    }
    let usage = USAGES.iter().filter(|(bit, _)| usage_bits & bit != 0);

    let behavior = NOT_AFTER_BEHAVIORS
        .get(stored.take::<usize>("not_after_behavior")?)
        .copied()
        .ok_or_else(|| ConversionError::skipped("its leaf_not_after_behavior is not supported"))?;
    let algorithm = stored.take("revocation_signature_algorithm")?;
    let algorithm = signature_algorithm(algorithm, job.context.feature_level);
    if algorithm.is_none() {
        let reason =
            "its revocation_signature_algorithm is not supported; the default for its key is used";
        job.report_difference(&subject, reason);
    }
    for flag in DISABLE_CHECK_FLAGS {
        if stored.take::<bool>(flag)? {
            job.report_difference(&subject, format!("{flag} is not supported"));
        }
    }

    let revoked_ms = take_revocation_ms(&mut stored)?;
    let is_revoked: bool = stored.take("revoked")?;
    let new_issuer = ImportedPkiIssuer {
        id: id.to_owned(),
        name: stored.take("name")?,
        certificate: stored.take("certificate")?,
        usage: usage.map(|(_, name)| *name).collect(),
        leaf_not_after_behavior: behavior,
        revocation_signature_algorithm: algorithm.unwrap_or_default(),
        ca_chain: stored.take("ca_chain")?,
        manual_chain: stored.take("manual_chain")?,
        revoked_ms: if is_revoked { revoked_ms } else { 0 },
        urls: settings::url_fields(stored.take_object("aia_uris")?)?,
        crl_number: 0,
    };

    // These are derived from the certificates and keys.
    stored.ignore(&["id", "key_id", "last_modified", "serial_number"]);
    stored.reject_unhandled_fields()?;
    Ok(new_issuer)
}

/// Returns the name of a value of Go's `x509.SignatureAlgorithm`: empty for the default, and `None`
/// if it is not supported.
fn signature_algorithm(number: u64, feature_level: u32) -> Option<&'static str> {
    let has_ml_dsa = feature_level >= Feature::MlDsaCertificates.level();
    Some(match number {
        0 => "",
        4 => "SHA256WithRSA",
        5 => "SHA384WithRSA",
        6 => "SHA512WithRSA",
        10 => "ECDSAWithSHA256",
        11 => "ECDSAWithSHA384",
        12 => "ECDSAWithSHA512",
        13 => "SHA256WithRSAPSS",
        14 => "SHA384WithRSAPSS",
        15 => "SHA512WithRSAPSS",
        16 => "Ed25519",
        17 if has_ml_dsa => "MLDSA44",
        18 if has_ml_dsa => "MLDSA65",
        19 if has_ml_dsa => "MLDSA87",
        _ => return None,
    })
}

/// Converts the single CA of a mount that the source has not migrated to issuers. The bundle has no
/// certificate while a CSR is pending.
fn convert_legacy_bundle(
    job: &MountJob<'_, '_>,
    mount_import: &mut PkiMountImport,
) -> Result<(), ImportError> {
    let bundle = job.convert_record(LEGACY_BUNDLE_PATH, |json| {
        let mut bundle = JsonRecord::parse(json)?;
        let ca_certificate: String = bundle.take("certificate")?;
        let mut chain: Vec<String> = bundle.take("ca_chain")?;
        chain.insert(0, ca_certificate);
        chain.push(bundle.take("issuing_ca")?);
        Ok((bundle.take::<Secret>("private_key")?, chain))
    })?;
    let Some((key, chain)) = bundle else {
        return Ok(());
    };

    job.convert_atomically(LEGACY_BUNDLE_PATH, || {
        job.run_in_engine(async |cx| {
            let id = random::uuid()?;
            mount_import.add_key(cx, &id, "", key.reveal())?;
            mount_import.set_default_key(&id);
            Ok(())
        })
    })?;

    for (index, certificate) in chain.iter().enumerate() {
        let is_repeated = chain
            .iter()
            .take(index)
            .any(|earlier| earlier.trim() == certificate.trim());
        if certificate.is_empty() || is_repeated {
            continue;
        }
        job.convert_atomically(LEGACY_BUNDLE_PATH, || {
            job.run_in_engine(async |cx| {
                let id = random::uuid()?;
                let new_issuer = ImportedPkiIssuer {
                    id: id.clone(),
                    certificate: certificate.clone(),
                    usage: USAGES.map(|(_, name)| name).to_vec(),
                    leaf_not_after_behavior: "err",
                    ..ImportedPkiIssuer::default()
                };
                mount_import.add_issuer(cx, new_issuer)?;
                if index == 0 {
                    let follows_latest = false;
                    mount_import.set_default_issuer(&id, follows_latest);
                }
                Ok(())
            })
        })?;
    }
    Ok(())
}
