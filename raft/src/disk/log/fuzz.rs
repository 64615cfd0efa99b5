//! Fuzz targets for segment files: recovery at start-up, then reading the entries.
//!
//! An input is a list of records without their padding, from which the target writes the files. One
//! target computes lengths, offsets and checksums, so that arbitrary headers and entries reach the
//! reader. The other uses its input to damage a valid log.
#![allow(clippy::unwrap_used, reason = "a panic is how a target reports")]

use std::fs;

use prost::Message;

use super::{
    ReadOnlyLog,
    record::{HEADER_BYTES, LogRecord, LogRecordHeader, LogSummary, MAGIC, PAGE_BYTES},
};
use crate::{
    disk::keys::segment_file,
    types::{
        RaftEntry, Vote,
        fuzz::{RaftFuzzTarget, check_entry, sample_entries},
    },
};

const MAX_RECORDS: usize = 8;

pub(crate) const PARSERS: &[RaftFuzzTarget] = &[
    (|| vec![valid_log().encode_to_vec()], fuzz_arbitrary_records),
    (|| vec![vec![0, 3, 0, 0]], fuzz_damaged_log),
];

#[derive(Clone, PartialEq, Message)]
struct FuzzedLog {
    #[prost(message, repeated, tag = "1")]
    records: Vec<UnpaddedRecord>,
}

#[derive(Clone, PartialEq, Message)]
struct UnpaddedRecord {
    #[prost(message, required, tag = "1")]
    head: LogRecordHeader,
    #[prost(bytes = "vec", tag = "2")]
    body: Vec<u8>,
}

/// One record for each of [`sample_entries`]: the first in segment 1, the others in segment 2.
fn valid_log() -> FuzzedLog {
    let mut previous_header = LogRecordHeader::before_first_record(vec![1; 28]);
    let mut records = Vec::new();
    for (number, entry) in (1..).zip(sample_entries()) {
        let summary = LogSummary {
            change_number: number,
            vote: Some(Vote::new_committed(1, 1)),
            purged: None,
            committed: Some(entry.log_id),
            last: Some(entry.log_id),
        };
        let mut record = LogRecord::new(&previous_header, &[entry], &summary).unwrap();
        record.header.segment = number.min(2);
        let mut buffer = Vec::new();
        let (_, body) = record.encode(&mut buffer).unwrap().split_at(HEADER_BYTES);
        let body = body.split_at(record.header.length as usize).0.to_vec();
        previous_header = record.header.clone();
        records.push(UnpaddedRecord {
            head: record.header,
            body,
        });
    }
    FuzzedLog { records }
}

/// The contents of segments 1 to 3.
fn encode_segments(log: FuzzedLog) -> [Vec<u8>; 3] {
    let mut files = [const { Vec::new() }; 3];
    for UnpaddedRecord { mut head, body } in log.records.into_iter().take(MAX_RECORDS) {
        let mut numbered = (1..).zip(&mut files);
        let Some((_, file)) = numbered.find(|(number, _)| *number == head.segment) else {
            continue;
        };
        head.offset = file.len() as u64;
        // A length of more than a page stays as it is, and may point past the file.
        if head.length as usize <= PAGE_BYTES {
            head.length = body.len().try_into().unwrap();
        }
        head.checksum = crc32c::crc32c(&body);
        let mut encoded = head.encode_length_delimited_to_vec();
        encoded.resize(HEADER_BYTES - 8, 0);
        let checksum = crc32c::crc32c(&encoded).to_be_bytes();
        file.extend_from_slice(&[&MAGIC[..], &checksum, &encoded, &body].concat());
        file.extend_from_slice(&vec![0; file.len().wrapping_neg() % PAGE_BYTES]);
    }
    files
}

/// Returns the entries up to the first error, and whether all were read. Asserts that they are
/// contiguous.
fn read_entries(files: &[Vec<u8>]) -> (Vec<RaftEntry>, bool) {
    let dir = tempfile::tempdir().unwrap();
    for (number, file) in (1..).zip(files).filter(|(_, file)| !file.is_empty()) {
        fs::write(dir.path().join(segment_file(number)), file).unwrap();
    }
    let Ok(log) = ReadOnlyLog::open(dir.path()) else {
        return (Vec::new(), false);
    };
    let entries: Vec<_> = log.entries().map_while(Result::ok).collect();
    let mut indexes = log.indexes.clone();
    for entry in &entries {
        assert_eq!(Some(entry.log_id.index), indexes.next());
    }
    (entries, indexes.is_empty())
}

fn fuzz_arbitrary_records(input: &[u8]) -> bool {
    let Ok(log) = FuzzedLog::decode(input) else {
        return false;
    };
    let (entries, is_complete) = read_entries(&encode_segments(log));
    entries.iter().for_each(check_entry);
    is_complete && !entries.is_empty()
}

/// Input: `file | offset u16 BE | bits to flip`, repeated; a file number with its high bit set
/// truncates instead. Asserts that the recovered entries are a prefix of the written ones.
fn fuzz_damaged_log(input: &[u8]) -> bool {
    let mut files = encode_segments(valid_log());
    for &[file, high, low, bits] in input.as_chunks().0 {
        let offset = usize::from(u16::from_be_bytes([high, low]));
        let content = files.get_mut(usize::from(file & 1)).unwrap();
        if file >= 0x80 {
            content.truncate(offset);
        } else if let Some(byte) = content.get_mut(offset) {
            *byte ^= bits;
        }
    }
    let recovered = read_entries(&files).0;
    let written = sample_entries();
    assert!(written.starts_with(&recovered));
    recovered == written
}
