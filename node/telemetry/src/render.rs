//! Renders `sys/metrics` in the Prometheus text format, or as JSON like go-metrics.

use std::{collections::BTreeMap, fmt::Write as _};

use serde_json::{Value, json};
use strongroom_core::mounts::ROUTE_METRICS;

use super::{
    GaugeSample, MetricSeries, REGISTRY, aliases,
    filter::MetricFilter,
    process_start_ms,
    registry::{HistogramSnapshot, MetricsSnapshot, prometheus_chars},
};

/// Metrics of the registry that have the label `cluster` in Vault.
const CLUSTER_LABELLED_METRICS: &[&str] = &[
    "vault.core.in_flight_requests",
    "vault.expire.lease_expiration",
    "vault.expire.lease_expiration.error",
    "vault.quota.lease_count.violation",
    "vault.quota.rate_limit.violation",
    "vault.secret.lease.creation",
    "vault.token.creation",
];
/// The only [`GaugeSample`] that is a counter although its name does not end in `_total`.
const ENCRYPTIONS_METRIC: &str = "vault.barrier.estimated_encryptions";
/// The only summary that is not a duration.
const BATCH_SIZE_METRIC: &str = "vault.raft.fsm.applyBatchNum";
const ROUTE_HELP: &str = "Time to handle and commit a request to this mount, in milliseconds";
/// Exponents of the powers of two that are exported as bucket bounds for durations: 8 µs to 64 s.
const DURATION_BUCKET_EXPONENTS: std::ops::RangeInclusive<i32> = -17..=6;
/// Exponents of the exported bucket bounds for all other histograms.
const COUNT_BUCKET_EXPONENTS: std::ops::RangeInclusive<i32> = 0..=16;
const QUANTILES: [(&str, f64); 3] = [("0.5", 0.5), ("0.9", 0.9), ("0.99", 0.99)];

/// The prefix and the common labels of exported metrics, from the `telemetry` stanza.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MetricNaming {
    /// Replaces the prefix `vault`.
    pub prefix: String,
    /// Value of the `host` label on every series, if enabled.
    pub host: Option<String>,
    /// Value of the `cluster` label. Empty while the node is sealed.
    pub cluster: String,
    pub filter: MetricFilter,
}

impl MetricNaming {
    /// The series as it is exported, unless the filter blocks it.
    pub(crate) fn apply(&self, series: &MetricSeries) -> Option<MetricSeries> {
        let mut series = series.clone();
        if CLUSTER_LABELLED_METRICS.contains(&series.name.as_str()) {
            let label = ("cluster".to_owned(), self.cluster.clone());
            series.labels.push(label);
            series.labels.sort();
        }
        if let Some(rest) = series.name.strip_prefix("vault.") {
            series.name = format!("{}.{rest}", self.prefix);
        }
        if let Some(host) = &self.host {
            series.labels.push(("host".to_owned(), host.clone()));
        }
        self.filter.exports(&series.name).then_some(series)
    }
}

/// Vault-compatible distributions are exported as summaries, and native ones as histograms.
fn is_summary(series: &MetricSeries) -> bool {
    series.name.starts_with("vault.")
}

/// The factor from recorded to exported values. Durations are recorded in seconds, and Vault's are
/// exported in milliseconds.
pub(crate) fn unit_scale(series: &MetricSeries) -> f64 {
    if is_summary(series) && series.name != BATCH_SIZE_METRIC {
        1000.0
    } else {
        1.0
    }
}

/// The sample lines of one Prometheus metric family, which share a `HELP` and `TYPE` header.
struct MetricFamily {
    kind: &'static str,
    help: String,
    lines: Vec<String>,
}

struct PrometheusPage<'a> {
    naming: &'a MetricNaming,
    families: BTreeMap<String, MetricFamily>,
}

