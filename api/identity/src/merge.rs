//! `entity/merge`: merges entities that are the same user or application.

use std::collections::BTreeSet;

use schemars::JsonSchema;
use serde::Deserialize;
use strongroom_kit::{Cx, Failure, Response};

use super::{
    mfa,
    records::{Entity, find_by_id, save_records},
};

/// Entities to merge.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct MergeEntitiesRequest {
    /// ID of the entity to merge into. Its name, metadata and policies do not change.
    to_entity_id: String,
    /// IDs of the entities to merge and delete. Their aliases, group memberships, MFA secrets and
    /// tokens move to the target entity. Their policies and metadata are discarded.
    from_entity_ids: Vec<String>,
    /// IDs of the aliases to keep where both entities have an alias on the same auth mount. With
    /// conflicts, merge one entity at a time.
    conflicting_alias_ids_to_keep: Vec<String>,
    /// Replaces the target entity's MFA secret where a merged entity has one for the same MFA
    /// method. Otherwise the target keeps its own, and the response has a warning.
    force: bool,
}

pub(crate) async fn merge_entities(
    cx: Cx<'_>,
    params: MergeEntitiesRequest,
) -> Result<Response, Failure> {
    if params.to_entity_id.is_empty() {
        return Err(Failure::bad_request("missing entity id to merge to"));
    }
    if params.from_entity_ids.is_empty() {
        return Err(Failure::bad_request("missing entity ids to merge from"));
    }

    let old = find_by_id::<Entity>(cx.store, &params.to_entity_id).await?;
    let old = old.ok_or_else(|| Failure::bad_request("entity id to merge to is invalid"))?;
    let alias_ids_to_keep = params.conflicting_alias_ids_to_keep;
    if params.from_entity_ids.len() > 1 && alias_ids_to_keep.len() > 1 {
        return Err(Failure::bad_request(
            "conflicting_alias_ids_to_keep needs exactly one ID in from_entity_ids",
        ));
    }

    let mut sources = Vec::new();
    for id in params.from_entity_ids.into_iter().collect::<BTreeSet<_>>() {
        if id == old.id {
            return Err(Failure::bad_request(
                "to_entity_id should not be present in from_entity_ids",
            ));
        }
        let entity = find_by_id::<Entity>(cx.store, &id).await?;
        sources.push(
            entity.ok_or_else(|| Failure::bad_request("entity id to merge from is invalid"))?,
        );
    }
    if alias_ids_to_keep.is_empty() {
        check_alias_conflicts(&old, &sources)?;
    }

    let mut new = old.clone();
    for entity in &sources {
        merge_into(&mut new, entity, &alias_ids_to_keep)?;
    }
    let mut warnings = mfa::merge_secrets(cx.store, &sources, &new.id, params.force).await?;
    warnings.extend(mfa::merge_enforcements(cx.store, &sources, &new.id).await?);
    new.updated_ms = cx.request.now_ms;
    sources.push(old);
    save_records(cx.store, &sources, &[new])?;
    Ok(Response {
        warnings,
        ..Response::default()
    })
}

/// Fails if two of the entities have an alias on the same mount.
fn check_alias_conflicts(to: &Entity, from: &[Entity]) -> Result<(), Failure> {
    let mut conflicts = Vec::new();
    let mut mounts = BTreeSet::new();
    for entity in from {
        for alias in &entity.aliases {
            let mount = &alias.mount_accessor;
            if !mounts.insert(mount) {
                return Err(Failure::BadRequest(format!(
                    "several source entities have an alias for the mount accessor {mount}; merge \
                     them separately"
                )));
            }
            let conflicting = to
                .aliases
                .iter()
                .find(|target_alias| target_alias.mount_accessor == *mount);
            conflicts.extend(conflicting.map(|target_alias| {
                format!(
                    "\t* mount {mount}: the entities {} and {} have the aliases {} and {}\n",
                    to.id, entity.id, target_alias.id, alias.id
                )
            }));
        }
    }

    if conflicts.is_empty() {
        return Ok(());
    }
    Err(Failure::BadRequest(format!(
        "{} errors occurred:\n\t* the entities have aliases on the same mount; merge one at a \
         time, with conflicting_alias_ids_to_keep:\n{}\n",
        conflicts.len() + 1,
        conflicts.concat()
    )))
}

/// Adds the aliases, group memberships and merged IDs of `from` to `to`.
fn merge_into(to: &mut Entity, from: &Entity, alias_ids_to_keep: &[String]) -> Result<(), Failure> {
    for alias in &from.aliases {
        let mut alias = alias.clone();
        alias.merged_from.push(from.id.clone());
        let is_same_mount = |target_alias: &&mut super::records::AliasRecord| {
            target_alias.mount_accessor == alias.mount_accessor
        };
        match to.aliases.iter_mut().find(is_same_mount) {
            None => to.aliases.push(alias),
            Some(target_alias) if alias_ids_to_keep.contains(&target_alias.id) => {}
            Some(target_alias) if alias_ids_to_keep.contains(&alias.id) => *target_alias = alias,
            Some(target_alias) => {
                return Err(Failure::BadRequest(format!(
                    "the aliases {} and {} have the same mount accessor; name one of them in \
                     conflicting_alias_ids_to_keep",
                    alias.id, target_alias.id
                )));
            }
        }
    }
    to.groups.extend(from.groups.iter().cloned());
    to.merged_entity_ids
        .extend(from.merged_entity_ids.iter().cloned());
    to.merged_entity_ids.push(from.id.clone());
    Ok(())
}
