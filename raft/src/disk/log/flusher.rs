//! Writes and syncs the log: group commit without a timer, on the only thread that waits for the
//! disk.
//!
//! In: numbered changes (appends, votes, truncations, purges), and callbacks that wait for them.
//! Out: *rounds*: all queued changes written as one record, one sync, then the callbacks. Changes
//! that arrive meanwhile wait for the next round.
//!
//! Invariants
//! - Changes are written in the order of their numbers, and a crash preserves all up to some number
//!   and none after it.
//! - A record is written only after the previous one is synced. So a power failure can tear only
//!   the last record, and a record after a damaged one proves that the damaged one was synced
//!   (`recover.rs`).
//! - A callback succeeds only after its change and all earlier ones are synced.
//! - A change that no caller waits for is written with the next round, which begins at most
//!   [`IDLE_FLUSH_INTERVAL`] after the thread becomes idle.
//! - A failed write or sync is never retried: the kernel may have dropped the dirty pages, so a
//!   later success proves nothing. All waiters and all later changes fail, and the node must stop.

#[cfg_attr(feature = "simulation", path = "flusher/simulated.rs")]
mod driver;

use std::{io, sync::Arc, thread::JoinHandle, time::Duration};

use openraft::storage::IOFlushed;
use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};

use super::{record::LogSummary, tail::LogTail, witness::Witness};
use crate::{
    disk::log::sync_times::SyncTimes,
    process::{
        metrics::{count_as_f64, instruments, seconds},
        runtime::Instant,
    },
    types::{RaftEntry, TypeConfig, disk_fault::DiskFault, error::error_chain},
};

/// How long the idle thread waits before it writes the changes that have no waiter.
const IDLE_FLUSH_INTERVAL: Duration = Duration::from_millis(250);

/// Writes and syncs entries together with the log's summary after them.
pub(super) type PersistFn =
    Box<dyn FnMut(&[RaftEntry], &LogSummary) -> Result<(), PersistError> + Send>;

/// Why a round did not become durable. The log then fails permanently.
#[derive(Debug, thiserror::Error)]
pub(super) enum PersistError {
    #[error("writing the Raft log failed")]
    Write(#[source] io::Error),
    #[error("syncing the Raft log failed")]
    Sync(#[source] io::Error),
}

/// How far the log is durable.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct FlushProgress {
    /// Every change up to this number is on disk.
    pub(crate) durable_change: u64,
    /// Set when a write or a sync has failed, and never cleared.
    pub(crate) failure: Option<String>,
}

/// A caller that waits for its change to be durable: openraft after an append, or any other through
/// a channel.
pub(super) enum FlushWaiter {
    Append(IOFlushed<TypeConfig>),
    Sync(oneshot::Sender<io::Result<()>>),
}

impl FlushWaiter {
    fn complete(self, result: io::Result<()>) {
        match self {
            Self::Append(callback) => callback.io_completed(result),
            // The receiver is gone only if the caller was cancelled and needs no result.
            Self::Sync(tx) => drop(tx.send(result)),
        }
    }
}

#[derive(Default)]
struct FlushQueue {
    /// Entries that are not written yet.
    entries: LogTail,
    waiters: Vec<FlushWaiter>,
    /// The log's summary (vote, and last, purged and committed log ids) after the last change.
    summary: LogSummary,
    is_stopped: bool,
}

impl FlushQueue {
    /// Takes everything that is queued; `None` if there is no waiter and no change after
    /// `durable_change`.
    fn take_round(&mut self, durable_change: u64) -> Option<FlushRound> {
        if self.waiters.is_empty() && self.summary.change_number == durable_change {
            return None;
        }
        Some(FlushRound {
            entries: std::mem::take(&mut self.entries),
            waiters: std::mem::take(&mut self.waiters),
            summary: self.summary,
        })
    }
}

/// The entries and waiters that one write and one sync cover.
struct FlushRound {
    entries: LogTail,
    waiters: Vec<FlushWaiter>,
    summary: LogSummary,
}

struct FlusherShared {
    queue: Mutex<FlushQueue>,
    wake: driver::Wake,
    progress: watch::Sender<FlushProgress>,
}

impl FlusherShared {
    /// Fails the log permanently, and completes `waiters` and all queued waiters with the error.
    fn fail(&self, reason: &str, waiters: Vec<FlushWaiter>) {
        tracing::error!("{reason}");
        self.progress
            .send_modify(|progress| progress.failure = Some(reason.to_owned()));
        let queued_waiters = {
            let mut queue = self.queue.lock();
            queue.is_stopped = true;
            queue.entries = LogTail::default();
            std::mem::take(&mut queue.waiters)
        };
        complete_all(waiters, Some(reason));
        complete_all(queued_waiters, Some(reason));
    }
}

/// Handle of the flusher thread.
pub(crate) struct Flusher {
    shared: Arc<FlusherShared>,
    thread: Mutex<Option<JoinHandle<()>>>,
}

impl Flusher {
    /// Starts the thread. `durable` is the summary of the log that is already on disk.
    ///
    /// `witness` is a file with the number of the last synced change, used to detect a lost log
    /// tail. It is unrelated to Raft's witness members.
    pub(super) fn start(
        persist: PersistFn,
        witness: Witness,
        durable: LogSummary,
        times: Arc<SyncTimes>,
    ) -> io::Result<Self> {
        let shared = Arc::new(FlusherShared {
            queue: Mutex::new(FlushQueue {
                summary: durable,
                ..FlushQueue::default()
            }),
            wake: driver::Wake::new(),
            progress: watch::Sender::new(FlushProgress {
                durable_change: durable.change_number,
                failure: None,
            }),
        });
        let thread = driver::start(FlushWorker {
            shared: Arc::clone(&shared),
            persist,
            witness,
            witness_works: true,
            sync_times: times,
            durable_change: durable.change_number,
        })?;
        Ok(Self {
            shared,
            thread: Mutex::new(thread),
        })
    }

