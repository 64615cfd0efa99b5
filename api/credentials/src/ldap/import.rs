//! Lets `strongroom operator import` store passwords and times, without calling the directory.

use serde_json::{Map, Value};
use strongroom_external::import::parse_fields;
use strongroom_kit::{Cx, Failure, RequestFields, Secret, fields::from_object};

use super::{dynamic_roles::cleanup_changes, lease::LdapLease};
pub use super::{
    library::{
        ImportedCheckOut, ImportedLibraryAccount, ImportedLibrarySet, import_set as library_set,
    },
    static_roles::{ImportedStaticRole, import_static_role as static_role},
};

/// Stores the fields of `config`. `rotated_ms` is 0 if `bindpass` was never rotated.
pub fn config(
    cx: Cx<'_>,
    fields: &RequestFields,
    previous_password: Option<Secret>,
    rotated_ms: u64,
) -> Result<(), Failure> {
    super::config::import(cx, parse_fields(fields)?, previous_password, rotated_ms)
}

/// Fails if a lease with this internal data could never be revoked.
pub fn check_lease(data: &Map<String, Value>) -> Result<(), Failure> {
    let lease: LdapLease = from_object(data.clone())?;
    lease
        .user
        .map_or(Ok(()), |user| cleanup_changes(&user, 0).map(drop))
}
