//! Opens the state's RocksDB, and checks the cluster id and Raft id that are stored in it.
//!
//! Invariants
//! - Synced data is never dropped silently: `manifest.rs` checks the manifest before RocksDB reads
//!   it.
//! - A node refuses a database of another node, another cluster or another layout: see
//!   [`check_identity`].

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
        manifest::{self, ManifestAccess},
    },
    process::IS_SIMULATED,
    types::{disk_fault::DiskFault, error::OpenError},
};

const FAMILIES: [&str; 3] = [CF_KV, CF_KV_B, CF_META];
/// Other nodes receive table files in Raft snapshots, and an older release must open them after a
/// downgrade, so their format version is pinned instead of following RocksDB's default.
const TABLE_FORMAT: i32 = 7;

fn db_options() -> Options {
    let mut options = Options::default();
    options.set_paranoid_checks(true);
    options.set_avoid_unnecessary_blocking_io(!IS_SIMULATED);
    options.set_max_open_files(512);
    options.set_keep_log_file_num(2);
    options.set_max_log_file_size(1 << 20);
    options.set_log_level(LogLevel::Warn);
    // Otherwise a finished file's megabytes are written at once, and the log's sync waits behind
    // them.
    options.set_bytes_per_sync(1 << 20);
    // A flush then never contains only part of a write batch, even across column families.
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
        // Evict a file's blocks from the cache when it is deleted. Otherwise listings, which read
        // every new file, fill the cache with blocks of deleted ones. The crate has no setter for
        // this option.
        let mut options =
            Options::default().get_options_from_string("uncache_aggressiveness=10000")?;
        // Otherwise releasing the RocksDB snapshot of `state/digest.rs` causes files to be
        // rewritten, unthrottled, only to clear their sequence numbers.
        options = options.get_options_from_string("bottommost_file_compaction_delay=4294967295")?;
        // All families are flushed when one is full, and stored responses should not be what
        // triggers that.
        let buffer = if *name == CF_META { 8 << 20 } else { 32 << 20 };
        options.set_write_buffer_size(buffer);
        if *name == CF_META {
            options.set_max_bytes_for_level_base(META_BASE_LEVEL_BYTES);
        }
        options.set_level_zero_file_num_compaction_trigger(L0_COMPACTION_TRIGGER);
        options.set_level_zero_slowdown_writes_trigger(3 * L0_COMPACTION_TRIGGER);
        options.set_level_zero_stop_writes_trigger(5 * L0_COMPACTION_TRIGGER);
        options.set_block_based_table_factory(&table_options(name, block_cache));
        options.set_disable_auto_compactions(!auto_compaction);
        Ok(ColumnFamilyDescriptor::new(*name, options))
    };
    FAMILIES.iter().map(descriptor).collect()
}

/// Number of flushed files that are compacted into the lower levels at once. Each compaction
/// rewrites those levels in part or completely, so a higher number means fewer rewrites. In return,
/// a read may have to check the filter of each file.
const L0_COMPACTION_TRIGGER: i32 = 12;
/// Expired responses leave the disk only when their range tombstone reaches the last level, for
/// which the level above must fill. With RocksDB's default, 256 MiB of them accumulate.
const META_BASE_LEVEL_BYTES: u64 = 32 << 20;

/// One block cache for all live states. Otherwise each column family of each database would have
/// its own.
static SHARED_BLOCK_CACHE: LazyLock<Cache> =
    LazyLock::new(|| Cache::new_lru_cache(BLOCK_CACHE_BYTES));
/// The block cache serves only listings and bookkeeping; values are cached individually
/// (`state/value_cache.rs`). A miss costs one system call, because the kernel caches the files.
const BLOCK_CACHE_BYTES: usize = 8 << 20;

/// Options for data that will not be read again soon, so that it evicts nothing from the block
/// cache.
pub(crate) fn uncached_read_options() -> ReadOptions {
    let mut options = ReadOptions::default();
    options.fill_cache(false);
    options
}

/// Options for reading the keys that start with `prefix`. Without the bound, an iterator that
/// leaves the prefix steps over every tombstone up to the next live key: after a bulk deletion, a
/// scan of an empty folder would take as long as a scan of everything that was deleted next to it.
pub(crate) fn prefix_read_options(prefix: &[u8]) -> ReadOptions {
    let mut options = ReadOptions::default();
    options.set_iterate_range(PrefixRange(prefix));
    options
}

/// Options for reading one value, which belongs in the value cache and not in the block cache.
/// Created once, because every request reads.
pub(crate) fn point_read_options() -> &'static ReadOptions {
    static OPTIONS: LazyLock<ReadOptions> = LazyLock::new(uncached_read_options);
    &OPTIONS
}

