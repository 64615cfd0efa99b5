//! Where counters, gauges and distributions of the whole process are kept: atomics, found by a map only when they are
//! registered and when they are shown.
//!
//! Invariants
//! - Recording through a handle takes no lock and no memory.
//! - A name has at most [`MAX_SERIES_PER_NAME`] series, and one more for all further labels. So labels that name mounts or namespaces cannot crowd
//!   out other metrics.
//! - Route timers have a mount's path in their names. There are at most [`MAX_ROUTE_TIMERS`], and one more for each operation. One that has no
//!   handle is dropped when an interval ends.
//! - The number of series is bounded by [`MAX_SERIES`]; what comes after is not counted.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicU64, Ordering},
    },
};

use metrics::{
    Counter, Gauge, Histogram, HistogramFn, Key, KeyName, Metadata, Recorder, SharedString, Unit,
};
use strongroom_core::{mounts::ROUTE_METRICS, usage::OVERFLOW};

/// Series of one type that are kept: room for all that the code can register.
const MAX_SERIES: usize = 4096;
/// Series of one name that keep their own labels.
const MAX_SERIES_PER_NAME: usize = 256;
/// Route timers that keep their own names.
const MAX_ROUTE_TIMERS: usize = 512;
/// The longest name of such a timer, in bytes.
const MAX_ROUTE_NAME_BYTES: usize = 256;
/// Quarters of a power of two, from 2^-24 (60 ns in seconds) to 2^32.
const BUCKET_COUNT: usize = 56 * 4;
/// Of a float: bits above the two highest of its fraction, at 2^-24.
const FIRST_BUCKET_BITS: u64 = (1023 - 24) << 2;
/// Ends of intervals that are remembered: a minute, as go-metrics does.
const RETAINED_INTERVALS: usize = 6;

/// Name and labels of a series; the name is dotted.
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

/// A distribution: counts by size, so that quantiles are known to within a quarter of a power of two.
struct HistogramBuckets {
    counts: [AtomicU64; BUCKET_COUNT],
    /// Bits of a float.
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

/// Bucket `i` holds what is above the bound of `i - 1` and not above its own.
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
        // It always succeeds: the function gives a value for every sum.
        let _ = self
            .sum
            .fetch_update(Ordering::Relaxed, Ordering::Relaxed, add);
    }
}

/// A distribution at one moment, or what came between two.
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

    /// What has come since `earlier`.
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

    /// Both together.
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

    /// How many were not above `limit`, which must be a bound: a power of two is.
    pub(crate) fn count_up_to(&self, limit: f64) -> u64 {
        let included = self.counts.iter().take(bucket_index(limit) + 1);
        included.sum()
    }

    /// The value that `share` of all are not above; `None` without any.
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

    /// Mean and standard deviation; the latter as close as the buckets tell.
    pub(crate) fn mean_and_stddev(&self) -> (f64, f64) {
        if self.count == 0 {
            return (0.0, 0.0);
        }
        #[expect(clippy::cast_precision_loss, reason = "counts of samples")]
        let (total, weight) = (self.count as f64, |count: u64| count as f64);
        let mean = self.sum / total;
        let square =
            |(i, count): (usize, &u64)| (bucket_upper_bound(i) - mean).powi(2) * weight(*count);
        let squares: f64 = self.counts.iter().enumerate().map(square).sum();
        (mean, (squares / total).sqrt())
    }
}

/// Everything counted, at one moment.
#[derive(Clone, Debug, Default)]
pub struct MetricsSnapshot {
    /// Milliseconds since the Unix epoch.
    pub timestamp_ms: u64,
    pub counters: BTreeMap<MetricSeries, u64>,
    pub gauges: BTreeMap<MetricSeries, f64>,
    pub distributions: BTreeMap<MetricSeries, HistogramSnapshot>,
}

