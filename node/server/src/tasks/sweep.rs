//! Runs the expiry sweep while this node leads.

use std::{sync::Arc, time::Duration};

use strongroom_base::clock;
use strongroom_core::{Broom, core::Core};

use crate::handles::Serving;

/// Between two rounds, unless somebody wants one sooner.
const EVERY: Duration = Duration::from_secs(1);

/// Runs as long as the node.
pub(crate) async fn sweep(serving: Arc<Serving>) {
    // What was swept with, and for which data.
    let mut broom: Option<(Arc<Core>, Broom)> = None;
    loop {
        match &broom {
            Some((core, _)) => {
                // Whichever comes first.
                let _ = tokio::time::timeout(EVERY, core.sweep_wanted()).await;
            }
            None => tokio::time::sleep(EVERY).await,
        }
        let leads = serving.raft.watch().borrow().is_ready_leader;
        let Some(core) = serving.core().filter(|_| leads) else {
            broom = None;
            continue;
        };
        let known = broom.take().filter(|(known, _)| Arc::ptr_eq(known, &core));
        let (core, broom) = broom.insert(known.unwrap_or_else(|| (core, Broom::default())));
        if let Err(error) = broom.sweep(core, clock::now_ms()).await {
            // The next round goes on, here or on the next leader.
            tracing::debug!(%error, "the expiration sweep was interrupted");
        }
    }
}
