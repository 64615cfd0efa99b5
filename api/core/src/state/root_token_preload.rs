//! Keeps the entries of root tokens in a node's cache.
//!
//! Only the HSM decrypts them, and a token is valid only while its ancestors are. Without this, an
//! HSM outage would stop every descendant of a root token that this node has not read recently.

use std::{collections::HashSet, time::Duration};

use super::{core::Core, token};
use crate::{ports::BarrierError, storage::StorageError};

/// Each round also protects the entries from eviction. Only a new or changed one needs the HSM.
const INTERVAL: Duration = Duration::from_secs(2);
const MAX_ROOT_TOKENS: usize = 1000;

impl Core {
    /// Reads the root tokens at once and then periodically, unless `disable_cache` is set.
    pub async fn preload_root_tokens(&self) -> ! {
        let storage = self.storage();
        let mut damaged = HashSet::new();
        let mut logged_count = 0;
        while storage.caches_unwrapped_values() {
            let ids = storage.list_up_to(token::ROOT_TOKENS_FOLDER, MAX_ROOT_TOKENS);
            let mut ids = ids.await.unwrap_or_else(|error| {
                tracing::debug!(%error, "listing the root tokens failed");
                Vec::new()
            });
            ids.retain(|id| !damaged.contains(id));
            let mut count = 0_usize;
            for id in ids {
                match token::read(storage, &id).await {
                    Ok(_) => count += 1,
                    Err(StorageError::Barrier(BarrierError::Damaged)) => {
                        tracing::warn!("the entry of a root token does not decrypt");
                        damaged.insert(id);
                    }
                    // The next round tries again.
                    Err(error) => tracing::debug!(%error, "preloading a root token failed"),
                }
            }
            if std::mem::replace(&mut logged_count, count) != count {
                tracing::debug!(count, "preloaded root tokens");
            }
            tokio::time::sleep(INTERVAL).await;
        }
        std::future::pending().await
    }
}
