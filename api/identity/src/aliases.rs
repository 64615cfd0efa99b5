//! `entity-alias/…`: what auth methods call entities. `alias` and `persona` are older names of the same.

use std::{collections::BTreeMap, slice::from_ref};

use schemars::JsonSchema;
use serde::Deserialize;
use strongroom_kit::{Cx, Data, Failure, Feature, fields::Texts};

use super::{
    check,
    entities::Id,
    records::{Alias, Entity, Record, alias_ids, by_alias, by_alias_id, by_id, save},
    views::{AliasInfo, AliasMade, AliasView, Listed, MOST_DETAILS},
};

/// Settings of an entity alias.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct Wanted {
    /// ID of the alias to update. If omitted, `mount_accessor` and `name` select the alias, which is created if it does not exist.
    id: String,
    /// Name by which the auth method identifies the user, such as a username or a role ID.
    name: String,
    /// Accessor of the auth mount that the alias belongs to.
    mount_accessor: String,
    /// ID of the entity that the alias belongs to. If omitted for a new alias, an entity is created.
    canonical_id: String,
    /// User-defined string pairs, available to policy templates. If omitted, they are kept when the alias is selected by `id`, and cleared
    /// when it is selected by mount and name.
    custom_metadata: Option<Texts>,
    /// The user's ID at the identity provider. Stored and returned; logins do not use it.
    external_id: String,
    /// The identity provider that issued `external_id`.
    issuer: String,
}

/// A mount's accessor that a client has sent names one.
pub(crate) fn check_mount(cx: Cx<'_>, accessor: &str) -> Result<(), Failure> {
    let mount = cx.request.mounts.by_accessor(accessor);
    mount
        .map(|_| ())
        .ok_or_else(|| Failure::bad("invalid mount accessor"))
}

/// Makes or changes one.
pub(crate) async fn change(
    cx: Cx<'_>,
    mut ask: Wanted,
) -> Result<Option<Data<AliasMade>>, Failure> {
    for (field, value) in [("external_id", &ask.external_id), ("issuer", &ask.issuer)] {
        Feature::VaultSettings.require_for(field, !value.is_empty(), cx.store.feature_level())?;
    }
    if let Some(metadata) = &ask.custom_metadata {
        check::custom_metadata(metadata)?;
    }
    if !ask.id.is_empty() {
        let owner = by_alias_id::<Entity>(cx.store, &ask.id).await?;
        let owner = owner.ok_or_else(|| Failure::bad("invalid alias ID provided"))?;
        return update(cx, owner, ask).await;
    }
    if ask.name.is_empty() || ask.mount_accessor.is_empty() {
        return Err(Failure::bad(
            "'id' or 'mount_accessor' and 'name' must be provided",
        ));
    }
    check_mount(cx, &ask.mount_accessor)?;
    let owner = by_alias::<Entity>(cx.store, &ask.mount_accessor, &ask.name).await?;
    if let Some(owner) = owner {
        let here = |alias: &&Alias| alias.mount_accessor == ask.mount_accessor;
        let alias = owner.aliases.iter().find(here);
        ask.id = alias.map(|alias| alias.id.clone()).unwrap_or_default();
        ask.custom_metadata.get_or_insert_default();
        return update(cx, owner, ask).await;
    }
    make(cx, ask).await.map(Some)
}

async fn make(cx: Cx<'_>, ask: Wanted) -> Result<Data<AliasMade>, Failure> {
    let now = cx.request.now_ms;
    let old = match ask.canonical_id.as_str() {
        "" => None,
        id => {
            let found = by_id::<Entity>(cx.store, id).await?;
            Some(found.ok_or_else(|| Failure::bad("invalid canonical ID"))?)
        }
    };
    let mut new = match &old {
        Some(old) => old.clone(),
        None => Entity::new(cx.store, "", now).await?,
    };
    if has_one_for(&new, &ask.mount_accessor) {
        return Err(Failure::bad(
            "Alias already exists for requested entity and mount accessor",
        ));
    }
    let alias = Alias {
        custom_metadata: ask.custom_metadata.unwrap_or_default(),
        external_id: ask.external_id,
        issuer: ask.issuer,
        ..Alias::new(&ask.mount_accessor, &ask.name, now)?
    };
    let id = alias.id.clone();
    new.aliases.push(alias);
    save(cx.store, old.as_slice(), from_ref(&new))?;
    Ok(Data(AliasMade {
        id,
        canonical_id: new.id,
    }))
}

