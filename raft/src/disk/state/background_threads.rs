//! Background threads that close or compact databases.
//!
//! In: work. Out: a thread for each, and an end of all of them.
//!
//! Invariant
//! - Who has closed or dropped a state has waited for them, and none starts later: a process that ends in the ordinary way under a
//!   thread that is in RocksDB ends by SIGABRT, since RocksDB's own static objects go first.

use std::{
    io,
    sync::Mutex,
    thread::JoinHandle,
    time::{Duration, Instant},
};

use crate::process::{IS_SIMULATED, lock};

/// Readers of a replaced database may be slow; then its thread goes on alone.
const JOIN_TIMEOUT: Duration = Duration::from_secs(5);

/// The helpers of one state.
#[derive(Debug)]
pub(super) struct BackgroundThreads {
    /// `None` once they are to end.
    threads: Mutex<Option<Vec<JoinHandle<()>>>>,
}

impl Default for BackgroundThreads {
    fn default() -> Self {
        Self {
            threads: Mutex::new(Some(Vec::new())),
        }
    }
}

impl BackgroundThreads {
    /// Does `work` on a thread called `name`, or here when the state is gone.
    ///
    /// # Errors
    /// When there can be no more threads.
    pub(super) fn spawn(&self, name: &str, work: impl FnOnce() + Send + 'static) -> io::Result<()> {
        let mut threads = lock(&self.threads);
        let Some(running) = threads.as_mut().filter(|_| !IS_SIMULATED) else {
            drop(threads);
            work();
            return Ok(());
        };
        running.retain(|thread| !thread.is_finished());
        running.push(
            std::thread::Builder::new()
                .name(name.to_owned())
                .spawn(work)?,
        );
        Ok(())
    }

    /// Waits until all have ended, a few seconds at most. Not to be called by one of them.
    pub(super) fn join_all(&self) {
        let Some(threads) = lock(&self.threads).take() else {
            return;
        };
        let deadline = Instant::now() + JOIN_TIMEOUT;
        for thread in threads {
            while !thread.is_finished() {
                if Instant::now() >= deadline {
                    tracing::warn!(
                        "a replaced state is still in use; it closes when the reads finish"
                    );
                    return;
                }
                std::thread::sleep(Duration::from_millis(1));
            }
            if thread.join().is_err() {
                tracing::error!("a state cleanup thread panicked");
            }
        }
    }
}
