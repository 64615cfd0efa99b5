//! The core that an unsealed node serves requests with.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use arc_swap::ArcSwapOption;
use strongroom_core::core::Core;
use strongroom_raft::{Raft, State};

use crate::keys::Keys;

/// A core, the keys that it works by, and the data it belongs to.
pub(crate) struct Served {
    /// See [`State::restores`].
    pub(crate) restores: u64,
    pub(crate) core: Arc<Core>,
    pub(crate) keys: Arc<Keys>,
}

impl Served {
    /// Whether `state` holds the data it was made for.
    pub(crate) fn is_on(&self, state: &State) -> bool {
        state.restores() == self.restores
    }
}

/// The current core. A restore replaces it.
pub(crate) struct Serving {
    pub(crate) raft: Raft,
    /// Set while this node's state holds data that its keys open.
    pub(crate) current: ArcSwapOption<Served>,
    /// The data have just been replaced by a restore: there will be another core in a moment.
    pub(crate) between: AtomicBool,
    /// Why the keys of restored data do not open.
    pub(crate) trouble: ArcSwapOption<String>,
}

impl Serving {
    /// Without a core yet.
    pub(crate) fn new(raft: Raft) -> Self {
        Self {
            raft,
            current: ArcSwapOption::empty(),
            between: AtomicBool::new(false),
            trouble: ArcSwapOption::empty(),
        }
    }

    /// What the API works on; `None` while there is nothing that fits the data.
    pub(crate) fn core(&self) -> Option<Arc<Core>> {
        let served = self.served()?;
        Some(Arc::clone(&served.core))
    }

    /// The same with the keys that it works by.
    pub(crate) fn served(&self) -> Option<Arc<Served>> {
        let served = self.current.load_full()?;
        served.is_on(&self.raft.state()).then_some(served)
    }

    /// Whether [`Serving::core`] will be there again in a moment.
    pub(crate) fn is_between(&self) -> bool {
        self.between.load(Ordering::Acquire)
            // A restore has replaced the state, and the core has not been rebuilt yet.
            || self.current.load().is_some()
    }
}
