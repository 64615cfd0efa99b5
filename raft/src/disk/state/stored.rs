//! Reads what a state's database holds: rows, and the bookkeeping beside them. Claims and flushes it.
//!
//! Invariant: bytes that do not parse are an error that names them, never a default.

use std::io;

use prost::Message;
use rocksdb::{DB, DBPinnableSlice, FlushOptions, WriteOptions};

use crate::{
    disk::{
        identity::Identity,
        keys::{
            self, CF_KV, CF_KV_B, CF_META, META_APPLIED, META_FORMAT, META_MEMBERSHIP,
            META_PUT_COUNT, META_RESTORED, META_STAGING, META_TRACKED, be_u64,
        },
        rocks::{self, cf},
    },
    types::{
        LogId, StoredMembership,
        change::timeline,
        proto::{LogIdProto, StoredMembershipProto},
        restore::Staging,
    },
};

/// How far the state is.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Position {
    pub(crate) applied: Option<LogId>,
    pub(crate) membership: StoredMembership,
    pub(crate) puts: u64,
    /// Restores ever carried out, and the last one's id.
    pub(crate) restored: (u64, [u8; 16]),
    /// Id of the restore in progress.
    pub(crate) staging: Option<[u8; 16]>,
    /// The change stream's rows are complete after this index; `None`: the last entry was applied without them.
    pub(crate) tracked_since: Option<u64>,
}

impl Position {
    pub(super) fn timeline(&self, cluster_id: &[u8; 16]) -> [u8; 16] {
        let term = self.applied.map_or(0, |id| id.leader_id.term);
        timeline(cluster_id, &self.restored.1, term)
    }
}

/// [`Position::tracked_since`] from the value of [`META_TRACKED`].
pub(super) fn tracked_since(stored: Option<&[u8]>, applied: u64) -> io::Result<Option<u64>> {
    let Some(stored) = stored else {
        return Ok(None);
    };
    let range = stored
        .split_first_chunk()
        .and_then(|(since, through)| Some((u64::from_be_bytes(*since), be_u64(through)?)));
    let (since, through) = range.ok_or_else(|| damaged("the range of tracked changes"))?;
    Ok((through == applied).then_some(since))
}

pub(crate) fn index_of(position: &Position) -> u64 {
    position.applied.map_or(0, |id| id.index)
}

/// What the database has under `key` in `family`.
pub(crate) fn stored<'db>(
    db: &'db DB,
    family: &'static str,
    key: &[u8],
) -> io::Result<Option<DBPinnableSlice<'db>>> {
    let stored = db.get_pinned_cf_opt(cf(db, family)?, key, rocks::row());
    stored.map_err(io::Error::other)
}

pub(crate) fn index_in(stored: Option<&[u8]>) -> io::Result<Option<u64>> {
    let parts = stored.map(split_value).transpose()?;
    Ok(parts.map(|(mod_index, _)| mod_index))
}

/// Restores so far and the last one's id.
fn read_restored(db: &DB) -> io::Result<(u64, [u8; 16])> {
    let stored = db
        .get_pinned_cf(cf(db, CF_META)?, META_RESTORED)
        .map_err(io::Error::other)?;
    restored_in(stored.as_deref())
}

/// The number of restores and the ID of the last, from the value of [`META_RESTORED`].
pub(super) fn restored_in(stored: Option<&[u8]>) -> io::Result<(u64, [u8; 16])> {
    let Some(stored) = stored else {
        return Ok((0, [0; 16]));
    };
    let parts = stored
        .split_first_chunk()
        .and_then(|(count, id)| Some((u64::from_be_bytes(*count), id.try_into().ok()?)));
    parts.ok_or_else(|| damaged("the number of restores"))
}

/// Name of the live family in an opened database.
pub(crate) fn live_family(db: &DB) -> io::Result<&'static str> {
    Ok(keys::live(read_restored(db)?.0))
}

pub(crate) fn read_staging(db: &DB) -> io::Result<Option<Staging>> {
    let stored = db
        .get_pinned_cf(cf(db, CF_META)?, META_STAGING)
        .map_err(io::Error::other)?;
    stored
        .map(|stored| Staging::decode(&stored).ok_or_else(|| damaged("the restore in progress")))
        .transpose()
}

pub(crate) fn read_position(db: &DB) -> io::Result<Position> {
    let meta = cf(db, CF_META)?;
    let read = |key: &[u8]| db.get_cf(meta, key).map_err(io::Error::other);
    let mut position = Position::default();
    if let Some(bytes) = read(META_APPLIED)? {
        let id = LogIdProto::decode(&bytes[..]).map_err(|_| damaged("the applied log id"))?;
        position.applied = Some(id.into());
    }
    if let Some(bytes) = read(META_MEMBERSHIP)? {
        let proto = StoredMembershipProto::decode(&bytes[..]);
        position.membership = proto
            .ok()
            .and_then(|proto| proto.try_into().ok())
            .ok_or_else(|| damaged("the membership"))?;
    }
    if let Some(bytes) = read(META_PUT_COUNT)? {
        position.puts = be_u64(&bytes).ok_or_else(|| damaged("the number of puts"))?;
    }
    position.restored = read_restored(db)?;
    position.staging = read_staging(db)?.map(|staging| staging.id);
    position.tracked_since = tracked_since(read(META_TRACKED)?.as_deref(), index_of(&position))?;
    Ok(position)
}

/// Makes a new database this node's, durably.
pub(super) fn claim(db: &DB, identity: &Identity) -> io::Result<()> {
    let value = keys::format_value(&identity.cluster_id, identity.raft_id);
    db.put_cf_opt(cf(db, CF_META)?, META_FORMAT, value, &without_wal())
        .map_err(io::Error::other)?;
    flush(db, true)
}

pub(super) fn flush(db: &DB, wait: bool) -> io::Result<()> {
    let mut options = FlushOptions::default();
    options.set_wait(wait);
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
        .ok_or_else(|| damaged("a stored value"))?;
    Ok((u64::from_be_bytes(*mod_index), value))
}

pub(super) fn damaged(what: &str) -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidData,
        format!("{what} in the state is damaged"),
    )
}
