//! Timers for metrics.

use std::{
    sync::OnceLock,
    time::{Duration, Instant},
};

use metrics::{Histogram, describe_histogram, histogram};

/// A distribution of durations, for a `static`. It is registered at its first use; after that,
/// recording takes no lock.
pub struct Timer {
    name: &'static str,
    help: &'static str,
    histogram: OnceLock<Histogram>,
}

/// Records its own lifetime in a [`Timer`].
#[must_use]
pub struct TimerGuard {
    timer: &'static Timer,
    started_at: Instant,
}

impl Timer {
    /// Creates a timer. `name` is the dotted metric name, and `help` is its description for
    /// operators.
    #[must_use]
    pub const fn new(name: &'static str, help: &'static str) -> Self {
        Self {
            name,
            help,
            histogram: OnceLock::new(),
        }
    }

    fn histogram(&self) -> &Histogram {
        self.histogram.get_or_init(|| {
            describe_histogram!(self.name, self.help);
            histogram!(self.name)
        })
    }

    /// Exports the timer before its first use, so that monitoring sees the first event as an
    /// increase from 0.
    pub fn register(&self) {
        self.histogram();
    }

    /// Starts a measurement that ends when the guard is dropped.
    pub fn start(&'static self) -> TimerGuard {
        TimerGuard {
            timer: self,
            started_at: Instant::now(),
        }
    }

    /// Records `count` operations that each took `duration`.
    pub fn record(&self, duration: Duration, count: usize) {
        if count > 0 {
            self.histogram().record_many(duration.as_secs_f64(), count);
        }
    }
}

impl Drop for TimerGuard {
    fn drop(&mut self) {
        self.timer.record(self.started_at.elapsed(), 1);
    }
}
