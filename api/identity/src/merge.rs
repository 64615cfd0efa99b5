//! `entity/merge`: merges entities that are the same person or program.

use std::collections::BTreeSet;

use schemars::JsonSchema;
use serde::Deserialize;
use strongroom_kit::{Answer, Cx, Failure};

use super::{
    mfa,
    records::{Entity, by_id, save},
};

/// Entities to merge.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct Wanted {
    /// ID of the entity to merge into. Its name, metadata and policies do not change.
    to_entity_id: String,
    /// IDs of the entities to merge and delete. Their aliases, group memberships, MFA secrets and tokens move to the target entity. Their
    /// policies and metadata are discarded.
    from_entity_ids: Vec<String>,
    /// IDs of the aliases to keep where both entities have an alias on the same auth mount. With conflicts, merge one entity at a time.
    conflicting_alias_ids_to_keep: Vec<String>,
    /// Replaces the target entity's MFA secret where a merged entity has one for the same MFA method. Otherwise the target keeps its own,
    /// and the response has a warning.
    force: bool,
}

/// Merges.
pub(crate) async fn merge(cx: Cx<'_>, ask: Wanted) -> Result<Answer, Failure> {
    if ask.to_entity_id.is_empty() {
        return Err(Failure::bad("missing entity id to merge to"));
    }
    if ask.from_entity_ids.is_empty() {
        return Err(Failure::bad("missing entity ids to merge from"));
    }
    let old = by_id::<Entity>(cx.store, &ask.to_entity_id).await?;
    let old = old.ok_or_else(|| Failure::bad("entity id to merge to is invalid"))?;
    let keep = ask.conflicting_alias_ids_to_keep;
    if ask.from_entity_ids.len() > 1 && keep.len() > 1 {
        return Err(Failure::bad(
            "conflicting_alias_ids_to_keep needs exactly one ID in from_entity_ids",
        ));
    }
    let mut from = Vec::new();
    for id in ask.from_entity_ids.into_iter().collect::<BTreeSet<_>>() {
        if id == old.id {
            return Err(Failure::bad(
                "to_entity_id should not be present in from_entity_ids",
            ));
        }
        let entity = by_id::<Entity>(cx.store, &id).await?;
        from.push(entity.ok_or_else(|| Failure::bad("entity id to merge from is invalid"))?);
    }
    if keep.is_empty() {
        check_aliases(&old, &from)?;
    }
    let mut new = old.clone();
    for entity in &from {
        take(&mut new, entity, &keep)?;
    }
    let warnings = mfa::merge_secrets(cx.store, &from, &new.id, ask.force).await?;
    new.changed = cx.request.now_ms;
    from.push(old);
    save(cx.store, &from, &[new])?;
    Ok(Answer {
        warnings,
        ..Answer::default()
    })
}

/// No two of them have an alias for the same mount.
fn check_aliases(to: &Entity, from: &[Entity]) -> Result<(), Failure> {
    let mut clashes = Vec::new();
    let mut mounts = BTreeSet::new();
    for entity in from {
        for alias in &entity.aliases {
            let mount = &alias.mount_accessor;
            if !mounts.insert(mount) {
                return Err(Failure::BadRequest(format!(
                    "several source entities have an alias for the mount accessor {mount}; merge them separately"
                )));
            }
            let theirs = to.aliases.iter().find(|own| own.mount_accessor == *mount);
            clashes.extend(theirs.map(|own| {
                format!(
                    "\t* mount {mount}: the entities {} and {} have the aliases {} and {}\n",
                    to.id, entity.id, own.id, alias.id
                )
            }));
        }
    }
    if clashes.is_empty() {
        return Ok(());
    }
    Err(Failure::BadRequest(format!(
        "{} errors occurred:\n\t* the entities have aliases on the same mount; merge one at a time, with conflicting_alias_ids_to_keep:\n{}\n",
        clashes.len() + 1,
        clashes.concat()
    )))
}

/// Makes `from` a part of `to`.
fn take(to: &mut Entity, from: &Entity, keep: &[String]) -> Result<(), Failure> {
    for alias in &from.aliases {
        let mut alias = alias.clone();
        alias.merged_from.push(from.id.clone());
        let same = |own: &&mut super::records::Alias| own.mount_accessor == alias.mount_accessor;
        match to.aliases.iter_mut().find(same) {
            None => to.aliases.push(alias),
            Some(own) if keep.contains(&own.id) => {}
            Some(own) if keep.contains(&alias.id) => *own = alias,
            Some(own) => {
                return Err(Failure::BadRequest(format!(
                    "the aliases {} and {} have the same mount accessor; name one of them in conflicting_alias_ids_to_keep",
                    alias.id, own.id
                )));
            }
        }
    }
    to.groups.extend(from.groups.iter().cloned());
    to.merged.extend(from.merged.iter().cloned());
    to.merged.push(from.id.clone());
    Ok(())
}
