//! Decides which stored values a restore takes from the current data instead of the snapshot.
//!
//! A kept mount *replaces* the snapshot's mount with the same UUID, wherever that was mounted, and
//! a mount at the same path that has been disabled since.
//!
//! Invariants
//! - In the restored mount table, no path is a prefix of another, and every mount's namespace
//!   exists.
//! - No mount that still exists is replaced by another.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use crate::{
    ports::Barrier,
    state::{
        key_holders,
        leases::{PENDING_REVOCATIONS_FOLDER, is_secret_lease_id},
        mounts::{Mount, MountTable},
        namespaces::Namespace,
        token::{LEASES_FOLDER, TokenEntry, WRAPPING_POLICY, owner},
    },
    storage::{Storage, StorageError, synchronous},
};

/// A part of the cluster's own configuration that a restore can keep.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Setting {
    Audit,
    Backup,
    ManagedKeys,
    PluginCatalog,
    RecoveryKeys,
}

impl Setting {
    const ALL: [Self; 5] = [
        Self::Audit,
        Self::Backup,
        Self::ManagedKeys,
        Self::PluginCatalog,
        Self::RecoveryKeys,
    ];

    fn name(self) -> &'static str {
        match self {
            Self::Audit => "audit",
            Self::Backup => "backup",
            Self::ManagedKeys => "managed-keys",
            Self::PluginCatalog => "plugin-catalog",
            Self::RecoveryKeys => "recovery-keys",
        }
    }

    /// The shortest name that cannot be taken for a mount of `table`.
    pub(super) fn unambiguous_name(self, table: &MountTable) -> String {
        let name = self.name();
        match find_mount(table, name) {
            Some(_) => format!("sys/{name}"),
            None => name.to_owned(),
        }
    }

    fn storage_paths(self) -> &'static [&'static str] {
        match self {
            Self::Audit => &["sys/audit", "sys/auditing"],
            Self::Backup => &["core/backup", "core/snapshot-auto"],
            Self::ManagedKeys => &["sys/managed-key", "sys/managed-key-id"],
            Self::PluginCatalog => &["sys/plugins"],
            // The key itself is outside the barrier, so the node copies it.
            Self::RecoveryKeys => &["sys/rekey-backup", key_holders::PATH],
        }
    }
}

/// Why a restore cannot keep what it was asked to.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum KeepError {
    /// The name is neither a mount's nor a setting's.
    #[error(
        "cannot keep {0:?}: expected audit, backup, recovery-keys, managed-keys, plugin-catalog, \
         or the current full path of a mount, such as transit/, auth/approle/ or NAMESPACE/pki/"
    )]
    Unknown(String),
    /// The name is both a mount's and a setting's.
    #[error(
        "cannot keep {0:?}, which is ambiguous: use {0}/ for the mount, or sys/{0} for the settings"
    )]
    Ambiguous(String),
    /// The mount's data is inseparable from tokens and policies.
    #[error("cannot keep {0}: of the built-in mounts, only identity/ can be kept")]
    BuiltIn(String),
    /// The first path overlaps the second, which is the snapshot's.
    #[error(
        "cannot keep {0}: it conflicts with {1}, which is another mount or namespace in the \
         snapshot"
    )]
    Conflict(String, String),
    /// The snapshot's mount at the first path is now at the second.
    #[error(
        "cannot keep {0} alone: the snapshot's mount at that path is now {1}, so keep that too"
    )]
    Displaces(String, String),
    /// The stored names and token IDs of the two states do not correspond. And this cluster's
    /// recovery keys must not generate a root token for another cluster's data.
    #[error("cannot keep mounts or recovery-keys, because the snapshot is of an unrelated cluster")]
    UnrelatedSnapshot,
    /// A mount table is incomplete.
    #[error("cannot keep mounts, because an import is unfinished or a mount cannot be read")]
    IncompleteMounts,
    /// The current mount table cannot be read.
    #[error(transparent)]
    Storage(#[from] StorageError),
}

/// Paths, each of which stands for itself and everything below it.
#[derive(Debug, Default)]
struct PathSet(BTreeSet<String>);

impl PathSet {
    fn insert(&mut self, path: &str) {
        self.0.insert(path.trim_end_matches('/').to_owned());
    }

    fn covers(&self, path: &str) -> bool {
        let mut parents = path.match_indices('/').filter_map(|(at, _)| path.get(..at));
        self.0.contains(path) || parents.any(|parent| self.0.contains(parent))
    }
}

/// The values of some mounts and settings.
#[derive(Debug, Default)]
pub(super) struct Selection {
    storage_paths: PathSet,
    /// The paths of the auth methods.
    login_paths: PathSet,
}

