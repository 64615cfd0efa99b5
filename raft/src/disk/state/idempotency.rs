//! Idempotency records: the outcomes and responses of recent commands by request id, on disk with
//! an index in memory.
//!
//! Commands that are applied together, with consecutive log indexes, form a *run*. On disk there is
//! one key per run, made from its last index: keys are written in ascending order and deleted in
//! ranges, which is cheapest for the database. Every command is looked up by its id before it is
//! applied, so an in-memory index gives the candidate positions (`idempotency/request_index.rs`);
//! only a duplicate or a false positive costs a read. The responses of a run have their own key, so
//! that start-up, which reads all runs, does not read responses.
//!
//! Invariants
//! - The caller decides whether a record is still valid (`apply.rs`): expired records may still be
//!   stored.
//! - Runs differ between nodes; the record found for a request does not.
//! - Only runs that have expired for all later entries are removed, in the same write batch that
//!   advances the applied index past their expiry.
//! - Opening a state does not wait for the index to load; the first command does. If loading fails,
//!   so does every lookup: continuing without the index would apply a request twice.

mod request_index;

use std::{io, ops::RangeInclusive, sync::Arc, thread::JoinHandle};

use bytes::Bytes;
use rocksdb::{DB, DBRawIterator, ReadOptions, WriteBatch};

use self::request_index::{MAX_WINDOW, OutOfOrderError, RequestIndex};
use super::{apply::IDEMPOTENCY_WINDOW_ENTRIES, stored::damaged_error};
use crate::{
    disk::{keys, keys::CF_META, rocks, rocks::cf},
    types::{
        command::{Applied, ApplyOutcome},
        disk_fault::DiskFault,
    },
};

/// Expired runs are removed whenever this many entries have been applied.
const SWEEP_INTERVAL_ENTRIES: u64 = 1 << 14;
const REQUEST_ID_BYTES: usize = 16;
/// Bytes of one command's record in a stored run; see [`encode_record`].
const RECORD_BYTES: usize = REQUEST_ID_BYTES + 5;
/// Maximum commands in a run. It is limited because a duplicate reads the responses of the whole
/// run.
const MAX_RUN_COMMANDS: usize = 64;

const _: () = assert!(IDEMPOTENCY_WINDOW_ENTRIES <= MAX_WINDOW);

/// The in-memory index from request ids to the log indexes of their records, loaded in the
/// background.
pub(crate) struct IdempotencyIndex {
    /// Reads the runs that were stored when the state was opened.
    loader: Option<JoinHandle<io::Result<RequestIndex>>>,
    /// The loader's result, once it has been joined.
    index: io::Result<RequestIndex>,
}

/// The records below the returned index have expired for every entry after `applied`.
fn window_start(applied: u64) -> u64 {
    (applied + 1).saturating_sub(IDEMPOTENCY_WINDOW_ENTRIES)
}

/// Joins the loader, because RocksDB must not be in use when the process exits. Its result no
/// longer matters.
impl Drop for IdempotencyIndex {
    fn drop(&mut self) {
        if let Some(loader) = self.loader.take()
            && loader.join().is_err()
        {
            tracing::error!("{}", loader_panicked_error());
        }
    }
}

impl IdempotencyIndex {
    /// Starts loading the index from `db`, whose last applied index is `applied`.
    pub(crate) fn open(db: &Arc<DB>, applied: u64) -> io::Result<Self> {
        let thread_db = Arc::clone(db);
        let loader = std::thread::Builder::new()
            .name("raft-outcomes".to_owned())
            .spawn(move || load_index(&thread_db, window_start(applied)..=applied))?;
        Ok(Self {
            loader: Some(loader),
            index: Err(io::ErrorKind::WouldBlock.into()),
        })
    }

    fn wait_until_loaded(&mut self) -> io::Result<&mut RequestIndex> {
        if let Some(loader) = self.loader.take() {
            self.index = loader
                .join()
                .unwrap_or_else(|_| Err(loader_panicked_error()));
        }
        let index = self.index.as_mut();
        index.map_err(|error| DiskFault::from(&*error).with_message(error.to_string()))
    }

    /// Log indexes of the commands that may have this id, newest first, for [`read_record`].
    /// Usually empty.
    pub(crate) fn candidates(
        &mut self,
        request_id: &[u8; REQUEST_ID_BYTES],
    ) -> io::Result<Vec<u64>> {
        Ok(self.wait_until_loaded()?.candidates(request_id).collect())
    }

