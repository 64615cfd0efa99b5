//! A lock per mount that serializes, on the leader, certificate revocations and the batches in
//! which tidy removes certificates. They all rewrite a CRL's state record (`crl_log.rs`), and would
//! have write conflicts otherwise.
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

/// Takes the mount's lock, first come, first served. Hold the guard from before reading a CRL's
/// state until the change is committed.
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
