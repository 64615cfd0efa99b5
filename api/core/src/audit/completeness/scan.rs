//! Reduces the lines of audit logs to *segments*: stretches of a chain in which each record refers
//! to the one before it.
//!
//! Lines name no node, so only their hashes connect them. That also sorts out files that are given
//! in any order, and the file of a collector in which the lines of several nodes alternate.

use std::{
    collections::{HashMap, HashSet},
    io::{self, BufRead, Read as _},
};

use memchr::memmem;
use serde::Deserialize;
use strongroom_kit::time::parse_ms;
use strongroom_responses::audit::{AuditHead, AuditHeadsResponse};

use crate::audit::{
    chain::{ChainLink, ChainedLine, MAX_LINE_BYTES},
    settings::MAX_PREFIX_LEN,
};

/// Intact logs have about as many segments as heads.
const MAX_SEGMENTS: usize = 1_000_000;
/// The number of defects of each kind that are reported.
const MAX_DEFECTS: usize = 1000;

/// Why a file could not be scanned.
#[derive(Debug, thiserror::Error)]
pub enum LogScanError {
    /// Reading it failed.
    #[error(transparent)]
    Read(#[from] io::Error),
    /// Too few of its lines follow each other.
    #[error(
        "more than {MAX_SEGMENTS} lines do not follow the record before them; pass the logs as the \
         devices wrote them, neither filtered nor sorted"
    )]
    TooFragmented,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Location {
    /// An index into [`LogScan::files`].
    pub(super) file: usize,
    pub(super) line: u64,
}

/// Consecutive records. Its key in [`LogScan::segments`] is the link of the last.
#[derive(Clone, Copy)]
pub(super) struct Segment {
    /// The record that the first one refers to.
    pub(super) previous: ChainLink,
    pub(super) first_at: Location,
    pub(super) last_at: Location,
    /// The range of the records' own times. An unreadable time counts as every time.
    pub(super) earliest_ms: u64,
    pub(super) latest_ms: u64,
}

/// Lines that are wrong whatever the heads say.
pub(super) enum Defect {
    /// The line of this record does not match its own hash.
    Modified(ChainLink),
    /// The line of this record is repeated, or follows that of the next record.
    Misplaced(ChainLink),
    /// The lines up to this one are not hash-chained records.
    Foreign { last_line: u64 },
}

/// The files that have been read so far.
pub struct LogScan {
    pub(super) heads: AuditHeadsResponse,
    pub(super) files: Vec<String>,
    pub(super) segments: HashMap<ChainLink, Segment>,
    /// The records at which a segment must end: heads, and those that another segment follows. For
    /// the latter, the file in which it last did.
    boundaries: HashMap<ChainLink, Option<usize>>,
    /// The first records of the runs. A segment begins at each, so what precedes it stays apart.
    starts: HashSet<ChainLink>,
    pub(super) modified: Vec<(Location, Defect)>,
    /// Apart from `modified`, so that they cannot use up its limit.
    pub(super) other_defects: Vec<(Location, Defect)>,
}

/// The link of `head`, or `None` if its hash is malformed.
pub(super) fn link_of(head: &AuditHead) -> Option<ChainLink> {
    Some(ChainLink {
        number: head.number,
        hash: head.hash.as_bytes().try_into().ok()?,
    })
}

pub(super) fn time_of(text: &str) -> Option<u64> {
    u64::try_from(parse_ms(text)?).ok()
}

#[derive(Deserialize)]
struct TimedRecord<'a> {
    time: &'a str,
}

/// Parses all that follows the device's prefix, so that no other program can read another time or
/// another record from the line. `None` if no record starts there.
fn parse_record(line: &[u8]) -> Option<serde_json::Result<TimedRecord<'_>>> {
    let start = memmem::find(line, br#"{"time":"#).filter(|start| *start <= MAX_PREFIX_LEN)?;
    Some(serde_json::from_slice(line.get(start..)?))
}

fn record_time(line: &[u8]) -> Option<u64> {
    time_of(parse_record(line)?.ok()?.time)
}

fn is_incomplete_record(line: &[u8]) -> bool {
    parse_record(line).is_some_and(|parsed| parsed.is_err_and(|error| error.is_eof()))
}

fn previous_link(line: &ChainedLine) -> ChainLink {
    ChainLink {
        number: line.number.saturating_sub(1),
        hash: line.previous,
    }
}

/// Calls `visit` with the number and the text of each line. It removes what a transfer through
/// Windows adds, and skips blank lines and a last record that was still being written.
fn for_each_line(
    mut reader: impl BufRead,
    mut visit: impl FnMut(u64, &[u8]) -> Result<(), LogScanError>,
) -> Result<(), LogScanError> {
    let mut buffer = Vec::new();
    for number in 1.. {
        buffer.clear();
        let mut line = (&mut reader).take(MAX_LINE_BYTES as u64 + 8);
        if line.read_until(b'\n', &mut buffer)? == 0 {
            break;
        }
        let is_unterminated = line.limit() > 0 && !buffer.ends_with(b"\n");
        let text = buffer.strip_prefix(b"\xef\xbb\xbf").unwrap_or(&buffer);
        let text = text.trim_ascii_end();
        let is_torn = is_unterminated && is_incomplete_record(text);
        if !text.is_empty() && !is_torn {
            visit(number, text)?;
        }
    }
    Ok(())
}

