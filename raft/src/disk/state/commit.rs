//! Both ends of an apply batch in the database: what it sees there before, and how its changes are written.
//!
//! Invariant: one write batch holds all of it, with the position after it.

use std::{
    io,
    sync::{Arc, atomic::Ordering},
};

use bytes::Bytes;
use prost::Message;
use rocksdb::{BottommostLevelCompaction, CompactOptions, DB, IteratorMode, WriteBatch};

use super::{
    State,
    apply::{Change, Changes, View},
    generation::Generation,
    helpers::Helpers,
    outcomes,
    stored::{Position, flush, index_in, index_of, read_staging, stored, without_wal},
    stream,
};
use crate::{
    disk::{
        keys::{
            self, CF_META, META_APPLIED, META_MEMBERSHIP, META_PUT_COUNT, META_RESTORED,
            META_STAGING,
        },
        rocks::cf,
    },
    types::{
        command::Applied,
        error::StateError,
        proto::{LogIdProto, StoredMembershipProto},
        restore::Staging,
    },
};

/// After this many applied entries the state is flushed in the background: bounds the replay after a crash.
const FLUSH_EVERY: u64 = 30_000;

impl State {
    /// Makes `changes` visible, all at once. `purged`: the last index that the log has dropped.
    pub(super) fn commit(&self, changes: &Changes, purged: u64) -> io::Result<()> {
        let live = self.live.load_full();
        let generation = live.ok_or_else(|| io::Error::other(StateError::Closed))?;
        let db = &generation.db;
        let old = self.position.borrow().clone();
        let mut position = old.clone();
        let unused = keys::staging(old.restored.0);
        let is_staged =
            |change: &Change| matches!(change, Change::Put { family, .. } if *family == unused);
        let stages = changes.list.iter().any(is_staged);
        // No reader is left behind there: whoever still knew that family as the live one reads again. Not together with what is staged
        // there in this very batch, whose files could go with the others.
        let clean = old.staging.is_none()
            && !stages
            && !changes.restored()
            && generation.leftovers.swap(false, Ordering::Relaxed);
        let mut batch = batch_of(db, changes, &mut position, clean.then_some(unused))?;
        let (before, after) = (index_of(&old), index_of(&position));
        outcomes::sweep(db, &mut batch, before, after)?;
        stream::track(db, &mut batch, changes, &old, &mut position, purged)?;
        let restored = position.restored != old.restored;
        let live = keys::live(old.restored.0);
        let clears =
            |change: &Change| matches!(change, Change::Clear { family } if *family == live);
        debug_assert!(
            !changes.list.iter().any(clears),
            "emptied under its readers"
        );
        let writing = generation.rows.begin(&changes.list, live, restored);
        self.readable.fetch_max(after, Ordering::SeqCst);
        // After a failure nothing is written any more; the rows in the batch, and whatever shares their shards and is not kept yet, go on
        // being read from the database.
        db.write_opt(batch, &without_wal()).map_err(|error| {
            let advice = crate::types::error::advice(&error);
            io::Error::other(format!("writing the state failed: {error}{advice}"))
        })?;
        generation
            .restores
            .store(position.restored.0, Ordering::Release);
        generation.rows.end(&changes.list, live, writing);
        generation.watches.record(&changes.list, live);
        generation.remember(changes)?;
        if clean {
            free_space(db, unused, &self.helpers)?;
        }
        if restored || (position.staging.is_none() && (old.staging.is_some() || stages)) {
            generation.leftovers.store(true, Ordering::Relaxed);
        }
        self.position.send_replace(position);
        if before / FLUSH_EVERY != after / FLUSH_EVERY {
            flush(db, false)?;
        }
        Ok(())
    }
}

/// What the state is before an apply batch; one for each.
pub(super) struct DbView(pub(super) Arc<Generation>);

impl View for DbView {
    /// Nothing is written between this and the commit, so the row that is kept is what the database has.
    fn mod_index(&self, family: &'static str, key: &[u8]) -> io::Result<Option<u64>> {
        if family == keys::live(self.restores()) {
            self.0.mod_index(family, key)
        } else {
            index_in(stored(&self.0.db, family, key)?.as_deref())
        }
    }

    fn restores(&self) -> u64 {
        self.0.restores.load(Ordering::Acquire)
    }

    fn staging(&self) -> io::Result<Option<Staging>> {
        read_staging(&self.0.db)
    }

    fn remembered(&self, request: &[u8; 16]) -> io::Result<Option<Applied>> {
        self.0.remembered(request)
    }
}

