//! Dispatches an auth method's mount to the converter for its type.
//!
//! Invariant: if a record that restricts the logins of a whole mount is not imported, neither are
//! the records that allow logins.

mod approle;
mod aws;
mod azure;
mod cert;
mod gcp;
mod github;
mod jwt;
mod kubernetes;
mod ldap;
mod settings;
#[cfg(test)]
mod tests;
mod userpass;

use strongroom_kit::Response;
use strongroom_responses::phrases::{REJECTS_EVERY_LOGIN, SOME_LOGINS_FAIL};

use crate::{FindingEffect, ImportError, error::ConversionError, job::MountJob};

pub(crate) fn convert(job: &MountJob<'_, '_>) -> Result<(), ImportError> {
    match job.mount.target.kind.as_str() {
        "approle" => approle::convert(job),
        "aws" => aws::convert(job),
        "azure" => azure::convert(job),
        "cert" => cert::convert(job),
        "gcp" => gcp::convert(job),
        "github" => github::convert(job),
        "jwt" | "oidc" => jwt::convert(job),
        "kubernetes" => kubernetes::convert(job),
        "ldap" => ldap::convert(job),
        "userpass" => userpass::convert(job),
        _ => {
            job.report_unhandled_records(
                "",
                FindingEffect::NotImported,
                "this auth method is not supported",
            );
            Ok(())
        }
    }
}

/// Converts the record at `path`. Returns true if that succeeds or there is no such record.
fn convert_if_present(
    job: &MountJob<'_, '_>,
    path: &str,
    work: impl FnOnce(&[u8]) -> Result<(), ConversionError>,
) -> Result<bool, ImportError> {
    Ok(job.convert_record(path, work)?.is_some() || !job.source.contains(path))
}

/// Like [`MountJob::convert_each`], for objects that both the source and Strongroom look up by
/// their lowercase name.
fn convert_each_lowercase_name(
    job: &MountJob<'_, '_>,
    prefix: &str,
    mut work: impl FnMut(&str, &[u8]) -> Result<(), ConversionError>,
) -> Result<bool, ImportError> {
    job.convert_each(prefix, |name, value| {
        check_name(name)?;
        work(name, value)
    })
}

/// Rejects a name with uppercase letters, which could replace the object with that name in
/// lowercase, and one with a slash, which would reach another endpoint.
fn check_name(name: &str) -> Result<(), ConversionError> {
    if name.contains('/') || name.contains(char::is_uppercase) {
        return Err(ConversionError::skipped(
            "its name is not valid in Strongroom",
        ));
    }
    Ok(())
}

/// Leaves out the records below `prefix`, because a record that restricts them was not imported.
fn skip_records_to_block_logins(job: &MountJob<'_, '_>, prefix: &str) {
    let reason = "it is left out, because a record of this mount that restricts logins was not \
                  imported; correct that record in the source and repeat the import";
    job.report_unhandled_records(prefix, FindingEffect::Disabled, reason);
}

/// Adds a finding for each warning in `response` that says that logins with the role fail.
fn report_login_warnings(job: &MountJob<'_, '_>, subject: &str, response: &Response) {
    for warning in &response.warnings {
        if warning.contains(REJECTS_EVERY_LOGIN) {
            job.add_finding(FindingEffect::Disabled, subject, warning.as_str());
        } else if warning.contains(SOME_LOGINS_FAIL) {
            job.report_difference(subject, warning.as_str());
        }
    }
}
