//! The change stream: the log's entries, without the commands that had no effect.
//!
//! The apply batch writes a row for each such command and for each restore, and [`META_TRACKED`]: the range of indexes for which these
//! rows are complete.
//!
//! Invariants
//! - The range counts only if it ends at the applied index. Version 0.1.0 applies entries without extending it, so it begins anew
//!   after that version has run, here or on the node that sent a snapshot.
//! - Rows are removed in the batch that moves the range's start past them.
//! - Entries are used only from a log that holds the applied entry, so all of them are committed.

use std::{collections::BTreeMap, fmt::Display, io, sync::Arc};

use openraft::EntryPayload;
use prost::Message;
use rocksdb::{DB, ReadOptions, WriteBatch};

use super::{
    State, apply,
    snapshot::blocking,
    stored::{Position, damaged, index_of, restored_in, tracked_since},
};
use crate::{
    disk::{
        keys::{self, CF_META, META_APPLIED, META_PUT_COUNT, META_RESTORED, META_TRACKED, be_u64},
        log::{CHUNK_BYTES, LogStore},
        rocks::cf,
    },
    types::{
        Entry, LogId,
        change::{Change, Changes, ChangesError, Effect, timeline},
        command::{Command, Op},
        epoch::Epoch,
        payload_size,
        proto::LogIdProto,
    },
};

/// What an entry counts for besides its command, bytes.
const ENTRY_OVERHEAD: usize = 32;

/// Adds what the stream needs to `batch`, which moves the state from `old` to `new`. `purged`: the last index that the log has dropped.
pub(super) fn track(
    db: &DB,
    batch: &mut WriteBatch,
    changes: &apply::Changes,
    old: &Position,
    new: &mut Position,
    purged: u64,
) -> io::Result<()> {
    let meta = cf(db, CF_META)?;
    let (before, after) = (index_of(old), index_of(new));
    let since = old.tracked_since.unwrap_or(before).max(purged.min(before));
    if since > old.tracked_since.unwrap_or(0) {
        for row_at in [keys::void_at, keys::restore_at] {
            batch.delete_range_cf(meta, row_at(0), row_at(since + 1));
        }
    }
    for index in &changes.void {
        batch.put_cf(meta, keys::void_at(*index), b"");
    }
    // A restore's commit is the last entry of its batch.
    if changes.restored() {
        batch.put_cf(meta, keys::restore_at(after), old.restored.1);
    }
    let range = [since.to_be_bytes(), after.to_be_bytes()];
    batch.put_cf(meta, META_TRACKED, range.as_flattened());
    new.tracked_since = Some(since);
    Ok(())
}

/// What the state says about the entries after an index, as of one moment.
struct Tracked {
    /// Commands without effect, as far as was asked.
    void: BTreeMap<u64, Vec<u8>>,
    /// ID of the last restore up to that index.
    restore: [u8; 16],
    /// Index of the first restore after it.
    next_restore: Option<u64>,
    puts: u64,
}

/// `None`: the rows after `after` may be incomplete.
fn tracked(db: &DB, after: u64, through: u64) -> io::Result<Option<Tracked>> {
    let (meta, snapshot) = (cf(db, CF_META)?, db.snapshot());
    let get = |key: &[u8]| snapshot.get_cf(meta, key).map_err(io::Error::other);
    let rows = |row_at: fn(u64) -> [u8; 9], last: u64| -> io::Result<BTreeMap<u64, Vec<u8>>> {
        let mut options = ReadOptions::default();
        options.set_iterate_upper_bound(row_at(last + 1));
        let mut rows = snapshot.raw_iterator_cf_opt(meta, options);
        rows.seek(row_at(after + 1));
        let mut found = BTreeMap::new();
        while let Some((key, value)) = rows.item() {
            let index = key.get(1..).and_then(be_u64);
            let index = index.ok_or_else(|| damaged("an index of the change stream"))?;
            found.insert(index, value.to_vec());
            rows.next();
        }
        rows.status().map_err(io::Error::other)?;
        Ok(found)
    };
    let applied = LogIdProto::decode(get(META_APPLIED)?.unwrap_or_default().as_slice());
    let applied = applied.map_err(|_| damaged("the applied log id"))?.index;
    let since = tracked_since(get(META_TRACKED)?.as_deref(), applied)?;
    if after < since.unwrap_or(applied) || through > applied {
        return Ok(None);
    }
    let next_restore = rows(keys::restore_at, applied)?.pop_first();
    let restore = match &next_restore {
        Some((_, previous)) => <[u8; 16]>::try_from(previous.as_slice())
            .map_err(|_| damaged("a previous restore's ID"))?,
        None => restored_in(get(META_RESTORED)?.as_deref())?.1,
    };
    let puts = get(META_PUT_COUNT)?.map_or(Some(0), |bytes| be_u64(&bytes));
    Ok(Some(Tracked {
        void: rows(keys::void_at, through)?,
        restore,
        next_restore: next_restore.map(|(index, _)| index),
        puts: puts.ok_or_else(|| damaged("the number of puts"))?,
    }))
}

