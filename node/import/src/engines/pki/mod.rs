//! The PKI engine.
//!
//! Invariant: if a revocation is not converted, the mount publishes no CRL and no OCSP response.

mod acme;
mod authorities;
mod roles;
mod settings;
#[cfg(test)]
mod tests;

use base64::{Engine as _, prelude::BASE64_STANDARD};
use strongroom_kit::{Secret, Text};
use strongroom_pki::import::Authorities;

use crate::{Effect, Error, error::Problem, job::Job, source::object::Object};

pub(super) fn convert(job: &Job<'_, '_>) -> Result<(), Error> {
    // Before the issuers, whose CRLs each change of a setting would renew.
    settings::convert(job)?;
    job.each("role/", |name, json| roles::convert(job, name, json))?;
    let reason = "CEL roles are not supported; replace it with a role";
    job.leave_out("cel/", Effect::NotImported, reason);
    certificates(job, authorities::convert(job)?)?;
    acme::convert(job)?;
    job.source.unneeded(&[
        // Signed CRLs, and the changes since them: CRLs are built from the revocations.
        "crl",
        "crls/",
        "delta-wal/",
        "unified-crls/",
        "unified-delta-wal/",
        // Copies of the default issuer from before a mount could have several.
        "ca",
        "config/ca_bundle.bak",
        // Automatic tidy starts a new interval.
        "config/auto-tidy-last-run",
    ]);
    Ok(())
}

fn certificates(job: &Job<'_, '_>, mut all: Authorities) -> Result<(), Error> {
    let has_all_revocations = job.each("revoked/", |_, json| {
        let mut entry = Object::parse(json)?;
        let der = bytes(&mut entry, "certificate_bytes")?;
        let issuer_id: String = entry.take("issuer_id")?;
        let at_ms = revocation_ms(&mut entry)?;
        job.run_once(async |cx| all.add_revocation(cx, &der, &issuer_id, at_ms))
    })?;
    if !has_all_revocations {
        let reason = "a revocation is not imported, so no issuer signs CRLs or OCSP responses; revoke that certificate again, then add \
                      crl-signing and ocsp-signing to the usage of each issuer";
        job.note(Effect::Disabled, "crl", reason);
    }
    if all.orphans() > 0 {
        let reason = format!(
            "the issuers of {} revoked certificates are not in the mount; they are on the default issuer's CRL, and stay there if their \
             issuer is imported later",
            all.orphans()
        );
        job.note(Effect::Changed, "revoked/", reason);
    }
    job.each("certs/", |_, der| {
        job.run_once(async |cx| all.add_certificate(cx, der))
    })?;
    job.attempt("config/issuers", move || {
        job.run(async move |cx| all.finish(cx, has_all_revocations).await)
    })?;
    Ok(())
}

/// Takes the revocation time of a certificate or an issuer. It is never 0.
fn revocation_ms(entry: &mut Object) -> Result<u64, Problem> {
    let seconds: u64 = entry.take("revocation_time")?;
    Ok(match entry.ms("revocation_time_utc")? {
        0 => seconds.saturating_mul(1000).max(1),
        ms => ms,
    })
}

/// Takes a field of bytes, which Go encodes in base64.
fn bytes(object: &mut Object, name: &str) -> Result<Text, Problem> {
    let decoded = BASE64_STANDARD.decode(object.take::<Secret>(name)?.reveal());
    let decoded = decoded.map_err(|_| Problem::Record(format!("{name} is not in base64")))?;
    Ok(decoded.into())
}