fn table_options(family: &str, block_cache: &Cache) -> BlockBasedOptions {
    let mut table = BlockBasedOptions::default();
    table.set_block_cache(block_cache);
    table.set_format_version(TABLE_FORMAT);
    // The index of every file is in memory. Keys in one folder share a prefix, so delta encoding
    // makes it smaller.
    table.set_index_block_restart_interval(16);
    if family == CF_META {
        // Idempotency records (the outcomes of recent requests) are read in ranges at start-up.
        // Large blocks mean fewer reads, and an eighth of the index size.
        table.set_block_size(32 << 10);
    } else {
        // Start-up loads every index, and they stay in memory. This makes them a quarter of their
        // size with 4 KiB blocks.
        table.set_block_size(16 << 10);
        table.set_bloom_filter(10.0, false);
    }
    table
}

/// Opens the database at `path`, creating it when there is none.
pub(crate) fn open(path: &Path) -> Result<DB, OpenError> {
    manifest::check(path, ManifestAccess::ReadWrite)?;
    let mut options = db_options();

    // Table files bypass the page cache: written data is rarely read again soon, compacted files
    // are deleted next, and allocating new pages costs more than the disk I/O.
    if has_direct_io(path) {
        options.set_use_direct_io_for_flush_and_compaction(true);
        // Each file in a compaction gets a buffer of this size, in memory that the server may have
        // locked (mlock). The default is 2 MiB.
        options.set_compaction_readahead_size(512 << 10);
        // The crate has no setter for this option.
        let direct = options.get_options_from_string("use_direct_io_for_compaction_reads=true");
        options = direct.map_err(|error| open_error(path, error))?;
    }

    options.create_if_missing(true);
    options.create_missing_column_families(true);

    // See `set_auto_compaction`.
    let auto_compaction = !IS_SIMULATED && !path.join(DAMAGED_FILE).exists();
    family_descriptors_with(&SHARED_BLOCK_CACHE, auto_compaction)
        .and_then(|families| DB::open_cf_descriptors(&options, path, families))
        .map_err(|error| open_error(path, error))
}

/// Enables or disables automatic compaction. It is disabled for a damaged database: a compaction
/// that reads the damage would make every later write fail.
pub(crate) fn set_auto_compaction(db: &DB, enabled: bool) -> io::Result<()> {
    let disabled = if enabled { "false" } else { "true" };
    FAMILIES.iter().try_for_each(|name| {
        db.set_options_cf(cf(db, name)?, &[("disable_auto_compactions", disabled)])
            .map_err(io::Error::other)
    })
}

/// Whether the file system of `path` supports direct I/O. This affects only speed.
fn has_direct_io(path: &Path) -> bool {
    let parent = path.parent().unwrap_or(path);
    let flags = OFlags::TMPFILE | OFlags::DIRECT | OFlags::WRONLY | OFlags::CLOEXEC;
    rustix::fs::open(parent, flags, Mode::RUSR | Mode::WUSR).is_ok()
}

/// Opens an existing database without changing a byte of it.
pub(crate) fn open_read_only(path: &Path) -> Result<DB, OpenError> {
    manifest::check(path, ManifestAccess::ReadOnly)?;
    // A private cache that is dropped with the database. Every snapshot is opened once, and would
    // leave unreachable blocks in the shared cache.
    let block_cache = Cache::new_lru_cache(BLOCK_CACHE_BYTES);
    family_descriptors(&block_cache)
        .and_then(|families| {
            DB::open_cf_descriptors_read_only(&db_options(), path, families, false)
        })
        .map_err(|error| open_error(path, error))
}

/// Opens a database read-only and reads all blocks of its table files from the disk, which verifies
/// their checksums. `throttle` is called with the size of each key-value pair.
pub(crate) fn read_every_block(path: &Path, throttle: ReadThrottle<'_>) -> io::Result<DB> {
    manifest::check(path, ManifestAccess::ReadOnly).map_err(io::Error::other)?;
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
        let mut iterator = db.raw_iterator_cf_opt(cf(&db, name)?, read_options);
        iterator.seek_to_first();
        while let Some((key, value)) = iterator.item() {
            throttle(key.len() + value.len())?;
            iterator.next();
        }
        iterator.status().map_err(io::Error::other)?;
    }

    // RocksDB ignores a filter that fails its checksum, and reports it only in the statistics.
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
    let path = path.to_owned();
    let why = source.to_string();
    match DiskFault::from(&source) {
        // No version removes column families, so an unknown one was added by a later version.
        DiskFault::UnknownColumnFamily => OpenError::Newer { path, why },
        // A missing file that the manifest lists is data loss, just like a failed checksum.
        DiskFault::Corruption | DiskFault::MissingDatabaseFile | DiskFault::MissingPath => {
            OpenError::Damaged { path, why }
        }
        DiskFault::DeviceError | DiskFault::DiskFull | DiskFault::Other => {
            OpenError::Database { path, source }
        }
    }
}

