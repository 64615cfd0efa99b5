//! Opens a RocksDB database of format 0 (the earlier disk format) read-only, and reads its `meta`
//! column family.

use std::{
    fs::{self, File},
    io::{self, Read as _},
    path::Path,
};

use prost::Message as _;
use rocksdb::{DB, DBRecoveryMode, Options};

use crate::{
    disk::{
        keys::{CF_META, META_FORMAT, be_u64},
        manifest::{self, ManifestAccess},
        rocks::cf,
    },
    types::{LogId, error::OpenError, proto::LogIdProto},
};

/// Size of a block in a write-ahead log.
const WAL_BLOCK_BYTES: usize = 32 << 10;
/// Size of a write-ahead log record's header: `crc u32 | length u16 LE | kind u8`.
const WAL_HEADER_BYTES: usize = 7;

/// An error for data that fails a check.
pub(super) fn invalid_data(reason: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason.into())
}

/// Converts `error`, without the repair advice in its message, which is meant for a node that fails
/// to start.
pub(super) fn to_io_error(error: OpenError) -> io::Error {
    if let OpenError::Damaged { path, why: reason } = &error {
        return invalid_data(format!("{}: {reason}", path.display()));
    }
    io::Error::other(error)
}

/// Opens the database at `path` read-only. Its write-ahead log is replayed in memory. A column
/// family that is not in `known_families` is an error.
pub(super) fn open(path: &Path, known_families: &[&str]) -> io::Result<DB> {
    manifest::check(path, ManifestAccess::ReadOnly).map_err(to_io_error)?;

    let mut options = Options::default();
    options.set_paranoid_checks(true);
    options.set_max_open_files(512);
    options.set_atomic_flush(true);
    // The default mode silently drops everything after a damaged record.
    options.set_wal_recovery_mode(DBRecoveryMode::TolerateCorruptedTailRecords);
    options.set_track_and_verify_wals_in_manifest(true);

    let families = DB::list_cf(&options, path).map_err(io::Error::other)?;
    let is_unknown =
        |name: &&String| *name != "default" && !known_families.contains(&name.as_str());
    if let Some(name) = families.iter().find(is_unknown) {
        return Err(invalid_data(format!("column family `{name}` is unknown")));
    }

    for entry in fs::read_dir(path)? {
        let file = entry?.path();
        if file.extension().is_some_and(|extension| extension == "log") {
            reject_recycled_record_types(&file)?;
        }
    }

    DB::open_cf_for_read_only(&options, path, families, false).map_err(io::Error::other)
}

/// Rejects a write-ahead log that contains one of the record types (5 to 8, 11, 131) that RocksDB
/// uses only when it recycles log files. Recycling was never enabled, so such a record is damage,
/// and RocksDB would read it in an endless loop.
fn reject_recycled_record_types(path: &Path) -> io::Result<()> {
    let file = File::open(path)?;
    let mut block = Vec::with_capacity(WAL_BLOCK_BYTES);
    while (&file)
        .take(WAL_BLOCK_BYTES as u64)
        .read_to_end(&mut block)?
        > 0
    {
        let mut rest = block.as_slice();
        while let Some((&[.., low, high, kind], body)) =
            rest.split_first_chunk::<WAL_HEADER_BYTES>()
        {
            match (kind, u16::from_le_bytes([low, high])) {
                (5..=8 | 11 | 131, _) => {
                    let reason = format!("{} contains a record of an invalid type", path.display());
                    return Err(invalid_data(reason));
                }
                (0, 0) => break,
                (_, length) => rest = body.get(usize::from(length)..).unwrap_or_default(),
            }
        }
        block.clear();
    }
    Ok(())
}

/// Reads the value of `key` in `meta` and parses it with `parse`.
pub(super) fn read_meta<T>(
    db: &DB,
    key: &[u8],
    parse: impl FnOnce(&[u8]) -> Option<T>,
) -> io::Result<Option<T>> {
    let value = db.get_cf(cf(db, CF_META)?, key).map_err(io::Error::other)?;
    let malformed = || invalid_data(format!("row `{}` is malformed", key.escape_ascii()));
    value
        .map(|value| parse(&value).ok_or_else(malformed))
        .transpose()
}

/// Reads a counter from `meta`; 0 if it is absent.
pub(super) fn read_counter(db: &DB, key: &[u8]) -> io::Result<u64> {
    Ok(read_meta(db, key, be_u64)?.unwrap_or(0))
}

/// Reads a log id from `meta`.
pub(super) fn read_log_id(db: &DB, key: &[u8]) -> io::Result<Option<LogId>> {
    read_meta(db, key, |value| {
        LogIdProto::decode(value).ok().map(LogId::from)
    })
}

/// Checks the value of the format key, `layout u32 BE | cluster id 16 | raft id u64 BE`: its layout
/// must be one of `layouts`, and the rest must begin with `owner`, the expected cluster id with or
/// without the Raft id.
pub(super) fn check_owner(db: &DB, layouts: &[u32], owner: &[u8]) -> io::Result<()> {
    let parse = |value: &[u8]| {
        let (layout, rest) = value.split_first_chunk()?;
        Some((u32::from_be_bytes(*layout), rest.starts_with(owner)))
    };
    let path = db.path().display();
    Err(invalid_data(match read_meta(db, META_FORMAT, parse)? {
        None => format!("{path} has no format row"),
        Some((layout, _)) if !layouts.contains(&layout) => {
            format!("{path} has the unknown layout {layout}")
        }
        Some((_, false)) => format!("{path} belongs to a different node than node.json"),
        Some((_, true)) => return Ok(()),
    }))
}
