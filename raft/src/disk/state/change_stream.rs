//! The change stream: the puts and deletes of committed commands, read from the log without the
//! commands that had no effect.
//!
//! The log does not show a command's outcome. So each apply batch stores a *marker* in the state
//! for each command without effect and for each restore, and [`META_TRACKED`]: the range of indexes
//! for which the markers are complete.
//!
//! Invariants
//! - The range is valid only if it ends at the applied index. Version 0.1.0 applies entries without
//!   extending it, so a new range begins after that version has run, here or on the node that sent
//!   a snapshot.
//! - Markers are removed in the batch that moves the range's start past them.
//! - Entries are used only from a log that holds the applied entry, so all of them are committed.

use std::{collections::BTreeMap, fmt::Display, io, ops::RangeInclusive, sync::Arc};

use openraft::EntryPayload;
use prost::Message;
use rocksdb::{DB, ReadOptions, WriteBatch};

use super::{
    RaftState, apply,
    snapshot::run_blocking_io,
    stored::{
        StatePosition, applied_index, damaged_error, parse_last_restore,
        parse_markers_complete_after,
    },
};
use crate::{
    disk::{
        keys::{self, CF_META, META_APPLIED, META_PUT_COUNT, META_RESTORED, META_TRACKED, be_u64},
        log::{LogStore, MAX_READ_BYTES},
        rocks::cf,
    },
    types::{
        LogId, RaftEntry,
        change::{AppliedChange, ChangeStreamBatch, ChangesError, KeyEffect, timeline_id},
        command::{Command, Op},
        epoch::Epoch,
        ids::LogIndex,
        payload_size,
        proto::LogIdProto,
    },
};

/// Bytes that each entry counts towards a read's `max_bytes`, in addition to its command.
const ENTRY_OVERHEAD_BYTES: usize = 32;

/// Adds the markers and their range to `batch`, which moves the state from `old` to `new`. `purged`
/// is the log's last purged index.
///
/// A marker is a row in `meta` for the log index of a command that had no effect, or of a restore.
/// The range is the span of indexes for which the markers are complete.
pub(super) fn write_markers(
    db: &DB,
    batch: &mut WriteBatch,
    changes: &apply::BatchChanges,
    old: &StatePosition,
    new: &mut StatePosition,
    purged: u64,
) -> io::Result<()> {
    let meta = cf(db, CF_META)?;
    let (before, after) = (applied_index(old), applied_index(new));
    let since = old
        .markers_complete_after
        .unwrap_or(before)
        .max(purged.min(before));
    if since > old.markers_complete_after.unwrap_or(0) {
        for key_at in [keys::no_effect_key, keys::restore_key] {
            batch.delete_range_cf(meta, key_at(0), key_at(since + 1));
        }
    }

    for index in &changes.no_effect_indexes {
        batch.put_cf(meta, keys::no_effect_key(*index), b"");
    }
    // A restore's commit is the last entry of its batch.
    if changes.has_restore() {
        batch.put_cf(meta, keys::restore_key(after), old.last_restore.id);
    }

    let range = [since.to_be_bytes(), after.to_be_bytes()];
    batch.put_cf(meta, META_TRACKED, range.as_flattened());
    new.markers_complete_after = Some(since);
    Ok(())
}

/// The markers for a range of entries, read from one RocksDB snapshot.
struct ChangeStreamMarkers {
    /// Commands without effect in the requested range.
    no_effect_indexes: BTreeMap<u64, Vec<u8>>,
    /// ID of the last restore before the range.
    last_restore_id: [u8; 16],
    /// Index of the first restore in or after the range.
    next_restore_index: Option<u64>,
    put_count: u64,
}

