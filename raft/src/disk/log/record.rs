//! The log's only record type. A record holds everything that one sync makes durable.
//!
//! ```text
//! magic 4 | crc32c of the rest of the header, u32 BE
//! LogRecordHeader (prost, length-delimited) | zeroes up to byte 320
//! entries (prost, each length-delimited) | zeroes up to the next page
//! ```
//!
//! Invariants
//! - A record is page-aligned and shares no page with another: no write touches a page that was
//!   synced.
//! - A header names its own segment and offset, so the old content of a recycled file is not
//!   mistaken for a record.
//! - A header holds the whole [`LogSummary`], so start-up learns the vote, truncations and purges
//!   from the last header alone.

use std::io;

use prost::Message;

use crate::types::{
    LogId, RaftEntry, Vote,
    proto::{
        EntryProto, LogIdProto, VoteProto, entry_from_proto, log_id_from_proto, log_id_to_proto,
    },
};

/// Unit of writing, in bytes; also the alignment that direct I/O requires.
pub(super) const PAGE_BYTES: usize = 4096;
/// Bytes of a record before its entries.
pub(super) const HEADER_BYTES: usize = 320;
pub(super) const MAGIC: &[u8; 4] = b"SRLG";

/// Everything about the log but its entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct LogSummary {
    /// Sequence number of the last change.
    pub(super) change_number: u64,
    pub(super) vote: Option<Vote>,
    pub(super) purged: Option<LogId>,
    /// May lag behind the actual commit index.
    pub(super) committed: Option<LogId>,
    /// The last entry, or the last purged one. Any later entries on disk were truncated.
    pub(super) last: Option<LogId>,
}

impl LogSummary {
    /// Indexes of the entries that the log has.
    pub(super) fn indexes(&self) -> std::ops::Range<u64> {
        let next_index = |id: Option<LogId>| id.map_or(0, |id| id.index.saturating_add(1));
        next_index(self.purged)..next_index(self.last)
    }
}

/// A record's position, extent and checksum, and the log's summary after it.
#[derive(Clone, PartialEq, Message)]
pub(super) struct LogRecordHeader {
    /// Layout version, cluster id and Raft id, as in
    /// [`format_value`](crate::disk::keys::format_value).
    #[prost(bytes = "vec", tag = "1")]
    pub(super) owner: Vec<u8>,
    #[prost(uint64, tag = "2")]
    pub(super) segment: u64,
    #[prost(uint64, tag = "3")]
    pub(super) offset: u64,
    /// The record holds the entries with indexes `first..next`.
    #[prost(uint64, tag = "4")]
    pub(super) first: u64,
    #[prost(uint64, tag = "5")]
    pub(super) next: u64,
    /// Bytes of the encoded entries.
    #[prost(uint32, tag = "6")]
    pub(super) length: u32,
    /// CRC-32C of the encoded entries.
    #[prost(fixed32, tag = "7")]
    pub(super) checksum: u32,
    /// [`LogSummary::change_number`].
    #[prost(uint64, tag = "8")]
    number: u64,
    #[prost(message, optional, tag = "9")]
    vote: Option<VoteProto>,
    #[prost(message, optional, tag = "10")]
    purged: Option<LogIdProto>,
    #[prost(message, optional, tag = "11")]
    committed: Option<LogIdProto>,
    #[prost(message, optional, tag = "12")]
    last: Option<LogIdProto>,
}

/// Where a record begins.
#[derive(Clone, Copy)]
pub(super) struct RecordLocation {
    /// The segment's number.
    pub(super) segment: u64,
    /// Bytes from the start of the segment.
    pub(super) offset: u64,
}

impl LogRecordHeader {
    /// A stand-in for the header that precedes the first record of `owner`'s log.
    pub(super) fn before_first_record(owner: Vec<u8>) -> Self {
        Self {
            owner,
            ..Self::default()
        }
    }

    /// Decodes the header at the start of `bytes`, if it is intact and was written to this
    /// `segment` and `offset`.
    pub(super) fn decode_at(
        bytes: &[u8],
        RecordLocation { segment, offset }: RecordLocation,
    ) -> Option<Self> {
        let (checksum, rest) = bytes
            .get(..HEADER_BYTES)?
            .strip_prefix(MAGIC)?
            .split_first_chunk()?;
        if u32::from_be_bytes(*checksum) != crc32c::crc32c(rest) {
            return None;
        }
        let header = Self::decode_length_delimited(rest).ok()?;
        ((header.segment, header.offset) == (segment, offset)).then_some(header)
    }

    /// The log's summary after this record.
    pub(super) fn summary(&self) -> LogSummary {
        LogSummary {
            change_number: self.number,
            vote: self.vote.map(Vote::from),
            purged: log_id_from_proto(self.purged),
            committed: log_id_from_proto(self.committed),
            last: log_id_from_proto(self.last),
        }
    }

    /// Bytes of the whole record.
    pub(super) fn size(&self) -> usize {
        (HEADER_BYTES + self.length as usize).next_multiple_of(PAGE_BYTES)
    }

    /// Offset of the record after this one.
    pub(super) fn end_offset(&self) -> u64 {
        self.offset + self.size() as u64
    }

    /// Whether `body` has the length and checksum that this header records.
    pub(super) fn matches_body(&self, body: &[u8]) -> bool {
        body.len() == self.length as usize && crc32c::crc32c(body) == self.checksum
    }
}

