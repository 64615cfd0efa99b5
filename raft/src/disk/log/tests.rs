use std::{
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use futures_util::{FutureExt as _, TryStreamExt as _};
use openraft::storage::{RaftLogReader, RaftLogStorage, RaftLogStorageExt};

use openraft::EntryPayload;
use proptest::prelude::*;

use super::{
    record::{HEADER_BYTES, PAGE_BYTES},
    segments::SEGMENT_BYTES,
    *,
};
use crate::types::{LeaderId, command::EncodedCommand, log_id};

const TERM: u64 = 3;

fn identity() -> RaftIdentity {
    RaftIdentity {
        cluster_id: [9; 16],
        raft_id: 4,
        name: "n".to_owned(),
    }
}

fn open(dir: &Path) -> Result<LogStore, OpenError> {
    LogStore::open(dir, &identity())
}

fn entry(index: u64) -> RaftEntry {
    RaftEntry {
        log_id: log_id(TERM, 1, index),
        payload: EntryPayload::Normal(EncodedCommand(vec![index as u8; 200].into())),
    }
}

fn vote() -> Vote {
    Vote {
        leader_id: LeaderId {
            term: TERM,
            node_id: 1,
        },
        committed: true,
    }
}

/// A closed log with a vote and `count` entries, each synced for itself.
async fn filled(dir: &Path, count: u64) {
    let mut log = open(dir).unwrap();
    RaftLogStorage::save_vote(&mut log, &vote()).await.unwrap();
    for index in 0..count {
        log.blocking_append([entry(index)]).await.unwrap();
    }
    log.close();
}

/// Like `kill -9` after the last sync: a copy of the files while the log is open.
async fn killed(dir: &Path, copy: &Path, count: u64) {
    let mut log = open(dir).unwrap();
    RaftLogStorage::save_vote(&mut log, &vote()).await.unwrap();
    for index in 0..count {
        log.blocking_append([entry(index)]).await.unwrap();
    }
    copy_dir(dir, copy);
    log.close();
}

fn copy_dir(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for file in fs::read_dir(from).unwrap() {
        let file = file.unwrap();
        fs::copy(file.path(), to.join(file.file_name())).unwrap();
    }
}

#[tokio::test]
async fn what_was_synced_is_there_after_a_kill() {
    let (dir, copy) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    killed(dir.path(), copy.path(), 50).await;
    let mut log = open(copy.path()).unwrap();
    assert_eq!(log.last_log_id(), Some(log_id(TERM, 1, 49)));
    assert_eq!(log.read_vote().await.unwrap(), Some(vote()));
    let entries = log.try_get_log_entries(0..100).await.unwrap();
    assert_eq!(entries, (0..50).map(entry).collect::<Vec<_>>());
    log.close();
}

#[tokio::test]
async fn reads_are_the_same_from_memory_and_from_disk() {
    let dir = tempfile::tempdir().unwrap();
    filled(dir.path(), 30).await;
    let mut log = open(dir.path()).unwrap();
    for index in 30..40 {
        log.blocking_append([entry(index)]).await.unwrap();
    }
    for (start, end) in [
        (0, 40),
        (0, 30),
        (25, 35),
        (30, 40),
        (35, 36),
        (39, 99),
        (40, 99),
        (7, 7),
    ] {
        let found = log.try_get_log_entries(start..end).await.unwrap();
        let want: Vec<RaftEntry> = (start..end.min(40)).map(entry).collect();
        assert_eq!(found, want, "{start}..{end}");
        let one = log.read(start..end, 1).await.unwrap();
        assert_eq!(one, want[..want.len().min(1)], "one of {start}..{end}");
    }
    log.close();
}

#[tokio::test]
async fn an_entry_is_durable_when_its_own_change_is() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = open(dir.path()).unwrap();
    // Nothing appended: nothing to wait for.
    log.wait_durable(5).await.unwrap();
    log.blocking_append([entry(0), entry(1)]).await.unwrap();
    log.wait_durable(1).await.unwrap();
    let before = log.progress().borrow().durable_change;
    RaftLogStorage::append(&mut log, [entry(2)], IOFlushed::noop())
        .await
        .unwrap();
    log.wait_durable(2).await.unwrap();
    assert!(log.progress().borrow().durable_change > before);
    log.close();
    assert!(
        RaftLogStorage::append(&mut log, [entry(3)], IOFlushed::noop())
            .await
            .is_err()
    );
    assert!(RaftLogStorage::save_vote(&mut log, &vote()).await.is_err());
}

