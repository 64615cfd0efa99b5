//! Deletes entities, in steps if their pointers do not fit one Raft entry.
//!
//! Invariant: an entity that takes several steps is disabled by the first, so it gains no right by leaving a group that denies it.

use std::slice::from_ref;

use strongroom_kit::{Failure, Transaction, fields::Texts};
use tokio::task::coop::consume_budget;

use super::records::{Entity, LARGEST_ENTRY, PATH_BYTES, STEP_BYTES, by_id, commit_if_fits, save};

/// Paths that one step deletes or is conditional on.
const STEP_PATHS: usize = STEP_BYTES / PATH_BYTES;
/// Paths that fit an entry under the default `max_entry_size`.
const ENTRY_PATHS: usize = 3 * STEP_PATHS;
/// More paths than this fit no entry, however short they are.
const MAX_PATHS: usize = LARGEST_ENTRY / 64;

/// Deletes those of `ids` that exist. The last step is left to the request's transaction.
pub(super) async fn delete(store: &Transaction<'_>, ids: &[String]) -> Result<(), Failure> {
    if delete_at_once(store, ids).await? {
        return Ok(());
    }
    let (mut step, mut paths) = (Vec::new(), 0);
    for id in ids {
        consume_budget().await;
        let mut entity = by_id::<Entity>(store, id).await?;
        let own = entity.as_ref().map_or(1, paths_of);
        if paths > 0 && paths + own > STEP_PATHS {
            save(store, &std::mem::take(&mut step), &[])?;
            store.save().await?;
            paths = 0;
            // The next step must be conditional on it.
            entity = by_id(store, id).await?;
        }
        while let Some(old) = entity.take_if(|it| links(it) > STEP_PATHS) {
            save(store, from_ref(&old), &[shrunk(old.clone())])?;
            store.save().await?;
            entity = by_id(store, id).await?;
        }
        paths += own;
        step.extend(entity);
    }
    save(store, &step, &[])
}

/// Deletes them atomically. Returns `false` if that is too large: the transaction is then empty.
async fn delete_at_once(store: &Transaction<'_>, ids: &[String]) -> Result<bool, Failure> {
    let (mut entities, mut paths) = (Vec::new(), 0);
    for id in ids {
        consume_budget().await;
        let entity = by_id::<Entity>(store, id).await?;
        paths += entity.as_ref().map_or(1, paths_of);
        if paths > MAX_PATHS {
            // Nothing is written: this drops the conditions.
            store.save().await?;
            return Ok(false);
        }
        if let Some(mut entity) = entity {
            // It takes memory, and no path depends on it.
            entity.metadata = Texts::default();
            entities.push(entity);
        }
    }
    save(store, &entities, &[])?;
    Ok(paths <= ENTRY_PATHS || commit_if_fits(store).await?)
}

fn links(entity: &Entity) -> usize {
    entity.groups.len() + entity.merged.len()
}

/// The condition, the record, its name and its external ID; two for each alias; one for each link.
fn paths_of(entity: &Entity) -> usize {
    4 + 2 * entity.aliases.len() + links(entity)
}

/// `entity`, disabled, and without as many links as one step deletes.
fn shrunk(mut entity: Entity) -> Entity {
    entity.disabled = true;
    for _ in 0..STEP_PATHS {
        if entity.groups.pop_last().is_none() {
            entity.merged.pop();
        }
    }
    entity
}
