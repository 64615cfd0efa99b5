//! Generic handlers that find, read and delete stored records with case-insensitive names.

use schemars::JsonSchema;
use strongroom_kit::{
    Cx, Data, Failure, NamePath, StoredRecord, case::Case as _, table::is_generic_name,
};

/// Finds the record with this name, ignoring case. `name` may be untrusted: an invalid one finds
/// nothing.
pub(crate) async fn find<T: StoredRecord>(cx: Cx<'_>, name: &str) -> Result<Option<T>, Failure> {
    if !is_generic_name(name) {
        return Ok(None);
    }
    cx.store.get(&name.fold_case()).await
}

pub(crate) async fn exists<T: StoredRecord>(
    cx: Cx<'_>,
    NamePath { name }: NamePath,
) -> Result<bool, Failure> {
    Ok(find::<T>(cx, &name).await?.is_some())
}

pub(crate) async fn read<T: StoredRecord + JsonSchema>(
    cx: Cx<'_>,
    NamePath { name }: NamePath,
) -> Result<Data<T>, Failure> {
    find(cx, &name).await?.map(Data).ok_or(Failure::NotFound)
}

pub(crate) async fn delete<T: StoredRecord>(
    cx: Cx<'_>,
    NamePath { name }: NamePath,
) -> Result<(), Failure> {
    cx.store.remove::<T>(&name.fold_case());
    Ok(())
}
