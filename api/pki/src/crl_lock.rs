//! A lock per mount that serializes, on the leader, certificate revocations and the batches in
//! which tidy removes certificates. They all rewrite a CRL's state record (`crl_log.rs`), and would
//! have write conflicts otherwise.
//!
//! Correctness does not depend on the lock: each commit is still conditional on what it has read.

use strongroom_kit::{Cx, weak_map::WeakMap};
use tokio::sync::{Mutex, OwnedMutexGuard};

/// By mount accessor.
static MOUNT_LOCKS: WeakMap<String, Mutex<()>> = WeakMap::empty();

/// Takes the mount's lock, first come, first served. Hold the guard from before reading a CRL's
/// state until the change is committed.
pub(crate) async fn acquire(cx: Cx<'_>) -> OwnedMutexGuard<()> {
    let accessor = cx.request.mount.accessor.to_owned();
    MOUNT_LOCKS.get_or_default(accessor).lock_owned().await
}
