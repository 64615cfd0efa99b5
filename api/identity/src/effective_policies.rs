//! Look-ups for the core: the entity of a login, and the groups and policies that an entity adds to
//! its tokens.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use serde::{Deserialize, Serialize};
use strongroom_kit::{Failure, LoginAlias, Transaction, case::Case as _, fields::StringMap};

use super::records::{
    self, Entity, Group, direct_and_inherited_groups, find_by_alias, find_entity_or_merge_target,
    find_group_id_by_alias, save_records,
};

/// The entity that a login resolved to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LoginEntity {
    /// The ID of the entity.
    pub entity_id: String,
    /// Whether the login changed an existing entity's groups or alias metadata, and so possibly the
    /// capabilities of its tokens.
    pub changed_rights: bool,
}

/// Finds or creates the entity that logs in as `alias` through the mount with this accessor, and
/// updates the alias's metadata. The entity's external groups of this mount become exactly those of
/// `group_aliases`, and the entity is removed from any external group that has no alias. Writes
/// only if something changes.
pub async fn resolve_login_entity(
    store: &Transaction<'_>,
    now_ms: u64,
    mount_accessor: &str,
    alias: &LoginAlias,
    group_aliases: &[String],
) -> Result<LoginEntity, Failure> {
    let updated = update_login_entity(store, now_ms, mount_accessor, alias, group_aliases).await?;
    Ok(updated.summary())
}

/// An entity as a login leaves it.
pub(super) struct UpdatedLoginEntity {
    pub(super) entity: Entity,
    pub(super) is_new: bool,
    is_changed: bool,
}

impl UpdatedLoginEntity {
    pub(super) fn summary(&self) -> LoginEntity {
        LoginEntity {
            entity_id: self.entity.id.clone(),
            changed_rights: self.is_changed && !self.is_new,
        }
    }
}

/// Like [`resolve_login_entity`], but returns the whole record.
pub(super) async fn update_login_entity(
    store: &Transaction<'_>,
    now_ms: u64,
    mount_accessor: &str,
    alias: &LoginAlias,
    group_aliases: &[String],
) -> Result<UpdatedLoginEntity, Failure> {
    if alias.name.is_empty() {
        return Err(Failure::bad_request("empty alias name"));
    }

    let old = find_by_alias::<Entity>(store, mount_accessor, &alias.name).await?;
    let mut new = match &old {
        Some(old) => old.clone(),
        None => {
            let mut new = Entity::new(store, "", now_ms).await?;
            let alias = records::AliasRecord::new(mount_accessor, &alias.name, now_ms)?;
            new.aliases.push(alias);
            new
        }
    };

    let mut stored_alias = new.aliases.iter_mut();
    // An imported entity may have several aliases of one mount.
    if let Some(stored_alias) = stored_alias.find(|stored_alias| {
        stored_alias.mount_accessor == mount_accessor
            && stored_alias.name.eq_ignore_case(&alias.name)
    }) && stored_alias.metadata != alias.metadata
    {
        stored_alias.metadata.clone_from(&alias.metadata);
        stored_alias.updated_ms = now_ms;
    }
    new.groups = updated_group_ids(store, &new.groups, mount_accessor, group_aliases).await?;

    let is_changed = old.as_ref() != Some(&new);
    if is_changed {
        save_records(store, old.as_slice(), std::slice::from_ref(&new))?;
    }
    Ok(UpdatedLoginEntity {
        entity: new,
        is_new: old.is_none(),
        is_changed,
    })
}

/// Updates an entity's external groups when one of its tokens is renewed. The mount with this
/// accessor issued that token at `issued_ms`. Returns whether the groups have changed.
///
/// `group_aliases` is `None` if the auth method does not look up groups at renewal. The entity then
/// joins no group, and leaves those whose alias was deleted, or was updated after `issued_ms`. It
/// stays despite an update if the alias's name is in `login_group_aliases`: the group names of the
/// original login, which only imported tokens record.
pub async fn refresh_groups(
    store: &Transaction<'_>,
    entity_id: &str,
    (mount_accessor, issued_ms, login_group_aliases): (&str, u64, &[String]),
    group_aliases: Option<Vec<String>>,
) -> Result<bool, Failure> {
    let Some(old) = find_entity_or_merge_target(store, entity_id).await? else {
        return Ok(false);
    };

    let names = match group_aliases {
        Some(names) => names,
        None => {
            let login_group_aliases: BTreeSet<_> = login_group_aliases
                .iter()
                .map(|name| name.case_insensitive_key())
                .collect();
            let was_at_login =
                |name: &str| login_group_aliases.contains(&name.case_insensitive_key());
            let mut names = Vec::new();
            for id in &old.groups {
                let group = store.get_cached::<Group>(id).await?;
                let alias = group.and_then(|group| group.alias.clone());
                let retained = alias
                    .filter(|candidate| candidate.mount_accessor == mount_accessor)
                    .filter(|candidate| {
                        candidate.updated_ms <= issued_ms || was_at_login(&candidate.name)
                    });
                names.extend(retained.map(|alias| alias.name));
            }
            names
        }
    };

    let groups = updated_group_ids(store, &old.groups, mount_accessor, &names).await?;
    if groups == old.groups {
        return Ok(false);
    }
    let new = Entity {
        groups,
        ..old.clone()
    };
    save_records(store, &[old], &[new])?;
    Ok(true)
}

