//! Tests of a single node that need its internals.

use std::{
    pin::pin,
    sync::Arc,
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures_util::{FutureExt as _, future::join_all};
use openraft::async_runtime::WatchReceiver as _;
use tokio::time::timeout;

use crate::{
    Command, Op, Raft, Stores,
    disk::state::tests::{identity, options},
    net::apply_backlog::{MAX_UNAPPLIED_BYTES, unapplied_bytes, wait_for_apply},
};

const PATIENCE: Duration = Duration::from_secs(60);

#[tokio::test(flavor = "multi_thread")]
async fn receiving_waits_while_too_much_is_left_to_apply() {
    const VALUE_BYTES: usize = 512 << 10;
    let dir = tempfile::tempdir().unwrap();
    let stores = Stores::open(dir.path(), &identity(1)).unwrap();
    let state = Arc::clone(&stores.state);
    let raft = Raft::start(stores, options(), None).await.unwrap();
    raft.initialize().await.unwrap();
    let mut role = raft.watch();
    let ready = role.wait_for(|role| role.is_ready_leader);
    timeout(PATIENCE, ready).await.unwrap().unwrap();
    let cluster = &raft.0.cluster;
    assert!(wait_for_apply(cluster).now_or_never().is_some());

    let blocked = state.block_apply().await;
    let value = Bytes::from(vec![7; VALUE_BYTES]);
    let writes = (0..MAX_UNAPPLIED_BYTES / VALUE_BYTES as u64 + 16).map(|_| {
        let (key, value) = (Bytes::from_static(b"key"), value.clone());
        let command = Command {
            ops: vec![Op::Put { key, value }],
            ..Command::default()
        };
        raft.propose(command, Instant::now() + PATIENCE)
    });
    let check = async {
        let mut metrics = cluster.openraft_handle.metrics();
        while unapplied_bytes(cluster) <= MAX_UNAPPLIED_BYTES {
            timeout(PATIENCE, metrics.changed()).await.unwrap().unwrap();
        }
        let mut waiting = pin!(wait_for_apply(cluster));
        assert!(waiting.as_mut().now_or_never().is_none());
        drop(blocked);
        timeout(PATIENCE, waiting).await.unwrap();
    };
    let (outcomes, ()) = tokio::join!(join_all(writes), check);
    assert!(outcomes.iter().all(Result::is_ok), "{outcomes:?}");
    raft.shutdown().await;
}
