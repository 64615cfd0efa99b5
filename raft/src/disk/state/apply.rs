//! Applies committed commands: a pure function of the state and the command.
//!
//! In: entries in log order and a read-only view of the state before them. Out: the changes to make.
//!
//! Invariants
//! - Same state and same entry give the same changes and the same outcome on every node: no clock, no randomness.
//! - Within one batch a command sees what the commands before it changed.
//! - No request is applied twice. An id that is remembered changes nothing and gets the first outcome and answer; where a copy of it
//!   may be forgotten, the command is refused. Both depend on log indexes alone, so that removing what is forgotten (`outcomes.rs`) can
//!   be late on one node without making a difference.
//! - A command made for data that a restore has replaced since changes nothing.
//!
//! Source: Ongaro's dissertation §3.6.3 (state machine safety), §6.3 (linearizable semantics by request ids).

use std::io;

use bytes::Bytes;
use quick_cache::DefaultHashBuilder;

use crate::{
    disk::keys,
    types::{
        LogId, StoredMembership,
        command::{Applied, Command, Expect, Op, Outcome},
        restore::{RestoreStep, Staging},
    },
};

/// A command is remembered until this many log entries have followed it. Part of the replicated behaviour: every node must
/// forget at the same index.
pub(crate) const REMEMBERED_ENTRIES: u64 = 900_000;

/// Never iterated over, so its seed makes no difference between nodes.
type HashMap<K, V> = std::collections::HashMap<K, V, DefaultHashBuilder>;

/// The state before a batch.
pub(crate) trait View {
    /// Log index of the last write to `key` in `family`; `None`: nothing is stored there.
    fn mod_index(&self, family: &'static str, key: &[u8]) -> io::Result<Option<u64>>;
    /// How many restores there have been: says which family is live.
    fn restores(&self) -> u64;
    /// The restore in progress.
    fn staging(&self) -> io::Result<Option<Staging>>;
    /// What a repetition of the last command with this request id gets; it may be due to be forgotten.
    fn remembered(&self, request: &[u8; 16]) -> io::Result<Option<Applied>>;
}

/// One change to make.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    Put {
        family: &'static str,
        key: Bytes,
        mod_index: u64,
        value: Bytes,
    },
    Delete {
        family: &'static str,
        key: Bytes,
    },
    /// Empties a family that is not live.
    Clear {
        family: &'static str,
    },
    /// Records how far the restore in progress is; `None`: there is none.
    Staging(Option<Staging>),
    /// The live family is another one from here on.
    Restored {
        restores: u64,
        id: [u8; 16],
    },
    /// `applied`: what repetitions of the request get.
    Remember {
        request: [u8; 16],
        applied: Applied,
    },
}

/// What a batch of entries changes.
#[derive(Default)]
pub(crate) struct Changes {
    pub(crate) list: Vec<Change>,
    /// Id of the last entry in the batch.
    pub(crate) applied: Option<LogId>,
    /// The last membership in the batch.
    pub(crate) membership: Option<StoredMembership>,
    /// Puts in the batch, answers that go with them, and what its commands say was lost.
    pub(crate) puts: u64,
    /// What the count of puts is at least, after the batch.
    pub(crate) puts_floor: u64,
    /// Indexes of the commands that had no effect.
    pub(crate) void: Vec<u64>,
    keys: HashMap<&'static str, Overlay>,
    restores: Option<u64>,
    staging: Option<Option<Staging>>,
    requests: HashMap<[u8; 16], Applied>,
}

/// What the batch has changed in one family.
#[derive(Default)]
struct Overlay {
    /// Nothing of what was there before the batch is left.
    cleared: bool,
    keys: HashMap<Bytes, Option<u64>>,
}

impl Changes {
    /// With room for what so many entries usually change in family `live`: a table that grows hashes its long keys again.
    pub(crate) fn for_entries(entries: usize, live: &'static str) -> Self {
        let mut changes = Self::default();
        changes.list.reserve(4 * entries);
        changes.requests.reserve(entries);
        let overlay = changes.keys.entry(live).or_default();
        overlay.keys.reserve(3 * entries);
        changes
    }

