//! The log's files: which one holds an entry, how the newest is appended to, and how fully purged
//! ones (*spares*) are reused.
//!
//! Invariants
//! - Segments have consecutive numbers. The entries in one are contiguous: after a truncation or
//!   the installation of a snapshot, the next entry begins a new segment. So an entry is in the
//!   newest segment that begins at or before it, and no intact record of a segment in use is ever
//!   overwritten.
//! - A segment's file name is durable before anything is written to it, so after a crash no
//!   recycled file holds new records under its old name.
//! - A segment becomes a spare only when the purge that frees it is durable.

use std::{
    collections::VecDeque,
    fs::{self, File},
    io,
    ops::Range,
    os::unix::fs::FileExt,
    path::PathBuf,
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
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
    process::{IS_SIMULATED, fail, runtime::Instant},
    types::RaftEntry,
};

/// Size of a segment, unless a single record is longer. Start-up reads the newest one completely.
/// Tests and the simulation use small ones to get many segments.
pub(super) const SEGMENT_BYTES: u64 = if cfg!(test) || IS_SIMULATED {
    128 << 10
} else {
    8 << 20
};
/// Spare files that are worth keeping: as many as are filled between two snapshots.
pub(super) const MAX_SPARES: usize = 32;
/// A spare that stays unused for this long is removed, because it still holds purged entries.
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
    /// No record lies after this offset.
    pub(super) end_offset: u64,
}

/// A segment in which damage was found; see `scrub.rs`.
#[derive(Debug)]
pub(super) struct DamagedSegment {
    pub(super) number: u64,
    pub(super) reason: String,
}

/// A fully purged segment whose file is kept for recycling.
#[derive(Debug)]
pub(super) struct SpareSegment {
    number: u64,
    /// When it became a spare.
    since: Instant,
}

impl SpareSegment {
    pub(super) fn new(number: u64) -> Self {
        Self {
            number,
            since: Instant::now(),
        }
    }
}

/// The segment files in a log's directory.
#[derive(Debug, Default)]
pub(super) struct SegmentFiles {
    /// Oldest first.
    pub(super) live: Vec<Segment>,
    /// Oldest first.
    pub(super) spare: VecDeque<SpareSegment>,
    /// Bytes used by headers, padding and unused segment ends since the last append reset this
    /// counter.
    pub(super) overhead_bytes: u64,
    /// The newest segment that was found damaged.
    pub(super) damaged: Option<DamagedSegment>,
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

