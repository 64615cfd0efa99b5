//! Outcomes and answers of recent commands by request id: rows on disk, and an index of them in memory.
//!
//! On disk there is one row per command, by log index: rows are written in ascending order and leave in ranges, which
//! costs the database least. Every command is looked up by its id before it is applied, so half of each id is in memory,
//! with the index of its row; only a command that is a repetition (or looks like one) costs a read. An answer has a row of its own,
//! so that a start, which reads all the others, does not read answers.
//!
//! Invariants
//! - Whether a row counts is for the reader to say (`apply.rs`): forgotten ones may still be here.
//! - Only rows that no later entry can remember are removed, in the batch that moves the state past them.
//! - Opening a state does not wait for its rows to be read; the first command does.

use std::{collections::HashMap, io, sync::Arc, thread::JoinHandle};

use bytes::Bytes;
use quick_cache::DefaultHashBuilder;
use rocksdb::{DB, WriteBatch};

use super::{apply::REMEMBERED_ENTRIES, damaged};
use crate::{
    disk::{keys, keys::CF_META, rocks, rocks::cf},
    types::command::{Applied, Outcome},
};

/// Forgotten rows are removed whenever this many entries have been applied.
const SWEEP_EVERY: u64 = 1 << 14;
const ID: usize = 16;

/// First half of a request id → lower half of the log index of the last command with such an id. Twelve bytes without padding: there are
/// up to a million.
type Index = HashMap<[u8; 8], u32, DefaultHashBuilder>;

/// See the module's description.
#[derive(Debug, Default)]
pub(super) struct Outcomes {
    index: Index,
    /// No index in there is higher, or lower by much more than [`REMEMBERED_ENTRIES`].
    newest: u64,
    /// Reads the rows that were there when the state was opened.
    loading: Option<JoinHandle<io::Result<Index>>>,
}

/// No entry behind `applied` remembers a command before this index.
fn oldest(applied: u64) -> u64 {
    (applied + 1).saturating_sub(REMEMBERED_ENTRIES)
}

fn half(request: &[u8; ID]) -> [u8; 8] {
    request.first_chunk().copied().unwrap_or_default()
}

fn lower(index: u64) -> u32 {
    index as u32
}

/// The highest log index up to `newest` that has this lower half.
fn whole(lower_half: u32, newest: u64) -> u64 {
    newest.saturating_sub(lower(newest).wrapping_sub(lower_half).into())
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
    pub(super) fn open(db: &Arc<DB>, applied: u64) -> io::Result<Self> {
        let theirs = Arc::clone(db);
        let loading = std::thread::Builder::new()
            .name("raft-outcomes".to_owned())
            .spawn(move || load(&theirs, oldest(applied), applied))?;
        Ok(Self {
            index: Index::default(),
            newest: applied,
            loading: Some(loading),
        })
    }

    fn loaded(&mut self) -> io::Result<&mut Index> {
        if let Some(loading) = self.loading.take() {
            let loaded = loading.join().map_err(|_| panicked())??;
            // What has been remembered meanwhile is newer.
            let newer = std::mem::replace(&mut self.index, loaded);
            self.index.extend(newer);
        }
        Ok(&mut self.index)
    }

    /// Log index of the last command with this id, or with one that begins like it; for [`get`].
    pub(super) fn find(&mut self, request: &[u8; ID]) -> io::Result<Option<u64>> {
        let found = self.loaded()?.get(&half(request)).copied();
        Ok(found.map(|found| whole(found, self.newest)))
    }

    pub(super) fn remember(&mut self, request: &[u8; ID], index: u64) {
        self.newest = self.newest.max(index);
        self.index.insert(half(request), lower(index));
    }

    /// Adds the removal of forgotten rows to `batch`, now and then; it moves the state from entry `before` to entry `after`.
    pub(super) fn sweep(
        &mut self,
        db: &DB,
        batch: &mut WriteBatch,
        before: u64,
        after: u64,
    ) -> io::Result<()> {
        let oldest = oldest(after);
        if before / SWEEP_EVERY == after / SWEEP_EVERY || oldest == 0 {
            return Ok(());
        }
        let newest = self.newest;
        self.loaded()?
            .retain(|_, index| whole(*index, newest) >= oldest);
        for row_at in [keys::request_at, keys::answer_at] {
            batch.delete_range_cf(cf(db, CF_META)?, row_at(0), row_at(oldest));
        }
        Ok(())
    }
}

/// Adds what repetitions of these requests get to `batch`.
pub(super) fn put<'a>(
    db: &DB,
    batch: &mut WriteBatch,
    all: impl Iterator<Item = (&'a [u8; ID], &'a Applied)> + Clone,
) -> io::Result<()> {
    let meta = cf(db, CF_META)?;
    // One kind of rows after the other: RocksDB does not search for the place of a row that follows the one before.
    for (request, applied) in all.clone() {
        let row = encode(request, applied.outcome);
        batch.put_cf(meta, keys::request_at(applied.index), row);
    }
    for (_, applied) in all {
        let answer = applied.first_answer.as_ref();
        if let Some(answer) = answer.filter(|answer| !answer.is_empty()) {
            batch.put_cf(meta, keys::answer_at(applied.index), answer);
        }
    }
    Ok(())
}