    /// Queues one change, which appends `entries` and results in `summary`. If `summary` is
    /// unchanged, only `waiter` is queued.
    ///
    /// # Errors
    /// When the flusher has stopped or failed. `waiter` is then dropped without being completed.
    pub(super) fn enqueue(
        &self,
        summary: LogSummary,
        waiter: Option<FlushWaiter>,
        entries: &[RaftEntry],
    ) -> io::Result<()> {
        let mut queue = self.shared.queue.lock();
        if queue.is_stopped {
            drop(queue);
            return Err(self.stopped_error());
        }
        queue.entries.update(entries, summary.indexes());
        queue.summary = summary;
        let has_waiter = waiter.is_some();
        queue.waiters.extend(waiter);
        drop(queue);
        // A change that no caller waits for is not worth waking the thread.
        if has_waiter {
            self.shared.wake.notify_one();
        }
        Ok(())
    }

    fn stopped_error(&self) -> io::Error {
        self.check_not_failed().err().unwrap_or_else(closed_error)
    }

    /// Returns an error if a write or a sync has failed.
    pub(super) fn check_not_failed(&self) -> io::Result<()> {
        to_io_result(self.shared.progress.borrow().failure.as_deref())
    }

    /// Waits until `is_reached` returns `true`; it is evaluated again after every round. Fails like
    /// [`Flusher::check_not_failed`].
    pub(super) async fn wait_until(
        &self,
        is_reached: impl Fn(&FlushProgress) -> bool,
    ) -> io::Result<()> {
        let mut receiver = self.progress();
        let progress = receiver
            .wait_for(|current| current.failure.is_some() || is_reached(current))
            .await
            .map_err(|_| closed_error())?;
        to_io_result(progress.failure.as_deref())
    }

    /// Bytes of the entries that wait for the next round.
    pub(super) fn queued_bytes(&self) -> usize {
        self.shared.queue.lock().entries.bytes()
    }

    /// Fails the log permanently, for a reason that was detected outside the flusher.
    pub(crate) fn fail(&self, reason: &str) {
        self.shared.fail(reason, Vec::new());
    }

    /// Subscribes to how far the log is durable.
    pub(crate) fn progress(&self) -> watch::Receiver<FlushProgress> {
        self.shared.progress.subscribe()
    }

