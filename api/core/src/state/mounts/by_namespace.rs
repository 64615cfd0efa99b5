//! Queries of the mount table by namespace: which namespaces exist, and which mounts each has.

use std::{iter, sync::Arc};

use super::{Mount, MountTable};
use crate::state::namespaces::{Namespace, ROOT};

/// The maximum number of mounts in a top-level namespace and its descendants. Each namespace has
/// four built-in mounts, so this also bounds the number of namespaces.
const MAX_MOUNTS: usize = 4096;

impl MountTable {
    /// The `sys/` mounts of the namespaces that contain a full path, outermost first, excluding the
    /// root namespace.
    fn enclosing_system_mounts<'t>(&'t self, path: &str) -> impl Iterator<Item = &'t Arc<Mount>> {
        let folders = path.match_indices('/');
        folders.map_while(move |(index, _)| self.namespaces.get(path.get(..=index)?))
    }

    /// The innermost namespace that contains a full path.
    pub(crate) fn namespace_of(&self, path: &str) -> &Namespace {
        let innermost = self.enclosing_system_mounts(path).last();
        innermost.map_or(&ROOT, |system_mount| &system_mount.namespace)
    }

    /// The identity stores of the namespaces above `namespace`, the nearest first.
    pub(crate) fn identity_stores_above(&self, namespace: &Namespace) -> Vec<&Arc<Mount>> {
        if namespace.is_root() {
            return Vec::new();
        }
        let enclosing = self
            .enclosing_system_mounts(namespace.path())
            .map(|system_mount| &system_mount.namespace);
        let ancestors = [&ROOT]
            .into_iter()
            .chain(enclosing)
            .filter(|ancestor| *ancestor != namespace);
        let mut stores: Vec<_> = ancestors
            .filter_map(|ancestor| self.in_namespace(ancestor).get("identity/"))
            .collect();
        stores.reverse();
        stores
    }

    /// Whether `namespace` exists and is not being deleted.
    pub(crate) fn exists_and_not_deleting(&self, namespace: &Namespace) -> bool {
        namespace.is_root()
            || self
                .system_mount(namespace)
                .is_some_and(|system_mount| !system_mount.state.tainted)
    }

    /// Whether `namespace` or one of its ancestors is locked.
    pub(crate) fn is_locked(&self, namespace: &Namespace) -> bool {
        self.enclosing_system_mounts(namespace.path())
            .any(|system_mount| system_mount.state.lock.is_some())
    }

    /// The `sys/` mounts of the namespaces directly below `parent`.
    pub(crate) fn child_namespaces<'t>(
        &'t self,
        parent: &'t Namespace,
    ) -> impl Iterator<Item = &'t Arc<Mount>> {
        let first_from = move |start: String| {
            let (path, system_mount) = self.namespaces.range(start..).next()?;
            path.starts_with(parent.path()).then_some(system_mount)
        };
        // `0` sorts right after `/`, so this skips a child's descendants.
        let next = move |child: &&'t Arc<Mount>| {
            first_from([child.namespace.path().trim_end_matches('/'), "0"].concat())
        };
        iter::successors(first_from([parent.path(), "\0"].concat()), next)
    }

    /// Checks that `additional` mounts can be created in or below `namespace`.
    ///
    /// # Errors
    /// A message for the client.
    pub(crate) fn check_mount_limit(
        &self,
        namespace: &Namespace,
        additional: usize,
    ) -> Result<(), String> {
        let Some(tenant) = namespace.tenant() else {
            return Ok(());
        };
        if self.mount_count_under(tenant) + additional > MAX_MOUNTS {
            return Err(format!(
                "{tenant}/ can hold at most {MAX_MOUNTS} mounts, and each namespace counts as four"
            ));
        }
        Ok(())
    }

    /// The part of the table that belongs to one namespace.
    pub(crate) fn in_namespace<'t>(&'t self, namespace: &'t Namespace) -> NamespaceMounts<'t> {
        NamespaceMounts {
            table: self,
            namespace,
        }
    }
}

/// The mounts of one namespace, without those of the namespaces below it.
#[derive(Clone, Copy)]
pub(crate) struct NamespaceMounts<'t> {
    table: &'t MountTable,
    namespace: &'t Namespace,
}

impl<'t> NamespaceMounts<'t> {
    /// The mount at a local path, which must end with a slash.
    pub(crate) fn get(self, local_path: &str) -> Option<&'t Arc<Mount>> {
        let candidate = self.table.mounts.get(&self.namespace.full_path(local_path));
        candidate.filter(|mount| mount.namespace == *self.namespace)
    }

    /// The namespace's mounts, ordered by path.
    pub(crate) fn iter(self) -> impl Iterator<Item = &'t Arc<Mount>> {
        self.table.mounts_in_namespace(self.namespace)
    }

    /// The namespace's mount with this UUID, even if it is being removed.
    pub(crate) fn find_by_uuid(self, uuid: &str) -> Option<&'t Arc<Mount>> {
        let candidate = self.table.find_by_uuid(uuid);
        candidate.filter(|mount| mount.namespace == *self.namespace)
    }

    /// The namespace's mount with this accessor.
    pub(crate) fn find_by_accessor(self, accessor: &str) -> Option<&'t Arc<Mount>> {
        let candidate = self.table.find_by_accessor(accessor);
        candidate.filter(|mount| mount.namespace == *self.namespace)
    }

    /// Converts a local path to a full path.
    ///
    /// # Errors
    /// A message for the client if the path leads into another namespace.
    pub(crate) fn checked_full_path(self, local_path: &str) -> Result<String, String> {
        let full_path = self.namespace.full_path(local_path);
        let owner = self.table.namespace_of(&[&full_path, "/"].concat());
        if owner == self.namespace {
            return Ok(full_path);
        }
        let first_segment = local_path.split('/').next().unwrap_or_default();
        Err(format!(
            "\"{first_segment}/\" is a namespace: send the request to that namespace"
        ))
    }
}

impl strongroom_kit::MountLookup for NamespaceMounts<'_> {
    fn by_accessor(&self, accessor: &str) -> Option<(String, String)> {
        let mount = self
            .find_by_accessor(accessor)
            .filter(|candidate| !candidate.tainted)?;
        Some((mount.local_path().to_owned(), mount.type_name().to_owned()))
    }

    fn has_auth_plugin(&self, name: &str) -> bool {
        let is_named = |mount: &Mount| mount.plugin().is_some_and(|plugin| plugin.name == name);
        // An MFA enforcement also applies to the descendants of its namespace.
        let mut mounts = self.table.mounts.values();
        mounts.any(|it| it.is_auth() && is_named(it) && it.path.starts_with(self.namespace.path()))
    }

    fn namespace_id(&self) -> &str {
        self.namespace.id()
    }

    fn namespace_path(&self) -> &str {
        self.namespace.path()
    }
}