impl PrometheusPage<'_> {
    /// Adds a sample line for `series`, with `suffix` appended to its name and `extra_label` to its
    /// labels.
    fn add_sample(
        &mut self,
        kind: &'static str,
        help: &str,
        series: &MetricSeries,
        suffix: &str,
        extra_label: Option<(&str, &str)>,
        value: f64,
    ) {
        let Some(series) = self.naming.apply(series) else {
            return;
        };
        let name = prometheus_name(&series.name);

        let mut labels = String::new();
        let series_labels = series.labels.iter().map(|(k, v)| (k.as_str(), v.as_str()));
        for (key, text) in series_labels.chain(extra_label) {
            let separator = if labels.is_empty() { "" } else { "," };
            // Writing to a String cannot fail.
            let _ = write!(
                labels,
                "{separator}{}=\"{}\"",
                prometheus_name(key),
                escape_label_value(text)
            );
        }
        let labels = if labels.is_empty() {
            labels
        } else {
            format!("{{{labels}}}")
        };

        let family = self
            .families
            .entry(name.clone())
            .or_insert_with(|| MetricFamily {
                kind,
                help: help.replace('\n', " "),
                lines: Vec::new(),
            });
        family
            .lines
            .push(format!("{name}{suffix}{labels} {}", format_value(value)));
    }

    fn finish(self) -> String {
        let mut page = String::new();
        for (name, family) in self.families {
            let help = if family.help.is_empty() {
                &name
            } else {
                &family.help
            };
            // Writing to a String cannot fail.
            let _ = writeln!(page, "# HELP {name} {help}");
            let _ = writeln!(page, "# TYPE {name} {}", family.kind);
            for line in family.lines {
                page.push_str(&line);
                page.push('\n');
            }
        }
        page
    }
}

fn prometheus_name(name: &str) -> String {
    prometheus_chars(name).collect()
}

fn escape_label_value(text: &str) -> String {
    text.replace('\\', "\\\\")
        .replace('"', "\\\"")
        .replace('\n', "\\n")
}

fn format_value(value: f64) -> String {
    if value.is_nan() {
        "NaN".to_owned()
    } else {
        value.to_string()
    }
}

#[expect(clippy::cast_precision_loss, reason = "only for display")]
pub(crate) fn count_as_f64(count: u64) -> f64 {
    count as f64
}

/// Renders all metrics in the Prometheus text format, version 0.0.4.
pub fn render_prometheus(gauges: &[GaugeSample], naming: &MetricNaming, now_ms: u64) -> String {
    let snapshot = REGISTRY.snapshot(now_ms);
    let oldest = REGISTRY.oldest_snapshot().unwrap_or_default();
    let help = |name: &str| {
        if name.starts_with(ROUTE_METRICS) {
            return ROUTE_HELP.to_owned();
        }
        REGISTRY.help(name).unwrap_or_default()
    };
    prometheus_page(gauges, naming, &snapshot, &oldest, help)
}

fn prometheus_page(
    gauges: &[GaugeSample],
    naming: &MetricNaming,
    snapshot: &MetricsSnapshot,
    oldest: &MetricsSnapshot,
    help: impl Fn(&str) -> String,
) -> String {
    let snapshot = aliases::with_aliases(snapshot);
    let oldest = aliases::with_aliases(oldest);
    let help = |name: &str| aliases::alias_help(name).map_or_else(|| help(name), str::to_owned);
    let mut page = PrometheusPage {
        naming,
        families: BTreeMap::new(),
    };

    for gauge in gauges {
        let kind =
            if gauge.series.name.ends_with("_total") || gauge.series.name == ENCRYPTIONS_METRIC {
                "counter"
            } else {
                "gauge"
            };
        page.add_sample(kind, gauge.help, &gauge.series, "", None, gauge.value);
    }
    for (series, value) in &snapshot.gauges {
        page.add_sample("gauge", &help(&series.name), series, "", None, *value);
    }

    for (series, count) in &snapshot.counters {
        let text = help(&series.name);
        page.add_sample("counter", &text, series, "", None, count_as_f64(*count));
    }

    for (series, cumulative) in &snapshot.distributions {
        let text = help(&series.name);
        if is_summary(series) {
            let recent = cumulative.since(oldest.distributions.get(series));
            add_summary(&mut page, &text, series, cumulative, &recent);
        } else {
            add_histogram(&mut page, &text, series, cumulative);
        }
    }
    page.finish()
}

