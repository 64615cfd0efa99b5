//! `entity/…`: creates, reads, lists and deletes entities.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{
    Cx, Data, Failure, Feature, NamePath, Response, fields::StringMap, time::rfc3339,
};
use strongroom_responses::access::{EntityKeyInfo, EntityResponse, IdentityListResponse};

use super::{
    check, deletion,
    records::{
        Entity, direct_and_inherited_groups, find_by_external_id, find_by_id, find_by_name,
        load_existing, save_records,
    },
    responses::{
        MAX_KEY_INFO_ENTRIES, alias_summary, describe_alias, list_or_not_found, non_empty,
    },
};

/// Selects an entity, group or alias by ID.
#[derive(Deserialize, JsonSchema)]
pub(crate) struct IdentityIdPath {
    /// ID of the entity, group or alias.
    pub(crate) id: String,
}

/// Settings of an entity. Omitted fields keep their values.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct WriteEntityRequest {
    /// ID of the entity to update. If omitted, `external_id` or else `name` selects the entity,
    /// which is created if it does not exist.
    id: String,
    /// Name of the entity. With `id`, renames the entity. Generated if omitted for a new entity.
    name: String,
    /// User-defined string pairs, available to policy templates: at most 64.
    metadata: Option<StringMap>,
    /// Policies that apply to the entity's tokens, in addition to their own.
    policies: Option<Vec<String>>,
    /// Disables the entity. Its tokens are rejected, but not revoked, until it is enabled again.
    disabled: Option<bool>,
    /// Unique ID of the entity in another system, up to 512 bytes. Unless the path or `id` selects
    /// the entity, a later write with the same value updates it. Not returned by reads.
    external_id: String,
}

/// The created entity.
#[derive(Serialize, JsonSchema)]
pub(crate) struct CreateEntityResponse {
    /// ID of the entity.
    id: String,
    /// Name of the entity.
    name: String,
    /// Always `null`: a new entity has no aliases.
    aliases: Option<Vec<String>>,
}

const MAX_EXTERNAL_ID_BYTES: usize = 512;

/// Creates or updates an entity.
pub(crate) async fn write_entity(
    cx: Cx<'_>,
    mut params: WriteEntityRequest,
) -> Result<Response, Failure> {
    let store = cx.store;
    let mut warnings = Vec::new();
    let required_level = Feature::VaultSettings.level();
    if !params.external_id.is_empty() && store.feature_level() < required_level {
        params.external_id.clear();
        warnings.push(format!(
            "external_id is ignored: it needs feature level {required_level}"
        ));
    }
    if params.external_id.len() > MAX_EXTERNAL_ID_BYTES {
        return Err(Failure::BadRequest(format!(
            "external_id is longer than {MAX_EXTERNAL_ID_BYTES} bytes"
        )));
    }

    let is_by_name = cx.request.path.starts_with("entity/name/");
    if is_by_name {
        // A policy for `entity/name/NAME` must not allow changing another entity through `id`.
        params.id.clear();
    }
    let selected_by_id = match params.id.as_str() {
        "" => None,
        id => {
            let existing = find_by_id::<Entity>(store, id).await?;
            Some(existing.ok_or_else(|| Failure::bad_request("entity not found from id"))?)
        }
    };
    let with_external_id = match params.external_id.as_str() {
        "" => None,
        external_id => find_by_external_id(store, external_id).await?,
    };
    let external_id_owner = with_external_id.as_ref().map(|entity| entity.id.clone());
    // For the same reason, `external_id` selects no entity on that path.
    let selected_by_id = if is_by_name {
        selected_by_id
    } else {
        selected_by_id.or(with_external_id)
    };
    let with_name = match params.name.as_str() {
        "" => None,
        name => find_by_name::<Entity>(store, name).await?,
    };
    let old = match (selected_by_id, with_name) {
        (Some(selected), Some(named)) if selected.id != named.id => {
            return Err(Failure::bad_request("entity name is already in use"));
        }
        (selected, named) => selected.or(named),
    };

    let now_ms = cx.request.now_ms;
    let mut new = match &old {
        Some(old) => old.clone(),
        None => Entity::new(store, &params.name, now_ms).await?,
    };
    if external_id_owner.is_some_and(|external_id_owner| external_id_owner != new.id) {
        return Err(Failure::bad_request("external_id is already in use"));
    }
    if !params.external_id.is_empty() {
        new.external_id = params.external_id;
    }
    if !params.name.is_empty() {
        new.name = params.name;
    }
    if let Some(policies) = params.policies {
        new.policies = check::policies(policies, store.feature_level())?;
    }
    if let Some(metadata) = params.metadata {
        check::metadata("entity", &metadata)?;
        new.metadata = metadata;
    }
    new.disabled = params.disabled.unwrap_or(new.disabled);
    new.updated_ms = now_ms;
    save_records(store, old.as_slice(), std::slice::from_ref(&new))?;

    let response = match old {
        Some(_) => Response::default(),
        None => Response::from_data(&CreateEntityResponse {
            id: new.id,
            name: new.name,
            aliases: None,
        })?,
    };
    Ok(Response {
        warnings,
        ..response
    })
}

