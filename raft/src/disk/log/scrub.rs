//! Verifies the records of the log's segments, and remembers damage until its segment is purged.
//!
//! Invariant: nothing is appended to a damaged segment, so a purge can always free it.

use std::{fs::File, io};

use openraft::EntryPayload;
use rustix::fs::Advice;

use super::{
    CHUNK_BYTES, LogStore,
    reader::Reader,
    record::PAGE,
    segments::{Segment, Segments},
};
use crate::{
    disk::{keys, meter::Meter},
    process::lock,
    types::{
        Membership,
        damage::{Damage, DamageKind, damage_in},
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
    pub(crate) fn scrub(&self, meter: Meter<'_>) -> io::Result<()> {
        let segments = &self.0.segments;
        let live = lock(&segments.files).live.clone();
        let first = lock(&self.0.writer).first;
        // Newest first: the purge that removes the newest damage removes all of it.
        let mut following = None;
        for segment in live.iter().rev() {
            let verified = verify(segments, segment, meter).and_then(|(end, next)| {
                let is_complete = match following {
                    None => end == segment.end,
                    Some(following) => next >= following || following <= first,
                };
                is_complete.then_some(()).ok_or_else(|| bad(segment, end))
            });
            if let Err(error) = verified {
                // A segment that was purged meanwhile may have been recycled, and so may all before it.
                let oldest = lock(&segments.files).live.first().map(|it| it.number);
                if oldest.is_some_and(|oldest| oldest > segment.number) {
                    return Ok(());
                }
                self.observe(segment.number, &error);
                return Err(error);
            }
            following = Some(segment.first);
        }
        Ok(())
    }

    /// Marks the log if `error`, from reading at entry `index`, says that it is damaged, and returns whether it does.
    pub(crate) fn observe_at(&self, index: u64, error: &io::Error) -> bool {
        let index = index.max(lock(&self.0.writer).first);
        let live = lock(&self.0.segments.files).live.clone();
        let segment = live.iter().rfind(|segment| segment.first <= index);
        segment.is_some_and(|segment| self.observe(segment.number, error))
    }

    fn observe(&self, segment: u64, error: &io::Error) -> bool {
        let is_missing = error.kind() == io::ErrorKind::NotFound;
        if !is_missing && damage_in(error).is_none() {
            return false;
        }
        let damaged = &mut lock(&self.0.segments.files).damaged;
        if damaged.as_ref().is_none_or(|(known, _)| *known < segment) {
            let file = keys::segment_file(segment);
            *damaged = Some((segment, format!("{file} has an unreadable record")));
        }
        true
    }

    /// The newest membership in the entries from `start` on. Only before Raft starts. Blocks.
    pub(crate) fn last_membership(&self, start: u64) -> io::Result<Option<Membership>> {
        let mut rest = lock(&self.0.writer).now.indexes();
        rest.start = rest.start.max(start);
        let mut found = None;
        while !rest.is_empty() {
            for entry in self.0.segments.read(rest.clone(), CHUNK_BYTES)? {
                rest.start += 1;
                if let EntryPayload::Membership(membership) = entry.payload {
                    found = Some(membership);
                }
            }
        }
        Ok(found)
    }
}

/// Returns the offset behind the last record of `segment`, and the index behind its last entry.
fn verify(segments: &Segments, segment: &Segment, meter: Meter<'_>) -> io::Result<(u64, u64)> {
    let file = File::open(segments.path(segment.number))?;
    let evict = || rustix::fs::fadvise(&file, 0, None, Advice::DontNeed);
    evict()?;
    let mut reader = Reader::open(&segments.dir, segment.number, segment.end)?;
    let (mut offset, mut next) = (0, segment.first);
    while let Some(head) = reader.head(offset)? {
        // It may be a write that a crash has torn; then nothing follows it, and no entry is missing.
        if reader.body(&head)?.is_none() {
            break;
        }
        (offset, next) = (head.end(), head.next);
        meter(head.size())?;
    }
    if offset == 0
        || reader
            .first_head(offset + PAGE as u64..reader.end)?
            .is_some()
    {
        return Err(bad(segment, offset));
    }
    evict()?;
    Ok((offset, next))
}

fn bad(segment: &Segment, offset: u64) -> io::Error {
    let file = keys::segment_file(segment.number);
    let why = format!("the record at byte {offset} of {file} is damaged");
    io::Error::new(io::ErrorKind::InvalidData, why)
}
