//! Writes and syncs the log: group commit without a timer, on the only thread that waits for the disk.
//!
//! In: changes with running numbers, and callbacks that wait for them. Out: all changes that have come, written as one record,
//! one sync, then the callbacks; what arrives meanwhile waits for the next round.
//!
//! Invariants
//! - Changes are written in the order of their numbers, and a crash leaves all up to some number and none behind it.
//! - Nothing is written before the record before it is synced. So a power failure can tear the last record only, and another one
//!   behind a damaged record is proof that this one was synced (`recover.rs`).
//! - A callback taken before the sync began is completed by that sync, never earlier.
//! - A change that no caller waits for is written with the next round, [`IDLE`] later at the latest.
//! - A failed write or sync is never retried: the kernel may have dropped the dirty pages, so a later success proves
//!   nothing. Everything waiting fails, everything later fails, and the node must stop.

#[cfg_attr(feature = "simulation", path = "flusher/simulated.rs")]
mod driver;

use std::{
    io,
    sync::{Arc, Mutex},
    thread::JoinHandle,
    time::Duration,
};

use openraft::storage::IOFlushed;
use tokio::sync::{oneshot, watch};

use super::{record::Summary, tail::Tail, witness::Witness};
use crate::{
    disk::log::times::SyncTimes,
    process::{
        lock,
        metrics::{count, instruments, seconds},
        runtime::Instant,
    },
    types::{Entry, TypeConfig},
};

/// Longest time that changes which nobody waits for stay in memory.
const IDLE: Duration = Duration::from_millis(250);

/// Makes entries durable, and what the log is like after them; or says why not.
pub(super) type Persist = Box<dyn FnMut(&[Entry], &Summary) -> Result<(), String> + Send>;

/// How far the log is durable.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Progress {
    /// Every change up to this number is on disk.
    pub(crate) durable: u64,
    /// Set once, for ever, when a write or a sync failed.
    pub(crate) failed: Option<String>,
}

pub(super) enum Waiter {
    Append(IOFlushed<TypeConfig>),
    Sync(oneshot::Sender<io::Result<()>>),
}

impl Waiter {
    fn complete(self, result: io::Result<()>) {
        match self {
            Self::Append(callback) => callback.io_completed(result),
            // The receiver is gone only when its caller was cancelled: nobody is left to tell.
            Self::Sync(tx) => drop(tx.send(result)),
        }
    }
}

#[derive(Default)]
struct Queue {
    /// Entries that are not written yet.
    entries: Tail,
    waiters: Vec<Waiter>,
    /// The log after the last change.
    after: Summary,
    stop: bool,
}

impl Queue {
    /// Takes all that is queued; `None` if there is no waiter and no change after `written`.
    fn take(&mut self, written: u64) -> Option<Round> {
        (!self.waiters.is_empty() || self.after.number != written).then(|| Round {
            entries: std::mem::take(&mut self.entries),
            waiters: std::mem::take(&mut self.waiters),
            after: self.after,
        })
    }
}

/// What is done at once.
struct Round {
    entries: Tail,
    waiters: Vec<Waiter>,
    after: Summary,
}

struct Shared {
    queue: Mutex<Queue>,
    wake: driver::Wake,
    progress: watch::Sender<Progress>,
}

impl Shared {
    /// From here on nothing is durable any more. These `waiters` and all others are told.
    fn fail(&self, why: &str, waiters: Vec<Waiter>) {
        tracing::error!("{why}");
        self.progress
            .send_modify(|progress| progress.failed = Some(why.to_owned()));
        let later = {
            let mut queue = lock(&self.queue);
            queue.stop = true;
            queue.entries = Tail::default();
            std::mem::take(&mut queue.waiters)
        };
        complete_all(waiters, Some(why));
        complete_all(later, Some(why));
    }
}

/// Handle of the flusher thread.
pub(crate) struct Flusher {
    shared: Arc<Shared>,
    thread: Mutex<Option<JoinHandle<()>>>,
}

impl Flusher {
    /// Starts the thread. What is up to `durable` is already durable.
    pub(super) fn start(
        persist: Persist,
        witness: Witness,
        durable: Summary,
        times: Arc<SyncTimes>,
    ) -> io::Result<Self> {
        let shared = Arc::new(Shared {
            queue: Mutex::new(Queue {
                after: durable,
                ..Queue::default()
            }),
            wake: driver::Wake::new(),
            progress: watch::Sender::new(Progress {
                durable: durable.number,
                failed: None,
            }),
        });
        let thread = driver::start(Worker {
            shared: Arc::clone(&shared),
            persist,
            witness,
            witness_works: true,
            times,
            written: durable.number,
        })?;
        Ok(Self {
            shared,
            thread: Mutex::new(thread),
        })
    }

