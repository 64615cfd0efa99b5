//! The queue in which changes of the mount table wait on the leader. Without it concurrent changes fail each other's conditions, and each
//! failure costs a log entry. Correctness rests on those conditions, not on the queue.

use std::{
    pin::pin,
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use tokio::sync::{Mutex, MutexGuard};

/// A change that takes longer, such as the test of an audit device that hangs, no longer holds up the others.
const STALL_TIMEOUT: Duration = Duration::from_secs(2);

/// First in, first out. Its length is bounded by the number of requests in flight, and each wait by the request's deadline.
#[derive(Default)]
pub(crate) struct Queue {
    head: Mutex<()>,
    turns: AtomicU64,
}

/// Lets the next change go when it is dropped.
pub(crate) struct Turn<'a> {
    _head: Option<MutexGuard<'a, ()>>,
}

impl Queue {
    /// Waits behind all earlier changes, as long as the queue moves.
    pub(crate) async fn turn(&self) -> Turn<'_> {
        let mut head = pin!(self.head.lock());
        loop {
            let turns = self.turns.load(Ordering::Relaxed);
            if let Ok(head) = tokio::time::timeout(STALL_TIMEOUT, head.as_mut()).await {
                self.turns.fetch_add(1, Ordering::Relaxed);
                return Turn { _head: Some(head) };
            }
            if self.turns.load(Ordering::Relaxed) == turns {
                return Turn { _head: None };
            }
        }
    }
}
