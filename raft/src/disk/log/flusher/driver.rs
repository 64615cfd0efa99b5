//! Runs the flusher on a thread of its own.
//!
//! A *round* is one group commit: all queued changes, written and synced together. `durable_change`
//! is the sequence number of the last synced change.

use std::{io, panic::AssertUnwindSafe, thread::JoinHandle};

use parking_lot::Condvar;

use super::{FlushRound, FlushWorker, FlusherShared, IDLE_FLUSH_INTERVAL};
use crate::process::runtime::Instant;

pub(super) type Wake = Condvar;

/// Starts the thread and returns its handle, to be joined after the queue is stopped.
pub(super) fn start(mut worker: FlushWorker) -> io::Result<Option<JoinHandle<()>>> {
    let guarded = move || {
        if std::panic::catch_unwind(AssertUnwindSafe(|| run(&mut worker))).is_err() {
            // Without this the waiters would wait forever.
            worker
                .shared
                .fail("the thread that writes the Raft log panicked", Vec::new());
        }
    };
    std::thread::Builder::new()
        .name("raft-flush".to_owned())
        .spawn(guarded)
        .map(Some)
}

fn run(worker: &mut FlushWorker) {
    while let Some(round) = next_round(&worker.shared, worker.durable_change) {
        if !worker.flush(round, Instant::now()) {
            return;
        }
    }
}

/// Blocks until a round is due. Returns `None` once the flusher is stopped and the queue is empty.
fn next_round(shared: &FlusherShared, durable_change: u64) -> Option<FlushRound> {
    let mut queue = shared.queue.lock();
    let mut timed_out = false;
    while queue.waiters.is_empty()
        && (queue.summary.change_number == durable_change || !timed_out)
        && !queue.is_stopped
    {
        let waited = shared.wake.wait_for(&mut queue, IDLE_FLUSH_INTERVAL);
        timed_out = waited.timed_out();
    }
    queue.take_round(durable_change)
}
