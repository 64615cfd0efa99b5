//! Reads one segment. There is no index: records are page-aligned, and each header has a checksum
//! and the record's range of log indexes, so an entry is found by binary search.
//!
//! Invariants
//! - Nothing after the given end is read, not even by the kernel's read-ahead: those pages may be
//!   being written with direct I/O, and a cached copy of them would be stale.
//!
//! A *record* is what one sync wrote: a header, and the entries with indexes `first..next`.

use std::{
    fs::File,
    io,
    ops::{Range, RangeTo},
    os::unix::fs::FileExt,
    path::Path,
};

use super::record::{self, HEADER_BYTES, LogRecordHeader, PAGE_BYTES, RecordLocation};
use crate::{disk::keys, types::RaftEntry};

/// Bytes read at once while searching.
const PROBE_BYTES: usize = 4 * PAGE_BYTES;
/// Limit of the read-ahead during sequential reads.
const MAX_READ_AHEAD_BYTES: usize = 1 << 20;

/// An open segment.
pub(super) struct SegmentReader {
    file: File,
    segment: u64,
    /// Offset at which reading stops.
    pub(super) end_offset: u64,
    /// The bytes that were read last, starting at `window_offset` in the file.
    window: Vec<u8>,
    window_offset: u64,
}

impl SegmentReader {
    /// Opens `segment` to be read within `bytes`, or to the end of its file.
    pub(super) fn open(dir: &Path, segment: u64, bytes: RangeTo<u64>) -> io::Result<Self> {
        let file = File::open(dir.join(keys::segment_file(segment)))?;
        rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::Random)?;
        let end = bytes.end.min(file.metadata()?.len());
        Ok(Self {
            file,
            segment,
            end_offset: end,
            window: Vec::new(),
            window_offset: 0,
        })
    }

    /// Reads `length` bytes at `offset`, or fewer at the end of the segment.
    fn read_bytes(&mut self, offset: u64, length: usize) -> io::Result<&[u8]> {
        let remaining =
            usize::try_from(self.end_offset.saturating_sub(offset)).unwrap_or(usize::MAX);
        let length = length.min(remaining);

        let buffered = self.window_offset..=self.window_offset + self.window.len() as u64;
        if !buffered.contains(&offset) || !buffered.contains(&(offset + length as u64)) {
            let is_sequential = buffered.contains(&offset.saturating_sub(PAGE_BYTES as u64));
            let read_ahead = if is_sequential {
                2 * self.window.len()
            } else {
                0
            };
            let window_bytes = read_ahead
                .clamp(PROBE_BYTES, MAX_READ_AHEAD_BYTES)
                .max(length)
                .min(remaining);
            self.window = vec![0; window_bytes];
            self.window_offset = offset;
            self.file.read_exact_at(&mut self.window, offset)?;
        }

        let skip = usize::try_from(offset - self.window_offset).map_err(io::Error::other)?;
        self.window
            .get(skip..skip + length)
            .ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
    }

    /// Reads the header at `offset`; `None` if there is no intact one.
    pub(super) fn read_header(&mut self, offset: u64) -> io::Result<Option<LogRecordHeader>> {
        let segment = self.segment;
        let bytes = self.read_bytes(offset, HEADER_BYTES)?;
        Ok(LogRecordHeader::decode_at(
            bytes,
            RecordLocation { segment, offset },
        ))
    }

    /// Finds the first intact header in `offsets`, whose start must be page-aligned.
    pub(super) fn find_first_header(
        &mut self,
        offsets: Range<u64>,
    ) -> io::Result<Option<LogRecordHeader>> {
        offsets
            .step_by(PAGE_BYTES)
            .find_map(|offset| self.read_header(offset).transpose())
            .transpose()
    }

    /// Reads the encoded entries that follow `header`; `None` if they are torn or damaged.
    pub(super) fn read_body(&mut self, header: &LogRecordHeader) -> io::Result<Option<&[u8]>> {
        let body = self.read_bytes(header.offset + HEADER_BYTES as u64, header.length as usize)?;
        Ok(header.matches_body(body).then_some(body))
    }

    /// Finds the header of the record that holds entry `index`.
    fn find_record(&mut self, index: u64) -> io::Result<Option<LogRecordHeader>> {
        let mut low = 0;
        let mut high = self.end_offset;
        while low < high {
            let middle = low.midpoint(high) / PAGE_BYTES as u64 * PAGE_BYTES as u64;
            match self.find_first_header(middle..high)? {
                Some(header) if header.next <= index => low = header.end_offset(),
                Some(header) if header.first <= index => return Ok(Some(header)),
                Some(_) | None => high = middle,
            }
        }
        Ok(None)
    }

    /// Reads the entries `indexes`: as many as fit in `max_bytes`, but at least one.
    ///
    /// # Errors
    /// `InvalidData` when one of them is missing or damaged.
    pub(super) fn read_entries(
        &mut self,
        indexes: Range<u64>,
        max_bytes: usize,
    ) -> io::Result<Vec<RaftEntry>> {
        let segment = self.segment;
        let damaged = |index: u64| {
            let file = keys::segment_file(segment);
            let reason = format!(
                "log entry {index} in {file} is missing or damaged. {}",
                crate::types::error::REJOIN_ADVICE
            );
            io::Error::new(io::ErrorKind::InvalidData, reason)
        };

        let mut entries = Vec::new();
        let mut bytes = 0;
        let mut next = indexes.start;
        let mut next_header = self.find_record(next)?;
        loop {
            let header = next_header.ok_or_else(|| damaged(next))?;
            let body = self.read_body(&header)?.ok_or_else(|| damaged(next))?;
            let record_entries = (header.first..header.next).zip(record::split_entries(body));
            for (_, encoded) in record_entries.filter(|(index, _)| indexes.contains(index)) {
                bytes += encoded.len();
                if bytes > max_bytes && !entries.is_empty() {
                    return Ok(entries);
                }
                entries.push(record::decode_entry(next, encoded).ok_or_else(|| damaged(next))?);
                next += 1;
            }

            if next >= indexes.end {
                return Ok(entries);
            }
            next_header = self.read_header(header.end_offset())?;
        }
    }
}
