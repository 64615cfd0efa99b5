//! Stores the counters, gauges and histograms of the process as atomics. The maps are used only to
//! register and to read them.
//!
//! Invariants
//! - Recording through a handle takes no lock and does not allocate.
//! - A name has at most [`MAX_SERIES_PER_NAME`] series, plus one overflow series for all further
//!   labels, so that labels for mounts or namespaces cannot crowd out other metrics.
//! - A route timer measures one operation on one mount, and has the mount's path in its name. There
//!   are at most [`MAX_ROUTE_TIMERS`], plus one overflow timer for each operation. A timer without
//!   a live handle is dropped at the end of an interval.
//! - Once a metric type has [`MAX_SERIES`] series, further ones are not recorded, except for route
//!   timers.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use metrics::{
    Counter, Gauge, Histogram, HistogramFn, Key, KeyName, Metadata, Recorder, SharedString, Unit,
};
use parking_lot::Mutex;
use strongroom_core::{mounts::ROUTE_METRICS, usage::OVERFLOW};

/// Maximum number of series of each metric type, enough for all that the code can register.
const MAX_SERIES: usize = 4096;
/// Series of one name that keep their own labels.
const MAX_SERIES_PER_NAME: usize = 256;
/// Route timers that keep their own names.
const MAX_ROUTE_TIMERS: usize = 512;
/// A route timer with a longer name is recorded in the overflow timer.
const MAX_ROUTE_NAME_BYTES: usize = 256;
/// Four buckets for each power of two, from 2^-24 (60 ns, for a value in seconds) to 2^32.
const BUCKET_COUNT: usize = 56 * 4;
/// The exponent and the top two mantissa bits of the `f64` 2^-24.
const FIRST_BUCKET_BITS: u64 = (1023 - 24) << 2;
/// Number of past intervals to retain: one minute, as in go-metrics.
const RETAINED_INTERVALS: usize = 6;

/// The dotted name and the labels of a series.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct MetricSeries {
    pub name: String,
    pub labels: Vec<(String, String)>,
}

impl MetricSeries {
    /// The series of `name` without labels.
    pub(super) fn unlabelled(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            labels: Vec::new(),
        }
    }

    fn is_route(&self) -> bool {
        self.name.starts_with(ROUTE_METRICS)
    }

    fn from_key(key: &Key) -> Self {
        let label = |label: &metrics::Label| (label.key().to_owned(), label.value().to_owned());
        Self {
            name: key.name().to_owned(),
            labels: key.labels().map(label).collect(),
        }
    }
}

/// A histogram with logarithmic buckets, so that quantiles are accurate to a quarter of a power of
/// two.
struct HistogramBuckets {
    counts: [AtomicU64; BUCKET_COUNT],
    /// The bits of an `f64`.
    sum: AtomicU64,
}

impl Default for HistogramBuckets {
    fn default() -> Self {
        Self {
            counts: std::array::from_fn(|_| AtomicU64::new(0)),
            sum: AtomicU64::new(0),
        }
    }
}

/// Bucket `i` holds the values above the upper bound of bucket `i - 1`, up to and including its
/// own.
fn bucket_index(value: f64) -> usize {
    if value.is_nan() || value <= 0.0 {
        return 0;
    }
    let high_bits = (value.to_bits() - 1) >> 50;
    usize::try_from(high_bits.saturating_sub(FIRST_BUCKET_BITS))
        .map_or(BUCKET_COUNT - 1, |i| i.min(BUCKET_COUNT - 1))
}

/// The largest value of bucket `i`.
fn bucket_upper_bound(i: usize) -> f64 {
    f64::from_bits((FIRST_BUCKET_BITS + i as u64 + 1) << 50)
}

impl HistogramFn for HistogramBuckets {
    fn record(&self, value: f64) {
        self.record_many(value, 1);
    }

    fn record_many(&self, value: f64, times: usize) {
        let times = u32::try_from(times).unwrap_or(u32::MAX);
        if let Some(count) = self.counts.get(bucket_index(value)) {
            count.fetch_add(times.into(), Ordering::Relaxed);
        }
        let total = value * f64::from(times);
        let add = |sum: u64| Some((f64::from_bits(sum) + total).to_bits());
        // Cannot fail, because `add` never returns `None`.
        let _ = self
            .sum
            .try_update(Ordering::Relaxed, Ordering::Relaxed, add);
    }
}

