//! Applies the end of a log of format 0 to its state, in memory.
//!
//! Operations mean the same as in format 1, so the current apply code executes them. Only
//! deduplication is decided here, because the idempotency window (how long a request id is
//! remembered) differed. In format 0 it was a number of log entries. A special entry, the *window
//! command*, raised that number and added a time limit.
//!
//! Memory use grows with the log entries after the state's last flush, not with the state's size.
//!
//! Format 0 has neither a command's `answer`, the response stored for retries, nor `lost_puts`, the
//! encryptions of writes that were never applied.

use std::{
    collections::{BTreeMap, HashMap},
    io,
};

use bytes::Bytes;
use openraft::EntryPayload;
use prost::Message;
use rocksdb::{DB, Direction, IteratorMode};

use super::{
    database::{invalid_data, read_counter, read_meta},
    directory::Format0Directory,
};
use crate::{
    disk::{
        keys::{self, CF_META, be_u64},
        rocks::cf,
        state::{
            StatePosition,
            apply::{ApplyView, BatchChanges, StateChange},
            read_staged_restore, split_value,
        },
    },
    types::{
        command::{Applied, ApplyOutcome, Command, CommandError, EncodedCommand},
        ids::LogIndex,
        restore::StagedRestore,
    },
};

/// Format number of the window command, which has no operations.
const WINDOW_COMMAND: u32 = 2;
/// Idempotency window in log entries, before the window command.
const INITIAL_WINDOW_ENTRIES: u64 = 65_536;
/// Idempotency window in log entries, after the window command.
const EXTENDED_WINDOW_ENTRIES: u64 = 900_000;
/// Idempotency window in milliseconds, after the window command.
const EXTENDED_WINDOW_MS: u64 = 10 * 60 * 1000;

/// The fields of a command that the current decoder rejects or reads differently.
#[derive(Clone, PartialEq, Message)]
struct Format0CommandHeader {
    #[prost(uint32, tag = "1")]
    format: u32,
    #[prost(uint64, tag = "3")]
    proposed_at_ms: u64,
}

/// When a request was applied.
#[derive(Clone, Copy)]
struct RequestAppliedAt {
    index: u64,
    /// The replicated clock: the latest proposal time among the commands so far. `None` before the
    /// window command.
    clock_ms: Option<u64>,
}

impl RequestAppliedAt {
    fn is_in_idempotency_window(self, LogIndex(index): LogIndex, clock_ms: u64) -> bool {
        let distance = index.saturating_sub(self.index);
        match self.clock_ms {
            None => distance < INITIAL_WINDOW_ENTRIES,
            Some(applied_at_ms) => {
                distance < EXTENDED_WINDOW_ENTRIES
                    && clock_ms.saturating_sub(applied_at_ms) <= EXTENDED_WINDOW_MS
            }
        }
    }
}

/// The changes that the unapplied log entries make to the state. Also used for the current format,
/// by `disk/offline.rs`.
pub(crate) struct ReplayedChanges {
    /// The column family that is live after the replay.
    family: &'static str,
    /// The column family was cleared, so its content on disk is ignored.
    cleared: bool,
    /// `mod_index` and value of each changed key; `None`: deleted.
    changed_keys: BTreeMap<Bytes, Option<(u64, Bytes)>>,
    /// The state's [put count](crate::RaftState::put_count) after the replay.
    pub(crate) put_count: u64,
}

/// Applies every entry that the directory's state has not applied yet.
pub(super) fn replay(directory: &Format0Directory) -> io::Result<ReplayedChanges> {
    let state = &directory.state;
    let mut commands = Vec::new();
    for entry in &directory.unapplied_entries {
        if let EntryPayload::Normal(encoded) = &entry.payload {
            let index = entry.log_id.index;
            let entry_error = |error| invalid_data(format!("log entry {index}: {error}"));
            commands.push((index, decode_command(encoded).map_err(entry_error)?));
        }
    }

    let ids = commands.iter().map(|(_, (_, command))| command.request_id);
    let mut requests = applied_requests(directory, ids)?;
    let mut is_window_extended = read_meta(state, b"window", |_| Some(()))?.is_some();
    let mut clock_ms = read_counter(state, b"clock")?;

    let mut changes = BatchChanges::default();
    for (index, (header, mut command)) in commands {
        is_window_extended |= header.format == WINDOW_COMMAND;
        if is_window_extended {
            clock_ms = clock_ms.max(header.proposed_at_ms);
        }

        let id = std::mem::take(&mut command.request_id);
        let applied_at = requests.get(&id).copied().flatten();
        if let Some(applied_at) = applied_at
            && applied_at.is_in_idempotency_window(LogIndex(index), clock_ms)
        {
            continue;
        }

        let applied = changes.apply(directory, index, command)?;
        if id != [0; 16] && applied.outcome != ApplyOutcome::Superseded {
            let applied_at = RequestAppliedAt {
                index,
                clock_ms: is_window_extended.then_some(clock_ms),
            };
            requests.insert(id, Some(applied_at));
        }
    }

    Ok(ReplayedChanges::new(&directory.position, changes))
}

