//! The log's files: which one holds an entry, how the newest is appended to, and how old ones are recycled.
//!
//! Invariants
//! - Segments have consecutive numbers. The entries in one are contiguous: after a truncation or a snapshot the next entry begins
//!   a new one. So an entry is in the newest segment that begins at or before it, and nothing is ever overwritten.
//! - A segment's name is durable before anything is written to it: no other file holds a record with its number.
//! - A segment becomes a spare only when the purge that frees it is durable.

use std::{
    collections::VecDeque,
    fs::{self, File},
    io,
    ops::Range,
    os::unix::fs::FileExt,
    path::PathBuf,
    sync::{Arc, Mutex},
    time::Duration,
};

use rustix::{
    fs::{FallocateFlags, OFlags},
    io::Errno,
};

use super::{
    reader::SegmentReader,
    record::{LogRecord, LogRecordHeader, LogSummary},
};
use crate::{
    disk::keys,
    process::{IS_SIMULATED, fail, lock, runtime::Instant},
    types::RaftEntry,
};

/// Bytes of a segment, unless a single record is longer. A start reads the newest one whole. Tests want many segments.
pub(super) const SEGMENT_BYTES: u64 = if cfg!(test) || IS_SIMULATED {
    128 << 10
} else {
    8 << 20
};
/// Spare files that are worth keeping: as many as are filled between two snapshots.
pub(super) const MAX_SPARES: usize = 32;
/// A spare that is not needed for so long is removed: it still holds purged entries.
const MAX_SPARE_AGE: Duration = Duration::from_secs(300);
/// With fewer free bytes on the disk no spares are kept.
const MIN_FREE_BYTES_FOR_SPARES: u64 = 4 << 30;
/// A larger write buffer is not kept for the next record.
const MAX_RETAINED_BUFFER_BYTES: usize = 2 << 20;

/// A segment that is in use.
#[derive(Clone, Copy, Debug)]
pub(super) struct Segment {
    pub(super) number: u64,
    /// Index of its first entry.
    pub(super) first_index: u64,
    /// No record lies behind this offset.
    pub(super) end_offset: u64,
}

/// The files there are.
#[derive(Debug, Default)]
pub(super) struct SegmentFiles {
    /// Oldest first.
    pub(super) live: Vec<Segment>,
    /// Numbers of the segments that hold nothing any longer, and since when; oldest first.
    pub(super) spare: VecDeque<(u64, Instant)>,
    /// Bytes used up by other things than entries since it was last taken.
    pub(super) overhead_bytes: u64,
    /// The newest segment that was found damaged, and why; see `scrub.rs`.
    pub(super) damaged: Option<(u64, String)>,
}

/// A log's directory.
#[derive(Debug)]
pub(super) struct Segments {
    pub(super) dir: PathBuf,
    /// Never held during I/O.
    pub(super) files: Mutex<SegmentFiles>,
}

impl Segments {
    pub(super) fn path(&self, number: u64) -> PathBuf {
        self.dir.join(keys::segment_file(number))
    }

    /// The first of the durable entries `indexes`: as many as fit in `max_bytes` and lie in one segment, but at least one. Blocks.
    pub(super) fn read(
        &self,
        mut indexes: Range<u64>,
        max_bytes: usize,
    ) -> io::Result<Vec<RaftEntry>> {
        let live = lock(&self.files).live.clone();
        for segment in live.iter().rev() {
            if segment.first_index <= indexes.start {
                return SegmentReader::open(&self.dir, segment.number, segment.end_offset)?
                    .read_entries(indexes, max_bytes);
            }
            indexes.end = indexes.end.min(segment.first_index);
        }
        Err(io::Error::other(format!(
            "log entry {} is in no segment",
            indexes.start
        )))
    }

    /// Bytes on the disk, spares included.
    pub(super) fn size_bytes(&self) -> u64 {
        let files = lock(&self.files);
        let live = files
            .live
            .iter()
            .map(|segment| segment.end_offset.max(SEGMENT_BYTES));
        live.sum::<u64>() + files.spare.len() as u64 * SEGMENT_BYTES
    }

    /// How many spares the disk has room for. Blocks.
    pub(super) fn max_spares(&self) -> io::Result<usize> {
        let disk = rustix::fs::statvfs(&self.dir)?;
        let free_bytes = disk.f_bavail.saturating_mul(disk.f_frsize);
        Ok(if free_bytes >= MIN_FREE_BYTES_FOR_SPARES {
            MAX_SPARES
        } else {
            0
        })
    }

    /// Removes spares that are old, or more than `keep`. Blocks.
    pub(super) fn remove_spares(&self, max_spares: usize) -> io::Result<()> {
        let surplus = || {
            let mut files = lock(&self.files);
            let is_old = files.spare.front()?.1.elapsed() > MAX_SPARE_AGE;
            if is_old || files.spare.len() > max_spares {
                files.spare.pop_front()
            } else {
                None
            }
        };
        std::iter::from_fn(surplus).try_for_each(|(number, _)| fs::remove_file(self.path(number)))
    }

