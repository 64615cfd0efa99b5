//! `telemetry`, at the top and in a listener.

use std::time::Duration;

use strongroom_api::MetricsAccess;

use super::{
    known,
    report::Report,
    section::Section,
    setting::{Setting, settings},
};

settings! {
    table:
    /// 0 disables the Prometheus format. With any other value, series are kept until the process exits
    PROMETHEUS_RETENTION_TIME: Duration = Setting::new("prometheus_retention_time", Duration::from_secs(24 * 3600));
    /// Prefix of the Vault-compatible metric names
    METRICS_PREFIX: &str = Setting::new("metrics_prefix", "vault");
    /// Add a `host` label to every series
    ENABLE_HOSTNAME_LABEL: bool = Setting::new("enable_hostname_label", false);
    /// Metric names never include the host name; `false` is ignored with a warning
    DISABLE_HOSTNAME: bool = Setting::new("disable_hostname", true);
}

settings! {
    listener_table:
    /// Allow `sys/metrics` to be read without a token
    UNAUTHENTICATED_METRICS_ACCESS: bool = Setting::new("unauthenticated_metrics_access", false);
    /// Reject all requests for `sys/metrics`
    DISALLOW_METRICS: bool = Setting::new("disallow_metrics", false);
}

/// `telemetry` at the top.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Telemetry {
    /// Whether `sys/metrics` speaks Prometheus's format: a retention time of zero turns it off.
    pub(crate) prometheus: bool,
    /// First part of the names that are Vault's.
    pub(crate) metrics_prefix: String,
    /// Every series carries the machine's name.
    pub(crate) enable_hostname_label: bool,
}

impl Default for Telemetry {
    fn default() -> Self {
        Self {
            prometheus: !PROMETHEUS_RETENTION_TIME.default.is_zero(),
            metrics_prefix: METRICS_PREFIX.default.to_owned(),
            enable_hostname_label: ENABLE_HOSTNAME_LABEL.default,
        }
    }
}

/// The one `telemetry` block; without it everything is as Vault's defaults have it.
pub(super) fn check(top: &mut Section, report: &mut Report) -> Telemetry {
    let mut telemetry = Telemetry::default();
    let mut blocks = top.take_blocks("telemetry", report).into_iter();
    let Some(block) = blocks.next() else {
        return telemetry;
    };
    for extra in blocks {
        report.problem(&extra.at, "telemetry is configured twice");
    }
    let mut section = top.inner("telemetry", block.at, block.value);
    if let Some(retention) = section.take_duration(PROMETHEUS_RETENTION_TIME, report) {
        // How long a series outlives its last change: here for as long as the process, so only "not at all" counts.
        telemetry.prometheus = retention.value > Duration::ZERO;
    }
    if let Some(prefix) = section.take_string(METRICS_PREFIX, report) {
        let fits = |c: char| c.is_ascii_alphanumeric() || c == '_';
        if prefix.value.chars().all(fits) {
            telemetry.metrics_prefix = prefix.value;
        } else {
            report.problem(
                &prefix.at,
                "telemetry: metrics_prefix can contain only letters, digits and underscores",
            );
        }
    }
    telemetry.enable_hostname_label = section.take_flag(ENABLE_HOSTNAME_LABEL, report);
    let at = section.at.clone();
    if !section.take_flag(DISABLE_HOSTNAME, report) {
        report.warn(
            &at,
            "telemetry: disable_hostname = false has no effect: metric names never include the host name; set enable_hostname_label",
        );
    }
    section.finish(known::TELEMETRY, report);
    telemetry
}

/// `telemetry` in a listener.
pub(super) fn listener(listener: &mut Section, report: &mut Report) -> MetricsAccess {
    let mut access = MetricsAccess::default();
    for block in listener.take_blocks("telemetry", report) {
        let title = format!("{}: telemetry", listener.title);
        let mut section = listener.inner(title, block.at, block.value);
        let open = section.take_flag(UNAUTHENTICATED_METRICS_ACCESS, report);
        let closed = section.take_flag(DISALLOW_METRICS, report);
        if open && closed {
            report.problem(
                &section.at,
                format!(
                    "{}: unauthenticated_metrics_access and disallow_metrics are mutually exclusive",
                    section.title
                ),
            );
        } else if closed {
            access = MetricsAccess::Nobody;
        } else if open {
            access = MetricsAccess::Everybody;
        }
        section.finish(&[], report);
    }
    access
}
