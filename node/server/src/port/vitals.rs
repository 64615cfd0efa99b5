//! This node's health, for `sys/nodes`.

use strongroom_base::clock;
use strongroom_core::ports::{DiskVitals, HsmVitals, Vitals};
use strongroom_seal::hsm::Health;
use strongroom_telemetry::{REGISTRY, Reading, Series, started_ms};

use super::gather;
use crate::shared::Shared;

/// Everything that can be known without asking another node, or the HSM.
pub(crate) fn vitals(shared: &Shared) -> Vitals {
    let running = shared.running();
    let (now, before) = (REGISTRY.read(clock::now_ms()), REGISTRY.oldest());
    let times = |name: &str| milliseconds(name, &now, before.as_ref());
    let sum = |name: &str, labels: &[&str]| {
        let at = |reading: &Reading| total(reading, name, labels);
        at(&now).saturating_sub(before.as_ref().map_or(0, at))
    };
    let count = |outcome: &str| sum("strongroom.hsm_calls_total", &[outcome]);
    // An HSM that answers an open session may still refuse the next start.
    let trial = running
        .as_ref()
        .and_then(|running| running.unseal_trial.load_full());
    let obstacle = trial.as_ref().and_then(|trial| trial.why.clone());
    let obstacle = obstacle.or_else(|| {
        shared
            .config
            .break_glass
            .then(|| "break_glass is set: this node is unsealed manually".to_owned())
    });
    let seals = trial.iter().flat_map(|trial| &trial.seals);
    let away = seals.filter(|seal| seal.why.is_some());
    let health = shared.seal_health(&shared.phase.load());
    let obstacle = obstacle.or_else(|| {
        (health == Health::Ok && shared.config.seal.is_opened_by_hand())
            .then(|| "unsealed; needs unseal keys after a restart".to_owned())
    });
    let (call_ms, slow_call_ms) = times("strongroom.hsm_call_seconds");
    let (sync_ms, slow_sync_ms) = times("strongroom.log_sync_seconds");
    let disk = rustix::fs::statvfs(&shared.config.storage.path).ok();
    let bytes = |blocks: fn(&rustix::fs::StatVfs) -> u64| {
        disk.as_ref()
            .map(|disk| blocks(disk).saturating_mul(disk.f_frsize))
    };
    Vitals {
        name: shared.config.storage.node_id.clone(),
        version: strongroom_base::VERSION.to_owned(),
        started: clock::rfc3339(started_ms()),
        unsealed: running
            .as_ref()
            .is_some_and(|running| running.core().is_some()),
        leads: running
            .as_ref()
            .is_some_and(|running| running.raft.watch().borrow().is_ready_leader),
        applied_index: running
            .as_ref()
            .map_or(0, |running| running.raft.status().applied),
        memory_bytes: gather::resident_bytes().unwrap_or_default(),
        requests: sum("strongroom.http_requests_total", &["client"]),
        errors: sum("strongroom.http_requests_total", &["client", "5xx"]),
        hsm: HsmVitals {
            available: health.refusal().is_none() && obstacle.is_none(),
            state: obstacle.unwrap_or_else(|| health.to_string()),
            seals_away: away.map(|seal| seal.name.clone()).collect(),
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

/// The sum of the counters of this name whose labels have all these values.
fn total(reading: &Reading, name: &str, labels: &[&str]) -> u64 {
    let counters = reading.counters.iter().filter(|(series, _)| {
        let has = |wanted: &&str| series.labels.iter().any(|(_, value)| value == wanted);
        series.name == name && labels.iter().all(has)
    });
    counters.map(|(_, count)| count).sum()
}

/// The median of the last minute, and what one in a hundred was slower than.
fn milliseconds(name: &str, now: &Reading, before: Option<&Reading>) -> (Option<f64>, Option<f64>) {
    let series = Series {
        name: name.to_owned(),
        labels: Vec::new(),
    };
    let Some(all) = now.distributions.get(&series) else {
        return (None, None);
    };
    let came = all.since(before.and_then(|before| before.distributions.get(&series)));
    let quantile = |share| came.quantile(share).map(|seconds| seconds * 1000.0);
    (quantile(0.5), quantile(0.99))
}
