//! The Raft log in segment files of its own.
//!
//! In: entries, votes and truncations from openraft, in order. Out: entries readable at once and durable soon, with a
//! callback when they are.
//!
//! Invariants
//! - Every change has a running number; changes reach the disk in that order, so vote and entries are never reordered, and all
//!   changes up to some number are what a crash leaves.
//! - `append` returns when the entries can be read, before they are written; the flusher writes and syncs them on a thread of
//!   its own and completes the callback after. No thread that answers requests waits for the disk here.
//! - What is not written yet is in memory: the tail keeps every entry that may be, and what the files hold from the tail's
//!   first entry on does not count.
//! - After one failed write or sync, and after a leader has shown that acknowledged entries are gone, nothing is written any
//!   more.
//!
//! Source: openraft `docs/protocol/io_ordering`; Ongaro's dissertation §10.2.1 (the leader writes in parallel).

mod epoch;
pub(crate) mod existence;
mod flusher;
#[cfg(any(test, feature = "fuzz"))]
pub(crate) mod fuzz;
mod offline;
mod reader;
mod record;
mod recover;
mod scrub;
mod segments;
mod sizes;
mod storage;
mod tail;
pub(crate) mod times;
mod witness;

use std::{
    collections::VecDeque,
    io,
    path::Path,
    sync::{Arc, Mutex, MutexGuard},
};

use openraft::storage::IOFlushed;
use tokio::sync::oneshot;

pub(crate) use self::flusher::Progress;
use self::{
    flusher::{Flusher, Waiter, closed},
    record::{Head, Summary},
    recover::{Recovered, recover},
    segments::{Appender, Segments},
    sizes::Sizes,
    tail::{QUIET_TAIL_BYTES, TAIL_BYTES, Tail, cost},
    witness::Witness,
};
use crate::{
    disk::{
        identity::{Identity, write_atomically},
        keys,
        keys::SET_BACK_FILE,
        log::times::SyncTimes,
    },
    process::{fail, lock, metrics::instruments, runtime::spawn_blocking},
    types::{
        Entry, LogId, Vote,
        error::{OpenError, REJOIN, advice},
    },
};

/// Bytes that may wait to be written; the next append waits then.
const QUEUED_BYTES: usize = 32 << 20;
/// Bytes of entries given out at once; one entry is always given.
pub(crate) const CHUNK_BYTES: usize = 2 << 20;

/// The Raft log. Clones share it.
#[derive(Clone)]
pub(crate) struct LogStore(Arc<Shared>);

struct Shared {
    segments: Arc<Segments>,
    flusher: Flusher,
    times: Arc<SyncTimes>,
    writer: Mutex<Writer>,
}

/// Everything that changes with a write.
struct Writer {
    now: Summary,
    /// Index of the first entry there is or may be. openraft's log starts at 0; its storage suite starts elsewhere.
    first: u64,
    /// Truncations and purges in this run.
    removals: u64,
    tail: Tail,
    sizes: Sizes,
    /// Appends that may not be durable yet: (last index, number of the change), both ascending.
    pending: VecDeque<(u64, u64)>,
    /// Every entry up to here is durable.
    durable: Option<u64>,
}

impl Writer {
    /// `stored`: bytes of the entries on disk, roughly.
    fn new(now: Summary, stored: u64) -> Self {
        let (first, durable) = (now.indexes().start, now.last.map(|last| last.index));
        Self {
            now,
            first,
            removals: 0,
            tail: Tail::default(),
            sizes: durable.map_or_else(Sizes::default, |last| Sizes::new(first, last, stored)),
            pending: VecDeque::new(),
            durable,
        }
    }

    /// Queues one change, which appends `entries`; `then` is the log's state after it. `waiter` is told when it is durable.
    fn write(
        &mut self,
        flusher: &Flusher,
        waiter: Option<Waiter>,
        mut then: Summary,
        entries: &[Entry],
    ) -> io::Result<()> {
        then.number += 1;
        flusher.write(then, waiter, entries)?;
        self.tail.update(entries, then.indexes());
        self.now = then;
        Ok(())
    }

