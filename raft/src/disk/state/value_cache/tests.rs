use std::collections::HashMap;

use proptest::{collection::vec, prelude::*};

use super::*;
use crate::disk::{keys, keys::CF_KV};

fn put(family: &'static str, key: &str, mod_index: u64, value: &[u8]) -> StateChange {
    StateChange::Put {
        family,
        key: Bytes::copy_from_slice(key.as_bytes()),
        mod_index,
        value: Bytes::copy_from_slice(value),
    }
}

fn row(index: u64, value: &[u8]) -> ModIndexAndValue {
    Some((index, Bytes::copy_from_slice(value)))
}

fn parts(row: &ModIndexAndValue) -> Option<(u64, &[u8])> {
    row.as_ref().map(|(index, value)| (*index, &value[..]))
}

fn ticket<T: std::fmt::Debug>(look: ValueCacheLookup<T>) -> CacheFillTicket {
    match look {
        ValueCacheLookup::Miss(ticket) => ticket,
        ValueCacheLookup::Hit(row) => panic!("{row:?} is here"),
    }
}

/// As a reader does for whom nothing comes in between.
fn learn(rows: &ValueCache, key: &str, row: ModIndexAndValue) {
    let ticket = ticket(rows.get(key.as_bytes()));
    rows.fill(key.as_bytes(), &ticket, parts(&row), || true);
}

#[test]
fn what_was_read_once_is_here_and_kept_up_to_date() {
    let rows = ValueCache::default();
    learn(&rows, "a", row(1, b"one"));
    learn(&rows, "none", None);
    assert_eq!(rows.get(b"a"), ValueCacheLookup::Hit(row(1, b"one")));
    assert_eq!(rows.mod_index(b"a"), ValueCacheLookup::Hit(Some(1)));
    assert_eq!(rows.get(b"none"), ValueCacheLookup::Hit(None));
    assert_eq!(rows.mod_index(b"none"), ValueCacheLookup::Hit(None));

    let batch = vec![
        put(CF_KV, "a", 2, b"two"),
        put(CF_KV, "none", 2, b"some"),
        put(CF_KV, "never read", 2, b"two"),
        // The last change to a row is what it is.
        put(CF_KV, "a", 3, b"three"),
        // Rows of another family are others.
        put("other", "a", 4, b"four"),
    ];
    let writing = rows.begin_write(&batch, CF_KV, false);
    for key in ["a", "none", "never read"] {
        assert_eq!(ticket(rows.get(key.as_bytes())).write_sequence, None);
    }
    rows.end_write(&batch, CF_KV, writing);
    assert_eq!(rows.get(b"a"), ValueCacheLookup::Hit(row(3, b"three")));
    // Like any new value, it is cached only once it is read.
    learn(&rows, "none", row(2, b"some"));
    assert_eq!(rows.get(b"none"), ValueCacheLookup::Hit(row(2, b"some")));
    assert!(matches!(
        rows.get(b"never read"),
        ValueCacheLookup::Miss(CacheFillTicket {
            write_sequence: Some(_),
            ..
        })
    ));

    let batch = vec![StateChange::Delete {
        family: CF_KV,
        key: Bytes::from_static(b"a"),
    }];
    let writing = rows.begin_write(&batch, CF_KV, false);
    rows.end_write(&batch, CF_KV, writing);
    assert_eq!(rows.get(b"a"), ValueCacheLookup::Hit(None));
}

#[test]
fn of_a_large_value_the_index_is_kept() {
    let rows = ValueCache::default();
    let large = vec![7; MAX_CACHED_VALUE_BYTES + 1];
    learn(&rows, "a", row(1, &large));
    ticket(rows.get(b"a"));
    assert_eq!(rows.mod_index(b"a"), ValueCacheLookup::Hit(Some(1)));
    let write = |value: &[u8], index| {
        let batch = [
            put(CF_KV, "a", index, &large),
            put(CF_KV, "a", index, value),
        ];
        let writing = rows.begin_write(&batch, CF_KV, false);
        rows.end_write(&batch, CF_KV, writing);
    };
    let (kept, read_first) = (
        &large[..MAX_UNREAD_VALUE_BYTES],
        &large[..=MAX_UNREAD_VALUE_BYTES],
    );
    write(kept, 2);
    assert_eq!(rows.get(b"a"), ValueCacheLookup::Hit(row(2, kept)));
    write(read_first, 3);
    assert_eq!(rows.mod_index(b"a"), ValueCacheLookup::Hit(Some(3)));
    learn(&rows, "a", row(3, read_first));
    assert_eq!(rows.get(b"a"), ValueCacheLookup::Hit(row(3, read_first)));
    let for_index = ticket(rows.mod_index(b"b"));
    rows.fill(b"b", &for_index, Some((4, read_first)), || true);
    assert_eq!(rows.mod_index(b"b"), ValueCacheLookup::Hit(Some(4)));
    ticket(rows.get(b"b"));
}

