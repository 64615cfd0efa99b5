use super::*;
use crate::{
    disk::{
        Stores,
        state::{
            apply::IDEMPOTENCY_WINDOW_ENTRIES,
            stored::without_wal,
            tests::{append, apply as apply_entries, identity, put},
        },
    },
    types::{command::KeyPrecondition, log_id, restore::RestoreStep},
};

fn entry(index: u64, command: Command) -> RaftEntry {
    RaftEntry {
        log_id: log_id(1, 1, index),
        payload: EntryPayload::Normal(command.encode()),
    }
}

/// A deletion behind `first`.
fn deletion(first: Option<Op>) -> Command {
    let delete = Op::Delete { key: "a".into() };
    Command {
        ops: first.into_iter().chain([delete]).collect(),
        ..Command::default()
    }
}

fn failing(index: u64) -> RaftEntry {
    let (key, expect) = ("a".into(), KeyPrecondition::ModIndex(u64::MAX));
    entry(index, deletion(Some(Op::Check { key, expect })))
}

async fn run(stores: &Stores, entries: Vec<RaftEntry>) {
    append(&stores.log, entries.clone()).await;
    apply_entries(stores, entries).await;
}

async fn read(stores: &Stores, after: u64) -> Result<ChangeStreamBatch, ChangesError> {
    let state = stores.state();
    state.changes(&stores.log, after, usize::MAX).await
}

/// Indexes of the changes, and how far they go.
async fn indexes(stores: &Stores, after: u64) -> Result<(Vec<u64>, u64), ChangesError> {
    let found = read(stores, after).await?;
    let indexes = found.changes.iter().map(|change| change.index);
    Ok((indexes.collect(), found.through))
}

#[tokio::test]
async fn expired_repeated_and_superseded_commands_are_left_out() {
    let dir = tempfile::tempdir().unwrap();
    let stores = Stores::open(dir.path(), &identity(1)).unwrap();
    let at = IDEMPOTENCY_WINDOW_ENTRIES;
    let request = |id, seen_at, restores| Command {
        request_id: [id; 16],
        seen_at,
        restores,
        ..deletion(None)
    };
    let commands = [
        request(0, 0, 0),
        request(1, 0, 0),
        request(2, at, 0),
        request(2, at, 0),
        request(3, at, 1),
        request(0, at, 1),
        request(3, at, 0),
    ];
    let entries = (at..).zip(commands).map(|(index, it)| entry(index, it));
    run(&stores, entries.collect()).await;
    let want = (vec![at + 2, at + 6], at + 6);
    assert_eq!(indexes(&stores, at).await, Ok(want));
    assert_eq!(read(&stores, at + 7).await, Err(ChangesError::Unavailable));
    stores.close().await;
}

#[tokio::test]
async fn the_stream_stops_before_a_restore_and_a_recovery() {
    let dir = tempfile::tempdir().unwrap();
    let stores = Stores::open(dir.path(), &identity(1)).unwrap();
    let (state, id) = (stores.state(), [7; 16]);
    let step = |index, step| entry(index, deletion(Some(Op::Restore(step))));
    let rows = vec![("staged".into(), "value".into())];
    let mut sum = crate::RowSum::default();
    sum.add(b"staged", b"value");
    let commit = |rows| RestoreStep::Commit {
        id,
        rows,
        checksum: sum.checksum,
        puts: 0,
    };
    let staging = vec![
        put(0, "a"),
        step(1, RestoreStep::Begin { id }),
        step(2, RestoreStep::Chunk { id, seq: 0, rows }),
        step(3, commit(9)),
    ];
    run(&stores, staging).await;
    let original = state.timeline();
    run(&stores, vec![step(4, commit(1)), failing(5)]).await;
    let restored = state.timeline();
    let term = Epoch::default().next(1).first_term().unwrap();
    let recovery = RaftEntry {
        log_id: log_id(term, 1, 6),
        payload: EntryPayload::Blank,
    };
    run(&stores, vec![recovery]).await;
    let recovered = state.timeline();
    assert!(original != restored && restored != recovered && recovered != original);
    assert_eq!(state.checkpoint().unwrap().timeline(), recovered);

    for (after, through, timeline) in [(0, 3, original), (4, 5, restored), (6, 6, recovered)] {
        let found = read(&stores, after).await.unwrap();
        assert_eq!((found.through, found.timeline), (through, timeline));
    }
    for after in [3, 5] {
        assert_eq!(read(&stores, after).await, Err(ChangesError::Forked));
    }
    let changes = read(&stores, 0).await.unwrap().changes;
    let effects: Vec<_> = changes.into_iter().flat_map(|it| it.effects).collect();
    assert_eq!(effects, vec![KeyEffect::Delete { key: "a".into() }; 2]);
    stores.close().await;
}

