//! One node: outcomes, request ids, restarts.

use std::time::{Duration, Instant};

use bytes::Bytes;
use strongroom_raft::{
    ApplyOutcome, Command, InitializeError, KeyPrecondition, LogContent, Op, OpenError,
    ProposeError, RaftIdentity, StateError, Stores,
};

use crate::harness::{CLUSTER, Cluster, check, put, solo, soon, until_ready};

#[tokio::test(flavor = "multi_thread")]
async fn a_single_node_keeps_what_it_acknowledged() {
    let dir = tempfile::tempdir().unwrap();
    let raft = solo(dir.path()).await;
    assert!(raft.is_pristine());
    raft.initialize().await.unwrap();
    until_ready(&raft).await;
    assert!(matches!(
        raft.initialize().await,
        Err(InitializeError::NotPristine)
    ));
    let first = raft.propose(put("k", "v1"), soon()).await.unwrap();
    let second = raft.propose(put("k", "v2"), soon()).await.unwrap();
    assert!(second.index > first.index);
    let state = raft.state();
    let expected = Some((second.index, Bytes::from_static(b"v2")));
    assert_eq!(state.get(b"k").unwrap(), expected);
    assert_eq!(state.put_count(), 2);
    raft.shutdown().await;
    raft.shutdown().await;
    assert!(matches!(state.get(b"k"), Err(StateError::Closed)));

    let raft = solo(dir.path()).await;
    until_ready(&raft).await;
    assert_eq!(raft.state().get(b"k").unwrap(), expected);
    assert_eq!(raft.state().put_count(), 2);
    assert!(!raft.is_pristine());
    let index = raft.read_index(soon()).await.unwrap();
    assert!(index >= second.index);
    raft.shutdown().await;
}

