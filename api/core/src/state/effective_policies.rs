//! What a token may do: its own policies and its entity's, compiled and cached until one of them changes.
//!
//! Invariants
//! - Whatever changes a policy, an entity, a group, or ends a token that has others below it, writes [`POLICY_VERSION_PATH`] with it. What was derived
//!   is used only while that row's log index is the same: one lookup for each request, whatever the number of policies. After a change,
//!   an ACL is compiled again only if a row that it was compiled from has changed (`compiled.rs`).

use std::{
    collections::HashMap,
    sync::{Arc, LazyLock, OnceLock, PoisonError, RwLock},
};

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

/// Written by every change that rights depend on.
const POLICY_VERSION_PATH: &str = "sys/rights-version";
/// Where policies are kept.
pub(super) const POLICIES_FOLDER: &str = "sys/policy";
/// Policies remembered; past that all are forgotten and read again one by one.
const MAX_CACHED_POLICIES: usize = 4096;

/// What a token may do.
pub(crate) struct EffectivePolicies {
    /// Log index of the last change of anything it depends on; 0: it depends on nothing.
    pub(super) policy_version: u64,
    /// The token's.
    pub(super) namespace: Namespace,
    /// To be asked about what [`EffectivePolicies::path`] gives.
    pub(crate) acl: Arc<Acl>,
    /// Policies that it has because of whose it is.
    pub(crate) identity_policies: Vec<String>,
    /// When the first of the tokens above it is out of time, as known so far; 0: never.
    pub(super) valid_until_ms: u64,
}

impl EffectivePolicies {
    /// May do everything, whatever changes.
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

    /// What the token's policies call a full path that lies in `namespace`; `None`: it is out of their reach.
    pub(crate) fn request_path<'p>(
        &self,
        namespace: &Namespace,
        full_path: &'p str,
    ) -> Option<RequestPath<'p>> {
        let path = self.namespace.try_local_path(full_path)?;
        let relative_namespace = self.namespace.try_local_path(namespace.path())?;
        Some(RequestPath::in_namespace(relative_namespace, path))
    }

    /// Whether something in the mount, or namespace, at this full path may be allowed.
    pub(crate) fn can_see_mount(&self, full_path: &str) -> bool {
        let path = full_path.strip_prefix(self.namespace.path());
        path.is_some_and(|path| self.acl.can_see_mount(path))
    }
}

/// Policies in memory, and the ACLs compiled from them.
#[derive(Default)]
pub(crate) struct PolicyCache {
    /// By where they are stored.
    by_path: RwLock<HashMap<String, CachedPolicy>>,
    legacy_names: LegacyPolicyNames,
    pub(super) acls: AclCache,
    version_key: OnceLock<Vec<u8>>,
}

/// The log index of a policy's last write, which is `None` for an unchanged built-in one, and the policy.
type CachedPolicy = (Option<u64>, Arc<AclPolicy>);

/// Adds to a batch that what rights depend on has changed.
pub(crate) fn bump_version(batch: &mut Batch) {
    batch.put(POLICY_VERSION_PATH, b"1".to_vec(), Layer::Barrier);
}

impl PolicyCache {
    /// Stored key whose last write is the last change of rights.
    pub(super) fn version_key(&self, storage: &Storage) -> Result<&[u8], ApiError> {
        Ok(match self.version_key.get() {
            Some(key) => key,
            None => {
                let key = storage.stored_key(POLICY_VERSION_PATH)?;
                self.version_key.get_or_init(|| key)
            }
        })
    }

    /// Log index of the last change of rights.
    pub(super) async fn version(&self, storage: &Storage) -> Result<u64, ApiError> {
        let key = self.version_key(storage)?;
        Ok(storage.mod_index(key).await?.unwrap_or_default())
    }

    /// The name and the policy may have been stored by different versions, in different forms. A `deny` must hold even then.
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
        if exact.is_some() || !case::has_variants(name) {
            return Ok(exact);
        }
        let loose = name.loose_case();
        if loose != name
            && StoredPolicy::built_in(&loose).is_none()
            && let Some(policy) = self
                .read_exact_policy(storage, namespace, &loose, sources)
                .await?
        {
            return Ok(Some(policy));
        }
        let (folder, version) = (
            namespace.storage_path(POLICIES_FOLDER.to_owned()),
            self.version(storage).await?,
        );
        let names = &self.legacy_names;
        match Box::pin(names.find(storage, &folder, &loose, version)).await? {
            Some(legacy) => {
                self.read_exact_policy(storage, namespace, &legacy, sources)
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
            let cache = cache.read().unwrap_or_else(PoisonError::into_inner);
            cache.get(&path).cloned()
        };
        if let Some((cached_index, policy)) = cached
            && storage.mod_index(&key).await? == cached_index
        {
            sources.add(key, cached_index);
            return Ok(Some(policy));
        }
        let stored = storage.read(&path, &key, Some(Layer::Barrier)).await?;
        let mod_index = stored.as_ref().map(|stored| stored.mod_index);
        sources.add(key, mod_index);
        let malformed = || StorageError::Malformed("policy");
        let stored = match stored {
            Some(stored) => {
                strongroom_kit::record::decode(&stored.value).map_err(|_| malformed())?
            }
            None => match StoredPolicy::built_in(name) {
                Some(built_in) => built_in,
                None => return Ok(None),
            },
        };
        let policy = Arc::new(stored.parse(name).map_err(|_| malformed())?);
        let mut cache = cache.write().unwrap_or_else(PoisonError::into_inner);
        if cache.len() >= MAX_CACHED_POLICIES {
            cache.clear();
        }
        cache.insert(path, (mod_index, Arc::clone(&policy)));
        Ok(Some(policy))
    }
}
