//! Decides when the leader scans a queue in storage again.
//!
//! A scan steps over RocksDB's tombstones of all entries that have left the queue since the last
//! compaction. After a bulk revocation, even an empty queue is therefore slow to scan, and it stays
//! so for as long as little is written.

use std::time::{Duration, Instant};

/// A read that takes up to this long causes no pause.
const NORMAL_READ_DURATION: Duration = Duration::from_millis(10);
/// The pause after a scan, as a multiple of the time by which its reads exceeded
/// [`NORMAL_READ_DURATION`].
const PAUSE_FACTOR: u32 = 50;
const MAX_PAUSE: Duration = Duration::from_secs(5);

/// Paces the scans of one queue.
#[derive(Default)]
pub(super) struct ScanPacer {
    /// The applied log index when the last scan began.
    applied: u64,
    /// The last scan left nothing to do.
    is_idle: bool,
    excess_read_time: Duration,
    not_before: Option<Instant>,
}

impl ScanPacer {
    /// Begins a scan, unless it is too early, or nothing was written since one that left nothing to
    /// do.
    pub(super) fn try_begin(&mut self, applied: u64) -> bool {
        let is_early = self
            .not_before
            .is_some_and(|not_before| Instant::now() < not_before);
        if is_early || (self.is_idle && self.applied == applied) {
            return false;
        }
        *self = Self {
            applied,
            ..Self::default()
        };
        true
    }

    /// Runs one read of the scan, and adds its excess time to the next pause.
    pub(super) async fn timed_read<T>(&mut self, read: impl Future<Output = T>) -> T {
        let started_at = Instant::now();
        let output = read.await;
        self.excess_read_time += started_at.elapsed().saturating_sub(NORMAL_READ_DURATION);
        output
    }

    /// Ends the scan. `is_idle` means that it has left nothing to do.
    pub(super) fn end(&mut self, is_idle: bool) {
        let pause = self
            .excess_read_time
            .saturating_mul(PAUSE_FACTOR)
            .min(MAX_PAUSE);
        self.is_idle = is_idle;
        self.not_before = Some(Instant::now() + pause);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_complete_scan_without_results_waits_for_a_write() {
        let mut poll = ScanPacer::default();
        assert!(poll.try_begin(7));
        // That scan has failed, so `end` was not called.
        assert!(poll.try_begin(7));
        poll.end(false);
        assert!(poll.try_begin(7));
        poll.end(true);
        assert!(!poll.try_begin(7));
        assert!(poll.try_begin(8));
    }
}