fn add_histogram(
    page: &mut PrometheusPage<'_>,
    help: &str,
    series: &MetricSeries,
    distribution: &HistogramSnapshot,
) {
    let kind = "histogram";
    let exponents = if series.name.ends_with("_seconds") {
        DURATION_BUCKET_EXPONENTS
    } else {
        COUNT_BUCKET_EXPONENTS
    };
    for exponent in exponents {
        let limit = 2f64.powi(exponent);
        let bucket_count = count_as_f64(distribution.count_up_to(limit));
        let le = limit.to_string();
        page.add_sample(
            kind,
            help,
            series,
            "_bucket",
            Some(("le", &le)),
            bucket_count,
        );
    }

    let count = count_as_f64(distribution.count);
    page.add_sample(kind, help, series, "_bucket", Some(("le", "+Inf")), count);
    page.add_sample(kind, help, series, "_sum", None, distribution.sum);
    page.add_sample(kind, help, series, "_count", None, count);
}

/// As in go-metrics, the quantiles cover the last minute, while the sum and the count are
/// cumulative.
fn add_summary(
    page: &mut PrometheusPage<'_>,
    help: &str,
    series: &MetricSeries,
    cumulative: &HistogramSnapshot,
    recent: &HistogramSnapshot,
) {
    let kind = "summary";
    let scale = unit_scale(series);
    for (label, fraction) in QUANTILES {
        let value = recent
            .quantile(fraction)
            .map_or(f64::NAN, |value| value * scale);
        page.add_sample(kind, help, series, "", Some(("quantile", label)), value);
    }
    page.add_sample(kind, help, series, "_sum", None, cumulative.sum * scale);
    page.add_sample(
        kind,
        help,
        series,
        "_count",
        None,
        count_as_f64(cumulative.count),
    );
}

/// Renders the last complete interval in the JSON format of go-metrics. Gauges, and a counter's
/// `Count`, `Sum`, `Min` and `Max`, are integers: Telegraf rejects the whole page for a `1.0`.
pub fn render_json(gauges: &[GaugeSample], naming: &MetricNaming, now_ms: u64) -> Value {
    let started_ms = process_start_ms();
    let (begin, end) = REGISTRY.last_interval(started_ms).unwrap_or_else(|| {
        // The first interval has not ended yet, so report everything since startup.
        (
            MetricsSnapshot::at_start(started_ms),
            REGISTRY.snapshot(now_ms),
        )
    });
    json_page(gauges, naming, &begin, &end)
}

