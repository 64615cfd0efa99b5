//! The `Store` contract on a one-node Raft.

#[path = "../../../../../api/tests/api/store/contract.rs"]
mod contract;

use std::sync::Arc;

use strongroom_core::ports::Store;
use strongroom_raft::{
    AutopilotIntervals, PeerInfo, Raft, RaftIdentity, RaftOptions, SnapshotOptions, Stores,
};

use super::{EncryptionCounter, StorePort};

async fn with_store(test: impl AsyncFnOnce(&dyn Store)) {
    let dir = tempfile::tempdir().unwrap();
    let identity = RaftIdentity {
        cluster_id: [1; 16],
        raft_id: 1,
        name: "n1".to_owned(),
    };
    identity.save(dir.path()).unwrap();
    let stores = Stores::open(dir.path(), &identity).unwrap();
    let options = RaftOptions {
        identity,
        me: PeerInfo::default(),
        multiplier: 1,
        max_entry_size: contract::MAX_ENTRY_SIZE,
        min_free_disk: Some(1),
        snapshots: SnapshotOptions::default(),
        pace: AutopilotIntervals::default(),
    };
    let raft = Raft::start(stores, options, None).await.unwrap();
    raft.initialize().await.unwrap();
    let mut role = raft.watch();
    drop(role.wait_for(|role| role.is_ready_leader).await.unwrap());
    let key_use = Arc::new(EncryptionCounter::new(raft.state()));
    test(&StorePort::new(raft.clone(), 0, key_use)).await;
    raft.shutdown().await;
}
