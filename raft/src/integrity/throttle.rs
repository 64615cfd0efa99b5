//! Limits the rate at which a blocking thread reads, and lets it be cancelled.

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

/// Whether a read has completed a slice of [`SLICE_BYTES`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ThrottleSlice {
    Continues,
    Ended,
}

/// Limits the read rate of one scrub (verification of checksums) or digest (hash of the state), and
/// checks for its cancellation.
pub(super) struct ScrubThrottle<'a> {
    /// 0: unlimited.
    bytes_per_second: u64,
    is_cancelled: &'a dyn Fn() -> bool,
    slice_started_at: Instant,
    slice_bytes: u64,
}

impl<'a> ScrubThrottle<'a> {
    pub(super) fn new(bytes_per_second: u64, is_cancelled: &'a dyn Fn() -> bool) -> Self {
        Self {
            bytes_per_second,
            is_cancelled,
            slice_started_at: Instant::now(),
            slice_bytes: 0,
        }
    }

    /// Accounts for one key-value pair or log record, and sleeps at the end of a slice. A slice
    /// that took longer than the rate requires does not let later ones go faster.
    pub(super) fn consume(&mut self, bytes: usize) -> io::Result<ThrottleSlice> {
        self.slice_bytes += bytes as u64 + ITEM_COST_BYTES;
        if self.slice_bytes < SLICE_BYTES {
            return Ok(ThrottleSlice::Continues);
        }
        let micros = (self.slice_bytes * 1_000_000).checked_div(self.bytes_per_second);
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