/// A log of 50 entries whose first 20 are purged, as a kill leaves it.
async fn purged(copy: &Path) {
    let dir = tempfile::tempdir().unwrap();
    let mut log = open(dir.path()).unwrap();
    RaftLogStorage::save_vote(&mut log, &vote()).await.unwrap();
    log.blocking_append((0..50).map(entry)).await.unwrap();
    log.purge(log_id(TERM, 1, 19)).unwrap();
    log.wait_all_durable().await.unwrap();
    copy_dir(dir.path(), copy);
    log.close();
}

#[tokio::test]
async fn a_purged_log_begins_behind_what_was_purged() {
    let copy = tempfile::tempdir().unwrap();
    purged(copy.path()).await;
    let mut log = open(copy.path()).unwrap();
    for _ in 0..2 {
        assert_eq!(log.last_purged(), Some(log_id(TERM, 1, 19)));
        assert_eq!(log.last_log_id(), Some(log_id(TERM, 1, 49)));
        let entries = log.try_get_log_entries(0..100).await.unwrap();
        assert_eq!(entries, (20..50).map(entry).collect::<Vec<_>>());
        assert_eq!(log.try_get_log_entries(3..20).await.unwrap(), []);
        // Once more after an orderly end.
        log.close();
        log = open(copy.path()).unwrap();
    }
    // Everything: what comes next follows what was purged.
    log.purge(log_id(TERM, 1, 49)).unwrap();
    log.close();
    let mut log = open(copy.path()).unwrap();
    assert_eq!(log.last_log_id(), Some(log_id(TERM, 1, 49)));
    assert_eq!(log.bytes_after(49), 0);
    log.blocking_append([entry(50)]).await.unwrap();
    log.close();
    let log = open(copy.path()).unwrap();
    assert_eq!(log.last_log_id(), Some(log_id(TERM, 1, 50)));
    assert_eq!(log.log_id_at(50).unwrap(), log.last_log_id());
    log.close();
}

/// A log whose syncs wait for permission.
fn stuck(dir: &Path) -> (LogStore, std::sync::mpsc::Sender<()>) {
    let (permit, permits) = std::sync::mpsc::channel();
    let log = LogStore::open_with(dir, &identity(), move || {
        // Without a sender any more it goes on.
        permits.recv().ok();
        Ok(())
    });
    (log.unwrap(), permit)
}

fn entry_of(term: u64, index: u64) -> RaftEntry {
    RaftEntry {
        log_id: log_id(term, 1, index),
        ..entry(index)
    }
}

/// Without waiting until it is durable.
async fn append(mut log: LogStore, term: u64, indexes: std::ops::Range<u64>) -> io::Result<()> {
    let entries = indexes.map(|index| entry_of(term, index));
    RaftLogStorage::append(&mut log, entries, IOFlushed::noop()).await
}

#[tokio::test]
async fn what_is_not_written_yet_is_read_as_if_it_were() {
    let dir = tempfile::tempdir().unwrap();
    filled(dir.path(), 10).await;
    let (mut log, permit) = stuck(dir.path());
    // The first is written and waits in its sync; the others are not even written.
    append(log.clone(), TERM, 10..20).await.unwrap();
    append(log.clone(), TERM, 20..25).await.unwrap();
    // Another leader: over what is written, over what is not, and below all that is in memory.
    for (kept, term) in [(22, 4), (14, 5), (4, 6)] {
        RaftLogStorage::truncate_after(&mut log, Some(log_id(TERM, 1, kept)))
            .await
            .unwrap();
        append(log.clone(), term, kept + 1..kept + 4).await.unwrap();
        let want: Vec<RaftEntry> = (0..=kept)
            .map(entry)
            .chain((kept + 1..kept + 4).map(|index| entry_of(term, index)))
            .collect();
        assert_eq!(log.try_get_log_entries(0..99).await.unwrap(), want);
        for start in [0, 3, kept, kept + 1, kept + 3] {
            let found = log.limited_get_log_entries(start, 99).await.unwrap();
            let all = &want[usize::try_from(start).unwrap()..];
            assert!(!found.is_empty() && all.starts_with(&found), "{start}");
        }
        for (index, entry) in (0..).zip(&want) {
            assert_eq!(log.log_id_at(index).unwrap(), Some(entry.log_id));
        }
        assert_eq!(log.log_id_at(kept + 4).unwrap(), None);
    }
    RaftLogStorage::save_committed(&mut log, Some(log_id(TERM, 1, 3)))
        .await
        .unwrap();
    assert_eq!(
        log.read_committed().await.unwrap(),
        Some(log_id(TERM, 1, 3))
    );
    log.purge(log_id(TERM, 1, 1)).unwrap();
    let before = log.try_get_log_entries(0..99).await.unwrap();
    assert_eq!(before.len(), 6);
    let mut vote = vote();
    vote.leader_id.term = 6;
    assert!(log.save_vote(&vote).now_or_never().is_none());
    drop(permit);
    log.close();
    let mut log = open(dir.path()).unwrap();
    assert_eq!(log.try_get_log_entries(0..99).await.unwrap(), before);
    assert_eq!(
        log.read_committed().await.unwrap(),
        Some(log_id(TERM, 1, 3))
    );
    log.close();
}

