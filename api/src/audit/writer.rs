//! A device's queue, and the thread that writes what is in it: everything that waits, at once.
//!
//! Invariants
//! - The queue is bounded by the bytes in it.
//! - A device that takes nothing any more holds up nobody for longer than one patience.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::Duration,
};

use metrics::counter;
use tokio::{
    sync::{
        OwnedSemaphorePermit, Semaphore,
        mpsc::{self, error::TryRecvError},
        oneshot,
    },
    time::timeout,
};

use super::{settings::Target, sink::Sink};

/// KiB that may wait: a hundred times what a full batch has, and a few records of the largest size.
const ROOM: u32 = 32 << 10;
/// Bytes that are written at once, if so much waits.
const BATCH: usize = 256 << 10;

/// The near end of a device. The thread ends, after its last line, when this is dropped.
pub(super) struct Writer {
    queue: mpsc::Sender<Job>,
    /// Behind `queue`: the thread is woken when that has been dropped, and ends.
    thread: Wake,
    room: Arc<Semaphore>,
    /// Somebody has waited for room in vain, and nothing was written since.
    is_stuck: Arc<AtomicBool>,
    /// For room.
    patience: Duration,
}

/// Wakes the thread when it is dropped; queuing a job does not. So one waking can serve many, and none is forgotten.
#[derive(Clone)]
pub(super) struct Wake(thread::Thread);

impl Drop for Wake {
    fn drop(&mut self) {
        self.0.unpark();
    }
}

struct Job {
    what: What,
    _room: OwnedSemaphorePermit,
}

enum What {
    /// Answered when it is written, dropped when it cannot be.
    Write(Vec<u8>, oneshot::Sender<()>),
    Reopen(oneshot::Sender<()>),
}

impl Writer {
    /// `name` is for the log.
    pub(super) fn start(name: &str, target: Target, patience: Duration) -> io::Result<Self> {
        let (queue, jobs) = mpsc::channel(ROOM as usize);
        let is_stuck = Arc::new(AtomicBool::new(false));
        let work = Work {
            name: name.to_owned(),
            sink: Sink::new(target),
            jobs,
            is_stuck: Arc::clone(&is_stuck),
            is_failing: false,
        };
        let thread = thread::Builder::new()
            .name("audit".to_owned())
            .spawn(move || work.run())?;
        Ok(Self {
            queue,
            thread: Wake(thread.thread().clone()),
            room: Arc::new(Semaphore::new(ROOM as usize)),
            is_stuck,
            patience,
        })
    }

    /// Puts a record into the queue; `None`: there is no room. The receiver is answered when the record is written.
    pub(super) async fn write(&self, record: Vec<u8>) -> Option<(oneshot::Receiver<()>, Wake)> {
        let size = u32::try_from(record.len() / 1024 + 1).unwrap_or(u32::MAX);
        let (done, written) = oneshot::channel();
        let sent = self.send(What::Write(record, done), size.min(ROOM)).await;
        if sent.is_none() {
            missed(1);
        }
        sent.map(|wake| (written, wake))
    }

    /// Opens the file or connection anew, behind what is in the queue.
    pub(super) async fn reopen(&self) {
        let (done, reopened) = oneshot::channel();
        if let Some(wake) = self.send(What::Reopen(done), 1).await {
            drop(wake);
            // Whether it worked is in the log, and the next record tries again.
            let _ = timeout(self.patience, reopened).await;
        }
    }

    async fn send(&self, what: What, size: u32) -> Option<Wake> {
        let room = Arc::clone(&self.room);
        let room = match Arc::clone(&room).try_acquire_many_owned(size) {
            Ok(room) => room,
            Err(_) if self.is_stuck.load(Ordering::Relaxed) => return None,
            Err(_) => {
                let room = timeout(self.patience, room.acquire_many_owned(size)).await;
                let Ok(Ok(room)) = room else {
                    self.is_stuck.store(true, Ordering::Relaxed);
                    return None;
                };
                room
            }
        };
        // As many jobs fit as there are permits, and each has one.
        self.queue.try_send(Job { what, _room: room }).ok()?;
        Some(self.thread.clone())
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
    jobs: mpsc::Receiver<Job>,
    is_stuck: Arc<AtomicBool>,
    is_failing: bool,
}

impl Work {
    fn run(mut self) {
        while let Some(first) = self.next() {
            let mut next = Some(first);
            let (mut records, mut waiting, mut size) = (Vec::new(), Vec::new(), 0);
            let mut reopen = None;
            while let Some(Job { what, _room: room }) = next.take() {
                match what {
                    What::Write(record, done) => {
                        size += record.len();
                        records.push(record);
                        waiting.push((done, room));
                    }
                    What::Reopen(done) => reopen = Some(done),
                }
                if size < BATCH && reopen.is_none() {
                    next = self.jobs.try_recv().ok();
                }
            }
            self.write(&records, waiting);
            if let Some(done) = reopen {
                let result = self.sink.reopen();
                self.tell(result);
                let _ = done.send(());
            }
        }
    }

    /// Waits for a job; `None`: the writer is gone, and nothing is left.
    fn next(&mut self) -> Option<Job> {
        loop {
            match self.jobs.try_recv() {
                Ok(job) => return Some(job),
                Err(TryRecvError::Empty) => thread::park(),
                Err(TryRecvError::Disconnected) => return None,
            }
        }
    }

    fn write(
        &mut self,
        records: &[Vec<u8>],
        waiting: Vec<(oneshot::Sender<()>, OwnedSemaphorePermit)>,
    ) {
        if records.is_empty() {
            return;
        }
        let (written, result) = self.sink.write(records);
        self.tell(result);
        self.is_stuck.store(false, Ordering::Relaxed);
        missed(records.len() - written);
        for (done, _room) in waiting.into_iter().take(written) {
            // Nobody waits any more if another device was quicker.
            let _ = done.send(());
        }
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