impl LogScan {
    /// Read `heads` before the files, so that a log that is still growing has all of them.
    #[must_use]
    pub fn new(heads: AuditHeadsResponse) -> Self {
        let links = heads.runs.iter().flat_map(|run| &run.heads);
        let starts = heads.runs.iter().filter_map(|run| run.heads.first());
        Self {
            starts: starts.filter_map(link_of).collect(),
            boundaries: links.filter_map(link_of).map(|it| (it, None)).collect(),
            heads,
            files: Vec::new(),
            segments: HashMap::new(),
            modified: Vec::new(),
            other_defects: Vec::new(),
        }
    }

    /// Adds the lines of a file.
    ///
    /// # Errors
    /// See [`LogScanError`].
    pub fn read(&mut self, name: &str, reader: impl BufRead) -> Result<(), LogScanError> {
        let file = self.files.len();
        self.files.push(name.to_owned());
        for_each_line(reader, |line, text| {
            let at = Location { file, line };
            match ChainedLine::parse(text).filter(|line| line.number > 0) {
                Some(line) => self.add_record(at, &line, record_time(text)),
                None => self.add_foreign(at),
            }
            if self.segments.len() > MAX_SEGMENTS {
                return Err(LogScanError::TooFragmented);
            }
            Ok(())
        })
    }

    fn add_record(&mut self, at: Location, line: &ChainedLine, time_ms: Option<u64>) {
        let (link, previous) = (line.link(), previous_link(line));
        let ends_in_this_file = |segment: &Segment| segment.last_at.file == at.file;
        let is_misplaced = self.boundaries.get(&link) == Some(&Some(at.file))
            || self.segments.get(&link).is_some_and(ends_in_this_file);
        if !line.is_intact {
            // Its neighbors are linked through it only if it is reported.
            if self.modified.len() == MAX_DEFECTS {
                return;
            }
            self.modified.push((at, Defect::Modified(link)));
            // The segment that ends here shows whose record it is.
            self.boundaries.entry(link).or_default();
        } else if is_misplaced && self.other_defects.len() < MAX_DEFECTS {
            self.other_defects.push((at, Defect::Misplaced(link)));
        }

        let continued = if self.boundaries.contains_key(&previous) || self.starts.contains(&link) {
            None
        } else {
            self.segments.remove(&previous)
        };
        let mut segment = continued.unwrap_or_else(|| {
            self.boundaries.insert(previous, Some(at.file));
            Segment {
                previous,
                first_at: at,
                last_at: at,
                earliest_ms: u64::MAX,
                latest_ms: 0,
            }
        });
        segment.last_at = at;
        segment.earliest_ms = segment.earliest_ms.min(time_ms.unwrap_or(0));
        segment.latest_ms = segment.latest_ms.max(time_ms.unwrap_or(u64::MAX));

        // Of two copies, the one that reaches further back is kept.
        let stored = self.segments.entry(link).or_insert(segment);
        if segment.previous.number < stored.previous.number {
            *stored = segment;
        }
    }

    fn add_foreign(&mut self, at: Location) {
        if let Some((first, Defect::Foreign { last_line })) = self.other_defects.last_mut()
            && first.file == at.file
            && *last_line + 1 == at.line
        {
            *last_line = at.line;
        } else if self.other_defects.len() < MAX_DEFECTS {
            let last_line = at.line;
            self.other_defects.push((at, Defect::Foreign { last_line }));
        }
    }

    /// Drops the segments that end where a longer copy in another file continues, as when a log was
    /// collected twice. `files` yields the index and the content of each file that can be read
    /// again. It is worth the time only if a comparison has findings.
    ///
    /// # Errors
    /// A file cannot be read.
    pub fn drop_shorter_copies(
        &mut self,
        files: impl IntoIterator<Item = io::Result<(usize, impl BufRead)>>,
    ) -> Result<(), LogScanError> {
        let mut continued = HashSet::new();
        for file in files {
            let (file, reader) = file?;
            for_each_line(reader, |_, text| {
                if let Some(line) = ChainedLine::parse(text).filter(|line| line.is_intact)
                    && let previous = previous_link(&line)
                    && let Some(segment) = self.segments.get(&previous)
                    && segment.last_at.file != file
                    && !self.boundaries.contains_key(&previous)
                {
                    continued.insert(previous);
                }
                Ok(())
            })?;
        }
        self.segments.retain(|link, _| !continued.contains(link));
        Ok(())
    }
}