impl State {
    /// Names the history that this state belongs to. Each restore and each recovery from lost quorum begins another.
    #[must_use]
    pub fn timeline(&self) -> [u8; 16] {
        self.position.borrow().timeline(&self.identity.cluster_id)
    }

    /// How many recoveries from lost quorum this state descends from.
    #[must_use]
    pub fn recoveries(&self) -> u64 {
        let applied = self.position.borrow().applied;
        Epoch::of(applied.map_or(0, |id| id.leader_id.term)).recoveries()
    }

    /// See [`crate::Raft::changes`].
    pub(crate) async fn changes(
        self: &Arc<Self>,
        log: &LogStore,
        after: u64,
        max_bytes: usize,
    ) -> Result<Changes, ChangesError> {
        let applied = self.position.borrow().applied;
        let (term, entries) = match applied {
            None if after == 0 => (0, Vec::new()),
            Some(applied) if after == applied.index => (applied.leader_id.term, Vec::new()),
            Some(applied) if after < applied.index => {
                // While a snapshot is installed, the log may still hold entries that were never committed.
                if id_at(log, applied.index).await? != applied {
                    return Err(ChangesError::Unavailable);
                }
                let term = id_at(log, after).await?.leader_id.term;
                (term, entries(log, after, applied.index, max_bytes).await?)
            }
            Some(_) | None => return Err(ChangesError::Unavailable),
        };
        let state = Arc::clone(self);
        let changes = blocking(move || Ok(state.changes_in(after, term, &entries)));
        changes.await.map_err(failed)?
    }

    /// `entries` follow the entry at `after`, which is of `term`. Blocks.
    fn changes_in(
        &self,
        after: u64,
        term: u64,
        entries: &[Entry],
    ) -> Result<Changes, ChangesError> {
        let last = entries.last().map_or(after, |entry| entry.log_id.index);
        let generation = self.generation().map_err(failed)?;
        let found = generation.watched(|| tracked(&generation.db, after, last));
        let found = found.map_err(failed)?.ok_or(ChangesError::Unavailable)?;
        let mut changes = Changes {
            changes: Vec::new(),
            through: after,
            term,
            timeline: timeline(&self.identity.cluster_id, &found.restore, term),
            put_count: found.puts,
        };
        for entry in entries {
            let (index, its_term) = (entry.log_id.index, entry.log_id.leader_id.term);
            if found.next_restore == Some(index) || Epoch::of(its_term) != Epoch::of(term) {
                if changes.through == after {
                    return Err(ChangesError::Forked);
                }
                break;
            }
            (changes.through, changes.term) = (index, its_term);
            if let EntryPayload::Normal(encoded) = &entry.payload
                && !found.void.contains_key(&index)
            {
                let (command, time_ms) = Command::decode_timed(encoded).map_err(failed)?;
                let effects: Vec<_> = command.ops.into_iter().filter_map(effect).collect();
                if !effects.is_empty() {
                    changes.changes.push(Change {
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

fn effect(op: Op) -> Option<Effect> {
    match op {
        Op::Put { key, value } => Some(Effect::Put { key, value }),
        Op::Delete { key } => Some(Effect::Delete { key }),
        Op::Check { .. } | Op::Restore(_) => None,
    }
}

/// ID of the entry at `index`, which may be the last purged one.
async fn id_at(log: &LogStore, index: u64) -> Result<LogId, ChangesError> {
    let found = log.read(index, index + 1, 0).await.map_err(failed)?;
    let id = found.first().map(|entry| entry.log_id);
    id.or_else(|| log.purged())
        .filter(|id| id.index == index)
        .ok_or(ChangesError::Unavailable)
}

/// The entries in `(after, last]`: as many as make about `max_bytes`, but at least one.
async fn entries(
    log: &LogStore,
    after: u64,
    last: u64,
    max_bytes: usize,
) -> Result<Vec<Entry>, ChangesError> {
    let (mut entries, mut next, mut room) = (Vec::new(), after + 1, max_bytes);
    while next <= last {
        let chunk = log.read(next, last + 1, room.min(CHUNK_BYTES)).await;
        let chunk = chunk.map_err(failed)?;
        if chunk.first().is_none_or(|first| first.log_id.index != next) {
            return Err(ChangesError::Unavailable);
        }
        for entry in chunk {
            let bytes = ENTRY_OVERHEAD + payload_size(&entry.payload);
            if bytes > room && !entries.is_empty() {
                return Ok(entries);
            }
            room = room.saturating_sub(bytes);
            next += 1;
            entries.push(entry);
        }
    }
    Ok(entries)
}

fn failed(error: impl Display) -> ChangesError {
    ChangesError::Failed(error.to_string())
}

#[cfg(test)]
mod tests;
