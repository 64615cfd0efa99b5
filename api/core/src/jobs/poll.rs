//! Decides when the leader scans a queue in storage again.
//!
//! A scan steps over the tombstones of all that has left the queue since the last compaction. After a bulk revocation, even an empty queue
//! is therefore slow to scan, and it stays so for as long as little is written.

use std::time::{Duration, Instant};

/// A read that takes up to this long causes no pause.
const USUAL: Duration = Duration::from_millis(10);
/// The pause after a scan, as a multiple of the time by which its reads exceeded [`USUAL`].
const PAUSE_FACTOR: u32 = 50;
const LONGEST_PAUSE: Duration = Duration::from_secs(5);

/// The pace of one queue's scans.
#[derive(Default)]
pub(super) struct Poll {
    /// The applied log index when the last scan began.
    applied: u64,
    /// The last scan left nothing to do.
    is_idle: bool,
    excess: Duration,
    not_before: Option<Instant>,
}

impl Poll {
    /// Begins a scan, unless it is too early, or nothing was written since one that left nothing to do.
    pub(super) fn begin(&mut self, applied: u64) -> bool {
        let is_early = self.not_before.is_some_and(|at| Instant::now() < at);
        if is_early || (self.is_idle && self.applied == applied) {
            return false;
        }
        *self = Self {
            applied,
            ..Self::default()
        };
        true
    }

    /// Runs one read of the scan.
    pub(super) async fn read<T>(&mut self, read: impl Future<Output = T>) -> T {
        let began = Instant::now();
        let found = read.await;
        self.excess += began.elapsed().saturating_sub(USUAL);
        found
    }

    /// Ends the scan. `is_idle`: it leaves nothing to do.
    pub(super) fn end(&mut self, is_idle: bool) {
        let pause = self.excess.saturating_mul(PAUSE_FACTOR).min(LONGEST_PAUSE);
        self.is_idle = is_idle;
        self.not_before = Some(Instant::now() + pause);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_complete_scan_without_results_waits_for_a_write() {
        let mut poll = Poll::default();
        assert!(poll.begin(7));
        // It failed.
        assert!(poll.begin(7));
        poll.end(false);
        assert!(poll.begin(7));
        poll.end(true);
        assert!(!poll.begin(7));
        assert!(poll.begin(8));
    }
}