/// Reads the markers of the entries at `indexes`. Returns `None` if they may be incomplete.
fn read_markers(db: &DB, indexes: RangeInclusive<u64>) -> io::Result<Option<ChangeStreamMarkers>> {
    let (first, through) = indexes.into_inner();
    let meta = cf(db, CF_META)?;
    let snapshot = db.snapshot();
    let get = |key: &[u8]| snapshot.get_cf(meta, key).map_err(io::Error::other);
    let read_range =
        |key_at: fn(u64) -> [u8; 9], last: u64| -> io::Result<BTreeMap<u64, Vec<u8>>> {
            let mut options = ReadOptions::default();
            options.set_iterate_upper_bound(key_at(last + 1));
            let mut read_range = snapshot.raw_iterator_cf_opt(meta, options);
            read_range.seek(key_at(first));
            let mut by_index = BTreeMap::new();
            while let Some((key, value)) = read_range.item() {
                let index = key.get(1..).and_then(be_u64);
                let index = index.ok_or_else(|| damaged_error("an index of the change stream"))?;
                by_index.insert(index, value.to_vec());
                read_range.next();
            }
            read_range.status().map_err(io::Error::other)?;
            Ok(by_index)
        };

    let applied = LogIdProto::decode(get(META_APPLIED)?.unwrap_or_default().as_slice())
        .map_err(|_| damaged_error("the applied log id"))?
        .index;
    let since = parse_markers_complete_after(get(META_TRACKED)?.as_deref(), applied)?;
    if first <= since.unwrap_or(applied) || through > applied {
        return Ok(None);
    }

    // A restore's marker holds the ID of the previous restore, which was current before `first`.
    let next_restore = read_range(keys::restore_key, applied)?.pop_first();
    let restore = match &next_restore {
        Some((_, previous)) => <[u8; 16]>::try_from(previous.as_slice())
            .map_err(|_| damaged_error("a previous restore's ID"))?,
        None => parse_last_restore(get(META_RESTORED)?.as_deref())?.id,
    };

    let puts = get(META_PUT_COUNT)?.map_or(Some(0), |bytes| be_u64(&bytes));
    Ok(Some(ChangeStreamMarkers {
        no_effect_indexes: read_range(keys::no_effect_key, through)?,
        last_restore_id: restore,
        next_restore_index: next_restore.map(|(index, _)| index),
        put_count: puts.ok_or_else(|| damaged_error("the number of puts"))?,
    }))
}

impl RaftState {
    /// Identifies the history that this state belongs to. Each restore and each recovery from lost
    /// quorum starts a new one.
    #[must_use]
    pub fn timeline(&self) -> [u8; 16] {
        self.position.borrow().timeline(&self.identity.cluster_id)
    }

    /// How many recoveries from lost quorum this state descends from.
    #[must_use]
    pub fn recoveries(&self) -> u64 {
        let applied = self.position.borrow().applied;
        Epoch::from_term(applied.map_or(0, |id| id.leader_id.term)).recoveries()
    }

    /// See [`crate::Raft::changes`].
    pub(crate) async fn changes(
        self: &Arc<Self>,
        log: &LogStore,
        after: u64,
        max_bytes: usize,
    ) -> Result<ChangeStreamBatch, ChangesError> {
        let applied = self.position.borrow().applied;
        let (term, entries) = match applied {
            None if after == 0 => (0, Vec::new()),
            Some(applied) if after == applied.index => (applied.leader_id.term, Vec::new()),
            Some(applied) if after < applied.index => {
                // While a snapshot is installed, the log may still hold entries that were never
                // committed.
                if log_id_at(log, applied.index).await? != applied {
                    return Err(ChangesError::Unavailable);
                }
                let term = log_id_at(log, after).await?.leader_id.term;
                (
                    term,
                    read_entries(log, after + 1..=applied.index, max_bytes).await?,
                )
            }
            Some(_) | None => return Err(ChangesError::Unavailable),
        };

        let state = Arc::clone(self);
        let changes = run_blocking_io(move || {
            Ok(state.changes_from_entries(LogIndex(after), term, &entries))
        });
        changes.await.map_err(to_changes_error)?
    }

