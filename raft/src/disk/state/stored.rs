//! Reads values and metadata ([`StatePosition`]) from a state's database. Also writes the node's
//! identity into the database, and flushes it.
//!
//! Invariant: a stored item that does not parse is an error that names the item, never a default.

use std::io;

use prost::Message;
use rocksdb::{DB, DBPinnableSlice, FlushOptions, WriteOptions};

use crate::{
    disk::{
        identity::RaftIdentity,
        keys::{
            self, CF_KV, CF_KV_B, CF_META, META_APPLIED, META_FORMAT, META_MEMBERSHIP,
            META_PUT_COUNT, META_RESTORED, META_STAGING, META_TRACKED, be_u64,
        },
        rocks::{self, cf},
    },
    types::{
        LogId, StoredMembership,
        change::timeline_id,
        proto::{LogIdProto, StoredMembershipProto},
        restore::StagedRestore,
    },
};

/// The state's last applied entry, with the membership, counters and restores as of that entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct StatePosition {
    pub(crate) applied: Option<LogId>,
    pub(crate) membership: StoredMembership,
    pub(crate) put_count: u64,
    pub(crate) last_restore: LastRestore,
    /// Id of the restore in progress.
    pub(crate) staging: Option<[u8; 16]>,
    /// The markers of restores and of commands without effect (`change_stream.rs`) are complete
    /// after this index; `None`: the last entry was applied without them.
    pub(crate) markers_complete_after: Option<u64>,
}

/// The last committed restore; all zeros if there was none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct LastRestore {
    /// How many restores have replaced the data, including this one.
    pub(crate) count: u64,
    pub(crate) id: [u8; 16],
}

impl StatePosition {
    pub(super) fn timeline(&self, cluster_id: &[u8; 16]) -> [u8; 16] {
        let term = self.applied.map_or(0, |id| id.leader_id.term);
        timeline_id(cluster_id, &self.last_restore.id, term)
    }
}

/// [`StatePosition::markers_complete_after`] from the value of [`META_TRACKED`].
pub(super) fn parse_markers_complete_after(
    stored: Option<&[u8]>,
    applied: u64,
) -> io::Result<Option<u64>> {
    let Some(stored) = stored else {
        return Ok(None);
    };
    let range = stored
        .split_first_chunk()
        .and_then(|(since, through)| Some((u64::from_be_bytes(*since), be_u64(through)?)));
    let (since, through) = range.ok_or_else(|| damaged_error("the range of tracked changes"))?;
    Ok((through == applied).then_some(since))
}

pub(crate) fn applied_index(position: &StatePosition) -> u64 {
    position.applied.map_or(0, |id| id.index)
}

/// Reads the stored bytes under `key` in `family`, bypassing the value cache.
pub(crate) fn read_raw<'db>(
    db: &'db DB,
    family: &'static str,
    key: &[u8],
) -> io::Result<Option<DBPinnableSlice<'db>>> {
    let stored = db.get_pinned_cf_opt(cf(db, family)?, key, rocks::point_read_options());
    stored.map_err(io::Error::other)
}

pub(crate) fn parse_mod_index(stored: Option<&[u8]>) -> io::Result<Option<u64>> {
    let parts = stored.map(split_value).transpose()?;
    Ok(parts.map(|(mod_index, _)| mod_index))
}

fn read_last_restore(db: &DB) -> io::Result<LastRestore> {
    let stored = db
        .get_pinned_cf(cf(db, CF_META)?, META_RESTORED)
        .map_err(io::Error::other)?;
    parse_last_restore(stored.as_deref())
}

/// Parses the value of [`META_RESTORED`].
pub(super) fn parse_last_restore(stored: Option<&[u8]>) -> io::Result<LastRestore> {
    let Some(stored) = stored else {
        return Ok(LastRestore::default());
    };
    let parts = stored.split_first_chunk().and_then(|(count, id)| {
        Some(LastRestore {
            count: u64::from_be_bytes(*count),
            id: id.try_into().ok()?,
        })
    });
    parts.ok_or_else(|| damaged_error("the number of restores"))
}

/// Name of the live family in an opened database.
pub(crate) fn live_family(db: &DB) -> io::Result<&'static str> {
    Ok(keys::live_family_after(read_last_restore(db)?.count))
}

pub(crate) fn read_staged_restore(db: &DB) -> io::Result<Option<StagedRestore>> {
    let stored = db
        .get_pinned_cf(cf(db, CF_META)?, META_STAGING)
        .map_err(io::Error::other)?;
    stored
        .map(|stored| {
            StagedRestore::decode(&stored).ok_or_else(|| damaged_error("the restore in progress"))
        })
        .transpose()
}

pub(crate) fn read_position(db: &DB) -> io::Result<StatePosition> {
    let meta = cf(db, CF_META)?;
    let read = |key: &[u8]| db.get_cf(meta, key).map_err(io::Error::other);
    let mut position = StatePosition::default();
    if let Some(bytes) = read(META_APPLIED)? {
        let id = LogIdProto::decode(&bytes[..]).map_err(|_| damaged_error("the applied log id"))?;
        position.applied = Some(id.into());
    }
    if let Some(bytes) = read(META_MEMBERSHIP)? {
        let proto = StoredMembershipProto::decode(&bytes[..]);
        position.membership = proto
            .ok()
            .and_then(|proto| proto.try_into().ok())
            .ok_or_else(|| damaged_error("the membership"))?;
    }
    if let Some(bytes) = read(META_PUT_COUNT)? {
        position.put_count = be_u64(&bytes).ok_or_else(|| damaged_error("the number of puts"))?;
    }
    position.last_restore = read_last_restore(db)?;
    position.staging = read_staged_restore(db)?.map(|staging| staging.id);
    position.markers_complete_after =
        parse_markers_complete_after(read(META_TRACKED)?.as_deref(), applied_index(&position))?;
    Ok(position)
}

/// Durably marks a new database as belonging to this node.
pub(super) fn write_identity(db: &DB, identity: &RaftIdentity) -> io::Result<()> {
    let value = keys::format_value(&identity.cluster_id, identity.raft_id);
    db.put_cf_opt(cf(db, CF_META)?, META_FORMAT, value, &without_wal())
        .map_err(io::Error::other)?;
    flush(db, FlushMode::Wait)
}

/// Whether [`flush`] returns only when the flush is complete.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum FlushMode {
    Wait,
    Background,
}

/// Flushes the memtables of all column families to table files.
pub(super) fn flush(db: &DB, mode: FlushMode) -> io::Result<()> {
    let mut options = FlushOptions::default();
    options.set_wait(mode == FlushMode::Wait);
    let families = [cf(db, CF_KV)?, cf(db, CF_KV_B)?, cf(db, CF_META)?];
    db.flush_cfs_opt(&families, &options)
        .map_err(io::Error::other)
}

pub(super) fn without_wal() -> WriteOptions {
    let mut options = WriteOptions::default();
    options.disable_wal(true);
    options
}

/// Splits a stored value: `mod_index u64 BE | value`.
pub(crate) fn split_value(stored: &[u8]) -> io::Result<(u64, &[u8])> {
    let (mod_index, value) = stored
        .split_first_chunk()
        .ok_or_else(|| damaged_error("a stored value"))?;
    Ok((u64::from_be_bytes(*mod_index), value))
}

pub(super) fn damaged_error(item: &str) -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidData,
        format!("{item} in the state is damaged"),
    )
}