#[test]
fn a_released_value_takes_no_room_until_it_is_read_again() {
    let rows = ValueCache::default();
    let value = vec![7; 10_000];
    learn(&rows, "a", row(1, &value));
    rows.evict_value(b"a");
    assert!(weight(&rows) < 1000);
    assert_eq!(rows.mod_index(b"a"), ValueCacheLookup::Hit(Some(1)));
    learn(&rows, "a", row(1, &value));
    assert_eq!(rows.get(b"a"), ValueCacheLookup::Hit(row(1, &value)));

    // Not in the place of what is being written.
    let batch = [put(CF_KV, "a", 2, b"two")];
    let writing = rows.begin_write(&batch, CF_KV, false);
    rows.evict_value(b"a");
    rows.end_write(&batch, CF_KV, writing);
    assert_eq!(rows.get(b"a"), ValueCacheLookup::Hit(row(2, b"two")));
}

fn weight(rows: &ValueCache) -> u64 {
    rows.shards
        .iter()
        .map(RwLock::read)
        .map(|shard| shard.entries.weight() + shard.absent.weight())
        .sum()
}

#[test]
fn deleted_and_absent_keys_do_not_fill_the_cache() {
    let rows = ValueCache::default();
    learn(&rows, "live", row(1, b"one"));
    let live_bytes = weight(&rows);
    for n in 0..20_000 {
        learn(&rows, &format!("absent {n}"), None);
        let key = format!("token {n}");
        learn(&rows, &key, row(n, b"entry"));
        let batch = [StateChange::Delete {
            family: CF_KV,
            key: key.into(),
        }];
        let writing = rows.begin_write(&batch, CF_KV, false);
        rows.end_write(&batch, CF_KV, writing);
    }
    assert!(weight(&rows) <= live_bytes + MAX_ABSENT_BYTES);
    assert_eq!(rows.get(b"live"), ValueCacheLookup::Hit(row(1, b"one")));
}

/// How many bytes are kept of `count` values of `len` bytes, each read twice.
fn kept(count: usize, len: usize) -> u64 {
    let rows = ValueCache::default();
    for _ in 0..2 {
        for n in 0..count {
            let key = format!("key {n}");
            if let ValueCacheLookup::Miss(ticket) = rows.get(key.as_bytes()) {
                rows.fill(key.as_bytes(), &ticket, Some((1, &vec![7; len])), || true);
            }
        }
    }
    weight(&rows)
}

#[test]
fn as_much_is_kept_as_there_is_room_for() {
    for (count, len) in [
        (400_000, 256),
        (4_000, 32 << 10),
        (4_000, MAX_CACHED_VALUE_BYTES),
    ] {
        let kept = kept(count, len);
        assert!(
            kept <= DEFAULT_CAPACITY_BYTES,
            "{kept} bytes of values of {len}"
        );
        assert!(
            kept > DEFAULT_CAPACITY_BYTES / 4 * 3,
            "{kept} bytes of values of {len}"
        );
    }
}

#[test]
fn rows_that_grow_push_others_out() {
    let rows = ValueCache::default();
    let keys: Vec<_> = (0..30_000).map(|n| format!("key {n}")).collect();
    for key in &keys {
        learn(&rows, key, row(0, b""));
    }
    for (keys, index) in keys.chunks(100).zip(1..) {
        let batch: Vec<_> = keys
            .iter()
            .map(|key| put(CF_KV, key, index, &[7; MAX_UNREAD_VALUE_BYTES]))
            .collect();
        let writing = rows.begin_write(&batch, CF_KV, false);
        rows.end_write(&batch, CF_KV, writing);
    }
    for (key, at) in keys.iter().zip(0..) {
        // In the batch that pushed out rows of its own, too.
        if let ValueCacheLookup::Hit(index) = rows.mod_index(key.as_bytes()) {
            assert_eq!(index, Some(at / 100 + 1));
        }
    }
    let weight = weight(&rows);
    assert!(weight <= DEFAULT_CAPACITY_BYTES, "{weight} bytes");
    assert!(weight > DEFAULT_CAPACITY_BYTES / 4 * 3, "{weight} bytes");
}

/// Keys of the test below; some share a shard with another, as there are more of them than shards.
const KEYS: usize = 100;

#[derive(Clone, Debug)]
enum Step {
    /// By a reader that has learnt which family is live just now, or that a restore has overtaken
    /// since.
    Look(usize, bool),
    /// A reader that has looked, by number, reads the database …
    Read(usize),
    /// … and keeps what it has found.
    Keep(usize),
    Release(usize),
    Begin(Vec<(usize, Written)>),
    BeginRestore,
    /// The batch goes on: it is written, a restore makes the other family live, and it ends.
    Go,
}

#[derive(Clone, Copy, Debug)]
enum Written {
    Small,
    Large,
    Deleted,
}

