//! Background threads that close or compact databases.
//!
//! Invariant: closing or dropping a state joins these threads, for at most [`JOIN_TIMEOUT`], and
//! none starts afterwards. A process that exits normally while a thread is inside RocksDB dies with
//! SIGABRT, because RocksDB's static objects are destroyed first.

use std::{
    io,
    thread::JoinHandle,
    time::{Duration, Instant},
};

use parking_lot::Mutex;

use crate::process::IS_SIMULATED;

/// Readers of a replaced database may be slow. After this timeout its thread is detached.
const JOIN_TIMEOUT: Duration = Duration::from_secs(5);

/// The background threads of one state.
#[derive(Debug)]
pub(super) struct BackgroundThreads {
    /// `None` once [`BackgroundThreads::join_all`] has been called.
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
    /// Runs `work` on a thread called `name`. Runs it inline if the state is closed, or in the
    /// simulation.
    ///
    /// # Errors
    /// When the thread cannot be spawned.
    pub(super) fn spawn(&self, name: &str, work: impl FnOnce() + Send + 'static) -> io::Result<()> {
        let mut threads = self.threads.lock();
        let running = match threads.as_mut() {
            Some(running) if !IS_SIMULATED => running,
            Some(_) | None => {
                drop(threads);
                work();
                return Ok(());
            }
        };
        running.retain(|thread| !thread.is_finished());
        running.push(
            std::thread::Builder::new()
                .name(name.to_owned())
                .spawn(work)?,
        );
        Ok(())
    }

    /// Joins all threads, waiting at most [`JOIN_TIMEOUT`]. Must not be called from one of them.
    pub(super) fn join_all(&self) {
        let Some(threads) = self.threads.lock().take() else {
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
