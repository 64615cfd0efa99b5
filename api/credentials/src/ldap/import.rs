//! Lets `strongroom operator import` store passwords and times, without calling the directory.

use strongroom_kit::{Cx, Failure, Params, RequestFields, Secret, fields::RawField};

pub use super::{
    library::{
        ImportedCheckOut, ImportedLibraryAccount, ImportedLibrarySet, import_set as library_set,
    },
    static_roles::{ImportedStaticRole, import_static_role as static_role},
};

/// Stores the fields of `config`. `rotated_ms` is 0 if `bindpass` was never rotated.
pub async fn config(
    cx: Cx<'_>,
    fields: &RequestFields,
    previous_password: Option<Secret>,
    rotated_ms: u64,
) -> Result<(), Failure> {
    let raw_fields = fields
        .iter()
        .map(|(name, value)| RawField::from_json(name, value));
    let change = Params::take(&raw_fields.collect::<Vec<_>>(), &mut Vec::new())?;
    super::config::import(cx, change, previous_password, rotated_ms, None).await
}
