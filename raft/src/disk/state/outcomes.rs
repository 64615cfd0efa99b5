//! Outcomes and answers of recent commands by request id: rows on disk, and an index of them in memory.
//!
//! Commands that are applied together, with consecutive log indexes, form a *run*. On disk there is one row per run, under its last
//! index: rows are written in ascending order and leave in ranges, which costs the database least. Every command is looked up by its id
//! before it is applied, so memory says where it may be (`request_index.rs`); only a command that is a repetition (or looks like one)
//! costs a read. The answers of a run have a row of their own, so that a start, which reads all the others, does not read answers.
//!
//! Invariants
//! - Whether a command counts is for the reader to say (`apply.rs`): forgotten ones may still be here.
//! - Runs differ between nodes; what is found for a request does not.
//! - Only rows that no later entry can remember are removed, in the batch that moves the state past them.
//! - Opening a state does not wait for its rows to be read; the first command does. If that fails, so does every look-up: who went on
//!   without them would apply a request twice.

mod request_index;

use std::{io, ops::RangeInclusive, sync::Arc, thread::JoinHandle};

use bytes::Bytes;
use rocksdb::{DB, DBRawIterator, ReadOptions, WriteBatch};

use self::request_index::{MAX_WINDOW, OutOfOrder, RequestIndex};
use super::{apply::REMEMBERED_ENTRIES, stored::damaged};
use crate::{
    disk::{keys, keys::CF_META, rocks, rocks::cf},
    types::command::{Applied, Outcome},
};

/// Forgotten rows are removed whenever this many entries have been applied.
const SWEEP_EVERY: u64 = 1 << 14;
const ID: usize = 16;
/// Bytes of a command in its run's row; see [`encode`].
const RECORD: usize = ID + 5;
/// Commands of a run at most: a repetition reads the answers of all.
const LONGEST_RUN: usize = 64;

const _: () = assert!(REMEMBERED_ENTRIES <= MAX_WINDOW);

/// See the module's description.
pub(crate) struct Outcomes {
    /// Reads the rows that were there when the state was opened.
    loading: Option<JoinHandle<io::Result<RequestIndex>>>,
    /// What came of that, once it has been waited for.
    index: io::Result<RequestIndex>,
}

/// No entry behind `applied` remembers a command before this index.
fn oldest(applied: u64) -> u64 {
    (applied + 1).saturating_sub(REMEMBERED_ENTRIES)
}

/// RocksDB must not be in use when a process ends. What was read does not matter any more, nor whether that worked.
impl Drop for Outcomes {
    fn drop(&mut self) {
        if let Some(loading) = self.loading.take()
            && loading.join().is_err()
        {
            tracing::error!("{}", panicked());
        }
    }
}

impl Outcomes {
    /// What `db`, which has applied up to `applied`, remembers.
    pub(crate) fn open(db: &Arc<DB>, applied: u64) -> io::Result<Self> {
        let theirs = Arc::clone(db);
        let loading = std::thread::Builder::new()
            .name("raft-outcomes".to_owned())
            .spawn(move || load(&theirs, oldest(applied), applied))?;
        Ok(Self {
            loading: Some(loading),
            index: Err(io::ErrorKind::WouldBlock.into()),
        })
    }

    fn loaded(&mut self) -> io::Result<&mut RequestIndex> {
        if let Some(loading) = self.loading.take() {
            self.index = loading.join().unwrap_or_else(|_| Err(panicked()));
        }
        let index = self.index.as_mut();
        index.map_err(|error| io::Error::new(error.kind(), error.to_string()))
    }

    /// Log indexes of the commands that may have this id, the newest first, for [`get`]; mostly none.
    pub(crate) fn find(&mut self, request: &[u8; ID]) -> io::Result<Vec<u64>> {
        Ok(self.loaded()?.candidates(request).collect())
    }

