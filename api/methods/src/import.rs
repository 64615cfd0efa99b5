//! What `strongroom operator import` stores and no endpoint can: IDs, hashes, times, and settings whose endpoint calls another system.
//!
//! Invariant: nothing here calls another system. `fields` are those of the endpoint, and pass its other checks.

use strongroom_kit::{Ask, Change, Failure, Fields, case::Case as _, fields::Sent, table::is_name};

use crate::check::require;
pub use crate::{
    approle::import as approle,
    aws::{
        ImportedInstance, ImportedRole as AwsRole, import_denied_tag as aws_denied_tag,
        import_instance as aws_instance, import_role as aws_role,
    },
    cert::import_crl as cert_crl,
    gcp::import_role as gcp_role,
    github::import_config as github_config,
    jwt::import_config as jwt_config,
    kubernetes::import_config as kubernetes_config,
    ldap::{import_group as ldap_group, import_user as ldap_user},
    userpass::import_user as userpass_user,
};

/// `fields` as a handler takes them. An unknown one is an error.
pub(crate) fn parse<A: Ask>(fields: &Fields) -> Result<A, Failure> {
    let sent = fields.iter().map(|(name, value)| Sent::json(name, value));
    let sent: Vec<_> = sent.collect();
    let mut unknown = Vec::new();
    let parsed = A::take(&sent, &mut unknown)?;
    require(
        unknown.is_empty(),
        &format!("unsupported settings: {}", unknown.join(", ")),
    )?;
    Ok(parsed)
}

/// A write of `fields` to the object `name`.
pub(crate) fn change<T>(name: &str, fields: &Fields) -> Result<Change<T>, Failure>
where
    Change<T>: Ask,
{
    let mut change: Change<T> = parse(fields)?;
    change.name = checked_name(name)?;
    Ok(change)
}

/// `name` in lower case, if a path can contain it.
pub(crate) fn checked_name(name: &str) -> Result<String, Failure> {
    require(is_name(name), "its name is not valid in Strongroom")?;
    Ok(name.fold_case())
}
