//! Keeps the cluster's [count of seal key encryptions](crate::keys::usage) current.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use strongroom_base::errors::format_chain;
use strongroom_raft::next_tick;

use crate::{
    handles::ServingHandle,
    keys::{core_parameters::COMMIT_TIMEOUT, usage::SealKeyUsage},
};

/// The reserve must cover the encryptions of this interval, and of one commit.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Single failures are normal: another node has written first, or the leader has changed.
const FAILURES_BEFORE_WARNING: u64 = 40;
/// How long the last write may delay a shutdown.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);

/// Adds this node's encryptions to the count, and reads those of the others. Runs while the node is
/// unsealed.
pub(crate) async fn run(usage: Arc<SealKeyUsage>, serving: Arc<ServingHandle>) {
    let mut synchronized_at = None;
    let mut failures = 0;
    loop {
        next_tick(POLL_INTERVAL).await;
        let Some(core) = serving.core() else {
            continue;
        };
        let storage = core.storage();
        let position = Some((storage.applied(), storage.feature_level()));
        if position == synchronized_at && !usage.is_due() {
            continue;
        }

        let deadline = Instant::now() + COMMIT_TIMEOUT;
        match usage.synchronize(storage, deadline).await {
            Ok(()) => {
                synchronized_at = position;
                failures = 0;
            }
            Err(error) => {
                failures += 1;
                if failures == FAILURES_BEFORE_WARNING {
                    tracing::warn!(
                        error = %format_chain(&error),
                        "the count of the seal key's encryptions cannot be updated; retrying"
                    );
                }
            }
        }
    }
}

/// Adds the encryptions of the requests that were served after [`run`] was stopped. Less than a
/// batch is not written.
pub(crate) async fn finish(usage: &SealKeyUsage, serving: &ServingHandle) {
    if !usage.is_due() {
        return;
    }
    let Some(core) = serving.core() else {
        return;
    };
    let deadline = Instant::now() + SHUTDOWN_TIMEOUT;
    let last_write = usage.synchronize(core.storage(), deadline);
    let outcome = tokio::time::timeout(SHUTDOWN_TIMEOUT, last_write).await;
    if !matches!(outcome, Ok(Ok(()))) {
        tracing::info!("this node's last encryptions were not added to the seal key's count");
    }
}
