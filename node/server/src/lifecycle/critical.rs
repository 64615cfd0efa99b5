//! Runs the tasks without which an unsealed node must not continue.

use std::panic::AssertUnwindSafe;

use futures_util::{FutureExt as _, future::BoxFuture};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tracing::Instrument as _;

use crate::process::task_span;

/// Runs tasks until `stop` is cancelled, and reports a panic of any of them.
pub(super) struct CriticalTasks {
    stop: CancellationToken,
    /// The name of the task that has panicked.
    panicked: watch::Sender<Option<&'static str>>,
}

impl CriticalTasks {
    pub(super) fn new(stop: CancellationToken) -> Self {
        Self {
            stop,
            panicked: watch::Sender::default(),
        }
    }

    /// Runs `task` in a span that adds `name` to its log lines. If it panics, the node stops
    /// ([`CriticalTasks::panicked`]).
    pub(super) fn spawn(
        &self,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        // Boxed, so that tokio's task code is compiled once for all of them.
        self.spawn_boxed(name, task.boxed());
    }

    fn spawn_boxed(&self, name: &'static str, task: BoxFuture<'static, ()>) {
        let panicked = self.panicked.clone();
        let stop = self.stop.clone();
        let span = task_span(name);
        tokio::spawn(async move {
            let guarded = AssertUnwindSafe(task.instrument(span)).catch_unwind();
            // The panic message has already been printed to standard error.
            if let Some(Err(_panic)) = stop.run_until_cancelled(guarded).await {
                panicked.send_replace(Some(name));
            }
        });
    }

    /// Resolves when a task has panicked, with its name.
    pub(super) async fn panicked(&self) -> &'static str {
        let mut panicked = self.panicked.subscribe();
        loop {
            if let Some(name) = *panicked.borrow_and_update() {
                return name;
            }
            if panicked.changed().await.is_err() {
                // Unreachable, because `self` owns the sender.
                std::future::pending().await
            }
        }
    }
}
