//! Runs heavy work on borrowed data, which the pool's queues of `'static` jobs cannot hold: parsing
//! and auditing large requests.
//!
//! The work runs on separate threads, which run the pool's `on_start` and so have its low
//! scheduling priority. The request's thread blocks, and the runtime moves its other tasks to
//! another thread.

use std::sync::LazyLock;

use rayon_core::{ThreadPool, ThreadPoolBuilder};
use tokio::{
    runtime::{Handle, RuntimeFlavor},
    sync::Semaphore,
};

static PERMITS: LazyLock<Semaphore> =
    LazyLock::new(|| Semaphore::new(super::pool().threads_per_queue()));

/// `None` if the threads could not be started: the work then runs on the request's thread.
static THREADS: LazyLock<Option<ThreadPool>> = LazyLock::new(|| {
    let pool = super::pool();
    let on_start = pool.on_start;
    let threads = ThreadPoolBuilder::new()
        .num_threads(pool.threads_per_queue() + 1)
        .thread_name(|_| "cpu-pool-large".to_owned())
        .start_handler(move |_| on_start());
    threads.build().ok()
});

/// Runs `work` without waiting in a queue. If it `is_heavy`, it runs on the separate threads, so
/// that it does not block other tasks. Use it for the later stages of a request that
/// [`offload_if_heavy_throttled`] has already throttled.
pub fn offload_if_heavy<T: Send>(is_heavy: bool, work: impl FnOnce() -> T + Send) -> T {
    let mut work = Some(work);
    let mut result = None;
    run_once(is_heavy, &mut || {
        if let Some(work) = work.take() {
            result = Some(work());
        }
    });
    match result {
        Some(result) => result,
        None => unreachable!("`run_once` always calls the closure"),
    }
}

/// Not generic: Tokio and Rayon generate some kilobytes of code for each type of closure.
fn run_once(is_heavy: bool, work: &mut (dyn FnMut() + Send)) {
    let is_multi_threaded =
        |runtime: Handle| runtime.runtime_flavor() == RuntimeFlavor::MultiThread;
    if is_heavy && Handle::try_current().is_ok_and(is_multi_threaded) {
        tokio::task::block_in_place(|| match &*THREADS {
            Some(threads) => threads.install(work),
            None => work(),
        });
    } else {
        work();
    }
}

/// Like [`offload_if_heavy`], but heavy work is limited to the concurrency of one queue of the pool.
/// The server's limits on requests in flight bound the number of waiters.
pub async fn offload_if_heavy_throttled<T: Send>(
    is_heavy: bool,
    work: impl FnOnce() -> T + Send,
) -> T {
    let _permit = if is_heavy {
        Box::pin(PERMITS.acquire()).await.ok()
    } else {
        None
    };
    offload_if_heavy(is_heavy, work)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn only_heavy_work_runs_on_another_thread_and_may_borrow_data() {
        let name = "cpu-pool-large".to_owned();
        let is_moved = || std::thread::current().name() == Some(name.as_str());
        assert!(offload_if_heavy_throttled(true, is_moved).await);
        assert!(!offload_if_heavy_throttled(false, is_moved).await);
    }
}