    /// Queues one change, which appends `entries` and leaves the log as `after` says; only the `waiter`, if `after` is as it was.
    ///
    /// # Errors
    /// When nothing is written any more; `waiter` is not told then.
    pub(super) fn write(
        &self,
        after: Summary,
        waiter: Option<Waiter>,
        entries: &[Entry],
    ) -> io::Result<()> {
        let mut queue = lock(&self.shared.queue);
        if queue.stop {
            drop(queue);
            return Err(self.stopped());
        }
        queue.entries.update(entries, after.indexes());
        queue.after = after;
        let waits = waiter.is_some();
        queue.waiters.extend(waiter);
        drop(queue);
        // A change that no caller waits for is not worth waking the thread.
        if waits {
            self.shared.wake.notify_one();
        }
        Ok(())
    }

    fn stopped(&self) -> io::Error {
        self.check().err().unwrap_or_else(closed)
    }

    /// Fails if a write or a sync has.
    pub(super) fn check(&self) -> io::Result<()> {
        outcome(self.shared.progress.borrow().failed.as_deref())
    }

    /// Returns once `is_reached`, which is asked again after every round; or fails as [`Flusher::check`].
    pub(super) async fn wait(&self, is_reached: impl Fn(&Progress) -> bool) -> io::Result<()> {
        let mut progress = self.progress();
        let progress = progress.wait_for(|now| now.failed.is_some() || is_reached(now));
        outcome(progress.await.map_err(|_| closed())?.failed.as_deref())
    }

    /// Bytes that are not being written yet.
    pub(super) fn queued(&self) -> usize {
        lock(&self.shared.queue).entries.bytes()
    }

    /// Nothing is durable any more, for a reason that was found elsewhere.
    pub(crate) fn fail(&self, why: &str) {
        self.shared.fail(why, Vec::new());
    }

    /// How far the log is durable, now and later.
    pub(crate) fn progress(&self) -> watch::Receiver<Progress> {
        self.shared.progress.subscribe()
    }

