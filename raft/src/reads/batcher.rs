//! Batched read indexes: however many readers there are, one probe at a time.
//!
//! In: readers. Out: a log index that covers every write acknowledged before the reader arrived.
//!
//! A *probe* obtains one read index: on the leader by confirming its leadership with a quorum, on
//! any other node by a request to the leader.
//!
//! Invariants
//! - A reader is served by a probe that *began* after it arrived; one that arrives during a probe
//!   joins the next.
//! - The number of waiting readers is bounded.
//!
//! Source: Ongaro's dissertation §6.4.

use std::{future::Future, time::Duration};

use tokio::{
    sync::{mpsc, oneshot},
    time::timeout,
};

use crate::process::{
    gather::gather,
    metrics::{ReadIndexInstruments, count_as_f64, seconds},
    runtime::Instant,
    tasks::TaskSupervisor,
};

/// Maximum number of queued readers, and of readers in one probe. Further readers get `NoQuorum`.
const MAX_WAITING_READERS: usize = 65_536;

/// Why no read index is available. All but `Fatal` may be retried.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ReadIndexError {
    /// No leader is known, or the queried node is not the leader.
    #[error("no leader")]
    NoLeader,
    /// The leader was not confirmed by a quorum in time, or does not respond.
    #[error("timed out waiting for a quorum")]
    NoQuorum,
    /// Raft has stopped.
    #[error("Raft failed: {0}")]
    Fatal(String),
}

type ReadIndexResult = Result<u64, ReadIndexError>;

/// Batches readers into probes.
#[derive(Clone)]
pub(crate) struct ReadBatcher(mpsc::Sender<oneshot::Sender<ReadIndexResult>>);

impl ReadBatcher {
    /// Spawns the task that runs `probe` for each batch, with a timeout of `probe_timeout`.
    pub(crate) fn spawn<F>(
        probe: impl Fn() -> F + Send + Sync + 'static,
        probe_timeout: Duration,
        metrics: &'static ReadIndexInstruments,
        tasks: &TaskSupervisor,
    ) -> Self
    where
        F: Future<Output = ReadIndexResult> + Send + 'static,
    {
        let (tx, rx) = mpsc::channel(MAX_WAITING_READERS);
        tasks.spawn_critical("read indexes", run(rx, probe, probe_timeout, metrics));
        Self(tx)
    }

    /// An index from a probe that begins after this call.
    pub(crate) async fn read(&self) -> ReadIndexResult {
        let (tx, rx) = oneshot::channel();
        self.0.try_send(tx).map_err(|_| ReadIndexError::NoQuorum)?;
        rx.await.unwrap_or(Err(ReadIndexError::NoLeader))
    }
}

async fn run<F>(
    mut readers: mpsc::Receiver<oneshot::Sender<ReadIndexResult>>,
    probe: impl Fn() -> F + Send + Sync,
    probe_timeout: Duration,
    metrics: &ReadIndexInstruments,
) where
    F: Future<Output = ReadIndexResult> + Send,
{
    let mut batch = Vec::new();
    while readers.recv_many(&mut batch, MAX_WAITING_READERS).await > 0 {
        // Let the other runnable tasks run first, so that their reads join this probe.
        gather(&mut readers, &mut batch, MAX_WAITING_READERS).await;
        // Some readers may have given up.
        batch.retain(|reader| !reader.is_closed());
        if batch.is_empty() {
            continue;
        }

        let started_at = Instant::now();
        let result = timeout(probe_timeout, probe())
            .await
            .unwrap_or(Err(ReadIndexError::NoQuorum));
        match &result {
            Ok(_) => {
                metrics.duration.record(seconds(started_at.elapsed()));
                metrics.readers.record(count_as_f64(batch.len()));
            }
            Err(_) => metrics.failed.increment(1),
        }

        for reader in batch.drain(..) {
            // The reader may have given up.
            drop(reader.send(result.clone()));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    };

    use tokio::sync::Notify;

    use super::*;

    #[tokio::test]
    async fn a_reader_that_arrives_during_a_probe_is_served_by_the_next_probe() {
        let probes = Arc::new(AtomicU64::new(0));
        let go = Arc::new(Notify::new());
        let probe_count = Arc::clone(&probes);
        let wait = Arc::clone(&go);
        let batcher = ReadBatcher::spawn(
            move || {
                let number = probe_count.fetch_add(1, Ordering::SeqCst) + 1;
                let wait = Arc::clone(&wait);
                async move {
                    wait.notified().await;
                    Ok(number)
                }
            },
            Duration::from_secs(5),
            &crate::process::metrics::instruments().quorum_probe,
            &TaskSupervisor::default(),
        );
        let reader = || {
            let batcher = batcher.clone();
            tokio::spawn(async move { batcher.read().await })
        };
        let first = reader();
        while probes.load(Ordering::SeqCst) == 0 {
            tokio::task::yield_now().await;
        }
        let late: Vec<_> = (0..10).map(|_| reader()).collect();
        // Lets the late readers queue up while the first probe still runs.
        for _ in 0..20 {
            tokio::task::yield_now().await;
        }
        go.notify_one();
        assert_eq!(first.await.unwrap(), Ok(1));
        go.notify_one();
        for reader in late {
            assert_eq!(reader.await.unwrap(), Ok(2));
        }
        assert_eq!(probes.load(Ordering::SeqCst), 2);
    }

    #[tokio::test]
    async fn a_hanging_probe_times_out() {
        let batcher = ReadBatcher::spawn(
            std::future::pending::<ReadIndexResult>,
            Duration::from_millis(50),
            &crate::process::metrics::instruments().quorum_probe,
            &TaskSupervisor::default(),
        );
        assert_eq!(batcher.read().await, Err(ReadIndexError::NoQuorum));
    }
}
