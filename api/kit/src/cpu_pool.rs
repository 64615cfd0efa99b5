//! The CPU pool: runs CPU-heavy work off the threads that serve requests and Raft.
//!
//! | Work | Function |
//! |---|---|
//! | Up to some tens of milliseconds: an RSA signature, a password hash | [`run_on_cpu_pool`] |
//! | Many such items: a batch | [`map_on_cpu_pool`] |
//! | Longer, and cannot be split: generating an RSA key | [`run_long`] |
//! | The server's own jobs, and work that must not be rejected | [`run_background`] |
//! | On borrowed data: parsing or auditing a large request | [`offload_if_heavy_throttled`] |
//!
//! Work that takes less than about 200 µs is cheaper inline. Work must never wait for an HSM, a
//! disk, the network or other work.
//!
//! Invariants
//! - Each call site that submits work, identified by the type of its closure, has its own queue.
//!   The queues are served round-robin, and are bounded except for those of [`run_background`].
//! - Neither a single queue nor all long work together may occupy every thread: one remains for
//!   other work.
//! - Work that has not started is removed from its queue when the future that waits for it is
//!   dropped.
//!
//! Tokio does not track these threads, so in a test that pauses Tokio's clock, time auto-advances
//! while the test waits for a job.

mod in_place;
mod pool;
mod queues;
#[cfg(test)]
mod tests;

use std::{
    sync::{Arc, OnceLock},
    thread::available_parallelism,
    time::{Duration, Instant},
};

pub use self::in_place::{offload_if_heavy, offload_if_heavy_throttled};
use self::{pool::CpuPool, queues::CpuJobClass};
use super::Failure;

/// Maximum number of waiting jobs per queue.
const MAX_QUEUED_JOBS: usize = 4096;
/// How long [`map_on_cpu_pool`] occupies a thread before it yields to other jobs.
const TIME_SLICE: Duration = Duration::from_millis(5);
/// Hashing, encrypting or generating more bytes than this belongs in the pool.
pub const MAX_INLINE_BYTES: usize = 128 << 10;

static POOL: OnceLock<Arc<CpuPool>> = OnceLock::new();

/// Sets how many threads one queue may occupy (`None`: all processors but one), and a function that
/// each thread runs at startup.
///
/// Has no effect once the pool has been used. The threads start with the first job and never exit.
pub fn configure(threads: Option<usize>, on_start: fn()) {
    POOL.get_or_init(|| new_pool(threads, on_start));
}

fn new_pool(threads: Option<usize>, on_start: fn()) -> Arc<CpuPool> {
    let threads = threads.unwrap_or_else(|| available_parallelism().map_or(1, usize::from) - 1);
    CpuPool::new(threads.max(1), MAX_QUEUED_JOBS, on_start)
}

fn pool() -> &'static Arc<CpuPool> {
    POOL.get_or_init(|| new_pool(None, || ()))
}

/// Runs `work` in the pool. Fails with [`Failure::Overloaded`] if its queue is full.
pub async fn run_on_cpu_pool<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Failure> {
    pool().run(CpuJobClass::Short, work).await
}

/// Like [`run_on_cpu_pool`], for work that can take seconds. One thread always remains available
/// for short work.
pub async fn run_long<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Failure> {
    pool().run(CpuJobClass::Long, work).await
}

/// Like [`run_long`], for the server's own jobs. The job is queued even if the queue is full.
pub async fn run_background<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Failure> {
    pool().run(CpuJobClass::Background, work).await
}

/// Runs `work` on each item in order, a few milliseconds at a time. Stops at the first error.
pub async fn map_on_cpu_pool<I: Send + 'static, T: Send + 'static>(
    items: Vec<I>,
    mut work: impl FnMut(I) -> Result<T, Failure> + Send + 'static,
) -> Result<Vec<T>, Failure> {
    let mut results = Vec::with_capacity(items.len());
    let mut items = items.into_iter();
    while !items.as_slice().is_empty() {
        let run_slice = move || {
            let started = Instant::now();
            for item in items.by_ref() {
                results.push(work(item)?);
                if started.elapsed() >= TIME_SLICE {
                    break;
                }
            }
            Ok::<_, Failure>((items, results, work))
        };
        (items, results, work) = run_on_cpu_pool(run_slice).await??;
    }
    Ok(results)
}

/// Runs `work` with [`run_on_cpu_pool`] if `is_heavy`, and inline otherwise.
pub async fn run_on_cpu_pool_if<T: Send + 'static>(
    is_heavy: bool,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Failure> {
    if is_heavy {
        Box::pin(run_on_cpu_pool(work)).await
    } else {
        Ok(work())
    }
}