    /// Opens segment `number` for writing, with its room allocated and its name durable.
    fn open(&self, number: u64) -> io::Result<File> {
        let file = File::options()
            .write(true)
            .create(true)
            .truncate(false)
            .open(self.path(number))?;
        // Both are about speed only, and not every file system has them.
        for outcome in [
            match file.metadata()?.len() {
                // XFS would want free room even for what is allocated.
                SEGMENT_BYTES.. => Ok(()),
                _ => rustix::fs::fallocate(&file, FallocateFlags::empty(), 0, SEGMENT_BYTES),
            },
            rustix::fs::fcntl_setfl(&file, OFlags::DIRECT),
        ] {
            match outcome {
                Ok(()) | Err(Errno::OPNOTSUPP | Errno::INVAL | Errno::INTR) => {}
                Err(error) => return Err(error.into()),
            }
        }
        File::open(&self.dir)?.sync_all()?;
        Ok(file)
    }

    /// Makes segment `number`, of a spare if there is one: overwriting changes no metadata, which a sync would have to wait for.
    fn create(&self, number: u64) -> io::Result<File> {
        let spare = lock(&self.files).spare.pop_front();
        if let Some((spare, _)) = spare {
            fs::rename(self.path(spare), self.path(number))?;
            fail::point("segment-recycled");
        }
        let file = self.open(number)?;
        file.set_len(SEGMENT_BYTES)?;
        fail::point("segment-created");
        Ok(file)
    }
}

/// The writing end of the log. After an error it must not be used again.
pub(super) struct Appender {
    segments: Arc<Segments>,
    /// The newest segment; `None` in a log without records.
    file: Option<File>,
    last_header: LogRecordHeader,
    buffer: Vec<u8>,
}

impl Appender {
    /// Goes on behind `last`, the last whole record or [`LogRecordHeader::origin`].
    pub(super) fn open(segments: Arc<Segments>, last: LogRecordHeader) -> io::Result<Self> {
        let file = (last.segment > 0)
            .then(|| segments.open(last.segment))
            .transpose()?;
        Ok(Self {
            segments,
            file,
            last_header: last,
            buffer: Vec::new(),
        })
    }

    /// Writes one record, not synced: contiguous `entries`, after which the log is as `after` says.
    pub(super) fn write(&mut self, entries: &[RaftEntry], summary: &LogSummary) -> io::Result<()> {
        let mut record = LogRecord::new(&self.last_header, entries, summary)?;
        let header = &mut record.header;
        let mut overhead = header.size() as u64 - u64::from(header.length);
        let damaged = lock(&self.segments.files)
            .damaged
            .as_ref()
            .map(|damage| damage.0);
        let fits = header.end_offset() <= SEGMENT_BYTES && damaged != Some(header.segment);
        let file = match self.file.take() {
            Some(file) if header.first == self.last_header.next && fits => file,
            previous_file => {
                overhead +=
                    previous_file.map_or(0, |_| SEGMENT_BYTES.saturating_sub(header.offset));
                (header.segment, header.offset) = (header.segment + 1, 0);
                self.segments.create(header.segment)?
            }
        };
        let bytes = record.encode(&mut self.buffer)?;
        match file.write_all_at(bytes, record.header.offset) {
            // Direct I/O wants larger units than pages on this disk.
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => {
                rustix::fs::fcntl_setfl(&file, OFlags::empty())?;
                file.write_all_at(bytes, record.header.offset)?;
            }
            written => written?,
        }
        if self.buffer.len() > MAX_RETAINED_BUFFER_BYTES {
            self.buffer = Vec::new();
        }
        (self.file, self.last_header) = (Some(file), record.header);
        let (number, first, end) = (
            self.last_header.segment,
            self.last_header.first,
            self.last_header.end_offset(),
        );
        let mut files = lock(&self.segments.files);
        files.overhead_bytes += overhead;
        match files.live.last_mut() {
            Some(newest) if newest.number == number => newest.end_offset = end,
            Some(_) | None => files.live.push(Segment {
                number,
                first_index: first,
                end_offset: end,
            }),
        }
        Ok(())
    }

    /// Makes what was written durable; segments that it has purged become spares.
    pub(super) fn sync(&mut self) -> io::Result<()> {
        self.file.as_ref().map_or(Ok(()), File::sync_data)?;
        let first = self.last_header.summary().indexes().start;
        let SegmentFiles { live, spare, .. } = &mut *lock(&self.segments.files);
        if let Some(first_needed @ 1..) = live
            .iter()
            .rposition(|segment| segment.first_index <= first)
        {
            fail::point("purge-synced");
            spare.extend(
                live.drain(..first_needed)
                    .map(|segment| (segment.number, Instant::now())),
            );
        }
        Ok(())
    }
}