/// What repetitions of a request get whose command was at `index`; `None` if another one's was. It may be due to be forgotten, and
/// whoever reads while entries are applied has to look afterwards: the answer may have gone meanwhile.
pub(super) fn get(db: &DB, request: &[u8; ID], index: u64) -> io::Result<Option<Applied>> {
    let meta = cf(db, CF_META)?;
    let row = |key| db.get_pinned_cf(meta, key).map_err(io::Error::other);
    let Some(found) = row(keys::request_at(index))? else {
        return Ok(None);
    };
    let (id, outcome) = decode(&found)?;
    if id != *request {
        return Ok(None);
    }
    let answer = row(keys::answer_at(index))?;
    let answer = answer.map_or_else(Bytes::new, |answer| Bytes::copy_from_slice(&answer));
    Ok(Some(Applied {
        index,
        outcome,
        first_answer: Some(answer),
    }))
}

/// The rows from index `from` to index `applied`, nearly a million after long work: half of them are read by another thread.
fn load(db: &DB, from: u64, applied: u64) -> io::Result<Index> {
    let end = applied.saturating_add(1);
    let middle = from.midpoint(end);
    std::thread::scope(|scope| {
        let newer = || {
            let mut found = Vec::new();
            read(db, middle, end, |id, index| {
                found.push((half(&id), lower(index)))
            })?;
            io::Result::Ok(found)
        };
        let other = std::thread::Builder::new()
            .name("raft-outcomes-2".to_owned())
            .spawn_scoped(scope, newer);
        let rows = usize::try_from(end.saturating_sub(from)).unwrap_or(0);
        let mut found = Index::with_capacity_and_hasher(rows, DefaultHashBuilder::default());
        read(db, from, middle, |id, index| {
            found.insert(half(&id), lower(index));
        })?;
        found.extend(match other {
            Ok(other) => other.join().map_err(|_| panicked())??,
            // No more threads: it takes longer.
            Err(_) => newer()?,
        });
        Ok(found)
    })
}

fn panicked() -> io::Error {
    io::Error::other("reading remembered requests panicked")
}

/// Gives `take` the request id and the log index of every row from index `from` on and before `end`, in order.
fn read(db: &DB, from: u64, end: u64, mut take: impl FnMut([u8; ID], u64)) -> io::Result<()> {
    let end = keys::request_at(end);
    // None is copied.
    let mut rows = db.raw_iterator_cf_opt(cf(db, CF_META)?, rocks::once());
    rows.seek(keys::request_at(from));
    while let Some((key, row)) = rows.item().filter(|(key, _)| *key < &end[..]) {
        let index = keys::request_index(key).ok_or_else(|| damaged("a request's index"))?;
        let (id, _) = decode(row)?;
        take(id, index);
        rows.next();
    }
    rows.status().map_err(io::Error::other)
}

/// The row of a command, under its log index: `request id 16 | outcome u8 | op u32 BE`.
fn encode(request: &[u8; ID], outcome: Outcome) -> Vec<u8> {
    let (kind, op) = match outcome {
        Outcome::Applied => (0u8, 0),
        Outcome::CheckFailed { op } => (1, op),
        Outcome::Superseded => (2, 0),
        Outcome::Expired => (3, 0),
    };
    [&request[..], &[kind], &op.to_be_bytes()].concat()
}

