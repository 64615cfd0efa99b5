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
