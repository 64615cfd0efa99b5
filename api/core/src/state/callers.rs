//! Authenticates a token: checks its ancestors, and compiles its own policies and its entity's into
//! [`EffectivePolicies`].
//!
//! Invariant: a token is valid only while its ancestors and its namespace exist. Its policies
//! belong to that namespace, and their paths are relative to it.

use std::sync::Arc;

use strongroom_identity as identity;
use strongroom_kit::{ReadWriteSet, Transaction, case::Case as _};

use super::{
    acl_cache::{AclSources, CompiledAcl},
    core::Core,
    effective_policies::EffectivePolicies,
    mount_storage::{MountStorage, to_batch},
    mounts::MountTable,
    namespaces::Namespace,
    policy::{Acl, AclPolicy, PolicySubject},
    token::{self, AuthenticatedCaller, CachedToken, MAX_ANCESTORS, TokenEntry},
};
use crate::{
    message::error::ApiError,
    ports::{Precondition, StoreError},
    storage::{Batch, Storage, StorageError},
};

/// The maximum number of attempts to load a token's policies while concurrent changes interfere.
const MAX_ATTEMPTS: usize = 16;
/// The maximum number of group records with individual preconditions in a login's batch. That many
/// take a third of the default `max_entry_size`.
const MAX_GROUP_PRECONDITIONS: usize = 1536;

impl Core {
    /// The stored key whose `mod_index` is the policy version: the index of the last change that
    /// can affect capabilities.
    pub(crate) fn policy_version_key(&self) -> Result<&[u8], ApiError> {
        self.policies().version_key(self.storage())
    }

    /// Reads the policy with this name, ignoring case, if it exists.
    pub(crate) async fn read_policy(
        &self,
        namespace: &Namespace,
        name: &str,
    ) -> Result<Option<Arc<AclPolicy>>, ApiError> {
        let mut sources = AclSources::default();
        self.policies()
            .read_policy(self.storage(), namespace, &name.fold_case(), &mut sources)
            .await
    }

    /// The effective policies of a cached token, or `None` if the token is not valid.
    pub(crate) async fn effective_policies(
        &self,
        cached_token: &CachedToken,
        now_ms: u64,
    ) -> Result<Option<Arc<EffectivePolicies>>, ApiError> {
        if cached_token.entry.is_expired(now_ms) {
            return Ok(None);
        }
        if is_independent_root(&cached_token.entry) {
            return Ok(Some(EffectivePolicies::root()));
        }

        if let Some(effective_policies) = cached_token.effective_policies.load_full()
            && effective_policies.policy_version == self.policies().version(self.storage()).await?
            && (effective_policies.valid_until_ms == 0
                || now_ms < effective_policies.valid_until_ms)
        {
            return Ok(Some(effective_policies));
        }

        let effective_policies =
            Box::pin(self.load_effective_policies(&cached_token.entry, now_ms)).await?;
        cached_token
            .effective_policies
            .store(effective_policies.clone());
        Ok(effective_policies)
    }

    /// Like [`Core::effective_policies`], but ignores the result that is cached with the token.
    pub(crate) async fn load_effective_policies(
        &self,
        entry: &TokenEntry,
        now_ms: u64,
    ) -> Result<Option<Arc<EffectivePolicies>>, ApiError> {
        if entry.is_expired(now_ms) {
            return Ok(None);
        }

        let storage = self.storage();
        let policies = self.policies();
        let cache_key = (
            entry.namespace.clone(),
            entry.entity_id.clone(),
            entry.policies.clone(),
        );
        let mut cached_acl = policies.acls.get(&cache_key);

        for _ in 0..MAX_ATTEMPTS {
            // The reads are consistent only if nothing changed between them. For a record that
            // exists, an unchanged `mod_index` proves that, so the ACL of a token with many groups
            // is not recompiled after every unrelated change.
            let version = policies.version(storage).await?;
            let mounts = self.mounts().current(storage).await?;
            let Some(valid_until_ms) =
                ancestors_valid_until_ms(storage, &mounts, entry, now_ms).await?
            else {
                if policies.version(storage).await? == version {
                    return Ok(None);
                }
                continue;
            };

            let is_newly_compiled = cached_acl.is_none();
            let compiled = match cached_acl.take() {
                Some(compiled) => compiled,
                None => self.compile_acl(&mounts, entry).await?,
            };
            if !is_newly_compiled && !compiled.sources.are_still_absent(storage).await? {
                continue;
            }
            if policies.version(storage).await? != version {
                cached_acl = Some(compiled);
                continue;
            }

            if is_newly_compiled || compiled.sources.are_unchanged(storage).await? {
                policies.acls.insert(&cache_key, &compiled);
                return Ok(compiled.acl.map(|acl| {
                    Arc::new(EffectivePolicies {
                        policy_version: version,
                        namespace: cache_key.0,
                        acl,
                        identity_policies: compiled.identity_policies.to_vec(),
                        valid_until_ms,
                    })
                }));
            }
        }
        Err(StorageError::from(StoreError::Busy).into())
    }

