//! The [`Core`] that an unsealed node serves requests with: the API's mounts, tokens, policies and
//! caches, on top of the decrypted keys.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use arc_swap::ArcSwapOption;
use strongroom_core::core::Core;
use strongroom_raft::{Raft, RaftState};

use crate::keys::NodeKeys;

/// A core, its keys, and the restore count of the data that it belongs to.
pub(crate) struct ActiveCore {
    /// The restore count: how many restores had replaced the data when the core was built. See
    /// [`RaftState::restores`].
    pub(crate) restores: u64,
    pub(crate) core: Arc<Core>,
    pub(crate) keys: Arc<NodeKeys>,
}

impl ActiveCore {
    /// Whether `state` still holds the data that this core was created for.
    pub(crate) fn matches_state(&self, state: &RaftState) -> bool {
        state.restores() == self.restores
    }
}

/// The current core. A restore replaces it.
pub(crate) struct ServingHandle {
    pub(crate) raft: Raft,
    /// The core that was built last. Just after a restore it still belongs to the replaced data, so
    /// use [`ServingHandle::active_core`] to serve.
    pub(crate) current: ArcSwapOption<ActiveCore>,
    /// Set when a restore or a repair has just replaced the data, until the new core is ready or
    /// the first attempt to decrypt its keys has failed.
    pub(crate) rebuilding: AtomicBool,
    /// A warning for `sys/seal-status`: the keys in the state cannot be decrypted, or the node has
    /// joined and received no data.
    pub(crate) unavailable_reason: ArcSwapOption<String>,
}

impl ServingHandle {
    /// Creates a handle that has no core yet.
    pub(crate) fn new(raft: Raft) -> Self {
        Self {
            raft,
            current: ArcSwapOption::empty(),
            rebuilding: AtomicBool::new(false),
            unavailable_reason: ArcSwapOption::empty(),
        }
    }

    /// Returns the core that serves the API, or `None` while no core matches the data.
    pub(crate) fn core(&self) -> Option<Arc<Core>> {
        let active_core = self.active_core()?;
        Some(Arc::clone(&active_core.core))
    }

    /// Like [`ServingHandle::core`], but also returns the core's keys.
    pub(crate) fn active_core(&self) -> Option<Arc<ActiveCore>> {
        let active_core = self.current.load_full()?;
        active_core
            .matches_state(&self.raft.state())
            .then_some(active_core)
    }

    /// Whether a missing [`ServingHandle::core`] will be available again shortly.
    pub(crate) fn is_rebuilding(&self) -> bool {
        self.rebuilding.load(Ordering::Acquire)
            // A restore has replaced the state, and the core has not been rebuilt yet.
            || self.current.load().is_some()
    }
}
