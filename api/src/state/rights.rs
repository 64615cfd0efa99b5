//! What a token may do: its own policies and its entity's, compiled and cached until one of them changes.
//!
//! Invariants
//! - Whatever changes a policy, an entity, a group, or ends a token that has others below it, writes [`VERSION`] with it. What was derived
//!   is used only while that row's log index is the same: one lookup for each request, whatever the number of policies.
//! - A token is worth nothing without those above it, or without its namespace. Its policies are that namespace's, and their paths begin there.

use std::{
    collections::HashMap,
    sync::{Arc, LazyLock, OnceLock, PoisonError, RwLock, Weak},
};

use strongroom_engines::identity;
use strongroom_kit::{Operation, Rights, Transaction};

use super::{
    core::Core,
    mounts::MountRows,
    namespaces::Namespace,
    policy::{Acl, Policy, RequestPath, StoredPolicy, Subject},
    token::{self, Remembered, TokenEntry},
};
use crate::{
    message::error::ApiError,
    ports::{StoreError, Timer},
    storage::{Batch, Layer, StorageError},
};

static GET_POLICY: Timer = Timer::new(
    "vault.policy.get_policy",
    "Time to load a policy for a token whose ACL is not cached, in milliseconds",
);

/// Written by every change that rights depend on.
const VERSION: &str = "sys/rights-version";
/// Where policies are kept.
pub(super) const POLICIES: &str = "sys/policy";
/// Times a change in between is followed.
const ATTEMPTS: usize = 16;
/// Most tokens above one another.
pub(super) const DEEPEST: usize = 256;
/// Policies remembered, and combinations of them; past that all are forgotten and read again one by one.
const MAX_POLICIES: usize = 4096;

/// What a token may do.
pub(crate) struct Standing {
    /// Log index of the last change of anything it depends on; 0: it depends on nothing.
    version: u64,
    /// The token's.
    namespace: Namespace,
    /// To be asked about what [`Standing::path`] gives.
    pub(crate) acl: Arc<Acl>,
    /// Policies that it has because of whose it is.
    pub(crate) identity_policies: Vec<String>,
    /// When the first of the tokens above it is out of time, as known so far; 0: never.
    until_ms: u64,
}

impl Standing {
    /// What the token's policies call a full path that lies in `namespace`; `None`: it is out of their reach.
    pub(crate) fn path<'p>(&self, namespace: &Namespace, full: &'p str) -> Option<RequestPath<'p>> {
        let path = self.namespace.inside(full)?;
        let below = self.namespace.inside(namespace.path())?;
        Some(RequestPath::in_namespace(below, path))
    }

    /// Whether something in the mount, or namespace, at this full path may be allowed.
    pub(crate) fn sees_mount(&self, full: &str) -> bool {
        let path = full.strip_prefix(self.namespace.path());
        path.is_some_and(|path| self.acl.sees_mount(path))
    }
}

/// Who has shown a valid token.
#[derive(Clone)]
pub(crate) struct Caller {
    pub(crate) known: Remembered,
    pub(crate) standing: Arc<Standing>,
}

impl Caller {
    /// Whether the token may do `operation` at a local path of `namespace`, and has `rights` there.
    pub(crate) fn has(
        &self,
        namespace: &Namespace,
        local: &str,
        operation: Operation,
        rights: Rights,
    ) -> bool {
        let full = namespace.full(local);
        let path = self.standing.path(namespace, &full);
        path.is_some_and(|path| self.standing.acl.rights(&path, operation).has(rights))
    }

    /// What the decision to let it in rests on besides the token's own entry: the log index of [`VERSION`].
    pub(crate) fn version(&self) -> Option<u64> {
        Some(self.standing.version).filter(|version| *version != 0)
    }
}

/// Policies in memory, each with the log index of its last write.
#[derive(Default)]
pub(crate) struct KnownPolicies {
    /// By where they are stored.
    texts: RwLock<HashMap<String, (u64, Arc<Policy>)>>,
    compiled: RwLock<HashMap<Whose, Compiled>>,
    version_key: OnceLock<Vec<u8>>,
}

/// Namespace, entity, and names of policies.
type Whose = (Namespace, String, Vec<String>);

/// What all tokens of somebody with the same policies have in common, as long as one of them is remembered. It is large.
struct Compiled {
    of: (Vec<Arc<Policy>>, Subject),
    acl: Weak<Acl>,
}

impl KnownPolicies {
    fn compile(&self, whose: Whose, policies: Vec<Arc<Policy>>, subject: Subject) -> Arc<Acl> {
        let is_same = |(others, other): &(Vec<Arc<Policy>>, Subject)| {
            let mut pairs = others.iter().zip(&policies);
            others.len() == policies.len()
                && pairs.all(|(other, policy)| Arc::ptr_eq(other, policy))
                && *other == subject
        };
        {
            let known = self.compiled.read();
            let known = known.unwrap_or_else(PoisonError::into_inner);
            let found = known.get(&whose).filter(|known| is_same(&known.of));
            if let Some(acl) = found.and_then(|known| known.acl.upgrade()) {
                return acl;
            }
        }
        let acl = Arc::new(Acl::new(&policies, &subject));
        let compiled = Compiled {
            of: (policies, subject),
            acl: Arc::downgrade(&acl),
        };
        let known = self.compiled.write();
        let mut known = known.unwrap_or_else(PoisonError::into_inner);
        if known.len() >= MAX_POLICIES {
            known.clear();
        }
        known.insert(whose, compiled);
        acl
    }
}