    /// Takes note of what has become durable, and keeps at most `tail_bytes` of that in memory.
    fn settle(&mut self, durable: u64, tail_bytes: usize) {
        while let Some((index, _)) = self
            .pending
            .front()
            .filter(|(_, number)| *number <= durable)
        {
            self.durable = self.durable.max(Some(*index));
            self.pending.pop_front();
        }
        self.tail.shrink(tail_bytes, self.durable);
    }
}

/// See [`LogStore::set_back`].
fn check_not_set_back(path: &Path) -> Result<(), OpenError> {
    match std::fs::read_to_string(path.join(SET_BACK_FILE)) {
        Ok(why) => Err(OpenError::Damaged {
            path: path.to_owned(),
            why,
        }),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(source) => Err(OpenError::Read {
            path: path.to_owned(),
            source,
        }),
    }
}

impl LogStore {
    /// Opens the log of `identity` in `path`, creating it when there is none.
    pub(crate) fn open(path: &Path, identity: &Identity) -> Result<Self, OpenError> {
        Self::open_with(path, identity, || Ok(()))
    }

    /// Opens the log of a member, which must be there; see [`existence`].
    pub(crate) fn reopen(path: &Path, identity: &Identity) -> Result<Self, OpenError> {
        check_not_set_back(path)?;
        let recovered = recover(path)?;
        existence::require_vote(path, recovered.last.as_ref())?;
        Self::resume(path, identity, recovered, || Ok(()))
    }

    /// Like [`LogStore::open`]; `before_sync` lets tests make the flusher's syncs slow or fail.
    pub(crate) fn open_with(
        path: &Path,
        identity: &Identity,
        before_sync: impl FnMut() -> Result<(), String> + Send + 'static,
    ) -> Result<Self, OpenError> {
        check_not_set_back(path)?;
        Self::resume(path, identity, recover(path)?, before_sync)
    }

    /// Continues the log that was `recovered` from `path`.
    fn resume(
        path: &Path,
        identity: &Identity,
        recovered: Recovered,
        mut before_sync: impl FnMut() -> Result<(), String> + Send + 'static,
    ) -> Result<Self, OpenError> {
        let read = |source| OpenError::Read {
            path: path.to_owned(),
            source,
        };
        let Recovered {
            segments,
            last,
            unused,
        } = recovered;
        let is_new = last.is_none();
        let last = last.unwrap_or_else(|| {
            Head::origin(keys::format_value(&identity.cluster_id, identity.raft_id))
        });
        identity.check_owns(path, &last.owner)?;
        let now = last.summary();
        let witness = Witness::open(path, now.number)?;
        if let Some(unused) = unused {
            std::fs::remove_file(segments.path(unused)).map_err(read)?;
        }
        let stored = lock(&segments.files)
            .live
            .iter()
            .map(|segment| segment.end)
            .sum();
        let segments = Arc::new(segments);
        let mut appender = Appender::open(Arc::clone(&segments), last).map_err(read)?;
        if is_new {
            appender.write(&[], &now).map_err(read)?;
        }
        // What was recovered must be durable before it is counted on: the last run may have died before its sync.
        appender.sync().map_err(read)?;
        // The state may need their room to open.
        segments.remove_spares(0).map_err(read)?;
        witness.record(now.number).map_err(read)?;
        let failed = |doing, error: io::Error| {
            format!("{doing} the Raft log failed: {error}{}", advice(&error))
        };
        let persist = Box::new(move |entries: &[Entry], after: &Summary| {
            appender
                .write(entries, after)
                .map_err(|error| failed("writing", error))?;
            let synced = before_sync()
                .map_err(io::Error::other)
                .and_then(|()| appender.sync());
            synced.map_err(|error| failed("syncing", error))
        });
        let times = Arc::<SyncTimes>::default();
        let flusher = Flusher::start(persist, witness, now, Arc::clone(&times)).map_err(read)?;
        Ok(Self(Arc::new(Shared {
            segments,
            flusher,
            times,
            writer: Mutex::new(Writer::new(now, stored)),
        })))
    }

