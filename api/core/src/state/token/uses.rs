//! How a use of a token with `num_uses` is stored.

use std::sync::Arc;

use super::{Remembered, TokenEntry, due, end, path, put};
use crate::{
    message::error::ApiError,
    ports::{Barrier, Expect},
    storage::{Batch, Layer, Storage},
};

/// The expiry time of a token whose last use is reserved. Every version takes it for expired, whatever its clock says.
const USED_UP_MS: u64 = 1;
/// After this long the expiry sweep removes such a token, if its last request has not.
const GRACE_MS: u64 = 300_000;

impl TokenEntry {
    /// Whether its last use is reserved by a request that has not finished.
    pub(crate) fn is_used_up(&self) -> bool {
        self.expires_ms == USED_UP_MS
    }
}

impl Remembered {
    /// The token as the request sees it that has reserved a use.
    pub(crate) fn before_use(self) -> Self {
        let mut entry = TokenEntry::clone(&self.entry);
        if entry.is_used_up() {
            entry.expires_ms = 0;
        } else {
            entry.num_uses = entry.num_uses.saturating_add(1);
        }
        Self {
            entry: Arc::new(entry),
            standing: Arc::default(),
            ..self
        }
    }

    fn require_unchanged(&self, batch: &mut Batch) {
        if let Some(key) = &self.stored_key {
            batch.check_stored(key.to_vec(), Expect::ModIndex(self.mod_index));
        }
    }
}

/// Takes one use off `entry`, which replaces that of `known`. The last use revokes the token.
pub(crate) async fn spend(
    storage: &Storage,
    known: &Remembered,
    entry: &TokenEntry,
    batch: &mut Batch,
) -> Result<(), ApiError> {
    known.require_unchanged(batch);
    if entry.num_uses == 1 {
        return end(storage, &known.id, entry, batch).await.map(drop);
    }
    put_with_one_less(storage.barrier(), &known.id, entry, batch)
}

/// Takes one use before its request is executed. After the last one the token is invalid, but its entry stays for a retry of that request.
pub(crate) fn reserve(
    barrier: &dyn Barrier,
    known: &Remembered,
    now_ms: u64,
    batch: &mut Batch,
) -> Result<(), ApiError> {
    known.require_unchanged(batch);
    if known.entry.num_uses > 1 {
        return put_with_one_less(barrier, &known.id, &known.entry, batch);
    }
    let mut entry = TokenEntry::clone(&known.entry);
    entry.expires_ms = now_ms.saturating_add(GRACE_MS);
    let (was_due, swept) = (due(&known.entry, &known.id), due(&entry, &known.id));
    batch.deletes(was_due.filter(|was_due| Some(was_due) != swept.as_ref()));
    if let Some(swept) = swept {
        batch.put(swept, Vec::new(), Layer::Barrier);
    }
    entry.expires_ms = USED_UP_MS;
    let json = serde_json::to_vec(&entry);
    let json =
        json.map_err(|_| ApiError::Internal("failed to encode a token entry as JSON".to_owned()))?;
    let (at, layer) = path(&known.id, entry.is_root());
    batch.put(at, json, layer);
    Ok(())
}

fn put_with_one_less(
    barrier: &dyn Barrier,
    id: &str,
    entry: &TokenEntry,
    batch: &mut Batch,
) -> Result<(), ApiError> {
    let entry = TokenEntry {
        num_uses: entry.num_uses.saturating_sub(1),
        ..entry.clone()
    };
    put(barrier, id, &entry, batch)
}
