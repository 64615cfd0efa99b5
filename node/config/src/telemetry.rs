//! Parses the `telemetry` stanza, at the top level and in a listener.

use std::time::Duration;

use strongroom_core::{MetricsAccess, http::ListenerApiOptions};
use strongroom_telemetry::{MetricFilter, StatsdProtocol, StatsdSink};

use super::{
    ignored_settings,
    report::ConfigReport,
    section::ConfigSection,
    setting::{Setting, settings},
    values::{parse_duration, parse_number},
};

settings! {
    table:
    /// 0 disables the Prometheus format. With any other value, series are kept until the process
    /// exits
    PROMETHEUS_RETENTION_TIME: Duration = Setting::new("prometheus_retention_time", Duration::from_secs(24 * 3600));
    /// Prefix of the Vault-compatible metric names
    METRICS_PREFIX: &str = Setting::new("metrics_prefix", "vault");
    /// Add a `host` label to every series
    ENABLE_HOSTNAME_LABEL: bool = Setting::new("enable_hostname_label", false);
    /// Omit the host name from the names of the gauges for StatsD and statsite. Other names never
    /// include it
    DISABLE_HOSTNAME: bool = Setting::new("disable_hostname", false);
    /// Prefixes of dotted metric names, each after `+` to export or `-` to block, such as
    /// `-vault.route`. The longest match decides
    PREFIX_FILTER = Setting::with_default_text("prefix_filter", "none");
    /// Export the metrics that `prefix_filter` does not match
    FILTER_DEFAULT: bool = Setting::new("filter_default", true);
    /// `host:port` of a StatsD server (UDP)
    STATSD_ADDRESS = Setting::with_default_text("statsd_address", "none");
    /// `host:port` of a statsite server (TCP)
    STATSITE_ADDRESS = Setting::with_default_text("statsite_address", "none");
    /// `host:port` or `unix://PATH` of a DogStatsD server, which receives labels as tags
    DOGSTATSD_ADDR = Setting::with_default_text("dogstatsd_addr", "none");
    /// Tags for every DogStatsD metric, such as `env:prod`
    DOGSTATSD_TAGS = Setting::with_default_text("dogstatsd_tags", "none");
    /// Pause between two collections of the usage gauges, such as tokens by policy and KV secrets
    /// by mount. `none` or 0 disables them
    USAGE_GAUGE_PERIOD: Duration = Setting::new("usage_gauge_period", Duration::from_secs(600));
    /// Series of one usage gauge that keep their labels. The smaller ones are added up in one more
    /// series
    MAXIMUM_GAUGE_CARDINALITY: usize = Setting::new("maximum_gauge_cardinality", 500);
}

settings! {
    listener_table:
    /// Allow `sys/metrics` to be read without a token
    UNAUTHENTICATED_METRICS_ACCESS: bool = Setting::new("unauthenticated_metrics_access", false);
    /// Reject all requests for `sys/metrics`
    DISALLOW_METRICS: bool = Setting::new("disallow_metrics", false);
    /// Serve nothing but the metrics. From OpenBao
    METRICS_ONLY: bool = Setting::new("metrics_only", false);
    /// Another URL path for the metrics, such as `/metrics`. From OpenBao
    METRICS_PATH = Setting::with_default_text("metrics_path", "none");
}

/// The top-level `telemetry` stanza.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TelemetryConfig {
    /// Whether `sys/metrics` offers the Prometheus format. A retention time of zero disables it.
    pub prometheus_enabled: bool,
    /// Prefix of the Vault-compatible metric names.
    pub metrics_prefix: String,
    /// Whether every series has a `host` label.
    pub enable_hostname_label: bool,
    /// The pause between two collections of the usage gauges; `None` disables them.
    pub usage_gauge_period: Option<Duration>,
    /// The maximum number of labeled series of one usage gauge, such as tokens by policy. The
    /// largest are kept, and the rest are summed in one more series.
    pub maximum_gauge_cardinality: usize,
    pub filter: MetricFilter,
    pub sinks: Vec<StatsdSink>,
}

impl Default for TelemetryConfig {
    fn default() -> Self {
        Self {
            prometheus_enabled: !PROMETHEUS_RETENTION_TIME.default.is_zero(),
            metrics_prefix: METRICS_PREFIX.default.to_owned(),
            enable_hostname_label: ENABLE_HOSTNAME_LABEL.default,
            usage_gauge_period: Some(USAGE_GAUGE_PERIOD.default),
            maximum_gauge_cardinality: MAXIMUM_GAUGE_CARDINALITY.default,
            filter: MetricFilter::default(),
            sinks: Vec::new(),
        }
    }
}

/// Parses the top-level `telemetry` stanza. Without one, Vault's defaults apply.
pub(super) fn parse_stanza(top: &mut ConfigSection, report: &mut ConfigReport) -> TelemetryConfig {
    let mut telemetry = TelemetryConfig::default();
    let mut blocks = top.take_blocks("telemetry", report).into_iter();
    let Some(block) = blocks.next() else {
        return telemetry;
    };
    for extra in blocks {
        report.add_error(&extra.origin, "telemetry is configured twice");
    }

    let mut section = top.subsection("telemetry", block.origin, block.value);
    if let Some(retention) = section.take_duration(PROMETHEUS_RETENTION_TIME, report) {
        // Series are retained until the process exits, so the only distinction is between zero and
        // any other time.
        telemetry.prometheus_enabled = retention.value > Duration::ZERO;
    }
    if let Some(prefix) = section.take_string(METRICS_PREFIX, report) {
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || c == '_';
        if prefix.value.chars().all(is_allowed) {
            telemetry.metrics_prefix = prefix.value;
        } else {
            report.add_error(
                &prefix.origin,
                "telemetry: metrics_prefix can contain only letters, digits and underscores",
            );
        }
    }

    telemetry.enable_hostname_label = section.take_bool_or_default(ENABLE_HOSTNAME_LABEL, report);
    telemetry.filter = report.with_errors_as_warnings(|report| take_filter(&mut section, report));
    report.with_errors_as_warnings(|report| take_sinks(&mut section, &mut telemetry, report));
    take_usage_gauges(&mut section, &mut telemetry, report);
    section.finish(ignored_settings::TELEMETRY, report);
    telemetry
}