    /// The log's directory.
    pub(crate) fn path(&self) -> &Path {
        &self.0.segments.dir
    }

    /// The leader has shown that entry `index`, which this node had acknowledged to it, is not there any more. Nothing is
    /// written behind that, the node ends, and does not start on these data again: its vote would count for what it has lost.
    pub(crate) fn set_back(&self, index: u64) {
        if self.0.flusher.check().is_err() {
            return;
        }
        let why = format!(
            "this node acknowledged entry {index} to the leader but no longer has it: its disk was rolled back to an older \
             state, or loses synced writes"
        );
        // Without the mark the next start finds it out anew, as long as that leader leads.
        if let Err(error) = write_atomically(&self.path().join(SET_BACK_FILE), why.as_bytes()) {
            tracing::error!(%error, "failed to mark the log as rolled back");
        }
        self.0.flusher.fail(&format!("{why}. {REJOIN}"));
    }

    /// The last entry's id, or the last purged one's.
    pub(crate) fn last(&self) -> Option<LogId> {
        lock(&self.0.writer).now.last
    }

    /// The last entry that is not in the log any more because a snapshot covers it.
    pub(crate) fn purged(&self) -> Option<LogId> {
        lock(&self.0.writer).now.purged
    }

    /// Returns once everything that was written before is durable.
    ///
    /// # Errors
    /// When a sync has failed.
    pub(crate) async fn barrier(&self) -> io::Result<()> {
        let (tx, synced) = oneshot::channel();
        {
            let writer = self.writer()?;
            if self.progress().borrow().durable >= writer.now.number {
                return Ok(());
            }
            let waiter = Some(Waiter::Sync(tx));
            self.0.flusher.write(writer.now, waiter, &[])?;
        }
        synced.await.map_err(|_| closed())?
    }

    /// Id of the entry at `index`, if the log has it. Blocks.
    pub(crate) fn id_at(&self, index: u64) -> io::Result<Option<LogId>> {
        let in_memory = {
            let writer = lock(&self.0.writer);
            if !(writer.first..writer.now.indexes().end).contains(&index) {
                return Ok(None);
            }
            writer.tail.read(index, index + 1, 0)
        };
        let entries = in_memory.map_or_else(|| self.0.segments.read(index..index + 1, 0), Ok)?;
        Ok(entries.first().map(|entry| entry.log_id))
    }

    /// Id of the last entry of each leader, from entry `first` to entry `last`, by bisection. Blocks.
    fn last_of_each_leader(&self, first: LogId, last: LogId) -> io::Result<Vec<LogId>> {
        let (mut found, mut spans) = (Vec::new(), vec![(first, last)]);
        while let Some((low, high)) = spans.pop() {
            if low.leader_id == high.leader_id {
                continue;
            }
            let index = low.index.midpoint(high.index);
            if index == low.index {
                found.push(low);
                continue;
            }
            let gone = || io::Error::other(format!("log entry {index} is missing"));
            let middle = self.id_at(index)?.ok_or_else(gone)?;
            spans.extend([(middle, high), (low, middle)]);
        }
        found.push(last);
        Ok(found)
    }

    /// Whether there is neither an entry nor a vote.
    pub(crate) fn is_pristine(&self) -> bool {
        let writer = lock(&self.0.writer);
        writer.now.last.is_none() && writer.now.vote.is_none()
    }

    /// The newest vote, durable or about to be. Nobody is told of one before it is here.
    pub(crate) fn vote(&self) -> Option<Vote> {
        lock(&self.0.writer).now.vote
    }

