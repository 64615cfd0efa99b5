//! Checks RocksDB's manifest before RocksDB reads it: what a power failure has torn is cut
//! off, every other damage is refused.
//!
//! Nothing is written to it before what was written last is synced. So no caller was promised
//! the last record, which may be damaged anywhere, in whatever order its pages came to the disk. A damaged one with others behind it was
//! synced, and what it held is missed.
//!
//! RocksDB cannot tell: it refuses the one, and may go on behind the other as if it had never been there. And 11.8.1 reads for ever when it
//! finds a record of a recycled log in a log that did not begin with one (`db/log_reader.cc`, `ReadPhysicalRecord`); one flipped bit
//! in the kind of a record is enough.
//!
//! Layout: blocks of 32 KiB; in each, parts of records, `crc u32 LE | length u16 LE | kind u8 | payload`; fewer than seven bytes at the
//! end of a block are filling. The checksum is CRC-32C of kind and payload, masked.

use std::{
    fs::File,
    io::{self, Read},
    path::{Path, PathBuf},
};

use crate::types::error::OpenError;

const BLOCK_BYTES: usize = 32 << 10;
const HEADER_BYTES: usize = 7;

/// Kinds of parts: a whole record, or the first, one in the middle, the last of one.
const FRAGMENT_FULL: u8 = 1;
const FRAGMENT_FIRST: u8 = 2;
const FRAGMENT_MIDDLE: u8 = 3;
const FRAGMENT_LAST: u8 = 4;

/// Refuses a database at `path` that has lost something which was synced. A new one passes. If it is to be `written` to, what was
/// torn is cut off, and the rest is made durable: what comes next is proof that it was.
pub(crate) fn check(path: &Path, for_writing: bool) -> Result<(), OpenError> {
    let Some(file) = current_manifest_path(path) else {
        return Ok(());
    };
    let io_error = |source| OpenError::Read {
        path: file.clone(),
        source,
    };
    match File::open(&file)
        .and_then(scan_manifest)
        .map_err(io_error)?
    {
        ManifestState::Damaged(offset) => {
            let reason = format!("the record at byte {offset} is damaged, and it is not the last");
            return Err(OpenError::Damaged {
                path: file,
                why: reason,
            });
        }
        _ if !for_writing => return Ok(()),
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
        "truncating an incomplete last write, such as a power failure leaves; it was never synced or acknowledged"
    );
    File::options().write(true).open(file)?.set_len(at)
}

/// The manifest that `CURRENT` names. If something is wrong with that, RocksDB says so.
fn current_manifest_path(path: &Path) -> Option<PathBuf> {
    let current = std::fs::read_to_string(path.join("CURRENT")).ok()?;
    let file = path.join(Path::new(current.trim_end()).file_name()?);
    file.is_file().then_some(file)
}

/// What a log is like.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ManifestState {
    Empty,
    Intact,
    /// Whole up to this byte, and no record begins behind the one there.
    Torn(u64),
    /// Whole up to this byte, and a record begins behind the one there.
    Damaged(u64),
}

fn scan_manifest(mut log: impl Read) -> io::Result<ManifestState> {
    let mut block = Vec::with_capacity(BLOCK_BYTES);
    // Of bytes: before this block; whole.
    let (mut block_start, mut intact_len) = (0, 0);
    let (mut in_record, mut torn) = (false, false);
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
        // How long the damaged one was is not known: others may begin anywhere.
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

/// Kind and end of the part that begins at `at`, if it is whole.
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

    /// Where the records of a log are.
    pub(crate) fn places(log: &[u8]) -> Vec<usize> {
        let mut places = Vec::new();
        for (number, block) in log.chunks(BLOCK_BYTES).enumerate() {
            let mut at = 0;
            while let Some(header) = block
                .get(at..)
                .and_then(<[u8]>::first_chunk::<HEADER_BYTES>)
            {
                if *header == [0; HEADER_BYTES] {
                    break;
                }
                places.push(number * BLOCK_BYTES + at);
                at += HEADER_BYTES + usize::from(u16::from_le_bytes([header[4], header[5]]));
            }
        }
        places
    }

    /// As RocksDB writes it: records of these lengths.
    fn log(lengths: &[usize]) -> Vec<u8> {
        let mut log = Vec::new();
        for length in lengths {
            let (mut left, mut is_first) = (*length, true);
            loop {
                let room = BLOCK_BYTES - log.len() % BLOCK_BYTES;
                if room < HEADER_BYTES {
                    log.resize(log.len() + room, 0);
                    continue;
                }
                let part = left.min(room - HEADER_BYTES);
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
        // Less than a header is left of the first block; the last record lies in three.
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
        // All of the short ones, some of the others, nothing of the filling.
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
