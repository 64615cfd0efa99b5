//! Keeps the cluster's [count of seal key encryptions](crate::keys::usage) current.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use strongroom_base::errors::format_chain;

use crate::{
    handles::{KeyStore, ServingHandle},
    keys::{core_parameters::COMMIT_TIMEOUT, usage::SealKeyUsage},
    process::jittered,
};

/// The reserve must cover the encryptions of this interval, and of one commit.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Single failures are normal: another node has written first, or the leader has changed.
const FAILURES_BEFORE_WARNING: u64 = 40;
/// How long the last write may delay a shutdown.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);

/// Adds this node's encryptions to the count, and reads those of the others. Runs while the node is
/// unsealed.
pub(crate) async fn run(
    usage: Arc<SealKeyUsage>,
    key_store: Arc<KeyStore>,
    serving: Arc<ServingHandle>,
) {
    let mut synchronized_at = None;
    let mut failures = 0;
    loop {
        tokio::time::sleep(jittered(POLL_INTERVAL)).await;
        let Some(core) = serving.core() else {
            continue;
        };
        let storage = core.storage();
        let bundle = key_store.bundle.load_full();
        let position = Some((storage.applied(), storage.feature_level()));
        if position == synchronized_at && !usage.is_due(&bundle.config) {
            continue;
        }

        let deadline = Instant::now() + COMMIT_TIMEOUT;
        match usage.synchronize(storage, &bundle.config, deadline).await {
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
/// batch needs no write, because the reserve covers it.
pub(crate) async fn finish(usage: &SealKeyUsage, key_store: &KeyStore, serving: &ServingHandle) {
    let bundle = key_store.bundle.load_full();
    let Some(core) = serving.core().filter(|_| usage.is_due(&bundle.config)) else {
        return;
    };
    let deadline = Instant::now() + SHUTDOWN_TIMEOUT;
    let last_write = usage.synchronize(core.storage(), &bundle.config, deadline);
    let outcome = tokio::time::timeout(SHUTDOWN_TIMEOUT, last_write).await;
    if !matches!(outcome, Ok(Ok(()))) {
        tracing::info!("this node's last encryptions were not added to the seal key's count");
    }
}
