//! The database side of an apply batch: the view that it reads, and the write of its changes.
//!
//! A *family* is one of the two RocksDB column families for data. One is live; a restore uploads
//! (*stages*) its data to the other, and then swaps them.
//!
//! Invariant: one RocksDB write batch holds all changes of an apply batch, and the
//! [`StatePosition`] after it.

use std::{
    io,
    sync::{Arc, atomic::Ordering},
};

use bytes::Bytes;
use prost::Message;
use rocksdb::{BottommostLevelCompaction, CompactOptions, DB, IteratorMode, WriteBatch};

use super::{
    RaftState,
    apply::{ApplyView, BatchChanges, StateChange},
    background_threads::BackgroundThreads,
    change_stream,
    generation::StateGeneration,
    idempotency,
    stored::{
        FlushMode, StatePosition, applied_index, flush, parse_mod_index, read_raw,
        read_staged_restore, without_wal,
    },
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
        disk_fault::DiskFault,
        error::StateError,
        proto::{LogIdProto, StoredMembershipProto},
        restore::StagedRestore,
    },
};

/// After this many applied entries the state is flushed in the background: bounds the replay after
/// a crash.
const FLUSH_INTERVAL_ENTRIES: u64 = 30_000;

impl RaftState {
    /// Makes `changes` visible atomically. `purged_index` is the log's last purged index.
    pub(super) fn commit(&self, changes: &BatchChanges, purged_index: u64) -> io::Result<()> {
        let generation = self.live.load_full();
        let generation = generation.ok_or_else(|| io::Error::other(StateError::Closed))?;
        let db = &generation.db;
        let old = self.position.borrow().clone();
        let mut position = old.clone();

        let staging_family = keys::staging_family_after(old.last_restore.count);
        let is_staged = |change: &StateChange| matches!(change, StateChange::Put { family, .. } if *family == staging_family);
        let stages_restore_data = changes.list.iter().any(is_staged);
        // The family that is not live may hold data that a restore has replaced or abandoned.
        // Clearing it is safe for readers: a read that began while it was live is retried. It is
        // skipped if this batch stages a restore's data there, because `reclaim_space` could delete
        // the new data's table files along with the old ones.
        let clears_obsolete_data = old.staging.is_none()
            && !stages_restore_data
            && !changes.has_restore()
            && generation.has_obsolete_data.swap(false, Ordering::Relaxed);

        let mut batch = build_write_batch(
            db,
            changes,
            &mut position,
            clears_obsolete_data.then_some(staging_family),
        )?;
        let applied_before = applied_index(&old);
        let applied_after = applied_index(&position);
        idempotency::delete_expired(db, &mut batch, applied_before..=applied_after)?;
        // Marks the commands without effect and the restores, for the change stream.
        change_stream::write_markers(db, &mut batch, changes, &old, &mut position, purged_index)?;

        let restored = position.last_restore != old.last_restore;
        let live_family = keys::live_family_after(old.last_restore.count);
        let clears_live_family = |change: &StateChange| matches!(change, StateChange::Clear { family } if *family == live_family);
        debug_assert!(
            !changes.list.iter().any(clears_live_family),
            "the live column family must not be cleared while readers use it"
        );
        let in_flight_batch =
            generation
                .value_cache
                .begin_write(&changes.list, live_family, restored);
        self.readable_index
            .fetch_max(applied_after, Ordering::SeqCst);
        // After a failure nothing more is written. The keys in the batch, and uncached keys in the
        // same cache shards, continue to be read from the database.
        db.write_opt(batch, &without_wal()).map_err(|error| {
            let fault = DiskFault::from(&error);
            let advice = fault.advice();
            fault.with_message(format!("writing the state failed: {error}{advice}"))
        })?;

        generation
            .restores
            .store(position.last_restore.count, Ordering::Release);
        generation
            .value_cache
            .end_write(&changes.list, live_family, in_flight_batch);
        generation.watches.record(&changes.list, live_family);
        generation.index_request_ids(changes)?;

        if clears_obsolete_data {
            reclaim_space(db, staging_family, &self.background_threads)?;
        }
        if restored
            || (position.staging.is_none() && (old.staging.is_some() || stages_restore_data))
        {
            generation.has_obsolete_data.store(true, Ordering::Relaxed);
        }

        self.position.send_replace(position);
        if applied_before / FLUSH_INTERVAL_ENTRIES != applied_after / FLUSH_INTERVAL_ENTRIES {
            flush(db, FlushMode::Background)?;
        }
        Ok(())
    }
}

/// The view of the state before an apply batch. Each batch has its own.
pub(super) struct DbView(pub(super) Arc<StateGeneration>);

impl ApplyView for DbView {
    /// Nothing is written between this call and the commit, so a cached value matches the database.
    fn mod_index(&self, family: &'static str, key: &[u8]) -> io::Result<Option<u64>> {
        if family == keys::live_family_after(self.restore_count()) {
            self.0.mod_index(family, key)
        } else {
            parse_mod_index(read_raw(&self.0.db, family, key)?.as_deref())
        }
    }

