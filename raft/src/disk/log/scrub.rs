//! Verifies the records of the log's segments, and remembers damage until its segment is purged.
//!
//! Invariant: nothing is appended to a damaged segment, so a purge can always free it.

use std::{fs::File, io};

use openraft::EntryPayload;
use rustix::fs::Advice;

use super::{
    LogStore, MAX_READ_BYTES,
    reader::SegmentReader,
    record::PAGE_BYTES,
    segments::{Segment, Segments},
};
use crate::{
    disk::{keys, throttle::ReadThrottle},
    process::lock,
    types::{
        Membership,
        damage::{Damage, DamageKind, damage_reason},
    },
};

impl LogStore {
    /// Damage in a segment that is still in use. Cheap.
    pub(crate) fn damage(&self) -> Option<Damage> {
        let files = lock(&self.0.segments.files);
        let (number, reason) = files.damaged.as_ref()?;
        let is_live = files.live.iter().any(|segment| segment.number == *number);
        is_live.then(|| Damage::new(DamageKind::Log, reason))
    }

    /// Reads every record from the disk, and marks the log if one is damaged. Blocks.
    pub(crate) fn scrub(&self, meter: ReadThrottle<'_>) -> io::Result<()> {
        let segments = &self.0.segments;
        let live = lock(&segments.files).live.clone();
        let first = lock(&self.0.writer).first_index;
        // Newest first: the purge that removes the newest damage removes all of it.
        let mut next_segment_first = None;
        for segment in live.iter().rev() {
            let verified = verify_segment(segments, segment, meter).and_then(|(end, next)| {
                let is_complete = match next_segment_first {
                    None => end == segment.end_offset,
                    Some(next_segment_first) => {
                        next >= next_segment_first || next_segment_first <= first
                    }
                };
                is_complete
                    .then_some(())
                    .ok_or_else(|| damaged_record_error(segment, end))
            });
            if let Err(error) = verified {
                // A segment that was purged meanwhile may have been recycled, and so may all before it.
                let oldest = lock(&segments.files)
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

    /// Marks the log if `error`, from reading at entry `index`, says that it is damaged, and returns whether it does.
    pub(crate) fn record_damage_at(&self, index: u64, error: &io::Error) -> bool {
        let index = index.max(lock(&self.0.writer).first_index);
        let live = lock(&self.0.segments.files).live.clone();
        let segment = live.iter().rfind(|segment| segment.first_index <= index);
        segment.is_some_and(|segment| self.record_damage(segment.number, error))
    }

    fn record_damage(&self, segment: u64, error: &io::Error) -> bool {
        let is_missing = error.kind() == io::ErrorKind::NotFound;
        if !is_missing && damage_reason(error).is_none() {
            return false;
        }
        let damaged = &mut lock(&self.0.segments.files).damaged;
        if damaged
            .as_ref()
            .is_none_or(|(damaged_segment, _)| *damaged_segment < segment)
        {
            let file = keys::segment_file(segment);
            *damaged = Some((segment, format!("{file} has an unreadable record")));
        }
        true
    }

    /// The newest membership in the entries from `start` on. Only before Raft starts. Blocks.
    pub(crate) fn last_membership(&self, start: u64) -> io::Result<Option<Membership>> {
        let mut rest = lock(&self.0.writer).summary.indexes();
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

/// Returns the offset behind the last record of `segment`, and the index behind its last entry.
fn verify_segment(
    segments: &Segments,
    segment: &Segment,
    meter: ReadThrottle<'_>,
) -> io::Result<(u64, u64)> {
    let file = File::open(segments.path(segment.number))?;
    let evict = || rustix::fs::fadvise(&file, 0, None, Advice::DontNeed);
    evict()?;
    let mut reader = SegmentReader::open(&segments.dir, segment.number, segment.end_offset)?;
    let (mut offset, mut next) = (0, segment.first_index);
    while let Some(header) = reader.read_header(offset)? {
        // It may be a write that a crash has torn; then nothing follows it, and no entry is missing.
        if reader.read_body(&header)?.is_none() {
            break;
        }
        (offset, next) = (header.end_offset(), header.next);
        meter(header.size())?;
    }
    if offset == 0
        || reader
            .find_first_header(offset + PAGE_BYTES as u64..reader.end)?
            .is_some()
    {
        return Err(damaged_record_error(segment, offset));
    }
    evict()?;
    Ok((offset, next))
}

fn damaged_record_error(segment: &Segment, offset: u64) -> io::Error {
    let file = keys::segment_file(segment.number);
    let reason = format!("the record at byte {offset} of {file} is damaged");
    io::Error::new(io::ErrorKind::InvalidData, reason)
}
