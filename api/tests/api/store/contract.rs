//! What every [`Store`] promises. `node/server/src/keys/wire/tests.rs` includes this file too, and
//! runs it on Raft.
//!
//! The parent module provides `with_store`: the leader of a new one-node cluster, with
//! [`MAX_ENTRY_SIZE`] and no key that starts with `~`.

use std::{
    ops::ControlFlow,
    sync::mpsc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use strongroom_core::ports::{
    Committed, IdempotencyRecord, Precondition, Store, StoreError, StoredBatch, VersionedValue,
};

use super::with_store;

pub(super) const MAX_ENTRY_SIZE: usize = 1 << 20;

fn deadline() -> Instant {
    Instant::now() + Duration::from_secs(60)
}

/// A batch with a new request ID.
fn batch(puts: &[(&str, &'static str)], deletes: &[&str]) -> StoredBatch {
    let put = |&(key, value): &(&str, &'static str)| (key.into(), value.into());
    StoredBatch {
        request_id: uuid::Uuid::new_v4().into_bytes(),
        puts: puts.iter().map(put).collect(),
        deletes: deletes.iter().map(|&key| key.into()).collect(),
        ..StoredBatch::default()
    }
}

fn checked(mut batch: StoredBatch, key: &str, expect: Precondition) -> StoredBatch {
    batch.checks.push((key.into(), expect));
    batch
}

fn answered(mut batch: StoredBatch, answer: &'static str) -> StoredBatch {
    batch.answer = answer.into();
    batch
}

/// Commits a batch that must be applied now, and returns its log index.
async fn apply(store: &dyn Store, batch: StoredBatch) -> u64 {
    let committed = store.commit(batch, deadline()).await.unwrap();
    assert_eq!(committed.first, None);
    committed.index
}

async fn assert_check_fails(store: &dyn Store, batch: StoredBatch) {
    let outcome = store.commit(batch, deadline()).await;
    assert_eq!(outcome, Err(StoreError::CheckFailed));
}

/// `get` and `mod_index` must agree.
async fn assert_stored(store: &dyn Store, key: &str, expected: Option<(u64, &'static str)>) {
    let expected = expected.map(|(mod_index, value)| VersionedValue {
        mod_index,
        value: value.into(),
    });
    let mod_index = expected.as_ref().map(|stored| stored.mod_index);
    assert_eq!(store.get(key.as_bytes()).await, Ok(expected), "{key}");
    assert_eq!(
        store.mod_index(key.as_bytes()).await,
        Ok(mod_index),
        "{key}"
    );
}

/// Stores five keys under `~d/`, one on each side of them, and one more that is deleted again.
async fn fill_folder(store: &dyn Store) {
    let keys = [
        "~d/é", "~d/b/2", "~d/a", "~d/c", "~d/b/1", "~d/", "~d", "~d0",
    ];
    apply(store, batch(&keys.map(|key| (key, "")), &[])).await;
    apply(store, batch(&[], &["~d/c"])).await;
}

const FOLDER: [&str; 5] = ["~d/", "~d/a", "~d/b/1", "~d/b/2", "~d/é"];

/// The keys that a walk shows to `visit`.
async fn walked(
    store: &dyn Store,
    prefix: &str,
    visit: impl Fn(&[u8]) -> ControlFlow<(), Option<Vec<u8>>> + Send + 'static,
) -> Vec<String> {
    let (sender, seen) = mpsc::channel();
    let visit = Box::new(move |key: &[u8]| {
        sender
            .send(String::from_utf8(key.to_vec()).unwrap())
            .unwrap();
        visit(key)
    });
    store.walk(prefix.as_bytes(), visit).await.unwrap();
    seen.try_iter().collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_value_has_the_index_of_its_last_write() {
    with_store(async |store| {
        assert_stored(store, "~a", None).await;
        let first = apply(store, batch(&[("~a", "1"), ("~empty", "")], &[])).await;
        assert_stored(store, "~a", Some((first, "1"))).await;
        let second = apply(store, batch(&[("~a", "1")], &[])).await;
        assert!(second > first);
        assert_stored(store, "~a", Some((second, "1"))).await;
        assert_stored(store, "~empty", Some((first, ""))).await;
        store.release(b"~a");
        assert_stored(store, "~a", Some((second, "1"))).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn deletes_follow_puts_and_may_name_absent_keys() {
    with_store(async |store| {
        apply(store, batch(&[("~a", "1")], &[])).await;
        let puts = [("~b", "1"), ("~c", "1"), ("~c", "2")];
        let index = apply(store, batch(&puts, &["~a", "~b", "~absent"])).await;
        assert_stored(store, "~a", None).await;
        assert_stored(store, "~b", None).await;
        assert_stored(store, "~c", Some((index, "2"))).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn conditions_are_checked_against_the_state_before_the_batch() {
    with_store(async |store| {
        let put = |expect| checked(batch(&[("~a", "1")], &[]), "~a", expect);
        assert_check_fails(store, put(Precondition::ModIndex(0))).await;
        let first = apply(store, put(Precondition::Absent)).await;
        assert_check_fails(store, put(Precondition::Absent)).await;
        assert_check_fails(store, put(Precondition::ModIndex(first + 1))).await;
        let second = apply(store, put(Precondition::ModIndex(first))).await;
        assert_check_fails(store, put(Precondition::ModIndex(first))).await;
        apply(store, batch(&[], &["~a"])).await;
        assert_check_fails(store, put(Precondition::ModIndex(second))).await;
        apply(store, put(Precondition::Absent)).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn one_failed_condition_rejects_the_whole_batch() {
    with_store(async |store| {
        let index = apply(store, batch(&[("~a", "1"), ("~b", "1")], &[])).await;
        let change = batch(&[("~a", "2"), ("~c", "2")], &["~b"]);
        let change = checked(change, "~a", Precondition::ModIndex(index));
        assert_check_fails(store, checked(change, "~b", Precondition::Absent)).await;
        assert_stored(store, "~a", Some((index, "1"))).await;
        assert_stored(store, "~b", Some((index, "1"))).await;
        assert_stored(store, "~c", None).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn of_concurrent_batches_with_one_condition_exactly_one_is_applied() {
    with_store(async |store| {
        let values = ["1", "2", "3", "4"];
        let commits = values.map(|value| {
            let put = checked(batch(&[("~a", value)], &[]), "~a", Precondition::Absent);
            store.commit(put, deadline())
        });
        let outcomes = futures_util::future::join_all(commits).await;
        let mut winners = Vec::new();
        for (outcome, value) in outcomes.into_iter().zip(values) {
            match outcome {
                Ok(committed) => winners.push((committed.index, value)),
                Err(error) => assert_eq!(error, StoreError::CheckFailed),
            }
        }
        assert_eq!(winners.len(), 1);
        assert_stored(store, "~a", winners.pop()).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_request_is_applied_once_and_keeps_its_first_response() {
    with_store(async |store| {
        for response in ["first", ""] {
            let first = answered(batch(&[("~a", "1")], &[]), response);
            let request_id = first.request_id;
            assert_eq!(store.outcome(request_id).await, Ok(None));
            let index = apply(store, first).await;
            let retry = || StoredBatch {
                request_id,
                ..answered(batch(&[("~a", "2")], &[]), "second")
            };
            let answer = Bytes::from(response);
            let first = Some(answer.clone());
            let repeated = Ok(Committed { index, first });
            assert_eq!(store.commit(retry(), deadline()).await, repeated);
            assert_eq!(store.commit_anywhere(retry(), deadline()).await, repeated);
            assert_eq!(
                store.commit_maintenance(retry(), deadline()).await,
                repeated
            );
            let remembered = IdempotencyRecord::Applied { index, answer };
            assert_eq!(store.outcome(request_id).await, Ok(Some(remembered)));
            assert_stored(store, "~a", Some((index, "1"))).await;
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_condition_stays_with_its_request() {
    with_store(async |store| {
        apply(store, batch(&[("~lock", "")], &[])).await;
        let put = checked(batch(&[("~a", "1")], &[]), "~lock", Precondition::Absent);
        assert_check_fails(store, put.clone()).await;
        apply(store, batch(&[], &["~lock"])).await;
        let outcome = store.outcome(put.request_id).await;
        assert_eq!(outcome, Ok(Some(IdempotencyRecord::CheckFailed)));
        assert_check_fails(store, put).await;
        assert_stored(store, "~a", None).await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_batch_without_a_request_id_is_applied_each_time() {
    with_store(async |store| {
        let put = StoredBatch {
            request_id: [0; 16],
            ..batch(&[("~a", "1")], &[])
        };
        let first = apply(store, put.clone()).await;
        assert!(apply(store, put).await > first);
        assert_eq!(store.outcome([0; 16]).await, Ok(None));
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn responses_are_listed_in_log_order() {
    with_store(async |store| {
        let start = store.applied();
        let mut expected = Vec::new();
        for response in ["one", "", "three"] {
            let index = apply(store, answered(batch(&[("~a", "")], &[]), response)).await;
            expected.push((index, Bytes::from(response)));
        }
        let after = async |index, limit| store.responses_after(index, limit).await.unwrap();
        assert_eq!(after(start, 10).await, expected);
        assert_eq!(after(start, 2).await, expected[..2]);
        assert_eq!(after(expected[0].0, 10).await, expected[1..]);
        assert_eq!(after(expected[2].0, 10).await, []);

        let rejected = answered(batch(&[], &[]), "never stored");
        assert_check_fails(store, checked(rejected, "~a", Precondition::Absent)).await;
        let found = after(expected[2].0, 10).await;
        assert!(
            matches!(&found[..], [(_, response)] if response.is_empty()),
            "{found:?}"
        );
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_are_paged_in_byte_order_within_their_prefix() {
    with_store(async |store| {
        fill_folder(store).await;
        for (after, limit, expected) in [
            (None, 10, &FOLDER[..]),
            (None, 2, &FOLDER[..2]),
            (None, 0, &[]),
            (Some("~d/a"), 2, &FOLDER[2..4]),
            (Some("~d/"), 10, &FOLDER[1..]),
            (Some("~d/b"), 10, &FOLDER[2..]),
            (Some("~d/c"), 10, &FOLDER[4..]),
            (Some("~d/é"), 10, &[]),
            (Some("~a"), 10, &FOLDER[..]),
            (Some("~e"), 10, &[]),
        ] {
            let keys = store.keys(b"~d/", after.map(str::as_bytes), limit).await;
            assert_eq!(keys.unwrap(), expected, "{limit} after {after:?}");
        }
        assert!(store.keys(b"~c", None, 10).await.unwrap().is_empty());
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_walk_continues_skips_and_stops_as_its_visitor_says() {
    with_store(async |store| {
        fill_folder(store).await;
        let each = |_: &[u8]| ControlFlow::Continue(None);
        assert_eq!(walked(store, "~d/", each).await, FOLDER);
        assert!(walked(store, "~c", each).await.is_empty());
        let stopped = walked(store, "~d/", |_| ControlFlow::Break(()));
        assert_eq!(stopped.await, FOLDER[..1]);
        let skipped = walked(store, "~d/", |key| {
            ControlFlow::Continue((key == b"~d/a").then(|| b"~d/b/2".to_vec()))
        });
        assert_eq!(skipped.await, ["~d/", "~d/a", "~d/é"]);
        let backwards = walked(store, "~d/", |_| ControlFlow::Continue(Some(b"~".to_vec())));
        assert_eq!(backwards.await, FOLDER);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_reports_each_changed_key_once_with_its_last_state() {
    with_store(async |store| {
        apply(store, batch(&[("~d/kept", ""), ("~d/old", "")], &[])).await;
        let watch = store.watch(b"~d/").unwrap();
        let changes = || {
            let mut changes = watch.changes().unwrap().unwrap();
            changes.sort();
            changes
        };
        assert_eq!(changes(), []);
        let puts = [("~d/brief", ""), ("~d/new", ""), ("~other", "")];
        apply(store, batch(&puts, &["~d/old"])).await;
        apply(store, batch(&[("~d/new", "")], &["~d/brief"])).await;
        let expected = [("~d/brief", false), ("~d/new", true), ("~d/old", false)];
        assert_eq!(
            changes(),
            expected.map(|(key, exists)| (Vec::from(key), exists))
        );

        let rejected = checked(
            batch(&[("~d/new", "")], &[]),
            "~d/new",
            Precondition::Absent,
        );
        assert_check_fails(store, rejected).await;
        assert_eq!(changes(), []);
        apply(store, batch(&[("~d/old", "")], &[])).await;
        assert_eq!(changes(), [(Vec::from("~d/old"), true)]);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_maintenance_may_exceed_the_entry_size() {
    with_store(async |store| {
        assert_eq!(store.max_entry_size(), MAX_ENTRY_SIZE);
        let mut large = batch(&[], &[]);
        large.puts.push(("~a".into(), vec![0; MAX_ENTRY_SIZE].into()));
        for refused in [
            store.commit(large.clone(), deadline()).await,
            store.commit_anywhere(large.clone(), deadline()).await,
        ] {
            assert!(
                matches!(refused, Err(StoreError::TooLarge { len, max: MAX_ENTRY_SIZE }) if len > MAX_ENTRY_SIZE),
                "{refused:?}"
            );
        }
        assert_stored(store, "~a", None).await;
        assert_eq!(store.outcome(large.request_id).await, Ok(None));
        let committed = store.commit_maintenance(large, deadline()).await.unwrap();
        assert_eq!(store.mod_index(b"~a").await, Ok(Some(committed.index)));
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_applied_and_committed_indexes_follow_each_commit() {
    with_store(async |store| {
        let before = store.committed();
        let put = store.commit_anywhere(batch(&[("~a", "1")], &[]), deadline());
        let index = put.await.unwrap().index;
        assert!(index > before);
        assert_eq!(store.linearize(deadline()).await, Ok(()));
        assert!(store.applied() >= index && store.committed() >= index);
        assert!(store.wait_applied(index, Instant::now()).await);
        assert!(!store.wait_applied(u64::MAX, Instant::now()).await);

        let next = store.applied() + 1;
        let (has_applied, _) = tokio::join!(
            store.wait_applied(next, deadline()),
            apply(store, batch(&[("~a", "2")], &[])),
        );
        assert!(has_applied);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_is_confirmed_only_for_its_own_term() {
    with_store(async |store| {
        let term = store.leading_term().unwrap();
        assert_eq!(store.confirm_leader(term, deadline()).await, Ok(()));
        let earlier = store.confirm_leader(term - 1, deadline()).await;
        assert_eq!(earlier, Err(StoreError::NotLeader));
    })
    .await;
}