    fn restore_count(&self) -> u64 {
        self.0.restores.load(Ordering::Acquire)
    }

    fn staging(&self) -> io::Result<Option<StagedRestore>> {
        read_staged_restore(&self.0.db)
    }

    fn idempotency_record(&self, request_id: &[u8; 16]) -> io::Result<Option<Applied>> {
        self.0.idempotency_record(request_id)
    }
}

/// Builds the write batch for `changes` and advances `position`. `family_to_clear` is emptied
/// first.
fn build_write_batch(
    db: &DB,
    changes: &BatchChanges,
    position: &mut StatePosition,
    family_to_clear: Option<&'static str>,
) -> io::Result<WriteBatch> {
    let meta = cf(db, CF_META)?;
    // A growing batch is copied on each reallocation. A change's key and overhead usually take less
    // than 256 bytes.
    let estimated_size = |change: &StateChange| {
        256 + if let StateChange::Put { value, .. } = change {
            value.len()
        } else if let StateChange::RecordIdempotency { applied, .. } = change {
            applied.first_answer.as_ref().map_or(0, Bytes::len)
        } else {
            0
        }
    };
    let mut batch = WriteBatch::with_capacity_bytes(changes.list.iter().map(estimated_size).sum());
    if let Some(family) = family_to_clear {
        clear_family(db, &mut batch, family, &[])?;
    }

    let mut stored_value = Vec::new();
    for (change_index, change) in changes.list.iter().enumerate() {
        match change {
            StateChange::Put {
                family,
                key,
                mod_index,
                value,
            } => {
                stored_value.clear();
                stored_value.extend_from_slice(&mod_index.to_be_bytes());
                stored_value.extend_from_slice(value);
                batch.put_cf(cf(db, family)?, key, &stored_value);
            }
            StateChange::Delete { family, key } => batch.delete_cf(cf(db, family)?, key),
            StateChange::Clear { family } => {
                clear_family(
                    db,
                    &mut batch,
                    family,
                    changes.list.get(..change_index).unwrap_or(&[]),
                )?;
            }
            StateChange::Staging(staging) => {
                position.staging = staging.map(|staging| staging.id);
                match staging {
                    Some(staging) => batch.put_cf(meta, META_STAGING, staging.encode()),
                    None => batch.delete_cf(meta, META_STAGING),
                }
            }
            StateChange::Restored { restores, id } => {
                position.last_restore.count = *restores;
                position.last_restore.id = *id;
                batch.put_cf(
                    meta,
                    META_RESTORED,
                    [&restores.to_be_bytes()[..], id].concat(),
                );
            }
            StateChange::RecordIdempotency { .. } => {}
        }
    }

    idempotency::write_records(db, &mut batch, changes.new_idempotency_records())?;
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

    let puts = position.put_count.saturating_add(changes.puts);
    let puts = puts.max(changes.min_put_count);
    if puts != position.put_count {
        position.put_count = puts;
        batch.put_cf(meta, META_PUT_COUNT, position.put_count.to_be_bytes());
    }
    Ok(batch)
}

/// Empties `family`, including the keys that `earlier_changes` in the same batch have put there.
fn clear_family(
    db: &DB,
    batch: &mut WriteBatch,
    family: &'static str,
    earlier_changes: &[StateChange],
) -> io::Result<()> {
    let handle = cf(db, family)?;
    let mut last: Option<Vec<u8>> = None;
    if let Some(item) = db.iterator_cf(handle, IteratorMode::End).next() {
        last = Some(item.map_err(io::Error::other)?.0.into_vec());
    }
    for change in earlier_changes {
        if let StateChange::Put {
            family: put_family,
            key,
            ..
        } = change
            && *put_family == family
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

/// Frees the disk space of an emptied family. The deletion must be durable before its files are
/// removed.
fn reclaim_space(
    db: &Arc<DB>,
    family: &'static str,
    threads: &BackgroundThreads,
) -> io::Result<()> {
    flush(db, FlushMode::Wait)?;
    // The bounds only have to enclose every key.
    db.delete_file_in_range_cf(cf(db, family)?, &[][..], &[0xff; 64][..])
        .map_err(io::Error::other)?;
    // Flushed files that were never compacted are removed only by a compaction, and no writes to
    // this family would trigger one.
    let thread_db = Arc::clone(db);
    if let Err(error) = threads.spawn("raft-free-space", move || {
        compact_family(&thread_db, family)
    }) {
        tracing::warn!(
            %error,
            "data replaced by a restore keeps using disk space until the next restore"
        );
    }
    Ok(())
}

/// Compacts all of `family`. Slow; closing the database cancels it.
fn compact_family(db: &DB, family: &'static str) {
    // The caller has just used this family, so it exists.
    let Ok(family) = cf(db, family) else { return };
    let mut options = CompactOptions::default();
    options.set_exclusive_manual_compaction(false);
    // Otherwise files are only moved to the last level, next to the tombstones that delete their
    // keys.
    options.set_bottommost_level_compaction(BottommostLevelCompaction::Force);
    db.compact_range_cf_opt(family, None::<&[u8]>, None::<&[u8]>, &options);
}