/// Adds to a batch that what rights depend on has changed.
pub(crate) fn changed(batch: &mut Batch) {
    batch.put(VERSION, b"1".to_vec(), Layer::Barrier);
}

impl Core {
    /// Stored key whose last write is the last change of rights.
    pub(crate) fn rights_key(&self) -> Result<&[u8], ApiError> {
        let known = &self.policies().version_key;
        Ok(match known.get() {
            Some(key) => key,
            None => {
                let key = self.storage().stored_key(VERSION)?;
                known.get_or_init(|| key)
            }
        })
    }

    async fn rights_version(&self) -> Result<u64, ApiError> {
        let key = self.rights_key()?;
        Ok(self.storage().mod_index(key).await?.unwrap_or_default())
    }

    /// The policy of this name, if there is one.
    pub(crate) async fn policy(
        &self,
        namespace: &Namespace,
        name: &str,
    ) -> Result<Option<Arc<Policy>>, ApiError> {
        let _timing = GET_POLICY.start();
        let path = namespace.stored(format!("{POLICIES}/{name}"));
        let stored = self.storage().get(&path, Layer::Barrier).await?;
        let written = stored.as_ref().map_or(0, |stored| stored.mod_index);
        let known = &self.policies().texts;
        let found = {
            let known = known.read().unwrap_or_else(PoisonError::into_inner);
            known.get(&path).cloned()
        };
        if let Some((at, policy)) = found
            && at == written
        {
            return Ok(Some(policy));
        }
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
        let mut known = known.write().unwrap_or_else(PoisonError::into_inner);
        if known.len() >= MAX_POLICIES {
            known.clear();
        }
        known.insert(path, (written, Arc::clone(&policy)));
        Ok(Some(policy))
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
            static ALL: LazyLock<Arc<Standing>> = LazyLock::new(|| {
                Arc::new(Standing {
                    version: 0,
                    namespace: Namespace::default(),
                    acl: Arc::new(Acl::root()),
                    identity_policies: Vec::new(),
                    until_ms: 0,
                })
            });
            return Ok(Some(Arc::clone(&ALL)));
        }
        if let Some(standing) = known.standing.load_full()
            && standing.version == self.rights_version().await?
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
        for _ in 0..ATTEMPTS {
            let version = self.rights_version().await?;
            let standing = self.compile(entry, version, now_ms).await?;
            // Only what was read without a change in between was ever true.
            if self.rights_version().await? == version {
                return Ok(standing.map(Arc::new));
            }
        }
        Err(StorageError::from(StoreError::Busy).into())
    }

    async fn compile(
        &self,
        entry: &TokenEntry,
        version: u64,
        now_ms: u64,
    ) -> Result<Option<Standing>, ApiError> {
        let (mounts, namespace) = (
            self.mounts().current(self.storage()).await?,
            &entry.namespace,
        );
        if !mounts.is_alive(namespace) {
            return Ok(None);
        }
        let (mut above, mut until_ms, mut depth) = (entry.parent.clone(), 0, 0);
        while !above.is_empty() {
            let found = token::read(self.storage(), &above).await?;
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
        let (mut subject, mut identity_policies) = (Subject::default(), Vec::new());
        if !entry.entity_id.is_empty() {
            let mount = mounts.of(namespace).get("identity/");
            let mount = mount.ok_or(StorageError::Malformed("mount table"))?;
            let rows = MountRows::new(self.storage(), mount);
            let store = Transaction::new(&rows);
            let Some(standing) = identity::standing(&store, &entry.entity_id).await? else {
                return Ok(None);
            };
            if standing.entity.disabled {
                return Ok(None);
            }
            identity_policies.clone_from(&standing.policies);
            // Who has barrier keys and a disk could else make anybody's entity a root.
            identity_policies.retain(|name| name != token::ROOT_POLICY);
            subject = standing.into();
        }
        let names = [entry.policies.as_slice(), &identity_policies].concat();
        let mut policies = Vec::new();
        for name in &names {
            policies.extend(self.policy(namespace, name).await?);
        }
        let whose = (namespace.clone(), entry.entity_id.clone(), names);
        Ok(Some(Standing {
            version,
            namespace: namespace.clone(),
            acl: self.policies().compile(whose, policies, subject),
            identity_policies,
            until_ms,
        }))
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

/// Whether the token may do everything, and nobody's change makes a difference but one of its own entry.
fn depends_on_nothing(entry: &TokenEntry) -> bool {
    entry.is_root()
        && entry.namespace.is_root()
        && entry.parent.is_empty()
        && entry.entity_id.is_empty()
}