fn json_page(
    gauges: &[GaugeSample],
    naming: &MetricNaming,
    interval_start: &MetricsSnapshot,
    interval_end: &MetricsSnapshot,
) -> Value {
    let interval_start = aliases::with_aliases(interval_start);
    let interval_end = aliases::with_aliases(interval_end);
    let labels = |series: &MetricSeries| -> Value {
        let pairs = series.labels.iter();
        pairs
            .map(|(key, value)| (key.clone(), Value::from(value.as_str())))
            .collect::<serde_json::Map<_, _>>()
            .into()
    };

    let sampled_gauges = gauges.iter().map(|gauge| (&gauge.series, gauge.value));
    let registered_gauges = interval_end
        .gauges
        .iter()
        .map(|(series, value)| (series, *value));
    let all_gauges: Vec<Value> = sampled_gauges
        .chain(registered_gauges)
        .filter_map(|(series, value)| {
            let series = naming.apply(series)?;
            #[expect(clippy::cast_possible_truncation, reason = "rounded, and saturates")]
            let value = value.round() as i64;
            Some(json!({ "Name": series.name, "Value": value, "Labels": labels(&series) }))
        })
        .collect();

    let seconds = count_as_f64(
        interval_end
            .timestamp_ms
            .saturating_sub(interval_start.timestamp_ms),
    )
    .max(1.0)
        / 1000.0;
    let deltas = interval_end.counters.iter().map(|(series, count)| {
        let before = interval_start.counters.get(series).copied().unwrap_or(0);
        (series.clone(), count.saturating_sub(before))
    });
    let counters: Vec<Value> = deltas
        .filter(|(_, count)| *count > 0)
        .filter_map(|(series, count)| {
            let series = naming.apply(&series)?;
            let rate = count_as_f64(count) / seconds;
            Some(json!({
                "Name": series.name, "Count": count, "Rate": rate, "Sum": count,
                "Min": 1, "Max": 1, "Mean": 1, "Stddev": 0, "Labels": labels(&series),
            }))
        })
        .collect();

    let deltas = interval_end
        .distributions
        .iter()
        .flat_map(|(series, cumulative)| {
            let delta = cumulative.since(interval_start.distributions.get(series));
            let names = [series.clone()].into_iter();
            let names = names.chain(aliases::hyphenated(series));
            names.map(move |series| (unit_scale(&series), series, delta.clone()))
        });
    let samples: Vec<Value> = deltas
        .filter(|(.., delta)| delta.count > 0)
        .filter_map(|(scale, series, delta)| {
            let series = naming.apply(&series)?;
            let (mean, deviation) = delta.mean_and_stddev();
            let quantile = |fraction| delta.quantile(fraction).unwrap_or(0.0) * scale;
            Some(json!({
                "Name": series.name, "Count": delta.count, "Rate": delta.sum * scale / seconds,
                "Sum": delta.sum * scale, "Min": quantile(0.0), "Max": quantile(1.0),
                "Mean": mean * scale, "Stddev": deviation * scale, "Labels": labels(&series),
            }))
        })
        .collect();

    json!({
        "Timestamp": format_go_timestamp(interval_start.timestamp_ms),
        "Gauges": all_gauges,
        "Points": [],
        "Counters": counters,
        "Samples": samples,
    })
}

/// Formats a time as Go does: `2026-11-25 13:01:10 +0000 UTC`.
fn format_go_timestamp(ms: u64) -> String {
    let text = strongroom_base::clock::rfc3339(ms / 1000 * 1000);
    let (date, time) = text.split_once('T').unwrap_or((&text, ""));
    format!("{date} {} +0000 UTC", time.trim_end_matches('Z'))
}

#[cfg(test)]
mod tests {
    use metrics::{Key, Metadata, Recorder as _};

    use super::{
        super::registry::{MetricsRegistry, RegistryRecorder},
        *,
    };

    fn naming(host: Option<&str>) -> MetricNaming {
        MetricNaming {
            prefix: "vault".to_owned(),
            host: host.map(str::to_owned),
            cluster: String::new(),
            filter: MetricFilter::default(),
        }
    }

    /// A snapshot with two commit durations and three rejected requests.
    fn sample_snapshot() -> MetricsSnapshot {
        let registry: &'static MetricsRegistry = Box::leak(Box::default());
        let recorder = RegistryRecorder(registry);
        let metadata = Metadata::new("", metrics::Level::INFO, None);
        let histogram = Key::from_name("strongroom.commit_seconds");
        let histogram = recorder.register_histogram(&histogram, &metadata);
        histogram.record(0.25);
        histogram.record(2.0);
        let key = Key::from_parts("strongroom.refused_total", &[("why", "a\"b")]);
        recorder.register_counter(&key, &metadata).increment(3);
        registry.snapshot(10_000)
    }

    fn gauge() -> GaugeSample {
        GaugeSample {
            series: MetricSeries::unlabelled("vault.core.unsealed"),
            value: 1.0,
            help: "1 while the node is unsealed",
        }
    }

