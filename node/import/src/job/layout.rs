//! The namespaces and mounts of the source.

use strongroom_api::{mounts::Mount, namespaces::Namespace};

/// A namespace of the source, possibly the root namespace.
pub(crate) struct SourceNamespace {
    /// The suffix of its tokens and lease IDs; `root` for the root namespace.
    pub(crate) id: String,
    /// The full path, with a trailing slash; empty for the root.
    pub(crate) path: String,
    /// The prefix of its records: `namespaces/<uuid>/`, or empty for the root.
    pub(crate) folder: String,
    /// The Strongroom namespace that it becomes.
    pub(crate) target: Namespace,
    /// The mounts that are imported, the four built-in ones included.
    pub(crate) mounts: Vec<SourceMount>,
    /// The full paths of its mounts that are not imported.
    pub(crate) skipped_mount_paths: Vec<String>,
}

/// A mount that is imported.
pub(crate) struct SourceMount {
    /// The Strongroom mount that it becomes, with the source's UUID, accessor and full path. `kind`
    /// is Strongroom's name of the type.
    pub(crate) target: Mount,
    /// The prefix of its records, with a trailing slash: `logical/<uuid>/` or `auth/<uuid>/` below
    /// that of the namespace. For `sys/` it is `sys/`, and for `auth/token/` it is `sys/token/`.
    pub(crate) folder: String,
    /// The name of the subfolder in which KV version 2 stores its records.
    pub(crate) backend_aware_uuid: String,
    /// Its type in the source, or the name of its plugin there.
    pub(crate) source_type: String,
}

impl SourceMount {
    /// The type, with `auth/` before that of an auth method. `ldap`, for example, exists as both.
    pub(crate) fn qualified_type(&self) -> String {
        let table = if self.target.is_auth() { "auth/" } else { "" };
        [table, &self.target.kind].concat()
    }
}

impl SourceNamespace {
    /// Returns the built-in mount of this type, which is `system`, `token`, `identity` or
    /// `cubbyhole`.
    pub(crate) fn built_in_mount(&self, mount_type: &str) -> Option<&SourceMount> {
        self.mounts
            .iter()
            .find(|mount| mount.target.kind == mount_type)
    }

    /// The path of `mount` inside this namespace.
    pub(crate) fn local_path<'m>(&self, mount: &'m SourceMount) -> &'m str {
        let path = &mount.target.path;
        path.strip_prefix(&self.path).unwrap_or(path)
    }
}

impl strongroom_kit::MountLookup for SourceNamespace {
    fn by_accessor(&self, accessor: &str) -> Option<(String, String)> {
        let mut mounts = self.mounts.iter();
        let mount = mounts.find(|mount| mount.target.accessor == accessor)?;
        Some((
            self.local_path(mount).to_owned(),
            mount.target.type_name().to_owned(),
        ))
    }

    fn namespace_id(&self) -> &str {
        &self.id
    }

    fn namespace_path(&self) -> &str {
        &self.path
    }
}
