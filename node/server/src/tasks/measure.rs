//! Background work for metrics: how long the node leads, what the cluster stores, and which mounts exist.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use arc_swap::ArcSwapOption;
use strongroom_base::clock;
use strongroom_config::Telemetry;
use strongroom_core::{
    ports::Timer,
    usage::{Census, Usage},
};

use crate::handles::Serving;

static LEADERSHIP_LOST: Timer = Timer::new(
    "vault.core.leadership_lost",
    "How long this node was the leader, recorded when that ends, in milliseconds",
);
pub(super) static STEP_DOWN: Timer = Timer::new(
    "vault.core.step_down",
    "Time of a leadership transfer requested with sys/step-down, in milliseconds",
);

/// Shortest pause between two counts.
const COUNT_EVERY: Duration = Duration::from_secs(10);
/// The pause is at least this many times as long as the count took, so that a large cluster spends little time on it.
const PAUSE_FACTOR: u32 = 50;
/// Longest pause: alerts depend on the result.
const LONGEST_PAUSE: Duration = Duration::from_secs(60);

/// What the cluster stores; on the leader only.
#[derive(Default)]
pub(crate) struct Counts {
    /// The last count of leases and tokens.
    pub(crate) usage: ArcSwapOption<Usage>,
    /// The last collection of usage gauges.
    pub(crate) census: ArcSwapOption<Census>,
}

/// Runs as long as the node.
pub(crate) async fn run(serving: Arc<Serving>, counts: Arc<Counts>, settings: Telemetry) {
    LEADERSHIP_LOST.register();
    STEP_DOWN.register();
    tokio::select! {
        () = lead(&serving, &counts, &settings) => {}
        () = follow_mounts(&serving) => {}
    }
}

/// Route timers disappear with their mount, which a follower without requests would keep in memory. Never returns.
async fn follow_mounts(serving: &Serving) {
    loop {
        tokio::time::sleep(COUNT_EVERY).await;
        if let Some(core) = serving.core()
            && let Err(error) = core.mounts().current(core.storage()).await
        {
            tracing::debug!(%error, "reading the mount table for metrics failed");
        }
    }
}

/// Counts whenever this node is the leader.
async fn lead(serving: &Serving, counts: &Counts, settings: &Telemetry) {
    let mut role = serving.raft.watch();
    loop {
        let leads = role.wait_for(|role| role.is_ready_leader).await;
        let Ok(term) = leads.map(|role| role.term) else {
            return;
        };
        let _tenure = LEADERSHIP_LOST.start();
        tokio::select! {
            _ = role.wait_for(|role| !role.is_ready_leader || role.term != term) => {}
            () = count(serving, counts, settings) => {}
            () = collect(serving, counts, settings) => {}
        }
        counts.usage.store(None);
        counts.census.store(None);
    }
}

/// Keeps [`Counts::usage`] current. Never returns.
async fn count(serving: &Serving, counts: &Counts, settings: &Telemetry) {
    loop {
        let began = Instant::now();
        let Some(core) = serving.core() else {
            counts.usage.store(None);
            tokio::time::sleep(Duration::from_secs(1)).await;
            continue;
        };
        let usage = Usage::count(&core, clock::now_ms(), settings.maximum_gauge_cardinality).await;
        drop(core);
        if let Err(error) = &usage {
            tracing::debug!(%error, "counting leases and tokens for metrics failed");
        }
        counts.usage.store(usage.ok().map(Arc::new));
        let pause = began.elapsed().saturating_mul(PAUSE_FACTOR);
        tokio::time::sleep(pause.clamp(COUNT_EVERY, LONGEST_PAUSE)).await;
    }
}

/// Keeps [`Counts::census`] current. Never returns.
async fn collect(serving: &Serving, counts: &Counts, settings: &Telemetry) {
    let Some(period) = settings.usage_gauge_period else {
        return std::future::pending().await;
    };
    loop {
        let Some(core) = serving.core() else {
            counts.census.store(None);
            tokio::time::sleep(Duration::from_secs(1)).await;
            continue;
        };
        let max_series = settings.maximum_gauge_cardinality;
        let census = Census::count(&core, clock::now_ms(), max_series).await;
        drop(core);
        let pause = match &census {
            Ok(_) => period,
            Err(error) => {
                tracing::warn!(%error, "collecting usage gauges failed");
                period.min(LONGEST_PAUSE)
            }
        };
        counts.census.store(census.ok().map(Arc::new));
        tokio::time::sleep(pause).await;
    }
}
