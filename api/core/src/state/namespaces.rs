//! Namespaces: parts of a cluster with mounts, policies, tokens, identities and leases of their
//! own.
//!
//! Inside the server, a path is a *full path* that starts at the root namespace (`team/app/kv/db`).
//! Clients send and see *local paths* (`kv/db`). All mounts are in one table under their full
//! paths, so routing takes one lookup in any namespace. A namespace exists as long as its `sys/`
//! mount, which also holds its [`NamespaceState`].
//!
//! Invariants
//! - A namespace is identified by its ID, never by its path: one that is recreated under the same
//!   name inherits nothing.
//! - A token has capabilities only in its own namespace and its descendants, whatever its policies
//!   say.
//! - Whatever a request names (a mount, a lease, a token, a policy) is looked up only in the
//!   request's namespace, not in its descendants, because the ACL check covered only that
//!   namespace.
//! - No token or lease that a request issues in a namespace is committed after the namespace's
//!   deletion.

use serde::{Deserialize, Serialize};
use strongroom_kit::{Failure, fields::StringMap, table};

/// The maximum length of a namespace's full path, which also limits nesting.
pub(crate) const MAX_PATH_BYTES: usize = 256;
/// Names that would shadow a path of the parent namespace, or the root namespace.
pub(crate) const RESERVED_NAMES: [&str; 6] =
    ["root", "sys", "auth", "cubbyhole", "identity", "audit"];
/// The root namespace, which always exists.
pub(crate) static ROOT: Namespace = Namespace {
    id: String::new(),
    path: String::new(),
};

/// Identifies a namespace. The default is the root namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Namespace {
    /// A random ID. Empty for the root namespace.
    id: String,
    /// The full path, with a trailing slash. Empty for the root namespace.
    path: String,
}

/// The mutable properties of a namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct NamespaceState {
    pub(crate) custom_metadata: StringMap,
    /// Whether the namespace is being deleted.
    pub(crate) tainted: bool,
    /// While the namespace is locked, the SHA-256 of its unlock key, in hexadecimal.
    pub(crate) lock: Option<String>,
}

/// Whether `name` is a valid namespace name. No valid name is a wildcard in a policy, or needs
/// escaping in a URL or a header.
pub(crate) fn is_valid_name(name: &str) -> bool {
    table::is_generic_name(name) && !RESERVED_NAMES.contains(&name)
}

/// The error for a namespace that does not exist.
pub(crate) fn not_found() -> Failure {
    Failure::NoRoute("namespace not found".to_owned())
}

impl Namespace {
    /// Creates a direct child of this namespace.
    pub(crate) fn child(&self, name: &str, id: String) -> Self {
        let path = [&self.path, name, "/"].concat();
        Self { id, path }
    }

    pub(crate) fn is_root(&self) -> bool {
        self.id.is_empty()
    }

    /// The ID that clients see, which is `root` for the root namespace.
    pub(crate) fn id(&self) -> &str {
        if self.is_root() { "root" } else { &self.id }
    }

    /// The full path, with a trailing slash. Empty for the root namespace.
    pub(crate) fn path(&self) -> &str {
        &self.path
    }

    /// The tenant: the name of the top-level namespace that is or contains this one, or `None` for
    /// the root. Limits apply per tenant, because a tenant can create more namespaces below its
    /// own.
    pub(crate) fn tenant(&self) -> Option<&str> {
        self.path.split_once('/').map(|(name, _)| name)
    }

    /// The namespace's label value in metrics.
    pub(crate) fn metric_label(&self) -> String {
        self.path.strip_suffix('/').unwrap_or("root").to_owned()
    }

    /// Converts a local path to a full path.
    pub(crate) fn full_path(&self, local_path: &str) -> String {
        [&self.path, local_path].concat()
    }

    /// Converts a full path in this namespace or a descendant to a local path.
    pub(crate) fn local_path<'p>(&self, full_path: &'p str) -> &'p str {
        self.try_local_path(full_path).unwrap_or(full_path)
    }

    /// Converts any full path to a local path. Returns `None` if it is outside this namespace.
    pub(crate) fn try_local_path<'p>(&self, full_path: &'p str) -> Option<&'p str> {
        // Avoids comparing with the root's empty path, which CPU profiles showed to be slow in
        // glibc's AVX-512 `memcmp`.
        if self.is_root() {
            return Some(full_path);
        }
        full_path.strip_prefix(&self.path)
    }

    /// Formats any full path relative to this namespace. A path outside it gets a leading slash, so
    /// that it cannot be mistaken for a local path.
    pub(crate) fn display_path(&self, full_path: &str) -> String {
        let local_path = full_path.strip_prefix(&self.path);
        local_path.map_or_else(|| format!("/{full_path}"), str::to_owned)
    }

    /// Whether `other` is this namespace or a descendant, provided that both exist.
    pub(crate) fn contains(&self, other: &Self) -> bool {
        self.try_local_path(&other.path).is_some()
    }

    /// This namespace's storage path for the data that the root namespace stores at `path`.
    pub(crate) fn storage_path(&self, path: String) -> String {
        match self.storage_folder() {
            Some(folder) => format!("{folder}/{path}"),
            None => path,
        }
    }

    /// The folder with all of this namespace's data. The root namespace has none of its own.
    pub(crate) fn storage_folder(&self) -> Option<String> {
        (!self.is_root()).then(|| format!("namespaces/{}", self.id))
    }

    /// The lease ID that clients see: the local path, followed by this namespace's ID so that the
    /// lease can be found from any namespace.
    pub(crate) fn lease_id(&self, full_path: &str) -> String {
        if self.is_root() {
            return full_path.to_owned();
        }
        format!("{}.{}", self.local_path(full_path), self.id)
    }
}
