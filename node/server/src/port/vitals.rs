//! This node's *vitals* for `sys/nodes`: its current health, and recent counts and latencies of
//! requests, HSM calls and disk syncs.
//!
//! The `slow_` latencies are 99th percentiles, and the others medians.

use strongroom_base::clock;
use strongroom_core::ports::{DiskVitals, HsmVitals, NodeVitals};
use strongroom_seal::hsm::SealHealth;
use strongroom_telemetry::{MetricSeries, MetricsSnapshot, REGISTRY, process_start_ms};

use super::gauges;
use crate::shared::SharedNodeState;

/// Collects the vitals that need no request to another node or to the HSM.
pub(crate) fn collect_vitals(shared: &SharedNodeState) -> NodeVitals {
    let unsealed = shared.unsealed();
    let now = REGISTRY.snapshot(clock::now_ms());
    let before = REGISTRY.oldest_snapshot();
    let latencies = |name: &str| latency_quantiles_ms(name, &now, before.as_ref());
    let sum = |name: &str, labels: &[&str]| {
        let total_in = |snapshot: &MetricsSnapshot| counter_total(snapshot, name, labels);
        total_in(&now).saturating_sub(before.as_ref().map_or(0, total_in))
    };
    let count = |outcome: &str| sum("strongroom.hsm_calls_total", &[outcome]);

    // An HSM that responds now may still fail to unseal the node after a restart, so the last
    // unseal trial counts too. Its `why` is the reason for a failure.
    let trial = unsealed
        .as_ref()
        .and_then(|unsealed| unsealed.unseal_trial.load_full());
    let mut unseal_problem = trial.as_ref().and_then(|trial| trial.why.clone());
    if unseal_problem.is_none() && shared.config.break_glass {
        unseal_problem = Some("break_glass is set: this node is unsealed manually".to_owned());
    }
    let seals = trial.iter().flat_map(|trial| &trial.seals);
    let unavailable_seals = seals.filter(|seal| seal.why.is_some());
    let health = shared.seal_health(&shared.phase.load());
    if unseal_problem.is_none()
        && health == SealHealth::Ok
        && shared.config.seal.needs_unseal_keys()
    {
        unseal_problem = Some("unsealed; needs unseal keys after a restart".to_owned());
    }

    if unseal_problem.is_none()
        && unsealed
            .as_ref()
            .is_some_and(|unsealed| unsealed.key_store.seal_cannot_encrypt())
    {
        unseal_problem = Some("the seal key decrypts, but does not encrypt".to_owned());
    }

    let (call_ms, slow_call_ms) = latencies("strongroom.hsm_call_seconds");
    let (sync_ms, slow_sync_ms) = latencies("strongroom.log_sync_seconds");
    let disk = rustix::fs::statvfs(&shared.config.storage.path).ok();
    let bytes = |blocks: fn(&rustix::fs::StatVfs) -> u64| {
        disk.as_ref()
            .map(|disk| blocks(disk).saturating_mul(disk.f_frsize))
    };

    NodeVitals {
        name: shared.config.storage.node_id.clone(),
        version: strongroom_base::VERSION.to_owned(),
        started: clock::rfc3339(process_start_ms()),
        unsealed: unsealed
            .as_ref()
            .is_some_and(|unsealed| unsealed.core().is_some()),
        leads: unsealed
            .as_ref()
            .is_some_and(|unsealed| unsealed.raft.watch().borrow().is_ready_leader),
        applied_index: unsealed
            .as_ref()
            .map_or(0, |unsealed| unsealed.raft.status().applied),
        memory_bytes: gauges::resident_bytes().unwrap_or_default(),
        requests: sum("strongroom.http_requests_total", &["client"]),
        errors: sum("strongroom.http_requests_total", &["client", "5xx"]),
        hsm: HsmVitals {
            available: health.call_error().is_none() && unseal_problem.is_none(),
            state: unseal_problem.unwrap_or_else(|| health.to_string()),
            seals_away: unavailable_seals.map(|seal| seal.name.clone()).collect(),
            calls: count("answered") + count("rejected") + count("failed"),
            failed: count("failed"),
            call_ms,
            slow_call_ms,
        },
        disk: DiskVitals {
            free_bytes: bytes(|disk| disk.f_bavail).unwrap_or_default(),
            size_bytes: bytes(|disk| disk.f_blocks).unwrap_or_default(),
            sync_ms,
            slow_sync_ms,
        },
    }
}

/// Sums the counters called `name` whose label values include all of `labels`.
fn counter_total(snapshot: &MetricsSnapshot, name: &str, labels: &[&str]) -> u64 {
    let counters = snapshot.counters.iter().filter(|(series, _)| {
        let has_label =
            |label_value: &&str| series.labels.iter().any(|(_, value)| value == label_value);
        series.name == name && labels.iter().all(has_label)
    });
    counters.map(|(_, count)| count).sum()
}

/// Returns the median and the 99th percentile of the last minute.
fn latency_quantiles_ms(
    name: &str,
    now: &MetricsSnapshot,
    before: Option<&MetricsSnapshot>,
) -> (Option<f64>, Option<f64>) {
    let series = MetricSeries {
        name: name.to_owned(),
        labels: Vec::new(),
    };
    let Some(cumulative) = now.distributions.get(&series) else {
        return (None, None);
    };
    let recent = cumulative.since(before.and_then(|before| before.distributions.get(&series)));
    let quantile = |fraction| recent.quantile(fraction).map(|seconds| seconds * 1000.0);
    (quantile(0.5), quantile(0.99))
}
