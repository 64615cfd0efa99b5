//! Counts the uses of a token with `num_uses`, either in a request's own command ([`spend`]) or in
//! a separate one before it ([`reserve`]).

use std::sync::Arc;

use super::{
    CachedToken, TokenEntry, TokenOrigin, authorize_location, expiry_index_path, replace, revoke,
};
use crate::{
    message::error::ApiError,
    ports::{Barrier, Precondition},
    storage::{Batch, Layer, Storage},
};

/// The expiry time of a token whose last use is reserved. Every software version treats it as
/// expired, whatever its clock says.
const USED_UP_EXPIRES_MS: u64 = 1;
/// After this time the expiry sweep removes a used-up token, unless its last request has revoked
/// it.
const USED_UP_GRACE_MS: u64 = 300_000;

impl TokenEntry {
    /// Whether the token's last use is reserved by a request that has not finished.
    pub(crate) fn is_used_up(&self) -> bool {
        self.expires_ms == USED_UP_EXPIRES_MS
    }
}

impl CachedToken {
    /// The token as it was before the current request reserved a use. If that was the last use, the
    /// original expiry time is lost, and the result has none.
    pub(crate) fn before_use(self) -> Self {
        let mut entry = TokenEntry::clone(&self.entry);
        if entry.is_used_up() {
            entry.expires_ms = 0;
        } else {
            entry.num_uses = entry.num_uses.saturating_add(1);
        }
        Self {
            entry: Arc::new(entry),
            effective_policies: Arc::default(),
            ..self
        }
    }

    pub(crate) fn require_unchanged(&self, batch: &mut Batch) {
        if let Some(key) = &self.stored_key {
            batch.check_stored(key.to_vec(), Precondition::ModIndex(self.mod_index));
        }
    }
}

/// Spends one use of `entry`, which replaces the entry of `cached_token`. The last use revokes the
/// token.
pub(crate) async fn spend(
    storage: &Storage,
    cached_token: &CachedToken,
    entry: &TokenEntry,
    batch: &mut Batch,
) -> Result<(), ApiError> {
    cached_token.require_unchanged(batch);
    if entry.num_uses == 1 {
        return revoke(storage, &cached_token.id, entry, batch)
            .await
            .map(drop);
    }
    put_decremented(storage.barrier(), &cached_token.id, entry, batch)
}

/// Reserves one use before its request is executed. After the last one the token is invalid, but
/// its entry stays for a retry of that request.
pub(crate) fn reserve(
    barrier: &dyn Barrier,
    cached_token: &CachedToken,
    now_ms: u64,
    batch: &mut Batch,
) -> Result<(), ApiError> {
    cached_token.require_unchanged(batch);
    if cached_token.entry.num_uses > 1 {
        return put_decremented(barrier, &cached_token.id, &cached_token.entry, batch);
    }

    // Index the token for the sweep at the end of the grace period, but store it as expired.
    let mut entry = TokenEntry::clone(&cached_token.entry);
    entry.expires_ms = now_ms.saturating_add(USED_UP_GRACE_MS);
    let old_expiry_path = expiry_index_path(&cached_token.entry, &cached_token.id);
    let expiry_path = expiry_index_path(&entry, &cached_token.id);
    batch.deletes(
        old_expiry_path.filter(|old_expiry_path| Some(old_expiry_path) != expiry_path.as_ref()),
    );
    if let Some(expiry_path) = expiry_path {
        batch.put(expiry_path, Vec::new(), Layer::Barrier);
    }

    entry.expires_ms = USED_UP_EXPIRES_MS;
    let json = entry.to_json()?;
    let origin = TokenOrigin::Token(&cached_token.entry);
    let (entry_path, layer) = authorize_location(&cached_token.id, &entry, origin)?;
    batch.put(entry_path, json, layer);
    Ok(())
}

fn put_decremented(
    barrier: &dyn Barrier,
    id: &str,
    entry: &TokenEntry,
    batch: &mut Batch,
) -> Result<(), ApiError> {
    let decremented = TokenEntry {
        num_uses: entry.num_uses.saturating_sub(1),
        ..entry.clone()
    };
    replace(barrier, id, entry, &decremented, batch)
}
