//! `state.bin`: the records, each a length and a protobuf message, sorted by path.

use std::io::{BufRead, Read as _};

use prost::Message as _;

use super::{
    errors::{damaged, unreadable},
    seal::{self, Wrap},
    spool::{Spool, SpoolWriter},
    summary,
};
use crate::{Error, source::Place};

/// Bytes of a record. The source's default limit is 1 MiB.
const MAX_RECORD: usize = 64 << 20;
/// Bytes of a path: the limit of the source's database.
const MAX_PATH: usize = 32 << 10;
/// Bytes of memory for all paths: about ten million records.
const MAX_INDEX: usize = 2 << 30;
/// Bytes of the longest varint.
const MAX_VARINT: u64 = 10;

#[derive(prost::Message)]
pub(super) struct StoredRecord {
    #[prost(string, tag = "1")]
    pub(super) path: String,
    #[prost(bytes = "vec", tag = "2")]
    pub(super) value: Vec<u8>,
}

pub(super) struct Entry {
    pub(super) path: Box<str>,
    pub(super) place: Place,
    is_seal_wrapped: bool,
}

pub(super) struct State {
    /// Sorted by path, and all different.
    pub(super) entries: Vec<Entry>,
    pub(super) spool: Spool,
}

impl State {
    /// The value at `path`, as it is stored.
    pub(super) fn get(&self, path: &str) -> Result<Option<Vec<u8>>, Error> {
        let at = self.entries.binary_search_by(|it| (*it.path).cmp(path));
        let entry = at.ok().and_then(|at| self.entries.get(at));
        entry.map(|entry| self.spool.read(entry.place)).transpose()
    }

    /// Refuses records that no key would open.
    pub(super) fn require_supported(&self) -> Result<(), Error> {
        let entries = self.entries.iter();
        if let Some(wrapped) = summary(entries.filter(|it| it.is_seal_wrapped)) {
            return Err(Error::Unsupported(format!(
                "the snapshot contains seal-wrapped records of Vault Enterprise, which cannot be imported ({wrapped})"
            )));
        }
        Ok(())
    }
}

pub(super) fn read(input: &mut dyn BufRead) -> Result<State, Error> {
    let mut entries: Vec<Entry> = Vec::new();
    let mut spool = SpoolWriter::new()?;
    let mut index_size = 0;
    while let Some(StoredRecord { path, value }) = next(input)? {
        if path.len() > MAX_PATH {
            return Err(damaged("a path is longer than 32 KiB"));
        }
        if entries.last().is_some_and(|last| *last.path >= *path) {
            return Err(damaged("its records are not in order"));
        }
        index_size += path.len() + size_of::<Entry>();
        if index_size > MAX_INDEX {
            return Err(Error::Unsupported(
                "the snapshot has too many records: their paths exceed 2 GiB".to_owned(),
            ));
        }
        let (value, is_seal_wrapped) = match seal::wrap_of(&path, &value) {
            Wrap::None => (value, false),
            Wrap::Removed(inner) => (inner, false),
            Wrap::Sealed => (value, true),
        };
        entries.push(Entry {
            path: path.into(),
            place: spool.append(&value)?,
            is_seal_wrapped,
        });
    }
    let spool = spool.finish()?;
    Ok(State { entries, spool })
}

fn next(input: &mut dyn BufRead) -> Result<Option<StoredRecord>, Error> {
    let mut varint = Vec::new();
    for byte in (&mut *input).take(MAX_VARINT).bytes() {
        let byte = byte.map_err(unreadable)?;
        varint.push(byte);
        if byte < 0x80 {
            break;
        }
    }
    if varint.is_empty() {
        return Ok(None);
    }
    let malformed = |_| damaged("a record is malformed");
    let len = prost::decode_length_delimiter(varint.as_slice()).map_err(malformed)?;
    if len > MAX_RECORD {
        return Err(damaged("a record is larger than 64 MiB"));
    }
    let mut message = vec![0; len];
    input.read_exact(&mut message).map_err(unreadable)?;
    let record = StoredRecord::decode(message.as_slice());
    record.map(Some).map_err(malformed)
}