#[tokio::test]
async fn a_restarted_single_node_leads_without_an_election_timeout() {
    let dir = tempfile::tempdir().unwrap();
    let raft = solo(dir.path()).await;
    raft.initialize().await.unwrap();
    until_ready(&raft).await;
    raft.shutdown().await;

    // A paused clock does not advance by itself while a blocking task runs. This one lets it run 40
    // times slower than real time, and stops it before the shortest election timeout, 500 ms.
    tokio::time::pause();
    let (tick, mut ticks) = tokio::sync::mpsc::channel(1);
    tokio::task::spawn_blocking(move || {
        while tick.blocking_send(()).is_ok() {
            std::thread::sleep(Duration::from_millis(40));
        }
    });
    let clock = async {
        for _ in 0..490 {
            ticks.recv().await.unwrap();
            tokio::time::advance(Duration::from_millis(1)).await;
        }
    };
    let restart = async {
        let raft = solo(dir.path()).await;
        drop(
            raft.watch()
                .wait_for(|role| role.is_ready_leader)
                .await
                .unwrap(),
        );
        raft
    };
    let raft = tokio::select! {
        () = clock => panic!("the node waits for an election timeout"),
        raft = restart => raft,
    };
    tokio::time::resume();
    drop(ticks);
    raft.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repeated_request_changes_nothing_and_gets_the_first_outcome() {
    let dir = tempfile::tempdir().unwrap();
    let raft = solo(dir.path()).await;
    raft.initialize().await.unwrap();
    until_ready(&raft).await;
    let mut request = put("k", "first");
    request.request_id = [7; 16];
    request.answer = Bytes::from_static(b"the first answer");
    let mut first = raft.propose(request.clone(), soon()).await.unwrap();
    assert_eq!(first.first_answer, None);
    first.first_answer = Some(std::mem::take(&mut request.answer));
    raft.propose(put("k", "later"), soon()).await.unwrap();
    assert_eq!(raft.propose(request.clone(), soon()).await.unwrap(), first);
    assert_eq!(raft.outcome([7; 16]).await.unwrap().as_ref(), Some(&first));
    assert_eq!(raft.outcome([8; 16]).await.unwrap(), None);
    // A failed check is an outcome too, and is remembered as such.
    let mut failing = Command {
        request_id: [8; 16],
        ops: vec![check("k", KeyPrecondition::Absent)],
        ..Command::default()
    };
    let mut failed = raft.propose(failing.clone(), soon()).await.unwrap();
    assert_eq!(failed.outcome, ApplyOutcome::CheckFailed { op: 0 });
    failed.first_answer = Some(Bytes::new());
    failing.ops.clear();
    assert_eq!(raft.propose(failing, soon()).await.unwrap(), failed);
    raft.shutdown().await;

    let raft = solo(dir.path()).await;
    until_ready(&raft).await;
    assert_eq!(raft.propose(request, soon()).await.unwrap(), first);
    let (_, value) = raft.state().get(b"k").unwrap().unwrap();
    assert_eq!(value, "later");
    // The answer counts: it was encrypted like the others.
    assert_eq!(raft.state().put_count(), 3);
    raft.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failing_check_rejects_the_whole_command() {
    let dir = tempfile::tempdir().unwrap();
    let raft = solo(dir.path()).await;
    raft.initialize().await.unwrap();
    until_ready(&raft).await;
    let first = raft.propose(put("a", "1"), soon()).await.unwrap();
    let command = |checks: Vec<Op>, value: &str| {
        let mut command = put("b", value);
        command.ops.extend(checks);
        command
    };
    for (checks, want) in [
        (
            vec![check("a", KeyPrecondition::Absent)],
            ApplyOutcome::CheckFailed { op: 1 },
        ),
        (
            vec![
                check("b", KeyPrecondition::Absent),
                check("a", KeyPrecondition::ModIndex(first.index + 1)),
            ],
            ApplyOutcome::CheckFailed { op: 2 },
        ),
        (
            vec![
                check("b", KeyPrecondition::Absent),
                check("a", KeyPrecondition::ModIndex(first.index)),
            ],
            ApplyOutcome::Applied,
        ),
        (
            vec![check("b", KeyPrecondition::Absent)],
            ApplyOutcome::CheckFailed { op: 1 },
        ),
    ] {
        let applied = raft.propose(command(checks, "x"), soon()).await.unwrap();
        assert_eq!(applied.outcome, want);
    }
    let delete = Command {
        ops: vec![Op::Delete {
            key: Bytes::from_static(b"b"),
        }],
        ..Command::default()
    };
    raft.propose(delete, soon()).await.unwrap();
    assert_eq!(raft.state().get(b"b").unwrap(), None);
    raft.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn what_cannot_be_written_is_told_apart() {
    let dir = tempfile::tempdir().unwrap();
    let raft = solo(dir.path()).await;
    let pristine = raft.propose(put("k", "v"), soon()).await;
    assert!(
        matches!(pristine, Err(ProposeError::NotLeader { leader: None })),
        "{pristine:?}"
    );
    raft.initialize().await.unwrap();
    until_ready(&raft).await;
    let big = "x".repeat(1 << 20);
    let large = raft.propose(put("k", &big), soon()).await;
    assert!(
        matches!(large, Err(ProposeError::TooLarge { .. })),
        "{large:?}"
    );
    let fits = raft.propose(put("k", &big[..1_000_000]), soon()).await;
    assert!(fits.is_ok(), "{fits:?}");
    let answers = [256 << 10, (256 << 10) + 1].map(|len| Command {
        answer: vec![0; len].into(),
        ..Command::default()
    });
    let [fits, large] = answers.map(|command| raft.propose(command, soon()));
    assert!(fits.await.is_ok());
    assert!(matches!(
        large.await,
        Err(ProposeError::TooLarge { max: 0x4_0000, .. })
    ));
    let late = raft.propose(put("k", "v"), Instant::now()).await;
    assert!(matches!(late, Err(ProposeError::Busy)), "{late:?}");
    raft.shutdown().await;
    let closed = raft.propose(put("k", "v"), soon()).await;
    assert!(
        matches!(closed, Err(ProposeError::NotLeader { .. })),
        "{closed:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_are_listed_by_prefix_in_order() {
    let dir = tempfile::tempdir().unwrap();
    let raft = solo(dir.path()).await;
    raft.initialize().await.unwrap();
    until_ready(&raft).await;
    for key in ["a/1", "a/2", "a/2/x", "a/3", "b/1"] {
        raft.propose(put(key, ""), soon()).await.unwrap();
    }
    let state = raft.state();
    for (prefix, after, limit, want) in [
        ("a/", None, 10, vec!["a/1", "a/2", "a/2/x", "a/3"]),
        ("a/", None, 2, vec!["a/1", "a/2"]),
        ("a/", Some("a/2"), 10, vec!["a/2/x", "a/3"]),
        ("a/", Some("a/3"), 10, vec![]),
        ("a/", Some("A"), 1, vec!["a/1"]),
        ("", None, 1, vec!["a/1"]),
        ("c", None, 10, vec![]),
    ] {
        let found = state
            .keys(prefix.as_bytes(), after.map(str::as_bytes), limit)
            .unwrap();
        assert_eq!(found, want, "{prefix} {after:?} {limit}");
    }
    raft.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_data_directory_is_one_nodes_and_one_processs() {
    let dir = tempfile::tempdir().unwrap();
    let raft = solo(dir.path()).await;
    raft.initialize().await.unwrap();
    until_ready(&raft).await;
    raft.propose(put("k", "v"), soon()).await.unwrap();
    let own = RaftIdentity::load(dir.path()).unwrap().unwrap();
    let locked = Stores::open(dir.path(), &own);
    assert!(
        matches!(locked, Err(OpenError::Locked { .. })),
        "{locked:?}"
    );
    let locked = Stores::open_read_only(dir.path());
    assert!(
        matches!(locked, Err(OpenError::Locked { .. })),
        "{locked:?}"
    );
    raft.shutdown().await;
    for other in [
        RaftIdentity {
            raft_id: 2,
            ..own.clone()
        },
        RaftIdentity {
            cluster_id: [1; 16],
            ..own.clone()
        },
    ] {
        let foreign = Stores::open(dir.path(), &other);
        assert!(
            matches!(foreign, Err(OpenError::Foreign { .. })),
            "{foreign:?}"
        );
    }
    Stores::open(dir.path(), &own).unwrap().close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stopped_nodes_stores_can_be_inspected() {
    let dir = tempfile::tempdir().unwrap();
    let raft = solo(dir.path()).await;
    raft.initialize().await.unwrap();
    until_ready(&raft).await;
    let applied = raft.propose(put("k", "v"), soon()).await.unwrap();
    raft.shutdown().await;
    let stores = Stores::open_read_only(dir.path()).unwrap();
    let log: Vec<_> = stores.log().unwrap().collect::<Result<_, _>>().unwrap();
    assert!(matches!(log[0].content, LogContent::Membership(_)));
    let row = log.iter().find(|row| row.index == applied.index).unwrap();
    let LogContent::Command(command) = &row.content else {
        panic!("{row:?}");
    };
    // The leader has put the time in.
    assert_eq!(command.ops, put("k", "v").ops);
    let state: Vec<_> = stores.state().unwrap().collect::<Result<_, _>>().unwrap();
    let row = state.iter().find(|row| row.family == "kv").unwrap();
    assert_eq!(
        (&row.key[..], row.mod_index, &row.value[..]),
        (&b"k"[..], applied.index, &b"v"[..])
    );
    drop(stores);
    let missing = Stores::open_read_only(&dir.path().join("nowhere"));
    assert!(
        matches!(missing, Err(OpenError::Read { .. })),
        "{missing:?}"
    );
    assert_eq!(
        RaftIdentity::load(dir.path()).unwrap().unwrap().cluster_id,
        CLUSTER
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn memory_is_given_back_when_a_load_has_ended() {
    let cluster = Cluster::new().await;
    let memory = |cluster: &Cluster| cluster.nodes[0].raft.usage().state.memory;
    let value = "x".repeat(256 << 10);
    for number in 0..24 {
        cluster.write(put(&format!("k{number}"), &value)).await;
    }
    cluster
        .until("a flush", |cluster| memory(cluster) < 4 << 20)
        .await;
    cluster.shutdown().await;
}
