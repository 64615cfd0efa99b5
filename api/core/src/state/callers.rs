//! Who holds a token and what it may do: checks its ancestors, and compiles its policies and its entity's into a [`Standing`].
//!
//! Invariant: a token is worth nothing without those above it, or without its namespace. Its policies are that namespace's, and
//! their paths begin there.

use std::sync::Arc;

use strongroom_identity as identity;
use strongroom_kit::{Gathered, Transaction};

use super::{
    compiled::{Compiled, Sources},
    core::Core,
    mount_rows::{MountRows, gather},
    mounts::MountTable,
    namespaces::Namespace,
    policy::{Acl, Policy, Subject},
    rights::Standing,
    token::{self, Caller, DEEPEST, Remembered, TokenEntry},
};
use crate::{
    message::error::ApiError,
    ports::{Expect, StoreError},
    storage::{Batch, Storage, StorageError},
};

/// Times a change in between is followed.
const ATTEMPTS: usize = 16;
/// Most rows of groups that a login is conditional on one by one: they take a third of the default `max_entry_size`.
const MAX_GROUP_CONDITIONS: usize = 1536;

impl Core {
    /// Stored key whose last write is the last change of rights.
    pub(crate) fn rights_key(&self) -> Result<&[u8], ApiError> {
        self.policies().version_key(self.storage())
    }

    /// The policy of this name, if there is one.
    pub(crate) async fn policy(
        &self,
        namespace: &Namespace,
        name: &str,
    ) -> Result<Option<Arc<Policy>>, ApiError> {
        let (policies, sources) = (self.policies(), &mut Sources::default());
        policies
            .read_policy(self.storage(), namespace, name, sources)
            .await
    }

    /// What the remembered token may do; `None`: it is not valid.
    pub(crate) async fn standing(
        &self,
        known: &Remembered,
        now_ms: u64,
    ) -> Result<Option<Arc<Standing>>, ApiError> {
        if known.entry.is_expired(now_ms) {
            return Ok(None);
        }
        if depends_on_nothing(&known.entry) {
            return Ok(Some(Standing::unlimited()));
        }
        if let Some(standing) = known.standing.load_full()
            && standing.version == self.policies().version(self.storage()).await?
            && (standing.until_ms == 0 || now_ms < standing.until_ms)
        {
            return Ok(Some(standing));
        }
        let standing = Box::pin(self.standing_of(&known.entry, now_ms)).await?;
        known.standing.store(standing.clone());
        Ok(standing)
    }

    /// The same, read anew.
    pub(crate) async fn standing_of(
        &self,
        entry: &TokenEntry,
        now_ms: u64,
    ) -> Result<Option<Arc<Standing>>, ApiError> {
        if entry.is_expired(now_ms) {
            return Ok(None);
        }
        let (storage, policies) = (self.storage(), self.policies());
        let whose = (
            entry.namespace.clone(),
            entry.entity_id.clone(),
            entry.policies.clone(),
        );
        let mut earlier = policies.acls.last(&whose);
        for _ in 0..ATTEMPTS {
            // Only what was read without a change in between was ever true. Rows that exist prove that by their own log indexes, so a
            // token with many groups does not have to outrun a stream of unrelated changes.
            let version = policies.version(storage).await?;
            let mounts = self.mounts().current(storage).await?;
            let Some(until_ms) = valid_until(storage, &mounts, entry, now_ms).await? else {
                if policies.version(storage).await? == version {
                    return Ok(None);
                }
                continue;
            };
            let is_fresh = earlier.is_none();
            let compiled = match earlier.take() {
                Some(compiled) => compiled,
                None => self.compile(&mounts, entry).await?,
            };
            if !is_fresh && !compiled.sources.are_still_absent(storage).await? {
                continue;
            }
            if policies.version(storage).await? != version {
                earlier = Some(compiled);
                continue;
            }
            if is_fresh || compiled.sources.are_unchanged(storage).await? {
                policies.acls.keep(&whose, &compiled);
                return Ok(compiled.acl.map(|acl| {
                    Arc::new(Standing {
                        version,
                        namespace: whose.0,
                        acl,
                        identity_policies: compiled.identity_policies.to_vec(),
                        until_ms,
                    })
                }));
            }
        }
        Err(StorageError::from(StoreError::Busy).into())
    }

