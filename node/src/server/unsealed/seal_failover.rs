//! Transfers leadership away from a node whose seal key has failed its proof.
//!
//! Such a leader fails its health check, so a load balancer that looks for the active node would find none.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use strongroom_raft::Next;

use crate::server::{
    process::{chain, jittered},
    shared::{Running, Shared},
};

/// A failure counts when two polls in a row see it: reinitializing the module may cure it at once.
const POLL: Duration = Duration::from_secs(1);
/// Time that a transfer may take.
const TRANSFER: Duration = Duration::from_secs(3);
/// After a transfer. If all nodes share the wrong key, leadership must not circle.
const PAUSE: Duration = Duration::from_secs(60);

/// Never returns.
pub(crate) async fn run(shared: Arc<Shared>, running: Arc<Running>) {
    let mut had_failed = false;
    loop {
        tokio::time::sleep(POLL).await;
        let has_failed = shared.failed_proof().is_some();
        let is_lasting = std::mem::replace(&mut had_failed, has_failed) && has_failed;
        if !is_lasting || !running.raft.role().is_ready_leader {
            continue;
        }
        let deadline = Instant::now() + TRANSFER;
        match running.raft.transfer_leader(Next::Anybody, deadline).await {
            Ok(()) => tracing::info!("the seal key failed its proof; transferred leadership"),
            Err(error) => {
                tracing::warn!(error = %chain(&error), "the seal key failed its proof, and transferring leadership failed");
            }
        }
        tokio::time::sleep(jittered(PAUSE)).await;
    }
}
