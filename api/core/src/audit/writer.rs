//! A device's queue of records, and the thread that writes them.
//!
//! Records that arrive together form a *batch*. One task per batch wakes the thread, enforces the
//! timeout, and notifies the waiting requests. So none of that is done for every request, or left
//! undone when a client disconnects.
//!
//! Invariants
//! - The queue is bounded in bytes.
//! - A request waits for a blocked device no longer than the write timeout for each record, plus a
//!   tenth of it if the queue is full.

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
    buffer::{AuditBuffer, BATCH_BYTES},
    heads::RunTracker,
    measure::METRICS,
    settings::AuditTarget,
    sink::AuditSink,
};

/// Capacity of the queue: about a hundred full batches, or a few records of the largest size.
const MAX_QUEUE_BYTES: usize = 32 << 20;
/// A generous estimate of the memory that a queued record takes besides its text.
const RECORD_OVERHEAD_BYTES: usize = 256;
/// The write timeout divided by this is how long a batch accepts more records, and how long a
/// request waits for space in a full queue.
const SHORT_WAIT_DIVISOR: u32 = 10;

/// The handle of a device's writer thread. When it is dropped, the thread writes the queued records
/// and exits.
pub(super) struct AuditWriter {
    shared: Arc<AuditWriterShared>,
    thread: Thread,
    /// Applies to each batch, measured from its first record.
    write_timeout: Duration,
}

#[derive(Default)]
struct AuditWriterShared {
    queue: Mutex<AuditQueue>,
    /// Notified when a batch has left the queue.
    space_available: Notify,
    /// See [`AuditWriter::is_failing`].
    is_failing: AtomicBool,
}

#[derive(Default)]
struct AuditQueue {
    batches: VecDeque<AuditBatch>,
    /// Bytes of the batches that are queued or being written.
    queued_bytes: usize,
    /// An empty buffer for the next batch.
    spare_buffer: AuditBuffer,
    /// A wait for space has timed out, and no batch has finished since.
    is_stuck: bool,
    is_closed: bool,
}

struct AuditBatch {
    started_at: Instant,
    /// The records, concatenated.
    records: AuditBuffer,
    lengths: Vec<usize>,
    kind: BatchKind,
    /// Sends the number of written records from the thread to the batch's task.
    written_tx: oneshot::Sender<usize>,
    /// The number of written records as the task publishes it; 0 after a timeout.
    written: Arc<SetOnce<usize>>,
}

/// Reopening and testing have empty batches of their own. They may block, and records that are
/// already written must not wait for them.
#[derive(Clone, Copy, PartialEq, Eq)]
enum BatchKind {
    Records,
    Reopen,
    Test,
}

impl AuditWriterShared {
    fn queue(&self) -> MutexGuard<'_, AuditQueue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A handle to a queued record. The record is written whether or not a task waits for it.
pub(super) struct AuditWriteTicket {
    written: Arc<SetOnce<usize>>,
    /// The record's index in its batch.
    position: usize,
}

impl AuditWriteTicket {
    /// Waits for the outcome: whether the device has written the record within the write timeout.
    pub(super) async fn is_written(&self) -> bool {
        *self.written.wait().await > self.position
    }
}

impl AuditWriter {
    /// Starts the writer thread. `name` identifies the device in the server log.
    pub(super) fn start(
        name: &str,
        target: AuditTarget,
        write_timeout: Duration,
        tracker: Option<RunTracker>,
    ) -> io::Result<Self> {
        let shared = Arc::<AuditWriterShared>::default();
        let worker = AuditWriterThread {
            name: name.to_owned(),
            destination: target.destination(),
            sink: AuditSink::new(target, tracker),
            shared: Arc::clone(&shared),
            has_logged_failure: false,
        };
        let thread = thread::Builder::new()
            .name("audit".to_owned())
            .spawn(move || worker.run())?;
        Ok(Self {
            shared,
            thread: thread.thread().clone(),
            write_timeout,
        })
    }

    /// Whether the device wrote no record of its last batch in time, or has since failed a test or
    /// failed to reopen. Only a written record clears this.
    pub(super) fn is_failing(&self) -> bool {
        self.shared.is_failing.load(Ordering::Relaxed)
    }

