//! Start-up: finds the end of the log, or refuses a log that has lost something which was synced.
//!
//! In: the log's directory, which is not changed. Out: its segments and its last whole record. Only the newest segment is read
//! whole; damage inside an older one is found when an entry of it is read.
//!
//! Invariants
//! - No record is written before the one before it is synced. So only the last one can be torn, whatever the order in which its
//!   pages reached the disk, and it was never acknowledged. A broken record with another behind it is damage.
//! - Every segment from the first entry on is there.

use std::{fs, io, path::Path, sync::Mutex};

use super::{
    reader::Reader,
    record::{Head, PAGE},
    segments::{Files, Segment, Segments},
};
use crate::{disk::keys, process::runtime::Instant, types::error::OpenError};

/// What a log's directory holds.
pub(super) struct Recovered {
    pub(super) segments: Segments,
    /// `None`: a new log.
    pub(super) last: Option<Head>,
    /// A segment behind `last` that was made and got no whole record.
    pub(super) unused: Option<u64>,
}

/// Reads and checks the log in `dir`.
pub(super) fn recover(dir: &Path) -> Result<Recovered, OpenError> {
    scan(dir).map_err(|source| {
        let path = dir.to_owned();
        if source.kind() == io::ErrorKind::InvalidData {
            OpenError::Damaged {
                path,
                why: source.to_string(),
            }
        } else {
            OpenError::Read { path, source }
        }
    })
}

fn damaged(segment: u64, what: &str) -> io::Error {
    let file = keys::segment_file(segment);
    io::Error::new(io::ErrorKind::InvalidData, format!("{file}: {what}"))
}

fn scan(dir: &Path) -> io::Result<Recovered> {
    let mut numbers = Vec::new();
    for file in fs::read_dir(dir)? {
        numbers.extend(file?.file_name().to_str().and_then(keys::segment_number));
    }
    let open = |number| {
        if !numbers.contains(&number) {
            return Err(damaged(number, "the file is missing"));
        }
        Reader::open(dir, number, u64::MAX)
    };
    let (mut last, mut unused) = (None, None);
    if let Some(&newest) = numbers.iter().max() {
        last = last_record(open(newest)?)?;
        unused = last.is_none().then_some(newest);
    }
    if let Some(unused @ 2..) = unused {
        let before = last_record(open(unused - 1)?)?;
        last = Some(before.ok_or_else(|| damaged(unused - 1, "the file contains no record"))?);
    }
    let mut files = Files::default();
    if let Some(last) = &last {
        let indexes = last.summary().indexes();
        for number in (0..=last.segment).rev() {
            let mut reader = open(number)?;
            let head = reader.head(0)?.filter(|head| head.owner == last.owner);
            let first = head
                .ok_or_else(|| damaged(number, "its first record is damaged"))?
                .first;
            let end = if number == last.segment {
                last.end()
            } else {
                reader.end
            };
            files.live.push(Segment { number, first, end });
            if first <= indexes.start || indexes.is_empty() {
                let older = numbers.iter().filter(|older| **older < number);
                files.spare = older.map(|older| (*older, Instant::now())).collect();
                break;
            }
        }
        files.live.reverse();
    }
    let segments = Segments {
        dir: dir.to_owned(),
        files: Mutex::new(files),
    };
    Ok(Recovered {
        segments,
        last,
        unused,
    })
}

/// The last whole record of a segment.
fn last_record(mut reader: Reader) -> io::Result<Option<Head>> {
    let (mut last, mut offset, mut torn) = (None, 0, false);
    while let Some(head) = reader.head(offset)? {
        torn = reader.body(&head)?.is_none();
        if torn {
            break;
        }
        offset = head.end();
        last = Some(head);
    }
    if let Some(later) = reader.first_head(offset + PAGE as u64..reader.end)? {
        let what = format!("the record at byte {offset} is damaged, and it is not the last");
        return Err(damaged(later.segment, &what));
    }
    if torn {
        tracing::info!(
            offset,
            "discarding an incomplete last write, such as a power failure leaves"
        );
    }
    Ok(last)
}
