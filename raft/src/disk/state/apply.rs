//! Applies committed commands: a pure function of the state and the command.
//!
//! In: entries in log order and a read-only view of the state before them. Out: the changes to
//! make.
//!
//! Invariants
//! - Same state and same entry give the same changes and the same outcome on every node: no clock,
//!   no randomness.
//! - Within one batch a command sees what the commands before it changed.
//! - No request id is applied twice; the all-zero id opts out of this. A duplicate changes no data
//!   and gets the original outcome and response. If the record of an earlier copy may have expired,
//!   the command is refused. Both depend on log indexes alone, so outcomes are the same even if one
//!   node deletes expired records (`idempotency.rs`) later than another.
//! - A command that was built for data which a restore has since replaced changes no data.
//!
//! A *family* is one of the two RocksDB column families for data. One is live; a restore uploads
//! (*stages*) its data to the other, and then swaps them.
//!
//! Source: Ongaro's dissertation §3.6.3 (state machine safety), §6.3 (linearizable semantics by
//! request ids).

use std::{io, ops::RangeInclusive};

use bytes::Bytes;
use quick_cache::DefaultHashBuilder;

use crate::{
    disk::keys,
    types::{
        LogId, StoredMembership,
        command::{Applied, ApplyOutcome, Command, KeyPrecondition, Op},
        restore::{RestoreStep, StagedRestore},
    },
};

/// A command's idempotency record expires when this many log entries have followed it. This is
/// replicated behavior: it must expire at the same index on every node.
pub(crate) const IDEMPOTENCY_WINDOW_ENTRIES: u64 = 900_000;

/// Never iterated over, so its seed makes no difference between nodes.
type HashMap<K, V> = std::collections::HashMap<K, V, DefaultHashBuilder>;

/// The state before a batch.
pub(crate) trait ApplyView {
    /// Log index of the last write to `key` in `family`; `None`: nothing is stored there.
    fn mod_index(&self, family: &'static str, key: &[u8]) -> io::Result<Option<u64>>;
    /// The number of restores so far, which determines the live family.
    fn restore_count(&self) -> u64;
    /// The restore in progress.
    fn staging(&self) -> io::Result<Option<StagedRestore>>;
    /// The result to return for a duplicate of the last command with this request id. The record
    /// may already have expired.
    fn idempotency_record(&self, request_id: &[u8; 16]) -> io::Result<Option<Applied>>;
}

/// One change to make.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum StateChange {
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
    /// Records the progress of the restore in flight; `None`: there is none.
    Staging(Option<StagedRestore>),
    /// Commits a restore: the other family is live from here on.
    Restored {
        restores: u64,
        id: [u8; 16],
    },
    /// Stores `applied` as the result for duplicates of the request.
    RecordIdempotency {
        request_id: [u8; 16],
        applied: Applied,
    },
}

/// The changes of a batch of entries.
#[derive(Default)]
pub(crate) struct BatchChanges {
    pub(crate) list: Vec<StateChange>,
    /// Id of the last entry in the batch.
    pub(crate) applied: Option<LogId>,
    /// The last membership in the batch.
    pub(crate) membership: Option<StoredMembership>,
    /// What the batch adds to the [put count](crate::RaftState::put_count), which counts
    /// encryptions: its puts, its stored responses, and the [`Command::lost_puts`] of its commands.
    pub(crate) puts: u64,
    /// Lower bound of the put count after the batch, set by a restore.
    pub(crate) min_put_count: u64,
    /// Indexes of the commands that had no effect.
    pub(crate) no_effect_indexes: Vec<u64>,
    overlays: HashMap<&'static str, FamilyOverlay>,
    restore_count: Option<u64>,
    staging: Option<Option<StagedRestore>>,
    idempotency_records: HashMap<[u8; 16], Applied>,
}

/// The batch's changes to one family, which later commands in the batch must see.
#[derive(Default)]
struct FamilyOverlay {
    /// The family was cleared, so its content from before the batch is ignored.
    cleared: bool,
    /// `mod_index` of each changed key; `None`: deleted.
    keys: HashMap<Bytes, Option<u64>>,
}

impl BatchChanges {
    /// Reserves space for the typical changes of `entries` entries in family `live`, because a hash
    /// map that grows has to hash its long keys again.
    pub(crate) fn with_capacity(entries: usize, live: &'static str) -> Self {
        let mut changes = Self::default();
        changes.list.reserve(4 * entries);
        changes.idempotency_records.reserve(entries);
        let overlay = changes.overlays.entry(live).or_default();
        overlay.keys.reserve(3 * entries);
        changes
    }