    /// Marks the device as failing until it has written a record.
    pub(super) fn mark_failing(&self) {
        self.shared.is_failing.store(true, Ordering::Relaxed);
    }

    /// Whether no record is queued or being written.
    pub(super) fn is_idle(&self) -> bool {
        self.shared.queue().queued_bytes == 0
    }

    /// Waits until the writer [is idle](AuditWriter::is_idle).
    pub(super) async fn wait_until_idle(&self) {
        loop {
            let batch_finished = self.shared.space_available.notified();
            if self.is_idle() {
                return;
            }
            batch_finished.await;
        }
    }

    /// Queues a record. Returns `None` if the queue stays full.
    pub(super) async fn enqueue(&self, record: &[u8]) -> Option<AuditWriteTicket> {
        let ticket = match self.try_enqueue(record) {
            Some(ticket) => Some(ticket),
            None => Box::pin(self.enqueue_when_space(record)).await,
        };
        if ticket.is_none() {
            count_failed_writes(1);
        }
        ticket
    }

    /// Reopens the file or connection after the queued records are written.
    pub(super) async fn reopen(&self) {
        let reopened = {
            let mut queue = self.shared.queue();
            // Repeated requests to reopen (SIGHUP) share one batch, so that the queue stays
            // bounded.
            if let Some(last) = queue
                .batches
                .back()
                .filter(|last| last.kind == BatchKind::Reopen)
            {
                Arc::clone(&last.written)
            } else {
                let batch = self.start_batch(AuditBuffer::default(), BatchKind::Reopen);
                let reopened = Arc::clone(&batch.written);
                queue.batches.push_back(batch);
                reopened
            }
        };
        // The thread logs a failure, and the next record tries again.
        let _ = timeout(self.write_timeout / SHORT_WAIT_DIVISOR, reopened.wait()).await;
    }

    /// Marks the device as failing if [`AuditSink::test`] fails or blocks.
    pub(super) async fn test(&self) {
        // This also keeps the queue of a blocked device from growing.
        if self.is_failing() {
            return;
        }
        let finished = {
            let mut queue = self.shared.queue();
            let batch = self.start_batch(AuditBuffer::default(), BatchKind::Test);
            let finished = Arc::clone(&batch.written);
            queue.batches.push_back(batch);
            finished
        };
        finished.wait().await;
    }

    async fn enqueue_when_space(&self, record: &[u8]) -> Option<AuditWriteTicket> {
        if self.shared.queue().is_stuck {
            return None;
        }
        let enqueued = async {
            loop {
                let space_available = self.shared.space_available.notified();
                if let Some(ticket) = self.try_enqueue(record) {
                    return ticket;
                }
                space_available.await;
            }
        };
        let ticket = timeout(self.write_timeout / SHORT_WAIT_DIVISOR, enqueued)
            .await
            .ok();
        if ticket.is_none() {
            self.shared.queue().is_stuck = true;
        }
        ticket
    }

    fn try_enqueue(&self, record: &[u8]) -> Option<AuditWriteTicket> {
        let mut queue = self.shared.queue();
        // A queue below its limit accepts a record of any size. Otherwise small records could keep
        // the queue too full for a large one forever.
        if queue.queued_bytes >= MAX_QUEUE_BYTES {
            return None;
        }
        queue.queued_bytes += record.len() + RECORD_OVERHEAD_BYTES;

        let accepts_more = |last: &AuditBatch| {
            last.kind == BatchKind::Records
                && last.records.len() < BATCH_BYTES
                && last.started_at.elapsed() < self.write_timeout / SHORT_WAIT_DIVISOR
        };
        if !queue.batches.back().is_some_and(accepts_more) {
            let batch = self.start_batch(mem::take(&mut queue.spare_buffer), BatchKind::Records);
            queue.batches.push_back(batch);
        }

        let batch = queue.batches.back_mut()?;
        let position = batch.lengths.len();
        batch.records.extend_from_slice(record);
        batch.lengths.push(record.len());
        let written = Arc::clone(&batch.written);
        Some(AuditWriteTicket { written, position })
    }