fn has_one_for(entity: &Entity, mount_accessor: &str) -> bool {
    let mut aliases = entity.aliases.iter();
    aliases.any(|alias| alias.mount_accessor == mount_accessor)
}

/// Changes the alias `ask.id` of `owner`.
async fn update(
    cx: Cx<'_>,
    owner: Entity,
    ask: Wanted,
) -> Result<Option<Data<AliasMade>>, Failure> {
    let mut left = owner.clone();
    let at = left.aliases.iter().position(|alias| alias.id == ask.id);
    let Some(at) = at else {
        return Err(Failure::Internal(
            "the alias index does not match the stored entity".to_owned(),
        ));
    };
    let old = left.aliases.remove(at);
    let or = |new: String, old: &str| if new.is_empty() { old.to_owned() } else { new };
    let mut new = Alias {
        name: or(ask.name, &old.name),
        mount_accessor: or(ask.mount_accessor, &old.mount_accessor),
        external_id: or(ask.external_id, &old.external_id),
        issuer: or(ask.issuer, &old.issuer),
        custom_metadata: match ask.custom_metadata {
            Some(metadata) => metadata,
            None => old.custom_metadata.clone(),
        },
        ..old.clone()
    };
    let moves = !ask.canonical_id.is_empty() && ask.canonical_id != owner.id;
    if new == old && !moves {
        return Ok(None);
    }
    check_mount(cx, &new.mount_accessor)?;
    if !moves && has_one_for(&left, &new.mount_accessor) {
        return Err(Failure::bad(
            "the entity already has an alias for that mount_accessor",
        ));
    }
    let other = by_alias::<Entity>(cx.store, &new.mount_accessor, &new.name).await?;
    if let Some(other) = other {
        let same = |alias: &Alias| alias.mount_accessor == new.mount_accessor && alias.id != new.id;
        if other.aliases.iter().any(same) {
            return Err(Failure::bad(
                "alias with combination of mount accessor and name already exists",
            ));
        }
    }
    new.changed = cx.request.now_ms;
    let id = new.id.clone();
    if !moves {
        left.aliases.insert(at, new);
        save(cx.store, from_ref(&owner), from_ref(&left))?;
        return Ok(Some(Data(AliasMade {
            id,
            canonical_id: left.id,
        })));
    }
    let target = by_id::<Entity>(cx.store, &ask.canonical_id).await?;
    let target = target
        .ok_or_else(|| Failure::bad("given 'canonical_id' is not associated with an entity"))?;
    if has_one_for(&target, &new.mount_accessor) {
        return Err(Failure::bad(
            "the target entity already has an alias for this alias's mount",
        ));
    }
    let mut changed = target.clone();
    changed.aliases.push(new);
    let canonical_id = changed.id.clone();
    save(cx.store, &[owner, target], &[left, changed])?;
    Ok(Some(Data(AliasMade { id, canonical_id })))
}

/// Shows one, of an entity or a group.
pub(crate) async fn show<R: Record>(cx: Cx<'_>, Id { id }: Id) -> Result<Data<AliasView>, Failure> {
    let owner = by_alias_id::<R>(cx.store, &id).await?;
    let owner = owner.ok_or(Failure::NotFound)?;
    let alias = owner.aliases().iter().find(|alias| alias.id == id);
    let alias = alias.ok_or(Failure::NotFound)?;
    Ok(Data(AliasView::of(cx, owner.id(), alias)))
}

/// Removes one of an entity.
pub(crate) async fn remove(cx: Cx<'_>, Id { id }: Id) -> Result<(), Failure> {
    let Some(old) = by_alias_id::<Entity>(cx.store, &id).await? else {
        return Ok(());
    };
    let mut new = old.clone();
    new.aliases.retain(|alias| alias.id != id);
    save(cx.store, &[old], &[new])
}

/// Lists those of entities or groups.
pub(crate) async fn ids<R: Record>(cx: Cx<'_>, (): ()) -> Result<Data<Listed<AliasInfo>>, Failure> {
    let ids = cx.store.list_page(&alias_ids::<R>(), &cx.page()?).await?;
    let mut details = BTreeMap::new();
    if ids.len() <= MOST_DETAILS {
        for id in &ids {
            let owner = by_alias_id::<R>(cx.store, id).await?;
            let alias = owner.as_ref().and_then(|owner| {
                let alias = owner.aliases().iter().find(|alias| alias.id == *id)?;
                Some(AliasInfo::of(cx, owner.id(), alias))
            });
            details.extend(alias.map(|alias| (id.clone(), alias)));
        }
    }
    Listed::new(ids, details).map(Data)
}
