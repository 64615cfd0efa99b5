//! `lookup/…`: finds an entity or a group by ID, name or alias.

use schemars::JsonSchema;
use serde::Deserialize;
use strongroom_kit::{Cx, Data, Failure, Transaction};
use strongroom_responses::access::EntityResponse;

use super::{
    entities::describe_entity,
    groups::GroupResponse,
    records::{IdentityRecord, find_by_alias, find_by_alias_id, find_by_id, find_by_name},
};

/// Exactly one of `id`, `name`, `alias_id`, or `alias_name` with `alias_mount_accessor`.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct IdentityLookupRequest {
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

async fn find<R: IdentityRecord>(
    store: &Transaction<'_>,
    params: IdentityLookupRequest,
) -> Result<Option<R>, Failure> {
    let IdentityLookupRequest {
        id,
        name,
        alias_id,
        alias_name,
        alias_mount_accessor,
    } = params;
    match (id, name, alias_id, alias_name, alias_mount_accessor) {
        (None, None, None, None, None) => Err(Failure::bad_request("query parameter not supplied")),
        (Some(id), None, None, None, None) => find_by_id(store, &id).await,
        (None, Some(name), None, None, None) => find_by_name(store, &name).await,
        (None, None, Some(id), None, None) => find_by_alias_id(store, &id).await,
        (None, None, None, Some(name), Some(mount)) => find_by_alias(store, &mount, &name).await,
        (None, None, None, Some(_), None) | (None, None, None, None, Some(_)) => Err(
            Failure::bad_request("both 'alias_name' and 'alias_mount_accessor' needs to be set"),
        ),
        _ => Err(Failure::bad_request(
            "the query parameters conflict; select by only one criterion",
        )),
    }
}

/// Finds an entity; 204 if there is none.
pub(crate) async fn lookup_entity(
    cx: Cx<'_>,
    params: IdentityLookupRequest,
) -> Result<Option<Data<EntityResponse>>, Failure> {
    match find(cx.store, params).await? {
        Some(entity) => describe_entity(cx, entity)
            .await
            .map(|response| Some(Data(response))),
        None => Ok(None),
    }
}

/// Finds a group; 204 if there is none.
pub(crate) async fn lookup_group(
    cx: Cx<'_>,
    params: IdentityLookupRequest,
) -> Result<Option<Data<GroupResponse>>, Failure> {
    match find(cx.store, params).await? {
        Some(group) => GroupResponse::load(cx, group)
            .await
            .map(|response| Some(Data(response))),
        None => Ok(None),
    }
}