    /// Creates an empty batch and spawns its task. The caller must queue it before releasing the
    /// queue lock, because the thread is woken only once.
    fn start_batch(&self, buffer: AuditBuffer, kind: BatchKind) -> AuditBatch {
        let (written_tx, written_rx) = oneshot::channel();
        let batch = AuditBatch {
            started_at: Instant::now(),
            records: buffer,
            lengths: Vec::with_capacity(64),
            kind,
            written_tx,
            written: Arc::default(),
        };

        let thread = self.thread.clone();
        let written = Arc::clone(&batch.written);
        let shared = Arc::clone(&self.shared);
        let deadline = batch.started_at + self.write_timeout;
        tokio::spawn(async move {
            // Other requests that are ready add their records first.
            tokio::task::yield_now().await;
            thread.unpark();
            let finished = timeout_at(deadline.into(), written_rx).await;
            let count = match finished {
                Ok(Ok(count)) => count,
                Ok(Err(_)) | Err(_) => 0,
            };
            if kind == BatchKind::Records || (kind == BatchKind::Test && finished.is_err()) {
                shared.is_failing.store(count == 0, Ordering::Relaxed);
            }
            // Cannot fail: only this task sets it.
            let _ = written.set(count);
        });
        batch
    }
}

impl Drop for AuditWriter {
    fn drop(&mut self) {
        self.shared.queue().is_closed = true;
        self.thread.unpark();
    }
}

/// Counts records that a device did not write.
fn count_failed_writes(records: usize) {
    if records > 0 {
        METRICS.sink_failures.increment(records as u64);
    }
}

struct AuditWriterThread {
    name: String,
    destination: String,
    sink: AuditSink,
    shared: Arc<AuditWriterShared>,
    /// Whether a failure was logged, and no recovery since.
    has_logged_failure: bool,
}

impl AuditWriterThread {
    fn run(mut self) {
        while let Some(batch) = self.next_batch() {
            let (written, result) = match batch.kind {
                BatchKind::Records => (self.write(&batch), Ok(())),
                BatchKind::Reopen => (0, self.sink.reopen()),
                BatchKind::Test => (0, self.sink.test()),
            };
            // Only a written record proves that writes work, so success does not clear a failure.
            if result.is_err() {
                self.shared.is_failing.store(true, Ordering::Relaxed);
                self.log_health_change(result);
            }
            self.release(batch.records, batch.lengths.len());
            // The batch's task may have timed out.
            let _ = batch.written_tx.send(written);
        }
    }

    /// Waits for a batch. Returns `None` when the writer is dropped and the queue is empty.
    fn next_batch(&self) -> Option<AuditBatch> {
        loop {
            let mut queue = self.shared.queue();
            if !queue.batches.is_empty() || queue.is_closed {
                return queue.batches.pop_front();
            }
            drop(queue);
            thread::park();
        }
    }

    /// Returns how many of the batch's records were written.
    fn write(&mut self, batch: &AuditBatch) -> usize {
        let mut text = &*batch.records;
        let lengths = batch.lengths.iter();
        let records = lengths.filter_map(|length| text.split_off(..*length));
        let records: Vec<_> = records.collect();
        let (written, result) = self.sink.write(&records);
        self.log_health_change(result);
        count_failed_writes(records.len() - written);
        METRICS.sink_successes.increment(written as u64);
        written
    }

    fn release(&self, mut buffer: AuditBuffer, records: usize) {
        let bytes = buffer.len() + records * RECORD_OVERHEAD_BYTES;
        buffer.reset(2 * BATCH_BYTES);
        let mut queue = self.shared.queue();
        queue.queued_bytes = queue.queued_bytes.saturating_sub(bytes);
        queue.is_stuck = false;
        queue.spare_buffer = buffer;
        drop(queue);
        self.shared.space_available.notify_waiters();
    }

    /// Logs one line when the device starts to fail, and one when it recovers.
    fn log_health_change(&mut self, result: io::Result<()>) {
        let device = &self.name;
        let destination = &self.destination;
        match result {
            Err(error) if !self.has_logged_failure => {
                tracing::error!(device, destination, %error, "an audit device is failing to write records");
                self.has_logged_failure = true;
            }
            Ok(()) if self.has_logged_failure => {
                tracing::info!(device, "the audit device has recovered");
                self.has_logged_failure = false;
            }
            Ok(()) | Err(_) => {}
        }
    }
}
