//! A cache of recently used tokens.
//!
//! A remembered entry is taken only if the stored one is still the one it was read from, which the log index of its last
//! write tells; so nothing has to be forgotten when a token changes, on whatever node.

use std::{
    collections::HashMap,
    sync::{
        Arc, PoisonError, RwLock,
        atomic::{AtomicUsize, Ordering},
    },
};

use arc_swap::ArcSwapOption;
use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD as BASE64_URL};

use super::{BATCH_PREFIX, ENTRY_VERSION, TokenEntry, long_form::inner_id, read};
use crate::{
    message::error::ApiError,
    state::rights::Standing,
    storage::{Storage, StorageError},
};

/// Tokens remembered; past that all are forgotten and read again one by one.
const MAX_REMEMBERED: usize = 16_384;
/// Bytes of an entry as JSON above which a token counts as large.
const LARGE: usize = 12_000;
/// As [`MAX_REMEMBERED`], for large tokens.
const MAX_LARGE: usize = 256;
/// What a batch token is encrypted for.
const BATCH_TOKEN: &str = "sys/token/batch";
/// Longest batch token that is looked at, bytes.
const MAX_BATCH_TOKEN: usize = 16 << 10;

/// See the module's description.
#[derive(Default)]
pub struct Tokens {
    known: RwLock<HashMap<[u8; 32], Remembered>>,
    /// Large tokens that were added since those were last forgotten.
    large: AtomicUsize,
}

/// A token's entry and where it was read.
#[derive(Clone)]
pub(crate) struct Remembered {
    /// What names it in storage.
    pub(crate) id: Arc<str>,
    /// Its stored key; `None` for a batch token.
    pub(crate) stored_key: Option<Arc<[u8]>>,
    /// Log index of its last write.
    pub(crate) mod_index: u64,
    pub(crate) entry: Arc<TokenEntry>,
    /// See [`LARGE`].
    pub(crate) is_large: bool,
    /// What it may do, as last asked for.
    pub(crate) standing: Arc<ArcSwapOption<Standing>>,
}

impl Remembered {
    async fn is_current(&self, storage: &Storage) -> Result<bool, StorageError> {
        match &self.stored_key {
            Some(key) => Ok(storage.mod_index(key).await? == Some(self.mod_index)),
            None => Ok(true),
        }
    }
}

impl Tokens {
    /// What is remembered of `token`, without reading what is stored: it may have changed since. Enough to tell a known client from
    /// an unauthenticated one, and never to let it do anything.
    pub(crate) fn recall(&self, storage: &Storage, token: &str) -> Option<Remembered> {
        let recall = |id: &str| self.remembered(&storage.barrier().hmac("token", id.as_bytes()));
        let imported = inner_id(token).and_then(|id| recall(id.as_str()));
        imported.or_else(|| recall(token))
    }

    /// As [`Tokens::lookup`], quicker for a `token` that was recalled or looked up as `known` before.
    pub(crate) async fn look_again(
        &self,
        storage: &Storage,
        token: &str,
        known: Option<&Remembered>,
    ) -> Result<Option<Remembered>, ApiError> {
        if let Some(known) = known
            && known.is_current(storage).await?
        {
            return Ok(Some(known.clone()));
        }
        Box::pin(self.lookup(storage, token)).await
    }

    /// The stored entry of `token`, `None` if there is no such token. It may be out of time. Linearize first.
    pub(crate) async fn lookup(
        &self,
        storage: &Storage,
        token: &str,
    ) -> Result<Option<Remembered>, ApiError> {
        // A chosen ID may only look like the long form.
        if let Some(id) = inner_id(token)
            && let Some(found) = Box::pin(self.lookup_id(storage, &id)).await?
        {
            return Ok(Some(found));
        }
        self.lookup_id(storage, token).await
    }

    async fn lookup_id(
        &self,
        storage: &Storage,
        token: &str,
    ) -> Result<Option<Remembered>, ApiError> {
        let id = storage.barrier().hmac("token", token.as_bytes());
        if let Some(known) = self.remembered(&id)
            && known.is_current(storage).await?
        {
            return Ok(Some(known));
        }
        let name = hex::encode(id);
        let found = match token.strip_prefix(BATCH_PREFIX) {
            Some(inside) => {
                let entry = open_batch(storage, inside).await;
                entry.map(|entry| (entry, None, 0))
            }
            None => match read(storage, &name).await? {
                Some(found) => {
                    let key = storage.stored_key(&found.at)?;
                    Some((found.entry, Some(key.into()), found.mod_index))
                }
                None => None,
            },
        };
        let Some((entry, stored_key, mod_index)) = found else {
            // Revoked: its requests are unauthenticated from now on.
            let mut known = self.known.write().unwrap_or_else(PoisonError::into_inner);
            known.remove(&id);
            return Ok(None);
        };
        let remembered = Remembered {
            id: name.into(),
            stored_key,
            mod_index,
            is_large: strongroom_kit::answer::text(&entry)?.len() > LARGE,
            entry: Arc::new(entry),
            standing: Arc::default(),
        };
        let mut known = self.known.write().unwrap_or_else(PoisonError::into_inner);
        if known.len() >= MAX_REMEMBERED {
            known.clear();
        }
        if remembered.is_large && self.large.fetch_add(1, Ordering::Relaxed) >= MAX_LARGE {
            known.retain(|_, known| !known.is_large);
            self.large.store(0, Ordering::Relaxed);
        }
        known.insert(id, remembered.clone());
        Ok(Some(remembered))
    }

    fn remembered(&self, id: &[u8; 32]) -> Option<Remembered> {
        let known = self.known.read().unwrap_or_else(PoisonError::into_inner);
        known.get(id).cloned()
    }
}

/// The batch token that says `entry`.
pub(super) fn seal_batch(storage: &Storage, entry: &TokenEntry) -> Result<String, ApiError> {
    let json = serde_json::to_vec(entry);
    let json =
        json.map_err(|_| ApiError::Internal("failed to encode a token entry as JSON".to_owned()))?;
    let sealed = storage.barrier().encrypt(BATCH_TOKEN, &json)?;
    Ok(format!("{BATCH_PREFIX}{}", BASE64_URL.encode(sealed)))
}

/// What a batch token says, `None` if this cluster has not made it.
async fn open_batch(storage: &Storage, inside: &str) -> Option<TokenEntry> {
    if inside.len() > MAX_BATCH_TOKEN {
        return None;
    }
    let sealed = BASE64_URL.decode(inside).ok()?;
    let json = storage.decrypt(BATCH_TOKEN, &sealed).await.ok()?;
    let entry: TokenEntry = strongroom_kit::record::decode(&json).ok()?;
    (entry.version == ENTRY_VERSION && entry.is_batch && !entry.is_root()).then_some(entry)
}
