//! Lets `strongroom operator import` store what no endpoint can: IDs, hashes, times, and settings
//! whose endpoint calls another system.
//!
//! Invariant: nothing here calls another system. A `fields` parameter holds the request fields of
//! the corresponding write endpoint, and is validated as there, except for the checks that need
//! such a call, or the host's files or credentials.

pub(crate) use strongroom_external::import::parse_fields;
use strongroom_kit::{
    Failure, Params, PartialUpdate, RequestFields, case::Case as _, table::is_generic_name,
};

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
    ldap::{import_group as ldap_group, import_user as ldap_user, use_dn_names as ldap_dn_names},
    userpass::import_user as userpass_user,
};

/// Parses `fields` as a write request for the object `name`.
pub(crate) fn parse_change<T>(
    name: &str,
    fields: &RequestFields,
) -> Result<PartialUpdate<T>, Failure>
where
    PartialUpdate<T>: Params,
{
    let mut change: PartialUpdate<T> = parse_fields(fields)?;
    change.name = normalize_name(name)?;
    Ok(change)
}

/// Returns `name` in lowercase, or fails if it is not valid in a path.
pub(crate) fn normalize_name(name: &str) -> Result<String, Failure> {
    require(is_generic_name(name), "its name is not valid in Strongroom")?;
    Ok(name.fold_case())
}
