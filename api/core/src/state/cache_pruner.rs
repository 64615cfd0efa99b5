//! Evicts deleted values and dead tokens from a node's caches, which would otherwise keep them
//! until they are full.
//!
//! This only frees memory: every cache entry is still compared with storage before it is used. So
//! deletions may be missed, as they are in a burst that overflows the store's watch.

use std::collections::HashSet;

use super::core::Core;
use crate::ports::KeyWatch;

/// Keeps the caches of one [`Core`] in proportion to its live data. Every node needs one.
pub struct CachePruner<'core> {
    core: &'core Core,
    /// `None` while the store cannot be read.
    watch: Option<Box<dyn KeyWatch>>,
}

impl<'core> CachePruner<'core> {
    /// Starts recording deletions.
    #[must_use]
    pub fn new(core: &'core Core) -> Self {
        let watch = core.storage().watch_all_keys().ok();
        Self { core, watch }
    }

    /// Evicts expired tokens, and what was deleted since the last call. Returns the number of
    /// evicted entries. Does not read the disk.
    pub async fn prune(&mut self, now_ms: u64) -> usize {
        let deleted = self.take_deleted_keys();
        self.core.storage().evict_deleted(&deleted).await
            + self.core.tokens().evict_dead(&deleted, now_ms).await
    }

    fn take_deleted_keys(&mut self) -> HashSet<Vec<u8>> {
        let Some(Ok(Some(changes))) = self.watch.as_ref().map(|watch| watch.changes()) else {
            *self = Self::new(self.core);
            return HashSet::new();
        };
        changes
            .into_iter()
            .filter_map(|(key, exists)| (!exists).then_some(key))
            .collect()
    }
}
