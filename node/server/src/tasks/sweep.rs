//! Runs the expiry sweep while this node leads.

use std::{sync::Arc, time::Duration};

use strongroom_base::clock;
use strongroom_core::{ExpirySweeper, core::Core};

use crate::handles::ServingHandle;

/// Between two rounds, unless somebody wants one sooner.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

/// Runs as long as the node.
pub(crate) async fn sweep(serving: Arc<ServingHandle>) {
    // What was swept with, and for which data.
    let mut sweeper: Option<(Arc<Core>, ExpirySweeper)> = None;
    loop {
        match &sweeper {
            Some((core, _)) => {
                // Whichever comes first.
                let _ = tokio::time::timeout(SWEEP_INTERVAL, core.wait_for_sweep_request()).await;
            }
            None => tokio::time::sleep(SWEEP_INTERVAL).await,
        }
        let is_leader = serving.raft.watch().borrow().is_ready_leader;
        let Some(core) = serving.core().filter(|_| is_leader) else {
            sweeper = None;
            continue;
        };
        let existing = sweeper
            .take()
            .filter(|(existing, _)| Arc::ptr_eq(existing, &core));
        let (core, sweeper) =
            sweeper.insert(existing.unwrap_or_else(|| (core, ExpirySweeper::default())));
        if let Err(error) = sweeper.sweep(core, clock::now_ms()).await {
            // The next round goes on, here or on the next leader.
            tracing::debug!(%error, "the expiration sweep was interrupted");
        }
    }
}