    /// Adds a request. Calls must be in log order.
    pub(super) fn insert(
        &mut self,
        request_id: &[u8; REQUEST_ID_BYTES],
        index: u64,
    ) -> io::Result<()> {
        self.wait_until_loaded()?
            .insert(request_id, index)
            .map_err(out_of_order_error)
    }
}

/// Adds the deletion of expired runs to `batch`, once every [`SWEEP_INTERVAL_ENTRIES`] entries. The
/// batch moves the state's applied index from the start of `applied` to its end.
pub(super) fn delete_expired(
    db: &DB,
    batch: &mut WriteBatch,
    applied: RangeInclusive<u64>,
) -> io::Result<()> {
    let (before, after) = applied.into_inner();
    let first_retained = window_start(after);
    if before / SWEEP_INTERVAL_ENTRIES == after / SWEEP_INTERVAL_ENTRIES || first_retained == 0 {
        return Ok(());
    }
    for key_at in [
        keys::request_key,
        keys::responses_key,
        keys::legacy_response_key,
    ] {
        batch.delete_range_cf(cf(db, CF_META)?, key_at(0), key_at(first_retained));
    }
    Ok(())
}

/// Adds the idempotency `records` to `batch`, grouped into runs.
pub(super) fn write_records<'a>(
    db: &DB,
    batch: &mut WriteBatch,
    records: impl Iterator<Item = (&'a [u8; REQUEST_ID_BYTES], &'a Applied)>,
) -> io::Result<()> {
    let meta = cf(db, CF_META)?;
    let records: Vec<_> = records.collect();
    let runs = records.chunk_by(|(_, previous), (_, next)| previous.index + 1 == next.index);
    let mut row = Vec::new();
    for run in runs.flat_map(|run| run.chunks(MAX_RUN_COMMANDS)) {
        let Some((_, last)) = run.last() else {
            continue;
        };

        row.clear();
        for (request_id, applied) in run {
            encode_record(request_id, applied.outcome, &mut row);
        }
        batch.put_cf(meta, keys::request_key(last.index), &row);

        let responses = run.iter().map(|(_, applied)| &applied.first_answer);
        let responses = responses.map(|response| response.as_deref().unwrap_or_default());
        if responses.clone().all(<[u8]>::is_empty) {
            continue;
        }
        row.clear();
        for response in responses {
            let len = u32::try_from(response.len()).map_err(io::Error::other)?;
            row.extend_from_slice(&len.to_be_bytes());
            row.extend_from_slice(response);
        }
        batch.put_cf(meta, keys::responses_key(last.index), &row);
    }
    Ok(())
}

/// Reads a request's record from the first of the log indexes `candidates` that has it. The record
/// may have expired. A caller that runs concurrently with apply must check for expiry afterwards,
/// because the response may have been deleted meanwhile.
pub(crate) fn read_record(
    db: &DB,
    request_id: &[u8; REQUEST_ID_BYTES],
    candidates: &[u64],
) -> io::Result<Option<Applied>> {
    let mut indexes = candidates.iter();
    let record = indexes.find_map(|index| read_record_at(db, request_id, *index).transpose());
    record.transpose()
}

fn read_record_at(
    db: &DB,
    request_id: &[u8; REQUEST_ID_BYTES],
    index: u64,
) -> io::Result<Option<Applied>> {
    let meta = cf(db, CF_META)?;
    let runs = iterate_runs_from(db, index, ReadOptions::default())?;
    let Some((key, row)) = runs.item() else {
        return runs.status().map(|()| None).map_err(io::Error::other);
    };

    let (indexes, records) = parse_run(key, row)?;
    let offset = index.checked_sub(*indexes.start());
    let Some(position) = offset.and_then(|offset| usize::try_from(offset).ok()) else {
        return Ok(None);
    };
    let Some(record) = records.get(position) else {
        return Ok(None);
    };
    let (id, outcome) = decode_record(record)?;
    if id != *request_id {
        return Ok(None);
    }

    let row = |key| db.get_pinned_cf(meta, key).map_err(io::Error::other);
    let response = match row(keys::responses_key(*indexes.end()))? {
        Some(responses) => {
            let response = nth_response(&responses, position);
            Bytes::copy_from_slice(
                response
                    .ok_or_else(|| damaged_error("a stored response to a deduplicated request"))?,
            )
        }
        None => Bytes::copy_from_slice(
            row(keys::legacy_response_key(index))?
                .as_deref()
                .unwrap_or_default(),
        ),
    };

    Ok(Some(Applied {
        index,
        outcome,
        first_answer: Some(response),
    }))
}

