//! Queues a mount's revocations of certificates, and the batches in which tidy removes
//! certificates, on the leader. They all rewrite the state of a CRL, and would conflict otherwise.
//!
//! Correctness does not depend on the lock: each commit is still conditional on what it has read.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError, Weak},
};

use strongroom_kit::Cx;
use tokio::sync::OwnedMutexGuard;

type CrlMountLock = tokio::sync::Mutex<()>;

/// By mount accessor.
static MOUNT_LOCKS: Mutex<BTreeMap<String, Weak<CrlMountLock>>> = Mutex::new(BTreeMap::new());

/// Waits for earlier changes, in order of arrival. Hold the guard from before reading a CRL's state
/// until the change is committed.
pub(crate) async fn acquire(cx: Cx<'_>) -> OwnedMutexGuard<()> {
    lock_for_mount(cx.request.mount.accessor).lock_owned().await
}

fn lock_for_mount(accessor: &str) -> Arc<CrlMountLock> {
    let mut locks = MOUNT_LOCKS.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(lock) = locks.get(accessor).and_then(Weak::upgrade) {
        return lock;
    }
    locks.retain(|_, lock| lock.strong_count() > 0);
    let lock = Arc::new(CrlMountLock::new(()));
    locks.insert(accessor.to_owned(), Arc::downgrade(&lock));
    lock
}