    /// Converts `entries` to changes. They follow the entry at `after`, whose term is `term`.
    /// Blocks.
    fn changes_from_entries(
        &self,
        LogIndex(after): LogIndex,
        term: u64,
        entries: &[RaftEntry],
    ) -> Result<ChangeStreamBatch, ChangesError> {
        let last = entries.last().map_or(after, |entry| entry.log_id.index);
        let generation = self.generation().map_err(to_changes_error)?;
        let markers =
            generation.read_recording_damage(|| read_markers(&generation.db, after + 1..=last));
        let markers = markers
            .map_err(to_changes_error)?
            .ok_or(ChangesError::Unavailable)?;

        let mut changes = ChangeStreamBatch {
            changes: Vec::new(),
            through: after,
            term,
            timeline: timeline_id(&self.identity.cluster_id, &markers.last_restore_id, term),
            put_count: markers.put_count,
        };
        for entry in entries {
            let index = entry.log_id.index;
            let entry_term = entry.log_id.leader_id.term;
            // A batch never crosses into another timeline.
            if markers.next_restore_index == Some(index)
                || Epoch::from_term(entry_term) != Epoch::from_term(term)
            {
                if changes.through == after {
                    return Err(ChangesError::Forked);
                }
                break;
            }

            changes.through = index;
            changes.term = entry_term;
            if let EntryPayload::Normal(encoded) = &entry.payload
                && !markers.no_effect_indexes.contains_key(&index)
            {
                let (command, time_ms) =
                    Command::decode_timed(encoded).map_err(to_changes_error)?;
                let effects: Vec<_> = command.ops.into_iter().filter_map(to_effect).collect();
                if !effects.is_empty() {
                    changes.changes.push(AppliedChange {
                        index,
                        time_ms,
                        effects,
                    });
                }
            }
        }
        Ok(changes)
    }
}

fn to_effect(op: Op) -> Option<KeyEffect> {
    match op {
        Op::Put { key, value } => Some(KeyEffect::Put { key, value }),
        Op::Delete { key } => Some(KeyEffect::Delete { key }),
        Op::Check { .. } | Op::Restore(_) => None,
    }
}

/// ID of the entry at `index`, which may be the last purged one.
async fn log_id_at(log: &LogStore, index: u64) -> Result<LogId, ChangesError> {
    let log_entries = log
        .read(index..index + 1, 0)
        .await
        .map_err(to_changes_error)?;
    let id = log_entries.first().map(|entry| entry.log_id);
    id.or_else(|| log.last_purged())
        .filter(|id| id.index == index)
        .ok_or(ChangesError::Unavailable)
}

/// Reads the entries at `indexes`: as many as fit in about `max_bytes`, but at least one.
async fn read_entries(
    log: &LogStore,
    indexes: RangeInclusive<u64>,
    max_bytes: usize,
) -> Result<Vec<RaftEntry>, ChangesError> {
    let mut entries = Vec::new();
    let (mut next, last) = indexes.into_inner();
    let mut remaining_bytes = max_bytes;
    while next <= last {
        let chunk = log
            .read(next..last + 1, remaining_bytes.min(MAX_READ_BYTES))
            .await
            .map_err(to_changes_error)?;
        if chunk.first().is_none_or(|first| first.log_id.index != next) {
            return Err(ChangesError::Unavailable);
        }

        for entry in chunk {
            let bytes = ENTRY_OVERHEAD_BYTES + payload_size(&entry.payload);
            if bytes > remaining_bytes && !entries.is_empty() {
                return Ok(entries);
            }
            remaining_bytes = remaining_bytes.saturating_sub(bytes);
            next += 1;
            entries.push(entry);
        }
    }
    Ok(entries)
}

fn to_changes_error(error: impl Display) -> ChangesError {
    ChangesError::Failed(error.to_string())
}

#[cfg(test)]
mod tests;
