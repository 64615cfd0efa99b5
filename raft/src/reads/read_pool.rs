//! A thread pool for disk reads, so that async callers never block.
//!
//! In: blocking work. Out: its result, in the caller's task.
//!
//! Passing a job to a thread and waking it costs more than a read from the page cache. So while
//! reads are fast, one worker processes all queued jobs. Once they are slow, every read gets a
//! worker of its own. If the single worker is blocked by a hung disk, the waiting callers start
//! more workers, doubling their number every millisecond. A scan (a job that iterates over many
//! keys) may be slow on any disk, so no job queues behind one while another worker can be started.
//!
//! Invariants
//! - At most [`MAX_WORKERS`] run. A queued job is removed as soon as its caller stops waiting, so
//!   the queue is never longer than the number of callers. A job that has started keeps its worker
//!   until it finishes.
//! - While a job is queued, either the maximum number of workers is busy, or its caller keeps
//!   starting more.

use std::{collections::VecDeque, panic::AssertUnwindSafe, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::{sync::oneshot, time::timeout};

use super::thread_stack::IdleThreadStack;
use crate::process::runtime::Instant;

/// Enough concurrent reads to saturate a disk.
const MAX_WORKERS: usize = 32;
/// More workers are started if a job is still queued after this time.
const SCALE_UP_DELAY: Duration = Duration::from_millis(1);
/// A read that takes this long has waited for the disk; one from the page cache takes a tenth of
/// it.
const SLOW_READ_THRESHOLD: Duration = Duration::from_micros(100);
/// How long a thread waits for the next worker. The runtime's shutdown may wait as long.
const THREAD_LINGER: Duration = Duration::from_millis(50);

/// The work panicked, or the runtime is shutting down.
#[derive(Debug, thiserror::Error)]
#[error("a disk read was aborted")]
pub(crate) struct ReadAbortedError;

/// Runs blocking reads on a bounded number of threads. Clones share the threads.
#[derive(Clone)]
pub(crate) struct DiskReadPool {
    queue: Arc<Mutex<DiskReadQueue>>,
    threads: Arc<IdleThreadStack>,
}

struct DiskReadQueue {
    /// Ordered by ascending job ID.
    queued_jobs: VecDeque<(u64, DiskReadJob)>,
    next_job_id: u64,
    running_workers: usize,
    /// When a worker last took a job.
    last_dequeued_at: Instant,
    /// When workers were last started because a job had waited.
    last_scaled_up_at: Instant,
    /// Moving average of job durations, in which each new job has a weight of 1/8.
    average_duration: Duration,
    /// Counts the scans: each holds a clone while it waits or runs.
    scan_refcount: Arc<()>,
}

type DiskReadJob = Box<dyn FnOnce() + Send>;

impl DiskReadQueue {
    /// Counts up to `requested` more workers as running, and returns how many the caller must
    /// spawn.
    fn reserve_workers(&mut self, requested: usize) -> usize {
        let admitted = requested
            .min(self.queued_jobs.len())
            .min(MAX_WORKERS - self.running_workers);
        self.running_workers += admitted;
        admitted
    }

    fn record_duration(&mut self, duration: Duration) {
        // Capped, because a preempted thread says nothing about the disk.
        self.average_duration =
            (7 * self.average_duration + duration.min(4 * SLOW_READ_THRESHOLD)) / 8;
    }

    fn position_of(&self, job_id: u64) -> Option<usize> {
        let position = self.queued_jobs.binary_search_by_key(&job_id, |(n, _)| *n);
        position.ok()
    }
}

impl DiskReadPool {
    pub(crate) fn new() -> Self {
        let queue = Arc::new(Mutex::new(DiskReadQueue {
            queued_jobs: VecDeque::new(),
            next_job_id: 0,
            running_workers: 0,
            last_dequeued_at: Instant::now(),
            last_scaled_up_at: Instant::now(),
            average_duration: Duration::ZERO,
            scan_refcount: Arc::default(),
        }));
        Self {
            queue,
            threads: IdleThreadStack::new(THREAD_LINGER),
        }
    }

    /// Runs `work` on one of the threads, and returns its result.
    ///
    /// # Errors
    /// If it panicked.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, ReadAbortedError> {
        let (sender, mut result) = oneshot::channel();
        let queued = self.enqueue(Box::new(move || {
            // The caller may have stopped waiting.
            let _ = sender.send(work());
        }));
        loop {
            if let Ok(result) = timeout(SCALE_UP_DELAY, &mut result).await {
                return result.map_err(|_| ReadAbortedError);
            }
            if queued.scale_up() == QueuedReadState::WillRun {
                return result.await.map_err(|_| ReadAbortedError);
            }
        }
    }

    /// As [`DiskReadPool::run`], for work that iterates over many keys.
    ///
    /// # Errors
    /// If it panicked.
    pub(crate) async fn scan<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, ReadAbortedError> {
        let scan_ref = Arc::clone(&self.queue.lock().scan_refcount);
        self.run(move || {
            let _scan_ref = scan_ref;
            work()
        })
        .await
    }

    fn enqueue(&self, work: DiskReadJob) -> QueuedRead<'_> {
        let mut queue = self.queue.lock();
        let job_id = queue.next_job_id;
        queue.next_job_id += 1;
        queue.queued_jobs.push_back((job_id, work));
        // Start a worker if none of the running ones would reach this job soon.
        let scans = Arc::strong_count(&queue.scan_refcount) - 1;
        let needs_own_worker = queue.running_workers <= scans
            || queue.average_duration > SLOW_READ_THRESHOLD
            || queue.last_dequeued_at.elapsed() >= SCALE_UP_DELAY;
        let to_spawn = if needs_own_worker {
            queue.reserve_workers(1)
        } else {
            0
        };
        drop(queue);
        let queued = QueuedRead { pool: self, job_id };
        self.spawn_workers(to_spawn);
        queued
    }

    /// Spawns workers that [`DiskReadQueue::reserve_workers`] has already counted.
    fn spawn_workers(&self, count: usize) {
        let worker = || DiskReadWorker {
            queue: Arc::clone(&self.queue),
            is_counted: true,
        };
        // Create all workers before spawning any: if one gets no thread, dropping the others
        // corrects the count.
        let workers: Vec<_> = std::iter::repeat_with(worker).take(count).collect();
        for worker in workers {
            self.threads.spawn(move || worker.run());
        }
    }
}

