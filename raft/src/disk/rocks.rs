//! How the state's RocksDB is opened, and the identity it carries.
//!
//! Invariants
//! - Nothing that was synced is dropped silently: `manifest.rs` looks first, and RocksDB gets a manifest that is whole.
//! - A database of another node, another cluster or another layout is refused.

use std::{
    io,
    path::Path,
    sync::{Arc, LazyLock},
    time::Duration,
};

use rocksdb::{
    BlockBasedOptions, Cache, ColumnFamily, ColumnFamilyDescriptor, DB, LogLevel, Options,
    PrefixRange, ReadOptions,
};
use rustix::fs::{Mode, OFlags};

use super::throttle::ReadThrottle;
use crate::{
    disk::{
        identity::RaftIdentity,
        keys::{CF_KV, CF_KV_B, CF_META, DAMAGED_FILE, META_FORMAT},
        manifest,
    },
    process::IS_SIMULATED,
    types::error::OpenError,
};

const FAMILIES: [&str; 3] = [CF_KV, CF_KV_B, CF_META];
/// Table files travel in Raft snapshots and must open after a rollback, so a newer RocksDB's default must not apply by itself.
const TABLE_FORMAT: i32 = 7;

fn db_options() -> Options {
    let mut options = Options::default();
    options.set_paranoid_checks(true);
    options.set_avoid_unnecessary_blocking_io(!IS_SIMULATED);
    options.set_max_open_files(512);
    options.set_keep_log_file_num(2);
    options.set_max_log_file_size(1 << 20);
    options.set_log_level(LogLevel::Warn);
    // Or a finished file's megabytes are written at once, and whoever syncs the log waits behind them.
    options.set_bytes_per_sync(1 << 20);
    // What is flushed is a whole number of batches, over all families.
    options.set_atomic_flush(true);
    options
}

fn family_descriptors(block_cache: &Cache) -> Result<Vec<ColumnFamilyDescriptor>, rocksdb::Error> {
    family_descriptors_with(block_cache, !IS_SIMULATED)
}

fn family_descriptors_with(
    block_cache: &Cache,
    auto_compaction: bool,
) -> Result<Vec<ColumnFamilyDescriptor>, rocksdb::Error> {
    let descriptor = |name: &&str| {
        // The blocks of a file leave the cache with it. Or listings, which look into every new file, fill it with those of deleted ones.
        // The crate has no setter for it.
        let mut options =
            Options::default().get_options_from_string("uncache_aggressiveness=10000")?;
        // Or the end of a digest's snapshot has files rewritten, unthrottled, only to clear their sequence numbers.
        options = options.get_options_from_string("bottommost_file_compaction_delay=4294967295")?;
        // All are flushed when one is full: remembered answers should not be what fills the first.
        let buffer = if *name == CF_META { 8 << 20 } else { 32 << 20 };
        options.set_write_buffer_size(buffer);
        options.set_level_zero_file_num_compaction_trigger(L0_COMPACTION_TRIGGER);
        options.set_level_zero_slowdown_writes_trigger(3 * L0_COMPACTION_TRIGGER);
        options.set_level_zero_stop_writes_trigger(5 * L0_COMPACTION_TRIGGER);
        options.set_block_based_table_factory(&table_options(name, block_cache));
        options.set_disable_auto_compactions(!auto_compaction);
        Ok(ColumnFamilyDescriptor::new(*name, options))
    };
    FAMILIES.iter().map(descriptor).collect()
}

/// So many flushed files are merged into the rest at once. The rest is written again for it, in part or as a whole: fewer times, the
/// more there is to merge. A reader may look into the filter of each.
const L0_COMPACTION_TRIGGER: i32 = 12;

/// Blocks read from files: one cache for all live states, or each column family of each database has its own.
static SHARED_BLOCK_CACHE: LazyLock<Cache> =
    LazyLock::new(|| Cache::new_lru_cache(BLOCK_CACHE_BYTES));
/// For listings and bookkeeping; rows are kept by themselves (`state/rows.rs`). What is not in memory is one
/// call to the kernel away, which caches the files.
const BLOCK_CACHE_BYTES: usize = 8 << 20;

/// For reading what will not be read again soon: other blocks stay in the cache.
pub(crate) fn uncached_read_options() -> ReadOptions {
    let mut options = ReadOptions::default();
    options.fill_cache(false);
    options
}

/// For reading the keys that start with `prefix`. Without the bound, an iterator that leaves the prefix steps over every tombstone up to
/// the next live key: after a bulk deletion, a scan of an empty folder would take as long as one of all that was deleted beside it.
pub(crate) fn prefix_read_options(prefix: &[u8]) -> ReadOptions {
    let mut options = ReadOptions::default();
    options.set_iterate_range(PrefixRange(prefix));
    options
}