    /// Records `id` as the batch's last entry. Call it for every entry, with or without a command.
    pub(crate) fn set_applied(&mut self, id: LogId) {
        self.applied = Some(id);
    }

    /// Applies `command`, the entry at `index`.
    pub(crate) fn apply(
        &mut self,
        view: &impl ApplyView,
        index: u64,
        command: Command,
    ) -> io::Result<Applied> {
        self.count_puts(command.lost_puts);

        let request_id = command.request_id;
        let has_request_id = request_id != [0; 16];
        if has_request_id {
            if let Some(original) = self.idempotency_record(view, index, &request_id)? {
                return Ok(original);
            }
            // All copies of the request are logged after the index `seen_at`. If that is outside
            // the window, a copy may have been applied and its record expired.
            if exceeds_idempotency_window(command.seen_at..=index) {
                return Ok(non_duplicate_result(index, ApplyOutcome::Expired));
            }
        }

        let restores = self.restore_count(view);
        if command.restores != restores && command.restore_step().is_none() {
            // No idempotency record: the same request may be proposed again, built for the new
            // data.
            return Ok(non_duplicate_result(index, ApplyOutcome::Superseded));
        }

        let applied =
            non_duplicate_result(index, self.evaluate_checks(view, restores, &command.ops)?);
        let mut response = Bytes::new();
        if applied.is_applied() {
            response = command.answer;
            self.count_puts(u64::from(!response.is_empty()));
            for op in command.ops {
                self.apply_op(view, index, op)?;
            }
        }

        if has_request_id {
            let original = Applied {
                first_answer: Some(response),
                ..applied
            };
            self.idempotency_records
                .insert(request_id, original.clone());
            self.list.push(StateChange::RecordIdempotency {
                request_id,
                applied: original,
            });
        }
        Ok(applied)
    }

    /// Adds `count` to the put count, and to the lower bound if a restore in this batch has set
    /// one.
    fn count_puts(&mut self, count: u64) {
        self.puts = self.puts.saturating_add(count);
        if self.min_put_count > 0 {
            self.min_put_count = self.min_put_count.saturating_add(count);
        }
    }

    /// The batch's request ids in log order, each with the result for its duplicates.
    pub(crate) fn new_idempotency_records(&self) -> impl Iterator<Item = (&[u8; 16], &Applied)> {
        self.list.iter().filter_map(|change| {
            let StateChange::RecordIdempotency {
                request_id,
                applied,
            } = change
            else {
                return None;
            };
            Some((request_id, applied))
        })
    }

    /// Whether the batch so far has committed a restore, which switches the live family.
    pub(crate) fn has_restore(&self) -> bool {
        self.restore_count.is_some()
    }

    fn restore_count(&self, view: &impl ApplyView) -> u64 {
        self.restore_count.unwrap_or_else(|| view.restore_count())
    }

    fn staging(&self, view: &impl ApplyView) -> io::Result<Option<StagedRestore>> {
        self.staging.map_or_else(|| view.staging(), Ok)
    }

    fn evaluate_checks(
        &self,
        view: &impl ApplyView,
        restores: u64,
        ops: &[Op],
    ) -> io::Result<ApplyOutcome> {
        let live = keys::live_family_after(restores);
        for (op, position) in ops.iter().zip(0..) {
            let passes = match op {
                Op::Check { key, expect } => {
                    let stored = self.mod_index(view, live, key)?;
                    match expect {
                        KeyPrecondition::Absent => stored.is_none(),
                        KeyPrecondition::ModIndex(index) => stored == Some(*index),
                    }
                }
                Op::Restore(step) => is_step_valid(step, self.staging(view)?.as_ref()),
                Op::Put { .. } | Op::Delete { .. } => true,
            };
            if !passes {
                return Ok(ApplyOutcome::CheckFailed { op: position });
            }
        }
        Ok(ApplyOutcome::Applied)
    }

