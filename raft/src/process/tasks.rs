//! Spawns and supervises the node's background tasks.
//!
//! Invariants
//! - A panic in a critical task is a fatal error that names the task. A node that continued without
//!   watching its disk, tracking its role or accepting peers would only appear healthy.
//! - All tasks spawned here are cancelled when the node shuts down, and shutdown waits up to five
//!   seconds for them.
//!
//! `seeded` gives a task repeatable random numbers in the simulation, and does nothing otherwise.

use std::panic::AssertUnwindSafe;

use futures_util::{FutureExt, future::BoxFuture};
use tokio::sync::watch;
use tokio_util::{sync::CancellationToken, task::TaskTracker};
use tracing::Instrument as _;

use super::runtime::seeded;

/// Spawns tasks and records their failure. Clones share it.
#[derive(Clone, Default)]
pub(crate) struct TaskSupervisor {
    pub(crate) tracker: TaskTracker,
    /// Cancelled when the node shuts down.
    pub(crate) closing: CancellationToken,
    failure: watch::Sender<Option<String>>,
}

impl TaskSupervisor {
    /// Spawns a task whose panic is fatal to the node. Its log lines carry `name`.
    pub(crate) fn spawn_critical(
        &self,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        // Boxed, so that tokio's task code is compiled once for all of them.
        self.spawn_boxed(name, task.boxed());
    }

    fn spawn_boxed(&self, name: &'static str, task: BoxFuture<'static, ()>) {
        let Self {
            tracker,
            closing,
            failure,
        } = self.clone();
        let supervised = async move {
            let guarded = AssertUnwindSafe(seeded(task)).catch_unwind();
            // The panic message has already gone to standard error.
            if let Some(Err(_panic)) = closing.run_until_cancelled(guarded).await {
                failure.send_replace(Some(format!("the task `{name}` panicked")));
            }
        };
        // At level ERROR, so that every log level shows it. Without a parent, because the task
        // outlives its spawner.
        let span = tracing::error_span!(parent: None, "raft", task = name);
        tracker.spawn(supervised.instrument(span));
    }

    /// Spawns a task for one connection. Its panic affects only that connection.
    pub(crate) fn spawn_connection(&self, task: impl Future<Output = ()> + Send + 'static) {
        let closing = self.closing.clone();
        self.tracker
            .spawn(async move { closing.run_until_cancelled(seeded(task)).await });
    }

    /// Reports a fatal error, as the panic of a critical task would. Ignored during shutdown.
    pub(crate) fn fail(&self, reason: String) {
        if !self.closing.is_cancelled() {
            self.failure.send_replace(Some(reason));
        }
    }

    /// Watches for the reason of a fatal error.
    pub(crate) fn failure(&self) -> watch::Receiver<Option<String>> {
        self.failure.subscribe()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_the_panic_of_a_critical_task_is_reported() {
        let tasks = TaskSupervisor::default();
        let mut failure = tasks.failure();
        tasks.spawn_connection(async { panic!("deliberate test panic") });
        tasks.spawn_critical("ends", async {});
        tasks.spawn_critical("goes on", std::future::pending());
        while tasks.tracker.len() > 1 {
            tokio::task::yield_now().await;
        }
        assert_eq!(*failure.borrow_and_update(), None);
        tasks.spawn_critical("watchdog", async { panic!("deliberate test panic") });
        failure.changed().await.unwrap();
        let reason = failure.borrow().clone();
        assert_eq!(reason.as_deref(), Some("the task `watchdog` panicked"));
        tasks.closing.cancel();
        tasks.tracker.close();
        tasks.tracker.wait().await;
    }
}