/// For reading one row, which is kept by itself or not at all. Made once: every request reads.
pub(crate) fn point_read_options() -> &'static ReadOptions {
    static ROW: LazyLock<ReadOptions> = LazyLock::new(uncached_read_options);
    &ROW
}

fn table_options(family: &str, block_cache: &Cache) -> BlockBasedOptions {
    let mut table = BlockBasedOptions::default();
    table.set_block_cache(block_cache);
    table.set_format_version(TABLE_FORMAT);
    // The index of every file is in memory. Keys in one folder begin alike, and so are stored as differences.
    table.set_index_block_restart_interval(16);
    if family == CF_META {
        // Remembered outcomes are read in ranges, at a start: fewer reads then, and an eighth of the index.
        table.set_block_size(32 << 10);
    } else {
        // A start loads every index, and they stay in memory: a quarter of what they are with 4 KiB.
        table.set_block_size(16 << 10);
        table.set_bloom_filter(10.0, false);
    }
    table
}

/// Opens the database at `path`, creating it when there is none.
pub(crate) fn open(path: &Path) -> Result<DB, OpenError> {
    manifest::check(path, true)?;
    let mut options = db_options();
    // Table files go past the page cache: what a node writes is rarely read again soon, what it merges is deleted next, and new pages
    // cost more than the disk.
    if has_direct_io(path) {
        options.set_use_direct_io_for_flush_and_compaction(true);
        // A buffer for each file that is merged, in locked memory; 2 MiB otherwise.
        options.set_compaction_readahead_size(512 << 10);
        // The crate has no setter for it.
        let direct = options.get_options_from_string("use_direct_io_for_compaction_reads=true");
        options = direct.map_err(|error| open_error(path, error))?;
    }
    options.create_if_missing(true);
    options.create_missing_column_families(true);
    // See `stop_compacting`.
    family_descriptors_with(
        &SHARED_BLOCK_CACHE,
        !IS_SIMULATED && !path.join(DAMAGED_FILE).exists(),
    )
    .and_then(|families| DB::open_cf_descriptors(&options, path, families))
    .map_err(|error| open_error(path, error))
}

/// Disabled for a damaged database: a compaction that reads the damage would make every later write fail.
pub(crate) fn set_auto_compaction(db: &DB, enabled: bool) -> io::Result<()> {
    let disabled = if enabled { "false" } else { "true" };
    FAMILIES.iter().try_for_each(|name| {
        db.set_options_cf(cf(db, name)?, &[("disable_auto_compactions", disabled)])
            .map_err(io::Error::other)
    })
}

/// Whether files beside `path` can be written past the page cache. Not every file system can; the answer is only about speed.
fn has_direct_io(path: &Path) -> bool {
    let parent = path.parent().unwrap_or(path);
    let flags = OFlags::TMPFILE | OFlags::DIRECT | OFlags::WRONLY | OFlags::CLOEXEC;
    rustix::fs::open(parent, flags, Mode::RUSR | Mode::WUSR).is_ok()
}

/// Opens an existing database without changing a byte of it.
pub(crate) fn open_read_only(path: &Path) -> Result<DB, OpenError> {
    manifest::check(path, false)?;
    // A cache that ends with it. Every snapshot is opened once, and would leave blocks in the other one that nobody can ask for again.
    let block_cache = Cache::new_lru_cache(BLOCK_CACHE_BYTES);
    family_descriptors(&block_cache)
        .and_then(|families| {
            DB::open_cf_descriptors_read_only(&db_options(), path, families, false)
        })
        .map_err(|error| open_error(path, error))
}

/// Opens a database read-only and reads all blocks of its table files from the disk, which verifies their checksums. `meter` is told the
/// size of each row.
pub(crate) fn read_every_block(path: &Path, throttle: ReadThrottle<'_>) -> io::Result<DB> {
    manifest::check(path, false).map_err(io::Error::other)?;
    let mut options = db_options();
    options.set_use_direct_reads(has_direct_io(path));
    options.enable_statistics();
    let block_cache = Cache::new_lru_cache(BLOCK_CACHE_BYTES);
    let db = family_descriptors(&block_cache)
        .and_then(|families| DB::open_cf_descriptors_read_only(&options, path, families, false))
        .map_err(|error| io::Error::other(open_error(path, error)))?;
    for name in FAMILIES {
        let mut read_options = uncached_read_options();
        read_options.set_readahead_size(256 << 10);
        #[expect(
            deprecated,
            reason = "blocks under a range deletion are skipped otherwise"
        )]
        read_options.set_ignore_range_deletions(true);
        let mut rows = db.raw_iterator_cf_opt(cf(&db, name)?, read_options);
        rows.seek_to_first();
        while let Some((key, value)) = rows.item() {
            throttle(key.len() + value.len())?;
            rows.next();
        }
        rows.status().map_err(io::Error::other)?;
    }
    // RocksDB does without a filter that fails its checksum, and only counts that.
    let statistics = options.get_statistics().unwrap_or_default();
    let mut lines = statistics.lines();
    let count = lines.find_map(|line| line.strip_prefix("rocksdb.block.checksum.mismatch.count "));
    if count.is_some_and(|count| count != "COUNT : 0") {
        let message = format!("a table file in {} has a damaged filter", path.display());
        return Err(io::Error::new(io::ErrorKind::InvalidData, message));
    }
    Ok(db)
}

