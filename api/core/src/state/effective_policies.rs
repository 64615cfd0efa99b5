//! A token's effective policies: its own and its entity's, compiled and cached until one of them
//! changes.
//!
//! The *policy version* is the log index of the last write of [`POLICY_VERSION_PATH`]. Bumping it,
//! which means writing that key, invalidates the effective policies that are cached with tokens on
//! every node.
//!
//! Invariants
//! - Every batch that changes a policy, an entity or a group, or revokes a token with children,
//!   also bumps the policy version. Cached effective policies are used only while it is unchanged,
//!   which costs one lookup per request, whatever the number of policies. After a change, an ACL is
//!   recompiled only if a record that it was compiled from has changed (`acl_cache.rs`).
//!
//! Version 0.2.0 converted `İ` and a final `Σ` to lower case differently from Vault, which gives a
//! *legacy* policy name. A name's *loose* form (`case_insensitive_key`) is the same for both.

use std::{
    collections::HashMap,
    sync::{Arc, LazyLock, OnceLock},
};

use parking_lot::RwLock;
use strongroom_kit::case::{self, Case as _};

use super::{
    acl_cache::{AclCache, AclSources},
    namespaces::Namespace,
    policy::{Acl, AclPolicy, RequestPath, StoredPolicy},
    policy_names::LegacyPolicyNames,
};
use crate::{
    message::error::ApiError,
    ports::Timer,
    storage::{Batch, Layer, Storage, StorageError},
};

static GET_POLICY_TIMER: Timer = Timer::new(
    "vault.policy.get_policy",
    "Time to load a policy for a token whose ACL is not cached, in milliseconds",
);

/// Written by every change that can affect capabilities. Its log index is the policy version.
const POLICY_VERSION_PATH: &str = "sys/rights-version";
/// The folder that stores policies.
pub(crate) const POLICIES_FOLDER: &str = "sys/policy";
/// The capacity of the policy cache. A full cache is cleared, and refilled on demand.
const MAX_CACHED_POLICIES: usize = 4096;

/// The ACL of a token, and the conditions under which it stays valid.
pub(crate) struct EffectivePolicies {
    /// The policy version that this was derived at, or 0 if it does not depend on one.
    pub(super) policy_version: u64,
    /// The token's namespace.
    pub(crate) namespace: Namespace,
    /// Expects paths in the form that [`EffectivePolicies::request_path`] returns.
    pub(crate) acl: Arc<Acl>,
    /// The policies that the token has through its entity and groups.
    pub(crate) identity_policies: Vec<String>,
    /// The earliest expiry time of the token's ancestors when this was derived, or 0 if none
    /// expires.
    pub(super) valid_until_ms: u64,
}

impl EffectivePolicies {
    /// The policies of a root token that has no parent and no entity, which no change affects.
    pub(super) fn root() -> Arc<Self> {
        static ROOT_POLICIES: LazyLock<Arc<EffectivePolicies>> = LazyLock::new(|| {
            Arc::new(EffectivePolicies {
                policy_version: 0,
                namespace: Namespace::default(),
                acl: Arc::new(Acl::root()),
                identity_policies: Vec::new(),
                valid_until_ms: 0,
            })
        });
        Arc::clone(&ROOT_POLICIES)
    }

    /// Converts a full path in `namespace` to the form that the token's policies use. `None` if the
    /// path is outside the token's namespace.
    pub(crate) fn request_path<'p>(
        &self,
        namespace: &Namespace,
        full_path: &'p str,
    ) -> Option<RequestPath<'p>> {
        let path = self.namespace.try_local_path(full_path)?;
        let relative_namespace = self.namespace.try_local_path(namespace.path())?;
        Some(RequestPath::in_namespace(relative_namespace, path))
    }

    /// Whether the token may have access to anything in the mount or namespace at this full path.
    pub(crate) fn can_see_mount(&self, full_path: &str) -> bool {
        let path = full_path.strip_prefix(self.namespace.path());
        path.is_some_and(|path| self.acl.can_see_mount(path))
    }
}

/// Policies in memory, and the ACLs compiled from them.
#[derive(Default)]
pub(crate) struct PolicyCache {
    /// Parsed policies by storage path.
    by_path: RwLock<HashMap<String, CachedPolicy>>,
    legacy_names: LegacyPolicyNames,
    pub(super) acls: AclCache,
    version_key: OnceLock<Vec<u8>>,
}

