//! The log of format 0: column family `log` maps `index u64 BE` to
//! `version u8 | crc32c u32 BE over index and body | body`.
//!
//! Invariant: a log that is found to have lost a synced write is refused. RocksDB skips damaged
//! parts of its write-ahead log, so the log that it recovers is compared with the *witness*, a
//! separate file that counts the synced write batches, and with the counters that the last batch
//! stored in `meta`.

use std::{fs, io, path::Path};

use prost::Message as _;
use rocksdb::{DB, Direction, IteratorMode};

use super::database::{self, invalid_data, read_counter, read_meta};
use crate::{
    disk::{
        keys::{CF_META, LOST_ENTRIES_MARKER_FILE, WITNESS_FILE, be_u64},
        rocks::cf,
    },
    types::{
        LogId, RaftEntry,
        ids::LogIndex,
        proto::{EntryProto, entry_from_proto},
    },
};

const CF_LOG: &str = "log";
const RECORD_VERSION: u8 = 1;
const WITNESS_MAGIC: &[u8] = b"SRDURBL1";

/// The final entries of a log, and how far it was purged.
pub(super) struct Format0Log {
    /// The last entry that a snapshot has replaced.
    pub(super) purged: Option<LogId>,
    /// Contiguous, up to the last entry.
    pub(super) entries: Vec<RaftEntry>,
}

/// Why an entry is unusable. The message continues a sentence that starts with the entry.
#[derive(Debug, thiserror::Error)]
enum Format0EntryError {
    #[error("is missing")]
    Missing,
    #[error("has an unknown record version")]
    UnknownVersion,
    #[error("has a wrong checksum")]
    WrongChecksum,
    #[error("is malformed")]
    Malformed,
    #[error("is from an older leader than the entry before it")]
    OlderLeader,
}

/// Reads and checks the log of `owner` (cluster id and Raft id) in `path`, starting at index `from`
/// or at the first unpurged entry, whichever is later.
pub(super) fn read(path: &Path, owner: &[u8], from: u64) -> io::Result<Format0Log> {
    if let Some(reason) = read_optional(&path.join(LOST_ENTRIES_MARKER_FILE))? {
        return Err(invalid_data(String::from_utf8_lossy(&reason)));
    }
    let db = database::open(path, &[CF_LOG, CF_META])?;
    let batches = read_counter(&db, b"batches")?;
    check_witness(path, batches)?;
    database::check_owner(&db, &[1], owner)?;
    let purged = database::read_log_id(&db, b"purged")?;
    let first = purged.map_or(0, |id| id.index.saturating_add(1));
    check_trailer(&db, batches, LogIndex(first))?;
    check_truncations(&db)?;
    let entries = read_entries(&db, first.max(from))?;
    Ok(Format0Log { purged, entries })
}

fn read_entries(db: &DB, from: u64) -> io::Result<Vec<RaftEntry>> {
    let start = from.to_be_bytes();
    let pairs = db.iterator_cf(
        cf(db, CF_LOG)?,
        IteratorMode::From(&start, Direction::Forward),
    );
    let mut entries: Vec<RaftEntry> = Vec::new();
    for (pair, index) in pairs.zip(from..=u64::MAX) {
        let (key, record) = pair.map_err(io::Error::other)?;
        let entry_error =
            |reason: Format0EntryError| invalid_data(format!("log entry {index} {reason}"));
        if be_u64(&key) != Some(index) {
            return Err(entry_error(Format0EntryError::Missing));
        }
        let entry = decode_entry(index, &record).map_err(entry_error)?;
        let previous = entries.last().map(|entry| entry.log_id);
        if previous > Some(entry.log_id) {
            return Err(entry_error(Format0EntryError::OlderLeader));
        }
        entries.push(entry);
    }
    Ok(entries)
}