#[tokio::test]
async fn a_disk_that_hangs_fills_memory_up_to_a_bound() {
    let dir = tempfile::tempdir().unwrap();
    let (log, permit) = stuck(dir.path());
    assert!(log.clone().save_vote(&vote()).now_or_never().is_none());
    let filling = tokio::spawn({
        let mut log = log.clone();
        async move {
            for index in 0..60 {
                let entry = RaftEntry {
                    log_id: log_id(TERM, 1, index),
                    payload: EntryPayload::Normal(EncodedCommand(vec![7; 1 << 20].into())),
                };
                RaftLogStorage::append(&mut log, [entry], IOFlushed::noop())
                    .await
                    .unwrap();
            }
        }
    });
    while log.0.flusher.queued_bytes() <= MAX_QUEUED_BYTES {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    assert!(!filling.is_finished());
    assert!(
        log.wait_for_queue_space().now_or_never().is_none(),
        "more is taken"
    );
    let held = log.0.flusher.queued_bytes();
    assert!(held < MAX_QUEUED_BYTES + (2 << 20), "{held}");
    // More than the tail keeps otherwise: it is nowhere else.
    let entries = log.read(1..20, usize::MAX).await.unwrap();
    assert_eq!(entries.len(), 19);
    drop(permit);
    filling.await.unwrap();
    log.wait_all_durable().await.unwrap();
    let mut log = log;
    log.blocking_append([entry(60)]).await.unwrap();
    let kept = log.0.writer.lock().tail.bytes();
    assert!(kept < TAIL_BYTES + (1 << 20), "{kept}");
    log.close();
    let mut log = open(dir.path()).unwrap();
    assert_eq!(log.try_get_log_entries(0..99).await.unwrap().len(), 61);
    // In many chunks.
    let streamed = log.entries_stream(3..50).await;
    let indexes = streamed
        .map_ok(|entry| entry.log_id.index)
        .try_collect::<Vec<_>>();
    assert_eq!(indexes.await.unwrap(), (3..50).collect::<Vec<_>>());
    log.close();
}

#[tokio::test]
async fn entries_that_have_left_memory_are_read_from_the_disk() {
    let dir = tempfile::tempdir().unwrap();
    let mut log = open(dir.path()).unwrap();
    log.blocking_append((0..5000).map(entry)).await.unwrap();
    log.wait_all_durable().await.unwrap();
    let kept = |log: &LogStore| log.0.writer.lock().tail.bytes();
    assert!(kept(&log) > LOW_LOAD_TAIL_BYTES);
    log.release_memory();
    assert!(kept(&log) <= LOW_LOAD_TAIL_BYTES);
    let entries = log.try_get_log_entries(..).await.unwrap();
    assert_eq!(entries, (0..5000).map(entry).collect::<Vec<_>>());
    log.close();
}

#[tokio::test]
async fn a_start_finds_the_last_entry_of_each_leader() {
    for lengths in [
        &[1][..],
        &[9],
        &[1, 1],
        &[1, 1, 1, 50],
        &[50, 1, 2, 1],
        &[7, 30, 8],
    ] {
        let dir = tempfile::tempdir().unwrap();
        let mut log = open(dir.path()).unwrap();
        let (mut next, mut want) = (0, Vec::new());
        for (term, length) in (1..).zip(lengths) {
            let entries = (next..next + length).map(|index| RaftEntry {
                log_id: log_id(term, 1, index),
                ..entry(index)
            });
            log.blocking_append(entries).await.unwrap();
            next += length;
            want.extend(log.last_log_id());
        }
        let all = log_id(1, 1, 0)..=log.last_log_id().unwrap();
        log.close();
        let mut log = open(dir.path()).unwrap();
        assert_eq!(log.get_key_log_ids(all).await.unwrap(), want, "{lengths:?}");
        log.close();
    }
}

/// Oldest first.
fn segment_files(dir: &Path) -> Vec<PathBuf> {
    let files = fs::read_dir(dir).unwrap().map(|file| file.unwrap().path());
    let mut files: Vec<_> = files
        .filter(|file| file.extension().is_some_and(|it| it == "seg"))
        .collect();
    files.sort();
    files
}

/// A copy of the log in `dir` in which `file` holds `bytes`, or is gone.
fn changed(dir: &Path, file: &Path, bytes: Option<&[u8]>) -> tempfile::TempDir {
    let copy = tempfile::tempdir().unwrap();
    copy_dir(dir, copy.path());
    let file = copy.path().join(file.file_name().unwrap());
    bytes
        .map_or_else(|| fs::remove_file(&file), |bytes| fs::write(&file, bytes))
        .unwrap();
    copy
}

/// Whether the log is refused or cannot be read. If neither, all that [`filled`] wrote must be
/// there.
async fn is_noticed(dir: &Path, count: u64, what: &str) -> bool {
    let mut log = match open(dir) {
        Err(OpenError::Damaged { .. }) => return true,
        opened => opened.unwrap(),
    };
    assert_eq!(
        (log.last_log_id(), log.vote()),
        (Some(log_id(TERM, 1, count - 1)), Some(vote())),
        "{what}"
    );
    let Ok(entries) = log.try_get_log_entries(..).await else {
        return true;
    };
    assert_eq!(entries, (0..count).map(entry).collect::<Vec<_>>(), "{what}");
    false
}

#[tokio::test]
async fn a_damaged_log_is_refused_and_never_shortened_silently() {
    const COUNT: u64 = 70;
    let dir = tempfile::tempdir().unwrap();
    filled(dir.path(), COUNT).await;
    let files = segment_files(dir.path());
    assert_eq!(files.len(), 3);
    for file in &files {
        assert!(is_noticed(changed(dir.path(), file, None).path(), COUNT, "gone").await);
        let good = fs::read(file).unwrap();
        for page in (0..good.len()).step_by(PAGE_BYTES) {
            let has_entry = good[page + HEADER_BYTES] != 0;
            let mut cases = [
                good.clone(),
                good.clone(),
                good.clone(),
                good[..page + 9].to_vec(),
            ];
            cases[0][page + 20] ^= 1;
            cases[1][page + HEADER_BYTES + 20] ^= 1;
            cases[2][page..].fill(0);
            for (case, bytes) in cases.iter().enumerate() {
                let what = format!("{file:?}, page at {page}, case {case}");
                let noticed =
                    is_noticed(changed(dir.path(), file, Some(bytes)).path(), COUNT, &what).await;
                assert!(noticed || !has_entry, "{what}");
            }
        }
    }
}

/// The witness may be old, or gone.
#[tokio::test]
async fn a_damaged_write_with_others_behind_it_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    filled(dir.path(), 10).await;
    fs::remove_file(dir.path().join(keys::WITNESS_FILE)).unwrap();
    let file = &segment_files(dir.path())[0];
    // The first record, the vote, and all entries but the last.
    for page in 0..11 {
        let mut bytes = fs::read(file).unwrap();
        bytes[page * PAGE_BYTES..][..PAGE_BYTES].fill(0);
        let why = open(changed(dir.path(), file, Some(&bytes)).path())
            .map(drop)
            .unwrap_err()
            .to_string();
        assert!(why.contains("is damaged, and it is not the last"), "{why}");
    }
}

