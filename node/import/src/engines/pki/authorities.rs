//! Keys and issuers, their defaults and their CRL numbers.

use std::collections::BTreeMap;

use strongroom_kit::{Secret, made};
use strongroom_pki::import::{Authorities, NewIssuer};

use super::{revocation_ms, settings};
use crate::{Error, error::Problem, job::Job, source::object::Object};

const BUNDLE: &str = "config/ca_bundle";
const MIGRATION_LOG: &str = "config/legacyMigrationBundleLog";

const CRL_SIGNING: u64 = 4;
const OCSP_SIGNING: u64 = 8;
const USAGES: [(u64, &str); 3] = [
    (2, "issuing-certificates"),
    (CRL_SIGNING, "crl-signing"),
    (OCSP_SIGNING, "ocsp-signing"),
];
/// By their stored number.
const NOT_AFTER_BEHAVIORS: [&str; 4] = ["err", "truncate", "permit", "always_enforce_err"];
/// Each turns off a check of the certificates that an issuer signs.
const CHECK_SWITCHES: [&str; 4] = [
    "disable_critical_extension_checks",
    "disable_name_checks",
    "disable_name_constraint_checks",
    "disable_path_length_checks",
];

pub(super) fn convert(job: &Job<'_, '_>) -> Result<Authorities, Error> {
    let mut all = Authorities::default();
    let numbers = crl_numbers(job)?;
    job.each("config/key/", |id, json| {
        let mut key = Object::parse(json)?;
        let name: String = key.take("name")?;
        let text: Secret = key.take("private_key")?;
        if key.take::<String>("private_key_type")? == "ManagedPrivateKey" {
            return Err(Problem::new(
                "it is a managed key; add it again with keys/generate/kms",
            ));
        }
        key.ignore(&["id", "public_key"]);
        key.finish()?;
        job.run(async |cx| all.add_key(cx, id, &name, text.reveal()))
    })?;
    job.each("config/issuer/", |id, json| {
        let mut new = issuer(job, id, Object::parse(json)?)?;
        new.crl_number = numbers.get(id).copied().unwrap_or(0);
        job.run(async |cx| all.add_issuer(cx, new))
    })?;
    job.record("config/keys", |json| {
        all.set_default_key(&Object::parse(json)?.take::<String>("default")?);
        Ok(())
    })?;
    job.record("config/issuers", |json| {
        let mut config = Object::parse(json)?;
        let id: String = config.take("default")?;
        all.set_default_issuer(&id, config.take("default_follows_latest_issuer")?);
        Ok(())
    })?;
    if job.source.has(MIGRATION_LOG) {
        // The bundle has become a key and issuers, which may have been deleted since.
        job.source.unneeded(&[BUNDLE, MIGRATION_LOG]);
    } else {
        legacy_bundle(job, &mut all)?;
    }
    Ok(all)
}

/// The next CRL number of each issuer. Its complete and delta CRLs share one sequence.
fn crl_numbers(job: &Job<'_, '_>) -> Result<BTreeMap<String, u64>, Error> {
    let mut highest = BTreeMap::<String, u64>::new();
    for path in ["crls/config", "unified-crls/config"] {
        job.record(path, |json| {
            let mut config = Object::parse(json)?;
            let crls: BTreeMap<String, String> = config.take("issuer_id_crl_map")?;
            let numbers: BTreeMap<String, u64> = config.take("crl_number_map")?;
            for (issuer, crl) in crls {
                let known = highest.entry(issuer).or_default();
                *known = numbers.get(&crl).copied().unwrap_or(0).max(*known);
            }
            Ok(())
        })?;
    }
    Ok(highest)
}

fn issuer(job: &Job<'_, '_>, id: &str, mut stored: Object) -> Result<NewIssuer, Problem> {
    let subject = format!("config/issuer/{id}");
    let mut bits: u64 = stored.take("usage")?;
    // The first version had no bit for OCSP.
    if stored.take::<u64>("version")? == 0 && bits & CRL_SIGNING != 0 {
        bits |= OCSP_SIGNING;
    }
    let usage = USAGES.iter().filter(|(bit, _)| bits & bit != 0);
    let behavior = NOT_AFTER_BEHAVIORS
        .get(stored.take::<usize>("not_after_behavior")?)
        .copied()
        .ok_or_else(|| Problem::new("its leaf_not_after_behavior is not supported"))?;
    let algorithm = signature_algorithm(stored.take("revocation_signature_algorithm")?);
    if algorithm.is_none() {
        let reason =
            "its revocation_signature_algorithm is not supported; the default for its key is used";
        job.changed(&subject, reason);
    }
    for switch in CHECK_SWITCHES {
        if stored.take::<bool>(switch)? {
            job.changed(&subject, format!("{switch} is not supported"));
        }
    }
    let revoked_ms = revocation_ms(&mut stored)?;
    let is_revoked: bool = stored.take("revoked")?;
    let new = NewIssuer {
        id: id.to_owned(),
        name: stored.take("name")?,
        certificate: stored.take("certificate")?,
        usage: usage.map(|(_, name)| *name).collect(),
        leaf_not_after_behavior: behavior,
        revocation_signature_algorithm: algorithm.unwrap_or_default(),
        ca_chain: stored.take("ca_chain")?,
        manual_chain: stored.take("manual_chain")?,
        revoked_ms: if is_revoked { revoked_ms } else { 0 },
        urls: settings::urls(stored.object("aia_uris")?)?,
        crl_number: 0,
    };
    // These follow from the certificates and keys.
    stored.ignore(&["id", "key_id", "last_modified", "serial_number"]);
    stored.finish()?;
    Ok(new)
}

/// The name of Go's `x509.SignatureAlgorithm`; empty for the default.
fn signature_algorithm(number: u64) -> Option<&'static str> {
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
        _ => return None,
    })
}

/// The one CA of a mount that the source has not migrated. It may lack its certificate, if a CSR is pending.
fn legacy_bundle(job: &Job<'_, '_>, all: &mut Authorities) -> Result<(), Error> {
    let bundle = job.record(BUNDLE, |json| {
        let mut bundle = Object::parse(json)?;
        let own: String = bundle.take("certificate")?;
        let mut chain: Vec<String> = bundle.take("ca_chain")?;
        chain.insert(0, own);
        chain.push(bundle.take("issuing_ca")?);
        Ok((bundle.take::<Secret>("private_key")?, chain))
    })?;
    let Some((key, chain)) = bundle else {
        return Ok(());
    };
    job.attempt(BUNDLE, || {
        job.run(async |cx| {
            let id = made::uuid()?;
            all.add_key(cx, &id, "", key.reveal())?;
            all.set_default_key(&id);
            Ok(())
        })
    })?;
    for (at, certificate) in chain.iter().enumerate() {
        let is_repeated = chain
            .iter()
            .take(at)
            .any(|it| it.trim() == certificate.trim());
        if certificate.is_empty() || is_repeated {
            continue;
        }
        job.attempt(BUNDLE, || {
            job.run(async |cx| {
                let id = made::uuid()?;
                let new = NewIssuer {
                    id: id.clone(),
                    certificate: certificate.clone(),
                    usage: USAGES.map(|(_, name)| name).to_vec(),
                    leaf_not_after_behavior: "err",
                    ..NewIssuer::default()
                };
                all.add_issuer(cx, new)?;
                if at == 0 {
                    all.set_default_issuer(&id, false);
                }
                Ok(())
            })
        })?;
    }
    Ok(())
}
