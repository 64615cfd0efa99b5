//! Generic handlers, like the kit's, for objects with case-insensitive names.

use schemars::JsonSchema;
use strongroom_kit::{Cx, Data, Failure, Kept, Name, case::Case as _, table::is_name};

/// The `T` of this name, which may come from anybody.
pub(crate) async fn find<T: Kept>(cx: Cx<'_>, name: &str) -> Result<Option<T>, Failure> {
    if !is_name(name) {
        return Ok(None);
    }
    cx.store.get(&name.fold_case()).await
}

pub(crate) async fn exists<T: Kept>(cx: Cx<'_>, Name { name }: Name) -> Result<bool, Failure> {
    Ok(find::<T>(cx, &name).await?.is_some())
}

pub(crate) async fn show<T: Kept + JsonSchema>(
    cx: Cx<'_>,
    Name { name }: Name,
) -> Result<Data<T>, Failure> {
    find(cx, &name).await?.map(Data).ok_or(Failure::NotFound)
}

pub(crate) async fn remove<T: Kept>(cx: Cx<'_>, Name { name }: Name) -> Result<(), Failure> {
    cx.store.remove::<T>(&name.fold_case());
    Ok(())
}
