//! The log's *scrub*: verifies the checksums of all records, and remembers damage until its segment
//! is purged.
//!
//! Invariant: once the newest segment is known to be damaged, the next record begins a new one, so
//! that a purge can free the damaged one.

use std::{fs::File, io};

use openraft::EntryPayload;
use rustix::fs::Advice;

use super::{
    LogStore, MAX_READ_BYTES,
    reader::SegmentReader,
    record::PAGE_BYTES,
    segments::{DamagedSegment, Segment, Segments},
};
use crate::{
    disk::{keys, throttle::ReadThrottle},
    types::{
        Membership,
        damage::{Damage, DamageKind, damage_reason},
    },
};

impl LogStore {
    /// Returns the known damage, if its segment is still in use. Cheap.
    pub(crate) fn damage(&self) -> Option<Damage> {
        let files = self.0.segments.files.lock();
        let damaged = files.damaged.as_ref()?;
        let mut live = files.live.iter();
        if !live.any(|segment| segment.number == damaged.number) {
            return None;
        }
        Some(Damage::new(DamageKind::Log, &damaged.reason))
    }

    /// Reads every record from the disk, and marks the log as damaged if a record is bad. Blocks.
    pub(crate) fn scrub(&self, throttle: ReadThrottle<'_>) -> io::Result<()> {
        let segments = &self.0.segments;
        let live = segments.files.lock().live.clone();
        let first = self.0.writer.lock().first_index;

        // Newest first, stopping at the first damage: purging that segment purges all older ones.
        let mut next_segment_first = None;
        for segment in live.iter().rev() {
            let verified = verify_segment(segments, segment, throttle).and_then(|end| {
                let is_complete = match next_segment_first {
                    None => end.offset == segment.end_offset,
                    Some(next_segment_first) => {
                        end.next_index >= next_segment_first || next_segment_first <= first
                    }
                };
                if !is_complete {
                    return Err(damaged_record_error(segment, end.offset));
                }
                Ok(())
            });

            if let Err(error) = verified {
                // A segment that was purged meanwhile may have been recycled, and so may all older
                // ones.
                let oldest = segments
                    .files
                    .lock()
                    .live
                    .first()
                    .map(|oldest_segment| oldest_segment.number);
                if oldest.is_some_and(|oldest| oldest > segment.number) {
                    return Ok(());
                }
                self.record_damage(segment.number, &error);
                return Err(error);
            }
            next_segment_first = Some(segment.first_index);
        }
        Ok(())
    }

    /// Marks the log as damaged if `error`, from a read at entry `index`, indicates damage. Returns
    /// whether it does.
    pub(crate) fn record_damage_at(&self, index: u64, error: &io::Error) -> bool {
        let index = index.max(self.0.writer.lock().first_index);
        let live = self.0.segments.files.lock().live.clone();
        let segment = live.iter().rfind(|segment| segment.first_index <= index);
        segment.is_some_and(|segment| self.record_damage(segment.number, error))
    }

    fn record_damage(&self, segment: u64, error: &io::Error) -> bool {
        let is_missing = error.kind() == io::ErrorKind::NotFound;
        if !is_missing && damage_reason(error).is_none() {
            return false;
        }
        let damaged = &mut self.0.segments.files.lock().damaged;
        if damaged
            .as_ref()
            .is_none_or(|damaged| damaged.number < segment)
        {
            let file = keys::segment_file(segment);
            *damaged = Some(DamagedSegment {
                number: segment,
                reason: format!("{file} has an unreadable record"),
            });
        }
        true
    }

    /// The newest membership in the entries from `start` on. Call it only before Raft starts.
    /// Blocks.
    pub(crate) fn last_membership(&self, start: u64) -> io::Result<Option<Membership>> {
        let mut rest = self.0.writer.lock().summary.indexes();
        rest.start = rest.start.max(start);
        let mut newest = None;
        while !rest.is_empty() {
            for entry in self.0.segments.read(rest.clone(), MAX_READ_BYTES)? {
                rest.start += 1;
                if let EntryPayload::Membership(membership) = entry.payload {
                    newest = Some(membership);
                }
            }
        }
        Ok(newest)
    }
}

/// Where the intact records of a segment end.
struct SegmentEnd {
    /// Offset after the last record.
    offset: u64,
    /// Index after the last entry.
    next_index: u64,
}

/// Verifies the records of `segment`, reading from the disk and not from the page cache.
fn verify_segment(
    segments: &Segments,
    segment: &Segment,
    throttle: ReadThrottle<'_>,
) -> io::Result<SegmentEnd> {
    let file = File::open(segments.path(segment.number))?;
    let evict = || rustix::fs::fadvise(&file, 0, None, Advice::DontNeed);
    evict()?;

    let mut reader = SegmentReader::open(&segments.dir, segment.number, ..segment.end_offset)?;
    let mut offset = 0;
    let mut next_index = segment.first_index;
    while let Some(header) = reader.read_header(offset)? {
        // This may be a write that a crash has torn. Then nothing follows it, and no entry is
        // missing.
        if reader.read_body(&header)?.is_none() {
            break;
        }
        offset = header.end_offset();
        next_index = header.next;
        throttle(header.size())?;
    }

    if offset == 0
        || reader
            .find_first_header(offset + PAGE_BYTES as u64..reader.end_offset)?
            .is_some()
    {
        return Err(damaged_record_error(segment, offset));
    }

    evict()?;
    Ok(SegmentEnd { offset, next_index })
}

fn damaged_record_error(segment: &Segment, offset: u64) -> io::Error {
    let file = keys::segment_file(segment.number);
    let reason = format!("the record at byte {offset} of {file} is damaged");
    io::Error::new(io::ErrorKind::InvalidData, reason)
}