/// Disk and memory usage of the state's database.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DatabaseSize {
    /// Bytes of the table files on disk.
    pub files: u64,
    /// Bytes of the memtables: data that is written but not yet flushed to table files.
    pub memory: u64,
    /// RocksDB's estimate of the number of keys.
    pub keys: u64,
}

/// Queries RocksDB's properties. One that is unavailable counts as 0.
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

/// Whether a database has an owner.
#[derive(PartialEq, Eq)]
pub(crate) enum DatabaseOwnership {
    ThisNode,
    /// It has no format key yet. The caller writes this node's into a new database.
    NoIdentity,
}

/// Checks that the database does not belong to another node, cluster or layout.
pub(crate) fn check_identity(
    db: &DB,
    path: &Path,
    identity: &RaftIdentity,
) -> Result<DatabaseOwnership, OpenError> {
    let format_value = cf(db, CF_META)
        .and_then(|meta| db.get_cf(meta, META_FORMAT).map_err(io::Error::other))
        .map_err(|source| OpenError::io(path, source))?;
    let Some(format_value) = format_value else {
        return Ok(DatabaseOwnership::NoIdentity);
    };
    identity.check_owns(path, &format_value)?;
    Ok(DatabaseOwnership::ThisNode)
}

/// A column family's handle; every family is created at open, so its absence is an error like any
/// other.
pub(crate) fn cf<'db>(db: &'db DB, name: &str) -> io::Result<&'db ColumnFamily> {
    db.cf_handle(name)
        .ok_or_else(|| io::Error::other(format!("column family `{name}` is missing")))
}

/// Closes a database on this thread, waiting up to `timeout` for its readers to drop it.
pub(crate) fn close_when_unshared(mut db: Arc<DB>, timeout: Duration) -> io::Result<()> {
    const POLL_INTERVAL: Duration = Duration::from_millis(10);
    for _ in 0..timeout.as_millis() / POLL_INTERVAL.as_millis() {
        let Err(shared) = Arc::try_unwrap(db) else {
            return Ok(());
        };
        db = shared;
        std::thread::sleep(POLL_INTERVAL);
    }
    Err(io::Error::other("the state database is still being read"))
}

#[cfg(test)]
mod tests {
    use rocksdb::{IteratorMode, WaitForCompactOptions};

    use super::*;
    use crate::disk::keys::{META_APPLIED, responses_key};

    #[test]
    #[ignore = "writes gigabytes: deploy/test slow-tests"]
    fn expired_responses_leave_the_disk() {
        // More than RocksDB's default for a level, so that there are two levels.
        const RETAINED_MIB: u64 = 280;
        let dir = tempfile::tempdir().unwrap();
        let db = open(dir.path()).unwrap();
        let meta = cf(&db, CF_META).unwrap();
        let response = vec![7; 1 << 20];
        for index in 1..=2 * RETAINED_MIB {
            db.put_cf(meta, responses_key(index), &response).unwrap();
            if index % 4 != 0 {
                continue;
            }
            let first_retained = responses_key(index.saturating_sub(RETAINED_MIB) + 1);
            db.delete_range_cf(meta, responses_key(0), first_retained)
                .unwrap();
            db.put_cf(meta, META_APPLIED, "").unwrap();
            db.flush_cf(meta).unwrap();
            db.wait_for_compact(&WaitForCompactOptions::default())
                .unwrap();
            let bytes = db.property_int_value_cf(meta, "rocksdb.live-sst-files-size");
            let mib = bytes.unwrap().unwrap() >> 20;
            assert!(mib < RETAINED_MIB + 100, "{mib} MiB after {index}");
        }
    }

    #[test]
    fn blocks_are_evicted_from_the_cache_when_their_file_is_deleted() {
        let dir = tempfile::tempdir().unwrap();
        let mut options = db_options();
        let block_cache = Cache::new_lru_cache(BLOCK_CACHE_BYTES);
        options.create_if_missing(true);
        options.create_missing_column_families(true);
        options.set_avoid_unnecessary_blocking_io(false);
        let families = family_descriptors(&block_cache).unwrap();
        let db = DB::open_cf_descriptors(&options, dir.path(), families).unwrap();
        let family = cf(&db, CF_KV).unwrap();
        for _ in 0..4 {
            // Write two keys: compaction would move a file with a single key, not rewrite it.
            db.put_cf(family, "a", [7; 32 << 10]).unwrap();
            db.put_cf(family, "b", [7; 32 << 10]).unwrap();
            db.flush_cf(family).unwrap();
            assert_eq!(db.iterator_cf(family, IteratorMode::Start).count(), 2);
        }
        assert!(block_cache.get_usage() >= 256 << 10);
        db.compact_range_cf(family, None::<&[u8]>, None::<&[u8]>);
        // RocksDB's background threads may still be deleting the files.
        db.cancel_all_background_work(true);
        assert!(
            block_cache.get_usage() < 64 << 10,
            "{}",
            block_cache.get_usage()
        );
    }
}
