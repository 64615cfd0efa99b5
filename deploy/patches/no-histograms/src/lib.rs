//! A stub for `base2histogram`, a dependency of openraft. When the real crate (0.2.4) creates its
//! first histogram, it builds lookup tables for all sixteen precisions: 25 MiB, for as long as the
//! process lives. openraft always records into histograms, but exposes them only with its feature
//! `runtime-stats`, which is off; Strongroom's Raft metrics are in `raft/src/process/metrics.rs`.
//!
//! This is just enough for openraft to compile without that feature. Remove it, and its patch in
//! `Cargo.toml`, to use the feature or when the real crate builds only the table that is asked for.

use std::{fmt, marker::PhantomData};

/// A histogram that discards all samples.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Histogram<T = ()>(PhantomData<T>);

impl<T> Histogram<T> {
    /// An empty histogram.
    #[must_use]
    pub fn new() -> Self {
        Self(PhantomData)
    }

    /// Drops the value.
    pub fn record(&mut self, _value: u64) {}

    /// Drops the values.
    pub fn record_n(&mut self, _value: u64, _times: u64) {}

    /// The statistics of an empty histogram.
    #[must_use]
    pub fn percentile_stats(&self) -> PercentileStats {
        PercentileStats::default()
    }
}

/// A sample count and percentiles, which are always zero.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[expect(missing_docs, reason = "named as openraft names them")]
pub struct PercentileStats {
    pub samples: u64,
    pub p50: u64,
    pub p90: u64,
    pub p99: u64,
    pub p99_9: u64,
}

impl fmt::Display for PercentileStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("not recorded")
    }
}

/// A chart that draws nothing.
#[derive(Debug, Default)]
pub struct AsciiChart;

impl AsciiChart {
    /// An empty chart.
    #[must_use]
    pub fn new() -> Self {
        Self
    }

    /// Discards the histogram, and returns the chart unchanged.
    #[must_use]
    pub fn add(self, _name: &str, _histogram: Histogram) -> Self {
        self
    }
}
