//! Identity look-ups for logins and for the rights of tokens.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use serde::{Deserialize, Serialize};
use strongroom_kit::{Alias, Failure, Transaction, case::Case as _, fields::Texts};

use super::records::{
    self, Entity, Group, by_alias, by_id_ever, group_id_by_alias, groups_of, save,
};

/// Whom somebody who logs in turned out to be.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LoggedIn {
    /// Their entity.
    pub entity_id: String,
    /// What an entity that there was may do, or what templates say of it, has changed.
    pub changed_rights: bool,
}

/// Finds or makes the entity of who logs in as `alias` through the mount of this accessor, notes what the auth method says of them now, and
/// lets them join and leave external groups: they are in those of `group_aliases`, and no others of this mount. Writes only if
/// something changes.
pub async fn of_login(
    store: &Transaction<'_>,
    now_ms: u64,
    mount_accessor: &str,
    alias: &Alias,
    group_aliases: &[String],
) -> Result<LoggedIn, Failure> {
    if alias.name.is_empty() {
        return Err(Failure::bad("empty alias name"));
    }
    let old = by_alias::<Entity>(store, mount_accessor, &alias.name).await?;
    let mut new = match &old {
        Some(old) => old.clone(),
        None => {
            let mut new = Entity::new(store, "", now_ms).await?;
            let alias = records::Alias::new(mount_accessor, &alias.name, now_ms)?;
            new.aliases.push(alias);
            new
        }
    };
    let mut own = new.aliases.iter_mut();
    // An imported entity may have several aliases of one mount.
    if let Some(own) =
        own.find(|own| own.mount_accessor == mount_accessor && own.name.eq_ignore_case(&alias.name))
        && own.metadata != alias.metadata
    {
        own.metadata.clone_from(&alias.metadata);
        own.changed = now_ms;
    }
    new.groups = groups_now(store, &new.groups, mount_accessor, group_aliases).await?;
    let changes = old.as_ref() != Some(&new);
    if changes {
        save(store, old.as_slice(), std::slice::from_ref(&new))?;
    }
    Ok(LoggedIn {
        entity_id: new.id,
        changed_rights: changes && old.is_some(),
    })
}

/// Updates the external groups of an entity when a token is renewed that the mount with this accessor issued at `issued_ms`. Returns whether
/// they have changed.
///
/// Without `group_aliases` the groups of the login are not known, so the entity only leaves those whose alias was deleted or has changed since.
/// A changed alias still counts if its name is among `at_login`, which only imported tokens have. The entity joins no group by those.
pub async fn refresh_groups(
    store: &Transaction<'_>,
    entity_id: &str,
    (mount_accessor, issued_ms, at_login): (&str, u64, &[String]),
    group_aliases: Option<Vec<String>>,
) -> Result<bool, Failure> {
    let Some(old) = by_id_ever(store, entity_id).await? else {
        return Ok(false);
    };
    let names = match group_aliases {
        Some(names) => names,
        None => {
            let at_login: BTreeSet<_> = at_login.iter().map(|name| name.loose_case()).collect();
            let was_at_login = |name: &str| at_login.contains(&name.loose_case());
            let mut names = Vec::new();
            for id in &old.groups {
                let group = store.shared::<Group>(id).await?;
                let alias = group.and_then(|group| group.alias.clone());
                let kept = alias
                    .filter(|it| it.mount_accessor == mount_accessor)
                    .filter(|it| it.changed <= issued_ms || was_at_login(&it.name));
                names.extend(kept.map(|alias| alias.name));
            }
            names
        }
    };
    let groups = groups_now(store, &old.groups, mount_accessor, &names).await?;
    if groups == old.groups {
        return Ok(false);
    }
    let new = Entity {
        groups,
        ..old.clone()
    };
    save(store, &[old], &[new])?;
    Ok(true)
}

async fn groups_now(
    store: &Transaction<'_>,
    old: &BTreeSet<String>,
    mount_accessor: &str,
    group_aliases: &[String],
) -> Result<BTreeSet<String>, Failure> {
    let mut groups = BTreeSet::new();
    for name in group_aliases {
        groups.extend(group_id_by_alias(store, mount_accessor, name).await?);
    }
    for id in old {
        if groups.contains(id) {
            continue;
        }
        let Some(group) = store.shared::<Group>(id).await? else {
            continue;
        };
        let alias = group.alias.as_ref();
        let is_of_mount = alias.is_none_or(|alias| alias.mount_accessor == mount_accessor);
        if !(group.external && is_of_mount) {
            groups.insert(id.clone());
        }
    }
    Ok(groups)
}

/// All that an entity adds to the rights of its tokens.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Standing {
    /// Who it is. Has another id than was asked for when that has become part of this one.
    pub entity: EntityFacts,
    /// All groups that it is in, directly or through other groups.
    pub groups: Vec<GroupFacts>,
    /// Its own policies and those of all these groups: sorted, each once.
    pub policies: Vec<String>,
}

/// What templates of policies can say about an entity.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EntityFacts {
    /// Never changes.
    pub id: String,
    /// Can change.
    pub name: String,
    /// The operator's.
    pub metadata: Texts,
    /// Its tokens cannot be used.
    pub disabled: bool,
    /// What auth methods call it, by accessor of their mount.
    pub aliases: BTreeMap<String, AliasFacts>,
}

/// What templates of policies can say about an alias.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AliasFacts {
    /// Never changes.
    pub id: String,
    /// What the auth method says.
    pub name: String,
    /// The auth method's.
    pub metadata: Texts,
    /// The operator's.
    pub custom_metadata: Texts,
}

/// What templates of policies can say about a group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupFacts {
    /// Never changes.
    pub id: String,
    /// Can change.
    pub name: String,
    /// The operator's.
    pub metadata: Texts,
}

/// Everything that rights depend on; `None` if the entity is gone.
pub async fn standing(
    store: &Transaction<'_>,
    entity_id: &str,
) -> Result<Option<Standing>, Failure> {
    let Some(entity) = by_id_ever(store, entity_id).await? else {
        return Ok(None);
    };
    let (mut groups, inherited) = groups_of(store, &entity).await?;
    groups.extend(inherited);
    let mut policies: BTreeSet<_> = entity.policies.into_iter().collect();
    let facts = |group: Arc<Group>| {
        policies.extend(group.policies.iter().cloned());
        GroupFacts {
            id: group.id.clone(),
            name: group.name.clone(),
            metadata: group.metadata.clone(),
        }
    };
    let groups = groups.into_iter().map(facts).collect();
    // Of several aliases of one mount, the first counts.
    let aliases = entity.aliases.into_iter().rev().map(|alias| {
        let facts = AliasFacts {
            id: alias.id,
            name: alias.name,
            metadata: alias.metadata,
            custom_metadata: alias.custom_metadata,
        };
        (alias.mount_accessor, facts)
    });
    Ok(Some(Standing {
        entity: EntityFacts {
            aliases: aliases.collect(),
            id: entity.id,
            name: entity.name,
            metadata: entity.metadata,
            disabled: entity.disabled,
        },
        groups,
        policies: policies.into_iter().collect(),
    }))
}