/// Pages reach the disk in any order: of what was not synced, later ones may be there and earlier
/// ones not.
#[tokio::test]
async fn a_power_failure_may_tear_the_last_write_anywhere() {
    // Inside a segment, and as the first record of a new one.
    for (count, begins_segment) in [(5, false), (28, true)] {
        let dir = tempfile::tempdir().unwrap();
        filled(dir.path(), count).await;
        let witness = dir.path().join(keys::WITNESS_FILE);
        let synced = fs::read(&witness).unwrap();
        open(dir.path())
            .unwrap()
            .blocking_append((count..200).map(entry))
            .await
            .unwrap();
        fs::write(witness, synced).unwrap();
        let last = recover(dir.path()).unwrap().last_header.unwrap();
        assert_eq!(last.offset == 0, begins_segment);
        let file = segment_files(dir.path()).pop().unwrap();
        for page in (last.offset..last.end_offset()).step_by(PAGE_BYTES) {
            let mut bytes = fs::read(&file).unwrap();
            bytes[page as usize..][..PAGE_BYTES].fill(0);
            let torn = changed(dir.path(), &file, Some(&bytes));
            assert!(!is_noticed(torn.path(), count, "torn").await);
            // What is left of it is not in the way.
            open(torn.path())
                .unwrap()
                .blocking_append([entry(count)])
                .await
                .unwrap();
            assert!(!is_noticed(torn.path(), count + 1, "written over").await);
        }
    }
}

