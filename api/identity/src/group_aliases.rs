//! `group-alias/…`: what auth methods call groups.

use schemars::JsonSchema;
use serde::Deserialize;
use strongroom_kit::{Cx, Data, Failure};

use super::{
    aliases::check_mount,
    entities::Id,
    records::{Alias, Group, by_alias, by_alias_id, by_id, save},
    views::AliasMade,
};

/// Settings of a group alias.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct Wanted {
    /// ID of the group alias to update. If omitted, an alias is created.
    id: Option<String>,
    /// Name of the group as the auth method reports it, such as an LDAP group name.
    name: String,
    /// Accessor of the auth mount that the alias belongs to.
    mount_accessor: String,
    /// ID of the external group that the alias belongs to. Replaces any other alias of that group. If omitted for a new alias, a group is
    /// created.
    canonical_id: String,
}

/// Makes or changes one.
pub(crate) async fn change(cx: Cx<'_>, ask: Wanted) -> Result<Option<Data<AliasMade>>, Failure> {
    let (store, now) = (cx.store, cx.request.now_ms);
    let owner = match ask.id.as_deref() {
        None => None,
        Some("") => return Err(Failure::bad("empty group alias ID")),
        Some(id) => {
            let found = by_alias_id::<Group>(store, id).await?;
            Some(found.ok_or_else(|| Failure::bad("invalid group alias ID"))?)
        }
    };
    if ask.name.is_empty() {
        return Err(Failure::bad("missing alias name"));
    }
    if ask.mount_accessor.is_empty() {
        return Err(Failure::bad("missing mount_accessor"));
    }
    let old = owner.as_ref().and_then(|owner| owner.alias.clone());
    let moves = !ask.canonical_id.is_empty()
        && owner.as_ref().map(|owner| &owner.id) != Some(&ask.canonical_id);
    let mut alias = match old.clone() {
        Some(old) => old,
        None => Alias::new(&ask.mount_accessor, &ask.name, now)?,
    };
    alias.name = ask.name;
    alias.mount_accessor = ask.mount_accessor;
    if old.as_ref() == Some(&alias) && !moves {
        return Ok(None);
    }
    alias.changed = now;
    let target = if moves {
        let group = by_id::<Group>(store, &ask.canonical_id).await?;
        let group =
            group.ok_or_else(|| Failure::bad("invalid group ID given in 'canonical_id'"))?;
        if !group.external {
            return Err(Failure::bad("alias can't be set on an internal group"));
        }
        Some(group)
    } else {
        None
    };
    check_mount(cx, &alias.mount_accessor)?;
    let other = by_alias::<Group>(store, &alias.mount_accessor, &alias.name).await?;
    let other = other.and_then(|other| other.alias);
    if other.is_some_and(|other| other.id != alias.id) {
        return Err(Failure::bad(
            "this group alias name is already in use on that mount",
        ));
    }
    // Who loses it is not who gets it.
    let (loses, gets) = if moves {
        (owner, target)
    } else {
        (None, owner)
    };
    let mut new = match &gets {
        Some(group) => group.clone(),
        None => Group {
            external: true,
            ..Group::new(store, "", now).await?
        },
    };
    let made = AliasMade {
        id: alias.id.clone(),
        canonical_id: new.id.clone(),
    };
    new.alias = Some(alias);
    new.touch(now);
    let mut after = vec![new];
    after.extend(loses.clone().map(|group| without_alias(group, now)));
    let before: Vec<_> = gets.into_iter().chain(loses).collect();
    save(store, &before, &after)?;
    Ok(Some(Data(made)))
}

fn without_alias(mut group: Group, now: u64) -> Group {
    group.alias = None;
    group.touch(now);
    group
}

/// Removes one.
pub(crate) async fn remove(cx: Cx<'_>, Id { id }: Id) -> Result<(), Failure> {
    let Some(old) = by_alias_id::<Group>(cx.store, &id).await? else {
        return Ok(());
    };
    let new = without_alias(old.clone(), cx.request.now_ms);
    save(cx.store, &[old], &[new])
}