/// Returns the groups that `group_aliases` name on this mount, plus those of `old_group_ids` that
/// still exist and are internal or belong to another mount.
async fn updated_group_ids(
    store: &Transaction<'_>,
    old_group_ids: &BTreeSet<String>,
    mount_accessor: &str,
    group_aliases: &[String],
) -> Result<BTreeSet<String>, Failure> {
    let mut groups = BTreeSet::new();
    for name in group_aliases {
        groups.extend(find_group_id_by_alias(store, mount_accessor, name).await?);
    }
    for id in old_group_ids {
        if groups.contains(id) {
            continue;
        }
        let Some(group) = store.get_cached::<Group>(id).await? else {
            continue;
        };
        let alias = group.alias.as_ref();
        let belongs_to_mount = alias.is_none_or(|alias| alias.mount_accessor == mount_accessor);
        if !(group.external && belongs_to_mount) {
            groups.insert(id.clone());
        }
    }
    Ok(groups)
}

/// Everything that an entity contributes to the capabilities of its tokens.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResolvedIdentity {
    /// The entity. If the requested entity was merged into another, this is that other entity.
    pub entity: EntityAttributes,
    /// All groups that it is in, directly or through other groups.
    pub groups: Vec<GroupAttributes>,
    /// Its own policies and those of all these groups: in lower case, sorted and without duplicates.
    pub policies: Vec<String>,
}

/// The attributes of an entity that policy templates can use.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EntityAttributes {
    /// The entity's ID, which never changes.
    pub id: String,
    /// The entity's name, which can change.
    pub name: String,
    /// Metadata that the operator sets.
    pub metadata: StringMap,
    /// Whether the entity's tokens are rejected.
    pub disabled: bool,
    /// The entity's aliases, by mount accessor.
    pub aliases: BTreeMap<String, AliasAttributes>,
}

/// The attributes of an alias that policy templates can use.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AliasAttributes {
    /// The alias's ID, which never changes.
    pub id: String,
    /// The name that the auth method reports.
    pub name: String,
    /// Metadata that the auth method sets.
    pub metadata: StringMap,
    /// Metadata that the operator sets.
    pub custom_metadata: StringMap,
}

/// The attributes of a group that policy templates can use.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupAttributes {
    /// The group's ID, which never changes.
    pub id: String,
    /// The group's name, which can change.
    pub name: String,
    /// Metadata that the operator sets.
    pub metadata: StringMap,
}

/// Resolves an entity's attributes, groups and policies. Returns `None` if the entity does not
/// exist.
pub async fn effective_policies(
    store: &Transaction<'_>,
    entity_id: &str,
) -> Result<Option<ResolvedIdentity>, Failure> {
    let Some(entity) = find_entity_or_merge_target(store, entity_id).await? else {
        return Ok(None);
    };
    resolve_identity(store, entity).await.map(Some)
}

/// Whether a group has this name or ID.
pub async fn has_group(store: &Transaction<'_>, name_or_id: &str) -> Result<bool, Failure> {
    Ok(records::find_by_name::<Group>(store, name_or_id)
        .await?
        .is_some()
        || records::find_by_id::<Group>(store, name_or_id)
            .await?
            .is_some())
}

/// Like [`effective_policies`], for an entity that `store` has already read or written.
pub(super) async fn resolve_identity(
    store: &Transaction<'_>,
    entity: Entity,
) -> Result<ResolvedIdentity, Failure> {
    let (mut groups, inherited) = direct_and_inherited_groups(store, &entity).await?;
    groups.extend(inherited);
    let mut policies: BTreeSet<_> = entity
        .policies
        .iter()
        .map(|name| name.fold_case())
        .collect();
    let attributes = |group: Arc<Group>| {
        policies.extend(group.policies.iter().map(|name| name.fold_case()));
        GroupAttributes::from(&*group)
    };
    let groups = groups.into_iter().map(attributes).collect();
    Ok(ResolvedIdentity {
        entity: entity.into(),
        groups,
        policies: policies.into_iter().collect(),
    })
}

impl From<Entity> for EntityAttributes {
    fn from(entity: Entity) -> Self {
        // Reversed, so that the map keeps the first of several aliases of one mount.
        let aliases = entity.aliases.into_iter().rev();
        let aliases = aliases.map(|alias| (alias.mount_accessor.clone(), alias.into()));
        Self {
            aliases: aliases.collect(),
            id: entity.id,
            name: entity.name,
            metadata: entity.metadata,
            disabled: entity.disabled,
        }
    }
}

impl From<records::AliasRecord> for AliasAttributes {
    fn from(alias: records::AliasRecord) -> Self {
        Self {
            id: alias.id,
            name: alias.name,
            metadata: alias.metadata,
            custom_metadata: alias.custom_metadata,
        }
    }
}

impl From<&Group> for GroupAttributes {
    fn from(group: &Group) -> Self {
        Self {
            id: group.id.clone(),
            name: group.name.clone(),
            metadata: group.metadata.clone(),
        }
    }
}