    async fn compile(&self, mounts: &MountTable, entry: &TokenEntry) -> Result<Compiled, ApiError> {
        let (storage, namespace) = (self.storage(), &entry.namespace);
        let mut sources = Sources::default();
        let (mut subject, mut identity_policies) = (Subject::default(), Vec::new());
        if !entry.entity_id.is_empty() {
            let mount = mounts.of(namespace).get("identity/");
            let mount = mount.ok_or(StorageError::Malformed("mount table"))?;
            let rows = MountRows::new(storage, mount);
            let store = Transaction::new(&rows);
            let standing = identity::standing(&store, &entry.entity_id).await?;
            for (path, written_at) in store.finish().reads {
                sources.add(storage.stored_key(&rows.at(&path))?, written_at);
            }
            let Some(standing) = standing.filter(|it| !it.entity.disabled) else {
                return Ok(Compiled {
                    sources: Arc::new(sources),
                    acl: None,
                    identity_policies: Arc::default(),
                });
            };
            identity_policies.clone_from(&standing.policies);
            // Who has barrier keys and a disk could else make anybody's entity a root.
            identity_policies.retain(|name| name != token::ROOT_POLICY);
            subject = standing.into();
        }
        let mut policies = Vec::new();
        for name in entry.policies.iter().chain(&identity_policies) {
            let policy = self
                .policies()
                .read_policy(storage, namespace, name, &mut sources);
            policies.extend(policy.await?);
        }
        Ok(Compiled {
            sources: Arc::new(sources),
            acl: Some(Arc::new(Acl::new(&policies, &subject))),
            identity_policies: identity_policies.into(),
        })
    }

    /// As [`gather`], for what a login has done in an identity store. Conditions on thousands of groups would not fit one Raft entry, so
    /// they are checked here and replaced by one on the version of rights, which every change of a group writes.
    pub(crate) async fn gather_login(
        &self,
        rows: &MountRows<'_>,
        mut gathered: Gathered,
    ) -> Result<Batch, ApiError> {
        if gathered.reads.len() <= MAX_GROUP_CONDITIONS {
            return Ok(gather(rows, gathered));
        }
        gathered.reads.sort_unstable();
        gathered.reads.dedup();
        let is_of_group = |(path, _): &(String, Option<u64>)| identity::is_of_group(path);
        if gathered.reads.iter().filter(|it| is_of_group(it)).count() <= MAX_GROUP_CONDITIONS {
            return Ok(gather(rows, gathered));
        }
        let (groups, others): (Vec<_>, _) = gathered.reads.into_iter().partition(is_of_group);
        gathered.reads = others;
        let (storage, key) = (self.storage(), self.rights_key()?);
        let version = storage.mod_index(key).await?;
        for (path, written_at) in groups {
            let key = storage.stored_key(&rows.at(&path))?;
            if storage.mod_index(&key).await? != written_at {
                return Err(ApiError::Overtaken);
            }
        }
        let mut batch = gather(rows, gathered);
        let expect = version.map_or(Expect::Absent, Expect::ModIndex);
        batch.check_stored(key.to_vec(), expect);
        Ok(batch)
    }

    /// Who holds `token`, if it is valid. Linearize first.
    pub(crate) async fn holder(
        &self,
        token: &str,
        now_ms: u64,
    ) -> Result<Option<Caller>, ApiError> {
        match self.tokens().lookup(self.storage(), token).await? {
            Some(known) => self.caller(known, now_ms).await,
            None => Ok(None),
        }
    }

    /// The same for a token whose entry is known to be the current one.
    pub(crate) async fn caller(
        &self,
        known: Remembered,
        now_ms: u64,
    ) -> Result<Option<Caller>, ApiError> {
        let standing = self.standing(&known, now_ms).await?;
        Ok(standing.map(|standing| Caller { known, standing }))
    }
}

/// When the first of the token's ancestors expires, 0 if none does; `None`: one of them, or its namespace, is gone.
async fn valid_until(
    storage: &Storage,
    mounts: &MountTable,
    entry: &TokenEntry,
    now_ms: u64,
) -> Result<Option<u64>, ApiError> {
    if !mounts.is_alive(&entry.namespace) || entry.is_invalidated_by(&mounts.import.1) {
        return Ok(None);
    }
    let (mut above, mut until_ms, mut depth) = (entry.parent.clone(), 0, 0);
    while !above.is_empty() {
        let found = token::read(storage, &above).await?;
        let Some(found) = found.filter(|found| !found.entry.is_expired(now_ms)) else {
            return Ok(None);
        };
        let ends = found.entry.expires_ms;
        until_ms = if until_ms == 0 || ends == 0 {
            until_ms.max(ends)
        } else {
            until_ms.min(ends)
        };
        above = found.entry.parent;
        depth += 1;
        if depth > DEEPEST {
            return Err(ApiError::bad("the token has too many ancestors"));
        }
    }
    Ok(Some(until_ms))
}

/// Whether the token may do everything, and nobody's change makes a difference but one of its own entry.
fn depends_on_nothing(entry: &TokenEntry) -> bool {
    entry.is_root()
        && entry.namespace.is_root()
        && entry.parent.is_empty()
        && entry.entity_id.is_empty()
}
