//! Restores: a new key space is staged beside the live one, and replaces it in one step. In the
//! names here, a *row* is a key-value pair.
//!
//! ```text
//! Begin ─► Chunk 0 ─► Chunk 1 ─► … ─► Commit: the staged key space is live
//!                 └──────────────────► Abort: nothing has changed
//! ```
//! `disk/state/apply.rs` applies the steps.
//!
//! Invariants
//! - Nothing of a restore is visible before its commit, and everything is after it: one pointer
//!   changes, whatever the size of the data.
//! - A commit that does not match the staged data (a chunk is missing, duplicated or different)
//!   changes nothing.
//! - A restored value's `mod_index` is the log index of its chunk, since its original index could
//!   be that of a different write in this cluster's log.
//! - A commit whose outcome is unknown may still be in flight, so reading the state does not reveal
//!   its result. The outcome of a subsequent abort does: after that, the commit has either taken
//!   effect or never will.

use std::fmt;

use bytes::Bytes;

/// One step of a restore. `id` distinguishes the steps of one restore from those of another.
#[derive(Clone, PartialEq, Eq)]
pub enum RestoreStep {
    /// Starts a restore, and abandons an unfinished one.
    Begin {
        /// The restore's ID, chosen at random.
        id: [u8; 16],
    },
    /// Stages key-value pairs.
    Chunk {
        /// The ID from `Begin`.
        id: [u8; 16],
        /// The chunk's sequence number, starting at 0.
        seq: u64,
        /// Opaque keys and values. If a key is repeated, its last value counts.
        rows: Vec<(Bytes, Bytes)>,
    },
    /// Replaces the whole key space with the staged pairs. The command's other operations are
    /// applied to the new key space.
    Commit {
        /// The ID from `Begin`.
        id: [u8; 16],
        /// Number of staged key-value pairs.
        rows: u64,
        /// The [`RowSum::checksum`] of the staged pairs.
        checksum: u32,
        /// The put count ([`crate::RaftState::put_count`]) at which the restored data was saved.
        /// The state's own count is raised to at least that, because it measures the use of the
        /// restored encryption keys.
        puts: u64,
    },
    /// Discards the staged pairs.
    Abort {
        /// The ID from `Begin`.
        id: [u8; 16],
    },
}

impl fmt::Debug for RestoreStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Begin { .. } => f.write_str("RestoreBegin"),
            Self::Chunk { seq, rows, .. } => write!(f, "RestoreChunk({seq}, {} rows)", rows.len()),
            Self::Commit { rows, .. } => write!(f, "RestoreCommit({rows} rows)"),
            Self::Abort { .. } => f.write_str("RestoreAbort"),
        }
    }
}

/// The outcome of a restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RestoreEnd {
    /// The staged key space has replaced the data.
    Committed,
    /// Nothing has changed, and the restore can no longer be committed.
    Aborted,
    /// The restore may have been committed, or may still be.
    Unknown,
}

/// Count and checksum (CRC-32C over lengths and bytes) of key-value pairs, in the order in which
/// they are added.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RowSum {
    /// Number of pairs so far.
    pub rows: u64,
    /// Their checksum.
    pub checksum: u32,
}

impl RowSum {
    /// Adds one key-value pair to the count and the checksum.
    pub fn add(&mut self, key: &[u8], value: &[u8]) {
        self.rows += 1;
        for part in [key, value] {
            let len = (part.len() as u64).to_be_bytes();
            self.checksum = crc32c::crc32c_append(self.checksum, &len);
            self.checksum = crc32c::crc32c_append(self.checksum, part);
        }
    }
}

/// A restore in progress. In the state: `id 16 | next u64 BE | rows u64 BE | checksum u32 BE`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StagedRestore {
    pub(crate) id: [u8; 16],
    /// Sequence number of the next expected chunk.
    pub(crate) next_seq: u64,
    pub(crate) sum: RowSum,
}

impl StagedRestore {
    pub(crate) fn new(id: [u8; 16]) -> Self {
        Self {
            id,
            next_seq: 0,
            sum: RowSum::default(),
        }
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        [
            &self.id[..],
            &self.next_seq.to_be_bytes(),
            &self.sum.rows.to_be_bytes(),
            &self.sum.checksum.to_be_bytes(),
        ]
        .concat()
    }

    /// Returns `None` if the bytes are damaged.
    pub(crate) fn decode(stored: &[u8]) -> Option<Self> {
        let (id, rest) = stored.split_first_chunk()?;
        let (next, rest) = rest.split_first_chunk()?;
        let (rows, rest) = rest.split_first_chunk()?;
        Some(Self {
            id: *id,
            next_seq: u64::from_be_bytes(*next),
            sum: RowSum {
                rows: u64::from_be_bytes(*rows),
                checksum: u32::from_be_bytes(rest.try_into().ok()?),
            },
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_staged_restore_round_trips_and_other_lengths_are_rejected() {
        let mut staging = StagedRestore::new([7; 16]);
        staging.next_seq = 3;
        staging.sum.add(b"k", b"v");
        let stored = staging.encode();
        assert_eq!(StagedRestore::decode(&stored), Some(staging));
        for len in 0..stored.len() {
            assert_eq!(StagedRestore::decode(&stored[..len]), None);
        }
        assert_eq!(StagedRestore::decode(&[stored, vec![0]].concat()), None);
    }

    #[test]
    fn the_checksum_depends_on_the_boundary_between_key_and_value() {
        let sum = |key: &[u8], value: &[u8]| {
            let mut sum = RowSum::default();
            sum.add(key, value);
            sum
        };
        assert_ne!(sum(b"ab", b"c"), sum(b"a", b"bc"));
    }
}