/// A job in the queue. Dropping this removes the job, unless it has started.
struct QueuedRead<'a> {
    pool: &'a DiskReadPool,
    job_id: u64,
}

#[derive(PartialEq, Eq)]
enum QueuedReadState {
    /// The caller must call `scale_up` again.
    Waiting,
    /// The job has started, or the maximum number of workers is running and one will take it.
    WillRun,
}

impl QueuedRead<'_> {
    /// Doubles the number of workers if the job is still queued and none were started recently.
    fn scale_up(&self) -> QueuedReadState {
        let mut queue = self.pool.queue.lock();
        if queue.position_of(self.job_id).is_none() {
            return QueuedReadState::WillRun;
        }
        let mut to_spawn = 0;
        if queue.last_scaled_up_at.elapsed() >= SCALE_UP_DELAY {
            let additional = queue.running_workers.max(1);
            to_spawn = queue.reserve_workers(additional);
            queue.last_scaled_up_at = Instant::now();
        }
        let is_saturated = queue.running_workers == MAX_WORKERS;
        drop(queue);
        self.pool.spawn_workers(to_spawn);
        if is_saturated {
            QueuedReadState::WillRun
        } else {
            QueuedReadState::Waiting
        }
    }
}

impl Drop for QueuedRead<'_> {
    fn drop(&mut self) {
        let mut queue = self.pool.queue.lock();
        let position = queue.position_of(self.job_id);
        let cancelled = position.and_then(|position| queue.queued_jobs.remove(position));
        drop(queue);
        // Drop the job's captured values outside the lock.
        drop(cancelled);
    }
}

/// A worker that is counted as running, although it may not have a thread yet.
struct DiskReadWorker {
    queue: Arc<Mutex<DiskReadQueue>>,
    is_counted: bool,
}

impl DiskReadWorker {
    fn run(mut self) {
        let mut last_duration = None;
        while let Some(work) = self.next_job(last_duration) {
            let started_at = Instant::now();
            // A panic drops the job's sender, which notifies the caller. The panic hook has already
            // printed the panic's message.
            let _ = std::panic::catch_unwind(AssertUnwindSafe(work));
            last_duration = Some(started_at.elapsed());
        }
    }

    /// Takes the next job, and records the duration of the previous one. If the queue is empty,
    /// this worker stops counting as running under the same lock.
    fn next_job(&mut self, last_duration: Option<Duration>) -> Option<DiskReadJob> {
        let mut queue = self.queue.lock();
        if let Some(last_duration) = last_duration {
            queue.record_duration(last_duration);
        }
        let next = queue.queued_jobs.pop_front();
        if next.is_some() {
            queue.last_dequeued_at = queue.last_dequeued_at.max(Instant::now());
        } else {
            queue.running_workers -= 1;
            self.is_counted = false;
        }
        next.map(|(_, work)| work)
    }
}

