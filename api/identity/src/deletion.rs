//! Deletes entities, in steps if their pointers do not fit one Raft entry.
//!
//! Invariant: an entity that takes several steps is disabled by the first, so it gains no right by leaving a group that denies it.

use std::slice::from_ref;

use strongroom_kit::{Failure, Transaction, fields::StringMap};
use tokio::task::coop::consume_budget;

use super::records::{
    BATCH_BYTES, Entity, MAX_ENTRY_BYTES, PATH_BYTES, commit_if_fits, find_by_id, save_records,
};

/// Paths that one step deletes or is conditional on.
const MAX_PATHS_PER_BATCH: usize = BATCH_BYTES / PATH_BYTES;
/// Paths that fit an entry under the default `max_entry_size`.
const DEFAULT_ENTRY_PATHS: usize = 3 * MAX_PATHS_PER_BATCH;
/// More paths than this fit no entry, however short they are.
const MAX_ENTRY_PATHS: usize = MAX_ENTRY_BYTES / 64;

/// Deletes those of `ids` that exist. The last step is left to the request's transaction.
pub(super) async fn delete_entities(
    store: &Transaction<'_>,
    ids: &[String],
) -> Result<(), Failure> {
    if try_delete_atomically(store, ids).await? {
        return Ok(());
    }
    let (mut batch, mut batch_paths) = (Vec::new(), 0);
    for id in ids {
        consume_budget().await;
        let mut entity = find_by_id::<Entity>(store, id).await?;
        let entity_paths = entity.as_ref().map_or(1, path_count);
        if batch_paths > 0 && batch_paths + entity_paths > MAX_PATHS_PER_BATCH {
            save_records(store, &std::mem::take(&mut batch), &[])?;
            store.commit_now().await?;
            batch_paths = 0;
            // The next step must be conditional on it.
            entity = find_by_id(store, id).await?;
        }
        while let Some(old) =
            entity.take_if(|candidate| link_count(candidate) > MAX_PATHS_PER_BATCH)
        {
            save_records(
                store,
                from_ref(&old),
                &[without_one_batch_of_links(old.clone())],
            )?;
            store.commit_now().await?;
            entity = find_by_id(store, id).await?;
        }
        batch_paths += entity_paths;
        batch.extend(entity);
    }
    save_records(store, &batch, &[])
}

/// Deletes them atomically. Returns `false` if that is too large: the transaction is then empty.
async fn try_delete_atomically(store: &Transaction<'_>, ids: &[String]) -> Result<bool, Failure> {
    let (mut entities, mut paths) = (Vec::new(), 0);
    for id in ids {
        consume_budget().await;
        let entity = find_by_id::<Entity>(store, id).await?;
        paths += entity.as_ref().map_or(1, path_count);
        if paths > MAX_ENTRY_PATHS {
            // Nothing is written: this drops the conditions.
            store.commit_now().await?;
            return Ok(false);
        }
        if let Some(mut entity) = entity {
            // It takes memory, and no path depends on it.
            entity.metadata = StringMap::default();
            entities.push(entity);
        }
    }
    save_records(store, &entities, &[])?;
    Ok(paths <= DEFAULT_ENTRY_PATHS || commit_if_fits(store).await?)
}

fn link_count(entity: &Entity) -> usize {
    entity.groups.len() + entity.merged.len()
}

/// The condition, the record, its name and its external ID; two for each alias; one for each link.
fn path_count(entity: &Entity) -> usize {
    4 + 2 * entity.aliases.len() + link_count(entity)
}

/// `entity`, disabled, and without as many links as one step deletes.
fn without_one_batch_of_links(mut entity: Entity) -> Entity {
    entity.disabled = true;
    for _ in 0..MAX_PATHS_PER_BATCH {
        if entity.groups.pop_last().is_none() {
            entity.merged.pop();
        }
    }
    entity
}