fn decode(row: &[u8]) -> io::Result<([u8; ID], Outcome)> {
    let parts = row
        .split_first_chunk::<ID>()
        .and_then(|(id, rest)| Some((id, rest.split_first_chunk::<1>()?)))
        .and_then(|(id, (kind, op))| Some((id, kind, <[u8; 4]>::try_from(op).ok()?)));
    let Some((id, [kind], op)) = parts else {
        return Err(damaged("a remembered outcome"));
    };
    let outcome = match kind {
        0 => Outcome::Applied,
        1 => Outcome::CheckFailed {
            op: u32::from_be_bytes(op),
        },
        2 => Outcome::Superseded,
        3 => Outcome::Expired,
        _ => return Err(damaged("a remembered outcome")),
    };
    Ok((*id, outcome))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::state::without_wal;

    #[test]
    fn a_row_survives_and_nothing_else_is_taken_for_one() {
        for outcome in [
            Outcome::Applied,
            Outcome::CheckFailed { op: 77 },
            Outcome::Superseded,
            Outcome::Expired,
        ] {
            let row = encode(&[7; 16], outcome);
            assert_eq!(decode(&row).unwrap(), ([7; 16], outcome));
            for len in 0..row.len() {
                assert!(decode(&row[..len]).is_err());
            }
            assert!(decode(&[&row[..], &[0]].concat()).is_err());
        }
        assert!(decode(&[&[0; 16][..], &[4, 0, 0, 0, 0]].concat()).is_err());
    }

    #[test]
    fn a_request_gets_its_own_outcome_and_answer() {
        let dir = tempfile::tempdir().unwrap();
        let db = rocks::open(dir.path()).unwrap();
        let applied = |index, outcome, answer: &'static str| Applied {
            index,
            outcome,
            first_answer: Some(Bytes::from_static(answer.as_bytes())),
        };
        let all = [
            applied(3, Outcome::Applied, "an answer"),
            applied(4, Outcome::Applied, ""),
            applied(5, Outcome::CheckFailed { op: 1 }, ""),
        ];
        let mut batch = WriteBatch::default();
        put(
            &db,
            &mut batch,
            [[0; ID], [1; ID], [2; ID]].iter().zip(&all),
        )
        .unwrap();
        db.write_opt(batch, &without_wal()).unwrap();
        for (id, applied) in (0..).zip(all) {
            let index = applied.index;
            assert_eq!(get(&db, &[id; ID], index).unwrap(), Some(applied));
            assert_eq!(get(&db, &[9; ID], index).unwrap(), None);
        }
        assert_eq!(get(&db, &[0; ID], 6).unwrap(), None);
    }

    #[test]
    fn every_row_is_loaded_once_whichever_half_it_lies_in() {
        let dir = tempfile::tempdir().unwrap();
        let db = rocks::open(dir.path()).unwrap();
        let meta = cf(&db, CF_META).unwrap();
        // Each id five times over, in both halves: the last one counts.
        let id = |index: u64| u128::from(index % 200).reverse_bits().to_be_bytes();
        for index in 50..1000 {
            let row = encode(&id(index), Outcome::Applied);
            db.put_cf_opt(meta, keys::request_at(index), row, &without_wal())
                .unwrap();
        }
        for (from, applied) in [
            (0, 999),
            (100, 899),
            (950, 960),
            (7, 7),
            (0, 2000),
            (5000, 4999),
        ] {
            let want: Index = (from.max(50)..=applied.min(999))
                .map(|index| (half(&id(index)), lower(index)))
                .collect();
            assert_eq!(load(&db, from, applied).unwrap(), want, "{from} {applied}");
        }
        db.put_cf_opt(meta, keys::request_at(700), b"short", &without_wal())
            .unwrap();
        assert!(load(&db, 0, 999).is_err());
        assert!(load(&db, 0, 699).is_ok());
    }

    #[test]
    fn log_indexes_are_found_and_forgotten_across_the_end_of_32_bits() {
        let dir = tempfile::tempdir().unwrap();
        let db = Arc::new(rocks::open(dir.path()).unwrap());
        let id = |index: u64| u128::from(index).reverse_bits().to_be_bytes();
        let edge = 3 << 32;
        let all = [edge - 2, edge - 1, edge, edge + 1];
        // The first one is from before a restart.
        let row = encode(&id(all[0]), Outcome::Applied);
        let meta = cf(&db, CF_META).unwrap();
        db.put_cf(meta, keys::request_at(all[0]), row).unwrap();
        let mut outcomes = Outcomes::open(&db, all[0]).unwrap();
        assert_eq!(outcomes.find(&id(all[0])).unwrap(), Some(all[0]));
        for index in &all[1..] {
            outcomes.remember(&id(*index), *index);
        }
        let found = |outcomes: &mut Outcomes| all.map(|index| outcomes.find(&id(index)).unwrap());
        assert_eq!(found(&mut outcomes), all.map(Some));
        let (mut batch, far) = (WriteBatch::default(), edge + REMEMBERED_ENTRIES - 1);
        outcomes.sweep(&db, &mut batch, edge + 1, far).unwrap();
        assert_eq!(
            found(&mut outcomes),
            [None, None, Some(edge), Some(edge + 1)]
        );
    }

    #[test]
    fn what_is_forgotten_leaves_disk_and_memory_and_nothing_else_does() {
        let dir = tempfile::tempdir().unwrap();
        let db = Arc::new(rocks::open(dir.path()).unwrap());
        let mut outcomes = Outcomes::open(&db, 0).unwrap();
        for index in 1..=1000u64 {
            let id = u128::from(index).reverse_bits().to_be_bytes();
            let applied = Applied {
                index,
                outcome: Outcome::Applied,
                first_answer: Some(Bytes::from_static(b"an answer")),
            };
            let mut batch = WriteBatch::default();
            put(&db, &mut batch, [(&id, &applied)].into_iter()).unwrap();
            db.write_opt(batch, &without_wal()).unwrap();
            outcomes.remember(&id, index);
        }
        let answers = || {
            let meta = cf(&db, CF_META).unwrap();
            let kept = |index: &u64| db.get_cf(meta, keys::answer_at(*index)).unwrap().is_some();
            (1..=1000).filter(kept).count()
        };
        let far = REMEMBERED_ENTRIES + 399;
        // Not looked for between two entries that are so near.
        for (before, after, left) in [(far - 1, far, 1000), (1000, far, 601), (1000, far, 601)] {
            let mut batch = WriteBatch::default();
            outcomes.sweep(&db, &mut batch, before, after).unwrap();
            db.write_opt(batch, &without_wal()).unwrap();
            assert_eq!((outcomes.index.len(), answers()), (left, left));
            assert_eq!(load(&db, 0, far).unwrap(), outcomes.index);
        }
    }
}
