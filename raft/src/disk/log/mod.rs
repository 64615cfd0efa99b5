//! The Raft log, stored in a sequence of files (*segments*).
//!
//! In: entries, votes and truncations from openraft, in order. Out: entries that are readable
//! immediately, and a callback when they are durable.
//!
//! Invariants
//! - Every change has a sequence number. Changes reach the disk in that order, so vote and entries
//!   are never reordered, and a crash preserves all changes up to some number.
//! - `append` returns when the entries can be read, before they are written. The flusher writes and
//!   syncs them on its own thread and then completes the callback. No thread that serves requests
//!   waits for the disk here.
//! - The *tail*, the newest entries in memory, keeps every entry that may not be written yet. From
//!   the tail's first entry on, the content of the files is ignored.
//! - Nothing more is written after a failed write or sync, or after a leader has shown that
//!   acknowledged entries are gone.
//!
//! Source: openraft `docs/protocol/io_ordering`; Ongaro's dissertation §10.2.1 (the leader writes
//! in parallel).

mod epoch;
pub(crate) mod existence;
mod flusher;
#[cfg(any(test, feature = "fuzz"))]
pub(crate) mod fuzz;
mod hash;
mod offline;
mod reader;
mod record;
mod recover;
mod scrub;
mod segments;
mod sizes;
mod storage;
pub(crate) mod sync_times;
mod tail;
mod witness;

use std::{collections::VecDeque, io, ops::Range, path::Path, sync::Arc};

use openraft::storage::IOFlushed;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::oneshot;

pub(crate) use self::flusher::FlushProgress;
use self::{
    flusher::{FlushWaiter, Flusher, PersistError, closed_error},
    record::{LogRecordHeader, LogSummary},
    recover::{RecoveredLog, recover},
    segments::{Appender, Segments},
    sizes::LogSizeIndex,
    tail::{LOW_LOAD_TAIL_BYTES, LogTail, TAIL_BYTES, approximate_size},
    witness::Witness,
};
use crate::{
    disk::{
        identity::{RaftIdentity, write_atomically},
        keys,
        keys::LOST_ENTRIES_MARKER_FILE,
        log::sync_times::SyncTimes,
    },
    process::{fail, metrics::instruments, runtime::spawn_blocking},
    types::{
        LogId, RaftEntry, Vote,
        error::{OpenError, REJOIN_ADVICE},
        ids::LogIndex,
    },
};

/// When more bytes than this wait to be written, the next append waits.
const MAX_QUEUED_BYTES: usize = 32 << 20;
/// Maximum bytes of entries that one read returns. It always returns at least one entry.
pub(crate) const MAX_READ_BYTES: usize = 2 << 20;

/// The Raft log. Clones share it.
#[derive(Clone)]
pub(crate) struct LogStore(Arc<LogShared>);

struct LogShared {
    segments: Arc<Segments>,
    flusher: Flusher,
    sync_times: Arc<SyncTimes>,
    writer: Mutex<LogWriter>,
}

/// An append that may not be durable yet.
struct PendingAppend {
    /// Index of its last entry.
    last_index: u64,
    change_number: u64,
}

/// The in-memory state of the log, which every write updates.
struct LogWriter {
    summary: LogSummary,
    /// Index of the first entry, present or future. openraft's log starts at 0; its storage test
    /// suite starts elsewhere.
    first_index: u64,
    /// Number of truncations and purges since the log was opened.
    removal_count: u64,
    tail: LogTail,
    sizes: LogSizeIndex,
    /// In ascending order of both index and change number.
    pending_appends: VecDeque<PendingAppend>,
    /// Every entry up to here is durable.
    durable_index: Option<u64>,
}

impl LogWriter {
    /// `stored_bytes` is the approximate size of the entries on disk.
    fn new(summary: LogSummary, stored_bytes: u64) -> Self {
        let first = summary.indexes().start;
        let durable = summary.last.map(|last| last.index);
        Self {
            summary,
            first_index: first,
            removal_count: 0,
            tail: LogTail::default(),
            sizes: durable.map_or_else(LogSizeIndex::default, |last| {
                LogSizeIndex::new(first..=last, stored_bytes)
            }),
            pending_appends: VecDeque::new(),
            durable_index: durable,
        }
    }

