//! Ready-made handlers for records that are only stored: settings, roles, connections.

use schemars::JsonSchema;
use serde::Deserialize;

use super::{Answer, Change, Cx, Data, Failure, Kept, Keys};

/// The `{name}` parameter of a path.
#[derive(Debug, Deserialize, JsonSchema)]
pub struct Name {
    /// Name of the role, key or other object that the path refers to.
    #[serde(default)]
    pub name: String,
}

/// Lists.
pub async fn names<T: Kept>(cx: Cx<'_, impl Sync>, (): ()) -> Result<Data<Keys>, Failure> {
    Keys::of(cx.store.names_page::<T>("", &cx.page()?).await?)
}

/// For [`Endpoint::creates_unless`](super::Endpoint::creates_unless).
pub async fn exists<T: Kept>(cx: Cx<'_, impl Sync>, Name { name }: Name) -> Result<bool, Failure> {
    cx.store.contains::<T>(&name).await
}

/// Shows one.
pub async fn show<T: Kept + JsonSchema>(
    cx: Cx<'_, impl Sync>,
    Name { name }: Name,
) -> Result<Data<T>, Failure> {
    cx.store.need(&name).await.map(Data)
}

/// For settings that are there from the start.
pub async fn show_or_default<T: Kept + Default + JsonSchema>(
    cx: Cx<'_, impl Sync>,
    (): (),
) -> Result<Data<T>, Failure> {
    Ok(Data(cx.store.get("").await?.unwrap_or_default()))
}

/// Makes or changes one.
pub async fn change<T: Kept + Default>(
    cx: Cx<'_, impl Sync>,
    change: Change<T>,
) -> Result<(), Failure> {
    let old = cx.store.get::<T>(&change.name).await?;
    cx.store.put(&change.name, &change.onto(old)?)
}

/// Removes one.
pub async fn remove<T: Kept>(cx: Cx<'_, impl Sync>, Name { name }: Name) -> Result<(), Failure> {
    cx.store.remove::<T>(&name);
    Ok(())
}

/// An answer without data that says something.
pub fn warning(text: impl Into<String>) -> Result<Answer, Failure> {
    Ok(Answer::default().warn(text))
}