/// See the module.
#[derive(Default)]
pub struct MetricsRegistry {
    counters: Mutex<BTreeMap<MetricSeries, Arc<AtomicU64>>>,
    gauges: Mutex<BTreeMap<MetricSeries, Arc<AtomicU64>>>,
    distributions: Mutex<BTreeMap<MetricSeries, Arc<HistogramBuckets>>>,
    help: Mutex<BTreeMap<String, String>>,
    history: Mutex<VecDeque<MetricsSnapshot>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The one that is kept under `key`; `None` when there are too many.
fn get_or_register<T: Default>(
    metrics: &Mutex<BTreeMap<MetricSeries, Arc<T>>>,
    key: &Key,
) -> Option<Arc<T>> {
    let mut series = MetricSeries::from_key(key);
    let mut metrics = lock(metrics);
    if let Some(existing) = metrics.get(&series) {
        return Some(Arc::clone(existing));
    }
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

/// The characters of a name in Prometheus's format: letters, digits and underscores.
pub(super) fn prometheus_chars(name: &str) -> impl Iterator<Item = char> {
    let sanitize = |c: char| if c.is_ascii_alphanumeric() { c } else { '_' };
    name.chars().map(sanitize)
}

/// The route timer that is kept under `name`. Names that are equal in Prometheus's format share one, because a duplicate fails a scrape.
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
    /// Everything as it is now.
    pub fn snapshot(&self, now_ms: u64) -> MetricsSnapshot {
        let value = |atomic: &Arc<AtomicU64>| atomic.load(Ordering::Relaxed);
        let counters = lock(&self.counters);
        let gauges = lock(&self.gauges);
        let distributions = lock(&self.distributions);
        MetricsSnapshot {
            timestamp_ms: now_ms,
            counters: counters
                .iter()
                .map(|(s, c)| (s.clone(), value(c)))
                .collect(),
            gauges: gauges
                .iter()
                .map(|(s, g)| (s.clone(), f64::from_bits(value(g))))
                .collect(),
            distributions: distributions
                .iter()
                .map(|(s, d)| (s.clone(), HistogramSnapshot::from_buckets(d)))
                .collect(),
        }
    }

    /// Ends an interval.
    pub(crate) fn end_interval(&self, now_ms: u64) {
        let is_in_use = |series: &MetricSeries, buckets: &mut Arc<HistogramBuckets>| {
            !series.is_route() || Arc::strong_count(buckets) > 1
        };
        lock(&self.distributions).retain(is_in_use);
        let snapshot = self.snapshot(now_ms);
        let mut history = lock(&self.history);
        // A new mount at the same path starts at 0.
        for earlier in &mut *history {
            let distributions = &mut earlier.distributions;
            distributions.retain(|series, _| snapshot.distributions.contains_key(series));
        }
        history.push_back(snapshot);
        while history.len() > RETAINED_INTERVALS + 1 {
            history.pop_front();
        }
    }

    /// Begin and end of the last whole interval.
    pub(crate) fn last_interval(&self) -> Option<(MetricsSnapshot, MetricsSnapshot)> {
        let history = lock(&self.history);
        let end = history.back()?.clone();
        let begin = history.len().checked_sub(2).and_then(|i| history.get(i));
        Some((begin.cloned().unwrap_or_default(), end))
    }

    /// The oldest reading that is remembered.
    pub fn oldest_snapshot(&self) -> Option<MetricsSnapshot> {
        lock(&self.history).front().cloned()
    }

    /// What a series is, in words.
    pub fn help(&self, name: &str) -> Option<String> {
        lock(&self.help).get(name).cloned()
    }

    fn describe(&self, name: &KeyName, text: &SharedString) {
        let mut help = lock(&self.help);
        if help.len() < MAX_SERIES {
            help.insert(name.as_str().to_owned(), text.to_string());
        }
    }
}

/// The `metrics` facade's listener on a [`MetricsRegistry`] that lives as long as the process.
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
        get_or_register(&self.0.counters, key).map_or_else(Counter::noop, Counter::from_arc)
    }

    fn register_gauge(&self, key: &Key, _metadata: &Metadata<'_>) -> Gauge {
        get_or_register(&self.0.gauges, key).map_or_else(Gauge::noop, Gauge::from_arc)
    }

    fn register_histogram(&self, key: &Key, _metadata: &Metadata<'_>) -> Histogram {
        if key.name().starts_with(ROUTE_METRICS) {
            return Histogram::from_arc(get_or_register_route(
                &mut lock(&self.0.distributions),
                key.name(),
            ));
        }
        get_or_register(&self.0.distributions, key)
            .map_or_else(Histogram::noop, Histogram::from_arc)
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
    fn a_bucket_holds_what_its_bounds_say() {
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
    fn an_interval_holds_what_came_in_it() {
        let registry: &'static MetricsRegistry = Box::leak(Box::default());
        let listener = RegistryRecorder(registry);
        let (key, metadata) = (
            Key::from_name("a"),
            Metadata::new("", metrics::Level::INFO, None),
        );
        let times = listener.register_histogram(&key, &metadata);
        let number = listener.register_counter(&key, &metadata);
        for (interval, values) in [vec![1.0], vec![2.0, 4.0], vec![]].iter().enumerate() {
            values.iter().for_each(|value| times.record(*value));
            number.increment(values.len() as u64);
            registry.end_interval(interval as u64);
            let (begin, end) = registry.last_interval().unwrap();
            let series = MetricSeries {
                name: "a".to_owned(),
                labels: Vec::new(),
            };
            let came = end.distributions[&series].since(begin.distributions.get(&series));
            assert_eq!(came.count, values.len() as u64);
            assert!((came.sum - values.iter().sum::<f64>()).abs() < 1e-9);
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
    fn further_labels_of_a_name_share_one_series() {
        let registry: &'static MetricsRegistry = Box::leak(Box::default());
        let listener = RegistryRecorder(registry);
        let metadata = Metadata::new("", metrics::Level::INFO, None);
        for number in 0..2 * MAX_SERIES_PER_NAME {
            let key = Key::from_parts("a", &[("mount", number.to_string())]);
            listener.register_counter(&key, &metadata).increment(1);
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
        let listener = RegistryRecorder(registry);
        let metadata = Metadata::new("", metrics::Level::INFO, None);
        for number in 0..2 * MAX_SERIES {
            let key = Key::from_name(format!("n{number}"));
            listener.register_counter(&key, &metadata).increment(1);
        }
        assert_eq!(registry.snapshot(0).counters.len(), MAX_SERIES);
    }
}