/// A histogram at one point in time, or the difference between two such snapshots.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct HistogramSnapshot {
    counts: Vec<u64>,
    pub count: u64,
    pub sum: f64,
}

impl HistogramSnapshot {
    fn from_buckets(buckets: &HistogramBuckets) -> Self {
        let counts: Vec<u64> = buckets
            .counts
            .iter()
            .map(|count| count.load(Ordering::Relaxed))
            .collect();
        Self {
            count: counts.iter().sum(),
            counts,
            sum: f64::from_bits(buckets.sum.load(Ordering::Relaxed)),
        }
    }

    /// The samples recorded since `earlier`.
    pub fn since(&self, earlier: Option<&Self>) -> Self {
        let Some(earlier) = earlier else {
            return self.clone();
        };
        let pairs = self.counts.iter().zip(&earlier.counts);
        Self {
            counts: pairs
                .map(|(current, previous)| current.saturating_sub(*previous))
                .collect(),
            count: self.count.saturating_sub(earlier.count),
            sum: (self.sum - earlier.sum).max(0.0),
        }
    }

    /// The samples of both snapshots combined.
    pub(crate) fn merged_with(&self, other: &Self) -> Self {
        if self.counts.is_empty() {
            return other.clone();
        }
        let pairs = self.counts.iter().zip(&other.counts);
        Self {
            counts: pairs.map(|(a, b)| a + b).collect(),
            count: self.count + other.count,
            sum: self.sum + other.sum,
        }
    }

    /// The number of samples up to and including `limit`, which must be a bucket bound. Every power
    /// of two is one.
    pub(crate) fn count_up_to(&self, limit: f64) -> u64 {
        let included = self.counts.iter().take(bucket_index(limit) + 1);
        included.sum()
    }

    /// The upper bound of the bucket that contains the quantile `fraction`, or `None` if there are
    /// no samples.
    pub fn quantile(&self, fraction: f64) -> Option<f64> {
        #[expect(
            clippy::cast_precision_loss,
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            reason = "counts of samples"
        )]
        let rank = ((self.count as f64 * fraction).ceil() as u64).max(1);
        let mut cumulative = 0;
        for (i, count) in self.counts.iter().enumerate() {
            cumulative += count;
            if cumulative >= rank {
                return Some(bucket_upper_bound(i));
            }
        }
        None
    }

    /// The upper bound and the count of each bucket that has samples.
    pub(crate) fn used_buckets(&self) -> impl Iterator<Item = (f64, u64)> {
        let used = self
            .counts
            .iter()
            .enumerate()
            .filter(|(_, count)| **count > 0);
        used.map(|(i, count)| (bucket_upper_bound(i), *count))
    }

    /// The mean and the standard deviation. The latter is estimated from the bucket bounds.
    pub(crate) fn mean_and_stddev(&self) -> (f64, f64) {
        if self.count == 0 {
            return (0.0, 0.0);
        }
        #[expect(clippy::cast_precision_loss, reason = "counts of samples")]
        let as_f64 = |count: u64| count as f64;
        let total = as_f64(self.count);
        let mean = self.sum / total;
        let square =
            |(i, count): (usize, &u64)| (bucket_upper_bound(i) - mean).powi(2) * as_f64(*count);
        let squares: f64 = self.counts.iter().enumerate().map(square).sum();
        (mean, (squares / total).sqrt())
    }
}

/// The values of all metrics at one point in time.
#[derive(Clone, Debug, Default)]
pub struct MetricsSnapshot {
    /// Milliseconds since the Unix epoch.
    pub timestamp_ms: u64,
    pub counters: BTreeMap<MetricSeries, u64>,
    pub gauges: BTreeMap<MetricSeries, f64>,
    /// Exported as histograms, or as summaries under Vault's names.
    pub distributions: BTreeMap<MetricSeries, HistogramSnapshot>,
}

impl MetricsSnapshot {
    /// The state when recording started, at `started_ms`.
    pub(crate) fn at_start(started_ms: u64) -> Self {
        Self {
            timestamp_ms: started_ms,
            ..Self::default()
        }
    }
}

/// All registered metrics, with their help texts and the snapshots of recent intervals.
#[derive(Default)]
pub struct MetricsRegistry {
    counters: Mutex<BTreeMap<MetricSeries, Arc<AtomicU64>>>,
    gauges: Mutex<BTreeMap<MetricSeries, Arc<AtomicU64>>>,
    distributions: Mutex<BTreeMap<MetricSeries, Arc<HistogramBuckets>>>,
    help: Mutex<BTreeMap<String, String>>,
    history: Mutex<VecDeque<MetricsSnapshot>>,
}