/// The log indexes and responses of up to `limit` commands after `index`, including expired ones
/// that are not deleted yet.
pub(super) fn responses_after(db: &DB, index: u64, limit: usize) -> io::Result<Vec<(u64, Bytes)>> {
    let meta = cf(db, CF_META)?;
    let read_value = |key| db.get_pinned_cf(meta, key).map_err(io::Error::other);
    let mut runs = iterate_runs_from(db, index.saturating_add(1), rocks::uncached_read_options())?;

    let mut results = Vec::new();
    while results.len() < limit
        && let Some((key, records)) = runs.item()
    {
        let (indexes, records) = parse_run(key, records)?;
        let responses = read_value(keys::responses_key(*indexes.end()))?;
        // Builds before 0.1.0 wrote runs of one command.
        let legacy_response = match (&responses, records) {
            (None, [_]) => read_value(keys::legacy_response_key(*indexes.end()))?,
            _ => None,
        };

        for (position, log_index) in indexes
            .enumerate()
            .filter(|(_, log_index)| *log_index > index)
        {
            let response = match &responses {
                Some(responses) => nth_response(responses, position)
                    .ok_or_else(|| damaged_error("a stored response to a deduplicated request"))?,
                None => legacy_response.as_deref().unwrap_or_default(),
            };
            results.push((log_index, Bytes::copy_from_slice(response)));
        }
        runs.next();
    }

    runs.status().map_err(io::Error::other)?;
    results.truncate(limit);
    Ok(results)
}

/// Returns the response at `position`. `responses` is `length u32 BE | response` for each command
/// of a run.
fn nth_response(mut responses: &[u8], position: usize) -> Option<&[u8]> {
    let mut items = std::iter::from_fn(|| {
        let (len, rest) = responses.split_first_chunk()?;
        let (response, rest) = rest.split_at_checked(u32::from_be_bytes(*len) as usize)?;
        responses = rest;
        Some(response)
    });
    items.nth(position)
}

/// Indexes the commands in `window`: nearly a million once it is full.
fn load_index(db: &DB, window: RangeInclusive<u64>) -> io::Result<RequestIndex> {
    let mut request_index = RequestIndex::new(IDEMPOTENCY_WINDOW_ENTRIES);
    let mut runs = iterate_runs_from(db, *window.start(), rocks::uncached_read_options())?;
    while let Some((key, run)) = runs.item() {
        let (indexes, records) = parse_run(key, run)?;
        let commands = indexes.zip(records);
        for (index, record) in commands.filter(|(index, _)| window.contains(index)) {
            let (id, _) = decode_record(record)?;
            request_index
                .insert(&id, index)
                .map_err(out_of_order_error)?;
        }
        runs.next();
    }
    runs.status().map_err(io::Error::other)?;
    Ok(request_index)
}

/// Iterates over the stored runs, starting with the first that ends at `index` or later.
fn iterate_runs_from(
    db: &DB,
    index: u64,
    mut options: ReadOptions,
) -> io::Result<DBRawIterator<'_>> {
    options.set_iterate_upper_bound(keys::request_keys_end());
    let mut runs = db.raw_iterator_cf_opt(cf(db, CF_META)?, options);
    runs.seek(keys::request_key(index));
    Ok(runs)
}

/// The log indexes of a run's commands, and their records.
fn parse_run<'a>(
    key: &[u8],
    run: &'a [u8],
) -> io::Result<(RangeInclusive<u64>, &'a [[u8; RECORD_BYTES]])> {
    let last = keys::request_index(key).ok_or_else(|| damaged_error("a request's index"))?;
    let (records, rest) = run.as_chunks();
    let preceding = (records.len() as u64).checked_sub(1);
    match preceding.and_then(|preceding| last.checked_sub(preceding)) {
        Some(first) if rest.is_empty() => Ok((first..=last, records)),
        Some(_) | None => Err(damaged_error("a stored request outcome")),
    }
}

fn out_of_order_error(_: OutOfOrderError) -> io::Error {
    damaged_error("the order of stored request IDs")
}

fn loader_panicked_error() -> io::Error {
    io::Error::other("reading the stored request IDs panicked")
}