    /// Reads a prefix of the durable entries `indexes`: as many as fit in `max_bytes` and lie in
    /// one segment, but at least one. Blocks.
    pub(super) fn read(
        &self,
        mut indexes: Range<u64>,
        max_bytes: usize,
    ) -> io::Result<Vec<RaftEntry>> {
        let live = self.files.lock().live.clone();
        for segment in live.iter().rev() {
            if segment.first_index <= indexes.start {
                return SegmentReader::open(&self.dir, segment.number, ..segment.end_offset)?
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
        let files = self.files.lock();
        let live = files
            .live
            .iter()
            .map(|segment| segment.end_offset.max(SEGMENT_BYTES));
        live.sum::<u64>() + files.spare.len() as u64 * SEGMENT_BYTES
    }

    /// How many spares to keep, given the free disk space. Blocks.
    pub(super) fn max_spares(&self) -> io::Result<usize> {
        let disk = rustix::fs::statvfs(&self.dir)?;
        let free_bytes = disk.f_bavail.saturating_mul(disk.f_frsize);
        Ok(if free_bytes >= MIN_FREE_BYTES_FOR_SPARES {
            MAX_SPARES
        } else {
            0
        })
    }

    /// Removes spares that are too old or exceed `max_spares`. Blocks.
    pub(super) fn remove_spares(&self, max_spares: usize) -> io::Result<()> {
        let surplus = || {
            let mut files = self.files.lock();
            let is_old = files.spare.front()?.since.elapsed() > MAX_SPARE_AGE;
            if is_old || files.spare.len() > max_spares {
                files.spare.pop_front()
            } else {
                None
            }
        };
        std::iter::from_fn(surplus).try_for_each(|spare| fs::remove_file(self.path(spare.number)))
    }

    /// Opens segment `number` for writing, with its space preallocated and its name durable.
    fn open(&self, number: u64) -> io::Result<File> {
        let file = File::options()
            .write(true)
            .create(true)
            .truncate(false)
            .open(self.path(number))?;

        // Preallocation and direct I/O only improve speed, and not every file system supports them.
        for outcome in [
            match file.metadata()?.len() {
                // XFS would require free space even for blocks that are already allocated.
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

    /// Creates segment `number`, recycling a spare if there is one: overwriting changes no
    /// metadata, which a sync would have to wait for.
    fn create(&self, number: u64) -> io::Result<File> {
        let spare = self.files.lock().spare.pop_front();
        if let Some(spare) = spare {
            fs::rename(self.path(spare.number), self.path(number))?;
            fail::point("segment-recycled");
        }
        let file = self.open(number)?;
        file.set_len(SEGMENT_BYTES)?;
        fail::point("segment-created");
        Ok(file)
    }
}

/// Appends records to the newest segment. After an error it must not be used again.
pub(super) struct Appender {
    segments: Arc<Segments>,
    /// The newest segment; `None` in a log without records.
    file: Option<File>,
    last_header: LogRecordHeader,
    buffer: Vec<u8>,
}

impl Appender {
    /// Continues the log after `last`, which is the last intact record or
    /// [`LogRecordHeader::before_first_record`].
    pub(super) fn open(segments: Arc<Segments>, last: LogRecordHeader) -> io::Result<Self> {
        let file = if last.segment > 0 {
            Some(segments.open(last.segment)?)
        } else {
            None
        };
        Ok(Self {
            segments,
            file,
            last_header: last,
            buffer: Vec::new(),
        })
    }

    /// Writes one record without syncing it. `entries` must be contiguous; `summary` describes the
    /// log after them.
    pub(super) fn write(&mut self, entries: &[RaftEntry], summary: &LogSummary) -> io::Result<()> {
        let mut record = LogRecord::new(&self.last_header, entries, summary)?;
        let header = &mut record.header;
        let mut overhead = header.size() as u64 - u64::from(header.length);

        // Start a new segment if the current one is full or damaged, or the entries do not continue
        // it.
        let damaged = self
            .segments
            .files
            .lock()
            .damaged
            .as_ref()
            .map(|damaged| damaged.number);
        let fits = header.end_offset() <= SEGMENT_BYTES && damaged != Some(header.segment);
        let file = match self.file.take() {
            Some(file) if header.first == self.last_header.next && fits => file,
            previous_file => {
                overhead +=
                    previous_file.map_or(0, |_| SEGMENT_BYTES.saturating_sub(header.offset));
                header.segment += 1;
                header.offset = 0;
                self.segments.create(header.segment)?
            }
        };

        let bytes = record.encode(&mut self.buffer)?;
        match file.write_all_at(bytes, record.header.offset) {
            // On this disk direct I/O requires larger units than pages, so fall back to buffered
            // I/O.
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => {
                rustix::fs::fcntl_setfl(&file, OFlags::empty())?;
                file.write_all_at(bytes, record.header.offset)?;
            }
            written => written?,
        }
        if self.buffer.len() > MAX_RETAINED_BUFFER_BYTES {
            self.buffer = Vec::new();
        }

        self.file = Some(file);
        self.last_header = record.header;
        let number = self.last_header.segment;
        let first = self.last_header.first;
        let end = self.last_header.end_offset();
        let mut files = self.segments.files.lock();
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

    /// Syncs the written records. Segments whose entries are now all durably purged become spares.
    pub(super) fn sync(&mut self) -> io::Result<()> {
        self.file.as_ref().map_or(Ok(()), File::sync_data)?;
        let first = self.last_header.summary().indexes().start;
        let SegmentFiles { live, spare, .. } = &mut *self.segments.files.lock();
        if let Some(first_needed @ 1..) = live
            .iter()
            .rposition(|segment| segment.first_index <= first)
        {
            fail::point("purge-synced");
            spare.extend(
                live.drain(..first_needed)
                    .map(|segment| SpareSegment::new(segment.number)),
            );
        }
        Ok(())
    }
}