/// Returns the metric for `key`, registering it if necessary, or `None` if [`MAX_SERIES`] is
/// reached.
fn get_or_register<T: Default>(
    metrics: &Mutex<BTreeMap<MetricSeries, Arc<T>>>,
    key: &Key,
) -> Option<Arc<T>> {
    let mut series = MetricSeries::from_key(key);
    let mut metrics = metrics.lock();
    if let Some(existing) = metrics.get(&series) {
        return Some(Arc::clone(existing));
    }

    // If this name already has its maximum number of series, use its overflow series.
    let from_name = metrics.range(MetricSeries::unlabelled(&series.name)..);
    let last_allowed = from_name
        .map(|(existing, _)| existing)
        .nth(MAX_SERIES_PER_NAME - 1);
    if last_allowed.is_some_and(|existing| existing.name == series.name) {
        for (_, value) in &mut series.labels {
            OVERFLOW.clone_into(value);
        }
    }

    if metrics.len() >= MAX_SERIES && !metrics.contains_key(&series) {
        return None;
    }
    Some(Arc::clone(metrics.entry(series).or_default()))
}

/// Converts a name to the Prometheus character set: letters, digits and underscores.
pub(super) fn prometheus_chars(name: &str) -> impl Iterator<Item = char> {
    let sanitize = |c: char| if c.is_ascii_alphanumeric() { c } else { '_' };
    name.chars().map(sanitize)
}

/// Returns the route timer for `name`, registering it if necessary. Names that are equal in the
/// Prometheus format share a timer, because a duplicate would fail the scrape.
fn get_or_register_route(
    metrics: &mut BTreeMap<MetricSeries, Arc<HistogramBuckets>>,
    name: &str,
) -> Arc<HistogramBuckets> {
    let routes = || {
        let from_prefix = metrics.range(MetricSeries::unlabelled(ROUTE_METRICS)..);
        from_prefix.take_while(|(series, _)| series.is_route())
    };
    let find_existing = |name: &str| {
        let entry = routes()
            .find(|(candidate, _)| prometheus_chars(&candidate.name).eq(prometheus_chars(name)));
        entry.map(|(series, _)| series.clone())
    };

    let series = find_existing(name).unwrap_or_else(|| {
        if name.len() <= MAX_ROUTE_NAME_BYTES && routes().count() < MAX_ROUTE_TIMERS {
            return MetricSeries::unlabelled(name);
        }
        let rest = name.strip_prefix(ROUTE_METRICS).unwrap_or_default();
        let (operation, _) = rest.split_once('.').unwrap_or_default();
        let overflow = format!("{ROUTE_METRICS}{operation}.{OVERFLOW}");
        find_existing(&overflow).unwrap_or_else(|| MetricSeries::unlabelled(&overflow))
    });
    Arc::clone(metrics.entry(series).or_default())
}

impl MetricsRegistry {
    /// Reads the current values of all metrics.
    pub fn snapshot(&self, now_ms: u64) -> MetricsSnapshot {
        let value = |atomic: &Arc<AtomicU64>| atomic.load(Ordering::Relaxed);
        let counters = self.counters.lock();
        let gauges = self.gauges.lock();
        let distributions = self.distributions.lock();
        MetricsSnapshot {
            timestamp_ms: now_ms,
            counters: counters
                .iter()
                .map(|(series, counter)| (series.clone(), value(counter)))
                .collect(),
            gauges: gauges
                .iter()
                .map(|(series, gauge)| (series.clone(), f64::from_bits(value(gauge))))
                .collect(),
            distributions: distributions
                .iter()
                .map(|(series, buckets)| (series.clone(), HistogramSnapshot::from_buckets(buckets)))
                .collect(),
        }
    }

    /// Ends the current interval: drops unused route timers, and adds a snapshot to the history.
    pub(crate) fn end_interval(&self, now_ms: u64) {
        let is_in_use = |series: &MetricSeries, buckets: &mut Arc<HistogramBuckets>| {
            !series.is_route() || Arc::strong_count(buckets) > 1
        };
        self.distributions.lock().retain(is_in_use);
        let snapshot = self.snapshot(now_ms);
        let mut history = self.history.lock();
        // Remove dropped timers from the history too, because a new mount at the same path starts
        // at zero.
        for earlier in &mut *history {
            let distributions = &mut earlier.distributions;
            distributions.retain(|series, _| snapshot.distributions.contains_key(series));
        }
        history.push_back(snapshot);
        while history.len() > RETAINED_INTERVALS + 1 {
            history.pop_front();
        }
    }

