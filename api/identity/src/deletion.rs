//! Deletes entities, in batches if the deletion of their index entries does not fit one Raft entry.
//!
//! A *link* of an entity is a group that it is a member of, or an entity that was merged into it.
//! Each link has one index entry.
//!
//! Invariant: if deleting an entity takes several batches, the first batch disables it. Its tokens
//! could otherwise gain capabilities when it leaves a group with a `deny` policy.

use std::slice::from_ref;

use strongroom_kit::{Failure, Transaction, fields::StringMap};
use tokio::task::coop::consume_budget;

use super::records::{
    BATCH_BYTES, ENCRYPTED_PATH_BYTES, Entity, MAX_RAFT_ENTRY_BYTES, commit_if_fits, find_by_id,
    save_records,
};

/// The number of storage paths that one batch deletes or is conditional on.
const MAX_PATHS_PER_BATCH: usize = BATCH_BYTES / ENCRYPTED_PATH_BYTES;
/// The number of paths that fit a Raft entry under the default `max_entry_size`.
const PATHS_PER_DEFAULT_RAFT_ENTRY: usize = 3 * MAX_PATHS_PER_BATCH;
/// More paths than this fit no Raft entry, however short they are.
const MAX_PATHS_PER_RAFT_ENTRY: usize = MAX_RAFT_ENTRY_BYTES / 64;

/// Deletes those of `ids` that exist. The last batch is committed with the request's transaction.
pub(super) async fn delete_entities(
    store: &Transaction<'_>,
    ids: &[String],
) -> Result<(), Failure> {
    if try_delete_atomically(store, ids).await? {
        return Ok(());
    }

    let mut batch = Vec::new();
    let mut batch_paths = 0;
    for id in ids {
        consume_budget().await;
        let mut entity = find_by_id::<Entity>(store, id).await?;
        let entity_paths = entity.as_ref().map_or(1, path_count);
        if batch_paths > 0 && batch_paths + entity_paths > MAX_PATHS_PER_BATCH {
            save_records(store, &std::mem::take(&mut batch), &[])?;
            store.commit_now().await?;
            batch_paths = 0;
            // Read the entity again, because the next batch must be conditional on it.
            entity = find_by_id(store, id).await?;
        }

        // Remove links until the rest of the entity fits one batch.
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

/// Deletes the entities atomically. Returns `false` if the deletion does not fit one Raft entry:
/// the transaction is then empty.
async fn try_delete_atomically(store: &Transaction<'_>, ids: &[String]) -> Result<bool, Failure> {
    let mut entities = Vec::new();
    let mut paths = 0;
    for id in ids {
        consume_budget().await;
        let entity = find_by_id::<Entity>(store, id).await?;
        paths += entity.as_ref().map_or(1, path_count);
        if paths > MAX_PATHS_PER_RAFT_ENTRY {
            // Nothing has been written, so this commit only clears the transaction's read set.
            store.commit_now().await?;
            return Ok(false);
        }
        if let Some(mut entity) = entity {
            // Drop the metadata to save memory. No path depends on it.
            entity.metadata = StringMap::default();
            entities.push(entity);
        }
    }
    save_records(store, &entities, &[])?;
    Ok(paths <= PATHS_PER_DEFAULT_RAFT_ENTRY || commit_if_fits(store).await?)
}

fn link_count(entity: &Entity) -> usize {
    entity.groups.len() + entity.merged_entity_ids.len()
}

/// The number of storage paths that deleting `entity` involves: the precondition, the record, and
/// the index entries of its name and external ID; two for each alias; one for each link.
fn path_count(entity: &Entity) -> usize {
    4 + 2 * entity.aliases.len() + link_count(entity)
}

/// Disables `entity`, and removes as many of its links as one batch deletes.
fn without_one_batch_of_links(mut entity: Entity) -> Entity {
    entity.disabled = true;
    for _ in 0..MAX_PATHS_PER_BATCH {
        if entity.groups.pop_last().is_none() {
            entity.merged_entity_ids.pop();
        }
    }
    entity
}
