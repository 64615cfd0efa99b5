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
    reader::Reader,
    record::{Head, Record, Summary},
};
use crate::{
    disk::keys,
    process::{SIMULATED, fail, lock, runtime::Instant},
    types::Entry,
};

/// Bytes of a segment, unless a single record is longer. A start reads the newest one whole. Tests want many segments.
pub(super) const SEGMENT: u64 = if cfg!(test) || SIMULATED {
    128 << 10
} else {
    8 << 20
};
/// Spare files that are worth keeping: as many as are filled between two snapshots.
pub(super) const SPARES: usize = 32;
/// A spare that is not needed for so long is removed: it still holds purged entries.
const SPARE_AGE: Duration = Duration::from_secs(300);
/// With fewer free bytes on the disk no spares are kept.
const PLENTY: u64 = 4 << 30;
/// A larger write buffer is not kept for the next record.
const KEPT_BUFFER: usize = 2 << 20;

/// A segment that is in use.
#[derive(Clone, Copy, Debug)]
pub(super) struct Segment {
    pub(super) number: u64,
    /// Index of its first entry.
    pub(super) first: u64,
    /// No record lies behind this offset.
    pub(super) end: u64,
}

/// The files there are.
#[derive(Debug, Default)]
pub(super) struct Files {
    /// Oldest first.
    pub(super) live: Vec<Segment>,
    /// Numbers of the segments that hold nothing any longer, and since when; oldest first.
    pub(super) spare: VecDeque<(u64, Instant)>,
    /// Bytes used up by other things than entries since it was last taken.
    pub(super) overhead: u64,
    /// The newest segment that was found damaged, and why; see `scrub.rs`.
    pub(super) damaged: Option<(u64, String)>,
}

/// A log's directory.
#[derive(Debug)]
pub(super) struct Segments {
    pub(super) dir: PathBuf,
    /// Never held during I/O.
    pub(super) files: Mutex<Files>,
}

impl Segments {
    pub(super) fn path(&self, number: u64) -> PathBuf {
        self.dir.join(keys::segment_file(number))
    }

    /// The first of the durable entries `indexes`: as many as fit in `max_bytes` and lie in one segment, but at least one. Blocks.
    pub(super) fn read(&self, mut indexes: Range<u64>, max_bytes: usize) -> io::Result<Vec<Entry>> {
        let live = lock(&self.files).live.clone();
        for segment in live.iter().rev() {
            if segment.first <= indexes.start {
                return Reader::open(&self.dir, segment.number, segment.end)?
                    .entries(indexes, max_bytes);
            }
            indexes.end = indexes.end.min(segment.first);
        }
        Err(io::Error::other(format!(
            "log entry {} is in no segment",
            indexes.start
        )))
    }

    /// Bytes on the disk, spares included.
    pub(super) fn size(&self) -> u64 {
        let files = lock(&self.files);
        let live = files.live.iter().map(|segment| segment.end.max(SEGMENT));
        live.sum::<u64>() + files.spare.len() as u64 * SEGMENT
    }

    /// How many spares the disk has room for. Blocks.
    pub(super) fn affordable_spares(&self) -> io::Result<usize> {
        let disk = rustix::fs::statvfs(&self.dir)?;
        let free = disk.f_bavail.saturating_mul(disk.f_frsize);
        Ok(if free >= PLENTY { SPARES } else { 0 })
    }

    /// Removes spares that are old, or more than `keep`. Blocks.
    pub(super) fn remove_spares(&self, keep: usize) -> io::Result<()> {
        let surplus = || {
            let mut files = lock(&self.files);
            let is_old = files.spare.front()?.1.elapsed() > SPARE_AGE;
            if is_old || files.spare.len() > keep {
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
                SEGMENT.. => Ok(()),
                _ => rustix::fs::fallocate(&file, FallocateFlags::empty(), 0, SEGMENT),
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
        file.set_len(SEGMENT)?;
        fail::point("segment-created");
        Ok(file)
    }
}

/// The writing end of the log. After an error it must not be used again.
pub(super) struct Appender {
    segments: Arc<Segments>,
    /// The newest segment; `None` in a log without records.
    file: Option<File>,
    last: Head,
    buffer: Vec<u8>,
}

impl Appender {
    /// Goes on behind `last`, the last whole record or [`Head::origin`].
    pub(super) fn open(segments: Arc<Segments>, last: Head) -> io::Result<Self> {
        let file = (last.segment > 0)
            .then(|| segments.open(last.segment))
            .transpose()?;
        Ok(Self {
            segments,
            file,
            last,
            buffer: Vec::new(),
        })
    }

    /// Writes one record, not synced: contiguous `entries`, after which the log is as `after` says.
    pub(super) fn write(&mut self, entries: &[Entry], after: &Summary) -> io::Result<()> {
        let mut record = Record::new(&self.last, entries, after)?;
        let head = &mut record.head;
        let mut overhead = head.size() as u64 - u64::from(head.length);
        let damaged = lock(&self.segments.files).damaged.as_ref().map(|it| it.0);
        let fits = head.end() <= SEGMENT && damaged != Some(head.segment);
        let file = match self.file.take() {
            Some(file) if head.first == self.last.next && fits => file,
            full => {
                overhead += full.map_or(0, |_| SEGMENT.saturating_sub(head.offset));
                (head.segment, head.offset) = (head.segment + 1, 0);
                self.segments.create(head.segment)?
            }
        };
        let bytes = record.encode(&mut self.buffer)?;
        match file.write_all_at(bytes, record.head.offset) {
            // Direct I/O wants larger units than pages on this disk.
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => {
                rustix::fs::fcntl_setfl(&file, OFlags::empty())?;
                file.write_all_at(bytes, record.head.offset)?;
            }
            written => written?,
        }
        if self.buffer.len() > KEPT_BUFFER {
            self.buffer = Vec::new();
        }
        (self.file, self.last) = (Some(file), record.head);
        let (number, first, end) = (self.last.segment, self.last.first, self.last.end());
        let mut files = lock(&self.segments.files);
        files.overhead += overhead;
        match files.live.last_mut() {
            Some(newest) if newest.number == number => newest.end = end,
            Some(_) | None => files.live.push(Segment { number, first, end }),
        }
        Ok(())
    }

    /// Makes what was written durable; segments that it has purged become spares.
    pub(super) fn sync(&mut self) -> io::Result<()> {
        self.file.as_ref().map_or(Ok(()), File::sync_data)?;
        let first = self.last.summary().indexes().start;
        let Files { live, spare, .. } = &mut *lock(&self.segments.files);
        if let Some(needed @ 1..) = live.iter().rposition(|segment| segment.first <= first) {
            fail::point("purge-synced");
            spare.extend(
                live.drain(..needed)
                    .map(|segment| (segment.number, Instant::now())),
            );
        }
        Ok(())
    }
}