    /// In the order of the log.
    pub(super) fn remember(&mut self, request: &[u8; ID], index: u64) -> io::Result<()> {
        self.loaded()?.insert(request, index).map_err(out_of_order)
    }
}

/// Adds the removal of forgotten rows to `batch`, now and then; it moves the state from entry `before` to entry `after`.
pub(super) fn sweep(db: &DB, batch: &mut WriteBatch, before: u64, after: u64) -> io::Result<()> {
    let oldest = oldest(after);
    if before / SWEEP_EVERY == after / SWEEP_EVERY || oldest == 0 {
        return Ok(());
    }
    for row_at in [keys::request_at, keys::answers_at, keys::answer_at] {
        batch.delete_range_cf(cf(db, CF_META)?, row_at(0), row_at(oldest));
    }
    Ok(())
}

/// Adds what repetitions of these requests get to `batch`.
pub(super) fn put<'a>(
    db: &DB,
    batch: &mut WriteBatch,
    all: impl Iterator<Item = (&'a [u8; ID], &'a Applied)>,
) -> io::Result<()> {
    let meta = cf(db, CF_META)?;
    let all: Vec<_> = all.collect();
    let runs = all.chunk_by(|(_, one), (_, next)| one.index + 1 == next.index);
    let mut row = Vec::new();
    for run in runs.flat_map(|run| run.chunks(LONGEST_RUN)) {
        let Some((_, last)) = run.last() else {
            continue;
        };
        row.clear();
        for (request, applied) in run {
            encode(request, applied.outcome, &mut row);
        }
        batch.put_cf(meta, keys::request_at(last.index), &row);
        let answers = run.iter().map(|(_, applied)| &applied.first_answer);
        let answers = answers.map(|answer| answer.as_deref().unwrap_or_default());
        if answers.clone().all(<[u8]>::is_empty) {
            continue;
        }
        row.clear();
        for answer in answers {
            let len = u32::try_from(answer.len()).map_err(io::Error::other)?;
            row.extend_from_slice(&len.to_be_bytes());
            row.extend_from_slice(answer);
        }
        batch.put_cf(meta, keys::answers_at(last.index), &row);
    }
    Ok(())
}

/// What repetitions of a request get: of the first of the log indexes `candidates` where its command was. It may be due to be forgotten,
/// and whoever reads while entries are applied has to look afterwards: the answer may have gone meanwhile.
pub(crate) fn get(db: &DB, request: &[u8; ID], candidates: &[u64]) -> io::Result<Option<Applied>> {
    let mut each = candidates.iter();
    let found = each.find_map(|index| get_at(db, request, *index).transpose());
    found.transpose()
}

fn get_at(db: &DB, request: &[u8; ID], index: u64) -> io::Result<Option<Applied>> {
    let meta = cf(db, CF_META)?;
    let rows = runs_from(db, index, ReadOptions::default())?;
    let Some((key, row)) = rows.item() else {
        return rows.status().map(|()| None).map_err(io::Error::other);
    };
    let (indexes, records) = run(key, row)?;
    let position = index.checked_sub(*indexes.start());
    let position = position.and_then(|position| usize::try_from(position).ok());
    let Some((position, record)) = position.and_then(|at| Some((at, records.get(at)?))) else {
        return Ok(None);
    };
    let (id, outcome) = decode(record)?;
    if id != *request {
        return Ok(None);
    }
    let row = |key| db.get_pinned_cf(meta, key).map_err(io::Error::other);
    let answer = match row(keys::answers_at(*indexes.end()))? {
        Some(answers) => {
            let answer = nth_answer(&answers, position);
            Bytes::copy_from_slice(
                answer.ok_or_else(|| damaged("a stored response to a deduplicated request"))?,
            )
        }
        None => Bytes::copy_from_slice(row(keys::answer_at(index))?.as_deref().unwrap_or_default()),
    };
    Ok(Some(Applied {
        index,
        outcome,
        first_answer: Some(answer),
    }))
}