    fn mod_index(
        &self,
        view: &impl ApplyView,
        family: &'static str,
        key: &Bytes,
    ) -> io::Result<Option<u64>> {
        match self.overlays.get(family) {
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

    fn apply_op(&mut self, view: &impl ApplyView, index: u64, op: Op) -> io::Result<()> {
        match op {
            Op::Put { key, value } => {
                self.count_puts(1);
                let family = keys::live_family_after(self.restore_count(view));
                self.put(family, index, key, value);
            }
            Op::Delete { key } => {
                let family = keys::live_family_after(self.restore_count(view));
                let overlay = self.overlays.entry(family).or_default();
                overlay.keys.insert(key.clone(), None);
                self.list.push(StateChange::Delete { family, key });
            }
            Op::Restore(step) => self.apply_restore_step(view, index, step)?,
            Op::Check { .. } => {}
        }
        Ok(())
    }

    fn put(&mut self, family: &'static str, index: u64, key: Bytes, value: Bytes) {
        let overlay = self.overlays.entry(family).or_default();
        overlay.keys.insert(key.clone(), Some(index));
        self.list.push(StateChange::Put {
            family,
            key,
            mod_index: index,
            value,
        });
    }

    /// Executes a step that [`is_step_valid`] has accepted.
    fn apply_restore_step(
        &mut self,
        view: &impl ApplyView,
        index: u64,
        step: RestoreStep,
    ) -> io::Result<()> {
        let restores = self.restore_count(view);
        let family = keys::staging_family_after(restores);

        match step {
            RestoreStep::Begin { id } => {
                let cleared = FamilyOverlay {
                    cleared: true,
                    ..FamilyOverlay::default()
                };
                self.overlays.insert(family, cleared);
                self.list.push(StateChange::Clear { family });
                self.set_staged_restore(Some(StagedRestore::new(id)));
            }
            RestoreStep::Chunk { rows: pairs, .. } => {
                let Some(mut staging) = self.staging(view)? else {
                    return Ok(());
                };
                staging.next_seq += 1;
                for (key, value) in pairs {
                    staging.sum.add(&key, &value);
                    self.put(family, index, key, value);
                }
                self.set_staged_restore(Some(staging));
            }
            RestoreStep::Commit { id, puts, .. } => {
                self.set_staged_restore(None);
                self.restore_count = Some(restores + 1);
                self.min_put_count = self.min_put_count.max(puts);
                let restores = restores + 1;
                self.list.push(StateChange::Restored { restores, id });
            }
            RestoreStep::Abort { .. } => self.set_staged_restore(None),
        }
        Ok(())
    }

    fn set_staged_restore(&mut self, staging: Option<StagedRestore>) {
        self.staging = Some(staging);
        self.list.push(StateChange::Staging(staging));
    }

    fn idempotency_record(
        &self,
        view: &impl ApplyView,
        index: u64,
        request_id: &[u8; 16],
    ) -> io::Result<Option<Applied>> {
        #[cfg(feature = "simulation")]
        if crate::simulated::Bug::ForgottenRequests.is_planted() {
            return Ok(None);
        }
        let record = match self.idempotency_records.get(request_id) {
            Some(record) => Some(record.clone()),
            None => view.idempotency_record(request_id)?,
        };
        Ok(record.filter(|original| !exceeds_idempotency_window(original.index..=index)))
    }
}

/// The result of the command at `index`, which is not a duplicate.
fn non_duplicate_result(index: u64, outcome: ApplyOutcome) -> Applied {
    Applied {
        index,
        outcome,
        first_answer: None,
    }
}

/// Whether the record of a command at the first of `indexes` has expired for the entry at the last.
pub(super) fn exceeds_idempotency_window(indexes: RangeInclusive<u64>) -> bool {
    indexes.end().saturating_sub(*indexes.start()) >= IDEMPOTENCY_WINDOW_ENTRIES
}

/// Whether `step` may be executed, given the `staged` restore.
fn is_step_valid(step: &RestoreStep, staged: Option<&StagedRestore>) -> bool {
    match step {
        RestoreStep::Begin { .. } => true,
        RestoreStep::Chunk { id, seq, .. } => {
            staged.is_some_and(|staged| staged.id == *id && staged.next_seq == *seq)
        }
        RestoreStep::Commit {
            id,
            rows: pair_count,
            checksum,
            ..
        } => staged.is_some_and(|staged| {
            staged.id == *id && staged.sum.rows == *pair_count && staged.sum.checksum == *checksum
        }),
        RestoreStep::Abort { id } => staged.is_some_and(|staged| staged.id == *id),
    }
}

#[cfg(test)]
mod tests;
