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
    buffer::{AuditBuffer, BATCH_BYTES},
    measure::METRICS,
    settings::AuditTarget,
    sink::AuditSink,
};

/// Bytes that may wait: a hundred times what a full batch has, and a few records of the largest size.
const MAX_QUEUE_BYTES: usize = 32 << 20;
/// What a record takes besides its text, bytes, generously.
const RECORD_OVERHEAD_BYTES: usize = 256;
/// For this part of the patience a batch takes more records, and room is waited for.
const SHORT_WAIT_DIVISOR: u32 = 10;

/// The near end of a device. The thread ends, after its last line, when this is dropped.
pub(super) struct AuditWriter {
    shared: Arc<AuditWriterShared>,
    thread: Thread,
    /// For a batch, from its first record on.
    write_timeout: Duration,
}

#[derive(Default)]
struct AuditWriterShared {
    queue: Mutex<AuditQueue>,
    /// Told when a batch has left the queue.
    space_available: Notify,
    /// See [`AuditWriter::is_failing`].
    is_failing: AtomicBool,
}

#[derive(Default)]
struct AuditQueue {
    batches: VecDeque<AuditBatch>,
    /// Bytes of the batches that wait or are being written.
    queued_bytes: usize,
    /// An empty buffer for the next batch.
    spare_buffer: AuditBuffer,
    /// Somebody has waited for room in vain, and nothing was written since.
    is_stuck: bool,
    is_closed: bool,
}

struct AuditBatch {
    started_at: Instant,
    /// Its records, one behind the other.
    records: AuditBuffer,
    lengths: Vec<usize>,
    /// It has none, and the file or connection is opened anew: that may block, and records that are written must not wait for it.
    is_reopen: bool,
    /// Tells its task how many of them are written.
    written_tx: oneshot::Sender<usize>,
    /// The same as the task tells it; 0 if it took too long.
    written: Arc<SetOnce<usize>>,
}

impl AuditWriterShared {
    fn queue(&self) -> MutexGuard<'_, AuditQueue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A record in a queue. It is written whether somebody waits for that or not.
pub(super) struct AuditWriteTicket {
    written: Arc<SetOnce<usize>>,
    /// Records before it in its batch.
    position: usize,
}

impl AuditWriteTicket {
    /// Whether the device has taken the record within its patience.
    pub(super) async fn is_written(&self) -> bool {
        *self.written.wait().await > self.position
    }
}

impl AuditWriter {
    /// `name` is for the log.
    pub(super) fn start(
        name: &str,
        target: AuditTarget,
        write_timeout: Duration,
    ) -> io::Result<Self> {
        let shared = Arc::<AuditWriterShared>::default();
        let worker = AuditWriterThread {
            name: name.to_owned(),
            destination: target.destination(),
            sink: AuditSink::new(target),
            shared: Arc::clone(&shared),
            is_failing: false,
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
        self.shared.queue().queued_bytes == 0
    }

    /// Puts a record into the queue; `None`: there is no room.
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

    /// Opens the file or connection anew, behind what is in the queue.
    pub(super) async fn reopen(&self) {
        let reopened = {
            let mut queue = self.shared.queue();
            // Not one more for every signal: the queue is bounded.
            if let Some(last) = queue.batches.back().filter(|last| last.is_reopen) {
                Arc::clone(&last.written)
            } else {
                let batch = self.start_batch(AuditBuffer::default(), true);
                let reopened = Arc::clone(&batch.written);
                queue.batches.push_back(batch);
                reopened
            }
        };
        // Whether it worked is in the log, and the next record tries again.
        let _ = timeout(self.write_timeout / SHORT_WAIT_DIVISOR, reopened.wait()).await;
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
        // The last one may be of any size, or small records would keep a large one out.
        if queue.queued_bytes >= MAX_QUEUE_BYTES {
            return None;
        }
        queue.queued_bytes += record.len() + RECORD_OVERHEAD_BYTES;
        let accepts_more = |last: &AuditBatch| {
            !last.is_reopen
                && last.records.len() < BATCH_BYTES
                && last.started_at.elapsed() < self.write_timeout / SHORT_WAIT_DIVISOR
        };
        if !queue.batches.back().is_some_and(accepts_more) {
            let batch = self.start_batch(mem::take(&mut queue.spare_buffer), false);
            queue.batches.push_back(batch);
        }
        let batch = queue.batches.back_mut()?;
        let position = batch.lengths.len();
        batch.records.extend_from_slice(record);
        batch.lengths.push(record.len());
        let written = Arc::clone(&batch.written);
        Some(AuditWriteTicket { written, position })
    }

    /// An empty batch, with its task. To be queued under the lock that is held now: the thread is woken once.
    fn start_batch(&self, buffer: AuditBuffer, is_reopen: bool) -> AuditBatch {
        let (written_tx, written_rx) = oneshot::channel();
        let batch = AuditBatch {
            started_at: Instant::now(),
            records: buffer,
            lengths: Vec::with_capacity(64),
            is_reopen,
            written_tx,
            written: Arc::default(),
        };
        let (thread, written) = (self.thread.clone(), Arc::clone(&batch.written));
        let shared = Arc::clone(&self.shared);
        let deadline = batch.started_at + self.write_timeout;
        tokio::spawn(async move {
            // Other requests that are ready add their records first.
            tokio::task::yield_now().await;
            thread.unpark();
            let count = match timeout_at(deadline.into(), written_rx).await {
                Ok(Ok(count)) => count,
                Ok(Err(_)) | Err(_) => 0,
            };
            if !is_reopen {
                shared.is_failing.store(count == 0, Ordering::Relaxed);
            }
            // Nobody else sets it.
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

/// Counts records that a device did not take.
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
    is_failing: bool,
}

impl AuditWriterThread {
    fn run(mut self) {
        while let Some(batch) = self.next_batch() {
            let written = if batch.is_reopen {
                let result = self.sink.reopen();
                // That a file opens does not show that it takes records.
                if result.is_err() {
                    self.shared.is_failing.store(true, Ordering::Relaxed);
                    self.log_health_change(result);
                }
                0
            } else {
                self.write(&batch)
            };
            self.release(batch.records, batch.lengths.len());
            // Its task may have given up.
            let _ = batch.written_tx.send(written);
        }
    }

    /// Waits for a batch; `None`: the writer is gone, and nothing is left.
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

    /// Gives how many of its records are written.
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

    /// One line when it begins to fail, one when that ends.
    fn log_health_change(&mut self, result: io::Result<()>) {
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