fn take_filter(section: &mut ConfigSection, report: &mut ConfigReport) -> MetricFilter {
    let mut filter = MetricFilter::default();
    if !section.take_bool_or_default(FILTER_DEFAULT, report) {
        filter.block("");
    }
    for rule in section.take_list(PREFIX_FILTER, report) {
        match rule.value.split_at_checked(1) {
            Some(("+", prefix)) => filter.allow(prefix),
            Some(("-", prefix)) => filter.block(prefix),
            Some(_) | None => report.add_warning(
                &rule.origin,
                "telemetry: a prefix_filter rule that does not begin with + or - has no effect",
            ),
        }
    }
    if !filter.exports("strongroom.") {
        report.add_warning(
            &section.origin,
            "telemetry: the filter blocks metrics that the supplied alerts need; add \
             \"+strongroom\" to prefix_filter",
        );
    }
    filter
}

fn take_sinks(
    section: &mut ConfigSection,
    telemetry: &mut TelemetryConfig,
    report: &mut ConfigReport,
) {
    let names_host =
        !section.take_bool_or_default(DISABLE_HOSTNAME, report) && !telemetry.enable_hostname_label;
    let tags = section.take_list(DOGSTATSD_TAGS, report);
    let tags = tags.into_iter().map(|tag| tag.value).collect();
    for (setting, protocol, names_host) in [
        (STATSD_ADDRESS, StatsdProtocol::Statsd, names_host),
        (STATSITE_ADDRESS, StatsdProtocol::Statsite, names_host),
        (DOGSTATSD_ADDR, StatsdProtocol::DogStatsd { tags }, false),
    ] {
        let Some(address) = section.take_string(setting, report) else {
            continue;
        };
        let address = match address.value.strip_prefix(':') {
            Some(port) => format!("127.0.0.1:{port}"),
            None => address.value,
        };
        telemetry.sinks.push(StatsdSink {
            address,
            protocol,
            names_host,
        });
    }
}

/// Version 0.1.0 accepted any value for these settings, so an invalid one is only a warning: an
/// upgrade must not stop a node from starting.
fn take_usage_gauges(
    section: &mut ConfigSection,
    telemetry: &mut TelemetryConfig,
    report: &mut ConfigReport,
) {
    if let Some(text) = section.take_string(USAGE_GAUGE_PERIOD, report) {
        match parse_duration(&text.value) {
            Some(period) => telemetry.usage_gauge_period = (!period.is_zero()).then_some(period),
            None if text.value == "none" => telemetry.usage_gauge_period = None,
            None => report.add_warning(
                &text.origin,
                "telemetry: usage_gauge_period must be a duration such as \"10m\", or \"none\"; \
                 the default is used",
            ),
        }
    }
    if let Some(text) = section.take_string(MAXIMUM_GAUGE_CARDINALITY, report) {
        match parse_number(&text.value).and_then(|number| usize::try_from(number).ok()) {
            // As in Vault, zero selects the default.
            Some(0) => {}
            Some(number) => telemetry.maximum_gauge_cardinality = number,
            None => report.add_warning(
                &text.origin,
                "telemetry: maximum_gauge_cardinality must be a whole number; the default is used",
            ),
        }
    }
}

/// Parses the `telemetry` blocks of a listener.
pub(super) fn take_metrics_access(
    listener: &mut ConfigSection,
    options: &mut ListenerApiOptions,
    report: &mut ConfigReport,
) -> MetricsAccess {
    let mut access = MetricsAccess::default();
    for block in listener.take_blocks("telemetry", report) {
        let title = format!("{}: telemetry", listener.title);
        let mut section = listener.subsection(title, block.origin, block.value);
        options.metrics_only |= section.take_bool_or_default(METRICS_ONLY, report);
        if let Some(path) = section.take_string(METRICS_PATH, report) {
            let uri = path.value.parse::<http::Uri>();
            if !path.value.starts_with('/') || !uri.is_ok_and(|uri| uri.path() == path.value) {
                let message = "metrics_path must be a URL path, such as \"/metrics\"";
                report.add_error(&path.origin, format!("{}: {message}", section.title));
            }
            options.metrics_path = Some(path.value);
        }

        let allow_unauthenticated =
            section.take_bool_or_default(UNAUTHENTICATED_METRICS_ACCESS, report);
        let disallow = section.take_bool_or_default(DISALLOW_METRICS, report);
        if allow_unauthenticated && disallow {
            report.add_error(
                &section.origin,
                format!(
                    "{}: unauthenticated_metrics_access and disallow_metrics are mutually \
                     exclusive",
                    section.title
                ),
            );
        } else if disallow {
            access = MetricsAccess::Nobody;
        } else if allow_unauthenticated {
            access = MetricsAccess::Everybody;
        }
        section.finish(&[], report);
    }
    access
}