    /// The identity policies that a lookup shows, or `None` if the token has expired or was
    /// revoked. A token of a disabled entity has none, but is found, because it works again when
    /// the entity is enabled.
    pub(crate) async fn identity_policies_for_lookup(
        &self,
        entry: &TokenEntry,
        now_ms: u64,
    ) -> Result<Option<Vec<String>>, ApiError> {
        let mut policies = self.load_effective_policies(entry, now_ms).await?;
        if policies.is_none()
            && !entry.entity_id.is_empty()
            && !token::owner::is_revoked_batch_token(self.storage(), entry).await?
        {
            let mut without_entity = entry.clone();
            without_entity.entity_id.clear();
            policies = self
                .load_effective_policies(&without_entity, now_ms)
                .await?;
        }
        Ok(policies.map(|policies| policies.identity_policies.clone()))
    }

    async fn compile_acl(
        &self,
        mounts: &MountTable,
        entry: &TokenEntry,
    ) -> Result<CompiledAcl, ApiError> {
        let storage = self.storage();
        let namespace = &entry.namespace;
        let mut sources = AclSources::default();
        let mut subject = PolicySubject::default();
        let mut identity_policies = Vec::new();

        if !entry.entity_id.is_empty() {
            let mount = mounts.in_namespace(namespace).get("identity/");
            let mount = mount.ok_or(StorageError::Malformed("mount table"))?;
            let mount_storage = MountStorage::new(storage, mount);
            let store = Transaction::new(&mount_storage);
            let resolved_entity = identity::effective_policies(&store, &entry.entity_id).await?;
            for (path, mod_index) in store.finish().reads {
                sources.add(
                    storage.stored_key(&mount_storage.full_path(&path))?,
                    mod_index,
                );
            }
            let Some(resolved_entity) =
                resolved_entity.filter(|resolved| !resolved.entity.disabled)
            else {
                return Ok(CompiledAcl {
                    sources: Arc::new(sources),
                    acl: None,
                    identity_policies: Arc::default(),
                });
            };

            identity_policies.clone_from(&resolved_entity.policies);
            // Otherwise an attacker with the barrier keys and disk access could give any entity
            // root privileges: unlike root tokens, entities are not encrypted directly by the HSM.
            identity_policies.retain(|name| name != token::ROOT_POLICY);
            subject = resolved_entity.into();
        }

        let mut policies = Vec::new();
        for name in entry.policies.iter().chain(&identity_policies) {
            let policy = self
                .policies()
                .read_policy(storage, namespace, name, &mut sources);
            policies.extend(policy.await?);
        }
        Ok(CompiledAcl {
            sources: Arc::new(sources),
            acl: Some(Arc::new(Acl::new(&policies, &subject))),
            identity_policies: identity_policies.into(),
        })
    }