/// `clean`: a family to empty first.
fn batch_of(
    db: &DB,
    changes: &Changes,
    position: &mut Position,
    clean: Option<&'static str>,
) -> io::Result<WriteBatch> {
    let meta = cf(db, CF_META)?;
    // A batch that grows is copied each time. Keys and bookkeeping take less than 256 bytes, as a rule.
    let room = |change: &Change| {
        256 + if let Change::Put { value, .. } = change {
            value.len()
        } else if let Change::Remember { applied, .. } = change {
            applied.first_answer.as_ref().map_or(0, Bytes::len)
        } else {
            0
        }
    };
    let mut batch = WriteBatch::with_capacity_bytes(changes.list.iter().map(room).sum());
    if let Some(family) = clean {
        clear(db, &mut batch, family, &[])?;
    }
    let mut row = Vec::new();
    for (at, change) in changes.list.iter().enumerate() {
        match change {
            Change::Put {
                family,
                key,
                mod_index,
                value,
            } => {
                row.clear();
                row.extend_from_slice(&mod_index.to_be_bytes());
                row.extend_from_slice(value);
                batch.put_cf(cf(db, family)?, key, &row);
            }
            Change::Delete { family, key } => batch.delete_cf(cf(db, family)?, key),
            Change::Clear { family } => {
                clear(
                    db,
                    &mut batch,
                    family,
                    changes.list.get(..at).unwrap_or(&[]),
                )?;
            }
            Change::Staging(staging) => {
                position.staging = staging.map(|staging| staging.id);
                match staging {
                    Some(staging) => batch.put_cf(meta, META_STAGING, staging.encode()),
                    None => batch.delete_cf(meta, META_STAGING),
                }
            }
            Change::Restored { restores, id } => {
                position.restored = (*restores, *id);
                batch.put_cf(
                    meta,
                    META_RESTORED,
                    [&restores.to_be_bytes()[..], id].concat(),
                );
            }
            Change::Remember { .. } => {}
        }
    }
    outcomes::put(db, &mut batch, changes.remembered_requests())?;
    if let Some(applied) = changes.applied {
        position.applied = Some(applied);
        batch.put_cf(
            meta,
            META_APPLIED,
            LogIdProto::from(&applied).encode_to_vec(),
        );
    }
    if let Some(membership) = &changes.membership {
        position.membership = membership.clone();
        let proto = StoredMembershipProto::from(membership);
        batch.put_cf(meta, META_MEMBERSHIP, proto.encode_to_vec());
    }
    let puts = position.puts.saturating_add(changes.puts);
    let puts = puts.max(changes.puts_floor);
    if puts != position.puts {
        position.puts = puts;
        batch.put_cf(meta, META_PUT_COUNT, position.puts.to_be_bytes());
    }
    Ok(batch)
}

/// Empties `family`: what is stored there, and what `before` (earlier in the batch) has put there.
fn clear(
    db: &DB,
    batch: &mut WriteBatch,
    family: &'static str,
    before: &[Change],
) -> io::Result<()> {
    let handle = cf(db, family)?;
    let mut last: Option<Vec<u8>> = None;
    if let Some(item) = db.iterator_cf(handle, IteratorMode::End).next() {
        last = Some(item.map_err(io::Error::other)?.0.into_vec());
    }
    for change in before {
        if let Change::Put {
            family: of, key, ..
        } = change
            && *of == family
            && last.as_ref().is_none_or(|last| key[..] > last[..])
        {
            last = Some(key.to_vec());
        }
    }
    if let Some(last) = last {
        batch.delete_range_cf(handle, &[][..], &last[..]);
        batch.delete_cf(handle, &last);
    }
    Ok(())
}

/// Gives the disk space of an emptied family back. That it is empty must be durable before its files go.
fn free_space(db: &Arc<DB>, family: &'static str, helpers: &Helpers) -> io::Result<()> {
    flush(db, true)?;
    // Bounds beyond every key would do.
    db.delete_file_in_range_cf(cf(db, family)?, &[][..], &[0xff; 64][..])
        .map_err(io::Error::other)?;
    // Flushed files that nothing was merged with go only by being merged, and nothing is written here that would have it done.
    let theirs = Arc::clone(db);
    if let Err(error) = helpers.spawn("raft-free-space", move || merge(&theirs, family)) {
        tracing::warn!(%error, "data replaced by a restore keeps using disk space until the next restore");
    }
    Ok(())
}

/// Merges all that is stored in `family`. Takes its time; closing ends it.
fn merge(db: &DB, family: &'static str) {
    // It was there a moment ago.
    let Ok(family) = cf(db, family) else { return };
    let mut options = CompactOptions::default();
    options.set_exclusive_manual_compaction(false);
    // Or files are only moved to the last level, with what deletes them beside them.
    options.set_bottommost_level_compaction(BottommostLevelCompaction::Force);
    db.compact_range_cf_opt(family, None::<&[u8]>, None::<&[u8]>, &options);
}