    /// Takes the entry with this id into account that carries no command, or before one is applied.
    pub(crate) fn enter(&mut self, id: LogId) {
        self.applied = Some(id);
    }

    /// Applies `command`, the entry at `index`.
    pub(crate) fn apply(
        &mut self,
        view: &impl View,
        index: u64,
        command: Command,
    ) -> io::Result<Applied> {
        self.count_puts(command.lost_puts);
        let request = command.request_id;
        let counted = request != [0; 16];
        if counted {
            if let Some(first) = self.remembered(view, index, &request)? {
                return Ok(first);
            }
            // Every copy has come behind `seen_at`, so that one which is forgotten here may have been applied.
            if is_forgotten(command.seen_at, index) {
                return Ok(now(index, Outcome::Expired));
            }
        }
        let restores = self.restores(view);
        if command.restores != restores && command.restore_step().is_none() {
            // Not remembered: the same request may come again, made for the new data.
            return Ok(now(index, Outcome::Superseded));
        }
        let applied = now(index, self.outcome(view, restores, &command.ops)?);
        let mut answer = Bytes::new();
        if applied.is_applied() {
            answer = command.answer;
            self.count_puts(u64::from(!answer.is_empty()));
            for op in command.ops {
                self.write(view, index, op)?;
            }
        }
        if counted {
            let first = Applied {
                first_answer: Some(answer),
                ..applied
            };
            self.requests.insert(request, first.clone());
            self.list.push(Change::Remember {
                request,
                applied: first,
            });
        }
        Ok(applied)
    }

    fn count_puts(&mut self, more: u64) {
        self.puts = self.puts.saturating_add(more);
        if self.puts_floor > 0 {
            self.puts_floor = self.puts_floor.saturating_add(more);
        }
    }

    /// Ids of the batch's requests in log order, with what repetitions of them get.
    pub(crate) fn remembered_requests(&self) -> impl Iterator<Item = (&[u8; 16], &Applied)> {
        self.list.iter().filter_map(|change| {
            let Change::Remember { request, applied } = change else {
                return None;
            };
            Some((request, applied))
        })
    }

    /// Whether the other family is the live one after the batch so far.
    pub(crate) fn restored(&self) -> bool {
        self.restores.is_some()
    }

    fn restores(&self, view: &impl View) -> u64 {
        self.restores.unwrap_or_else(|| view.restores())
    }

    fn staging(&self, view: &impl View) -> io::Result<Option<Staging>> {
        self.staging.map_or_else(|| view.staging(), Ok)
    }

    fn outcome(&self, view: &impl View, restores: u64, ops: &[Op]) -> io::Result<Outcome> {
        let live = keys::live(restores);
        for (op, position) in ops.iter().zip(0..) {
            let holds = match op {
                Op::Check { key, expect } => {
                    let stored = self.mod_index(view, live, key)?;
                    match expect {
                        Expect::Absent => stored.is_none(),
                        Expect::ModIndex(index) => stored == Some(*index),
                    }
                }
                Op::Restore(step) => fits(step, self.staging(view)?.as_ref()),
                Op::Put { .. } | Op::Delete { .. } => true,
            };
            if !holds {
                return Ok(Outcome::CheckFailed { op: position });
            }
        }
        Ok(Outcome::Applied)
    }

    fn mod_index(
        &self,
        view: &impl View,
        family: &'static str,
        key: &Bytes,
    ) -> io::Result<Option<u64>> {
        match self.keys.get(family) {
            Some(overlay) if overlay.cleared => {
                Ok(overlay.keys.get(key).copied().unwrap_or_default())
            }
            Some(overlay) => match overlay.keys.get(key) {
                Some(changed) => Ok(*changed),
                None => view.mod_index(family, key),
            },
            None => view.mod_index(family, key),
        }
    }

