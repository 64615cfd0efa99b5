//! Removes what revoked and expired tokens have left: child tokens, leases, and cubbyholes.
//!
//! Revoking a token leaves a *marker* in [`REVOKED_FOLDER`], which means that this cleanup is still
//! to be done.
//!
//! Invariants
//! - A token's marker is deleted only after a single step has read its folders of children, leases
//!   and cubbyhole secrets from start to end.
//! - Positions are only in memory. After an error or a change of leader, the next pass over the
//!   markers finds all that is left.

use strongroom_responses::events::SystemEvent;

use super::{
    poll::ScanPacer,
    step::{BATCH_SIZE, MAX_STEPS_PER_ROUND, commit_step, read_token_if_intact},
};
use crate::{
    message::error::ApiError,
    state::{
        core::Core,
        leases,
        token::{self, CHILDREN_FOLDER, REVOKED_FOLDER},
    },
    storage::{Batch, FolderCursor, Layer},
};

/// Maximum number of tokens queued in memory: [`BATCH_SIZE`] for each level of the deepest possible
/// token tree. Further ones are found by their markers.
const MAX_PENDING_TOKENS: usize = 256 * BATCH_SIZE;

/// The leader's position in the cleanup of revoked tokens.
#[derive(Default)]
pub(super) struct TokenCleanup {
    /// The position of the current pass over the markers.
    marker_cursor: FolderCursor,
    pacer: ScanPacer,
    /// A stack, so that a tree is removed depth first and in one pass.
    pending: Vec<RevokedTokenCursor>,
}

/// A revoked token that has a marker, and the positions in its folders.
#[derive(Default)]
struct RevokedTokenCursor {
    id: String,
    children: FolderCursor,
    leases: FolderCursor,
    cubbyhole: FolderCursor,
}

/// The command that one step builds.
struct TokenCleanupStep {
    batch: Batch,
    /// How many more children, leases and secrets it can remove.
    budget: usize,
    /// Unfinished tokens, which are queued again once it is committed.
    requeued: Vec<RevokedTokenCursor>,
    /// The IDs of the tokens that it revokes.
    revoked: Vec<String>,
}

impl TokenCleanup {
    /// Takes a bounded number of steps, and requests another round if that was not enough.
    pub(super) async fn run(&mut self, core: &Core, now_ms: u64) -> Result<(), ApiError> {
        let storage = core.storage();
        for _ in 0..MAX_STEPS_PER_ROUND {
            if self.pending.is_empty() {
                if self.marker_cursor.is_at_start() && !self.pacer.try_begin(storage.applied()) {
                    return Ok(());
                }
                let ids = self
                    .marker_cursor
                    .next_names(storage, REVOKED_FOLDER, BATCH_SIZE);
                let ids = self.pacer.timed_read(ids).await?;
                if ids.is_empty() {
                    let was_empty = std::mem::take(&mut self.marker_cursor).is_at_start();
                    self.pacer.end(was_empty);
                    return Ok(());
                }
                self.pending
                    .extend(ids.into_iter().map(RevokedTokenCursor::new));
            }
            self.step(core, now_ms).await?;
        }
        core.request_sweep();
        Ok(())
    }

    async fn step(&mut self, core: &Core, now_ms: u64) -> Result<(), ApiError> {
        let mut step = TokenCleanupStep {
            batch: Batch::default(),
            budget: BATCH_SIZE,
            requeued: Vec::new(),
            revoked: Vec::new(),
        };
        for _ in 0..BATCH_SIZE {
            let Some(revoked_token) = self.pending.pop_if(|_| step.budget > 0) else {
                break;
            };
            revoked_token
                .remove_dependents(core, now_ms, &mut step)
                .await?;
        }
        if step.batch.has_changes() {
            commit_step(core.storage(), step.batch).await?;
        }
        self.pending.append(&mut step.requeued);
        let budget = MAX_PENDING_TOKENS.saturating_sub(self.pending.len());
        let revoked = step.revoked.into_iter().take(budget);
        self.pending.extend(revoked.map(RevokedTokenCursor::new));
        Ok(())
    }
}

impl RevokedTokenCursor {
    fn new(id: String) -> Self {
        Self {
            id,
            ..Self::default()
        }
    }

    /// Removes as many of the token's children, leases and cubbyhole secrets as the budget of
    /// `step` allows.
    async fn remove_dependents(
        mut self,
        core: &Core,
        now_ms: u64,
        step: &mut TokenCleanupStep,
    ) -> Result<(), ApiError> {
        let storage = core.storage();
        let id = &self.id;
        let marker_path = format!("{REVOKED_FOLDER}/{id}");
        let Some(owner) = storage.get(&marker_path, Layer::Barrier).await? else {
            return Ok(());
        };
        let is_from_start = self.children.is_at_start()
            && self.leases.is_at_start()
            && self.cubbyhole.is_at_start();

        let children = format!("{CHILDREN_FOLDER}/{id}");
        for child in self
            .children
            .next_names(storage, &children, step.budget)
            .await?
        {
            step.budget -= 1;
            step.batch.delete(format!("{children}/{child}"));
            if let Some(child_token) = read_token_if_intact(storage, &child).await? {
                token::revoke(storage, &child, &child_token.entry, &mut step.batch).await?;
                let event = SystemEvent::TokenRevoked(child_token.entry.to_name());
                step.batch.report([event]);
                step.revoked.push(child);
            }
        }

        if step.budget > 0 {
            let budget = &mut step.budget;
            let batch = &mut step.batch;
            leases::revoke_by_token(storage, id, &mut self.leases, now_ms, budget, batch).await?;
        }

        // The marker's value is the namespace's path, followed by the name of the token's cubbyhole
        // folder.
        let mounts = core.mounts().current(storage).await?;
        let owner = String::from_utf8_lossy(&owner.value);
        let (namespace, owner) = owner.split_at(owner.rfind('/').map_or(0, |offset| offset + 1));
        let cubbyhole = mounts.mounts.get(&[namespace, "cubbyhole/"].concat());
        if let Some(cubbyhole) = cubbyhole.filter(|mount| mount.kind == "cubbyhole")
            && step.budget > 0
        {
            let folder = format!("{}/{owner}", cubbyhole.folder());
            for secret in self
                .cubbyhole
                .next_keys(storage, &folder, step.budget)
                .await?
            {
                step.budget -= 1;
                step.batch.delete_stored(secret.to_vec());
            }
        }

        if step.budget == 0 {
            step.requeued.push(self);
        } else if is_from_start {
            step.batch.delete(marker_path);
        } else {
            // A request in flight may have added an entry that a cursor had already passed, so the
            // folders are read again.
            step.requeued.push(Self::new(self.id));
        }
        Ok(())
    }
}
