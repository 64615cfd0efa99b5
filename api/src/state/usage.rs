//! Counts of leases, tokens and entities, for metrics.

use std::sync::atomic::{AtomicUsize, Ordering};

use strongroom_engines::identity::ENTITIES;

use super::{
    core::Core,
    leases::{self, Debt},
    token::{ACCESSORS, LEASES},
};
use crate::message::error::ApiError;

/// What the cluster stores.
#[derive(Debug)]
pub struct Usage {
    /// Leases of service tokens and of secrets.
    pub leases: usize,
    /// As `sys/leases/count` has them, in all namespaces; `None`: one cannot be read.
    pub irrevocable_leases: Option<usize>,
    /// Service tokens, by the namespace's label.
    pub tokens: Vec<(String, usize)>,
    /// Entities, by the namespace's label.
    pub entities: Vec<(String, usize)>,
}

impl Usage {
    /// Counts in this node's state. It takes time in proportion to the result, and decrypts only pending revocations.
    ///
    /// # Errors
    /// Those of storage.
    pub async fn count(core: &Core, now_ms: u64) -> Result<Self, ApiError> {
        let storage = core.storage();
        let table = core.mounts().current(storage).await?;
        let (mut tokens, mut entities) = (Vec::new(), Vec::new());
        // Each namespace has one.
        for store in table.mounts.values() {
            if store.local_path() != "identity/" {
                continue;
            }
            let label = store.namespace.metric_label();
            let folder = store.namespace.stored(ACCESSORS.to_owned());
            tokens.push((label.clone(), storage.count(&folder, usize::MAX).await?));
            let folder = format!("{}/{ENTITIES}", store.folder());
            entities.push((label, storage.count(&folder, usize::MAX).await?));
        }
        let irrevocable = AtomicUsize::new(0);
        let count_only = |debt: &Debt| {
            irrevocable.fetch_add(debt.is_irrevocable(now_ms).into(), Ordering::Relaxed);
            false
        };
        let counted = leases::debts(storage, None, usize::MAX, count_only).await;
        Ok(Self {
            leases: storage.count(LEASES, usize::MAX).await?,
            irrevocable_leases: counted.ok().map(|_| irrevocable.into_inner()),
            tokens,
            entities,
        })
    }
}
