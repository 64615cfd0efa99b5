//! Auth methods.
//!
//! Invariant: if a record that restricts the logins of a whole mount is not imported, neither are the records that admit them.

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

use strongroom_kit::Answer;

use crate::{Effect, Error, error::Problem, job::Job};

pub(crate) fn convert(job: &Job<'_, '_>) -> Result<(), Error> {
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
            job.leave_out("", Effect::NotImported, "this auth method is not supported");
            Ok(())
        }
    }
}

/// Converts the record at `path`. Returns whether that succeeded or there is none.
fn optional(
    job: &Job<'_, '_>,
    path: &str,
    work: impl FnOnce(&[u8]) -> Result<(), Problem>,
) -> Result<bool, Error> {
    Ok(job.record(path, work)?.is_some() || !job.source.has(path))
}

/// As [`Job::each`], for objects that both servers look up in lower case.
fn each_named(
    job: &Job<'_, '_>,
    prefix: &str,
    mut work: impl FnMut(&str, &[u8]) -> Result<(), Problem>,
) -> Result<bool, Error> {
    job.each(prefix, |name, value| {
        check_name(name)?;
        work(name, value)
    })
}

/// A name in upper case would replace another object, and one with a slash would reach another endpoint.
fn check_name(name: &str) -> Result<(), Problem> {
    if name.contains('/') || name.contains(char::is_uppercase) {
        return Err(Problem::new("its name is not valid in Strongroom"));
    }
    Ok(())
}

/// Leaves out the records below `prefix`, because a restriction on them is missing.
fn disable(job: &Job<'_, '_>, prefix: &str) {
    let reason = "it is left out, because a record of this mount that restricts logins was not imported; correct that record in the source and repeat the import";
    job.leave_out(prefix, Effect::Disabled, reason);
}

/// Reports the warnings about a role that say that logins fail.
fn report_warnings(job: &Job<'_, '_>, subject: &str, response: &Answer) {
    for warning in &response.warnings {
        if warning.contains("rejects every login") {
            job.note(Effect::Disabled, subject, warning.as_str());
        } else if warning.contains("logins fail") {
            job.changed(subject, warning.as_str());
        }
    }
}
