//! Checks RocksDB's manifest, its log of changes to the set of table files, before RocksDB reads
//! it: a write torn by a power failure is truncated, and any other damage is refused.
//!
//! A record is written only after the previous one is synced. So only the last record can be torn,
//! and it may then be damaged anywhere, whatever the order in which its pages reached the disk. A
//! damaged record that is followed by others was synced, and its content is lost.
//!
//! RocksDB cannot distinguish the two cases: it refuses the first, and in the second may continue
//! as if the record had never existed. Also, version 11.8.1 loops forever when it finds a record of
//! a recycled log in a log that did not begin with one (`db/log_reader.cc`, `ReadPhysicalRecord`);
//! one flipped bit in a record's kind is enough.
//!
//! Layout: blocks of 32 KiB, each holding fragments of records,
//! `crc u32 LE | length u16 LE | kind u8 | payload`. Fewer than seven bytes at the end of a block
//! are padding. The checksum is the masked CRC-32C of kind and payload.

use std::{
    fs::File,
    io::{self, Read},
    path::{Path, PathBuf},
};

use crate::types::error::OpenError;

const BLOCK_BYTES: usize = 32 << 10;
const HEADER_BYTES: usize = 7;

/// Kinds of fragments: a complete record, or its first, a middle or its last fragment.
const FRAGMENT_FULL: u8 = 1;
const FRAGMENT_FIRST: u8 = 2;
const FRAGMENT_MIDDLE: u8 = 3;
const FRAGMENT_LAST: u8 = 4;

/// How the database is about to be opened.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ManifestAccess {
    ReadOnly,
    ReadWrite,
}

/// Refuses a database at `path` whose manifest has lost synced data. A new database passes. With
/// [`ManifestAccess::ReadWrite`], a torn write is truncated and the rest is synced, because the
/// next check assumes that every record which is followed by another was synced.
pub(crate) fn check(path: &Path, access: ManifestAccess) -> Result<(), OpenError> {
    let Some(file) = current_manifest_path(path) else {
        return Ok(());
    };
    let io_error = |source| OpenError::io(&file, source);

    match File::open(&file)
        .and_then(scan_manifest)
        .map_err(io_error)?
    {
        ManifestState::Damaged(offset) => {
            let reason = format!("the record at byte {offset} is damaged, and it is not the last");
            return Err(OpenError::damaged(file, reason));
        }
        _ if access == ManifestAccess::ReadOnly => return Ok(()),
        ManifestState::Torn(offset) => truncate_torn_write(&file, offset).map_err(io_error)?,
        ManifestState::Empty | ManifestState::Intact => {}
    }

    File::open(&file)
        .and_then(|file| file.sync_all())
        .map_err(io_error)
}

fn truncate_torn_write(file: &Path, at: u64) -> io::Result<()> {
    tracing::info!(
        file = %file.display(),
        at,
        "truncating an incomplete last write, such as a power failure leaves; it was never \
         synced or acknowledged"
    );
    File::options().write(true).open(file)?.set_len(at)
}

/// The manifest that `CURRENT` names. Problems with `CURRENT` itself are left for RocksDB to
/// report.
fn current_manifest_path(path: &Path) -> Option<PathBuf> {
    let current = std::fs::read_to_string(path.join("CURRENT")).ok()?;
    let file = path.join(Path::new(current.trim_end()).file_name()?);
    file.is_file().then_some(file)
}

/// The result of scanning a manifest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ManifestState {
    Empty,
    Intact,
    /// Intact up to this offset, and no record follows the broken one there.
    Torn(u64),
    /// Intact up to this offset, and another record follows the broken one there.
    Damaged(u64),
}

fn scan_manifest(mut log: impl Read) -> io::Result<ManifestState> {
    let mut block = Vec::with_capacity(BLOCK_BYTES);
    // File offset of the current block.
    let mut block_start = 0;
    // File offset after the last complete record.
    let mut intact_len = 0;
    let mut in_record = false;
    let mut torn = false;

    loop {
        block.clear();
        log.by_ref()
            .take(BLOCK_BYTES as u64)
            .read_to_end(&mut block)?;

        let mut offset = 0;
        while !torn && offset + HEADER_BYTES <= block.len() {
            match (parse_fragment(&block, offset), in_record) {
                (Some((kind @ (FRAGMENT_FULL | FRAGMENT_FIRST), end)), false)
                | (Some((kind @ (FRAGMENT_MIDDLE | FRAGMENT_LAST), end)), true) => {
                    in_record = matches!(kind, FRAGMENT_FIRST | FRAGMENT_MIDDLE);
                    offset = end;
                    if !in_record {
                        intact_len = block_start + offset as u64;
                    }
                }
                _ => torn = true,
            }
        }

        // The length of the broken record is unknown, so a later one may begin at any offset.
        let begins_record = |offset: usize| {
            matches!(
                block.get(offset + HEADER_BYTES - 1),
                Some(&(FRAGMENT_FULL | FRAGMENT_FIRST))
            ) && parse_fragment(&block, offset).is_some()
        };
        if torn && (offset..block.len()).any(begins_record) {
            return Ok(ManifestState::Damaged(intact_len));
        }

        block_start += block.len() as u64;
        if block.len() < BLOCK_BYTES {
            return Ok(match block_start {
                0 => ManifestState::Empty,
                _ if intact_len == block_start => ManifestState::Intact,
                _ => ManifestState::Torn(intact_len),
            });
        }
    }
}

