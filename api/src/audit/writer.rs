//! A device's queue, and the thread that writes what is in it: everything that waits, at once.
//!
//! Invariants
//! - The queue is bounded by the bytes in it.
//! - A device that takes nothing any more holds up nobody for longer than one patience.
//! - Queuing does not wake the thread, so that one waking serves many. Who waits for a record, or stops caring for it, sees to that.

use std::{
    io, mem,
    pin::Pin,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, ready},
    thread::{self, Thread},
    time::Duration,
};

use metrics::counter;
use tokio::{
    sync::{Notify, oneshot},
    time::timeout,
};

use super::{settings::Target, sink::Sink};

/// Bytes that may wait: a hundred times what a full batch has, and a few records of the largest size.
const ROOM: usize = 32 << 20;
/// Bytes that are written at once, if so much waits; and that a buffer keeps when it is empty.
pub(super) const BATCH: usize = 256 << 10;
/// What a job takes besides its record, bytes, generously.
const OVERHEAD: usize = 256;

/// The near end of a device. The thread ends, after its last line, when this is dropped.
pub(super) struct Writer {
    shared: Arc<Shared>,
    thread: Thread,
    /// For room.
    patience: Duration,
}

#[derive(Default)]
struct Shared {
    queue: Mutex<Queue>,
    /// Told when jobs have left the queue.
    room: Notify,
    /// Somebody wakes the thread, or has, and it has not looked at the queue since.
    is_called: AtomicBool,
}

#[derive(Default)]
struct Queue {
    waiting: Jobs,
    /// Bytes of the jobs that wait or are being carried out.
    held: usize,
    /// Somebody has waited for room in vain, and nothing was written since.
    is_stuck: bool,
    is_closed: bool,
}

#[derive(Default)]
struct Jobs {
    /// Their records, one behind the other.
    text: Vec<u8>,
    /// Each is answered when it is done, and dropped when it cannot be.
    list: Vec<(What, oneshot::Sender<()>)>,
}

#[derive(Clone, Copy)]
enum What {
    /// The next so many bytes of the text.
    Write(usize),
    Reopen,
}

impl Shared {
    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A job in a queue. Dropped before it has an outcome, it wakes the thread.
pub(super) struct Ticket {
    done: oneshot::Receiver<()>,
    outcome: Option<bool>,
    shared: Arc<Shared>,
    thread: Thread,
}

impl Ticket {
    /// Whether nobody else is going to wake the thread for this job: then the caller must.
    pub(super) fn must_wake(&self) -> bool {
        self.outcome.is_none() && !self.shared.is_called.swap(true, Ordering::SeqCst)
    }

    pub(super) fn wake(&self) {
        self.thread.unpark();
    }

    /// Whether the job is done already.
    pub(super) fn is_done(&mut self) -> bool {
        if self.outcome.is_none() {
            self.outcome = match self.done.try_recv() {
                Ok(()) => Some(true),
                Err(oneshot::error::TryRecvError::Closed) => Some(false),
                Err(oneshot::error::TryRecvError::Empty) => None,
            };
        }
        self.outcome == Some(true)
    }
}

/// Whether the job was done; it may be asked again.
impl Future for Ticket {
    type Output = bool;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<bool> {
        if self.outcome.is_none() {
            self.outcome = Some(ready!(Pin::new(&mut self.done).poll(context)).is_ok());
        }
        Poll::Ready(self.outcome == Some(true))
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        if self.outcome.is_none() {
            self.wake();
        }
    }
}

impl Writer {
    /// `name` is for the log.
    pub(super) fn start(name: &str, target: Target, patience: Duration) -> io::Result<Self> {
        let shared = Arc::<Shared>::default();
        let work = Work {
            name: name.to_owned(),
            sink: Sink::new(target),
            shared: Arc::clone(&shared),
            is_failing: false,
        };
        let thread = thread::Builder::new()
            .name("audit".to_owned())
            .spawn(move || work.run())?;
        Ok(Self {
            shared,
            thread: thread.thread().clone(),
            patience,
        })
    }

    /// Puts a record into the queue; `None`: there is no room.
    pub(super) async fn write(&self, record: &[u8]) -> Option<Ticket> {
        let ticket = self.send(What::Write(record.len()), record).await;
        if ticket.is_none() {
            missed(1);
        }
        ticket
    }

    /// Opens the file or connection anew, behind what is in the queue.
    pub(super) async fn reopen(&self) {
        if let Some(ticket) = self.send(What::Reopen, &[]).await {
            ticket.wake();
            // Whether it worked is in the log, and the next record tries again.
            let _ = timeout(self.patience, ticket).await;
        }
    }

