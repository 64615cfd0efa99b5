//! Changes which entities are in a group.
//!
//! Each entity that joins or leaves is rewritten, so thousands do not fit one Raft entry, and are committed in steps.
//!
//! Invariants
//! - Every ID is checked before the first step.
//! - Entities leave before the group's own record changes, and join after it. So between the steps each has the rights that it had
//!   before the request, or those that it will have.
//! - Repeating an interrupted request completes it.

use std::collections::BTreeSet;

use strongroom_kit::{Failure, Transaction};

use super::records::{Entity, by_id, members, save, stored_len};

/// Bytes that one step adds to the Raft log, roughly: a quarter of the default `max_entry_size`.
const STEP_BYTES: usize = 256 << 10;
/// What an entity adds besides its record: encrypted paths, a pointer and a condition.
const OVERHEAD_BYTES: usize = 700;
/// For a step that conflicts with logins of its entities.
const STEP_ATTEMPTS: usize = 8;

/// The entities that join or leave a group.
#[derive(Default)]
pub(super) struct Changes {
    group: String,
    /// Those that leave come first.
    moves: Vec<Move>,
}

struct Move {
    entity: String,
    joins: bool,
    bytes: usize,
}

impl Changes {
    /// What makes `ids` the members of `group`. Writes nothing.
    pub(super) async fn plan(
        store: &Transaction<'_>,
        group: &str,
        ids: Vec<String>,
    ) -> Result<Self, Failure> {
        let now = members(store, group).await?;
        let wanted: BTreeSet<_> = ids.into_iter().collect();
        let mut moves = Vec::new();
        for id in now.difference(&wanted).chain(wanted.difference(&now)) {
            let joins = wanted.contains(id);
            match stored_len::<Entity>(store, id).await? {
                Some(len) => moves.push(Move {
                    entity: id.clone(),
                    joins,
                    bytes: len + OVERHEAD_BYTES,
                }),
                None if joins => return Err(Failure::listed("invalid entity ID")),
                None => {}
            }
        }
        Ok(Self {
            group: group.to_owned(),
            moves,
        })
    }

    fn needs_steps(&self) -> bool {
        self.moves.iter().map(|one| one.bytes).sum::<usize>() > STEP_BYTES
    }

    /// If the changes need several steps, commits those in which entities leave. Returns whether it has: what the request has read is
    /// then no longer a condition of what it writes.
    pub(super) async fn leave_first(&self, store: &Transaction<'_>) -> Result<bool, Failure> {
        let (leaving, _) = self
            .moves
            .split_at(self.moves.partition_point(|one| !one.joins));
        if leaving.is_empty() || !self.needs_steps() {
            return Ok(false);
        }
        store.save().await?;
        self.commit_in_steps(store, leaving).await?;
        Ok(true)
    }

    /// Adds the changes to the transaction or, if they need several steps, commits it and then them.
    pub(super) async fn apply(&self, store: &Transaction<'_>) -> Result<(), Failure> {
        if !self.needs_steps() {
            return self.write(store, &self.moves).await;
        }
        store.save().await?;
        self.commit_in_steps(store, &self.moves).await
    }

    async fn commit_in_steps(
        &self,
        store: &Transaction<'_>,
        mut moves: &[Move],
    ) -> Result<(), Failure> {
        while !moves.is_empty() {
            let mut bytes = 0;
            let fitting = moves.iter().take_while(|one| {
                bytes += one.bytes;
                bytes <= STEP_BYTES
            });
            let (step, rest) = moves.split_at(fitting.count().max(1));
            self.commit_step(store, step).await.map_err(|cause| {
                Failure::Unavailable(format!(
                    "the members of group {} were only partly changed; repeat the request: {cause}",
                    self.group
                ))
            })?;
            moves = rest;
        }
        Ok(())
    }

    async fn commit_step(&self, store: &Transaction<'_>, moves: &[Move]) -> Result<(), Failure> {
        for _ in 0..STEP_ATTEMPTS {
            self.write(store, moves).await?;
            match store.save().await {
                Err(Failure::Overtaken) => {}
                outcome => return outcome,
            }
        }
        Err(Failure::Overtaken)
    }

    async fn write(&self, store: &Transaction<'_>, moves: &[Move]) -> Result<(), Failure> {
        let (mut before, mut after) = (Vec::new(), Vec::new());
        for Move { entity, joins, .. } in moves {
            // An entity that was deleted since is in no group.
            let Some(old) = by_id::<Entity>(store, entity).await? else {
                continue;
            };
            let mut new = old.clone();
            if *joins {
                new.groups.insert(self.group.clone());
            } else {
                new.groups.remove(&self.group);
            }
            before.push(old);
            after.push(new);
        }
        save(store, &before, &after)
    }
}
