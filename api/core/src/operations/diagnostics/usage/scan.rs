//! Scans of stored names that are paced: they pause regularly to limit their load.
//!
//! Invariant: a scan holds one page of names, and no lock or database iterator between pages. So it
//! is not a consistent view: concurrent writes may or may not be counted.

use std::time::{Duration, Instant};

use bytes::Bytes;

use crate::storage::{Storage, StorageError};

/// The number of names that are read at once.
const PAGE_SIZE: usize = 512;
/// A scan pauses once it has worked for this long.
const WORK_SLICE: Duration = Duration::from_millis(1);
/// A pause is this many times as long as the work before it.
const PAUSE_FACTOR: u32 = 9;
/// Caps the pause, because the work is measured in elapsed time, which on a busy node is mostly
/// spent waiting to be scheduled.
const MAX_PAUSE: Duration = Duration::from_millis(250);

/// Reads storage in the background, and sleeps for about nine tenths of the time.
pub(super) struct PacedScanner<'a> {
    pub(super) storage: &'a Storage,
    resumed_at: Instant,
}

impl<'a> PacedScanner<'a> {
    pub(super) fn new(storage: &'a Storage) -> Self {
        Self {
            storage,
            resumed_at: Instant::now(),
        }
    }

    /// Pauses if the scan has worked for [`WORK_SLICE`] since the last pause.
    pub(super) async fn pace(&mut self) {
        let worked = self.resumed_at.elapsed();
        if worked >= WORK_SLICE {
            tokio::time::sleep(worked.saturating_mul(PAUSE_FACTOR).min(MAX_PAUSE)).await;
            self.resumed_at = Instant::now();
        }
    }

    /// Returns the stored keys under `folder` that follow `cursor`, and advances it. The result is
    /// empty at the end.
    pub(super) async fn next_page(
        &mut self,
        folder: &str,
        cursor: &mut Option<Bytes>,
    ) -> Result<Vec<Bytes>, StorageError> {
        self.pace().await;
        let keys = self
            .storage
            .keys_after(folder, cursor.as_deref(), PAGE_SIZE);
        let keys = keys.await?;
        if let Some(last) = keys.last() {
            *cursor = Some(last.clone());
        }
        Ok(keys)
    }

    /// The number of values under `folder`, at any depth. Reads none of them.
    pub(super) async fn count(&mut self, folder: &str) -> Result<usize, StorageError> {
        self.count_except(folder, None).await
    }

    /// Like [`PacedScanner::count`], but skips the subfolder named `except`.
    pub(super) async fn count_except(
        &mut self,
        folder: &str,
        except: Option<&str>,
    ) -> Result<usize, StorageError> {
        let barrier = self.storage.barrier();
        let skipped = except.map(|name| barrier.prefix(&format!("{folder}/{name}")));
        let skipped = skipped.transpose()?;
        let is_skipped = |key: &Bytes| {
            skipped
                .as_ref()
                .is_some_and(|prefix| key.starts_with(prefix))
        };

        let mut count = 0;
        let mut cursor = None;
        loop {
            let keys = self.next_page(folder, &mut cursor).await?;
            count += keys.iter().filter(|key| !is_skipped(key)).count();
            if keys.len() < PAGE_SIZE {
                return Ok(count);
            }
            if let Some(last) = keys.last().filter(|key| is_skipped(key)) {
                cursor = Some(barrier.child(folder, last)?.skip_to.into());
            }
        }
    }
}