    /// The writer, unless a write or a sync has failed: what is written behind that could only mislead.
    fn writer(&self) -> io::Result<MutexGuard<'_, Writer>> {
        self.0.flusher.check()?;
        Ok(lock(&self.0.writer))
    }

    /// Returns once there is room for more that is to be written.
    async fn room(&self) -> io::Result<()> {
        let flusher = &self.0.flusher;
        if flusher.queued() <= QUEUED_BYTES {
            return Ok(());
        }
        flusher.wait(|_| flusher.queued() <= QUEUED_BYTES).await
    }

    fn append(
        &self,
        entries: Vec<Entry>,
        callback: IOFlushed<crate::types::TypeConfig>,
    ) -> io::Result<()> {
        // The log's size is what it takes of the disk.
        let mut overhead = std::mem::take(&mut lock(&self.0.segments.files).overhead);
        let durable = self.0.flusher.progress().borrow().durable;
        let mut writer = self.writer()?;
        let waiter = Some(Waiter::Append(callback));
        let was_empty = writer.now.last == writer.now.purged;
        let mut then = writer.now;
        then.last = entries.last().map(|entry| entry.log_id).or(then.last);
        writer.write(&self.0.flusher, waiter, then, &entries)?;
        let number = writer.now.number;
        if let (Some(first), Some(last)) = (entries.first(), entries.last()) {
            if was_empty {
                writer.first = first.log_id.index;
            }
            writer.pending.push_back((last.log_id.index, number));
        }
        instruments().log_entries.increment(entries.len() as u64);
        for entry in entries {
            let bytes = cost(&entry) as u64 + std::mem::take(&mut overhead);
            writer.sizes.append(entry.log_id.index, bytes);
        }
        writer.settle(durable, TAIL_BYTES);
        Ok(())
    }

    /// Keeps few entries in memory until more are appended; who needs others reads them from the disk.
    pub(crate) fn release_memory(&self) {
        let durable = self.0.flusher.progress().borrow().durable;
        lock(&self.0.writer).settle(durable, QUIET_TAIL_BYTES);
    }

    /// Queues a change that appends and removes nothing.
    fn update(&self, waiter: Option<Waiter>, change: impl FnOnce(&mut Summary)) -> io::Result<()> {
        let mut writer = self.writer()?;
        let mut then = writer.now;
        change(&mut then);
        writer.write(&self.0.flusher, waiter, then, &[])
    }

    fn truncate_after(&self, last: Option<LogId>) -> io::Result<()> {
        let mut writer = self.writer()?;
        let next = last.map_or(0, |id| id.index + 1);
        if next >= writer.now.indexes().end {
            return Ok(());
        }
        let mut then = writer.now;
        let behind = |last: &LogId| then.purged.is_none_or(|purged| last.index > purged.index);
        then.last = last.filter(behind).or(then.purged);
        writer.write(&self.0.flusher, None, then, &[])?;
        writer.removals += 1;
        writer.sizes.truncate_after(next.saturating_sub(1));
        let kept = next.checked_sub(1);
        writer.durable = writer.durable.min(kept);
        match kept {
            None => writer.pending.clear(),
            Some(kept) => {
                let appended = writer.pending.iter_mut();
                appended.for_each(|(index, _)| *index = (*index).min(kept));
            }
        }
        Ok(())
    }

    pub(crate) fn purge(&self, upto: LogId) -> io::Result<()> {
        let mut writer = self.writer()?;
        if upto.index < writer.now.indexes().start {
            return Ok(());
        }
        let mut then = writer.now;
        let kept = then.last.filter(|last| last.index > upto.index);
        then.last = kept.or(Some(upto));
        then.purged = Some(upto);
        writer.write(&self.0.flusher, None, then, &[])?;
        writer.first = upto.index + 1;
        writer.removals += 1;
        writer.sizes.purge(upto.index);
        drop(writer);
        fail::point("purge-begun");
        Ok(())
    }

    /// Removes the files of purged entries; if the disk `has_room`, only those that are not worth recycling.
    pub(crate) async fn reclaim(&self, has_room: bool) -> io::Result<()> {
        let segments = Arc::clone(&self.0.segments);
        spawn_blocking(move || {
            let keep = if has_room {
                segments.affordable_spares()?
            } else {
                0
            };
            segments.remove_spares(keep)
        })
        .await
        .map_err(io::Error::other)?
    }

    /// Bytes of the entries after `index`, roughly.
    pub(crate) fn bytes_after(&self, index: u64) -> u64 {
        lock(&self.0.writer).sizes.after(index)
    }

    /// The lowest index after which the log has at most `bytes`, roughly.
    pub(crate) fn index_keeping(&self, bytes: u64) -> u64 {
        lock(&self.0.writer).sizes.keeping(bytes)
    }

    /// Entries from `start` on and before `end` that the log has: as many as fit in `max_bytes` and lie in one place, memory or
    /// disk, but at least one.
    ///
    /// # Errors
    /// A hole or a damaged record between the log's bounds.
    pub(crate) async fn read(
        &self,
        start: u64,
        end: u64,
        max_bytes: usize,
    ) -> io::Result<Vec<Entry>> {
        loop {
            let (indexes, removals) = {
                let writer = lock(&self.0.writer);
                let start = start.max(writer.first);
                let end = end.min(writer.now.indexes().end);
                if start >= end {
                    return Ok(Vec::new());
                }
                if let Some(entries) = writer.tail.read(start, end, max_bytes) {
                    return Ok(entries);
                }
                // What the tail has may be newer than what is written.
                let end = writer.tail.first().map_or(end, |first| end.min(first));
                (start..end, writer.removals)
            };
            let segments = Arc::clone(&self.0.segments);
            let read = spawn_blocking(move || segments.read(indexes, max_bytes));
            let read = read.await.map_err(io::Error::other)?;
            // What was truncated or purged meanwhile is not missing.
            if read.is_ok() || lock(&self.0.writer).removals == removals {
                return read;
            }
        }
    }

    /// Returns once the entry at `index`, if it was appended here, is durable here.
    ///
    /// # Errors
    /// When a sync has failed.
    pub(crate) async fn wait_durable(&self, index: u64) -> io::Result<()> {
        let wanted = {
            let writer = lock(&self.0.writer);
            let append = writer.pending.iter().find(|(last, _)| *last >= index);
            append.map_or(0, |(_, number)| *number)
        };
        self.0.flusher.wait(|now| now.durable >= wanted).await
    }

    /// How long syncs take.
    pub(crate) fn sync_times(&self) -> &SyncTimes {
        &self.0.times
    }

    /// Bytes of the log's files.
    pub(crate) fn size(&self) -> u64 {
        self.0.segments.size()
    }

    /// How far the log is durable, and whether a sync has failed.
    pub(crate) fn progress(&self) -> tokio::sync::watch::Receiver<Progress> {
        self.0.flusher.progress()
    }

    /// Makes everything durable; later changes fail. Blocks for the disk.
    pub(crate) fn close(&self) {
        self.0.flusher.stop();
    }
}