/// A record that is about to be written.
pub(super) struct LogRecord {
    pub(super) header: LogRecordHeader,
    entries: Vec<EntryProto>,
}

impl LogRecord {
    /// A record of contiguous `entries`, placed directly after `previous`.
    pub(super) fn new(
        previous: &LogRecordHeader,
        entries: &[RaftEntry],
        summary: &LogSummary,
    ) -> io::Result<Self> {
        let first = entries
            .first()
            .map_or(previous.next, |entry| entry.log_id.index);
        let entries: Vec<_> = entries.iter().map(EntryProto::from).collect();
        let lengths = entries.iter().map(Message::encoded_len);
        let length: usize = lengths
            .map(|length| prost::length_delimiter_len(length) + length)
            .sum();

        let header = LogRecordHeader {
            owner: previous.owner.clone(),
            segment: previous.segment,
            offset: previous.end_offset(),
            first,
            next: first + entries.len() as u64,
            length: length.try_into().map_err(io::Error::other)?,
            checksum: 0,
            number: summary.change_number,
            vote: summary.vote.as_ref().map(VoteProto::from),
            purged: log_id_to_proto(summary.purged.as_ref()),
            committed: log_id_to_proto(summary.committed.as_ref()),
            last: log_id_to_proto(summary.last.as_ref()),
        };
        Ok(Self { header, entries })
    }

    /// Encodes the record into `buffer`, at an address that is a multiple of [`PAGE_BYTES`], and
    /// returns that slice.
    pub(super) fn encode<'a>(&mut self, buffer: &'a mut Vec<u8>) -> io::Result<&'a [u8]> {
        let size = self.header.size();
        if buffer.len() < size + PAGE_BYTES {
            *buffer = vec![0; size + PAGE_BYTES];
        }
        let skip = buffer.as_ptr().addr().wrapping_neg() % PAGE_BYTES;
        let record = buffer.split_at_mut(skip).1.split_at_mut(size).0;
        let (header, rest) = record.split_at_mut(HEADER_BYTES);
        let (body, padding) = rest.split_at_mut(self.header.length as usize);
        padding.fill(0);

        let mut unwritten = &mut *body;
        for entry in &self.entries {
            entry
                .encode_length_delimited(&mut unwritten)
                .map_err(io::Error::other)?;
        }
        self.header.checksum = crc32c::crc32c(body);

        let (magic, rest) = header.split_at_mut(MAGIC.len());
        let (checksum, rest) = rest.split_at_mut(size_of::<u32>());
        magic.copy_from_slice(MAGIC);
        rest.fill(0);
        self.header
            .encode_length_delimited(&mut &mut *rest)
            .map_err(io::Error::other)?;
        checksum.copy_from_slice(&crc32c::crc32c(rest).to_be_bytes());
        Ok(record)
    }
}

/// The encoded entries in a record's body.
pub(super) fn split_entries(mut body: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let length = prost::decode_length_delimiter(&mut body).ok()?;
        body.split_off(..length)
    })
}

/// Decodes an entry; `None` if it is malformed or its index is not `index`.
pub(super) fn decode_entry(index: u64, encoded: &[u8]) -> Option<RaftEntry> {
    let entry = entry_from_proto(EntryProto::decode(encoded).ok()?).ok()?;
    (entry.log_id.index == index).then_some(entry)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::types::{log_id, proto::tests::any_entry};

    fn decode(bytes: &[u8]) -> Option<(LogSummary, RaftEntry)> {
        let header = LogRecordHeader::decode_at(
            bytes,
            RecordLocation {
                segment: u64::MAX,
                offset: PAGE_BYTES as u64,
            },
        )?;
        let body = bytes
            .get(HEADER_BYTES..HEADER_BYTES + header.length as usize)
            .filter(|body| header.matches_body(body))?;
        Some((
            header.summary(),
            decode_entry(header.first, split_entries(body).next()?)?,
        ))
    }

    proptest! {
        #[test]
        fn the_largest_header_fits_and_any_flipped_bit_is_detected(entry in any_entry(), bit: usize) {
            let id = Some(log_id(u64::MAX, u64::MAX, u64::MAX));
            let vote = Some(Vote::new_committed(u64::MAX, u64::MAX));
            let summary = LogSummary { change_number: u64::MAX, vote, purged: id, committed: id, last: id };
            let before = LogRecordHeader { segment: u64::MAX, ..LogRecordHeader::before_first_record(vec![1; 28]) };
            let mut record = LogRecord::new(&before, std::slice::from_ref(&entry), &summary).unwrap();
            let mut bytes = record.encode(&mut Vec::new()).unwrap().to_vec();
            prop_assert_eq!(decode(&bytes), Some((summary, entry)));
            for (segment, offset) in [(1, PAGE_BYTES as u64), (u64::MAX, 0)] {
                let elsewhere = RecordLocation { segment, offset };
                prop_assert!(LogRecordHeader::decode_at(&bytes, elsewhere).is_none());
            }
            let bit = bit % ((HEADER_BYTES + record.header.length as usize) * 8);
            bytes[bit / 8] ^= 1 << (bit % 8);
            prop_assert!(decode(&bytes).is_none());
        }

        #[test]
        fn arbitrary_bytes_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..500)) {
            prop_assert!(decode(&bytes).is_none());
            prop_assert!(split_entries(&bytes).all(|encoded| decode_entry(u64::MAX, encoded).is_none()));
        }
    }
}
