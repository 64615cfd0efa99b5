//! The core that an unsealed node serves requests with.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use arc_swap::ArcSwapOption;
use strongroom_core::core::Core;
use strongroom_raft::{Raft, RaftState};

use crate::keys::NodeKeys;

/// A core, the keys that it works by, and the data it belongs to.
pub(crate) struct ActiveCore {
    /// See [`RaftState::restores`].
    pub(crate) restores: u64,
    pub(crate) core: Arc<Core>,
    pub(crate) keys: Arc<NodeKeys>,
}

impl ActiveCore {
    /// Whether `state` holds the data it was made for.
    pub(crate) fn matches_state(&self, state: &RaftState) -> bool {
        state.restores() == self.restores
    }
}

/// The current core. A restore replaces it.
pub(crate) struct ServingHandle {
    pub(crate) raft: Raft,
    /// Set while this node's state holds data that its keys open.
    pub(crate) current: ArcSwapOption<ActiveCore>,
    /// The data have just been replaced by a restore: there will be another core in a moment.
    pub(crate) rebuilding: AtomicBool,
    /// Why the keys of restored data do not open.
    pub(crate) unavailable_reason: ArcSwapOption<String>,
}

impl ServingHandle {
    /// Without a core yet.
    pub(crate) fn new(raft: Raft) -> Self {
        Self {
            raft,
            current: ArcSwapOption::empty(),
            rebuilding: AtomicBool::new(false),
            unavailable_reason: ArcSwapOption::empty(),
        }
    }

    /// What the API works on; `None` while there is nothing that fits the data.
    pub(crate) fn core(&self) -> Option<Arc<Core>> {
        let active_core = self.active_core()?;
        Some(Arc::clone(&active_core.core))
    }

    /// The same with the keys that it works by.
    pub(crate) fn active_core(&self) -> Option<Arc<ActiveCore>> {
        let active_core = self.current.load_full()?;
        active_core
            .matches_state(&self.raft.state())
            .then_some(active_core)
    }

    /// Whether [`ServingHandle::core`] will be there again in a moment.
    pub(crate) fn is_rebuilding(&self) -> bool {
        self.rebuilding.load(Ordering::Acquire)
            // A restore has replaced the state, and the core has not been rebuilt yet.
            || self.current.load().is_some()
    }
}