    #[test]
    fn prometheus_exports_native_metrics_as_histograms_and_vault_metrics_as_summaries() {
        let page = prometheus_page(
            &[gauge()],
            &naming(None),
            &sample_snapshot(),
            &MetricsSnapshot::default(),
            |_| "words".to_owned(),
        );
        for line in [
            "# HELP vault_core_unsealed 1 while the node is unsealed",
            "# TYPE vault_core_unsealed gauge",
            "vault_core_unsealed 1",
            "# TYPE strongroom_commit_seconds histogram",
            "strongroom_commit_seconds_bucket{le=\"0.125\"} 0",
            "strongroom_commit_seconds_bucket{le=\"0.25\"} 1",
            "strongroom_commit_seconds_bucket{le=\"2\"} 2",
            "strongroom_commit_seconds_bucket{le=\"+Inf\"} 2",
            "strongroom_commit_seconds_sum 2.25",
            "strongroom_commit_seconds_count 2",
            "# TYPE vault_raft_commitTime summary",
            "vault_raft_commitTime{quantile=\"0.5\"} 250",
            "vault_raft_commitTime{quantile=\"0.99\"} 2000",
            "vault_raft_commitTime_sum 2250",
            "vault_raft_commitTime_count 2",
            "vault_raft_apply 2",
            "strongroom_requests_rejected_total{reason=\"a\\\"b\"} 3",
            "strongroom_refused_total{why=\"a\\\"b\"} 3",
        ] {
            assert!(page.lines().any(|l| l == line), "{line}\n{page}");
        }
        let types = page.lines().filter(|l| l.starts_with("# TYPE"));
        let mut names: Vec<_> = types.collect();
        let header_count = names.len();
        names.dedup();
        assert_eq!(
            names.len(),
            header_count,
            "each metric family has one `# TYPE` line"
        );
    }

    #[test]
    fn json_has_the_format_of_go_metrics() {
        let page = json_page(
            &[gauge()],
            &naming(Some("h")),
            &MetricsSnapshot::default(),
            &sample_snapshot(),
        );
        assert_eq!(page["Timestamp"], "1970-01-01 00:00:00 +0000 UTC");
        assert_eq!(
            page["Gauges"][0],
            json!({"Name": "vault.core.unsealed", "Value": 1, "Labels": {"host": "h"}})
        );
        let samples = page["Samples"].as_array().unwrap();
        let commits = samples
            .iter()
            .find(|s| s["Name"] == "vault.raft.commitTime");
        let commits = commits.unwrap();
        assert_eq!(commits["Count"], 2);
        assert_eq!(commits["Sum"], 2250.0);
        assert_eq!(commits["Mean"], 1125.0);
        assert_eq!(commits["Max"], 2000.0);
        let refused = &page["Counters"][0];
        assert_eq!(refused["Count"], 3);
        assert_eq!(refused["Sum"].to_string(), "3");
        assert_eq!(refused["Labels"]["why"], "a\"b");
    }

    #[test]
    fn before_any_interval_has_ended_the_page_starts_with_the_process() {
        let started_ms = process_start_ms();
        let page = render_json(&[], &naming(None), started_ms + 1000);
        assert_eq!(page["Timestamp"], format_go_timestamp(started_ms));
    }

    #[test]
    fn the_first_interval_starts_with_the_process() {
        const STARTED_MS: u64 = 1_795_455_635_000;
        let registry: &'static MetricsRegistry = Box::leak(Box::default());
        let metadata = Metadata::new("", metrics::Level::INFO, None);
        let counter = RegistryRecorder(registry).register_counter(&Key::from_name("a"), &metadata);
        counter.increment(6);
        registry.end_interval(STARTED_MS + 2000);

        let (begin, end) = registry.last_interval(STARTED_MS).unwrap();
        let page = json_page(&[], &naming(None), &begin, &end);
        assert_eq!(page["Timestamp"], "2026-11-23 17:40:35 +0000 UTC");
        assert_eq!(page["Counters"][0]["Rate"], 3.0);
    }

    #[test]
    fn a_configured_prefix_replaces_only_the_vault_prefix() {
        let naming = MetricNaming {
            prefix: "bank".to_owned(),
            host: None,
            cluster: String::new(),
            filter: MetricFilter::default(),
        };
        for (name, want) in [
            ("vault.core.active", "bank.core.active"),
            ("strongroom.x", "strongroom.x"),
        ] {
            assert_eq!(
                naming.apply(&MetricSeries::unlabelled(name)).unwrap().name,
                want
            );
        }
    }
}