/// The log of a stopped node, for inspection.
pub(crate) struct ReadOnlyLog {
    segments: Segments,
    /// Of its entries.
    indexes: std::ops::Range<u64>,
    /// Running number of its last change.
    changes: u64,
}

impl ReadOnlyLog {
    /// Opens the log in `path` without changing it.
    pub(crate) fn open(path: &Path) -> Result<Self, OpenError> {
        let Recovered { segments, last, .. } = recover(path)?;
        let summary = last.map(|last| last.summary()).unwrap_or_default();
        Ok(Self {
            segments,
            indexes: summary.indexes(),
            changes: summary.number,
        })
    }

    /// All entries in order, up to the first error.
    pub(crate) fn entries(&self) -> impl Iterator<Item = io::Result<Entry>> + '_ {
        let mut rest = self.indexes.clone();
        let chunks = std::iter::from_fn(move || {
            let chunk =
                (!rest.is_empty()).then(|| self.segments.read(rest.clone(), CHUNK_BYTES))?;
            rest.start = chunk
                .as_ref()
                .map_or(rest.end, |chunk| rest.start + chunk.len() as u64);
            Some(chunk)
        });
        chunks.flat_map(|chunk| match chunk {
            Ok(entries) => entries.into_iter().map(Ok).collect(),
            Err(error) => vec![Err(error)],
        })
    }
}

#[cfg(test)]
mod tests;