/// Returns the kind and end offset of the fragment at `offset`, if it is intact.
fn parse_fragment(block: &[u8], offset: usize) -> Option<(u8, usize)> {
    let [c0, c1, c2, c3, low, high, kind] = *block.get(offset..)?.first_chunk::<HEADER_BYTES>()?;
    let end = offset + HEADER_BYTES + usize::from(u16::from_le_bytes([low, high]));
    let crc = crc32c::crc32c(block.get(offset + HEADER_BYTES - 1..end)?);
    let masked = crc.rotate_right(15).wrapping_add(0xa282_ead8);
    (masked == u32::from_le_bytes([c0, c1, c2, c3])).then_some((kind, end))
}

#[cfg(test)]
pub(crate) mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Returns the offset of every fragment in `log`.
    pub(crate) fn fragment_offsets(log: &[u8]) -> Vec<usize> {
        let mut offsets = Vec::new();
        for (number, block) in log.chunks(BLOCK_BYTES).enumerate() {
            let mut at = 0;
            while let Some(header) = block
                .get(at..)
                .and_then(<[u8]>::first_chunk::<HEADER_BYTES>)
            {
                if *header == [0; HEADER_BYTES] {
                    break;
                }
                offsets.push(number * BLOCK_BYTES + at);
                at += HEADER_BYTES + usize::from(u16::from_le_bytes([header[4], header[5]]));
            }
        }
        offsets
    }

    /// Builds a log with records of these lengths, as RocksDB writes it.
    fn log(lengths: &[usize]) -> Vec<u8> {
        let mut log = Vec::new();
        for length in lengths {
            let mut left = *length;
            let mut is_first = true;
            loop {
                let block_remaining = BLOCK_BYTES - log.len() % BLOCK_BYTES;
                if block_remaining < HEADER_BYTES {
                    log.resize(log.len() + block_remaining, 0);
                    continue;
                }
                let part = left.min(block_remaining - HEADER_BYTES);
                left -= part;
                let kind = match (is_first, left == 0) {
                    (true, true) => FRAGMENT_FULL,
                    (true, false) => FRAGMENT_FIRST,
                    (false, false) => FRAGMENT_MIDDLE,
                    (false, true) => FRAGMENT_LAST,
                };
                let checked = [vec![kind], vec![7; part]].concat();
                let crc = crc32c::crc32c(&checked);
                let masked = crc.rotate_right(15).wrapping_add(0xa282_ead8);
                log.extend(masked.to_le_bytes());
                log.extend(u16::try_from(part).unwrap().to_le_bytes());
                log.extend(checked);
                is_first = false;
                if left == 0 {
                    break;
                }
            }
        }
        log
    }

    #[test]
    fn only_the_last_record_may_be_damaged() {
        // Less than a header is left of the first block; the last record spans three blocks.
        let lengths = [
            BLOCK_BYTES - HEADER_BYTES - 3,
            0,
            4,
            100,
            2 * BLOCK_BYTES + 5,
        ];
        let good = log(&lengths);
        assert_eq!(scan_manifest(&good[..]).unwrap(), ManifestState::Intact);
        let starts: Vec<usize> = (0..lengths.len())
            .map(|count| log(&lengths[..count]).len())
            .collect();
        let last = *starts.last().unwrap();
        // Damage every byte of the short records, some bytes of the long ones, and no padding.
        let some = (0..starts[1])
            .step_by(97)
            .chain((last..good.len()).step_by(97));
        for at in some.chain(BLOCK_BYTES..last + HEADER_BYTES + 1) {
            let mut bad = good.clone();
            bad[at] ^= 1;
            let record = *starts.iter().filter(|start| **start <= at).max().unwrap() as u64;
            let want = if at < last {
                ManifestState::Damaged(record)
            } else {
                ManifestState::Torn(record)
            };
            assert_eq!(scan_manifest(&bad[..]).unwrap(), want, "{at}");
        }
        for end in (1..good.len()).step_by(61) {
            let cut = scan_manifest(&good[..end]).unwrap();
            assert!(
                matches!(cut, ManifestState::Intact | ManifestState::Torn(_)),
                "{end}: {cut:?}"
            );
        }
        assert_eq!(scan_manifest(io::empty()).unwrap(), ManifestState::Empty);
        assert_eq!(
            scan_manifest(&[0; 3 * BLOCK_BYTES][..]).unwrap(),
            ManifestState::Torn(0)
        );
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..300)) {
            let _ = scan_manifest(&bytes[..]);
        }
    }
}