/// A worker is still counted here only if the runtime shut down before it ran.
impl Drop for DiskReadWorker {
    fn drop(&mut self) {
        if self.is_counted {
            self.queue.lock().running_workers -= 1;
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use std::sync::mpsc;

    use futures_util::{FutureExt as _, future::join_all};

    use super::*;

    /// Blocks the maximum number of workers, as a hung disk would, until dropped.
    pub(crate) struct BlockedWorkers(Vec<mpsc::Sender<()>>);

    pub(crate) async fn block_all_workers(pool: &DiskReadPool) -> BlockedWorkers {
        let mut held = BlockedWorkers(Vec::new());
        while held.0.len() < MAX_WORKERS {
            let (release, released) = mpsc::channel::<()>();
            let (begun, has_begun) = oneshot::channel();
            let pool = pool.clone();
            tokio::spawn(async move {
                let hang = move || {
                    begun.send(()).unwrap();
                    released.recv().unwrap_err();
                };
                pool.run(hang).await.unwrap();
            });
            has_begun.await.unwrap();
            held.0.push(release);
        }
        held
    }

    #[tokio::test]
    async fn a_read_does_not_wait_behind_a_scan() {
        let pool = DiskReadPool::new();
        prevent_stall_detection(&pool);
        let (release, released) = mpsc::channel::<()>();
        let mut scan = std::pin::pin!(pool.scan(move || released.recv().is_err()));
        assert!((&mut scan).now_or_never().is_none());
        // No caller scales up for this job, so it runs only if it gets a worker at once.
        let (sender, done) = oneshot::channel();
        let _queued = pool.enqueue(Box::new(move || sender.send(()).unwrap()));
        done.await.unwrap();
        drop(release);
        assert!(scan.await.unwrap());
    }

    /// Keeps workers from appearing stalled, however long the test itself is delayed.
    fn prevent_stall_detection(pool: &DiskReadPool) {
        pool.queue.lock().last_dequeued_at = Instant::now() + Duration::from_secs(60);
    }

    async fn wait_until_idle(pool: &DiskReadPool) {
        let running = || pool.queue.lock().running_workers;
        for _ in 0..10_000 {
            if running() == 0 {
                return;
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        panic!("{} readers still run", running());
    }

    /// Returns a factory of jobs that block their worker until the returned sender is dropped.
    fn hanging_jobs() -> (impl Fn() -> DiskReadJob, mpsc::Sender<()>) {
        let (release, released) = mpsc::channel();
        let released = Arc::new(Mutex::new(released));
        let work = move || -> DiskReadJob {
            let released = Arc::clone(&released);
            Box::new(move || assert!(released.lock().recv().is_err()))
        };
        (work, release)
    }

    #[tokio::test]
    async fn one_worker_runs_all_fast_jobs_that_are_queued_together() {
        let pool = DiskReadPool::new();
        prevent_stall_detection(&pool);
        let (release, released) = mpsc::channel::<()>();
        let first = pool.run(move || released.recv().unwrap_err());
        let rest = join_all((0..100).map(|n| pool.run(move || (n, std::thread::current().id()))));
        let mut first = Box::pin(first);
        let mut rest = Box::pin(rest);
        assert!((&mut first).now_or_never().is_none());
        assert!((&mut rest).now_or_never().is_none());
        assert_eq!(pool.queue.lock().running_workers, 1);
        drop(release);
        let done = rest.await;
        first.await.unwrap();
        for (at, done) in done.into_iter().enumerate() {
            assert_eq!(done.unwrap().0, at);
        }
        wait_until_idle(&pool).await;
        assert_eq!(pool.run(|| 7).await.unwrap(), 7);
    }

    #[tokio::test]
    async fn a_hanging_read_does_not_block_other_reads() {
        let pool = DiskReadPool::new();
        let (release, released) = mpsc::channel::<()>();
        let mut hangs = Box::pin(pool.run(move || released.recv().unwrap_err()));
        assert!((&mut hangs).now_or_never().is_none());
        assert_eq!(pool.run(|| 7).await.unwrap(), 7);
        drop(release);
        hangs.await.unwrap();
    }

    #[tokio::test]
    async fn workers_double_while_a_job_stays_queued() {
        let pool = DiskReadPool::new();
        let (hanging, release) = hanging_jobs();
        let queued_reads: Vec<_> = (0..2 * MAX_WORKERS)
            .map(|_| pool.enqueue(hanging()))
            .collect();
        let last = queued_reads.last().unwrap();
        let running = || pool.queue.lock().running_workers;
        while running() < MAX_WORKERS {
            let before = running();
            let long_ago = Instant::now().checked_sub(SCALE_UP_DELAY).unwrap();
            pool.queue.lock().last_scaled_up_at = long_ago;
            assert!(last.scale_up() == QueuedReadState::Waiting || running() == MAX_WORKERS);
            assert_eq!(running(), MAX_WORKERS.min(2 * before));
        }
        assert!(last.scale_up() == QueuedReadState::WillRun);
        drop(release);
        wait_until_idle(&pool).await;
    }

    #[tokio::test]
    async fn slow_reads_get_a_worker_each() {
        let pool = DiskReadPool::new();
        for (typical, expects_worker_per_job) in [
            (SLOW_READ_THRESHOLD, false),
            (2 * SLOW_READ_THRESHOLD, true),
        ] {
            pool.queue.lock().average_duration = typical;
            prevent_stall_detection(&pool);
            let (hanging, release) = hanging_jobs();
            let queued_reads: Vec<_> = (0..8).map(|_| pool.enqueue(hanging())).collect();
            assert_eq!(
                pool.queue.lock().running_workers == 8,
                expects_worker_per_job
            );
            drop(release);
            wait_until_idle(&pool).await;
            drop(queued_reads);
        }
    }

    #[test]
    fn one_slow_read_does_not_raise_the_average_above_the_threshold() {
        let pool = DiskReadPool::new();
        let mut queue = pool.queue.lock();
        queue.record_duration(Duration::from_secs(30));
        assert!(queue.average_duration <= SLOW_READ_THRESHOLD);
        for _ in 0..9 {
            queue.record_duration(2 * SLOW_READ_THRESHOLD);
        }
        assert!(queue.average_duration > SLOW_READ_THRESHOLD);
        for _ in 0..9 {
            queue.record_duration(SLOW_READ_THRESHOLD / 10);
        }
        assert!(queue.average_duration <= SLOW_READ_THRESHOLD);
    }

    #[tokio::test]
    async fn a_new_job_gets_its_own_worker_if_the_running_worker_is_stalled() {
        let pool = DiskReadPool::new();
        let (hanging, release) = hanging_jobs();
        let held = pool.enqueue(hanging());
        let long_ago = Instant::now().checked_sub(SCALE_UP_DELAY).unwrap();
        while held.scale_up() == QueuedReadState::Waiting || pool.queue.lock().running_workers > 1 {
            tokio::task::yield_now().await;
        }
        pool.queue.lock().last_dequeued_at = long_ago;
        let next = pool.enqueue(hanging());
        assert_eq!(pool.queue.lock().running_workers, 2);
        drop(release);
        wait_until_idle(&pool).await;
        drop((held, next));
    }

    #[tokio::test]
    async fn workers_are_limited_and_cancelled_jobs_leave_the_queue() {
        let pool = DiskReadPool::new();
        let held = block_all_workers(&pool).await;
        let waits = timeout(Duration::from_millis(20), pool.run(|| 1));
        assert!(waits.await.is_err());
        assert_eq!(pool.queue.lock().running_workers, MAX_WORKERS);
        assert_eq!(pool.queue.lock().queued_jobs.len(), 0);

        let mut awaited = Box::pin(pool.run(|| 2));
        let mut cancelled = Box::pin(pool.run(|| 3));
        assert!((&mut awaited).now_or_never().is_none());
        assert!((&mut cancelled).now_or_never().is_none());
        assert_eq!(pool.queue.lock().queued_jobs.len(), 2);
        drop(cancelled);
        assert_eq!(pool.queue.lock().queued_jobs.len(), 1);
        drop(held);
        assert_eq!(awaited.await.unwrap(), 2);
        wait_until_idle(&pool).await;
    }

    #[tokio::test]
    async fn a_panic_fails_only_its_own_job() {
        let pool = DiskReadPool::new();
        let panics = pool.run(|| panic!("deliberate test panic"));
        let other = pool.run(|| 7);
        let (panics, other) = futures_util::join!(panics, other);
        panics.unwrap_err();
        assert_eq!(other.unwrap(), 7);
        wait_until_idle(&pool).await;
    }

    #[test]
    fn runtime_shutdown_resets_the_count_of_running_workers() {
        let pool = DiskReadPool::new();
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .max_blocking_threads(1)
            .build()
            .unwrap();
        let (release, released) = mpsc::channel::<()>();
        runtime.spawn_blocking(move || released.recv().unwrap_err());
        runtime.block_on(async {
            assert!(pool.run(|| ()).now_or_never().is_none());
        });
        runtime.shutdown_background();
        drop(release);
        while pool.queue.lock().running_workers > 0 {
            std::thread::yield_now();
        }
    }
}
