//! The newest entries of the log, in memory.

use std::{collections::VecDeque, ops::Range};

use openraft::EntryPayload;

use crate::types::RaftEntry;

/// Bytes of recent entries kept in memory: replication and apply normally never touch the disk.
pub(super) const TAIL_BYTES: usize = 8 << 20;
/// The tail's size limit while the write load is low.
pub(super) const LOW_LOAD_TAIL_BYTES: usize = 256 << 10;

/// The newest entries, contiguous up to the last.
#[derive(Default)]
pub(super) struct LogTail {
    entries: VecDeque<RaftEntry>,
    bytes: usize,
}

impl LogTail {
    /// Appends `entries`, and drops those that are not among `indexes`.
    pub(super) fn update(&mut self, entries: &[RaftEntry], indexes: Range<u64>) {
        self.bytes += entries.iter().map(approximate_size).sum::<usize>();
        self.entries.extend(entries.iter().cloned());
        self.truncate_from(indexes.end);
        while self
            .first_index()
            .is_some_and(|first| first < indexes.start)
        {
            self.pop_front();
        }
    }

    /// Approximate memory of the entries.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn as_slice(&mut self) -> &[RaftEntry] {
        self.entries.make_contiguous()
    }

    /// Evicts the oldest entries until at most `bytes` remain. The last entry and those after
    /// `durable` always stay.
    pub(super) fn shrink(&mut self, bytes: usize, durable: Option<u64>) {
        while self.bytes > bytes
            && self.entries.len() > 1
            && self
                .first_index()
                .is_some_and(|first| Some(first) <= durable)
        {
            self.pop_front();
        }
    }

    /// Index of the first entry.
    pub(super) fn first_index(&self) -> Option<u64> {
        self.entries.front().map(|entry| entry.log_id.index)
    }

    fn pop_front(&mut self) {
        if let Some(entry) = self.entries.pop_front() {
            self.bytes = self.bytes.saturating_sub(approximate_size(&entry));
        }
    }

    fn truncate_from(&mut self, next: u64) {
        while self
            .entries
            .back()
            .is_some_and(|entry| entry.log_id.index >= next)
        {
            if let Some(entry) = self.entries.pop_back() {
                self.bytes = self.bytes.saturating_sub(approximate_size(&entry));
            }
        }
    }

    /// The entries in `range`, as many as fit in `max_bytes`; `None` if the tail does not reach
    /// back to its start.
    pub(super) fn read(&self, range: Range<u64>, max_bytes: usize) -> Option<Vec<RaftEntry>> {
        let first = self.first_index()?;
        let skip = usize::try_from(range.start.checked_sub(first)?).ok()?;
        let count = usize::try_from(range.end.saturating_sub(range.start)).ok()?;
        let mut bytes = 0;
        let entries = self
            .entries
            .iter()
            .skip(skip)
            .take(count)
            .take_while(|entry| {
                let fits = bytes == 0 || bytes + approximate_size(entry) <= max_bytes;
                bytes += approximate_size(entry);
                fits
            });
        Some(entries.cloned().collect())
    }
}

/// Approximate memory of an entry.
pub(super) fn approximate_size(entry: &RaftEntry) -> usize {
    let payload = match &entry.payload {
        EntryPayload::Blank => 0,
        EntryPayload::Normal(command) => command.0.len(),
        EntryPayload::Membership(membership) => 256 * membership.nodes().count(),
    };
    payload + size_of::<RaftEntry>()
}