/// Loads the groups of an entity, and builds its response.
pub(crate) async fn describe_entity(cx: Cx<'_>, entity: Entity) -> Result<EntityResponse, Failure> {
    let (direct, inherited) = direct_and_inherited_groups(cx.store, &entity).await?;
    let direct: Vec<_> = direct.iter().map(|group| group.id.clone()).collect();
    let inherited: Vec<_> = inherited.iter().map(|group| group.id.clone()).collect();
    let aliases = entity.aliases.iter();
    Ok(EntityResponse {
        aliases: aliases
            .map(|alias| describe_alias(cx, &entity.id, alias))
            .collect(),
        group_ids: [&*direct, &*inherited].concat(),
        direct_group_ids: direct,
        inherited_group_ids: inherited,
        merged_entity_ids: non_empty(&entity.merged_entity_ids),
        metadata: non_empty(&entity.metadata),
        creation_time: rfc3339(entity.created),
        last_update_time: rfc3339(entity.updated_ms),
        namespace_id: cx.request.mounts.namespace_id().to_owned(),
        id: entity.id,
        name: entity.name,
        policies: entity.policies,
        disabled: entity.disabled,
    })
}

pub(crate) async fn read_entity(
    cx: Cx<'_>,
    IdentityIdPath { id }: IdentityIdPath,
) -> Result<Data<EntityResponse>, Failure> {
    let entity = find_by_id(cx.store, &id).await?.ok_or(Failure::NotFound)?;
    describe_entity(cx, entity).await.map(Data)
}

pub(crate) async fn read_entity_by_name(
    cx: Cx<'_>,
    NamePath { name }: NamePath,
) -> Result<Data<EntityResponse>, Failure> {
    if name.is_empty() {
        return Err(Failure::UnsupportedOperation);
    }
    let entity = find_by_name(cx.store, &name)
        .await?
        .ok_or(Failure::NotFound)?;
    describe_entity(cx, entity).await.map(Data)
}

/// Deletes an entity with its aliases and group memberships.
pub(crate) async fn delete_entity(
    cx: Cx<'_>,
    IdentityIdPath { id }: IdentityIdPath,
) -> Result<(), Failure> {
    deletion::delete_entities(cx.store, &[id]).await
}

pub(crate) async fn delete_entity_by_name(
    cx: Cx<'_>,
    NamePath { name }: NamePath,
) -> Result<(), Failure> {
    let entity = find_by_name::<Entity>(cx.store, &name).await?;
    deletion::delete_entities(cx.store, entity.map(|entity| entity.id).as_slice()).await
}

/// Entities to delete.
#[derive(Deserialize, JsonSchema)]
pub(crate) struct BatchDeleteEntitiesRequest {
    /// IDs of the entities to delete.
    #[serde(default)]
    entity_ids: Vec<String>,
}

pub(crate) async fn batch_delete_entities(
    cx: Cx<'_>,
    params: BatchDeleteEntitiesRequest,
) -> Result<(), Failure> {
    if params.entity_ids.is_empty() {
        return Err(Failure::bad_request("missing entity ids to delete"));
    }
    deletion::delete_entities(cx.store, &params.entity_ids).await
}

pub(crate) async fn list_entity_ids(
    cx: Cx<'_>,
    (): (),
) -> Result<Data<IdentityListResponse<EntityKeyInfo>>, Failure> {
    let ids = cx.store.names_page::<Entity>("", &cx.page()?).await?;
    let mut key_info = BTreeMap::new();
    if ids.len() <= MAX_KEY_INFO_ENTRIES {
        for Entity {
            id, name, aliases, ..
        } in load_existing::<Entity>(cx.store, &ids).await?
        {
            let aliases = aliases.iter().map(|alias| alias_summary(cx, alias));
            let aliases = aliases.collect();
            key_info.insert(id, EntityKeyInfo { name, aliases });
        }
    }
    list_or_not_found(ids, key_info).map(Data)
}

/// Entities are stored under their ID. This lets `entity/name` list them by name.
impl strongroom_kit::Labeled for Entity {
    fn label(self) -> String {
        self.name
    }
}

pub(crate) async fn list_entity_names(
    cx: Cx<'_>,
    NamePath { name }: NamePath,
) -> Result<Data<IdentityListResponse<EntityKeyInfo>>, Failure> {
    if !name.is_empty() {
        return Err(Failure::UnsupportedOperation);
    }
    let names = cx.store.labels_page::<Entity>(&cx.page()?).await?;
    list_or_not_found(names, BTreeMap::new()).map(Data)
}
