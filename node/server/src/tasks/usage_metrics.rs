//! Background work for metrics: how long the node leads, what the cluster stores, and which mounts
//! exist.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use arc_swap::ArcSwapOption;
use strongroom_base::{clock, errors::format_chain};
use strongroom_config::TelemetryConfig;
use strongroom_core::{
    ports::Timer,
    usage::{DetailedUsageCounts, UsageCounts},
};

use crate::handles::ServingHandle;

static LEADERSHIP_LOST_TIMER: Timer = Timer::new(
    "vault.core.leadership_lost",
    "How long this node was the leader, recorded when that ends, in milliseconds",
);
pub(super) static STEP_DOWN_TIMER: Timer = Timer::new(
    "vault.core.step_down",
    "Time of a leadership transfer requested with sys/step-down, in milliseconds",
);

/// The shortest delay between two counts.
const MIN_COUNT_INTERVAL: Duration = Duration::from_secs(10);
/// The pause is at least this many times as long as the count took, so that a large cluster spends
/// little time on it.
const PAUSE_FACTOR: u32 = 50;
/// The longest delay between two counts, because alerts depend on the result.
const MAX_COUNT_INTERVAL: Duration = Duration::from_secs(60);

/// Counts of what the cluster stores. Set only on the leader.
#[derive(Default)]
pub(crate) struct LeaderUsageCounts {
    /// The last count of leases and tokens.
    pub(crate) usage: ArcSwapOption<UsageCounts>,
    /// The last collection of the more expensive usage gauges, which runs every
    /// `usage_gauge_period`.
    pub(crate) detailed_usage: ArcSwapOption<DetailedUsageCounts>,
}

/// Runs the background work for metrics while the node is unsealed.
pub(crate) async fn run(
    serving: Arc<ServingHandle>,
    counts: Arc<LeaderUsageCounts>,
    settings: TelemetryConfig,
) {
    LEADERSHIP_LOST_TIMER.register();
    STEP_DOWN_TIMER.register();
    tokio::select! {
        () = count_while_leader(&serving, &counts, &settings) => {}
        () = refresh_mount_table_loop(&serving) => {}
    }
}

/// Refreshes the mount table. A mount's request metrics are dropped with the mount, and a follower
/// without requests would otherwise keep a deleted mount in memory. Never returns.
async fn refresh_mount_table_loop(serving: &ServingHandle) {
    loop {
        tokio::time::sleep(MIN_COUNT_INTERVAL).await;
        if let Some(core) = serving.core()
            && let Err(error) = core.mounts().current(core.storage()).await
        {
            tracing::debug!(%error, "reading the mount table for metrics failed");
        }
    }
}

/// Keeps `counts` current whenever this node is the leader.
async fn count_while_leader(
    serving: &ServingHandle,
    counts: &LeaderUsageCounts,
    settings: &TelemetryConfig,
) {
    let mut role = serving.raft.watch();
    loop {
        let elected = role.wait_for(|role| role.is_ready_leader).await;
        let Ok(term) = elected.map(|role| role.term) else {
            return;
        };
        let _leadership_timing = LEADERSHIP_LOST_TIMER.start();
        tokio::select! {
            _ = role.wait_for(|role| !role.is_ready_leader || role.term != term) => {}
            () = refresh_usage(serving, counts, settings) => {}
            () = refresh_detailed_usage(serving, counts, settings) => {}
        }
        counts.usage.store(None);
        counts.detailed_usage.store(None);
    }
}

/// Keeps [`LeaderUsageCounts::usage`] current. Never returns.
async fn refresh_usage(
    serving: &ServingHandle,
    counts: &LeaderUsageCounts,
    settings: &TelemetryConfig,
) {
    loop {
        let started = Instant::now();
        let Some(core) = serving.core() else {
            counts.usage.store(None);
            tokio::time::sleep(Duration::from_secs(1)).await;
            continue;
        };
        let usage =
            UsageCounts::count(&core, clock::now_ms(), settings.maximum_gauge_cardinality).await;
        drop(core);
        if let Err(error) = &usage {
            tracing::debug!(%error, "counting leases and tokens for metrics failed");
        }
        counts.usage.store(usage.ok().map(Arc::new));
        let pause = started.elapsed().saturating_mul(PAUSE_FACTOR);
        tokio::time::sleep(pause.clamp(MIN_COUNT_INTERVAL, MAX_COUNT_INTERVAL)).await;
    }
}

/// Keeps [`LeaderUsageCounts::detailed_usage`] current. Never returns.
async fn refresh_detailed_usage(
    serving: &ServingHandle,
    counts: &LeaderUsageCounts,
    settings: &TelemetryConfig,
) {
    let Some(period) = settings.usage_gauge_period else {
        return std::future::pending().await;
    };
    loop {
        let Some(core) = serving.core() else {
            counts.detailed_usage.store(None);
            tokio::time::sleep(Duration::from_secs(1)).await;
            continue;
        };
        let max_series = settings.maximum_gauge_cardinality;
        let detailed_usage = DetailedUsageCounts::count(&core, clock::now_ms(), max_series).await;
        drop(core);
        let pause = match &detailed_usage {
            Ok(_) => period,
            Err(error) => {
                tracing::warn!(error = %format_chain(error), "collecting usage gauges failed");
                period.min(MAX_COUNT_INTERVAL)
            }
        };
        counts
            .detailed_usage
            .store(detailed_usage.ok().map(Arc::new));
        tokio::time::sleep(pause).await;
    }
}
