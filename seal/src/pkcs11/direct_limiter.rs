//! Limits the calls that direct seal wrap makes to a module.
//!
//! Invariant: at most two such calls per worker thread are queued or running. That keeps the
//! workers busy, and lets a short value take turns with a long one.

use std::time::Duration;

use tokio::sync::{Semaphore, SemaphorePermit, watch};

use super::config::HsmConfig;
use crate::error::HsmError;

/// With more chunks than this for each worker, the workers stay busy while a proof runs, and while
/// the writes that it releases are committed and replaced by new ones.
const BACKLOG_PER_WORKER: usize = 3;
/// The most chunks for each worker that a proof lets pass.
const MAX_PASSING_PER_WORKER: usize = 8;
/// The longest that a proof lets chunks pass.
const MAX_PROOF_DELAY: Duration = Duration::from_millis(200);

pub(crate) struct DirectWrapLimiter {
    permits: Semaphore,
    worker_count: usize,
    timeout: Duration,
    counts: watch::Sender<ChunkCounts>,
}

#[derive(Clone, Copy, Default)]
struct ChunkCounts {
    /// The chunks that wait for a permit or hold one.
    pending: usize,
    /// The chunks that have ended. Wraps around.
    ended: usize,
}

/// Admits one chunk's call, until it is dropped.
pub(crate) struct ChunkPermit<'a> {
    counts: &'a watch::Sender<ChunkCounts>,
    permit: Option<SemaphorePermit<'a>>,
}

impl Drop for ChunkPermit<'_> {
    fn drop(&mut self) {
        self.counts.send_modify(|counts| {
            counts.pending -= 1;
            counts.ended = counts.ended.wrapping_add(1);
        });
    }
}

impl DirectWrapLimiter {
    pub(super) fn from_config(config: &HsmConfig) -> Self {
        Self::new(config.worker_count(), config.call_deadline)
    }

    fn new(worker_count: usize, timeout: Duration) -> Self {
        Self {
            permits: Semaphore::new(2 * worker_count),
            worker_count,
            timeout,
            counts: watch::Sender::default(),
        }
    }

    /// The number of calls that may be queued or running at once.
    pub(crate) fn max_in_flight(&self) -> usize {
        2 * self.worker_count
    }

    /// Waits for a permit, in order of arrival. Fails with `Overloaded` after the call deadline.
    pub(crate) async fn acquire(&self) -> Result<ChunkPermit<'_>, HsmError> {
        self.counts.send_if_modified(|counts| {
            counts.pending += 1;
            false
        });
        let mut chunk = ChunkPermit {
            counts: &self.counts,
            permit: None,
        };
        let permit = tokio::time::timeout(self.timeout, self.permits.acquire()).await;
        chunk.permit = Some(
            permit
                .ok()
                .and_then(Result::ok)
                .ok_or(HsmError::Overloaded)?,
        );
        Ok(chunk)
    }

    /// Delays a proof while chunks are backed up, so that it covers more values. Returns at once if
    /// the module has capacity to spare.
    pub(crate) async fn let_backlog_pass(&self) {
        let mut counts = self.counts.subscribe();
        let ended_before = counts.borrow().ended;
        let has_passed = counts.wait_for(|counts| {
            counts.pending <= BACKLOG_PER_WORKER * self.worker_count
                || counts.ended.wrapping_sub(ended_before)
                    >= MAX_PASSING_PER_WORKER * self.worker_count
        });
        // After the timeout, the proof overtakes the backlog.
        let _ = tokio::time::timeout(MAX_PROOF_DELAY, has_passed).await;
    }
}