    /// Queues one change, which appends `entries` and results in `new_summary`. `waiter` is
    /// completed when it is durable.
    fn write(
        &mut self,
        flusher: &Flusher,
        waiter: Option<FlushWaiter>,
        mut new_summary: LogSummary,
        entries: &[RaftEntry],
    ) -> io::Result<()> {
        new_summary.change_number += 1;
        flusher.enqueue(new_summary, waiter, entries)?;
        self.tail.update(entries, new_summary.indexes());
        self.summary = new_summary;
        Ok(())
    }

    /// Removes the pending appends up to change number `durable_change`, and evicts durable entries
    /// from the tail until it fits in `tail_bytes`.
    fn advance_durable(&mut self, durable_change: u64, tail_bytes: usize) {
        while let Some(append) = self.pending_appends.front()
            && append.change_number <= durable_change
        {
            self.durable_index = self.durable_index.max(Some(append.last_index));
            self.pending_appends.pop_front();
        }
        self.tail.shrink(tail_bytes, self.durable_index);
    }
}

/// Refuses a log that [`LogStore::mark_entries_lost`] has marked.
fn check_no_lost_entries_marker(path: &Path) -> Result<(), OpenError> {
    match std::fs::read_to_string(path.join(LOST_ENTRIES_MARKER_FILE)) {
        Ok(reason) => Err(OpenError::damaged(path, reason)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(source) => Err(OpenError::io(path, source)),
    }
}

impl LogStore {
    /// Opens the log of `identity` in `path`, creating it when there is none.
    pub(crate) fn open(path: &Path, identity: &RaftIdentity) -> Result<Self, OpenError> {
        Self::open_with(path, identity, || Ok(()))
    }

    /// Opens the log of a member, which must already exist; see [`existence`].
    pub(crate) fn reopen(path: &Path, identity: &RaftIdentity) -> Result<Self, OpenError> {
        check_no_lost_entries_marker(path)?;
        let recovered = recover(path)?;
        existence::require_vote(path, recovered.last_header.as_ref())?;
        Self::resume(path, identity, recovered, || Ok(()))
    }

    /// Like [`LogStore::open`]; `before_sync` lets tests make the flusher's syncs slow or fail.
    pub(crate) fn open_with(
        path: &Path,
        identity: &RaftIdentity,
        before_sync: impl FnMut() -> io::Result<()> + Send + 'static,
    ) -> Result<Self, OpenError> {
        check_no_lost_entries_marker(path)?;
        Self::resume(path, identity, recover(path)?, before_sync)
    }

    /// Continues the log that was `recovered` from `path`.
    fn resume(
        path: &Path,
        identity: &RaftIdentity,
        recovered: RecoveredLog,
        mut before_sync: impl FnMut() -> io::Result<()> + Send + 'static,
    ) -> Result<Self, OpenError> {
        let io_error = |source| OpenError::io(path, source);
        let RecoveredLog {
            segments,
            last_header: last,
            unused_segment: unused,
        } = recovered;

        let is_new = last.is_none();
        let last = last.unwrap_or_else(|| {
            LogRecordHeader::before_first_record(keys::format_value(
                &identity.cluster_id,
                identity.raft_id,
            ))
        });
        identity.check_owns(path, &last.owner)?;
        let summary = last.summary();
        let witness = Witness::open(path, summary.change_number)?;

        if let Some(unused) = unused {
            std::fs::remove_file(segments.path(unused)).map_err(io_error)?;
        }
        let stored_bytes = segments
            .files
            .lock()
            .live
            .iter()
            .map(|segment| segment.end_offset)
            .sum();

        let segments = Arc::new(segments);
        let mut appender = Appender::open(Arc::clone(&segments), last).map_err(io_error)?;
        if is_new {
            appender.write(&[], &summary).map_err(io_error)?;
        }
        // Sync the recovered records before relying on them: the previous process may have died
        // before it synced them.
        appender.sync().map_err(io_error)?;
        // Delete the purged segments that are kept for reuse: opening the state may need the space.
        segments.remove_spares(0).map_err(io_error)?;
        witness.record(summary.change_number).map_err(io_error)?;

        let persist = Box::new(move |entries: &[RaftEntry], new_summary: &LogSummary| {
            appender
                .write(entries, new_summary)
                .map_err(PersistError::Write)?;
            before_sync().map_err(PersistError::Sync)?;
            appender.sync().map_err(PersistError::Sync)
        });

        let times = Arc::<SyncTimes>::default();
        let flusher =
            Flusher::start(persist, witness, summary, Arc::clone(&times)).map_err(io_error)?;
        Ok(Self(Arc::new(LogShared {
            segments,
            flusher,
            sync_times: times,
            writer: Mutex::new(LogWriter::new(summary, stored_bytes)),
        })))
    }

    /// The log's directory.
    pub(crate) fn path(&self) -> &Path {
        &self.0.segments.dir
    }

    /// Records that the leader has shown entry `index` to be missing, although this node had
    /// acknowledged it. Its vote could elect a leader that lacks committed entries.
    pub(crate) fn mark_entries_lost(&self, index: u64) {
        self.mark_unusable(&format!(
            "this node acknowledged entry {index} to the leader but no longer has it: its disk was \
             rolled back to an older state, or loses synced writes"
        ));
    }

    /// Nothing more is written, the node exits, and it refuses to start on this data again.
    pub(crate) fn mark_unusable(&self, reason: &str) {
        if self.0.flusher.check_not_failed().is_err() {
            return;
        }
        // Without the marker file, the next start detects the loss again only while the same leader
        // is in office.
        if let Err(error) = write_atomically(
            &self.path().join(LOST_ENTRIES_MARKER_FILE),
            reason.as_bytes(),
        ) {
            tracing::error!(%error, "failed to mark the log as rolled back");
        }
        self.0.flusher.fail(&format!("{reason}. {REJOIN_ADVICE}"));
    }

    /// The last entry's id, or the last purged one's.
    pub(crate) fn last_log_id(&self) -> Option<LogId> {
        self.0.writer.lock().summary.last
    }

    /// The last entry that is not in the log any more because a snapshot covers it.
    pub(crate) fn last_purged(&self) -> Option<LogId> {
        self.0.writer.lock().summary.purged
    }

    /// Waits until all changes queued so far are durable.
    ///
    /// # Errors
    /// When a sync has failed.
    pub(crate) async fn wait_all_durable(&self) -> io::Result<()> {
        let (tx, synced) = oneshot::channel();
        {
            let writer = self.writer()?;
            if self.progress().borrow().durable_change >= writer.summary.change_number {
                return Ok(());
            }
            let waiter = Some(FlushWaiter::Sync(tx));
            self.0.flusher.enqueue(writer.summary, waiter, &[])?;
        }
        synced.await.map_err(|_| closed_error())?
    }

    /// Id of the entry at `index`, if the log has it. Blocks.
    pub(crate) fn log_id_at(&self, index: u64) -> io::Result<Option<LogId>> {
        let in_memory = {
            let writer = self.0.writer.lock();
            if !(writer.first_index..writer.summary.indexes().end).contains(&index) {
                return Ok(None);
            }
            writer.tail.read(index..index + 1, 0)
        };
        let entries = in_memory.map_or_else(|| self.0.segments.read(index..index + 1, 0), Ok)?;
        Ok(entries.first().map(|entry| entry.log_id))
    }

    /// Id of the last entry of each leader, from entry `first` to entry `last`, by bisection.
    /// Blocks.
    fn last_log_id_of_each_leader(&self, first: LogId, last: LogId) -> io::Result<Vec<LogId>> {
        let mut last_ids = Vec::new();
        let mut spans = vec![(first, last)];
        while let Some((low, high)) = spans.pop() {
            if low.leader_id == high.leader_id {
                continue;
            }
            let index = low.index.midpoint(high.index);
            if index == low.index {
                last_ids.push(low);
                continue;
            }
            let missing_error = || io::Error::other(format!("log entry {index} is missing"));
            let middle = self.log_id_at(index)?.ok_or_else(missing_error)?;
            spans.extend([(middle, high), (low, middle)]);
        }
        last_ids.push(last);
        Ok(last_ids)
    }

    /// Whether there is neither an entry nor a vote.
    pub(crate) fn is_pristine(&self) -> bool {
        let writer = self.0.writer.lock();
        writer.summary.last.is_none() && writer.summary.vote.is_none()
    }

    /// The newest vote, durable or about to be. No other node learns of a vote before it is
    /// recorded here.
    pub(crate) fn vote(&self) -> Option<Vote> {
        self.0.writer.lock().summary.vote
    }

    /// Locks the writer. Fails if a write or a sync has failed, because no later change could be
    /// relied on to be durable.
    fn writer(&self) -> io::Result<MutexGuard<'_, LogWriter>> {
        self.0.flusher.check_not_failed()?;
        Ok(self.0.writer.lock())
    }

    /// Waits until the flusher's queue is within [`MAX_QUEUED_BYTES`].
    async fn wait_for_queue_space(&self) -> io::Result<()> {
        let flusher = &self.0.flusher;
        if flusher.queued_bytes() <= MAX_QUEUED_BYTES {
            return Ok(());
        }
        flusher
            .wait_until(|_| flusher.queued_bytes() <= MAX_QUEUED_BYTES)
            .await
    }

    fn append(
        &self,
        entries: Vec<RaftEntry>,
        callback: IOFlushed<crate::types::TypeConfig>,
    ) -> io::Result<()> {
        // The bytes of record headers and padding are added to the next entry's size, so that
        // `LogWriter::sizes` reflects disk usage.
        let mut overhead = std::mem::take(&mut self.0.segments.files.lock().overhead_bytes);
        let durable_change = self.0.flusher.progress().borrow().durable_change;

        let mut writer = self.writer()?;
        let waiter = Some(FlushWaiter::Append(callback));
        let was_empty = writer.summary.last == writer.summary.purged;
        let mut new_summary = writer.summary;
        new_summary.last = entries
            .last()
            .map(|entry| entry.log_id)
            .or(new_summary.last);
        writer.write(&self.0.flusher, waiter, new_summary, &entries)?;

        let change_number = writer.summary.change_number;
        if let (Some(first), Some(last)) = (entries.first(), entries.last()) {
            if was_empty {
                writer.first_index = first.log_id.index;
            }
            writer.pending_appends.push_back(PendingAppend {
                last_index: last.log_id.index,
                change_number,
            });
        }

        instruments().log_entries.increment(entries.len() as u64);
        for entry in entries {
            let bytes = approximate_size(&entry) as u64 + std::mem::take(&mut overhead);
            writer.sizes.append(LogIndex(entry.log_id.index), bytes);
        }
        writer.advance_durable(durable_change, TAIL_BYTES);
        Ok(())
    }

    /// Shrinks the in-memory tail until more entries are appended. Evicted entries are read from
    /// the disk.
    pub(crate) fn release_memory(&self) {
        let durable_change = self.0.flusher.progress().borrow().durable_change;
        self.0
            .writer
            .lock()
            .advance_durable(durable_change, LOW_LOAD_TAIL_BYTES);
    }

    /// Queues a change that appends and removes nothing.
    fn queue_summary_change(
        &self,
        waiter: Option<FlushWaiter>,
        change: impl FnOnce(&mut LogSummary),
    ) -> io::Result<()> {
        let mut writer = self.writer()?;
        let mut new_summary = writer.summary;
        change(&mut new_summary);
        writer.write(&self.0.flusher, waiter, new_summary, &[])
    }

    fn truncate_after(&self, last: Option<LogId>) -> io::Result<()> {
        let mut writer = self.writer()?;
        let next = last.map_or(0, |id| id.index + 1);
        if next >= writer.summary.indexes().end {
            return Ok(());
        }

        let mut new_summary = writer.summary;
        let is_after_purged = |last: &LogId| {
            new_summary
                .purged
                .is_none_or(|purged| last.index > purged.index)
        };
        new_summary.last = last.filter(is_after_purged).or(new_summary.purged);
        writer.write(&self.0.flusher, None, new_summary, &[])?;

        writer.removal_count += 1;
        writer.sizes.truncate_after(next.saturating_sub(1));
        let last_retained = next.checked_sub(1);
        writer.durable_index = writer.durable_index.min(last_retained);
        match last_retained {
            None => writer.pending_appends.clear(),
            Some(last_retained) => {
                for append in &mut writer.pending_appends {
                    append.last_index = append.last_index.min(last_retained);
                }
            }
        }
        Ok(())
    }

    /// Removes the entries up to and including `upto`, which a snapshot covers. Their files are
    /// freed once this change is durable.
    pub(crate) fn purge(&self, upto: LogId) -> io::Result<()> {
        let mut writer = self.writer()?;
        if upto.index < writer.summary.indexes().start {
            return Ok(());
        }
        let mut new_summary = writer.summary;
        let last_retained = new_summary.last.filter(|last| last.index > upto.index);
        new_summary.last = last_retained.or(Some(upto));
        new_summary.purged = Some(upto);
        writer.write(&self.0.flusher, None, new_summary, &[])?;
        writer.first_index = upto.index + 1;
        writer.removal_count += 1;
        writer.sizes.purge(upto.index);
        drop(writer);
        fail::point("purge-begun");
        Ok(())
    }

    /// Removes the files of purged entries. With `has_free_space`, some recent ones are kept to be
    /// reused as new segments.
    pub(crate) async fn remove_purged_files(&self, has_free_space: bool) -> io::Result<()> {
        let segments = Arc::clone(&self.0.segments);
        spawn_blocking(move || {
            let max_spares = if has_free_space {
                segments.max_spares()?
            } else {
                0
            };
            segments.remove_spares(max_spares)
        })
        .await
        .map_err(io::Error::other)?
    }

    /// Approximate bytes of the entries after `index`.
    pub(crate) fn bytes_after(&self, index: u64) -> u64 {
        self.0.writer.lock().sizes.bytes_after(index)
    }

    /// The lowest index after which the log has at most approximately `bytes`.
    pub(crate) fn purge_index_for_size(&self, bytes: u64) -> u64 {
        self.0.writer.lock().sizes.purge_index_for_size(bytes)
    }

    /// Reads the entries in `range` that the log has: as many as fit in `max_bytes` and come
    /// from one source, memory or disk, but at least one.
    ///
    /// # Errors
    /// A hole or a damaged record between the log's bounds.
    pub(crate) async fn read(
        &self,
        range: Range<u64>,
        max_bytes: usize,
    ) -> io::Result<Vec<RaftEntry>> {
        loop {
            let (indexes, removals) = {
                let writer = self.0.writer.lock();
                let start = range.start.max(writer.first_index);
                let end = range.end.min(writer.summary.indexes().end);
                if start >= end {
                    return Ok(Vec::new());
                }

                if let Some(entries) = writer.tail.read(start..end, max_bytes) {
                    return Ok(entries);
                }
                // Stop where the tail begins: its entries may be newer than those on disk.
                let end = writer
                    .tail
                    .first_index()
                    .map_or(end, |first| end.min(first));
                (start..end, writer.removal_count)
            };

            let segments = Arc::clone(&self.0.segments);
            let read = spawn_blocking(move || segments.read(indexes, max_bytes));
            let read = read.await.map_err(io::Error::other)?;

            // Retry if a concurrent truncation or purge may have caused the error.
            if read.is_ok() || self.0.writer.lock().removal_count == removals {
                return read;
            }
        }
    }

    /// Waits until the entry at `index`, if it was appended to this log, is durable.
    ///
    /// # Errors
    /// When a sync has failed.
    pub(crate) async fn wait_durable(&self, index: u64) -> io::Result<()> {
        let required_change = {
            let writer = self.0.writer.lock();
            let append = writer
                .pending_appends
                .iter()
                .find(|append| append.last_index >= index);
            append.map_or(0, |append| append.change_number)
        };
        self.0
            .flusher
            .wait_until(|progress| progress.durable_change >= required_change)
            .await
    }

    /// How long syncs take.
    pub(crate) fn sync_times(&self) -> &SyncTimes {
        &self.0.sync_times
    }

    /// Bytes of the log's files.
    pub(crate) fn size_bytes(&self) -> u64 {
        self.0.segments.size_bytes()
    }

    /// How far the log is durable, and whether a sync has failed.
    pub(crate) fn progress(&self) -> tokio::sync::watch::Receiver<FlushProgress> {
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
    /// Indexes of the entries that [`ReadOnlyLog::entries`] returns.
    indexes: Range<u64>,
    /// Sequence number of the last change.
    last_change: u64,
}

impl ReadOnlyLog {
    /// Opens the log in `path` without changing it.
    pub(crate) fn open(path: &Path) -> Result<Self, OpenError> {
        let RecoveredLog {
            segments,
            last_header: last,
            ..
        } = recover(path)?;
        let summary = last.map(|last| last.summary()).unwrap_or_default();
        Ok(Self {
            segments,
            indexes: summary.indexes(),
            last_change: summary.change_number,
        })
    }

    /// All entries in order, up to the first error.
    pub(crate) fn entries(&self) -> impl Iterator<Item = io::Result<RaftEntry>> + '_ {
        let mut rest = self.indexes.clone();
        let chunks = std::iter::from_fn(move || {
            if rest.is_empty() {
                return None;
            }
            let chunk = self.segments.read(rest.clone(), MAX_READ_BYTES);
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
