//! Removes what revoked and expired tokens have left: child tokens, leases, and cubbyholes.
//!
//! Invariants
//! - A token's note in [`ENDED`] is deleted only after one step has read each of its folders from start to end.
//! - Positions are only in memory. After an error or a change of leader, the next pass over the notes finds all that is left.

use super::{
    poll::Poll,
    step::{STEPS, TOGETHER, commit, read},
};
use crate::{
    message::error::ApiError,
    state::{
        core::Core,
        leases,
        token::{self, CHILDREN, ENDED},
    },
    storage::{Batch, Cursor, Layer},
};

/// Tokens that wait in memory: a batch for each level of the deepest tree. Further ones are found by their notes.
const MAX_WAITING: usize = 256 * TOGETHER;

/// How far the leader is.
#[derive(Default)]
pub(super) struct Cleanup {
    /// The position of the current pass over the notes.
    notes: Cursor,
    poll: Poll,
    /// A stack, so that a tree is removed depth first and in one pass.
    waiting: Vec<Ended>,
}

/// A token with a note, and the positions in its folders.
#[derive(Default)]
struct Ended {
    id: String,
    children: Cursor,
    leases: Cursor,
    cubbyhole: Cursor,
}

/// One command.
struct Step {
    batch: Batch,
    /// How many more children, leases and secrets it takes.
    room: usize,
    /// Tokens that wait once it is committed.
    next: Vec<Ended>,
    /// The IDs of the tokens that it revokes.
    revoked: Vec<String>,
}

impl Cleanup {
    /// Takes a bounded number of steps, and requests another round if that was not enough.
    pub(super) async fn run(&mut self, core: &Core, now_ms: u64) -> Result<(), ApiError> {
        let storage = core.storage();
        for _ in 0..STEPS {
            if self.waiting.is_empty() {
                if self.notes.is_at_start() && !self.poll.begin(storage.applied()) {
                    return Ok(());
                }
                let ids = self.notes.names(storage, ENDED, TOGETHER);
                let ids = self.poll.read(ids).await?;
                if ids.is_empty() {
                    let was_empty = std::mem::take(&mut self.notes).is_at_start();
                    self.poll.end(was_empty);
                    return Ok(());
                }
                self.waiting.extend(ids.into_iter().map(Ended::new));
            }
            self.step(core, now_ms).await?;
        }
        core.sweep_soon();
        Ok(())
    }

    async fn step(&mut self, core: &Core, now_ms: u64) -> Result<(), ApiError> {
        let mut step = Step {
            batch: Batch::default(),
            room: TOGETHER,
            next: Vec::new(),
            revoked: Vec::new(),
        };
        for _ in 0..TOGETHER {
            let Some(ended) = self.waiting.pop_if(|_| step.room > 0) else {
                break;
            };
            ended.clear(core, now_ms, &mut step).await?;
        }
        if step.batch.changes() {
            commit(core.storage(), step.batch).await?;
        }
        self.waiting.append(&mut step.next);
        let room = MAX_WAITING.saturating_sub(self.waiting.len());
        let revoked = step.revoked.into_iter().take(room);
        self.waiting.extend(revoked.map(Ended::new));
        Ok(())
    }
}

impl Ended {
    fn new(id: String) -> Self {
        Self {
            id,
            ..Self::default()
        }
    }

    /// Removes as much as `step` has room for.
    async fn clear(mut self, core: &Core, now_ms: u64, step: &mut Step) -> Result<(), ApiError> {
        let (storage, id) = (core.storage(), &self.id);
        let note = format!("{ENDED}/{id}");
        let Some(owner) = storage.get(&note, Layer::Barrier).await? else {
            return Ok(());
        };
        let is_from_start = self.children.is_at_start()
            && self.leases.is_at_start()
            && self.cubbyhole.is_at_start();
        let children = format!("{CHILDREN}/{id}");
        for child in self.children.names(storage, &children, step.room).await? {
            step.room -= 1;
            step.batch.delete(format!("{children}/{child}"));
            if let Some(found) = read(storage, &child).await? {
                token::end(storage, &child, &found.entry, &mut step.batch).await?;
                step.revoked.push(child);
            }
        }
        if step.room > 0 {
            let (room, batch) = (&mut step.room, &mut step.batch);
            leases::end_of_token(storage, id, &mut self.leases, now_ms, room, batch).await?;
        }
        let mounts = core.mounts().current(storage).await?;
        let owner = String::from_utf8_lossy(&owner.value);
        let (namespace, owner) = owner.split_at(owner.rfind('/').map_or(0, |at| at + 1));
        let cubbyhole = mounts.mounts.get(&[namespace, "cubbyhole/"].concat());
        if let Some(cubbyhole) = cubbyhole.filter(|mount| mount.kind == "cubbyhole")
            && step.room > 0
        {
            let folder = format!("{}/{owner}", cubbyhole.folder());
            for secret in self.cubbyhole.keys(storage, &folder, step.room).await? {
                step.room -= 1;
                step.batch.delete_stored(secret.to_vec());
            }
        }
        if step.room == 0 {
            step.next.push(self);
        } else if is_from_start {
            step.batch.delete(note);
        } else {
            // A request in flight may have written behind a cursor.
            step.next.push(Self::new(self.id));
        }
        Ok(())
    }
}