impl Selection {
    fn add_mount(&mut self, mount: &Mount) {
        for path in [
            mount.stored_path(),
            mount.folder(),
            format!("{LEASES_FOLDER}/{}", mount.path),
            format!("{PENDING_REVOCATIONS_FOLDER}/{}", mount.uuid),
        ] {
            self.storage_paths.insert(&path);
        }
        if mount.is_auth() {
            self.login_paths.insert(&mount.path);
        }
    }

    pub(super) fn storage_paths(&self) -> impl Iterator<Item = &String> {
        self.storage_paths.0.iter()
    }

    /// Whether the value at `path` is selected. A token's entry in the lease index never is,
    /// because it follows the token.
    pub(super) fn has_value(&self, path: &str) -> bool {
        self.storage_paths.covers(path) && indexed_token(path).is_none()
    }

    pub(super) fn has_auth_methods(&self) -> bool {
        !self.login_paths.0.is_empty()
    }

    /// Whether a selected auth method has issued `token`. A wrapping token only has its path.
    pub(super) fn has_token(&self, token: &TokenEntry) -> bool {
        self.login_paths.covers(&token.path) && token.policies != [WRAPPING_POLICY]
    }
}

/// The token's salted ID, if `path` is a token's entry in the lease index.
pub(super) fn indexed_token(path: &str) -> Option<&str> {
    let lease_id = path.strip_prefix(LEASES_FOLDER)?.strip_prefix('/')?;
    if is_secret_lease_id(lease_id) {
        return None;
    }
    lease_id.rsplit('/').next()?.strip_prefix('h')
}

/// What a restore keeps as it is now. The default keeps nothing.
#[derive(Debug, Default)]
pub struct KeepPlan {
    pub(super) settings: BTreeSet<Setting>,
    /// By current path.
    pub(super) mounts: BTreeMap<String, Arc<Mount>>,
    /// What is copied from the current data.
    pub(super) kept: Selection,
    /// What is left out of the snapshot. It includes `kept`.
    pub(super) replaced: Selection,
    /// The revocations of batch tokens, which are merged with the snapshot's.
    pub(super) revocations: Selection,
}

impl KeepPlan {
    /// Each of `lists` has one name, or several with commas between them.
    pub(super) fn resolve(
        lists: &[String],
        current: &MountTable,
        restored: &MountTable,
    ) -> Result<Self, KeepError> {
        let mut plan = Self::default();
        for list in lists {
            // A mount's path may contain commas.
            if find_mount(current, list).is_some() {
                plan.add_name(list, current)?;
                continue;
            }
            for name in list.split(',') {
                plan.add_name(name.trim(), current)?;
            }
        }

        for mount in plan.mounts.values() {
            if let Some(moved) = displaced_mount(mount, current, restored)?
                && !plan.mounts.contains_key(&moved.path)
            {
                return Err(KeepError::Displaces(mount.path.clone(), moved.path.clone()));
            }
            plan.kept.add_mount(mount);
            let same_mount = restored.find_by_uuid(&mount.uuid);
            let same_path = restored.mounts.get(&mount.path);
            for replaced in [Some(mount), same_mount, same_path].into_iter().flatten() {
                plan.replaced.add_mount(replaced);
            }
            // A namespace exists through the entries of its built-in mounts.
            for system in new_namespaces(mount, current, restored) {
                for sibling in current.mounts_in_namespace(&system.namespace) {
                    if is_inseparable(sibling) || sibling.kind == "identity" {
                        plan.kept.storage_paths.insert(&sibling.stored_path());
                    }
                }
            }
        }
        // Like the replication state, the list of required secondaries stays with the cluster. The
        // snapshot's may be of another epoch, and would lift the protection.
        if restored
            .synchronous()
            .chain(plan.mounts.values())
            .any(|mount| mount.dr_synchronous)
        {
            plan.kept.storage_paths.insert(synchronous::SETTINGS_PATH);
        }
        for path in plan.kept.storage_paths() {
            plan.replaced.storage_paths.insert(path);
        }
        Ok(plan)
    }

    /// Carries over the revocations of batch tokens, in the namespaces that the restored data has.
    pub(super) fn keep_revocations(&mut self, restored: &MountTable) {
        let mounts = restored.namespaces.values().chain(self.mounts.values());
        let root = Namespace::default();
        let namespaces = mounts.map(|mount| &mount.namespace).chain([&root]);
        for path in namespaces.flat_map(owner::storage_paths) {
            self.revocations.storage_paths.insert(&path);
        }
    }

