//! Measures how long the log's syncs take, as an input to `health`.

use crate::process::runtime::Instant;
use std::{
    collections::VecDeque,
    sync::atomic::{AtomicU32, AtomicU64, Ordering},
    time::Duration,
};

/// Length of the window over which the median is computed.
const WINDOW_SECONDS: usize = 10;

/// With fewer syncs in the window, there is no median.
const MIN_SAMPLES: u32 = 5;

/// Number of histogram buckets. Their bounds are powers of two, in microseconds.
const BUCKET_COUNT: usize = 32;

/// Histogram of sync durations, written by the flusher thread and read once a second.
#[derive(Debug)]
pub(crate) struct SyncTimes {
    start: Instant,
    counts: [AtomicU32; BUCKET_COUNT],
    /// Microseconds from `start` to the beginning of the sync in flight, plus one; 0: there is
    /// none.
    in_flight_since_us: AtomicU64,
}

impl Default for SyncTimes {
    fn default() -> Self {
        Self {
            start: Instant::now(),
            counts: std::array::from_fn(|_| AtomicU32::new(0)),
            in_flight_since_us: AtomicU64::new(0),
        }
    }
}

pub(crate) fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

/// Bucket `i` holds durations above 2^(i-1) µs and not above 2^i µs.
fn bucket_index(time_us: u64) -> usize {
    let bits = u64::BITS - time_us.saturating_sub(1).leading_zeros();
    usize::try_from(bits).map_or(BUCKET_COUNT - 1, |bits| bits.min(BUCKET_COUNT - 1))
}

impl SyncTimes {
    pub(crate) fn begin(&self) {
        let now = micros(self.start.elapsed());
        self.in_flight_since_us.store(now + 1, Ordering::Relaxed);
    }

    pub(crate) fn end(&self, elapsed: Duration) {
        self.in_flight_since_us.store(0, Ordering::Relaxed);
        if let Some(count) = self.counts.get(bucket_index(micros(elapsed))) {
            count.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Age of the sync in flight, in microseconds; 0: there is none.
    pub(crate) fn in_flight_us(&self) -> u64 {
        match self.in_flight_since_us.load(Ordering::Relaxed) {
            0 => 0,
            started_us => micros(self.start.elapsed()).saturating_sub(started_us - 1),
        }
    }

    /// Returns and resets the counts of the syncs that finished since the last call.
    fn take_counts(&self) -> [u32; BUCKET_COUNT] {
        let mut counts = [0; BUCKET_COUNT];
        for (slot, count) in counts.iter_mut().zip(&self.counts) {
            *slot = count.swap(0, Ordering::Relaxed);
        }
        counts
    }
}

/// One histogram for each of the last [`WINDOW_SECONDS`] seconds.
#[derive(Debug, Default)]
pub(crate) struct SyncHistogramWindow(VecDeque<[u32; BUCKET_COUNT]>);

impl SyncHistogramWindow {
    /// Advances the window by one second. Returns the median in microseconds, as a power of two, if
    /// there are enough samples.
    pub(crate) fn advance_and_median_us(&mut self, times: &SyncTimes) -> Option<u64> {
        self.0.push_back(times.take_counts());
        while self.0.len() > WINDOW_SECONDS {
            self.0.pop_front();
        }

        let mut sums = [0u32; BUCKET_COUNT];
        for second in &self.0 {
            for (sum, count) in sums.iter_mut().zip(second) {
                *sum = sum.saturating_add(*count);
            }
        }
        let total = sums.iter().fold(0u32, |running_total, sum| {
            running_total.saturating_add(*sum)
        });
        if total < MIN_SAMPLES {
            return None;
        }

        let mut cumulative = 0;
        for (power, sum) in sums.iter().enumerate() {
            cumulative += sum;
            if cumulative >= total.div_ceil(2) {
                return Some(1 << power);
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_median_needs_enough_samples_within_the_window() {
        let times = SyncTimes::default();
        let mut window = SyncHistogramWindow::default();
        assert_eq!(
            window.advance_and_median_us(&times),
            None,
            "nothing was synced"
        );
        (0..4).for_each(|_| times.end(Duration::from_micros(100)));
        assert_eq!(
            window.advance_and_median_us(&times),
            None,
            "too few samples"
        );
        (0..4).for_each(|_| times.end(Duration::from_millis(200)));
        assert_eq!(window.advance_and_median_us(&times), Some(128));
        (0..4).for_each(|_| times.end(Duration::from_millis(200)));
        assert_eq!(window.advance_and_median_us(&times), Some(1 << 18));
        for _ in 0..WINDOW_SECONDS {
            window.advance_and_median_us(&times);
        }
        assert_eq!(
            window.advance_and_median_us(&times),
            None,
            "all samples have left the window"
        );
    }

    #[test]
    fn the_age_of_a_sync_is_reported_while_it_is_in_flight() {
        let mut times = SyncTimes::default();
        let Some(start) = Instant::now().checked_sub(Duration::from_secs(3)) else {
            return;
        };
        times.start = start;
        times.in_flight_since_us.store(1, Ordering::Relaxed);
        assert!(times.in_flight_us() >= 3_000_000);
        times.end(Duration::from_secs(3));
        assert_eq!(times.in_flight_us(), 0);
    }
}
