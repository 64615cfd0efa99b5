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

use futures_util::future::try_join_all;
use strongroom_responses::events::SystemEvent;

use super::{
    poll::ScanPacer,
    step::{BATCH_SIZE, MAX_STEPS_PER_ROUND, commit_step, read_token_if_intact},
};
use crate::{
    message::error::ApiError,
    state::{
        core::Core,
        leases::{self, BY_TOKEN_FOLDER},
        mounts::MountTable,
        token::{self, CHILDREN_FOLDER, REVOKED_FOLDER},
    },
    storage::{Batch, FolderCursor, Layer, Storage},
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
    /// Whether one of its folders was found not to be empty.
    has_dependents: bool,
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
        let storage = core.storage();
        let mounts = core.mounts().current(storage).await?;

        // Most tokens leave nothing. Their reads are concurrent, and so share one wake-up of the
        // thread that reads the disk.
        let first = self.pending.len().saturating_sub(BATCH_SIZE);
        let probes = self.pending.split_off(first).into_iter();
        let probes = probes.map(|revoked_token| revoked_token.probe(storage, &mounts));
        for revoked_token in try_join_all(probes).await?.into_iter().flatten() {
            if revoked_token.has_dependents {
                self.pending.push(revoked_token);
            } else {
                step.batch.delete(revoked_token.marker_path());
            }
        }

        while self.pending.len() > first
            && let Some(revoked_token) = self.pending.pop_if(|_| step.budget > 0)
        {
            revoked_token
                .remove_dependents(storage, &mounts, now_ms, &mut step)
                .await?;
        }
        if step.batch.has_changes() {
            commit_step(storage, step.batch).await?;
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

    fn marker_path(&self) -> String {
        format!("{REVOKED_FOLDER}/{}", self.id)
    }

    /// Sets `has_dependents`. Returns `None` if the token has no marker any more.
    async fn probe(
        mut self,
        storage: &Storage,
        mounts: &MountTable,
    ) -> Result<Option<Self>, ApiError> {
        if self.has_dependents {
            return Ok(Some(self));
        }
        let Some(marker) = storage.get(&self.marker_path(), Layer::Barrier).await? else {
            return Ok(None);
        };
        let indexes =
            [CHILDREN_FOLDER, BY_TOKEN_FOLDER].map(|index| format!("{index}/{}", self.id));
        for folder in indexes
            .into_iter()
            .chain(cubbyhole_folder(mounts, &marker.value))
        {
            self.has_dependents |= !storage.stored_keys(&folder, 1).await?.is_empty();
        }
        Ok(Some(self))
    }

    /// Removes as many of the token's children, leases and cubbyhole secrets as the budget of
    /// `step` allows.
    async fn remove_dependents(
        mut self,
        storage: &Storage,
        mounts: &MountTable,
        now_ms: u64,
        step: &mut TokenCleanupStep,
    ) -> Result<(), ApiError> {
        let id = &self.id;
        let marker_path = self.marker_path();
        let Some(marker) = storage.get(&marker_path, Layer::Barrier).await? else {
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

        if let Some(folder) = cubbyhole_folder(mounts, &marker.value)
            && step.budget > 0
        {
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

/// The folder of a revoked token's cubbyhole. The value of its `marker` is the namespace's path,
/// followed by that folder's name.
fn cubbyhole_folder(mounts: &MountTable, marker: &[u8]) -> Option<String> {
    let owner = String::from_utf8_lossy(marker);
    let (namespace, owner) = owner.split_at(owner.rfind('/').map_or(0, |offset| offset + 1));
    let mount = mounts.mounts.get(&[namespace, "cubbyhole/"].concat())?;
    (mount.kind == "cubbyhole").then(|| format!("{}/{owner}", mount.folder()))
}
