//! The core that an unsealed node serves requests with.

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
    /// See [`RaftState::restores`].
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
    /// Set while this node's state holds data that its keys decrypt.
    pub(crate) current: ArcSwapOption<ActiveCore>,
    /// Set when a restore has just replaced the data, until the new core is ready.
    pub(crate) rebuilding: AtomicBool,
    /// The reason that the keys of restored data cannot be decrypted.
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
