//! The steps of `auth/token/revoke-orphan`. Each command has its own deadline, so that the work can
//! continue after the request has timed out.
//!
//! `commit_maintenance` commits a batch without the limit of `max_entry_size`.

use strongroom_kit::Failure;
use strongroom_responses::phrases::NOTHING_TO_ORPHAN;

use crate::{
    ports::{Precondition, RequestId},
    state::{
        effective_policies,
        leases::RevocationClock,
        token::{CHILDREN_FOLDER, is_live, read, replace, revoke},
    },
    storage::{Batch, FolderCursor, Storage},
};

/// The maximum number of children that one command changes.
const CHILDREN_PER_COMMAND: usize = 200;
/// How many consecutive commands may conflict with renewals or uses of the tokens.
const MAX_CONFLICTS: usize = 100;

pub(crate) fn not_found() -> Failure {
    Failure::bad_request(NOTHING_TO_ORPHAN)
}

/// Whether the children of the token `id` need more than one command.
pub(crate) async fn has_many_children(storage: &Storage, id: &str) -> Result<bool, Failure> {
    let children = format!("{CHILDREN_FOLDER}/{id}");
    let mut cursor = FolderCursor::default();
    let keys = cursor
        .next_keys(storage, &children, CHILDREN_PER_COMMAND + 1)
        .await?;
    Ok(keys.len() > CHILDREN_PER_COMMAND)
}

/// Turns the children of the token `id` into orphans. Fails if that token expires or is revoked
/// meanwhile.
pub(crate) async fn orphan_children(
    storage: &Storage,
    id: &str,
    request_id: &RequestId,
    clock: RevocationClock,
) -> Result<(), Failure> {
    let children = format!("{CHILDREN_FOLDER}/{id}");
    let mut cursor = FolderCursor::default();
    let mut limit = CHILDREN_PER_COMMAND;
    let mut conflicts = 0;

    while conflicts < MAX_CONFLICTS {
        let page = cursor.next_names_cyclic(storage, &children, limit).await?;
        if page.is_empty() {
            return Ok(());
        }

        // If the parent has expired or was revoked meanwhile, the remaining children must stay
        // invalid.
        let parent = read(storage, id).await?.ok_or_else(not_found)?;
        if !is_live(storage, &parent.entry, clock.now_ms()).await? {
            return Err(not_found());
        }

        let mut batch = Batch::default();
        for child in page {
            batch.delete(format!("{children}/{child}"));
            if let Some(stored_token) = read(storage, &child).await? {
                batch.check(
                    stored_token.path,
                    Precondition::ModIndex(stored_token.mod_index),
                );
                let (old, mut orphan) = (&stored_token.entry, stored_token.entry.clone());
                orphan.parent.clear();
                replace(storage.barrier(), &child, old, &orphan, &mut batch)?;
            }
        }

        // After a conflict the cursor returns the same children, and a smaller command is less
        // likely to conflict again.
        match try_commit(storage, batch, request_id, clock).await? {
            CommitOutcome::Committed => {
                limit = CHILDREN_PER_COMMAND.min(limit * 2);
                conflicts = 0;
            }
            CommitOutcome::Conflict => {
                limit = limit.div_ceil(2);
                conflicts += 1;
            }
        }
    }
    Err(Failure::Overtaken)
}

/// Revokes the token `id`, if it still exists.
pub(crate) async fn revoke_parent(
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
        if try_commit(storage, batch, request_id, clock).await? == CommitOutcome::Committed {
            return Ok(());
        }
    }
    Err(Failure::Overtaken)
}

#[derive(PartialEq, Eq)]
enum CommitOutcome {
    Committed,
    Conflict,
}

async fn try_commit(
    storage: &Storage,
    batch: Batch,
    request_id: &RequestId,
    clock: RevocationClock,
) -> Result<CommitOutcome, Failure> {
    // Each command gets a unique ID: a retry reads again, and changes only what is left.
    let id = request_id.derive_unique();
    let deadline = clock.deadline();
    let committed = storage.commit_maintenance(batch, &id, deadline).await;
    match committed.map_err(Failure::from) {
        Ok(_) => Ok(CommitOutcome::Committed),
        Err(Failure::Overtaken) => Ok(CommitOutcome::Conflict),
        Err(error) => Err(error),
    }
}
