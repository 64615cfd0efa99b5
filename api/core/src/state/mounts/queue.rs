//! The queue in which mount table changes wait on the leader. Without it, concurrent changes fail
//! each other's preconditions, and each failure costs a log entry. The preconditions alone make
//! changes correct; the queue only avoids retries.

use std::{
    pin::pin,
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use tokio::sync::{Mutex, MutexGuard};

/// A change that takes longer, such as enabling an audit device whose test write hangs, stops
/// blocking the others.
const STALL_TIMEOUT: Duration = Duration::from_secs(2);

/// A FIFO queue. Its length is bounded by the number of requests in flight, and each wait by the
/// request's deadline.
#[derive(Default)]
pub(crate) struct MountChangeQueue {
    lock: Mutex<()>,
    permits_granted: AtomicU64,
}

/// Lets the next change proceed when it is dropped.
pub(crate) struct MountChangePermit<'a> {
    _guard: Option<MutexGuard<'a, ()>>,
}

impl MountChangeQueue {
    /// Waits for all earlier changes. If the queue makes no progress for [`STALL_TIMEOUT`],
    /// proceeds without the lock.
    pub(crate) async fn acquire(&self) -> MountChangePermit<'_> {
        let mut head = pin!(self.lock.lock());
        loop {
            let permits_before = self.permits_granted.load(Ordering::Relaxed);
            if let Ok(head) = tokio::time::timeout(STALL_TIMEOUT, head.as_mut()).await {
                self.permits_granted.fetch_add(1, Ordering::Relaxed);
                return MountChangePermit { _guard: Some(head) };
            }
            if self.permits_granted.load(Ordering::Relaxed) == permits_before {
                return MountChangePermit { _guard: None };
            }
        }
    }
}
