//! A device's queue, and the thread that writes what is in it.
//!
//! Records that come together form a *batch*. A task for each batch wakes the thread, keeps the time, and tells those who wait: none of
//! that is done for every request, or left undone when a client goes away.
//!
//! Invariants
//! - The queue is bounded by the bytes in it.
//! - A device that takes nothing any more holds up no request for longer than one patience.

use std::{
    collections::VecDeque,
    io, mem,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    thread::{self, Thread},
    time::{Duration, Instant},
};

use tokio::{
    sync::{Notify, SetOnce, oneshot},
    time::{timeout, timeout_at},
};

use super::{
    buffer::{BATCH, Buffer},
    measure::METRICS,
    settings::Target,
    sink::Sink,
};

/// Bytes that may wait: a hundred times what a full batch has, and a few records of the largest size.
const ROOM: usize = 32 << 20;
/// What a record takes besides its text, bytes, generously.
const OVERHEAD: usize = 256;
/// For this part of the patience a batch takes more records, and room is waited for.
const SHORT: u32 = 10;

/// The near end of a device. The thread ends, after its last line, when this is dropped.
pub(super) struct Writer {
    shared: Arc<Shared>,
    thread: Thread,
    /// For a batch, from its first record on.
    patience: Duration,
}

#[derive(Default)]
struct Shared {
    queue: Mutex<Queue>,
    /// Told when a batch has left the queue.
    room: Notify,
    /// See [`Writer::is_failing`].
    is_failing: AtomicBool,
}

#[derive(Default)]
struct Queue {
    waiting: VecDeque<Batch>,
    /// Bytes of the batches that wait or are being written.
    held: usize,
    /// An empty buffer for the next batch.
    spare: Buffer,
    /// Somebody has waited for room in vain, and nothing was written since.
    is_stuck: bool,
    is_closed: bool,
}

struct Batch {
    began: Instant,
    /// Its records, one behind the other.
    text: Buffer,
    lengths: Vec<usize>,
    /// It has none, and the file or connection is opened anew: that may block, and records that are written must not wait for it.
    reopens: bool,
    /// Tells its task how many of them are written.
    done: oneshot::Sender<usize>,
    /// The same as the task tells it; 0 if it took too long.
    written: Arc<SetOnce<usize>>,
}

