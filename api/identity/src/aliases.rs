//! `entity-alias/…`: the names of entities in auth methods. `alias` and `persona` are older names
//! of these endpoints.

use std::{collections::BTreeMap, slice::from_ref};

use schemars::JsonSchema;
use serde::Deserialize;
use strongroom_kit::{Cx, Data, Failure, Feature, fields::StringMap};
use strongroom_responses::access::{AliasKeyInfo, AliasResponse, IdentityListResponse};

use super::{
    check,
    entities::IdentityIdPath,
    records::{
        AliasRecord, Entity, IdentityRecord, alias_id_folder, find_by_alias, find_by_alias_id,
        find_by_id, save_records,
    },
    responses::{
        MAX_KEY_INFO_ENTRIES, WriteAliasResponse, alias_key_info, describe_alias, list_or_not_found,
    },
};

/// Settings of an entity alias.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct WriteEntityAliasRequest {
    /// ID of the alias to update. If omitted, `mount_accessor` and `name` select the alias, which
    /// is created if it does not exist.
    id: String,
    /// Name by which the auth method identifies the user, such as a username or a role ID.
    name: String,
    /// Accessor of the auth mount that the alias belongs to.
    mount_accessor: String,
    /// ID of the entity that the alias belongs to. If omitted for a new alias, an entity is
    /// created.
    canonical_id: String,
    /// User-defined string pairs, available to policy templates. If omitted, they are kept when the
    /// alias is selected by `id`, and cleared when it is selected by mount and name.
    custom_metadata: Option<StringMap>,
    /// The user's ID at the identity provider. Stored and returned; logins do not use it.
    external_id: String,
    /// The identity provider that issued `external_id`.
    issuer: String,
}

/// Fails unless a mount has this accessor.
pub(crate) fn check_mount_accessor(cx: Cx<'_>, accessor: &str) -> Result<(), Failure> {
    let mount = cx.request.mounts.by_accessor(accessor);
    mount
        .map(|_| ())
        .ok_or_else(|| Failure::bad_request("invalid mount accessor"))
}

/// Creates or updates an entity alias.
pub(crate) async fn write_alias(
    cx: Cx<'_>,
    mut params: WriteEntityAliasRequest,
) -> Result<Option<Data<WriteAliasResponse>>, Failure> {
    for (field, value) in [
        ("external_id", &params.external_id),
        ("issuer", &params.issuer),
    ] {
        Feature::VaultSettings.require_for(field, !value.is_empty(), cx.store.feature_level())?;
    }
    if let Some(metadata) = &params.custom_metadata {
        check::custom_metadata(metadata)?;
    }

    if !params.id.is_empty() {
        let owner = find_by_alias_id::<Entity>(cx.store, &params.id).await?;
        let owner = owner.ok_or_else(|| Failure::bad_request("invalid alias ID provided"))?;
        return update_alias(cx, owner, params).await;
    }

    if params.name.is_empty() || params.mount_accessor.is_empty() {
        return Err(Failure::bad_request(
            "'id' or 'mount_accessor' and 'name' must be provided",
        ));
    }
    check_mount_accessor(cx, &params.mount_accessor)?;
    let owner = find_by_alias::<Entity>(cx.store, &params.mount_accessor, &params.name).await?;
    if let Some(owner) = owner {
        let is_on_mount = |alias: &&AliasRecord| alias.mount_accessor == params.mount_accessor;
        let alias = owner.aliases.iter().find(is_on_mount);
        params.id = alias.map(|alias| alias.id.clone()).unwrap_or_default();
        params.custom_metadata.get_or_insert_default();
        return update_alias(cx, owner, params).await;
    }
    create_alias(cx, params).await.map(Some)
}

async fn create_alias(
    cx: Cx<'_>,
    params: WriteEntityAliasRequest,
) -> Result<Data<WriteAliasResponse>, Failure> {
    let now_ms = cx.request.now_ms;
    let old = match params.canonical_id.as_str() {
        "" => None,
        id => {
            let entity = find_by_id::<Entity>(cx.store, id).await?;
            Some(entity.ok_or_else(|| Failure::bad_request("invalid canonical ID"))?)
        }
    };
    let mut new = match &old {
        Some(old) => old.clone(),
        None => Entity::new(cx.store, "", now_ms).await?,
    };
    if has_alias_for_mount(&new, &params.mount_accessor) {
        return Err(Failure::bad_request(
            "Alias already exists for requested entity and mount accessor",
        ));
    }

    let alias = AliasRecord {
        custom_metadata: params.custom_metadata.unwrap_or_default(),
        external_id: params.external_id,
        issuer: params.issuer,
        ..AliasRecord::new(&params.mount_accessor, &params.name, now_ms)?
    };
    let id = alias.id.clone();
    new.aliases.push(alias);
    save_records(cx.store, old.as_slice(), from_ref(&new))?;
    Ok(Data(WriteAliasResponse {
        id,
        canonical_id: new.id,
    }))
}

fn has_alias_for_mount(entity: &Entity, mount_accessor: &str) -> bool {
    let mut aliases = entity.aliases.iter();
    aliases.any(|alias| alias.mount_accessor == mount_accessor)
}

