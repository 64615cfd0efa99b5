//! Start-up: finds the end of the log, or refuses a log that has lost synced data.
//!
//! In: the log's directory, which is not changed. Out: its segments and its last intact record.
//! Only the segment with that record, and any after it, is read completely. Of older ones only the
//! first header is checked; other damage in them is found by a read or by `scrub.rs`.
//!
//! Invariants
//! - A record is written only after the previous one is synced. So only the last one can be torn,
//!   whatever the order in which its pages reached the disk, and it was never acknowledged. A
//!   broken record that is followed by another had been synced, so the log is refused as damaged.
//! - No segment is missing from the first entry on.
//!
//! A *record* is one write to a segment. Its header names the node that owns the log, and has a
//! *summary* of the log after the write, such as its range of indexes.

use std::{fs, io, path::Path};

use parking_lot::Mutex;

use super::{
    reader::SegmentReader,
    record::{LogRecordHeader, PAGE_BYTES},
    segments::{Segment, SegmentFiles, Segments, SpareSegment},
};
use crate::{disk::keys, types::error::OpenError};

/// The result of scanning a log's directory.
pub(super) struct RecoveredLog {
    pub(super) segments: Segments,
    /// `None`: a new log.
    pub(super) last_header: Option<LogRecordHeader>,
    /// A segment after `last_header` that was created but holds no intact record.
    pub(super) unused_segment: Option<u64>,
}

/// Reads and checks the log in `dir`.
pub(super) fn recover(dir: &Path) -> Result<RecoveredLog, OpenError> {
    scan(dir).map_err(|source| {
        let path = dir.to_owned();
        if source.kind() == io::ErrorKind::InvalidData {
            OpenError::damaged(path, source.to_string())
        } else {
            OpenError::Read { path, source }
        }
    })
}

fn damaged_error(segment: u64, problem: &str) -> io::Error {
    let file = keys::segment_file(segment);
    io::Error::new(io::ErrorKind::InvalidData, format!("{file}: {problem}"))
}

fn scan(dir: &Path) -> io::Result<RecoveredLog> {
    let mut numbers = Vec::new();
    for file in fs::read_dir(dir)? {
        numbers.extend(file?.file_name().to_str().and_then(keys::segment_number));
    }
    let open = |number| {
        if !numbers.contains(&number) {
            return Err(damaged_error(number, "the file is missing"));
        }
        SegmentReader::open(dir, number, ..u64::MAX)
    };

    // The newest segment may have no intact record yet. The log then ends in the previous one.
    let mut last = None;
    let mut unused = None;
    if let Some(&newest) = numbers.iter().max() {
        last = last_record(open(newest)?)?;
        unused = last.is_none().then_some(newest);
    }
    if let Some(unused @ 2..) = unused {
        let previous = last_record(open(unused - 1)?)?;
        last =
            Some(previous.ok_or_else(|| damaged_error(unused - 1, "the file contains no record"))?);
    }

    // Walk back to the segment that holds the first entry. Older files are fully purged, and are
    // kept for reuse.
    let mut files = SegmentFiles::default();
    if let Some(last) = &last {
        let indexes = last.summary().indexes();
        for number in (0..=last.segment).rev() {
            let mut reader = open(number)?;
            let header = reader
                .read_header(0)?
                .filter(|header| header.owner == last.owner);
            let first = header
                .ok_or_else(|| damaged_error(number, "its first record is damaged"))?
                .first;
            let end = if number == last.segment {
                last.end_offset()
            } else {
                reader.end_offset
            };
            files.live.push(Segment {
                number,
                first_index: first,
                end_offset: end,
            });

            if first <= indexes.start || indexes.is_empty() {
                let older = numbers.iter().filter(|older| **older < number);
                files.spare = older.copied().map(SpareSegment::new).collect();
                break;
            }
        }
        files.live.reverse();
    }

    let segments = Segments {
        dir: dir.to_owned(),
        files: Mutex::new(files),
    };
    Ok(RecoveredLog {
        segments,
        last_header: last,
        unused_segment: unused,
    })
}

/// Finds the last intact record of a segment. A damaged record that is followed by another is an
/// error.
fn last_record(mut reader: SegmentReader) -> io::Result<Option<LogRecordHeader>> {
    let mut last = None;
    let mut offset = 0;
    let mut torn = false;
    while let Some(header) = reader.read_header(offset)? {
        torn = reader.read_body(&header)?.is_none();
        if torn {
            break;
        }
        offset = header.end_offset();
        last = Some(header);
    }

    if let Some(later) = reader.find_first_header(offset + PAGE_BYTES as u64..reader.end_offset)? {
        let problem = format!("the record at byte {offset} is damaged, and it is not the last");
        return Err(damaged_error(later.segment, &problem));
    }
    if torn {
        tracing::info!(
            offset,
            "discarding an incomplete last write, such as a power failure leaves"
        );
    }
    Ok(last)
}