    /// Writes and syncs what is waiting and ends the thread. Blocks; calling it again does nothing.
    pub(crate) fn stop(&self) {
        lock(&self.shared.queue).stop = true;
        self.shared.wake.notify_one();
        let thread = lock(&self.thread).take();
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

/// Writes rounds to the disk; the [`driver`] says when.
struct Worker {
    shared: Arc<Shared>,
    persist: Persist,
    witness: Witness,
    witness_works: bool,
    times: Arc<SyncTimes>,
    /// Number of the last durable change.
    written: u64,
}

impl Worker {
    /// Makes `round` durable and completes its waiters. Returns `false` if the log has failed. Blocks.
    fn flush(&mut self, round: Round, began: Instant) -> bool {
        let shared = &self.shared;
        let Round {
            mut entries,
            waiters,
            after,
        } = round;
        let failed = shared.progress.borrow().failed.clone();
        if let Some(why) = failed {
            complete_all(waiters, Some(&why));
            return false;
        }
        if after.number == self.written {
            complete_all(waiters, None);
            return true;
        }
        self.times.begin();
        let persisted = (self.persist)(entries.as_slice(), &after);
        let took = began.elapsed();
        self.times.end(took);
        if let Err(why) = persisted {
            shared.fail(&why, waiters);
            return false;
        }
        self.written = after.number;
        instruments().log_sync.record(seconds(took));
        instruments().log_sync_appends.record(count(waiters.len()));
        if let Err(error) = self.witness.record(after.number)
            && std::mem::take(&mut self.witness_works)
        {
            tracing::warn!(%error, "failed to write the log's witness file; damage at the end of the log may go undetected");
        }
        // It may have been failed from elsewhere meanwhile.
        let mut failed = None;
        shared.progress.send_modify(|p| {
            failed.clone_from(&p.failed);
            if failed.is_none() {
                p.durable = p.durable.max(after.number);
            }
        });
        complete_all(waiters, failed.as_deref());
        true
    }
}

fn complete_all(waiters: Vec<Waiter>, failed: Option<&str>) {
    for waiter in waiters {
        waiter.complete(outcome(failed));
    }
}

fn outcome(failed: Option<&str>) -> io::Result<()> {
    failed.map_or(Ok(()), |why| Err(io::Error::other(why)))
}

pub(super) fn closed() -> io::Error {
    io::Error::other("the log is closed")
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    fn start(dir: &std::path::Path, persist: Persist) -> Flusher {
        let witness = Witness::open(dir, 0).unwrap();
        Flusher::start(persist, witness, Summary::default(), Arc::default()).unwrap()
    }

    /// A flusher whose syncs wait for permission and then give this result.
    fn flusher(dir: &std::path::Path) -> (Flusher, mpsc::Sender<Result<(), String>>) {
        let (tx, rx) = mpsc::channel();
        let sync = Box::new(move |_: &[Entry], _: &Summary| rx.recv().unwrap_or(Ok(())));
        (start(dir, sync), tx)
    }

    fn numbered(number: u64) -> Summary {
        Summary {
            number,
            ..Summary::default()
        }
    }

    /// Change number `number`, and what comes of it.
    fn change(flusher: &Flusher, number: u64) -> oneshot::Receiver<io::Result<()>> {
        let (tx, rx) = oneshot::channel();
        let waiter = Some(Waiter::Sync(tx));
        // The receiver shows a refusal: its sender is gone.
        drop(flusher.write(numbered(number), waiter, &[]));
        rx
    }

    #[tokio::test]
    async fn one_sync_serves_all_who_came_before_it_and_nobody_after() {
        let dir = tempfile::tempdir().unwrap();
        let (flusher, syncs) = flusher(dir.path());
        let first = change(&flusher, 1);
        // The thread has taken the first waiter when the queue is empty.
        while !lock(&flusher.shared.queue).waiters.is_empty() {
            tokio::task::yield_now().await;
        }
        let mut later: Vec<_> = (2..10).map(|number| change(&flusher, number)).collect();
        // No change, only a waiter.
        later.push(change(&flusher, 9));
        syncs.send(Ok(())).unwrap();
        first.await.unwrap().unwrap();
        assert_eq!(flusher.progress().borrow().durable, 1);
        assert!(later.iter_mut().all(|waiter| waiter.try_recv().is_err()));
        syncs.send(Ok(())).unwrap();
        for waiter in later {
            waiter.await.unwrap().unwrap();
        }
        assert_eq!(flusher.progress().borrow().durable, 9);
        assert!(Witness::open(dir.path(), 9).is_ok() && Witness::open(dir.path(), 8).is_err());
        drop(syncs);
    }

    #[tokio::test]
    async fn what_nobody_waits_for_is_durable_soon() {
        let dir = tempfile::tempdir().unwrap();
        let flusher = start(dir.path(), Box::new(|_, _| Ok(())));
        flusher.write(numbered(1), None, &[]).unwrap();
        let mut progress = flusher.progress();
        progress.wait_for(|p| p.durable == 1).await.unwrap();
        flusher.write(numbered(2), None, &[]).unwrap();
        flusher.stop();
        assert_eq!(progress.borrow().durable, 2);
    }

    #[tokio::test]
    async fn a_panic_while_syncing_is_told_and_nobody_waits_for_ever() {
        let dir = tempfile::tempdir().unwrap();
        let sync = Box::new(|_: &[Entry], _: &Summary| panic!("ordered by the test"));
        let flusher = start(dir.path(), sync);
        let (mut progress, waiting) = (flusher.progress(), change(&flusher, 1));
        let failed = progress.wait_for(|p| p.failed.is_some()).await;
        let failed = failed.unwrap().failed.clone().unwrap();
        assert!(failed.contains("panicked"), "{failed}");
        // Taken by the thread or not, whoever waits is told.
        assert!(!matches!(waiting.await, Ok(Ok(()))));
        assert!(flusher.wait(|_| false).await.is_err());
        assert!(!matches!(change(&flusher, 2).await, Ok(Ok(()))));
        flusher.stop();
    }

    #[tokio::test]
    async fn after_a_failed_write_or_sync_nothing_succeeds_any_more() {
        let dir = tempfile::tempdir().unwrap();
        // The next one would succeed; it must not even be tried.
        let mut outcome = Some(Err("no such luck".to_owned()));
        let flusher = start(
            dir.path(),
            Box::new(move |_, _| outcome.take().unwrap_or(Ok(()))),
        );
        let (failed, mut progress) = (change(&flusher, 1), flusher.progress());
        assert!(failed.await.unwrap().is_err());
        let seen = progress
            .wait_for(|p| p.failed.is_some())
            .await
            .unwrap()
            .clone();
        assert_eq!(seen.durable, 0);
        assert!(seen.failed.unwrap().contains("no such luck"));
        assert!(flusher.check().is_err() && flusher.wait(|_| true).await.is_err());
        assert!(change(&flusher, 2).await.is_err());
        assert_eq!(flusher.progress().borrow().durable, 0);
        assert!(Witness::open(dir.path(), 0).is_ok());
        flusher.stop();
        assert!(change(&flusher, 0).await.is_err());
    }
}
