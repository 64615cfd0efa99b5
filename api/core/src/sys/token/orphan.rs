//! The steps of `auth/token/revoke-orphan`. Each has its own deadline, so that they can outlive their request.

use strongroom_kit::Failure;

use crate::{
    ports::{Expect, RequestId},
    state::{
        leases::Clock,
        rights,
        token::{CHILDREN, end, is_live, put, read},
    },
    storage::{Batch, Cursor, Storage},
};

/// Children that are changed by one command.
const TOGETHER: usize = 200;
/// Commands in a row that may conflict with renewals or uses of the tokens.
const MAX_CONFLICTS: usize = 100;

pub(super) fn not_found() -> Failure {
    Failure::bad("token to revoke not found")
}

/// Whether the children of the token `id` need more than one command.
pub(super) async fn has_many_children(storage: &Storage, id: &str) -> Result<bool, Failure> {
    let (children, mut cursor) = (format!("{CHILDREN}/{id}"), Cursor::default());
    let keys = cursor.keys(storage, &children, TOGETHER + 1).await?;
    Ok(keys.len() > TOGETHER)
}

/// Turns the children of the token `id` into orphans, as long as it is valid.
pub(super) async fn release_children(
    storage: &Storage,
    id: &str,
    request_id: &RequestId,
    clock: Clock,
) -> Result<(), Failure> {
    let (children, mut cursor) = (format!("{CHILDREN}/{id}"), Cursor::default());
    let (mut limit, mut conflicts) = (TOGETHER, 0);
    while conflicts < MAX_CONFLICTS {
        let page = cursor.remaining_names(storage, &children, limit).await?;
        if page.is_empty() {
            return Ok(());
        }
        // If it has expired or was revoked meanwhile, the remaining children must stay invalid.
        let parent = read(storage, id).await?.ok_or_else(not_found)?;
        if !is_live(storage, &parent.entry, clock.now_ms()).await? {
            return Err(not_found());
        }
        let mut batch = Batch::default();
        for child in page {
            batch.delete(format!("{children}/{child}"));
            if let Some(mut found) = read(storage, &child).await? {
                batch.check(found.at, Expect::ModIndex(found.mod_index));
                found.entry.parent.clear();
                put(storage.barrier(), &child, &found.entry, &mut batch)?;
            }
        }
        // The cursor returns to the children of a command that conflicts, and a smaller one is less likely to.
        (limit, conflicts) = if commit(storage, batch, request_id, clock).await? {
            (TOGETHER.min(limit * 2), 0)
        } else {
            (limit.div_ceil(2), conflicts + 1)
        };
    }
    Err(Failure::Overtaken)
}

/// Revokes the token `id`, if it still exists.
pub(super) async fn revoke_parent(
    storage: &Storage,
    id: &str,
    request_id: &RequestId,
    clock: Clock,
) -> Result<(), Failure> {
    for _ in 0..MAX_CONFLICTS {
        let Some(found) = read(storage, id).await? else {
            return Ok(());
        };
        let mut batch = Batch::default();
        if end(storage, id, &found.entry, &mut batch).await? {
            rights::changed(&mut batch);
        }
        if commit(storage, batch, request_id, clock).await? {
            return Ok(());
        }
    }
    Err(Failure::Overtaken)
}

/// Returns `false` after a conflict.
async fn commit(
    storage: &Storage,
    batch: Batch,
    request_id: &RequestId,
    clock: Clock,
) -> Result<bool, Failure> {
    // A repetition reads again, and changes only what is left.
    let (id, deadline) = (request_id.fresh(), clock.deadline());
    let committed = storage.commit_maintenance(batch, &id, deadline).await;
    match committed.map_err(Failure::from) {
        Ok(_) => Ok(true),
        Err(Failure::Overtaken) => Ok(false),
        Err(error) => Err(error),
    }
}