impl Shared {
    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A record in a queue. It is written whether somebody waits for that or not.
pub(super) struct Ticket {
    written: Arc<SetOnce<usize>>,
    /// Records before it in its batch.
    behind: usize,
}

impl Ticket {
    /// Whether the device has taken the record within its patience.
    pub(super) async fn is_written(&self) -> bool {
        *self.written.wait().await > self.behind
    }
}

impl Writer {
    /// `name` is for the log.
    pub(super) fn start(name: &str, target: Target, patience: Duration) -> io::Result<Self> {
        let shared = Arc::<Shared>::default();
        let work = Work {
            name: name.to_owned(),
            destination: target.destination(),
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

    /// Whether it took no record of its last batch in time, or could not be reopened since. Only a written record ends that.
    pub(super) fn is_failing(&self) -> bool {
        self.shared.is_failing.load(Ordering::Relaxed)
    }

    /// Has it count as failing until it has taken a record.
    pub(super) fn mark_failing(&self) {
        self.shared.is_failing.store(true, Ordering::Relaxed);
    }

    /// Whether no record is queued or being written.
    pub(super) fn is_idle(&self) -> bool {
        self.shared.queue().held == 0
    }

    /// Puts a record into the queue; `None`: there is no room.
    pub(super) async fn write(&self, record: &[u8]) -> Option<Ticket> {
        let ticket = match self.try_write(record) {
            Some(ticket) => Some(ticket),
            None => Box::pin(self.write_in_turn(record)).await,
        };
        if ticket.is_none() {
            missed(1);
        }
        ticket
    }

    /// Opens the file or connection anew, behind what is in the queue.
    pub(super) async fn reopen(&self) {
        let done = {
            let mut queue = self.shared.queue();
            // Not one more for every signal: the queue is bounded.
            if let Some(last) = queue.waiting.back().filter(|last| last.reopens) {
                Arc::clone(&last.written)
            } else {
                let batch = self.batch(Buffer::default(), true);
                let done = Arc::clone(&batch.written);
                queue.waiting.push_back(batch);
                done
            }
        };
        // Whether it worked is in the log, and the next record tries again.
        let _ = timeout(self.patience / SHORT, done.wait()).await;
    }

    async fn write_in_turn(&self, record: &[u8]) -> Option<Ticket> {
        if self.shared.queue().is_stuck {
            return None;
        }
        let in_turn = async {
            loop {
                let room = self.shared.room.notified();
                if let Some(ticket) = self.try_write(record) {
                    return ticket;
                }
                room.await;
            }
        };
        let ticket = timeout(self.patience / SHORT, in_turn).await.ok();
        if ticket.is_none() {
            self.shared.queue().is_stuck = true;
        }
        ticket
    }

    fn try_write(&self, record: &[u8]) -> Option<Ticket> {
        let mut queue = self.shared.queue();
        // The last one may be of any size, or small records would keep a large one out.
        if queue.held >= ROOM {
            return None;
        }
        queue.held += record.len() + OVERHEAD;
        let takes_more = |last: &Batch| {
            !last.reopens && last.text.len() < BATCH && last.began.elapsed() < self.patience / SHORT
        };
        if !queue.waiting.back().is_some_and(takes_more) {
            let batch = self.batch(mem::take(&mut queue.spare), false);
            queue.waiting.push_back(batch);
        }
        let batch = queue.waiting.back_mut()?;
        let behind = batch.lengths.len();
        batch.text.extend_from_slice(record);
        batch.lengths.push(record.len());
        let written = Arc::clone(&batch.written);
        Some(Ticket { written, behind })
    }

    /// An empty batch, with its task. To be queued under the lock that is held now: the thread is woken once.
    fn batch(&self, text: Buffer, reopens: bool) -> Batch {
        let (done, outcome) = oneshot::channel();
        let batch = Batch {
            began: Instant::now(),
            text,
            lengths: Vec::with_capacity(64),
            reopens,
            done,
            written: Arc::default(),
        };
        let (thread, written) = (self.thread.clone(), Arc::clone(&batch.written));
        let shared = Arc::clone(&self.shared);
        let until = batch.began + self.patience;
        tokio::spawn(async move {
            // Other requests that are ready add their records first.
            tokio::task::yield_now().await;
            thread.unpark();
            let count = match timeout_at(until.into(), outcome).await {
                Ok(Ok(count)) => count,
                Ok(Err(_)) | Err(_) => 0,
            };
            if !reopens {
                shared.is_failing.store(count == 0, Ordering::Relaxed);
            }
            // Nobody else sets it.
            let _ = written.set(count);
        });
        batch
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
        METRICS.missed.increment(records as u64);
    }
}

struct Work {
    name: String,
    destination: String,
    sink: Sink,
    shared: Arc<Shared>,
    is_failing: bool,
}

impl Work {
    fn run(mut self) {
        while let Some(batch) = self.take() {
            let written = if batch.reopens {
                let result = self.sink.reopen();
                // That a file opens does not show that it takes records.
                if result.is_err() {
                    self.shared.is_failing.store(true, Ordering::Relaxed);
                    self.tell(result);
                }
                0
            } else {
                self.write(&batch)
            };
            self.release(batch.text, batch.lengths.len());
            // Its task may have given up.
            let _ = batch.done.send(written);
        }
    }

    /// Waits for a batch; `None`: the writer is gone, and nothing is left.
    fn take(&self) -> Option<Batch> {
        loop {
            let mut queue = self.shared.queue();
            if !queue.waiting.is_empty() || queue.is_closed {
                return queue.waiting.pop_front();
            }
            drop(queue);
            thread::park();
        }
    }

    /// Gives how many of its records are written.
    fn write(&mut self, batch: &Batch) -> usize {
        let mut text = &*batch.text;
        let lengths = batch.lengths.iter();
        let records = lengths.filter_map(|length| text.split_off(..*length));
        let records: Vec<_> = records.collect();
        let (written, result) = self.sink.write(&records);
        self.tell(result);
        missed(records.len() - written);
        METRICS.written.increment(written as u64);
        written
    }

    fn release(&self, mut text: Buffer, records: usize) {
        let bytes = text.len() + records * OVERHEAD;
        text.reset(2 * BATCH);
        let mut queue = self.shared.queue();
        queue.held = queue.held.saturating_sub(bytes);
        queue.is_stuck = false;
        queue.spare = text;
        drop(queue);
        self.shared.room.notify_waiters();
    }

    /// One line when it begins to fail, one when that ends.
    fn tell(&mut self, result: io::Result<()>) {
        let (device, destination) = (&self.name, &self.destination);
        match result {
            Err(error) if !self.is_failing => {
                tracing::error!(device, destination, %error, "an audit device is failing to write records");
                self.is_failing = true;
            }
            Ok(()) if self.is_failing => {
                tracing::info!(device, "the audit device has recovered");
                self.is_failing = false;
            }
            Ok(()) | Err(_) => {}
        }
    }
}