#[derive(Clone)]
struct CachedPolicy {
    /// The log index of the policy's last write. `None` for an unmodified built-in policy.
    mod_index: Option<u64>,
    policy: Arc<AclPolicy>,
}

/// Adds a write of the policy version to `batch`, which invalidates all cached
/// [`EffectivePolicies`].
pub(crate) fn bump_version(batch: &mut Batch) {
    batch.put(POLICY_VERSION_PATH, b"1".to_vec(), Layer::Barrier);
}

impl PolicyCache {
    /// The stored key whose `mod_index` is the policy version.
    pub(super) fn version_key(&self, storage: &Storage) -> Result<&[u8], ApiError> {
        Ok(match self.version_key.get() {
            Some(key) => key,
            None => {
                let key = storage.stored_key(POLICY_VERSION_PATH)?;
                self.version_key.get_or_init(|| key)
            }
        })
    }

    /// The policy version: the log index of the last change that can affect capabilities.
    pub(super) async fn version(&self, storage: &Storage) -> Result<u64, ApiError> {
        let key = self.version_key(storage)?;
        Ok(storage.mod_index(key).await?.unwrap_or_default())
    }

    /// Reads a policy, also under the other lowercase forms of `name` (see [`case`]). Different
    /// software versions may have stored the token's policy name and the policy in different forms,
    /// and a `deny` must hold even then.
    pub(super) async fn read_policy(
        &self,
        storage: &Storage,
        namespace: &Namespace,
        name: &str,
        sources: &mut AclSources,
    ) -> Result<Option<Arc<AclPolicy>>, ApiError> {
        let exact = self
            .read_exact_policy(storage, namespace, name, sources)
            .await?;
        if exact.is_some() || !case::has_lowercase_variants(name) {
            return Ok(exact);
        }

        let loose_name = name.case_insensitive_key();
        if loose_name != name
            && StoredPolicy::built_in(&loose_name).is_none()
            && let Some(policy) = self
                .read_exact_policy(storage, namespace, &loose_name, sources)
                .await?
        {
            return Ok(Some(policy));
        }

        let folder = namespace.storage_path(POLICIES_FOLDER.to_owned());
        let version = self.version(storage).await?;
        let names = &self.legacy_names;
        match Box::pin(names.find(storage, &folder, &loose_name, version)).await? {
            Some(legacy_name) => {
                self.read_exact_policy(storage, namespace, &legacy_name, sources)
                    .await
            }
            None => Ok(None),
        }
    }

    async fn read_exact_policy(
        &self,
        storage: &Storage,
        namespace: &Namespace,
        name: &str,
        sources: &mut AclSources,
    ) -> Result<Option<Arc<AclPolicy>>, ApiError> {
        let _timing = GET_POLICY_TIMER.start();
        let path = namespace.storage_path(format!("{POLICIES_FOLDER}/{name}"));
        let key = storage.stored_key(&path)?;

        let cache = &self.by_path;
        let cached = {
            let cache = cache.read();
            cache.get(&path).cloned()
        };
        if let Some(CachedPolicy { mod_index, policy }) = cached
            && storage.mod_index(&key).await? == mod_index
        {
            sources.add(key, mod_index);
            return Ok(Some(policy));
        }

        let stored = storage.read(&path, &key, Some(Layer::Barrier)).await?;
        let mod_index = stored.as_ref().map(|stored| stored.mod_index);
        sources.add(key, mod_index);
        let malformed = || StorageError::Malformed("policy");
        let stored = match stored {
            Some(stored) => stored.to_record("policy")?,
            None => match StoredPolicy::built_in(name) {
                Some(built_in) => built_in,
                None => return Ok(None),
            },
        };
        let policy = Arc::new(stored.parse(name).map_err(|_| malformed())?);

        let mut cache = cache.write();
        if cache.len() >= MAX_CACHED_POLICIES {
            cache.clear();
        }
        let cached = CachedPolicy {
            mod_index,
            policy: Arc::clone(&policy),
        };
        cache.insert(path, cached);
        Ok(Some(policy))
    }
}
