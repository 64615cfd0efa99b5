//! A cache of recently used tokens.
//!
//! A cached service token authorizes a request only if the log index of its stored entry's last
//! write is unchanged. So nothing has to be invalidated when a token changes, on any node. A batch
//! token has no stored entry and never changes, but is decrypted again when the keyring has
//! changed, because its key may have been retired.

use std::{
    collections::{HashMap, HashSet},
    sync::{
        Arc, PoisonError, RwLock,
        atomic::{AtomicUsize, Ordering},
    },
};

use arc_swap::ArcSwapOption;
use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD as BASE64_URL};

use super::{BATCH_PREFIX, ENTRY_VERSION, TokenEntry, read, vault_formats::extract_token_id};
use crate::{
    message::error::ApiError,
    ports::KeysInUse,
    state::effective_policies::EffectivePolicies,
    storage::{Storage, StorageError},
};

/// The capacity of the cache. A full cache is cleared, and refilled on demand.
const MAX_CACHED_TOKENS: usize = 16_384;
/// The size of an entry, as JSON, above which a token counts as large.
const LARGE_ENTRY_BYTES: usize = 12_000;
/// Like [`MAX_CACHED_TOKENS`], for large tokens.
const MAX_CACHED_LARGE_TOKENS: usize = 256;
/// How many tokens are examined or evicted under one lock, for which requests may have to wait.
const EVICTION_STEP_TOKENS: usize = 256;
/// The path that the ciphertext of a batch token is bound to.
const BATCH_TOKEN_PATH: &str = "sys/token/batch";
/// Longer batch tokens are rejected without decryption.
const MAX_BATCH_TOKEN_BYTES: usize = 16 << 10;

/// Recently used tokens, keyed by their HMAC.
#[derive(Default)]
pub struct TokenCache {
    entries: RwLock<HashMap<[u8; 32], CachedToken>>,
    /// The number of large tokens added since large tokens were last evicted.
    large_count: AtomicUsize,
}

/// A token's entry, with the storage location and log index that it was read at.
#[derive(Clone)]
pub(crate) struct CachedToken {
    /// The token's salted ID, under which it is stored.
    pub(crate) id: Arc<str>,
    /// The stored key of the entry. `None` for a batch token.
    pub(crate) stored_key: Option<Arc<[u8]>>,
    /// The log index of the entry's last write.
    pub(crate) mod_index: u64,
    /// The keys in use just before the entry was decrypted. A batch token is decrypted again when
    /// they change.
    pub(crate) keys_in_use: KeysInUse,
    pub(crate) entry: Arc<TokenEntry>,
    /// See [`LARGE_ENTRY_BYTES`].
    pub(crate) is_large: bool,
    /// The token's effective policies as last computed. They may be stale.
    pub(crate) effective_policies: Arc<ArcSwapOption<EffectivePolicies>>,
}

impl CachedToken {
    /// Reads the service token with this salted ID, bypassing the cache. It may be expired.
    pub(crate) async fn read(storage: &Storage, id: &str) -> Result<Option<Self>, ApiError> {
        let Some(stored) = read(storage, id).await? else {
            return Ok(None);
        };
        Ok(Some(Self {
            id: id.into(),
            stored_key: Some(storage.stored_key(&stored.path)?.into()),
            mod_index: stored.mod_index,
            keys_in_use: storage.barrier().keys_in_use(),
            entry: Arc::new(stored.entry),
            is_large: false,
            effective_policies: Arc::default(),
        }))
    }

    async fn is_current(&self, storage: &Storage) -> Result<bool, StorageError> {
        match &self.stored_key {
            Some(key) => Ok(storage.mod_index(key).await? == Some(self.mod_index)),
            None => Ok(storage.barrier().keys_in_use() == self.keys_in_use),
        }
    }
}

impl TokenCache {
    /// The cached entry of `token`, without checking storage, so it may be stale. Good enough to
    /// tell a known client from an unauthenticated one, but never to authorize a request.
    pub(crate) fn peek_cached(&self, storage: &Storage, token: &str) -> Option<CachedToken> {
        let peek = |id: &str| self.get_cached(&storage.barrier().hmac("token", id.as_bytes()));
        let imported = extract_token_id(token).and_then(|id| peek(id.as_str()));
        imported.or_else(|| peek(token))
    }

    /// Like [`TokenCache::lookup`], but faster if `cached_token`, an earlier result for `token`, is
    /// still current.
    pub(crate) async fn revalidate(
        &self,
        storage: &Storage,
        token: &str,
        cached_token: Option<&CachedToken>,
    ) -> Result<Option<CachedToken>, ApiError> {
        if let Some(cached_token) = cached_token
            && cached_token.is_current(storage).await?
        {
            return Ok(Some(cached_token.clone()));
        }
        Box::pin(self.lookup(storage, token)).await
    }

    /// The current entry of `token`, or `None` if there is no such token. The entry may be expired.
    /// Reads this node's state, so call [`Storage::linearize`] first.
    pub(crate) async fn lookup(
        &self,
        storage: &Storage,
        token: &str,
    ) -> Result<Option<CachedToken>, ApiError> {
        // A token with a client-chosen ID may merely look like one of Vault's long forms
        // (`vault_formats.rs`), so fall back to the whole token.
        if let Some(id) = extract_token_id(token)
            && let Some(cached_token) = Box::pin(self.lookup_id(storage, &id)).await?
        {
            return Ok(Some(cached_token));
        }
        self.lookup_id(storage, token).await
    }