    /// Like [`to_batch`], for a login's changes to an identity store. Preconditions on thousands of
    /// groups would not fit in one Raft entry. They are checked here instead, and replaced by one
    /// on the policy version, which every group change bumps.
    pub(crate) async fn login_batch(
        &self,
        mount_storage: &MountStorage<'_>,
        mut changes: ReadWriteSet,
    ) -> Result<Batch, ApiError> {
        if changes.reads.len() <= MAX_GROUP_PRECONDITIONS {
            return Ok(to_batch(mount_storage, changes));
        }

        changes.reads.sort_unstable();
        changes.reads.dedup();
        let is_group_read = |(path, _): &(String, Option<u64>)| identity::is_group_path(path);
        let group_read_count = changes
            .reads
            .iter()
            .filter(|read| is_group_read(read))
            .count();
        if group_read_count <= MAX_GROUP_PRECONDITIONS {
            return Ok(to_batch(mount_storage, changes));
        }

        let (groups, others): (Vec<_>, _) = changes.reads.into_iter().partition(is_group_read);
        changes.reads = others;
        let storage = self.storage();
        let key = self.policy_version_key()?;
        let version = storage.mod_index(key).await?;
        for (path, mod_index) in groups {
            let key = storage.stored_key(&mount_storage.full_path(&path))?;
            if storage.mod_index(&key).await? != mod_index {
                return Err(ApiError::Overtaken);
            }
        }

        let mut batch = to_batch(mount_storage, changes);
        let precondition = version.map_or(Precondition::Absent, Precondition::ModIndex);
        batch.check_stored(key.to_vec(), precondition);
        Ok(batch)
    }

    /// Returns the caller that `token` authenticates, or `None` if it is not valid. Reads this
    /// node's state, so call [`Storage::linearize`] first.
    pub(crate) async fn authenticate_token(
        &self,
        token: &str,
        now_ms: u64,
    ) -> Result<Option<AuthenticatedCaller>, ApiError> {
        match self.tokens().lookup(self.storage(), token).await? {
            Some(cached_token) => self.caller_for_token(cached_token, now_ms).await,
            None => Ok(None),
        }
    }

    /// Like [`Core::authenticate_token`], for a token whose cached entry is known to be current.
    pub(crate) async fn caller_for_token(
        &self,
        cached_token: CachedToken,
        now_ms: u64,
    ) -> Result<Option<AuthenticatedCaller>, ApiError> {
        let effective_policies = self.effective_policies(&cached_token, now_ms).await?;
        Ok(
            effective_policies.map(|effective_policies| AuthenticatedCaller {
                cached_token,
                effective_policies,
            }),
        )
    }
}

/// The earliest expiry time of the token's ancestors, or 0 if none expires. `None` if an ancestor
/// has expired or was revoked, the token's namespace is gone or being deleted, or an import or the
/// revocation of its owner has invalidated the token.
async fn ancestors_valid_until_ms(
    storage: &Storage,
    mounts: &MountTable,
    entry: &TokenEntry,
    now_ms: u64,
) -> Result<Option<u64>, ApiError> {
    if !mounts.exists_and_not_deleting(&entry.namespace)
        || entry.is_invalidated_by(mounts.import_state())
        || token::owner::is_revoked_batch_token(storage, entry).await?
    {
        return Ok(None);
    }

    let mut ancestor_id = entry.parent.clone();
    let mut valid_until_ms = 0;
    let mut depth = 0;
    while !ancestor_id.is_empty() {
        let ancestor = token::read(storage, &ancestor_id).await?;
        let Some(ancestor) = ancestor.filter(|ancestor| !ancestor.entry.is_expired(now_ms)) else {
            return Ok(None);
        };

        let expires_ms = ancestor.entry.expires_ms;
        valid_until_ms = if valid_until_ms == 0 || expires_ms == 0 {
            valid_until_ms.max(expires_ms)
        } else {
            valid_until_ms.min(expires_ms)
        };

        ancestor_id = ancestor.entry.parent;
        depth += 1;
        if depth > MAX_ANCESTORS {
            return Err(ApiError::bad_request("the token has too many ancestors"));
        }
    }
    Ok(Some(valid_until_ms))
}

/// Whether this is a root token whose validity and capabilities depend only on its own entry.
fn is_independent_root(entry: &TokenEntry) -> bool {
    entry.is_root()
        && entry.namespace.is_root()
        && entry.parent.is_empty()
        && entry.entity_id.is_empty()
}
