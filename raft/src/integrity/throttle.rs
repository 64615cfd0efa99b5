//! Limits the rate at which a blocking thread reads, and lets it be cancelled.
//!
//! Invariant: a busy node reads more slowly, but no load makes the rate fall below a fixed fraction
//! of the configured one, so the work always ends.

use std::{
    io,
    time::{Duration, Instant},
};

/// Bytes between two checks of clock and cancellation.
const SLICE_BYTES: u64 = 128 << 10;
/// Added for each key-value pair or log record: small ones cost processor time, not bandwidth.
const ITEM_COST_BYTES: u64 = 64;
/// Longest sleep without a check of cancellation.
pub(super) const CANCEL_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A node is busy from this rate of *operations*: applied log entries, and reads that it takes part
/// in.
const BUSY_OPERATIONS_PER_SECOND: u128 = 100;
/// Shortest time over which operations are counted.
const LOAD_WINDOW: Duration = Duration::from_millis(100);
/// A busy node divides its read rate by this.
const BUSY_RATE_DIVISOR: u64 = 4;
/// Load lowers no read rate below this: it would save little, and a comparison could time out.
const MIN_BUSY_BYTES_PER_SECOND: u64 = 1 << 20;

/// A read rate in bytes per second that follows the node's load. 0: unlimited.
struct AdaptiveReadRate {
    configured: u64,
    is_busy: bool,
    window_started_at: Instant,
    operations_before_window: u64,
}

impl AdaptiveReadRate {
    fn new(configured: u64, now: Instant, operation_count: u64) -> Self {
        Self {
            configured,
            is_busy: false,
            window_started_at: now,
            operations_before_window: operation_count,
        }
    }

    /// Returns the rate from `now` on, given the node's total number of operations.
    fn update(&mut self, now: Instant, operation_count: u64) -> u64 {
        let window = now.duration_since(self.window_started_at);
        if window >= LOAD_WINDOW {
            let operations = operation_count.saturating_sub(self.operations_before_window);
            self.is_busy =
                u128::from(operations) * 1000 >= BUSY_OPERATIONS_PER_SECOND * window.as_millis();
            self.window_started_at = now;
            self.operations_before_window = operation_count;
        }
        if self.is_busy && self.configured > MIN_BUSY_BYTES_PER_SECOND {
            (self.configured / BUSY_RATE_DIVISOR).max(MIN_BUSY_BYTES_PER_SECOND)
        } else {
            self.configured
        }
    }
}

/// Whether a read has completed a slice of [`SLICE_BYTES`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ThrottleSlice {
    Continues,
    Ended,
}

/// Limits the read rate of one scrub (verification of checksums) or digest (hash of the state), and
/// checks for its cancellation.
pub(super) struct ScrubThrottle<'a> {
    rate: AdaptiveReadRate,
    operation_count: Box<dyn Fn() -> u64 + 'a>,
    is_cancelled: &'a dyn Fn() -> bool,
    slice_started_at: Instant,
    slice_bytes: u64,
}

impl<'a> ScrubThrottle<'a> {
    /// `operation_count` returns the node's total number of operations.
    pub(super) fn new(
        bytes_per_second: u64,
        operation_count: impl Fn() -> u64 + 'a,
        is_cancelled: &'a dyn Fn() -> bool,
    ) -> Self {
        Self {
            rate: AdaptiveReadRate::new(bytes_per_second, Instant::now(), operation_count()),
            operation_count: Box::new(operation_count),
            is_cancelled,
            slice_started_at: Instant::now(),
            slice_bytes: 0,
        }
    }

    /// Keeps the configured rate on a busy node.
    pub(super) fn ignore_load(&mut self) {
        self.operation_count = Box::new(|| 0);
    }

    /// Accounts for one key-value pair or log record, and sleeps at the end of a slice. A slice
    /// that took longer than the rate requires does not let later ones go faster.
    pub(super) fn consume(&mut self, bytes: usize) -> io::Result<ThrottleSlice> {
        self.slice_bytes += bytes as u64 + ITEM_COST_BYTES;
        if self.slice_bytes < SLICE_BYTES {
            return Ok(ThrottleSlice::Continues);
        }
        let bytes_per_second = self.rate.update(Instant::now(), (self.operation_count)());
        let micros = (self.slice_bytes * 1_000_000).checked_div(bytes_per_second);
        let slice_duration = Duration::from_micros(micros.unwrap_or(0));
        loop {
            self.check_not_cancelled()?;
            let remaining = slice_duration.saturating_sub(self.slice_started_at.elapsed());
            if remaining.is_zero() {
                self.slice_started_at = Instant::now();
                self.slice_bytes = 0;
                return Ok(ThrottleSlice::Ended);
            }
            std::thread::sleep(remaining.min(CANCEL_POLL_INTERVAL));
        }
    }

    pub(super) fn check_not_cancelled(&self) -> io::Result<()> {
        if (self.is_cancelled)() {
            return Err(io::Error::other("the verification was cancelled"));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn the_rate_follows_the_load_of_the_last_window() {
        let start = Instant::now();
        let mut rate = AdaptiveReadRate::new(8 * MIB, start, 5000);
        for (millis, operation_count, expected) in [
            (100, 5009, 8 * MIB),
            (150, 5019, 8 * MIB),
            (200, 5019, 2 * MIB),
            (250, 5019, 2 * MIB),
            (1200, 5118, 8 * MIB),
            // A count that goes back is no load.
            (1300, 0, 8 * MIB),
        ] {
            let now = start + Duration::from_millis(millis);
            assert_eq!(rate.update(now, operation_count), expected, "{millis}");
        }
    }

    #[test]
    fn the_highest_load_leaves_a_quarter_and_spares_low_and_unlimited_rates() {
        let start = Instant::now();
        for (configured, expected) in [(0, 0), (3, 3), (2 * MIB, MIB), (64 * MIB, 16 * MIB)] {
            let mut rate = AdaptiveReadRate::new(configured, start, 0);
            assert_eq!(rate.update(start + LOAD_WINDOW, u64::MAX), expected);
        }
    }
}
