//! The *witness*: a small file with a lower bound, independent of the log, of the number of changes
//! that the log has synced.
//!
//! In: the number of the last change, after every sync. Out: the same number at the next start, to
//! compare with the recovered log: if that has fewer changes, acknowledged data is gone.
//!
//! The log alone cannot distinguish a torn tail (never acknowledged, safe to discard) from a
//! damaged tail: a zeroed last record looks like no record. The witness is written *after* the sync
//! and never synced itself, so after a power failure it may be older than the log, but never newer.
//! It is only a lower bound.
//!
//! Layout, 24 bytes: `magic 8 | changes u64 BE | crc32c u32 BE over the first 16 | zero 4`.
//!
//! A *change* is one modification of the log, such as an append or a saved vote. Changes are
//! numbered consecutively.

use std::{
    fs::{File, OpenOptions},
    io::{self, Read},
    os::unix::fs::FileExt,
    path::Path,
};

use crate::{disk::keys::WITNESS_FILE, types::error::OpenError};

/// Ends in the layout version.
const MAGIC: &[u8; 8] = b"SRDURBL1";
const WITNESS_BYTES: usize = 24;

/// The open witness file.
#[derive(Debug)]
pub(super) struct Witness(File);

impl Witness {
    /// Opens the witness of the log in `dir`. `recovered` is the number of changes found in that
    /// log.
    ///
    /// # Errors
    /// `Damaged` if more changes than that were synced.
    pub(super) fn open(dir: &Path, recovered: u64) -> Result<Self, OpenError> {
        let unreadable = |source| OpenError::io(dir, source);
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .open(dir.join(WITNESS_FILE))
            .map_err(unreadable)?;

        let mut bytes = Vec::with_capacity(WITNESS_BYTES);
        let read = (&file).take(WITNESS_BYTES as u64).read_to_end(&mut bytes);
        read.map_err(unreadable)?;
        let synced = decode(&bytes);
        if synced.is_none() {
            tracing::warn!(
                path = %dir.display(),
                "the log's witness file is damaged; cannot verify that the end of the log is \
                 complete"
            );
        }
        check_no_lost_writes(dir, synced, recovered)?;
        Ok(Self(file))
    }

    /// Records the number of durable `changes`. Call it only after the sync.
    pub(super) fn record(&self, changes: u64) -> io::Result<()> {
        self.0.write_all_at(&encode(changes), 0)
    }
}

/// Checks like [`Witness::open`], without creating or changing the file. An unreadable witness
/// proves nothing.
pub(super) fn check(dir: &Path, recovered: u64) -> Result<(), OpenError> {
    let mut bytes = Vec::with_capacity(WITNESS_BYTES);
    let file = File::open(dir.join(WITNESS_FILE));
    let read = file.and_then(|file| file.take(WITNESS_BYTES as u64).read_to_end(&mut bytes));
    let synced = read.ok().and_then(|_| decode(&bytes));
    check_no_lost_writes(dir, synced, recovered)
}

fn check_no_lost_writes(dir: &Path, synced: Option<u64>, recovered: u64) -> Result<(), OpenError> {
    let lost = synced.unwrap_or(0).saturating_sub(recovered);
    if lost == 0 {
        return Ok(());
    }
    Err(OpenError::damaged(
        dir,
        format!("{lost} synced log writes are missing"),
    ))
}

fn encode(changes: u64) -> Vec<u8> {
    let mut bytes = [&MAGIC[..], &changes.to_be_bytes()].concat();
    let crc = crc32c::crc32c(&bytes);
    bytes.extend_from_slice(&crc.to_be_bytes());
    bytes.resize(WITNESS_BYTES, 0);
    bytes
}

/// Returns the lower bound of durable changes: 0 if the file is new, `None` if it is damaged, which
/// proves nothing about the log.
fn decode(bytes: &[u8]) -> Option<u64> {
    if bytes.is_empty() {
        return Some(0);
    }
    let changes = u64::from_be_bytes(*bytes.strip_prefix(MAGIC)?.first_chunk()?);
    (encode(changes) == bytes).then_some(changes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_with_fewer_changes_than_its_witness_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let witness = Witness::open(dir.path(), 0).unwrap();
        witness.record(5).unwrap();
        witness.record(6).unwrap();
        for (recovered, opens) in [(5, false), (6, true), (7, true)] {
            assert_eq!(
                Witness::open(dir.path(), recovered).is_ok(),
                opens,
                "{recovered}"
            );
        }
    }

    #[test]
    fn every_flipped_bit_is_noticed() {
        let good = encode(77);
        for bit in 0..WITNESS_BYTES * 8 {
            let mut bad = good.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(decode(&bad), None, "bit {bit}");
        }
        for len in 1..WITNESS_BYTES {
            assert_eq!(decode(&good[..len]), None, "length {len}");
        }
    }
}
