//! The leader's metrics: how long it leads, and what the cluster stores.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use strongroom_api::{ports::Timer, usage::Usage};

use crate::{clock, server::shared::Running};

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

/// Runs as long as the node.
pub(crate) async fn run(running: Arc<Running>) {
    LEADERSHIP_LOST.register();
    STEP_DOWN.register();
    let mut role = running.raft.watch();
    loop {
        let leads = role.wait_for(|role| role.is_ready_leader).await;
        let Ok(term) = leads.map(|role| role.term) else {
            return;
        };
        let _tenure = LEADERSHIP_LOST.start();
        tokio::select! {
            _ = role.wait_for(|role| !role.is_ready_leader || role.term != term) => {}
            () = count(&running) => {}
        }
        running.usage.store(None);
    }
}

/// Keeps [`Running::usage`] current. Never returns.
async fn count(running: &Running) {
    loop {
        let began = Instant::now();
        let Some(core) = running.core() else {
            running.usage.store(None);
            tokio::time::sleep(Duration::from_secs(1)).await;
            continue;
        };
        let usage = Usage::count(&core, clock::now_ms()).await;
        drop(core);
        if let Err(error) = &usage {
            tracing::debug!(%error, "counting leases and tokens for metrics failed");
        }
        running.usage.store(usage.ok().map(Arc::new));
        let pause = began.elapsed().saturating_mul(PAUSE_FACTOR);
        tokio::time::sleep(pause.clamp(COUNT_EVERY, LONGEST_PAUSE)).await;
    }
}