fn open_error(path: &Path, source: rocksdb::Error) -> OpenError {
    // No version takes families away, so one that this program does not name is one that a later version has added.
    if source.as_ref().contains("Column families not opened") {
        return OpenError::Newer {
            path: path.to_owned(),
            why: source.to_string(),
        };
    }
    // A file that RocksDB knows of and does not find is no less a loss than one that does not check.
    let is_missing = source.as_ref().contains("No such file");
    if source.kind() == rocksdb::ErrorKind::Corruption || is_missing {
        return OpenError::Damaged {
            path: path.to_owned(),
            why: source.to_string(),
        };
    }
    OpenError::Database {
        path: path.to_owned(),
        source,
    }
}

/// What the state's database takes up.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DatabaseSize {
    /// Table files on disk, bytes.
    pub files: u64,
    /// Written and not in table files yet, bytes of memory.
    pub memory: u64,
    /// Keys, as RocksDB estimates them.
    pub keys: u64,
}

/// Asks RocksDB; a number it does not give counts as 0.
pub(crate) fn database_size(db: &DB) -> DatabaseSize {
    let sum = |property: &str| {
        let families = FAMILIES.iter();
        families
            .filter_map(|name| db.cf_handle(name))
            .filter_map(|family| db.property_int_value_cf(family, property).ok().flatten())
            .sum()
    };
    DatabaseSize {
        files: sum("rocksdb.total-sst-files-size"),
        memory: sum("rocksdb.cur-size-all-mem-tables"),
        keys: sum("rocksdb.estimate-num-keys"),
    }
}

/// Makes sure that the database is this node's. A new one (no format key) is claimed by the caller.
///
/// `Ok(false)`: it has no format key yet.
pub(crate) fn check_identity(
    db: &DB,
    path: &Path,
    identity: &RaftIdentity,
) -> Result<bool, OpenError> {
    let format_value = cf(db, CF_META)
        .and_then(|meta| db.get_cf(meta, META_FORMAT).map_err(io::Error::other))
        .map_err(|source| OpenError::Read {
            path: path.to_owned(),
            source,
        })?;
    let Some(format_value) = format_value else {
        return Ok(false);
    };
    identity.check_owns(path, &format_value)?;
    Ok(true)
}

/// A column family's handle; every family is created at open, so its absence is an error like any other.
pub(crate) fn cf<'db>(db: &'db DB, name: &str) -> io::Result<&'db ColumnFamily> {
    db.cf_handle(name)
        .ok_or_else(|| io::Error::other(format!("column family `{name}` is missing")))
}

/// Drops the last reference to a database here and now, so that it is closed when this returns.
pub(crate) fn close_when_unshared(db: Arc<DB>) {
    let mut db = db;
    for _ in 0..500 {
        match Arc::try_unwrap(db) {
            Ok(last) => return drop(last),
            Err(shared) => db = shared,
        }
        std::thread::sleep(Duration::from_millis(10));
    }
    tracing::warn!("the state database is still being read; it closes when the reads finish");
}

#[cfg(test)]
mod tests {
    use rocksdb::IteratorMode;

    use super::*;

    #[test]
    fn blocks_leave_the_cache_with_their_files() {
        let dir = tempfile::tempdir().unwrap();
        let (mut options, block_cache) = (db_options(), Cache::new_lru_cache(BLOCK_CACHE_BYTES));
        options.create_if_missing(true);
        options.create_missing_column_families(true);
        options.set_avoid_unnecessary_blocking_io(false);
        let families = family_descriptors(&block_cache).unwrap();
        let db = DB::open_cf_descriptors(&options, dir.path(), families).unwrap();
        let family = cf(&db, CF_KV).unwrap();
        for _ in 0..4 {
            // Two keys: files with one are only moved.
            db.put_cf(family, "a", [7; 32 << 10]).unwrap();
            db.put_cf(family, "b", [7; 32 << 10]).unwrap();
            db.flush_cf(family).unwrap();
            assert_eq!(db.iterator_cf(family, IteratorMode::Start).count(), 2);
        }
        assert!(block_cache.get_usage() >= 256 << 10);
        db.compact_range_cf(family, None::<&[u8]>, None::<&[u8]>);
        // Its threads may still be deleting the files.
        db.cancel_all_background_work(true);
        assert!(
            block_cache.get_usage() < 64 << 10,
            "{}",
            block_cache.get_usage()
        );
    }
}
