//! Generic handlers for records that are only stored and returned, such as settings, roles and
//! connections.

use schemars::JsonSchema;
use serde::Deserialize;

use super::{Cx, Data, Failure, KeyList, PartialUpdate, Response, StoredRecord};

/// The `{name}` parameter of a path.
#[derive(Debug, Deserialize, JsonSchema)]
pub struct NamePath {
    /// Name of the role, key or other object that the path refers to.
    #[serde(default)]
    pub name: String,
}

/// Lists the names of all `T` records. Returns 404 if there are none.
pub async fn list_records<T: StoredRecord>(
    cx: Cx<'_, impl Sync>,
    (): (),
) -> Result<Data<KeyList>, Failure> {
    KeyList::or_not_found(cx.store.names_page::<T>("", &cx.page()?).await?)
}

/// Whether the named record exists. Pass it to
/// [`Endpoint::existence_check`](super::Endpoint::existence_check).
pub async fn exists<T: StoredRecord>(
    cx: Cx<'_, impl Sync>,
    NamePath { name }: NamePath,
) -> Result<bool, Failure> {
    cx.store.contains::<T>(&name).await
}

/// Returns the named record, or 404.
pub async fn read_record<T: StoredRecord + JsonSchema>(
    cx: Cx<'_, impl Sync>,
    NamePath { name }: NamePath,
) -> Result<Data<T>, Failure> {
    cx.store.get_or_not_found(&name).await.map(Data)
}

/// Returns the singleton record, or its default if it has never been written.
pub async fn read_record_or_default<T: StoredRecord + Default + JsonSchema>(
    cx: Cx<'_, impl Sync>,
    (): (),
) -> Result<Data<T>, Failure> {
    Ok(Data(cx.store.get("").await?.unwrap_or_default()))
}

/// Creates or updates the named record.
pub async fn write_record<T: StoredRecord + Default>(
    cx: Cx<'_, impl Sync>,
    update: PartialUpdate<T>,
) -> Result<(), Failure> {
    let old = cx.store.get::<T>(&update.name).await?;
    cx.store.put(&update.name, &update.apply_to(old)?)
}

/// Deletes the named record, if it exists.
pub async fn delete_record<T: StoredRecord>(
    cx: Cx<'_, impl Sync>,
    NamePath { name }: NamePath,
) -> Result<(), Failure> {
    cx.store.remove::<T>(&name);
    Ok(())
}

/// Creates a response that has a warning and no data.
pub fn warning(text: impl Into<String>) -> Result<Response, Failure> {
    Ok(Response::default().with_warning(text))
}
