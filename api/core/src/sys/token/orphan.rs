//! The steps of `auth/token/revoke-orphan`. Each has its own deadline, so that they can outlive their request.

use strongroom_kit::Failure;

use crate::{
    ports::{Precondition, RequestId},
    state::{
        effective_policies,
        leases::RevocationClock,
        token::{CHILDREN_FOLDER, is_live, put, read, revoke},
    },
    storage::{Batch, FolderCursor, Storage},
};

/// Children that are changed by one command.
const CHILDREN_PER_COMMAND: usize = 200;
/// Commands in a row that may conflict with renewals or uses of the tokens.
const MAX_CONFLICTS: usize = 100;

pub(super) fn not_found() -> Failure {
    Failure::bad_request("token to revoke not found")
}

/// Whether the children of the token `id` need more than one command.
pub(super) async fn has_many_children(storage: &Storage, id: &str) -> Result<bool, Failure> {
    let (children, mut cursor) = (format!("{CHILDREN_FOLDER}/{id}"), FolderCursor::default());
    let keys = cursor
        .next_keys(storage, &children, CHILDREN_PER_COMMAND + 1)
        .await?;
    Ok(keys.len() > CHILDREN_PER_COMMAND)
}

/// Turns the children of the token `id` into orphans, as long as it is valid.
pub(super) async fn orphan_children(
    storage: &Storage,
    id: &str,
    request_id: &RequestId,
    clock: RevocationClock,
) -> Result<(), Failure> {
    let (children, mut cursor) = (format!("{CHILDREN_FOLDER}/{id}"), FolderCursor::default());
    let (mut limit, mut conflicts) = (CHILDREN_PER_COMMAND, 0);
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
            if let Some(mut stored_token) = read(storage, &child).await? {
                batch.check(
                    stored_token.path,
                    Precondition::ModIndex(stored_token.mod_index),
                );
                stored_token.entry.parent.clear();
                put(storage.barrier(), &child, &stored_token.entry, &mut batch)?;
            }
        }
        // The cursor returns to the children of a command that conflicts, and a smaller one is less likely to.
        (limit, conflicts) = if try_commit(storage, batch, request_id, clock).await? {
            (CHILDREN_PER_COMMAND.min(limit * 2), 0)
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
    clock: RevocationClock,
) -> Result<(), Failure> {
    for _ in 0..MAX_CONFLICTS {
        let Some(stored_token) = read(storage, id).await? else {
            return Ok(());
        };
        let mut batch = Batch::default();
        if revoke(storage, id, &stored_token.entry, &mut batch).await? {
            effective_policies::bump_version(&mut batch);
        }
        if try_commit(storage, batch, request_id, clock).await? {
            return Ok(());
        }
    }
    Err(Failure::Overtaken)
}

/// Returns `false` after a conflict.
async fn try_commit(
    storage: &Storage,
    batch: Batch,
    request_id: &RequestId,
    clock: RevocationClock,
) -> Result<bool, Failure> {
    // A repetition reads again, and changes only what is left.
    let (id, deadline) = (request_id.derive_unique(), clock.deadline());
    let committed = storage.commit_maintenance(batch, &id, deadline).await;
    match committed.map_err(Failure::from) {
        Ok(_) => Ok(true),
        Err(Failure::Overtaken) => Ok(false),
        Err(error) => Err(error),
    }
}
