//! Reads `state.bin`: the records, sorted by path, each a length-prefixed protobuf message. Their
//! paths go to an index in memory, and their values to the *spool*, a temporary file.

use std::io::{BufRead, Read as _};

use prost::Message as _;

use super::{
    USE_RUNNING_SERVER,
    errors::{damaged_snapshot, from_read_error},
    seal::{self, SourceSealWrap},
    spool::{Spool, SpoolWriter},
    summarize_paths,
};
use crate::{ImportError, source::SpoolLocation};

/// The maximum size of a record. The source's default limit is 1 MiB.
pub(super) const MAX_RECORD_BYTES: usize = 64 << 20;
/// The maximum length of a path, in bytes: the limit of the source's database.
const MAX_PATH_LEN: usize = 32 << 10;
/// The maximum memory for the index of all paths, which is enough for about ten million records.
const MAX_INDEX_BYTES: usize = 2 << 30;
/// The length of the longest varint.
const MAX_VARINT_BYTES: u64 = 10;

#[derive(prost::Message)]
pub(super) struct SourceRecordProto {
    #[prost(string, tag = "1")]
    pub(super) path: String,
    #[prost(bytes = "vec", tag = "2")]
    pub(super) value: Vec<u8>,
}

pub(super) struct SpoolIndexEntry {
    pub(super) path: Box<str>,
    pub(super) location: SpoolLocation,
    is_seal_wrapped: bool,
}

pub(super) struct SpooledState {
    /// Sorted by path, without duplicates.
    pub(super) entries: Vec<SpoolIndexEntry>,
    pub(super) spool: Spool,
}

impl SpooledState {
    /// The value at `path`, as it is stored.
    pub(super) fn get(&self, path: &str) -> Result<Option<Vec<u8>>, ImportError> {
        let index = self
            .entries
            .binary_search_by(|candidate| (*candidate.path).cmp(path));
        let entry = index.ok().and_then(|index| self.entries.get(index));
        entry
            .map(|entry| self.spool.read(entry.location))
            .transpose()
    }

    /// Fails if there are seal-wrapped records, which the import cannot decrypt.
    pub(super) fn require_no_seal_wrap(&self) -> Result<(), ImportError> {
        let entries = self.entries.iter();
        if let Some(wrapped) = summarize_paths(entries.filter(|entry| entry.is_seal_wrapped)) {
            return Err(ImportError::Unsupported(format!(
                "the snapshot contains seal-wrapped records of Vault Enterprise, which cannot be \
                 imported ({wrapped}): {USE_RUNNING_SERVER}"
            )));
        }
        Ok(())
    }
}

/// Bounds the memory of a list of paths.
#[derive(Default)]
pub(crate) struct IndexBudget {
    used_bytes: usize,
}

impl IndexBudget {
    pub(crate) fn add(&mut self, path_len: usize) -> Result<(), ImportError> {
        if path_len > MAX_PATH_LEN {
            return Err(damaged_snapshot("a path is longer than 32 KiB"));
        }
        self.used_bytes += path_len + size_of::<SpoolIndexEntry>();
        if self.used_bytes > MAX_INDEX_BYTES {
            return Err(ImportError::Unsupported(
                "the snapshot has too many records: their paths exceed 2 GiB".to_owned(),
            ));
        }
        Ok(())
    }
}

/// Collects records with unique paths, in any order.
pub(super) struct SpooledStateBuilder {
    entries: Vec<SpoolIndexEntry>,
    spool: SpoolWriter,
    budget: IndexBudget,
}

impl SpooledStateBuilder {
    pub(super) fn new() -> Result<Self, ImportError> {
        Ok(Self {
            entries: Vec::new(),
            spool: SpoolWriter::new()?,
            budget: IndexBudget::default(),
        })
    }

    pub(super) fn add(&mut self, path: String, value: Vec<u8>) -> Result<(), ImportError> {
        self.budget.add(path.len())?;
        let (value, is_seal_wrapped) = match seal::detect_seal_wrap(&path, &value) {
            SourceSealWrap::None => (value, false),
            SourceSealWrap::Unwrapped(inner) => (inner, false),
            SourceSealWrap::SealWrapped => (value, true),
        };
        self.entries.push(SpoolIndexEntry {
            path: path.into(),
            location: self.spool.append(&value)?,
            is_seal_wrapped,
        });
        Ok(())
    }

    pub(super) fn finish(mut self) -> Result<SpooledState, ImportError> {
        self.entries
            .sort_unstable_by(|left, right| left.path.cmp(&right.path));
        Ok(SpooledState {
            entries: self.entries,
            spool: self.spool.finish()?,
        })
    }
}

pub(super) fn read(input: &mut dyn BufRead) -> Result<SpooledState, ImportError> {
    let mut state = SpooledStateBuilder::new()?;
    while let Some(SourceRecordProto { path, value }) = read_next_record(input)? {
        if state.entries.last().is_some_and(|last| *last.path >= *path) {
            return Err(damaged_snapshot("its records are not in order"));
        }
        state.add(path, value)?;
    }
    state.finish()
}

fn read_next_record(input: &mut dyn BufRead) -> Result<Option<SourceRecordProto>, ImportError> {
    let mut varint = Vec::new();
    for byte in (&mut *input).take(MAX_VARINT_BYTES).bytes() {
        let byte = byte.map_err(from_read_error)?;
        varint.push(byte);
        if byte < 0x80 {
            break;
        }
    }
    if varint.is_empty() {
        return Ok(None);
    }
    let malformed = |_| damaged_snapshot("a record is malformed");
    let len = prost::decode_length_delimiter(varint.as_slice()).map_err(malformed)?;
    if len > MAX_RECORD_BYTES {
        return Err(damaged_snapshot("a record is larger than 64 MiB"));
    }
    let mut message = vec![0; len];
    input.read_exact(&mut message).map_err(from_read_error)?;
    let record = SourceRecordProto::decode(message.as_slice());
    record.map(Some).map_err(malformed)
}