/// Appends the record of a command to its run's value, `row`:
/// `request id 16 | outcome u8 | op u32 BE`, where `op` is the position of the failed check.
fn encode_record(request_id: &[u8; REQUEST_ID_BYTES], outcome: ApplyOutcome, row: &mut Vec<u8>) {
    let (kind, op) = match outcome {
        ApplyOutcome::Applied => (0u8, 0),
        ApplyOutcome::CheckFailed { op } => (1, op),
        ApplyOutcome::Superseded => (2, 0),
        ApplyOutcome::Expired => (3, 0),
    };
    row.extend_from_slice(request_id);
    row.push(kind);
    row.extend_from_slice(&op.to_be_bytes());
}

fn decode_record(
    record: &[u8; RECORD_BYTES],
) -> io::Result<([u8; REQUEST_ID_BYTES], ApplyOutcome)> {
    let [id @ .., kind, a, b, c, d] = *record;
    let outcome = match kind {
        0 => ApplyOutcome::Applied,
        1 => ApplyOutcome::CheckFailed {
            op: u32::from_be_bytes([a, b, c, d]),
        },
        2 => ApplyOutcome::Superseded,
        3 => ApplyOutcome::Expired,
        _ => return Err(damaged_error("a stored request outcome")),
    };
    Ok((id, outcome))
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};

    use super::*;
    use crate::disk::state::{apply::exceeds_idempotency_window, stored::without_wal};

    fn id(index: u64) -> [u8; REQUEST_ID_BYTES] {
        u128::from(index).reverse_bits().to_be_bytes()
    }

    fn applied(index: u64, outcome: ApplyOutcome, response: &[u8]) -> Applied {
        let first_answer = Some(Bytes::copy_from_slice(response));
        Applied {
            index,
            outcome,
            first_answer,
        }
    }

    /// Writes the records in one batch.
    fn write(db: &DB, all: &[Applied]) {
        let ids: Vec<_> = all.iter().map(|applied| id(applied.index)).collect();
        let mut batch = WriteBatch::default();
        write_records(db, &mut batch, ids.iter().zip(all)).unwrap();
        db.write_opt(batch, &without_wal()).unwrap();
    }

    /// The indexes up to 1000 whose commands are found after loading the index.
    fn loaded(db: &DB, from: u64, applied: u64) -> Vec<u64> {
        let found = load_index(db, from..=applied).unwrap();
        let is_found = |index: &u64| found.candidates(&id(*index)).any(|at| at == *index);
        let all = (0..=1000).filter(is_found);
        // Any index may be a false positive.
        all.filter(|index| read_record_at(db, &id(*index), *index).unwrap().is_some())
            .collect()
    }

    fn outcome() -> impl Strategy<Value = ApplyOutcome> {
        prop_oneof![
            Just(ApplyOutcome::Applied),
            any::<u32>().prop_map(|op| ApplyOutcome::CheckFailed { op }),
            Just(ApplyOutcome::Superseded),
            Just(ApplyOutcome::Expired),
        ]
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        /// Entries without an idempotency record leave gaps.
        #[test]
        fn a_request_gets_its_own_outcome_and_response_at_any_batch_size(
            entries in vec(proptest::option::weighted(0.98, (outcome(), vec(any::<u8>(), 0..3))), 0..200),
            batch_size in prop_oneof![1usize..4, 60usize..200],
            from in 0u64..200,
        ) {
            let dir = tempfile::tempdir().unwrap();
            let db = rocks::open(dir.path()).unwrap();
            // This key sorts right after the keys of the runs, and must not be read as one.
            db.put_cf(cf(&db, CF_META).unwrap(), keys::META_INSTALLED, "an id").unwrap();
            let entry = |(index, entry): (u64, Option<(ApplyOutcome, Vec<u8>)>)| {
                entry.map(|(outcome, response)| applied(index, outcome, &response))
            };
            let all: Vec<_> = (0..).zip(entries).filter_map(entry).collect();
            all.chunks(batch_size).for_each(|batch| write(&db, batch));
            for index in 0..=200 {
                let want = all.iter().find(|applied| applied.index == index).cloned();
                prop_assert_eq!(read_record(&db, &id(index), &[index + 1, index, 0]).unwrap(), want);
                prop_assert_eq!(read_record(&db, &id(index + 1), &[index]).unwrap(), None);
            }
            let later = all.iter().filter(|applied| applied.index > from).take(70);
            let later = later.map(|applied| (applied.index, applied.first_answer.clone().unwrap()));
            prop_assert_eq!(responses_after(&db, from, 70).unwrap(), later.collect::<Vec<_>>());
            let indexes = all.iter().map(|applied| applied.index);
            let wanted = indexes.filter(|index| (from..=180).contains(index));
            prop_assert_eq!(loaded(&db, from, 180), wanted.collect::<Vec<_>>());
        }
    }

    #[test]
    fn rows_of_earlier_builds_are_read_and_damaged_ones_refused() {
        let dir = tempfile::tempdir().unwrap();
        let db = rocks::open(dir.path()).unwrap();
        let meta = cf(&db, CF_META).unwrap();
        let record = [&id(1)[..], &[1, 0, 0, 0, 7]].concat();
        db.put_cf(meta, keys::request_key(1), &record).unwrap();
        db.put_cf(meta, keys::legacy_response_key(1), "an answer")
            .unwrap();
        let want = applied(1, ApplyOutcome::CheckFailed { op: 7 }, b"an answer");
        assert_eq!(read_record(&db, &id(1), &[1]).unwrap(), Some(want));
        for responses in [&[][..], &[0, 0, 0], &[0, 0, 0, 2, 7]] {
            db.put_cf(meta, keys::responses_key(1), responses).unwrap();
            assert!(read_record(&db, &id(1), &[1]).is_err(), "{responses:?}");
        }
        let unknown_outcome = [&id(1)[..], &[4, 0, 0, 0, 0]].concat();
        let too_long = [&record[..], &[0]].concat();
        let begins_before_index_zero = record.repeat(3);
        for row in [
            &[][..],
            &record[1..],
            &too_long,
            &unknown_outcome,
            &begins_before_index_zero,
        ] {
            db.put_cf(meta, keys::request_key(1), row).unwrap();
            assert!(load_index(&db, 0..=1).is_err(), "{row:?}");
        }
        // Two runs that overlap.
        db.put_cf(meta, keys::request_key(1), &record).unwrap();
        db.put_cf(meta, keys::request_key(2), record.repeat(2))
            .unwrap();
        let mut outcomes = IdempotencyIndex::open(&Arc::new(db), 2).unwrap();
        assert!(outcomes.candidates(&id(1)).is_err());
        assert!(
            outcomes.candidates(&id(1)).is_err(),
            "the load error must be returned to every caller, not only the first"
        );
    }

    #[test]
    fn the_oldest_unexpired_record_is_found_before_and_after_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let db = Arc::new(rocks::open(dir.path()).unwrap());
        // The low 32 bits of the index wrap around.
        let first = (3 << 32) - 5;
        let last = first + IDEMPOTENCY_WINDOW_ENTRIES - 2;
        assert!(
            !exceeds_idempotency_window(first..=last + 1)
                && exceeds_idempotency_window(first..=last + 2)
        );
        let mut running = IdempotencyIndex::open(&db, first - 1).unwrap();
        for index in [first, last] {
            write(&db, &[applied(index, ApplyOutcome::Applied, b"")]);
            running.insert(&id(index), index).unwrap();
        }
        for mut outcomes in [running, IdempotencyIndex::open(&db, last).unwrap()] {
            for index in [first, last] {
                assert!(outcomes.candidates(&id(index)).unwrap().contains(&index));
            }
        }
    }

    #[test]
    fn only_expired_runs_are_deleted() {
        let dir = tempfile::tempdir().unwrap();
        let db = rocks::open(dir.path()).unwrap();
        let all = (1..=1000).map(|index| applied(index, ApplyOutcome::Applied, b"an answer"));
        for run in all.collect::<Vec<_>>().chunks(7) {
            write(&db, run);
        }
        let on_disk = || {
            let meta = cf(&db, CF_META).unwrap();
            let has = |key| db.get_cf(meta, key).unwrap().is_some();
            let rows = |at: fn(u64) -> [u8; 9]| (1..=1000).filter(|index| has(at(*index))).count();
            [rows(keys::request_key), rows(keys::responses_key)]
        };
        let far = IDEMPOTENCY_WINDOW_ENTRIES + 399;
        // No sweep runs between two entries in the same sweep interval.
        for (before, after, left) in [
            (far - 1, far, 1000_usize),
            (1000, far, 601),
            (1000, far, 601),
        ] {
            let mut batch = WriteBatch::default();
            delete_expired(&db, &mut batch, before..=after).unwrap();
            db.write_opt(batch, &without_wal()).unwrap();
            assert_eq!(on_disk(), [left.div_ceil(7); 2]);
            assert_eq!(loaded(&db, 0, far).len(), left);
        }
    }
}