/// The log indexes and answers of up to `limit` commands after `index`, also of those that are forgotten but not yet removed.
pub(super) fn answers_after(db: &DB, index: u64, limit: usize) -> io::Result<Vec<(u64, Bytes)>> {
    let meta = cf(db, CF_META)?;
    let row = |key| db.get_pinned_cf(meta, key).map_err(io::Error::other);
    let mut rows = runs_from(db, index.saturating_add(1), rocks::once())?;
    let mut found = Vec::new();
    while found.len() < limit
        && let Some((key, records)) = rows.item()
    {
        let (indexes, records) = run(key, records)?;
        let answers = row(keys::answers_at(*indexes.end()))?;
        // Earlier builds wrote runs of one command.
        let single = match (&answers, records) {
            (None, [_]) => row(keys::answer_at(*indexes.end()))?,
            _ => None,
        };
        for (position, at) in indexes.enumerate().filter(|(_, at)| *at > index) {
            let answer = match &answers {
                Some(answers) => nth_answer(answers, position)
                    .ok_or_else(|| damaged("a stored response to a deduplicated request"))?,
                None => single.as_deref().unwrap_or_default(),
            };
            found.push((at, Bytes::copy_from_slice(answer)));
        }
        rows.next();
    }
    rows.status().map_err(io::Error::other)?;
    found.truncate(limit);
    Ok(found)
}

/// `answers`: `length u32 BE | answer` for each command of a run.
fn nth_answer(mut answers: &[u8], position: usize) -> Option<&[u8]> {
    let mut each = std::iter::from_fn(|| {
        let (len, rest) = answers.split_first_chunk()?;
        let (answer, rest) = rest.split_at_checked(u32::from_be_bytes(*len) as usize)?;
        answers = rest;
        Some(answer)
    });
    each.nth(position)
}

/// The commands from index `from` to index `applied`, nearly a million after long work.
fn load(db: &DB, from: u64, applied: u64) -> io::Result<RequestIndex> {
    let wanted = from..=applied;
    let mut found = RequestIndex::new(REMEMBERED_ENTRIES);
    let mut rows = runs_from(db, from, rocks::once())?;
    while let Some((key, row)) = rows.item() {
        let (indexes, records) = run(key, row)?;
        let commands = indexes.zip(records);
        for (index, record) in commands.filter(|(index, _)| wanted.contains(index)) {
            let (id, _) = decode(record)?;
            found.insert(&id, index).map_err(out_of_order)?;
        }
        rows.next();
    }
    rows.status().map_err(io::Error::other)?;
    Ok(found)
}

/// The rows of runs, from the first that ends at `index` or later.
fn runs_from(db: &DB, index: u64, mut options: ReadOptions) -> io::Result<DBRawIterator<'_>> {
    options.set_iterate_upper_bound(keys::requests_end());
    let mut rows = db.raw_iterator_cf_opt(cf(db, CF_META)?, options);
    rows.seek(keys::request_at(index));
    Ok(rows)
}

/// The log indexes of a run's commands, and their records.
fn run<'a>(key: &[u8], row: &'a [u8]) -> io::Result<(RangeInclusive<u64>, &'a [[u8; RECORD]])> {
    let last = keys::request_index(key).ok_or_else(|| damaged("a request's index"))?;
    let (records, rest) = row.as_chunks();
    let before = (records.len() as u64).checked_sub(1);
    match before.and_then(|before| last.checked_sub(before)) {
        Some(first) if rest.is_empty() => Ok((first..=last, records)),
        Some(_) | None => Err(damaged("a stored request outcome")),
    }
}

fn out_of_order(_: OutOfOrder) -> io::Error {
    damaged("the order of stored request IDs")
}

fn panicked() -> io::Error {
    io::Error::other("reading the stored request IDs panicked")
}