/// Updates the alias `params.id` of `owner`, and moves it if `canonical_id` names another entity.
/// Returns `None` if nothing changes.
async fn update_alias(
    cx: Cx<'_>,
    owner: Entity,
    params: WriteEntityAliasRequest,
) -> Result<Option<Data<WriteAliasResponse>>, Failure> {
    let mut updated_owner = owner.clone();
    let index = updated_owner
        .aliases
        .iter()
        .position(|alias| alias.id == params.id);
    let Some(index) = index else {
        return Err(Failure::Internal(
            "the alias index does not match the stored entity".to_owned(),
        ));
    };
    let old = updated_owner.aliases.remove(index);

    let new_or_old = |new: String, old: &str| if new.is_empty() { old.to_owned() } else { new };
    let mut new = AliasRecord {
        name: new_or_old(params.name, &old.name),
        mount_accessor: new_or_old(params.mount_accessor, &old.mount_accessor),
        external_id: new_or_old(params.external_id, &old.external_id),
        issuer: new_or_old(params.issuer, &old.issuer),
        custom_metadata: match params.custom_metadata {
            Some(metadata) => metadata,
            None => old.custom_metadata.clone(),
        },
        ..old.clone()
    };
    let changes_owner = !params.canonical_id.is_empty() && params.canonical_id != owner.id;
    if new == old && !changes_owner {
        return Ok(None);
    }

    check_mount_accessor(cx, &new.mount_accessor)?;
    if !changes_owner && has_alias_for_mount(&updated_owner, &new.mount_accessor) {
        return Err(Failure::bad_request(
            "the entity already has an alias for that mount_accessor",
        ));
    }
    let entity_with_name =
        find_by_alias::<Entity>(cx.store, &new.mount_accessor, &new.name).await?;
    if let Some(entity_with_name) = entity_with_name {
        let is_conflicting =
            |alias: &AliasRecord| alias.mount_accessor == new.mount_accessor && alias.id != new.id;
        if entity_with_name.aliases.iter().any(is_conflicting) {
            return Err(Failure::bad_request(
                "alias with combination of mount accessor and name already exists",
            ));
        }
    }

    new.updated_ms = cx.request.now_ms;
    let id = new.id.clone();
    if !changes_owner {
        updated_owner.aliases.insert(index, new);
        save_records(cx.store, from_ref(&owner), from_ref(&updated_owner))?;
        return Ok(Some(Data(WriteAliasResponse {
            id,
            canonical_id: updated_owner.id,
        })));
    }

    // Move the alias to the other entity.
    let target = find_by_id::<Entity>(cx.store, &params.canonical_id).await?;
    let target = target.ok_or_else(|| {
        Failure::bad_request("given 'canonical_id' is not associated with an entity")
    })?;
    if has_alias_for_mount(&target, &new.mount_accessor) {
        return Err(Failure::bad_request(
            "the target entity already has an alias for this alias's mount",
        ));
    }
    let mut updated_target = target.clone();
    updated_target.aliases.push(new);
    let canonical_id = updated_target.id.clone();
    save_records(cx.store, &[owner, target], &[updated_owner, updated_target])?;
    Ok(Some(Data(WriteAliasResponse { id, canonical_id })))
}

/// Reads an entity alias or a group alias.
pub(crate) async fn read_alias<R: IdentityRecord>(
    cx: Cx<'_>,
    IdentityIdPath { id }: IdentityIdPath,
) -> Result<Data<AliasResponse>, Failure> {
    let owner = find_by_alias_id::<R>(cx.store, &id).await?;
    let owner = owner.ok_or(Failure::NotFound)?;
    let alias = owner.aliases().iter().find(|alias| alias.id == id);
    let alias = alias.ok_or(Failure::NotFound)?;
    Ok(Data(describe_alias(cx, owner.id(), alias)))
}

pub(crate) async fn delete_alias(
    cx: Cx<'_>,
    IdentityIdPath { id }: IdentityIdPath,
) -> Result<(), Failure> {
    let Some(old) = find_by_alias_id::<Entity>(cx.store, &id).await? else {
        return Ok(());
    };
    let mut new = old.clone();
    new.aliases.retain(|alias| alias.id != id);
    save_records(cx.store, &[old], &[new])
}

/// Lists the IDs of the entity aliases or group aliases.
pub(crate) async fn list_alias_ids<R: IdentityRecord>(
    cx: Cx<'_>,
    (): (),
) -> Result<Data<IdentityListResponse<AliasKeyInfo>>, Failure> {
    let ids = cx
        .store
        .list_page(&alias_id_folder::<R>(), &cx.page()?)
        .await?;
    let mut key_info = BTreeMap::new();
    if ids.len() <= MAX_KEY_INFO_ENTRIES {
        for id in &ids {
            let owner = find_by_alias_id::<R>(cx.store, id).await?;
            let alias = owner.as_ref().and_then(|owner| {
                let alias = owner.aliases().iter().find(|alias| alias.id == *id)?;
                Some(alias_key_info(cx, owner.id(), alias))
            });
            key_info.extend(alias.map(|alias| (id.clone(), alias)));
        }
    }
    list_or_not_found(ids, key_info).map(Data)
}