#[tokio::test]
async fn purged_segments_are_recycled_unless_the_disk_is_full() {
    let dir = tempfile::tempdir().unwrap();
    filled(dir.path(), 200).await;
    let mut log = open(dir.path()).unwrap();
    let before = segment_files(dir.path()).len();
    log.purge(log_id(TERM, 1, 195)).unwrap();
    for index in 200..270 {
        log.blocking_append([entry(index)]).await.unwrap();
    }
    log.0.segments.remove_spares(segments::MAX_SPARES).unwrap();
    assert_eq!(
        (segment_files(dir.path()).len(), log.size_bytes()),
        (before, before as u64 * SEGMENT_BYTES)
    );
    log.remove_purged_files(false).await.unwrap();
    assert_eq!(segment_files(dir.path()).len(), 3);
    log.close();
    let mut log = open(dir.path()).unwrap();
    assert_eq!(
        log.try_get_log_entries(..).await.unwrap(),
        (196..270).map(entry).collect::<Vec<_>>()
    );
}

#[test]
fn a_read_that_a_truncation_overtakes_finds_no_damage() {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    runtime
        .max_blocking_threads(1)
        .build()
        .unwrap()
        .block_on(async {
            let dir = tempfile::tempdir().unwrap();
            filled(dir.path(), 20).await;
            let log = open(dir.path()).unwrap();
            let (go, wait) = std::sync::mpsc::channel::<()>();
            tokio::task::spawn_blocking(move || wait.recv());
            let mut read = Box::pin(log.read(10..20, usize::MAX));
            assert!((&mut read).now_or_never().is_none());
            LogStore::truncate_after(&log, Some(log_id(TERM, 1, 9))).unwrap();
            append(log.clone(), 4, 10..11).await.unwrap();
            log.wait_all_durable().await.unwrap();
            drop(go);
            assert_eq!(read.await.unwrap(), [entry_of(4, 10)]);
        });
}

/// Takes a log and a list of entries through the same steps.
async fn compare_with_a_list(steps: Vec<(u8, u64)>) {
    let dir = tempfile::tempdir().unwrap();
    let mut log = open(dir.path()).unwrap();
    let (mut list, mut first, mut term) = (Vec::<RaftEntry>::new(), 0, 1);
    for (step, amount) in steps.into_iter().chain([(u8::MAX, 7)]) {
        let next = first + list.len() as u64;
        match step {
            0..=3 => {
                append(log.clone(), term, next..next + amount)
                    .await
                    .unwrap();
                list.extend((next..next + amount).map(|index| entry_of(term, index)));
            }
            4 => {
                list.truncate(list.len().saturating_sub(amount as usize));
                let last = list.last().map(|entry| entry.log_id).or(log.last_purged());
                LogStore::truncate_after(&log, last).unwrap();
                term += 1;
            }
            // Also behind the last entry, as after a snapshot.
            5 => {
                log.purge(log_id(term, 1, first + amount)).unwrap();
                first += amount + 1;
                list.retain(|entry| entry.log_id.index >= first);
            }
            6 | 7 => log.wait_all_durable().await.unwrap(),
            _ => {
                let bounds = (log.last_purged(), log.last_log_id());
                log.close();
                let inspected: io::Result<Vec<_>> =
                    ReadOnlyLog::open(dir.path()).unwrap().entries().collect();
                assert_eq!(inspected.unwrap(), list);
                log = open(dir.path()).unwrap();
                assert_eq!((log.last_purged(), log.last_log_id()), bounds);
            }
        }
        let found = log.try_get_log_entries(first + amount..).await.unwrap();
        assert_eq!(found, list[list.len().min(amount as usize)..]);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]
    #[test]
    fn any_history_reads_as_a_list_does(steps in proptest::collection::vec((0..9u8, 0..300u64), 0..50)) {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        runtime.block_on(compare_with_a_list(steps));
    }
}