    async fn send(&self, what: What, record: &[u8]) -> Option<Ticket> {
        if let Some(ticket) = self.try_send(what, record) {
            return Some(ticket);
        }
        if self.shared.queue().is_stuck {
            return None;
        }
        let in_turn = self.send_in_turn(what, record);
        let ticket = Box::pin(timeout(self.patience, in_turn)).await.ok();
        if ticket.is_none() {
            self.shared.queue().is_stuck = true;
        }
        ticket
    }

    async fn send_in_turn(&self, what: What, record: &[u8]) -> Ticket {
        loop {
            let room = self.shared.room.notified();
            if let Some(ticket) = self.try_send(what, record) {
                return ticket;
            }
            // It may be full of records that nobody waits for yet.
            self.thread.unpark();
            room.await;
        }
    }

    fn try_send(&self, what: What, record: &[u8]) -> Option<Ticket> {
        let (answer, done) = oneshot::channel();
        let mut queue = self.shared.queue();
        // The last one may be of any size, or small records would keep a large one out.
        if queue.held >= ROOM {
            return None;
        }
        queue.held += record.len() + OVERHEAD;
        queue.waiting.text.extend_from_slice(record);
        queue.waiting.list.push((what, answer));
        drop(queue);
        Some(Ticket {
            done,
            outcome: None,
            shared: Arc::clone(&self.shared),
            thread: self.thread.clone(),
        })
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.shared.queue().is_closed = true;
        self.thread.unpark();
    }
}

/// Counts records that a device did not take.
fn missed(records: usize) {
    if records > 0 {
        counter!("strongroom.audit_missed_total").increment(records as u64);
    }
}

struct Work {
    name: String,
    sink: Sink,
    shared: Arc<Shared>,
    is_failing: bool,
}

impl Work {
    fn run(mut self) {
        let mut jobs = Jobs::default();
        while self.take(&mut jobs) {
            self.carry_out(&mut jobs);
            jobs.text.clear();
            jobs.text.shrink_to(BATCH);
            jobs.list.shrink_to(BATCH / OVERHEAD);
        }
    }

    /// Waits for jobs, and gives the queue the empty `jobs` for them; `false`: the writer is gone, and nothing is left.
    fn take(&self, jobs: &mut Jobs) -> bool {
        loop {
            // First: who has found it set has queued before, and that is taken now.
            self.shared.is_called.store(false, Ordering::SeqCst);
            let mut queue = self.shared.queue();
            if !queue.waiting.list.is_empty() {
                mem::swap(&mut queue.waiting, jobs);
                return true;
            }
            if queue.is_closed {
                return false;
            }
            drop(queue);
            thread::park();
        }
    }

    fn carry_out(&mut self, jobs: &mut Jobs) {
        let mut text = jobs.text.as_slice();
        let (mut records, mut waiting, mut size) = (Vec::new(), Vec::new(), 0);
        for (what, done) in jobs.list.drain(..) {
            match what {
                What::Write(length) => {
                    let (record, rest) = text.split_at_checked(length).unwrap_or_default();
                    text = rest;
                    size += length;
                    records.push(record);
                    waiting.push(done);
                    if size >= BATCH {
                        self.write(&mut records, &mut waiting);
                        size = 0;
                    }
                }
                What::Reopen => {
                    self.write(&mut records, &mut waiting);
                    let result = self.sink.reopen();
                    self.tell(result);
                    self.release(OVERHEAD);
                    let _ = done.send(());
                }
            }
        }
        self.write(&mut records, &mut waiting);
    }

    /// Leaves both empty.
    fn write(&mut self, records: &mut Vec<&[u8]>, waiting: &mut Vec<oneshot::Sender<()>>) {
        if records.is_empty() {
            return;
        }
        let (written, result) = self.sink.write(records);
        self.tell(result);
        missed(records.len() - written);
        let held = records.drain(..).map(|record| record.len() + OVERHEAD);
        self.release(held.sum());
        for done in waiting.drain(..).take(written) {
            // Nobody waits any more if another device was quicker.
            let _ = done.send(());
        }
    }

    fn release(&self, bytes: usize) {
        let mut queue = self.shared.queue();
        queue.held = queue.held.saturating_sub(bytes);
        queue.is_stuck = false;
        drop(queue);
        self.shared.room.notify_waiters();
    }

    /// One line when it begins to fail, one when that ends.
    fn tell(&mut self, result: io::Result<()>) {
        let device = &self.name;
        match result {
            Err(error) if !self.is_failing => {
                tracing::error!(device, %error, "an audit device takes no records");
                self.is_failing = true;
            }
            Ok(()) if self.is_failing => {
                tracing::info!(device, "the audit device takes records again");
                self.is_failing = false;
            }
            Ok(()) | Err(_) => {}
        }
    }
}