/// Why a log entry is not a command of format 0.
#[derive(Debug, thiserror::Error)]
enum Format0CommandError {
    #[error(transparent)]
    Header(#[from] prost::DecodeError),
    #[error(transparent)]
    Command(#[from] CommandError),
    #[error("the command has fields that format 0 does not have")]
    NewerFields,
}

fn decode_command(
    encoded: &EncodedCommand,
) -> Result<(Format0CommandHeader, Command), Format0CommandError> {
    let header = Format0CommandHeader::decode(encoded.0.clone())?;
    if header.format == WINDOW_COMMAND {
        return Ok((header, Command::default()));
    }
    let command = Command::decode(encoded)?;
    if command.lost_puts != 0 || !command.answer.is_empty() {
        return Err(Format0CommandError::NewerFields);
    }
    Ok((header, command))
}

/// Finds when the state last applied each of `ids`. Its `meta` maps `i<index u64 BE>` to
/// `request id 16 [| outcome 5 [| clock u64 BE]]`.
fn applied_requests(
    directory: &Format0Directory,
    ids: impl Iterator<Item = [u8; 16]>,
) -> io::Result<HashMap<[u8; 16], Option<RequestAppliedAt>>> {
    let mut requests: HashMap<_, _> = ids.map(|id| (id, None)).collect();
    let applied = directory.position.applied.map_or(0, |id| id.index);

    let state = &directory.state;
    let start = keys::request_key(0);
    let from = IteratorMode::From(&start, Direction::Forward);
    for pair in state.iterator_cf(cf(state, CF_META)?, from) {
        let (key, value) = pair.map_err(io::Error::other)?;
        let Some(index) = keys::request_index(&key).filter(|index| *index <= applied) else {
            break;
        };

        let (id, clock_ms) = match value.split_first_chunk::<16>() {
            Some((id, rest)) if matches!(rest.len(), 0 | 5 | 13) => {
                (id, rest.get(5..).and_then(be_u64))
            }
            _ => {
                return Err(invalid_data(format!(
                    "the request of entry {index} is malformed"
                )));
            }
        };

        if let Some(applied_at) = requests.get_mut(id) {
            *applied_at = Some(RequestAppliedAt { index, clock_ms });
        }
    }
    Ok(requests)
}

impl ApplyView for Format0Directory {
    fn mod_index(&self, family: &'static str, key: &[u8]) -> io::Result<Option<u64>> {
        let stored = self.state.get_pinned_cf(cf(&self.state, family)?, key);
        let stored = stored.map_err(io::Error::other)?;
        stored.map(|stored| Ok(split_value(&stored)?.0)).transpose()
    }

    fn restore_count(&self) -> u64 {
        self.position.last_restore.count
    }

    fn staging(&self) -> io::Result<Option<StagedRestore>> {
        read_staged_restore(&self.state)
    }

    /// Never called: [`replay`] removes the request ids.
    fn idempotency_record(&self, _: &[u8; 16]) -> io::Result<Option<Applied>> {
        Ok(None)
    }
}

impl ReplayedChanges {
    /// Collects the effect of `changes` on a state whose position is `base`.
    pub(crate) fn new(base: &StatePosition, changes: BatchChanges) -> Self {
        let mut restores = base.last_restore.count;
        for change in &changes.list {
            if let StateChange::Restored {
                restores: new_restores,
                ..
            } = change
            {
                restores = *new_restores;
            }
        }

        let puts = base.put_count.saturating_add(changes.puts);
        let puts = puts.max(changes.min_put_count);

        let live = keys::live_family_after(restores);
        let mut cleared = false;
        let mut changed_keys = BTreeMap::new();
        for change in changes.list {
            match change {
                StateChange::Put {
                    family,
                    key,
                    mod_index,
                    value,
                } if family == live => _ = changed_keys.insert(key, Some((mod_index, value))),
                StateChange::Delete { family, key } if family == live => {
                    _ = changed_keys.insert(key, None)
                }
                StateChange::Clear { family } if family == live => {
                    cleared = true;
                    changed_keys.clear();
                }
                StateChange::Put { .. }
                | StateChange::Delete { .. }
                | StateChange::Clear { .. }
                | StateChange::Staging(_)
                | StateChange::Restored { .. }
                | StateChange::RecordIdempotency { .. } => {}
            }
        }

        Self {
            family: live,
            cleared,
            changed_keys,
            put_count: puts,
        }
    }

    /// Visits the key-value pairs of `state` with the changes merged in, in key order.
    pub(crate) fn for_each_pair(
        &self,
        state: &DB,
        mut visit: impl FnMut(&[u8], u64, &[u8]) -> io::Result<()>,
    ) -> io::Result<()> {
        let written = self.changed_keys.iter();
        let written = written.filter_map(|(key, pair)| Some((key, pair.as_ref()?)));
        let mut written = written.peekable();
        if !self.cleared {
            for pair in state.iterator_cf(cf(state, self.family)?, IteratorMode::Start) {
                let (key, stored) = pair.map_err(io::Error::other)?;
                while let Some((key, (index, value))) = written.next_if(|(new, _)| ***new < *key) {
                    visit(key, *index, value)?;
                }
                if !self.changed_keys.contains_key(&*key) {
                    let (index, value) = split_value(&stored)?;
                    visit(&key, index, value)?;
                }
            }
        }
        written.try_for_each(|(key, (index, value))| visit(key, *index, value))
    }
}
