//! Metrics, logging and the configuration.

use bytes::Bytes;
use serde_json::{Map, Value};
use strongroom_base::clock;
use strongroom_core::ports::{
    ClusterError, HostFacts, MetricsFormat, MonitorFormat, NodeDiagnostics,
};
use strongroom_telemetry as telemetry;
use tokio::sync::mpsc;
use tracing::Level;

use super::{NodePort, gauges, host_facts};
use crate::process::hostname;

impl NodePort {
    /// The current gauges, and how all metrics are named.
    pub(crate) fn collect_metrics(&self) -> (Vec<telemetry::GaugeSample>, telemetry::MetricNaming) {
        let settings = &self.0.config.telemetry;
        let naming = telemetry::MetricNaming {
            prefix: settings.metrics_prefix.clone(),
            host: settings.enable_hostname_label.then(hostname),
            cluster: self
                .0
                .unsealed()
                .map(|unsealed| unsealed.cluster.name.clone())
                .unwrap_or_default(),
            filter: settings.filter.clone(),
        };
        (gauges::collect_gauges(&self.0), naming)
    }
}

impl NodeDiagnostics for NodePort {
    fn metrics(&self, format: MetricsFormat) -> Option<String> {
        let settings = &self.0.config.telemetry;
        let (gauges, naming) = self.collect_metrics();
        let now = clock::now_ms();
        match format {
            MetricsFormat::Json => Some(telemetry::render_json(&gauges, &naming, now).to_string()),
            MetricsFormat::Prometheus => settings
                .prometheus_enabled
                .then(|| telemetry::render_prometheus(&gauges, &naming, now)),
        }
    }

    fn configuration(&self) -> Map<String, Value> {
        self.0.config.sanitized()
    }

    fn host_facts(&self) -> Option<HostFacts> {
        Some(host_facts::collect(&self.0))
    }

    fn log_levels(&self) -> Vec<(&'static str, Level)> {
        telemetry::levels::current_levels()
    }

    fn set_log_level(
        &self,
        logger: Option<&str>,
        level: Option<Level>,
    ) -> Result<(), ClusterError> {
        telemetry::levels::set_level(logger, level).map_err(ClusterError::Failed)
    }

    fn monitor(
        &self,
        level: Level,
        format: MonitorFormat,
    ) -> Result<mpsc::Receiver<Bytes>, ClusterError> {
        telemetry::monitor::subscribe(level, format, self.0.stop.clone())
    }
}