/// Adds the record of a command to `row`: `request id 16 | outcome u8 | op u32 BE`.
fn encode(request: &[u8; ID], outcome: Outcome, row: &mut Vec<u8>) {
    let (kind, op) = match outcome {
        Outcome::Applied => (0u8, 0),
        Outcome::CheckFailed { op } => (1, op),
        Outcome::Superseded => (2, 0),
        Outcome::Expired => (3, 0),
    };
    row.extend_from_slice(request);
    row.push(kind);
    row.extend_from_slice(&op.to_be_bytes());
}

fn decode(record: &[u8; RECORD]) -> io::Result<([u8; ID], Outcome)> {
    let [id @ .., kind, a, b, c, d] = *record;
    let outcome = match kind {
        0 => Outcome::Applied,
        1 => Outcome::CheckFailed {
            op: u32::from_be_bytes([a, b, c, d]),
        },
        2 => Outcome::Superseded,
        3 => Outcome::Expired,
        _ => return Err(damaged("a stored request outcome")),
    };
    Ok((id, outcome))
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};

    use super::*;
    use crate::disk::state::{apply::is_forgotten, stored::without_wal};

    fn id(index: u64) -> [u8; ID] {
        u128::from(index).reverse_bits().to_be_bytes()
    }

    fn applied(index: u64, outcome: Outcome, answer: &[u8]) -> Applied {
        let first_answer = Some(Bytes::copy_from_slice(answer));
        Applied {
            index,
            outcome,
            first_answer,
        }
    }

    /// As one batch.
    fn write(db: &DB, all: &[Applied]) {
        let ids: Vec<_> = all.iter().map(|applied| id(applied.index)).collect();
        let mut batch = WriteBatch::default();
        put(db, &mut batch, ids.iter().zip(all)).unwrap();
        db.write_opt(batch, &without_wal()).unwrap();
    }

    /// Of the commands up to 1000, those that a start finds.
    fn loaded(db: &DB, from: u64, applied: u64) -> Vec<u64> {
        let found = load(db, from, applied).unwrap();
        let is_found = |index: &u64| found.candidates(&id(*index)).any(|at| at == *index);
        let all = (0..=1000).filter(is_found);
        // Any place may be a candidate by chance.
        all.filter(|index| get_at(db, &id(*index), *index).unwrap().is_some())
            .collect()
    }

    fn outcome() -> impl Strategy<Value = Outcome> {
        prop_oneof![
            Just(Outcome::Applied),
            any::<u32>().prop_map(|op| Outcome::CheckFailed { op }),
            Just(Outcome::Superseded),
            Just(Outcome::Expired),
        ]
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        /// Entries that are not remembered make gaps.
        #[test]
        fn a_request_gets_its_own_outcome_and_answer_whatever_the_batches(
            entries in vec(proptest::option::weighted(0.98, (outcome(), vec(any::<u8>(), 0..3))), 0..200),
            together in prop_oneof![1usize..4, 60usize..200],
            from in 0u64..200,
        ) {
            let dir = tempfile::tempdir().unwrap();
            let db = rocks::open(dir.path()).unwrap();
            // A neighbour of their rows.
            db.put_cf(cf(&db, CF_META).unwrap(), keys::META_INSTALLED, "an id").unwrap();
            let entry = |(index, entry): (u64, Option<(Outcome, Vec<u8>)>)| {
                entry.map(|(outcome, answer)| applied(index, outcome, &answer))
            };
            let all: Vec<_> = (0..).zip(entries).filter_map(entry).collect();
            all.chunks(together).for_each(|batch| write(&db, batch));
            for index in 0..=200 {
                let want = all.iter().find(|applied| applied.index == index).cloned();
                prop_assert_eq!(get(&db, &id(index), &[index + 1, index, 0]).unwrap(), want);
                prop_assert_eq!(get(&db, &id(index + 1), &[index]).unwrap(), None);
            }
            let later = all.iter().filter(|applied| applied.index > from).take(70);
            let later = later.map(|applied| (applied.index, applied.first_answer.clone().unwrap()));
            prop_assert_eq!(answers_after(&db, from, 70).unwrap(), later.collect::<Vec<_>>());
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
        db.put_cf(meta, keys::request_at(1), &record).unwrap();
        db.put_cf(meta, keys::answer_at(1), "an answer").unwrap();
        let want = applied(1, Outcome::CheckFailed { op: 7 }, b"an answer");
        assert_eq!(get(&db, &id(1), &[1]).unwrap(), Some(want));
        for answers in [&[][..], &[0, 0, 0], &[0, 0, 0, 2, 7]] {
            db.put_cf(meta, keys::answers_at(1), answers).unwrap();
            assert!(get(&db, &id(1), &[1]).is_err(), "{answers:?}");
        }
        let no_outcome = [&id(1)[..], &[4, 0, 0, 0, 0]].concat();
        let too_long = [&record[..], &[0]].concat();
        let before_the_log = record.repeat(3);
        for row in [
            &[][..],
            &record[1..],
            &too_long,
            &no_outcome,
            &before_the_log,
        ] {
            db.put_cf(meta, keys::request_at(1), row).unwrap();
            assert!(load(&db, 0, 1).is_err(), "{row:?}");
        }
        // Two runs that overlap.
        db.put_cf(meta, keys::request_at(1), &record).unwrap();
        db.put_cf(meta, keys::request_at(2), record.repeat(2))
            .unwrap();
        let mut outcomes = Outcomes::open(&Arc::new(db), 2).unwrap();
        assert!(outcomes.find(&id(1)).is_err());
        assert!(outcomes.find(&id(1)).is_err(), "only the first is told");
    }

    #[test]
    fn the_oldest_command_that_the_next_entry_remembers_is_found_before_and_after_a_start() {
        let dir = tempfile::tempdir().unwrap();
        let db = Arc::new(rocks::open(dir.path()).unwrap());
        // Across the end of 32 bits.
        let first = (3 << 32) - 5;
        let last = first + REMEMBERED_ENTRIES - 2;
        assert!(!is_forgotten(first, last + 1) && is_forgotten(first, last + 2));
        let mut running = Outcomes::open(&db, first - 1).unwrap();
        for index in [first, last] {
            write(&db, &[applied(index, Outcome::Applied, b"")]);
            running.remember(&id(index), index).unwrap();
        }
        for mut outcomes in [running, Outcomes::open(&db, last).unwrap()] {
            for index in [first, last] {
                assert!(outcomes.find(&id(index)).unwrap().contains(&index));
            }
        }
    }

    #[test]
    fn what_is_forgotten_leaves_the_disk_and_nothing_else_does() {
        let dir = tempfile::tempdir().unwrap();
        let db = rocks::open(dir.path()).unwrap();
        let all = (1..=1000).map(|index| applied(index, Outcome::Applied, b"an answer"));
        for run in all.collect::<Vec<_>>().chunks(7) {
            write(&db, run);
        }
        let on_disk = || {
            let meta = cf(&db, CF_META).unwrap();
            let has = |key| db.get_cf(meta, key).unwrap().is_some();
            let rows = |at: fn(u64) -> [u8; 9]| (1..=1000).filter(|index| has(at(*index))).count();
            [rows(keys::request_at), rows(keys::answers_at)]
        };
        let far = REMEMBERED_ENTRIES + 399;
        // Not looked for between two entries that are so near.
        for (before, after, left) in [
            (far - 1, far, 1000_usize),
            (1000, far, 601),
            (1000, far, 601),
        ] {
            let mut batch = WriteBatch::default();
            sweep(&db, &mut batch, before, after).unwrap();
            db.write_opt(batch, &without_wal()).unwrap();
            assert_eq!(on_disk(), [left.div_ceil(7); 2]);
            assert_eq!(loaded(&db, 0, far).len(), left);
        }
    }
}
