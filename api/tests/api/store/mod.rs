//! The `Store` contract on the in-memory store that the other tests use.

mod contract;

use std::sync::atomic::Ordering;

use strongroom_api::ports::Store;

use crate::support::{Cluster, TestStore};

async fn with_store(test: impl AsyncFnOnce(&dyn Store)) {
    let (cluster, _nodes, _token) = Cluster::start(1).await;
    let limit = contract::MAX_ENTRY_SIZE;
    cluster.max_entry_size.store(limit, Ordering::SeqCst);
    test(&TestStore { cluster, id: 0 }).await;
}
