//! `lookup/…`: who has this id, this name or this alias?

use schemars::JsonSchema;
use serde::Deserialize;
use strongroom_kit::{Cx, Data, Failure, Transaction};

use super::{
    entities::EntityView,
    groups::GroupView,
    records::{Record, by_alias, by_alias_id, by_id, by_name},
};

/// Exactly one of `id`, `name`, `alias_id`, or `alias_name` with `alias_mount_accessor`.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct Query {
    /// ID of the entity or group to look up.
    id: Option<String>,
    /// Name of the entity or group to look up.
    name: Option<String>,
    /// ID of an alias of the entity or group.
    alias_id: Option<String>,
    /// Name of an alias of the entity or group. Requires `alias_mount_accessor`.
    alias_name: Option<String>,
    /// Accessor of the auth mount of the alias. Requires `alias_name`.
    alias_mount_accessor: Option<String>,
}

async fn find<R: Record>(store: &Transaction<'_>, query: Query) -> Result<Option<R>, Failure> {
    let Query {
        id,
        name,
        alias_id,
        alias_name,
        alias_mount_accessor,
    } = query;
    match (id, name, alias_id, alias_name, alias_mount_accessor) {
        (None, None, None, None, None) => Err(Failure::bad("query parameter not supplied")),
        (Some(id), None, None, None, None) => by_id(store, &id).await,
        (None, Some(name), None, None, None) => by_name(store, &name).await,
        (None, None, Some(id), None, None) => by_alias_id(store, &id).await,
        (None, None, None, Some(name), Some(mount)) => by_alias(store, &mount, &name).await,
        (None, None, None, Some(_), None) | (None, None, None, None, Some(_)) => Err(Failure::bad(
            "both 'alias_name' and 'alias_mount_accessor' needs to be set",
        )),
        _ => Err(Failure::bad(
            "the query parameters conflict; select by only one criterion",
        )),
    }
}

/// Finds an entity; 204 if there is none.
pub(crate) async fn entity(cx: Cx<'_>, query: Query) -> Result<Option<Data<EntityView>>, Failure> {
    match find(cx.store, query).await? {
        Some(entity) => EntityView::of(cx, entity)
            .await
            .map(|view| Some(Data(view))),
        None => Ok(None),
    }
}

/// Finds a group; 204 if there is none.
pub(crate) async fn group(cx: Cx<'_>, query: Query) -> Result<Option<Data<GroupView>>, Failure> {
    match find(cx.store, query).await? {
        Some(group) => GroupView::of(cx, group).await.map(|view| Some(Data(view))),
        None => Ok(None),
    }
}
