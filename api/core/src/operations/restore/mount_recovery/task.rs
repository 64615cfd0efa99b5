//! What the steps of one recovery share.

use std::sync::{Arc, Weak};

use strongroom_kit::Failure;
use tokio::sync::watch;
use uuid::Uuid;

use crate::{
    state::{
        core::Core,
        mount_recoveries::{RecoveryProgress, RecoveryRequest},
    },
    sys::LocalNode,
};

/// The UUID of the mount that a recovery creates. Any leader can therefore tell from the mount table
/// whether that recovery has finished, and no other mount can pass for its result.
pub(super) fn mount_uuid(core: &Core, id: Uuid, request: &RecoveryRequest) -> Uuid {
    let name = format!("{id}\n{}\n{}", request.source, request.target);
    let barrier = core.storage().barrier();
    let digest = barrier.hmac("recovered-mount", name.as_bytes());
    let bytes = digest.first_chunk().copied().unwrap_or_default();
    uuid::Builder::from_random_bytes(bytes).into_uuid()
}

/// A running recovery. It holds the core only during a step, so that sealing the node drops it.
pub(super) struct RecoveryTask {
    pub(super) id: Uuid,
    pub(super) request: Arc<RecoveryRequest>,
    pub(super) core: Weak<Core>,
    pub(super) node: Weak<dyn LocalNode>,
    /// The Raft term in which this node has started the recovery.
    pub(super) term: u64,
    pub(super) progress: watch::Sender<RecoveryProgress>,
}

impl RecoveryTask {
    /// The core, for one step. Fails if leadership has changed, because the client may have been
    /// told that this recovery was interrupted.
    pub(super) fn core(&self) -> Result<Arc<Core>, Failure> {
        let core = self.core.upgrade();
        core.filter(|core| core.storage().leading_term() == Some(self.term))
            .ok_or(Failure::NotLeader)
    }

    pub(super) fn now_ms(&self) -> Result<u64, Failure> {
        Ok(self.node.upgrade().ok_or(Failure::NotLeader)?.now_ms())
    }

    /// Adds a warning to the final response.
    pub(super) fn warn(&self, warning: String) {
        self.progress.send_modify(|it| it.warnings.push(warning));
    }
}
