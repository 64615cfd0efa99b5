//! The pool's threads and metrics.
//!
//! Invariant: no job runs or is dropped under the lock, which request threads take too.

use std::{
    any::{Any, TypeId},
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
    time::Instant,
};

use metrics::{
    Counter, Gauge, Histogram, counter, describe_gauge, describe_histogram, gauge, histogram,
};
use parking_lot::{Condvar, Mutex};
use tokio::sync::oneshot;

use super::queues::{CpuJob, CpuJobClass, CpuQueueId, CpuScheduler};
use crate::Failure;

const JOBS_METRIC: &str = "strongroom.cpu_pool_jobs";
const WAIT_METRIC: &str = "strongroom.cpu_pool_wait_seconds";
const QUEUE_FULL: Failure =
    Failure::Overloaded("too many CPU-intensive requests of this kind are queued; try again");

type ErasedOutput = Box<dyn Any + Send>;
type ErasedWork = Box<dyn FnOnce() -> ErasedOutput + Send>;

pub(super) struct CpuPool {
    state: Mutex<CpuPoolState>,
    wakeup: Condvar,
    max_threads: usize,
    pub(super) on_start: fn(),
    queued: Gauge,
    running: Gauge,
    wait_time: Histogram,
    rejected: Counter,
}

struct CpuPoolState {
    queues: CpuScheduler,
    threads: usize,
}

/// Removes a job from its queue on drop, unless the job has started.
struct QueuedJobGuard<'p> {
    pool: &'p CpuPool,
    queue_id: CpuQueueId,
    job_id: u64,
}

impl Drop for QueuedJobGuard<'_> {
    fn drop(&mut self) {
        let job = self
            .pool
            .state
            .lock()
            .queues
            .cancel(self.queue_id, self.job_id);
        if job.is_some() {
            self.pool.queued.decrement(1);
        }
    }
}

impl CpuPool {
    /// Creates a pool of `threads_per_queue + 1` threads, which start with the first job.
    /// `max_queued_jobs` applies to each queue.
    pub(super) fn new(
        threads_per_queue: usize,
        max_queued_jobs: usize,
        on_start: fn(),
    ) -> Arc<Self> {
        describe_gauge!(JOBS_METRIC, "Jobs in the CPU pool, queued or running");
        describe_histogram!(
            WAIT_METRIC,
            "Time that a job waited for a thread of the CPU pool"
        );
        Arc::new(Self {
            state: Mutex::new(CpuPoolState {
                queues: CpuScheduler::new(threads_per_queue, max_queued_jobs),
                threads: 0,
            }),
            wakeup: Condvar::new(),
            max_threads: threads_per_queue.saturating_add(1),
            on_start,
            queued: gauge!(JOBS_METRIC, "state" => "queued"),
            running: gauge!(JOBS_METRIC, "state" => "running"),
            wait_time: histogram!(WAIT_METRIC),
            rejected: counter!("strongroom.refused_total", "why" => "cpu_pool"),
        })
    }

    pub(super) fn threads_per_queue(&self) -> usize {
        self.max_threads - 1
    }

    pub(super) async fn run<T: Send + 'static, F: FnOnce() -> T + Send + 'static>(
        self: &Arc<Self>,
        class: CpuJobClass,
        work: F,
    ) -> Result<T, Failure> {
        let closure = TypeId::of::<F>();
        let work: ErasedWork = Box::new(move || Box::new(work()));
        match self.run_erased(CpuQueueId { closure, class }, work).await {
            Ok(output) => match output.downcast() {
                Ok(output) => Ok(*output),
                Err(_) => unreachable!("`work` returns a `T`"),
            },
            Err(failure) => Err(failure),
        }
    }

    /// Not generic, so that the channel is compiled once.
    async fn run_erased(
        self: &Arc<Self>,
        queue_id: CpuQueueId,
        work: ErasedWork,
    ) -> Result<ErasedOutput, Failure> {
        let (sender, receiver) = oneshot::channel();
        let submitted = Instant::now();
        let job = Box::new(move || drop(sender.send((submitted.elapsed(), work()))));
        let guard = self.submit(queue_id, job)?;
        let panicked = |_| Failure::Internal("a job in the CPU pool panicked".to_owned());
        let (waited, output) = receiver.await.map_err(panicked)?;
        // The job has finished, so skip the cancellation: it would contend with the worker for the
        // lock.
        std::mem::forget(guard);
        self.wait_time.record(waited);
        Ok(output)
    }

    fn submit(
        self: &Arc<Self>,
        queue_id: CpuQueueId,
        job: CpuJob,
    ) -> Result<QueuedJobGuard<'_>, Failure> {
        self.queued.increment(1);
        let pushed = self.state.lock().queues.push(queue_id, job, Instant::now());
        let Ok(job_id) = pushed else {
            self.queued.decrement(1);
            self.rejected.increment(1);
            return Err(QUEUE_FULL);
        };

        let guard = QueuedJobGuard {
            pool: self,
            queue_id,
            job_id,
        };

        let mut state = self.state.lock();
        self.start_threads(&mut state)?;
        let can_start = state.queues.can_start();
        drop(state);
        if can_start {
            self.wakeup.notify_one();
        }
        Ok(guard)
    }

    /// Starts any missing threads. Fails only if the pool has no thread at all.
    fn start_threads(self: &Arc<Self>, state: &mut CpuPoolState) -> Result<(), Failure> {
        while state.threads < self.max_threads {
            let pool = Arc::clone(self);
            let thread = std::thread::Builder::new().name("cpu-pool".to_owned());
            match thread.spawn(move || pool.run_worker()) {
                Ok(_) => state.threads += 1,
                Err(_) if state.threads > 0 => break,
                Err(error) => {
                    let reason = format!("the CPU pool could not start a thread: {error}");
                    return Err(Failure::Internal(reason));
                }
            }
        }
        Ok(())
    }

    fn run_worker(&self) {
        (self.on_start)();
        let mut state = self.state.lock();
        loop {
            let Some((queue_id, job)) = state.queues.start_next() else {
                self.wakeup.wait(&mut state);
                continue;
            };
            drop(state);
            self.queued.decrement(1);
            self.running.increment(1);
            // If the job panics, the submitter sees its channel closed.
            drop(catch_unwind(AssertUnwindSafe(job)));
            self.running.decrement(1);
            state = self.state.lock();
            state.queues.finish(queue_id);
        }
    }
}