    async fn lookup_id(
        &self,
        storage: &Storage,
        token: &str,
    ) -> Result<Option<CachedToken>, ApiError> {
        let id = storage.barrier().hmac("token", token.as_bytes());
        if let Some(cached) = self.get_cached(&id)
            && cached.is_current(storage).await?
        {
            return Ok(Some(cached));
        }

        // Read before decrypting, so that a keyring change in between makes the entry stale.
        let keys_in_use = storage.barrier().keys_in_use();
        let stored_id = hex::encode(id);
        let stored = match token.strip_prefix(BATCH_PREFIX) {
            Some(encoded) => {
                let entry = decrypt_batch_token(storage, encoded).await;
                entry.map(|entry| (entry, None, 0))
            }
            None => match read(storage, &stored_id).await? {
                Some(stored) => {
                    let key = storage.stored_key(&stored.path)?;
                    Some((stored.entry, Some(key.into()), stored.mod_index))
                }
                None => None,
            },
        };
        let Some((entry, stored_key, mod_index)) = stored else {
            // The token does not exist or was revoked, so `peek_cached` must no longer find it.
            let mut cached = self.entries.write().unwrap_or_else(PoisonError::into_inner);
            cached.remove(&id);
            return Ok(None);
        };

        let cached_token = CachedToken {
            id: stored_id.into(),
            stored_key,
            mod_index,
            keys_in_use,
            is_large: strongroom_kit::response::to_json_bytes(&entry)?.len() > LARGE_ENTRY_BYTES,
            entry: Arc::new(entry),
            effective_policies: Arc::default(),
        };

        let mut cached = self.entries.write().unwrap_or_else(PoisonError::into_inner);
        if cached.len() >= MAX_CACHED_TOKENS {
            cached.clear();
        }
        if cached_token.is_large
            && self.large_count.fetch_add(1, Ordering::Relaxed) >= MAX_CACHED_LARGE_TOKENS
        {
            cached.retain(|_, cached| !cached.is_large);
            self.large_count.store(0, Ordering::Relaxed);
        }
        cached.insert(id, cached_token.clone());
        Ok(Some(cached_token))
    }

    /// Evicts the tokens that have expired or whose stored key is among `deleted`, and returns
    /// their number. One that was renewed meanwhile is read again at its next use.
    pub(crate) async fn evict_dead(&self, deleted: &HashSet<Vec<u8>>, now_ms: u64) -> usize {
        let is_dead = |cached: &CachedToken| {
            let key = cached.stored_key.as_deref();
            cached.entry.is_expired(now_ms) || key.is_some_and(|key| deleted.contains(key))
        };
        let mut dead = Vec::new();
        // If the map changes between two steps, a token may be missed, which only costs memory.
        for start in (0..MAX_CACHED_TOKENS).step_by(EVICTION_STEP_TOKENS) {
            tokio::task::yield_now().await;
            let entries = self.entries.read().unwrap_or_else(PoisonError::into_inner);
            if start >= entries.len() {
                break;
            }
            let step = entries.iter().skip(start).take(EVICTION_STEP_TOKENS);
            dead.extend(step.filter_map(|(id, cached)| is_dead(cached).then_some(*id)));
        }
        for step in dead.chunks(EVICTION_STEP_TOKENS) {
            tokio::task::yield_now().await;
            let mut entries = self.entries.write().unwrap_or_else(PoisonError::into_inner);
            for id in step {
                entries.remove(id);
            }
        }
        dead.len()
    }

    fn get_cached(&self, id: &[u8; 32]) -> Option<CachedToken> {
        let entries = self.entries.read().unwrap_or_else(PoisonError::into_inner);
        entries.get(id).cloned()
    }
}

/// Creates the batch token that contains `entry`.
pub(super) fn encrypt_batch_token(
    storage: &Storage,
    entry: &TokenEntry,
) -> Result<String, ApiError> {
    let json = entry.to_json()?;
    #[expect(clippy::disallowed_methods, reason = "the client keeps the entry")]
    let ciphertext = storage.barrier().encrypt(BATCH_TOKEN_PATH, &json)?;
    Ok(format!("{BATCH_PREFIX}{}", BASE64_URL.encode(ciphertext)))
}

/// The entry in a batch token, or `None` if this cluster did not issue the token.
async fn decrypt_batch_token(storage: &Storage, encoded: &str) -> Option<TokenEntry> {
    if encoded.len() > MAX_BATCH_TOKEN_BYTES {
        return None;
    }
    let ciphertext = BASE64_URL.decode(encoded).ok()?;
    #[expect(clippy::disallowed_methods, reason = "the client keeps the entry")]
    let json = storage.decrypt(BATCH_TOKEN_PATH, &ciphertext).await.ok()?;
    let entry: TokenEntry = strongroom_kit::record::decode(&json).ok()?;
    (entry.version == ENTRY_VERSION && entry.is_batch && !entry.is_root()).then_some(entry)
}
