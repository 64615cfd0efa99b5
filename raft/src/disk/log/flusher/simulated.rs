//! Runs the flusher as a task of the simulation: a round reaches the files only after the simulated
//! disk's latency, so a crash before that loses it.
//!
//! A *round* is one group commit. A *planted* bug is one that a test enables, to show that the
//! simulation detects it.

use std::{io, thread::JoinHandle};

use tokio::{sync::Notify, time::timeout};

use super::{FlushWorker, IDLE_FLUSH_INTERVAL, complete_all};
use crate::process::simulated::{Bug, Instant, Process};

pub(super) type Wake = Notify;

/// There is no thread to join: what is queued when the log closes is lost, as in a crash.
pub(super) fn start(worker: FlushWorker) -> io::Result<Option<JoinHandle<()>>> {
    tokio::spawn(run(worker, Process::current()));
    Ok(None)
}

async fn run(mut worker: FlushWorker, process: Process) {
    while !worker.shared.queue.lock().is_stopped {
        let _woken_or_idle = timeout(IDLE_FLUSH_INTERVAL, worker.shared.wake.notified()).await;
        let Some(mut round) = worker.shared.queue.lock().take_round(worker.durable_change) else {
            continue;
        };
        if Bug::AckBeforeSync.is_planted() {
            complete_all(std::mem::take(&mut round.waiters), None);
        }
        let began = Instant::now();
        worker.sync_times.begin();
        process.disk_latency().await;
        if worker.shared.queue.lock().is_stopped || !worker.flush(round, began) {
            return;
        }
    }
}
