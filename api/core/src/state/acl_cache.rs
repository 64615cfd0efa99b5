//! A cache of compiled ACLs. Each entry records the stored keys that it was compiled from, so a
//! change to any other policy, entity or group leaves it valid.
//!
//! Invariants
//! - An entry is used only after its [`AclSources`] have been compared with storage, so entries
//!   never need to be invalidated.
//! - An ACL is large, so it stays in memory only while a cached token refers to it.

use std::sync::{Arc, Weak};

use quick_cache::{OptionsBuilder, Weighter, sync::Cache};

use super::{namespaces::Namespace, policy::Acl};
use crate::storage::{Storage, StorageError};

/// The capacity of the cache, not counting the ACLs themselves.
const CACHE_BYTES: u64 = 32 << 20;
/// The approximate memory overhead of an entry, and of each key or name in it.
const ENTRY_OVERHEAD_BYTES: usize = 512;
const ITEM_OVERHEAD_BYTES: usize = 48;

/// Namespace, entity ID and policy names of a token: all that its ACL depends on besides
/// [`AclSources`].
pub(super) type AclCacheKey = (Namespace, String, Vec<String>);

/// The stored keys that were read to compile an ACL.
#[derive(Default)]
pub(super) struct AclSources {
    /// The keys that existed, each with the log index of its last write.
    present: Vec<(Vec<u8>, u64)>,
    absent: Vec<Vec<u8>>,
}

impl AclSources {
    pub(super) fn add(&mut self, key: Vec<u8>, mod_index: Option<u64>) {
        match mod_index {
            Some(index) => self.present.push((key, index)),
            None => self.absent.push(key),
        }
    }

    /// Whether the keys that were found have not been written since. If so, their values were the
    /// same at every moment in between.
    pub(super) async fn are_unchanged(&self, storage: &Storage) -> Result<bool, StorageError> {
        for (key, index) in &self.present {
            if storage.mod_index(key).await? != Some(*index) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Whether the keys that were not found are absent now. They may have existed in between.
    pub(super) async fn are_still_absent(&self, storage: &Storage) -> Result<bool, StorageError> {
        for key in &self.absent {
            if storage.mod_index(key).await?.is_some() {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

/// The compiled rules of a token's own policies and its identity policies.
pub(super) struct CompiledAcl {
    pub(super) sources: Arc<AclSources>,
    /// `None` if the token's entity is deleted or disabled.
    pub(super) acl: Option<Arc<Acl>>,
    pub(super) identity_policies: Arc<[String]>,
}

#[derive(Clone)]
struct CachedAcl {
    sources: Arc<AclSources>,
    acl: Weak<Acl>,
    identity_policies: Arc<[String]>,
}

#[derive(Clone)]
struct AclWeighter;

impl Weighter<AclCacheKey, CachedAcl> for AclWeighter {
    fn weight(&self, (_, _, token_policies): &AclCacheKey, cached: &CachedAcl) -> u64 {
        let AclSources { present, absent } = &*cached.sources;
        let keys = present.iter().map(|(key, _)| key).chain(absent);
        let names = token_policies.iter().chain(&*cached.identity_policies);
        let lengths = keys.map(Vec::len).chain(names.map(String::len));
        (ENTRY_OVERHEAD_BYTES + lengths.map(|len| len + ITEM_OVERHEAD_BYTES).sum::<usize>()) as u64
    }
}

/// Compiled ACLs by namespace, entity and token policies.
pub(super) struct AclCache(Cache<AclCacheKey, CachedAcl, AclWeighter>);

impl Default for AclCache {
    #[expect(clippy::expect_used, reason = "all options that it needs are set")]
    fn default() -> Self {
        let options = OptionsBuilder::new()
            // Few shards, because the cache rejects an entry that is larger than one shard.
            .shards(4)
            .weight_capacity(CACHE_BYTES)
            .estimated_items_capacity(16_384)
            .build();
        let options = options.expect("valid options");
        Self(Cache::with_options(
            options,
            AclWeighter,
            Default::default(),
            Default::default(),
        ))
    }
}

impl AclCache {
    /// The last ACL that was compiled for `key`. It may be outdated.
    pub(super) fn get(&self, key: &AclCacheKey) -> Option<CompiledAcl> {
        let cached = self.0.get(key)?;
        Some(CompiledAcl {
            acl: Some(cached.acl.upgrade()?),
            sources: cached.sources,
            identity_policies: cached.identity_policies,
        })
    }

    pub(super) fn insert(&self, key: &AclCacheKey, compiled: &CompiledAcl) {
        let Some(acl) = &compiled.acl else {
            self.0.remove(key);
            return;
        };
        let cached = CachedAcl {
            sources: Arc::clone(&compiled.sources),
            acl: Arc::downgrade(acl),
            identity_policies: Arc::clone(&compiled.identity_policies),
        };
        self.0.insert(key.clone(), cached);
    }
}