    fn write(&mut self, view: &impl View, index: u64, op: Op) -> io::Result<()> {
        match op {
            Op::Put { key, value } => {
                self.count_puts(1);
                let family = keys::live(self.restores(view));
                self.put(family, index, key, value);
            }
            Op::Delete { key } => {
                let family = keys::live(self.restores(view));
                let overlay = self.keys.entry(family).or_default();
                overlay.keys.insert(key.clone(), None);
                self.list.push(Change::Delete { family, key });
            }
            Op::Restore(step) => self.step(view, index, step)?,
            Op::Check { .. } => {}
        }
        Ok(())
    }

    fn put(&mut self, family: &'static str, index: u64, key: Bytes, value: Bytes) {
        let overlay = self.keys.entry(family).or_default();
        overlay.keys.insert(key.clone(), Some(index));
        self.list.push(Change::Put {
            family,
            key,
            mod_index: index,
            value,
        });
    }

    /// Carries out a step that fits.
    fn step(&mut self, view: &impl View, index: u64, step: RestoreStep) -> io::Result<()> {
        let restores = self.restores(view);
        let family = keys::staging(restores);
        match step {
            RestoreStep::Begin { id } => {
                let cleared = Overlay {
                    cleared: true,
                    ..Overlay::default()
                };
                self.keys.insert(family, cleared);
                self.list.push(Change::Clear { family });
                self.stage(Some(Staging::new(id)));
            }
            RestoreStep::Chunk { rows, .. } => {
                let Some(mut staging) = self.staging(view)? else {
                    return Ok(());
                };
                staging.next += 1;
                for (key, value) in rows {
                    staging.sum.add(&key, &value);
                    self.put(family, index, key, value);
                }
                self.stage(Some(staging));
            }
            RestoreStep::Commit { id, puts, .. } => {
                self.stage(None);
                self.restores = Some(restores + 1);
                self.puts_floor = self.puts_floor.max(puts);
                let restores = restores + 1;
                self.list.push(Change::Restored { restores, id });
            }
            RestoreStep::Abort { .. } => self.stage(None),
        }
        Ok(())
    }

    fn stage(&mut self, staging: Option<Staging>) {
        self.staging = Some(staging);
        self.list.push(Change::Staging(staging));
    }

    fn remembered(
        &self,
        view: &impl View,
        index: u64,
        request: &[u8; 16],
    ) -> io::Result<Option<Applied>> {
        #[cfg(feature = "simulation")]
        if crate::simulated::Bug::ForgottenRequests.is_planted() {
            return Ok(None);
        }
        let found = match self.requests.get(request) {
            Some(found) => Some(found.clone()),
            None => view.remembered(request)?,
        };
        Ok(found.filter(|first| !is_forgotten(first.index, index)))
    }
}

/// What became of the command at `index`, which repeats none.
fn now(index: u64, outcome: Outcome) -> Applied {
    Applied {
        index,
        outcome,
        first_answer: None,
    }
}

/// Whether the entry at `index` knows nothing any more of the command at index `first`.
pub(super) fn is_forgotten(first: u64, index: u64) -> bool {
    index.saturating_sub(first) >= REMEMBERED_ENTRIES
}

/// Whether `step` may be carried out on what is staged.
fn fits(step: &RestoreStep, staged: Option<&Staging>) -> bool {
    match step {
        RestoreStep::Begin { .. } => true,
        RestoreStep::Chunk { id, seq, .. } => {
            staged.is_some_and(|staged| staged.id == *id && staged.next == *seq)
        }
        RestoreStep::Commit {
            id, rows, checksum, ..
        } => staged.is_some_and(|staged| {
            staged.id == *id && staged.sum.rows == *rows && staged.sum.checksum == *checksum
        }),
        RestoreStep::Abort { id } => staged.is_some_and(|staged| staged.id == *id),
    }
}

#[cfg(test)]
mod tests;
