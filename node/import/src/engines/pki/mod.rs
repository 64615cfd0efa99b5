//! Converts the PKI engine.
//!
//! Invariant: if a revocation is not converted, the issuers lose the usages `crl-signing` and
//! `ocsp-signing`, so that no CRL or OCSP response shows that certificate as valid.
//!
//! An *orphan* is a revoked certificate whose issuer is not in the mount.

mod acme;
mod issuers;
mod last_crls;
mod roles;
mod settings;
#[cfg(test)]
mod tests;

use base64::{Engine as _, prelude::BASE64_STANDARD};
use strongroom_kit::{Feature, Secret, ZeroizingVec};
use strongroom_pki::import::{PkiMountImport, PkiMountOrigin};

use crate::{
    FindingEffect, ImportError, SourceProduct, error::ConversionError, job::MountJob,
    source::json_record::JsonRecord,
};

pub(super) fn convert(job: &MountJob<'_, '_>) -> Result<(), ImportError> {
    keep_issuing_rules(job)?;
    // Settings are converted before the issuers, because each change of a setting would rebuild the
    // issuers' CRLs.
    settings::convert(job)?;
    job.convert_each("role/", |name, json| roles::convert(job, name, json))?;
    let reason = "CEL roles are not supported; replace it with a role";
    job.report_unhandled_records("cel/", FindingEffect::NotImported, reason);
    convert_certificates(job, issuers::convert(job)?)?;
    acme::convert(job)?;
    job.source.mark_unneeded(&[
        // Signed CRLs and the logs of later changes. CRLs are rebuilt from the revocations.
        "crl",
        "crls/",
        "delta-wal/",
        "unified-crls/",
        "unified-delta-wal/",
        // Copies of the default issuer from before a mount could have several issuers.
        "ca",
        "config/ca_bundle.bak",
        // Automatic tidy starts a new interval.
        "config/auto-tidy-last-run",
    ]);
    Ok(())
}

fn keep_issuing_rules(job: &MountJob<'_, '_>) -> Result<(), ImportError> {
    let loss = "the mount loses its source's issuing rules: requests can backdate certificates \
                with not_before, allowed_domains ignores letter case, and not_before_duration=0, \
                key_type=any and sign-verbatim work as in a new mount";
    if !job.check_feature(Feature::SourceRules, "issuing rules", loss) {
        return Ok(());
    }
    let origin = match job.source.product() {
        SourceProduct::Vault => PkiMountOrigin::Vault,
        SourceProduct::OpenBao => PkiMountOrigin::OpenBao,
    };
    job.convert_atomically("config", || {
        job.run_in_engine(async |cx| {
            origin.save(cx);
            Ok(())
        })
    })?;
    Ok(())
}

fn convert_certificates(
    job: &MountJob<'_, '_>,
    mut mount_import: PkiMountImport,
) -> Result<(), ImportError> {
    let all_revocations_imported = job.convert_each("revoked/", |_, json| {
        let mut entry = JsonRecord::parse(json)?;
        let der = take_base64_bytes(&mut entry, "certificate_bytes")?;
        let issuer_id: String = entry.take("issuer_id")?;
        let revoked_ms = take_revocation_ms(&mut entry)?;
        job.run_in_engine_without_readback(async |cx| {
            mount_import.add_revocation(cx, &der, &issuer_id, revoked_ms)
        })
    })?;
    if !all_revocations_imported {
        let reason = "a revocation is not imported, so no issuer signs CRLs or OCSP responses; \
                      revoke that certificate again, then add crl-signing and ocsp-signing to the \
                      usage of each issuer";
        job.add_finding(FindingEffect::Disabled, "crl", reason);
    }

    if mount_import.orphans() > 0 {
        let reason = format!(
            "the issuers of {} revoked certificates are not in the mount; they are on the default \
             issuer's CRL, until you import their issuer and revoke them again",
            mount_import.orphans()
        );
        job.add_finding(FindingEffect::Changed, "revoked/", reason);
    }

    job.convert_each("certs/", |_, der| {
        job.run_in_engine_without_readback(async |cx| mount_import.add_certificate(cx, der))
    })?;
    job.convert_atomically("config/issuers", move || {
        job.run_in_engine(async move |cx| mount_import.finish(cx, all_revocations_imported).await)
    })?;
    if all_revocations_imported {
        last_crls::convert(job)?;
    }
    Ok(())
}

/// Takes the revocation time of a certificate or an issuer, in milliseconds since the Unix epoch.
/// The result is never 0.
fn take_revocation_ms(entry: &mut JsonRecord) -> Result<u64, ConversionError> {
    let seconds: u64 = entry.take("revocation_time")?;
    Ok(match entry.take_unix_ms("revocation_time_utc")? {
        0 => seconds.saturating_mul(1000).max(1),
        ms => ms,
    })
}

/// Takes a field of bytes, which Go encodes in base64.
fn take_base64_bytes(object: &mut JsonRecord, name: &str) -> Result<ZeroizingVec, ConversionError> {
    let decoded = BASE64_STANDARD.decode(object.take::<Secret>(name)?.reveal());
    let decoded =
        decoded.map_err(|_| ConversionError::Skipped(format!("{name} is not in base64")))?;
    Ok(decoded.into())
}
