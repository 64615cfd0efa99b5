//! Limits the rate at which a blocking thread reads, and lets it be cancelled.

use std::{
    io,
    time::{Duration, Instant},
};

/// Bytes between two checks of clock and cancellation.
const SLICE: u64 = 128 << 10;
/// Added for each row: small rows cost processor time, not bandwidth.
const ROW_COST: u64 = 64;
/// Longest sleep without a check of cancellation.
pub(super) const POLL: Duration = Duration::from_millis(50);

/// See the module's description.
pub(super) struct Throttle<'a> {
    /// 0: unlimited.
    bytes_per_second: u64,
    is_cancelled: &'a dyn Fn() -> bool,
    slice_began: Instant,
    slice_bytes: u64,
}

impl<'a> Throttle<'a> {
    pub(super) fn new(bytes_per_second: u64, is_cancelled: &'a dyn Fn() -> bool) -> Self {
        Self {
            bytes_per_second,
            is_cancelled,
            slice_began: Instant::now(),
            slice_bytes: 0,
        }
    }

    /// Accounts for one row or record, and returns whether it has ended a slice. Time in which nothing was read earns no burst.
    pub(super) fn spend(&mut self, bytes: usize) -> io::Result<bool> {
        self.slice_bytes += bytes as u64 + ROW_COST;
        if self.slice_bytes < SLICE {
            return Ok(false);
        }
        let micros = (self.slice_bytes * 1_000_000).checked_div(self.bytes_per_second);
        let length = Duration::from_micros(micros.unwrap_or(0));
        loop {
            self.check()?;
            let left = length.saturating_sub(self.slice_began.elapsed());
            if left.is_zero() {
                (self.slice_began, self.slice_bytes) = (Instant::now(), 0);
                return Ok(true);
            }
            std::thread::sleep(left.min(POLL));
        }
    }

    pub(super) fn check(&self) -> io::Result<()> {
        if (self.is_cancelled)() {
            return Err(io::Error::other("the verification was cancelled"));
        }
        Ok(())
    }
}