    /// Writes and syncs the queued changes and joins the thread. Blocks; calling it again does
    /// nothing.
    pub(crate) fn stop(&self) {
        self.shared.queue.lock().is_stopped = true;
        self.shared.wake.notify_one();
        let thread = self.thread.lock().take();
        if let Some(thread) = thread
            && thread.join().is_err()
        {
            tracing::error!("the log flusher thread panicked");
        }
    }
}

impl Drop for Flusher {
    fn drop(&mut self) {
        self.stop();
    }
}

/// Writes rounds to the disk. The [`driver`] decides when.
struct FlushWorker {
    shared: Arc<FlusherShared>,
    persist: PersistFn,
    witness: Witness,
    /// Cleared by the first failed write of the witness, so that only one warning is logged.
    witness_works: bool,
    sync_times: Arc<SyncTimes>,
    /// Number of the last durable change.
    durable_change: u64,
}

impl FlushWorker {
    /// Makes `round` durable and completes its waiters. Returns `false` if the log has failed.
    /// Blocks.
    fn flush(&mut self, round: FlushRound, started_at: Instant) -> bool {
        let shared = &self.shared;
        let FlushRound {
            mut entries,
            waiters,
            summary,
        } = round;

        let failure = shared.progress.borrow().failure.clone();
        if let Some(reason) = failure {
            complete_all(waiters, Some(&reason));
            return false;
        }
        if summary.change_number == self.durable_change {
            complete_all(waiters, None);
            return true;
        }

        self.sync_times.begin();
        let persisted = (self.persist)(entries.as_slice(), &summary);
        let elapsed = started_at.elapsed();
        self.sync_times.end(elapsed);
        if let Err(error) = persisted {
            let (PersistError::Write(cause) | PersistError::Sync(cause)) = &error;
            let advice = DiskFault::from(cause).advice();
            shared.fail(&format!("{}{advice}", error_chain(&error)), waiters);
            return false;
        }

        self.durable_change = summary.change_number;
        instruments().log_sync.record(seconds(elapsed));
        instruments()
            .log_sync_appends
            .record(count_as_f64(waiters.len()));

        if let Err(error) = self.witness.record(summary.change_number)
            && std::mem::take(&mut self.witness_works)
        {
            tracing::warn!(
                %error,
                "failed to write the log's witness file; damage at the end of the log may go \
                 undetected"
            );
        }

        // `Flusher::fail` may have been called during the sync.
        let mut failure = None;
        shared.progress.send_modify(|progress| {
            failure.clone_from(&progress.failure);
            if failure.is_none() {
                progress.durable_change = progress.durable_change.max(summary.change_number);
            }
        });
        complete_all(waiters, failure.as_deref());
        true
    }
}

fn complete_all(waiters: Vec<FlushWaiter>, failure: Option<&str>) {
    for waiter in waiters {
        waiter.complete(to_io_result(failure));
    }
}

fn to_io_result(failure: Option<&str>) -> io::Result<()> {
    failure.map_or(Ok(()), |reason| Err(io::Error::other(reason)))
}

pub(super) fn closed_error() -> io::Error {
    io::Error::other("the log is closed")
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    fn start(dir: &std::path::Path, persist: PersistFn) -> Flusher {
        let witness = Witness::open(dir, 0).unwrap();
        Flusher::start(persist, witness, LogSummary::default(), Arc::default()).unwrap()
    }

    /// Returns a flusher and a channel. Each sync blocks until its result is sent on the channel.
    fn flusher(dir: &std::path::Path) -> (Flusher, mpsc::Sender<Result<(), PersistError>>) {
        let (tx, rx) = mpsc::channel();
        let sync = Box::new(move |_: &[RaftEntry], _: &LogSummary| rx.recv().unwrap_or(Ok(())));
        (start(dir, sync), tx)
    }

    fn summary_with_change_number(number: u64) -> LogSummary {
        LogSummary {
            change_number: number,
            ..LogSummary::default()
        }
    }

    /// Queues change `number` and returns the receiver of its result.
    fn queue_change(flusher: &Flusher, number: u64) -> oneshot::Receiver<io::Result<()>> {
        let (tx, rx) = oneshot::channel();
        let waiter = Some(FlushWaiter::Sync(tx));
        // If the change is refused, the receiver sees that its sender was dropped.
        drop(flusher.enqueue(summary_with_change_number(number), waiter, &[]));
        rx
    }

    #[tokio::test]
    async fn a_sync_completes_only_the_waiters_queued_before_it() {
        let dir = tempfile::tempdir().unwrap();
        let (flusher, syncs) = flusher(dir.path());
        let first = queue_change(&flusher, 1);
        // The thread has taken the first waiter when the queue is empty.
        while !flusher.shared.queue.lock().waiters.is_empty() {
            tokio::task::yield_now().await;
        }
        let mut later: Vec<_> = (2..10)
            .map(|number| queue_change(&flusher, number))
            .collect();
        // No change, only a waiter.
        later.push(queue_change(&flusher, 9));
        syncs.send(Ok(())).unwrap();
        first.await.unwrap().unwrap();
        assert_eq!(flusher.progress().borrow().durable_change, 1);
        assert!(later.iter_mut().all(|waiter| waiter.try_recv().is_err()));
        syncs.send(Ok(())).unwrap();
        for waiter in later {
            waiter.await.unwrap().unwrap();
        }
        assert_eq!(flusher.progress().borrow().durable_change, 9);
        assert!(Witness::open(dir.path(), 9).is_ok() && Witness::open(dir.path(), 8).is_err());
        drop(syncs);
    }

    #[tokio::test]
    async fn a_change_without_a_waiter_is_synced_when_idle_and_at_stop() {
        let dir = tempfile::tempdir().unwrap();
        let flusher = start(dir.path(), Box::new(|_, _| Ok(())));
        flusher
            .enqueue(summary_with_change_number(1), None, &[])
            .unwrap();
        let mut progress = flusher.progress();
        progress.wait_for(|p| p.durable_change == 1).await.unwrap();
        flusher
            .enqueue(summary_with_change_number(2), None, &[])
            .unwrap();
        flusher.stop();
        assert_eq!(progress.borrow().durable_change, 2);
    }

    #[tokio::test]
    async fn a_panic_while_syncing_fails_the_log_and_all_waiters() {
        let dir = tempfile::tempdir().unwrap();
        let sync = Box::new(|_: &[RaftEntry], _: &LogSummary| panic!("deliberate test panic"));
        let flusher = start(dir.path(), sync);
        let mut progress = flusher.progress();
        let waiting = queue_change(&flusher, 1);
        let failure = progress.wait_for(|p| p.failure.is_some()).await;
        let failure = failure.unwrap().failure.clone().unwrap();
        assert!(failure.contains("panicked"), "{failure}");
        // The waiter fails whether or not the thread has already taken it.
        assert!(!matches!(waiting.await, Ok(Ok(()))));
        assert!(flusher.wait_until(|_| false).await.is_err());
        assert!(!matches!(queue_change(&flusher, 2).await, Ok(Ok(()))));
        flusher.stop();
    }

    #[tokio::test]
    async fn after_a_failed_write_or_sync_nothing_succeeds_any_more() {
        let dir = tempfile::tempdir().unwrap();
        // Only the first sync fails. A second would succeed, but must not be attempted.
        let mut outcome = Some(Err(PersistError::Sync(io::Error::other("no such luck"))));
        let flusher = start(
            dir.path(),
            Box::new(move |_, _| outcome.take().unwrap_or(Ok(()))),
        );
        let failure = queue_change(&flusher, 1);
        let mut progress = flusher.progress();
        assert!(failure.await.unwrap().is_err());
        let seen = progress
            .wait_for(|p| p.failure.is_some())
            .await
            .unwrap()
            .clone();
        assert_eq!(seen.durable_change, 0);
        assert!(seen.failure.unwrap().contains("no such luck"));
        assert!(flusher.check_not_failed().is_err() && flusher.wait_until(|_| true).await.is_err());
        assert!(queue_change(&flusher, 2).await.is_err());
        assert_eq!(flusher.progress().borrow().durable_change, 0);
        assert!(Witness::open(dir.path(), 0).is_ok());
        flusher.stop();
        assert!(queue_change(&flusher, 0).await.is_err());
    }
}