#[tokio::test]
async fn what_an_older_version_applied_is_unavailable() {
    // It was rolled back to that version after entry 1; it never ran another.
    for range in [Some([0u64, 1].map(u64::to_be_bytes).concat()), None] {
        let dir = tempfile::tempdir().unwrap();
        let stores = Stores::open(dir.path(), &identity(1)).unwrap();
        run(&stores, vec![put(0, "a"), put(1, "b"), failing(2)]).await;
        {
            let db = stores.state().db().unwrap();
            let (meta, mut batch) = (cf(&db, CF_META).unwrap(), WriteBatch::default());
            batch.delete_cf(meta, keys::no_effect_key(2));
            match range {
                Some(range) => batch.put_cf(meta, META_TRACKED, range),
                None => batch.delete_cf(meta, META_TRACKED),
            }
            db.write_opt(batch, &without_wal()).unwrap();
        }
        stores.close().await;
        let stores = Stores::open(dir.path(), &identity(1)).unwrap();
        assert_eq!(read(&stores, 1).await, Err(ChangesError::Unavailable));
        assert_eq!(indexes(&stores, 2).await, Ok((vec![], 2)));
        run(&stores, vec![failing(3), put(4, "c")]).await;
        assert_eq!(read(&stores, 1).await, Err(ChangesError::Unavailable));
        assert_eq!(indexes(&stores, 2).await, Ok((vec![4], 4)));
        stores.close().await;
    }
}

#[tokio::test]
async fn rows_are_removed_with_the_log() {
    let dir = tempfile::tempdir().unwrap();
    let stores = Stores::open(dir.path(), &identity(1)).unwrap();
    run(&stores, vec![put(0, "a"), failing(1), failing(2)]).await;
    stores.log.purge(log_id(1, 1, 1)).unwrap();
    run(&stores, vec![put(3, "b")]).await;
    assert_eq!(read(&stores, 0).await, Err(ChangesError::Unavailable));
    assert_eq!(indexes(&stores, 1).await, Ok((vec![3], 3)));
    {
        let db = stores.state().db().unwrap();
        let row = |index| db.get_cf(cf(&db, CF_META).unwrap(), keys::no_effect_key(index));
        assert!(row(1).unwrap().is_none() && row(2).unwrap().is_some());
    }
    stores.close().await;
}

#[tokio::test]
async fn a_log_that_lacks_the_applied_entry_is_not_used() {
    let dir = tempfile::tempdir().unwrap();
    let stores = Stores::open(dir.path(), &identity(1)).unwrap();
    append(&stores.log, vec![put(0, "a"), put(1, "uncommitted")]).await;
    apply_entries(&stores, vec![put(0, "a"), put(1, "b"), put(2, "c")]).await;
    let found = stores.state().changes(&stores.log, 0, 0).await;
    assert_eq!(found, Err(ChangesError::Unavailable));
    stores.close().await;
}

#[tokio::test]
async fn the_hash_of_a_log_covers_the_last_command_and_the_entries_after_it() {
    let blank = |index| RaftEntry {
        log_id: log_id(1, 1, index),
        payload: EntryPayload::Blank,
    };
    let mut hashes = Vec::new();
    for second in [entry(2, deletion(None)), failing(2), blank(2), blank(2)] {
        let dir = tempfile::tempdir().unwrap();
        let stores = Stores::open(dir.path(), &identity(1)).unwrap();
        run(&stores, vec![entry(1, deletion(None)), second, blank(3)]).await;
        hashes.push(stores.log.hash_through(3).await.unwrap().unwrap());
        assert_eq!(stores.log.hash_through(4).await.unwrap(), None);
        stores.close().await;
    }
    assert!(hashes[0] != hashes[1] && hashes[0] != hashes[2] && hashes[1] != hashes[2]);
    assert_eq!(hashes[2], hashes[3]);
}