fn step() -> impl Strategy<Value = Step> {
    // Few keys are asked for and written often.
    let key = || prop_oneof![3 => 0..3usize, 1 => 0..KEYS];
    let written = prop_oneof![
        8 => Just(Written::Small),
        1 => Just(Written::Large),
        2 => Just(Written::Deleted),
    ];
    prop_oneof![
        6 => (key(), any::<bool>()).prop_map(|(key, overtaken)| Step::Look(key, overtaken)),
        6 => (0..4usize).prop_map(Step::Read),
        6 => (0..4usize).prop_map(Step::Keep),
        2 => key().prop_map(Step::Release),
        4 => vec((key(), written), 1..6).prop_map(Step::Begin),
        1 => Just(Step::BeginRestore),
        10 => Just(Step::Go),
    ]
}

struct Reader {
    key: String,
    ticket: CacheFillTicket,
    /// The family that it reads.
    family: &'static str,
    found: Option<ModIndexAndValue>,
}

#[derive(PartialEq)]
enum Stage {
    Begun,
    Written,
    Switched,
}

proptest! {
    /// Readers and the writer in any order, one step at a time: what is here is what the database
    /// has at that moment.
    #[test]
    fn what_is_here_is_what_the_database_has(steps in vec(step(), 1..300)) {
        let rows = ValueCache::default();
        let mut database: HashMap<(&str, String), (u64, Bytes)> = HashMap::new();
        let mut readers: Vec<Reader> = Vec::new();
        let mut restores = 0;
        let mut index = 0;
        let mut batch: Option<(Vec<StateChange>, InFlightBatch, bool, Stage)> = None;
        for step in steps {
            let live = keys::live_family_after(restores);
            match step {
                Step::Look(key, overtaken) => {
                    let key = format!("key {key}");
                    let family = if overtaken { keys::staging_family_after(restores) } else { live };
                    if let ValueCacheLookup::Miss(ticket) = rows.get(key.as_bytes()) {
                        readers.push(Reader { key, ticket, family, found: None });
                    }
                }
                Step::Read(at) => {
                    if let Some(reader) = readers.get_mut(at) {
                        let stored = database.get(&(reader.family, reader.key.clone()));
                        reader.found = Some(stored.cloned());
                    }
                }
                Step::Keep(at) => {
                    if readers.get(at).is_some_and(|reader| reader.found.is_some()) {
                        let reader = readers.remove(at);
                        let found = reader.found.unwrap();
                        let key = reader.key.as_bytes();
                        rows.fill(key, &reader.ticket, parts(&found), || reader.family == live);
                    }
                }
                Step::Release(key) => rows.evict_value(format!("key {key}").as_bytes()),
                Step::Begin(written) if batch.is_none() => {
                    let list = written.into_iter().map(|(key, written)| {
                        index += 1;
                        let key = format!("key {key}");
                        match written {
                            Written::Small => put(live, &key, index, b"small"),
                            Written::Large => put(live, &key, index, &vec![0; MAX_CACHED_VALUE_BYTES + 1]),
                            Written::Deleted => StateChange::Delete { family: live, key: key.into() },
                        }
                    });
                    let list: Vec<StateChange> = list.collect();
                    let writing = rows.begin_write(&list, live, false);
                    batch = Some((list, writing, false, Stage::Begun));
                }
                Step::BeginRestore if batch.is_none() => {
                    let list = vec![StateChange::Restored { restores: restores + 1, id: [0; 16] }];
                    let writing = rows.begin_write(&list, live, true);
                    batch = Some((list, writing, true, Stage::Begun));
                }
                Step::Begin(_) | Step::BeginRestore => {}
                Step::Go => {
                    let Some((list, writing, restored, stage)) = batch.take() else { continue };
                    let next = match stage {
                        Stage::Begun => {
                            for change in &list {
                                match change {
                                    StateChange::Put { family, key, mod_index, value } => {
                                        let key = String::from_utf8(key.to_vec()).unwrap();
                                        database.insert((family, key), (*mod_index, value.clone()));
                                    }
                                    StateChange::Delete { family, key } => {
                                        let key = String::from_utf8(key.to_vec()).unwrap();
                                        database.remove(&(*family, key));
                                    }
                                    StateChange::Clear { .. }
                                    | StateChange::Staging(_)
                                    | StateChange::Restored { .. }
                                    | StateChange::RecordIdempotency { .. } => {}
                                }
                            }
                            Stage::Written
                        }
                        Stage::Written => {
                            restores += u64::from(restored);
                            Stage::Switched
                        }
                        Stage::Switched => {
                            rows.end_write(&list, keys::live_family_after(restores - u64::from(restored)), writing);
                            continue;
                        }
                    };
                    batch = Some((list, writing, restored, next));
                }
            }
            for key in 0..KEYS {
                let key = format!("key {key}");
                let stored = database.get(&(keys::live_family_after(restores), key.clone())).cloned();
                if let ValueCacheLookup::Hit(index) = rows.mod_index(key.as_bytes()) {
                    prop_assert_eq!(index, stored.as_ref().map(|(index, _)| *index));
                }
                if let ValueCacheLookup::Hit(row) = rows.get(key.as_bytes()) {
                    prop_assert_eq!(row, stored);
                }
            }
        }
    }
}