    /// Adds the undo records of the kept mounts, so that their unreleased changes stay hidden.
    pub(super) fn keep_undo_records(&mut self, current: &Storage) {
        for mount in self.mounts.values() {
            let folder = current.undo_path(&mount.folder());
            self.kept.storage_paths.insert(&folder);
        }
    }

    fn add_name(&mut self, name: &str, current: &MountTable) -> Result<(), KeepError> {
        let short_name = name.strip_prefix("sys/").unwrap_or(name);
        let setting = Setting::ALL.into_iter().find(|it| it.name() == short_name);
        match (setting, find_mount(current, name)) {
            (None, None) => return Err(KeepError::Unknown(name.to_owned())),
            (Some(_), Some(_)) => return Err(KeepError::Ambiguous(name.to_owned())),
            (Some(setting), None) => {
                self.settings.insert(setting);
                for path in setting.storage_paths() {
                    self.kept.storage_paths.insert(path);
                }
            }
            (None, Some(mount)) => {
                self.mounts.insert(mount.path.clone(), Arc::clone(mount));
            }
        }
        Ok(())
    }

    /// Whether the operator has named nothing to keep.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.settings.is_empty() && self.mounts.is_empty()
    }

    /// The kept settings, and the paths of the kept mounts.
    #[must_use]
    pub fn names(&self) -> Vec<String> {
        let settings = self
            .settings
            .iter()
            .map(|setting| setting.name().to_owned());
        settings.chain(self.mounts.keys().cloned()).collect()
    }

    /// Whether the current recovery keys stay valid.
    #[must_use]
    pub fn keeps_recovery_keys(&self) -> bool {
        self.settings.contains(&Setting::RecoveryKeys)
    }

    /// Whether the snapshot's value under `key` must not be restored. `barrier` is the snapshot's.
    #[must_use]
    pub fn replaces(&self, barrier: &dyn Barrier, key: &[u8]) -> bool {
        !self.is_empty()
            && matches!(barrier.path(key), Ok(Some(path)) if self.replaced.has_value(&path))
    }

    /// Whether every kept mount is still enabled, at the same path.
    pub(super) fn matches(&self, current: &MountTable) -> bool {
        self.mounts.values().all(|kept| {
            find_mount(current, &kept.path).is_some_and(|mount| mount.uuid == kept.uuid)
        })
    }
}

fn find_mount<'t>(table: &'t MountTable, name: &str) -> Option<&'t Arc<Mount>> {
    let path = format!("{}/", name.trim_matches('/'));
    table.mounts.get(&path).filter(|mount| !mount.tainted)
}

fn is_inseparable(mount: &Mount) -> bool {
    matches!(mount.kind.as_str(), "system" | "token" | "cubbyhole")
}

/// The `sys/` mounts of the namespaces around `mount` that the snapshot lacks, the outermost first.
fn new_namespaces<'t>(
    mount: &Mount,
    current: &'t MountTable,
    restored: &MountTable,
) -> Vec<&'t Arc<Mount>> {
    let path = mount.namespace.path();
    path.match_indices('/')
        .filter_map(|(at, _)| current.namespaces.get(path.get(..=at)?))
        .filter(|system| restored.system_mount(&system.namespace).is_none())
        .collect()
}

/// Checks that `mount` fits among the snapshot's mounts. Returns the mount that must be kept with
/// it, if that one had its path at the time of the snapshot.
pub(super) fn displaced_mount<'t>(
    mount: &Mount,
    current: &'t MountTable,
    restored: &MountTable,
) -> Result<Option<&'t Arc<Mount>>, KeepError> {
    if is_inseparable(mount) {
        return Err(KeepError::BuiltIn(mount.path.clone()));
    }
    let conflict = |path: &str| Err(KeepError::Conflict(mount.path.clone(), path.to_owned()));
    let namespace = restored.namespace_of(&mount.path);
    if !namespace.is_root() && current.system_mount(namespace).is_none() {
        return conflict(namespace.path());
    }
    if let Some(outermost) = new_namespaces(mount, current, restored).first()
        && let Some(other) = restored.conflict(outermost.namespace.path())
    {
        return conflict(&other.path);
    }

    let overlapping = restored.conflict(&mount.path).into_iter();
    let mut overlapping = overlapping.chain(restored.mounts_under(&mount.path));
    match overlapping.find(|other| other.uuid != mount.uuid) {
        None => Ok(None),
        Some(other) if other.path == mount.path => {
            Ok(current.find_by_uuid(&other.uuid).filter(|it| !it.tainted))
        }
        Some(other) => conflict(&other.path),
    }
}