    /// The snapshots at the start and the end of the last complete interval. The first interval
    /// starts at `started_ms`.
    pub(crate) fn last_interval(
        &self,
        started_ms: u64,
    ) -> Option<(MetricsSnapshot, MetricsSnapshot)> {
        let history = self.history.lock();
        let end = history.back()?.clone();
        let begin = history.len().checked_sub(2).and_then(|i| history.get(i));
        let begin = begin
            .cloned()
            .unwrap_or_else(|| MetricsSnapshot::at_start(started_ms));
        Some((begin, end))
    }

    /// The oldest snapshot in the history.
    pub fn oldest_snapshot(&self) -> Option<MetricsSnapshot> {
        self.history.lock().front().cloned()
    }

    /// The help text of a metric.
    pub fn help(&self, name: &str) -> Option<String> {
        self.help.lock().get(name).cloned()
    }

    fn describe(&self, name: &KeyName, text: &SharedString) {
        let mut help = self.help.lock();
        if help.len() < MAX_SERIES {
            help.insert(name.as_str().to_owned(), text.to_string());
        }
    }
}

/// Connects the `metrics` facade to a static [`MetricsRegistry`].
pub(crate) struct RegistryRecorder(pub(crate) &'static MetricsRegistry);

impl Recorder for RegistryRecorder {
    fn describe_counter(&self, key: KeyName, _unit: Option<Unit>, text: SharedString) {
        self.0.describe(&key, &text);
    }

    fn describe_gauge(&self, key: KeyName, _unit: Option<Unit>, text: SharedString) {
        self.0.describe(&key, &text);
    }

    fn describe_histogram(&self, key: KeyName, _unit: Option<Unit>, text: SharedString) {
        self.0.describe(&key, &text);
    }

    fn register_counter(&self, key: &Key, _metadata: &Metadata<'_>) -> Counter {
        get_or_register(&self.0.counters, key)
            .map_or_else(Counter::noop, |counter| Counter::from_arc(counter))
    }

    fn register_gauge(&self, key: &Key, _metadata: &Metadata<'_>) -> Gauge {
        get_or_register(&self.0.gauges, key)
            .map_or_else(Gauge::noop, |gauge| Gauge::from_arc(gauge))
    }

    fn register_histogram(&self, key: &Key, _metadata: &Metadata<'_>) -> Histogram {
        if key.name().starts_with(ROUTE_METRICS) {
            return Histogram::from_arc(get_or_register_route(
                &mut self.0.distributions.lock(),
                key.name(),
            ));
        }
        get_or_register(&self.0.distributions, key)
            .map_or_else(Histogram::noop, |histogram| Histogram::from_arc(histogram))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn distribution(values: &[f64]) -> HistogramSnapshot {
        let buckets = HistogramBuckets::default();
        values.iter().for_each(|value| buckets.record(*value));
        HistogramSnapshot::from_buckets(&buckets)
    }

    #[test]
    fn a_value_falls_between_the_bounds_of_its_bucket() {
        for value in [1e-7, 0.000_3, 0.5, 1.0, 1.1, 4.0, 5.0, 1000.0, 65536.0] {
            let i = bucket_index(value);
            assert!(value <= bucket_upper_bound(i), "{value}");
            assert!(i == 0 || value > bucket_upper_bound(i - 1), "{value}");
        }
        for (value, want) in [
            (0.0, 0),
            (-1.0, 0),
            (f64::NAN, 0),
            (f64::INFINITY, BUCKET_COUNT - 1),
        ] {
            assert_eq!(bucket_index(value), want, "{value}");
        }
    }

    #[test]
    fn quantiles_are_right_to_a_quarter_of_a_power_of_two() {
        let values: Vec<f64> = (1..=1000).map(f64::from).collect();
        let all = distribution(&values);
        for (share, want) in [(0.5, 500.0), (0.9, 900.0), (0.99, 990.0), (1.0, 1000.0)] {
            let got = all.quantile(share).unwrap();
            assert!((want..=want * 1.25).contains(&got), "{share}: {got}");
        }
        assert_eq!(all.count_up_to(4.0), 4);
        assert_eq!((all.count, all.sum), (1000, 500_500.0));
        assert_eq!(distribution(&[]).quantile(0.5), None);
    }

    #[test]
    fn an_interval_holds_only_the_samples_recorded_during_it() {
        let registry: &'static MetricsRegistry = Box::leak(Box::default());
        let recorder = RegistryRecorder(registry);
        let (key, metadata) = (
            Key::from_name("a"),
            Metadata::new("", metrics::Level::INFO, None),
        );
        let histogram = recorder.register_histogram(&key, &metadata);
        let number = recorder.register_counter(&key, &metadata);
        for (interval, values) in [vec![1.0], vec![2.0, 4.0], vec![]].iter().enumerate() {
            values.iter().for_each(|value| histogram.record(*value));
            number.increment(values.len() as u64);
            registry.end_interval(interval as u64);
            let (begin, end) = registry.last_interval(0).unwrap();
            let series = MetricSeries {
                name: "a".to_owned(),
                labels: Vec::new(),
            };
            let recorded = end.distributions[&series].since(begin.distributions.get(&series));
            assert_eq!(recorded.count, values.len() as u64);
            assert!((recorded.sum - values.iter().sum::<f64>()).abs() < 1e-9);
        }
        for interval in 3..30 {
            registry.end_interval(interval);
        }
        assert_eq!(
            registry.oldest_snapshot().unwrap().timestamp_ms,
            29 - RETAINED_INTERVALS as u64
        );
    }

    #[test]
    fn labels_beyond_the_limit_share_one_overflow_series() {
        let registry: &'static MetricsRegistry = Box::leak(Box::default());
        let recorder = RegistryRecorder(registry);
        let metadata = Metadata::new("", metrics::Level::INFO, None);
        for number in 0..2 * MAX_SERIES_PER_NAME {
            let key = Key::from_parts("a", &[("mount", number.to_string())]);
            recorder.register_counter(&key, &metadata).increment(1);
        }
        let counters = registry.snapshot(0).counters;
        assert_eq!(counters.len(), MAX_SERIES_PER_NAME + 1);
        assert_eq!(
            counters.values().sum::<u64>(),
            2 * MAX_SERIES_PER_NAME as u64
        );
    }

    #[test]
    fn route_timers_are_bounded_and_last_as_long_as_their_handles() {
        let registry: &'static MetricsRegistry = Box::leak(Box::default());
        let metadata = Metadata::new("", metrics::Level::INFO, None);
        let timer = |mount: &str| {
            let key = Key::from_name(format!("{ROUTE_METRICS}read.{mount}"));
            let timer = RegistryRecorder(registry).register_histogram(&key, &metadata);
            timer.record(1.0);
            timer
        };
        let count = |mount: &str| {
            let series = MetricSeries::unlabelled(&format!("{ROUTE_METRICS}read.{mount}"));
            Some(registry.snapshot(0).distributions.get(&series)?.count)
        };
        let kept = [timer("a-b-"), timer("a_b-")];
        assert_eq!((count("a-b-"), count("a_b-")), (Some(2), None));
        let many: Vec<_> = (0..MAX_ROUTE_TIMERS + 9)
            .map(|n| timer(&format!("{n}-")))
            .collect();
        registry.end_interval(0);
        assert_eq!(
            registry.snapshot(0).distributions.len(),
            MAX_ROUTE_TIMERS + 1
        );
        assert_eq!(count(OVERFLOW), Some(10));

        drop(many);
        registry.end_interval(1);
        assert_eq!(registry.snapshot(0).distributions.len(), 1);
        assert_eq!(registry.oldest_snapshot().unwrap().distributions.len(), 1);
        drop((kept, timer(&"x".repeat(MAX_ROUTE_NAME_BYTES))));
        assert_eq!(count(OVERFLOW), Some(1));
    }

    #[test]
    fn the_number_of_series_is_bounded() {
        let registry: &'static MetricsRegistry = Box::leak(Box::default());
        let recorder = RegistryRecorder(registry);
        let metadata = Metadata::new("", metrics::Level::INFO, None);
        for number in 0..2 * MAX_SERIES {
            let key = Key::from_name(format!("n{number}"));
            recorder.register_counter(&key, &metadata).increment(1);
        }
        assert_eq!(registry.snapshot(0).counters.len(), MAX_SERIES);
    }
}
