//! What a token may do: its own policies and its entity's, compiled and cached until one of them changes.
//!
//! Invariants
//! - Whatever changes a policy, an entity, a group, or ends a token that has others below it, writes [`VERSION`] with it. What was derived
//!   is used only while that row's log index is the same: one lookup for each request, whatever the number of policies. After a change,
//!   an ACL is compiled again only if a row that it was compiled from has changed (`compiled.rs`).
//! - A token is worth nothing without those above it, or without its namespace. Its policies are that namespace's, and their paths begin there.

use std::{
    collections::HashMap,
    sync::{Arc, LazyLock, OnceLock, PoisonError, RwLock},
};

use strongroom_identity as identity;
use strongroom_kit::{
    Gathered, Operation, Rights, Transaction,
    case::{self, Case as _},
};

use super::{
    compiled::{Acls, Compiled, Sources},
    core::Core,
    mounts::{MountRows, MountTable, gather},
    namespaces::Namespace,
    policy::{Acl, Policy, RequestPath, StoredPolicy, Subject},
    policy_names::LegacyNames,
    token::{self, Remembered, TokenEntry},
};
use crate::{
    message::error::ApiError,
    ports::{Barrier, Expect, StoreError, Timer},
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
/// Policies remembered; past that all are forgotten and read again one by one.
const MAX_POLICIES: usize = 4096;
/// Most rows of groups that a login is conditional on one by one: they take a third of the default `max_entry_size`.
const MAX_GROUP_CONDITIONS: usize = 1536;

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
    /// May do everything, whatever changes.
    fn unlimited() -> Arc<Self> {
        static ALL: LazyLock<Arc<Standing>> = LazyLock::new(|| {
            Arc::new(Standing {
                version: 0,
                namespace: Namespace::default(),
                acl: Arc::new(Acl::root()),
                identity_policies: Vec::new(),
                until_ms: 0,
            })
        });
        Arc::clone(&ALL)
    }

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
    /// The holder of a DR operation token, which has no stored entry. No policy limits it: only the gate of the secondary does.
    pub(crate) fn dr_operator(barrier: &dyn Barrier, operation_token: &str) -> Self {
        let entry = TokenEntry {
            display_name: "dr-operation-token".to_owned(),
            ..TokenEntry::default()
        };
        Self {
            known: Remembered {
                id: token::id(barrier, operation_token).into(),
                stored_key: None,
                mod_index: 0,
                entry: Arc::new(entry),
                is_large: false,
                standing: Arc::default(),
            },
            standing: Standing::unlimited(),
        }
    }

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

/// Policies in memory, and the ACLs compiled from them.
#[derive(Default)]
pub(crate) struct KnownPolicies {
    /// By where they are stored.
    texts: RwLock<HashMap<String, KnownPolicy>>,
    legacy_names: LegacyNames,
    acls: Acls,
    version_key: OnceLock<Vec<u8>>,
}

/// The log index of a policy's last write, which is `None` for an unchanged built-in one, and the policy.
type KnownPolicy = (Option<u64>, Arc<Policy>);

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
        let sources = &mut Sources::default();
        self.read_policy(namespace, name, sources).await
    }

    /// The name and the policy may have been stored by different versions, in different forms. A `deny` must hold even then.
    async fn read_policy(
        &self,
        namespace: &Namespace,
        name: &str,
        sources: &mut Sources,
    ) -> Result<Option<Arc<Policy>>, ApiError> {
        let exact = self.read_exact_policy(namespace, name, sources).await?;
        if exact.is_some() || !case::has_variants(name) {
            return Ok(exact);
        }
        let loose = name.loose_case();
        if loose != name
            && StoredPolicy::built_in(&loose).is_none()
            && let Some(policy) = self.read_exact_policy(namespace, &loose, sources).await?
        {
            return Ok(Some(policy));
        }
        let (folder, version) = (
            namespace.stored(POLICIES.to_owned()),
            self.rights_version().await?,
        );
        let names = &self.policies().legacy_names;
        match Box::pin(names.find(self.storage(), &folder, &loose, version)).await? {
            Some(legacy) => self.read_exact_policy(namespace, &legacy, sources).await,
            None => Ok(None),
        }
    }

    async fn read_exact_policy(
        &self,
        namespace: &Namespace,
        name: &str,
        sources: &mut Sources,
    ) -> Result<Option<Arc<Policy>>, ApiError> {
        let _timing = GET_POLICY.start();
        let storage = self.storage();
        let path = namespace.stored(format!("{POLICIES}/{name}"));
        let key = storage.stored_key(&path)?;
        let known = &self.policies().texts;
        let found = {
            let known = known.read().unwrap_or_else(PoisonError::into_inner);
            known.get(&path).cloned()
        };
        if let Some((at, policy)) = found
            && storage.mod_index(&key).await? == at
        {
            sources.add(key, at);
            return Ok(Some(policy));
        }
        let stored = storage.read(&path, &key, Some(Layer::Barrier)).await?;
        let written = stored.as_ref().map(|stored| stored.mod_index);
        sources.add(key, written);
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
            return Ok(Some(Standing::unlimited()));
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
        let (storage, acls) = (self.storage(), &self.policies().acls);
        let whose = (
            entry.namespace.clone(),
            entry.entity_id.clone(),
            entry.policies.clone(),
        );
        let mut earlier = acls.last(&whose);
        for _ in 0..ATTEMPTS {
            // Only what was read without a change in between was ever true. Rows that exist prove that by their own log indexes, so a
            // token with many groups does not have to outrun a stream of unrelated changes.
            let version = self.rights_version().await?;
            let mounts = self.mounts().current(storage).await?;
            let Some(until_ms) = self.valid_until(&mounts, entry, now_ms).await? else {
                if self.rights_version().await? == version {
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
            if self.rights_version().await? != version {
                earlier = Some(compiled);
                continue;
            }
            if is_fresh || compiled.sources.are_unchanged(storage).await? {
                acls.keep(&whose, &compiled);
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

    /// When the first of the token's ancestors expires, 0 if none does; `None`: one of them, or its namespace, is gone.
    async fn valid_until(
        &self,
        mounts: &MountTable,
        entry: &TokenEntry,
        now_ms: u64,
    ) -> Result<Option<u64>, ApiError> {
        if !mounts.is_alive(&entry.namespace) || mounts.import.1.invalidates(entry) {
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
        Ok(Some(until_ms))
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
            policies.extend(self.read_policy(namespace, name, &mut sources).await?);
        }
        Ok(Compiled {
            sources: Arc::new(sources),
            acl: Some(Arc::new(Acl::new(&policies, &subject))),
            identity_policies: identity_policies.into(),
        })
    }

    /// As [`gather`], for what a login has done in an identity store. Conditions on thousands of groups would not fit one Raft entry, so
    /// they are checked here and replaced by one on [`VERSION`], which every change of a group writes.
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

/// Whether the token may do everything, and nobody's change makes a difference but one of its own entry.
fn depends_on_nothing(entry: &TokenEntry) -> bool {
    entry.is_root()
        && entry.namespace.is_root()
        && entry.parent.is_empty()
        && entry.entity_id.is_empty()
}
