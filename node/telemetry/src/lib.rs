//! Internal: the node's metrics (`sys/metrics`) and its log.
//!
//! Events are recorded through the `metrics` facade into the [`registry`]. Current values (indexes,
//! roles, sizes) are passed in as [`GaugeSample`]s. A metric that Vault also has uses Vault's name,
//! so that its dashboards work (`vault.…`, summaries in milliseconds). The others have native names
//! (`strongroom.…`, histograms in seconds). Every duration is recorded in seconds and converted
//! when rendered. `docs/reference/metrics.md` lists all metrics.
#![allow(missing_docs, reason = "an internal crate")]

mod aliases;
mod filter;
pub mod levels;
pub mod log_file;
mod log_line;
pub mod monitor;
mod registry;
mod render;
mod statsd;

use std::{sync::LazyLock, time::Duration};

use strongroom_base::clock;

use self::registry::{MetricsRegistry, RegistryRecorder};
pub use self::{
    filter::MetricFilter,
    registry::{MetricSeries, MetricsSnapshot},
    render::{MetricNaming, render_json, render_prometheus},
    statsd::{StatsdProtocol, StatsdSink},
};

/// Length of an aggregation interval, as in go-metrics.
const METRICS_INTERVAL: Duration = Duration::from_secs(10);

/// The metrics of the whole process.
pub static REGISTRY: LazyLock<MetricsRegistry> = LazyLock::new(MetricsRegistry::default);

/// A value that is read when metrics are requested, instead of being recorded, with its help text.
pub struct GaugeSample {
    pub series: MetricSeries,
    pub value: f64,
    pub help: &'static str,
}

/// The time of the first call, in milliseconds since the Unix epoch. [`install`] makes that call,
/// so this is when recording started.
pub fn process_start_ms() -> u64 {
    static START: LazyLock<u64> = LazyLock::new(clock::now_ms);
    *START
}

/// Installs the global metrics recorder. Anything recorded before this call is lost.
pub fn install() {
    process_start_ms();
    if metrics::set_global_recorder(RegistryRecorder(&REGISTRY)).is_err() {
        tracing::error!("a metrics recorder is already installed");
    }
}

/// Ends the current aggregation interval periodically. Never returns.
pub async fn run_interval_timer() {
    let mut ticks = tokio::time::interval(METRICS_INTERVAL);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        REGISTRY.end_interval(clock::now_ms());
    }
}