fn decode_entry(index: u64, record: &[u8]) -> Result<RaftEntry, Format0EntryError> {
    let Some((&[RECORD_VERSION, crc @ ..], body)) = record.split_first_chunk::<5>() else {
        return Err(Format0EntryError::UnknownVersion);
    };
    let expected = crc32c::crc32c_append(crc32c::crc32c(&index.to_be_bytes()), body);
    if u32::from_be_bytes(crc) != expected {
        return Err(Format0EntryError::WrongChecksum);
    }
    let proto = EntryProto::decode(body).ok();
    let entry = proto.and_then(|proto| entry_from_proto(proto).ok());
    entry
        .filter(|entry| entry.log_id.index == index)
        .ok_or(Format0EntryError::Malformed)
}

/// The witness, `magic 8 | batches u64 BE | crc32c u32 BE | zero 4`, is never synced: a missing or
/// torn one proves nothing.
fn check_witness(path: &Path, batches: u64) -> io::Result<()> {
    let witness = read_optional(&path.join(WITNESS_FILE))?.unwrap_or_default();
    let synced = witness.split_first_chunk::<16>().and_then(|(head, rest)| {
        let is_intact = rest.starts_with(&crc32c::crc32c(head).to_be_bytes());
        if !is_intact {
            return None;
        }
        be_u64(head.strip_prefix(WITNESS_MAGIC)?)
    });
    match synced.and_then(|synced| synced.checked_sub(batches)) {
        None | Some(0) => Ok(()),
        Some(lost) => Err(invalid_data(format!(
            "{lost} synced log writes are missing"
        ))),
    }
}

/// Compares the log with the value of its `trailer` key, a summary that begins with four `u64 BE`:
/// batch number, index after the last entry, first index, number of truncations. A missing trailer
/// (the earliest builds wrote none), or one older than the last write batch, is ignored.
fn check_trailer(db: &DB, batches: u64, LogIndex(first): LogIndex) -> io::Result<()> {
    let Some([trailer_batches, trailer_next, trailer_first, truncations]) =
        read_meta(db, b"trailer", parse_u64s)?
    else {
        return Ok(());
    };
    if trailer_batches < batches {
        return Ok(());
    }

    let last = db.iterator_cf(cf(db, CF_LOG)?, IteratorMode::End).next();
    let last = last.transpose().map_err(io::Error::other)?;
    let end = last.and_then(|(key, _)| be_u64(&key)?.checked_add(1));

    for (field, actual, expected) in [
        ("number of batches", batches, trailer_batches),
        ("next index", end.unwrap_or(0).max(first), trailer_next),
        ("first index", first, trailer_first),
        (
            "number of truncations",
            read_counter(db, b"truncations")?,
            truncations,
        ),
    ] {
        if actual != expected {
            return Err(invalid_data(format!(
                "the log's {field} is {actual}, but was {expected} after its last write"
            )));
        }
    }
    Ok(())
}

/// Checks that no truncation was lost. The value of `truncated`, `from u64 BE | up to u64 BE`,
/// gives the range of truncations that must each have a key `truncation<number u64 BE>`. A range
/// that does not end at the last truncation is ignored.
fn check_truncations(db: &DB) -> io::Result<()> {
    let count = read_counter(db, b"truncations")?;
    let range = read_meta(db, b"truncated", parse_u64s)?;
    let Some([from, _]) = range.filter(|[_, up_to]| *up_to == count) else {
        return Ok(());
    };
    for number in from.saturating_add(1)..=count {
        let key = [b"truncation".as_slice(), &number.to_be_bytes()].concat();
        if read_meta(db, &key, |_| Some(()))?.is_none() {
            return Err(invalid_data(format!(
                "the log's truncation {number} is missing"
            )));
        }
    }
    Ok(())
}

/// Parses the first `N` numbers (`u64 BE`) of a stored value.
fn parse_u64s<const N: usize>(value: &[u8]) -> Option<[u64; N]> {
    let (chunks, _) = value.as_chunks::<8>();
    Some(chunks.first_chunk::<N>()?.map(u64::from_be_bytes))
}

fn read_optional(path: &Path) -> io::Result<Option<Vec<u8>>> {
    match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        read => read.map(Some),
    }
}
