//! The pool's threads and metrics.
//!
//! Invariant: no job runs or is dropped under the lock, which request threads take too.

use std::{
    any::{Any, TypeId},
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError},
    time::Instant,
};

use metrics::{
    Counter, Gauge, Histogram, counter, describe_gauge, describe_histogram, gauge, histogram,
};
use tokio::sync::oneshot;

use super::queues::{Class, Job, Kind, Queues};
use crate::Failure;

const JOBS: &str = "strongroom.cpu_pool_jobs";
const WAIT: &str = "strongroom.cpu_pool_wait_seconds";
const FULL: Failure =
    Failure::Overloaded("too many CPU-intensive requests of this kind are queued; try again");

type Done = Box<dyn Any + Send>;
type Work = Box<dyn FnOnce() -> Done + Send>;

pub(super) struct Pool {
    state: Mutex<State>,
    wakeup: Condvar,
    max_threads: usize,
    pub(super) on_start: fn(),
    queued: Gauge,
    running: Gauge,
    wait: Histogram,
    rejected: Counter,
}

struct State {
    queues: Queues,
    threads: usize,
}

/// Cancels a job when it is dropped.
struct Ticket<'p> {
    pool: &'p Pool,
    kind: Kind,
    number: u64,
}

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        let job = self.pool.state().queues.cancel(self.kind, self.number);
        if job.is_some() {
            self.pool.queued.decrement(1);
        }
    }
}

impl Pool {
    /// `width`: threads that one kind of work may occupy. `limit`: jobs that may wait in one queue.
    pub(super) fn new(width: usize, limit: usize, on_start: fn()) -> Arc<Self> {
        describe_gauge!(JOBS, "Jobs in the CPU pool, queued or running");
        describe_histogram!(WAIT, "Time that a job waited for a thread of the CPU pool");
        Arc::new(Self {
            state: Mutex::new(State {
                queues: Queues::new(width, limit),
                threads: 0,
            }),
            wakeup: Condvar::new(),
            max_threads: width.saturating_add(1),
            on_start,
            queued: gauge!(JOBS, "state" => "queued"),
            running: gauge!(JOBS, "state" => "running"),
            wait: histogram!(WAIT),
            rejected: counter!("strongroom.refused_total", "why" => "cpu_pool"),
        })
    }

    pub(super) fn width(&self) -> usize {
        self.max_threads - 1
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) async fn run<T: Send + 'static, F: FnOnce() -> T + Send + 'static>(
        self: &Arc<Self>,
        class: Class,
        work: F,
    ) -> Result<T, Failure> {
        let closure = TypeId::of::<F>();
        let work: Work = Box::new(move || Box::new(work()));
        match self.run_erased(Kind { closure, class }, work).await {
            Ok(done) => match done.downcast() {
                Ok(done) => Ok(*done),
                Err(_) => unreachable!("`work` returns a `T`"),
            },
            Err(failure) => Err(failure),
        }
    }

    /// Not generic, so that the channel is compiled once.
    async fn run_erased(self: &Arc<Self>, kind: Kind, work: Work) -> Result<Done, Failure> {
        let (sender, result) = oneshot::channel();
        let submitted = Instant::now();
        let job = Box::new(move || drop(sender.send((submitted.elapsed(), work()))));
        let ticket = self.submit(kind, job)?;
        let panicked = |_| Failure::Internal("a job in the CPU pool panicked".to_owned());
        let (waited, done) = result.await.map_err(panicked)?;
        // Nothing to cancel, and the thread that has just finished is about to take the lock.
        std::mem::forget(ticket);
        self.wait.record(waited);
        Ok(done)
    }

    fn submit(self: &Arc<Self>, kind: Kind, job: Job) -> Result<Ticket<'_>, Failure> {
        self.queued.increment(1);
        let pushed = self.state().queues.push(kind, job, Instant::now());
        let Ok(number) = pushed else {
            self.queued.decrement(1);
            self.rejected.increment(1);
            return Err(FULL);
        };
        let ticket = Ticket {
            pool: self,
            kind,
            number,
        };
        let mut state = self.state();
        self.start_threads(&mut state)?;
        let can_start = state.queues.can_start();
        drop(state);
        if can_start {
            self.wakeup.notify_one();
        }
        Ok(ticket)
    }

    /// Starts the threads that are missing. Fails only if there is none at all.
    fn start_threads(self: &Arc<Self>, state: &mut State) -> Result<(), Failure> {
        while state.threads < self.max_threads {
            let pool = Arc::clone(self);
            let thread = std::thread::Builder::new().name("cpu-pool".to_owned());
            match thread.spawn(move || pool.work()) {
                Ok(_) => state.threads += 1,
                Err(_) if state.threads > 0 => break,
                Err(error) => {
                    let why = format!("the CPU pool could not start a thread: {error}");
                    return Err(Failure::Internal(why));
                }
            }
        }
        Ok(())
    }

    fn work(&self) {
        (self.on_start)();
        let mut state = self.state();
        loop {
            let Some((kind, job)) = state.queues.start() else {
                let woken = self.wakeup.wait(state);
                state = woken.unwrap_or_else(PoisonError::into_inner);
                continue;
            };
            drop(state);
            self.queued.decrement(1);
            self.running.increment(1);
            // The requester sees its channel closed.
            drop(catch_unwind(AssertUnwindSafe(job)));
            self.running.decrement(1);
            state = self.state();
            state.queues.finish(kind);
        }
    }
}
