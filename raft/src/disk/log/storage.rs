//! openraft's storage traits on [`LogStore`].
//!
//! The log's *summary* is what it stores besides entries: the vote, and the last, purged and
//! committed log ids.

use std::{
    fmt::Debug,
    io,
    ops::{Bound, Range, RangeBounds, RangeInclusive},
};

use futures_util::{Stream, TryStreamExt as _, stream};
use openraft::{
    LogState, OptionalSend, RaftLogReader,
    storage::{IOFlushed, RaftLogStorage},
};
use tokio::sync::oneshot;

use super::{
    LogStore, MAX_READ_BYTES,
    flusher::{FlushWaiter, closed_error},
};
use crate::{
    process::runtime::spawn_blocking,
    types::{LogId, RaftEntry, TypeConfig, Vote},
};

fn bounds(range: &impl RangeBounds<u64>) -> Range<u64> {
    let start = match range.start_bound() {
        Bound::Included(start) => *start,
        Bound::Excluded(before) => before.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(last) => last.saturating_add(1),
        Bound::Excluded(end) => *end,
        Bound::Unbounded => u64::MAX,
    };
    start..end
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<RB>(&mut self, range: RB) -> io::Result<Vec<RaftEntry>>
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let Range { start, end } = bounds(&range);
        let mut entries = self.read(start..end, usize::MAX).await?;
        // The rest may be in memory.
        while let Some(next) = entries.last().map(|last| last.log_id.index + 1)
            && next < end
        {
            let next_entries = self.read(next..end, usize::MAX).await?;
            if next_entries.is_empty() {
                break;
            }
            entries.extend(next_entries);
        }
        Ok(entries)
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        Ok(self.vote())
    }

    /// Reads entries for replication. Damage yields no entries, because an error would stop the
    /// node: openraft then sends a heartbeat and retries, until the damaged segment is purged or
    /// another node leads.
    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> io::Result<Vec<RaftEntry>> {
        match self.read(start..end, MAX_READ_BYTES).await {
            Err(error) if self.record_damage_at(start, &error) => Ok(Vec::new()),
            read => read,
        }
    }

    /// Returns the log ids at which the leader changes; called at start-up. openraft's default
    /// search makes about a hundred reads, each of which would switch to a blocking thread and
    /// back. This switches once.
    async fn get_key_log_ids(&mut self, range: RangeInclusive<LogId>) -> io::Result<Vec<LogId>> {
        let log = self.clone();
        let (first, last) = range.into_inner();
        let search = spawn_blocking(move || log.last_log_id_of_each_leader(first, last));
        search.await.map_err(io::Error::other)?
    }

    /// Reads in chunks. A running node collects the whole range, so `net/apply_backlog.rs` bounds it.
    async fn entries_stream<RB>(
        &mut self,
        range: RB,
    ) -> impl Stream<Item = io::Result<RaftEntry>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let Range { start, end } = bounds(&range);
        let chunks = stream::try_unfold((self.clone(), start), move |(log, next)| async move {
            let entries = log.read(next..end, MAX_READ_BYTES).await?;
            let rest = entries.last().map(|last| (log, last.log_id.index + 1));
            io::Result::Ok(rest.map(|rest| (stream::iter(entries.into_iter().map(Ok)), rest)))
        });
        Box::pin(chunks.try_flatten())
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        let summary = self.0.writer.lock().summary;
        Ok(LogState {
            last_purged_log_id: summary.purged,
            last_log_id: summary.last,
        })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        let (tx, synced) = oneshot::channel();
        self.queue_summary_change(Some(FlushWaiter::Sync(tx)), |summary| {
            summary.vote = Some(*vote)
        })?;
        synced.await.map_err(|_| closed_error())?
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        self.queue_summary_change(None, |summary| summary.committed = committed)
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        Ok(self.0.writer.lock().summary.committed)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = RaftEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        self.wait_for_queue_space().await?;
        Self::append(self, entries.into_iter().collect(), callback)
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        Self::truncate_after(self, last)
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        Self::purge(self, upto)
    }
}
