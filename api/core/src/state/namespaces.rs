//! Namespaces: parts of a cluster with mounts, policies, tokens, identities and leases of their own.
//!
//! Inside the server a path is a *full path*, from the root namespace on (`team/app/kv/db`); clients say and see *local paths* (`kv/db`).
//! All mounts are in one table under their full paths, so that a request is routed by one lookup wherever it goes. A namespace exists as long
//! as its `sys/` mount does, which also keeps its [`NamespaceState`].
//!
//! Invariants
//! - A namespace is told by its id, never by its path: one that is made again under the same name inherits nothing.
//! - A token has rights in its own namespace and those below it, and nowhere else, whatever its policies say.
//! - What a request names (a mount, a lease, a token, a policy) is looked for in the request's namespace alone, not even below it: policies
//!   were asked about this namespace only.
//! - Nothing that a request gives out in a namespace is committed once its deletion has been.

use serde::{Deserialize, Serialize};
use strongroom_kit::{Failure, fields::StringMap, table};

/// Longest full path of a namespace, bytes; so there is a limit to nesting too.
pub(crate) const MAX_PATH_BYTES: usize = 256;
/// Names that would hide a part of the parent, or the root.
pub(crate) const RESERVED_NAMES: [&str; 6] =
    ["root", "sys", "auth", "cubbyhole", "identity", "audit"];
/// The namespace that is always there.
pub(crate) static ROOT: Namespace = Namespace {
    id: String::new(),
    path: String::new(),
};

/// Which namespace something belongs to. The default is the root.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Namespace {
    /// Random; empty for the root.
    id: String,
    /// With a trailing slash; empty for the root.
    path: String,
}

/// What can change about a namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct NamespaceState {
    pub(crate) custom_metadata: StringMap,
    /// It is being deleted.
    pub(crate) tainted: bool,
    /// While it is locked: the SHA-256 of the key that unlocks it, in hex.
    pub(crate) lock: Option<String>,
}

/// Whether a namespace can be called so. No such name is a wildcard in a policy, or has to be escaped in a URL or a header.
pub(crate) fn is_valid_name(name: &str) -> bool {
    table::is_generic_name(name) && !RESERVED_NAMES.contains(&name)
}

/// The answer for a namespace that is not there.
pub(crate) fn not_found() -> Failure {
    Failure::NoRoute("namespace not found".to_owned())
}

impl Namespace {
    /// A new one directly below this.
    pub(crate) fn child(&self, name: &str, id: String) -> Self {
        let path = [&self.path, name, "/"].concat();
        Self { id, path }
    }

    pub(crate) fn is_root(&self) -> bool {
        self.id.is_empty()
    }

    /// As clients see it.
    pub(crate) fn id(&self) -> &str {
        if self.is_root() { "root" } else { &self.id }
    }

    /// With a trailing slash; empty for the root.
    pub(crate) fn path(&self) -> &str {
        &self.path
    }

    /// Name of the top-level namespace that it is or lies in; `None` for the root. Limits go by it, since a tenant can make more below.
    pub(crate) fn tenant(&self) -> Option<&str> {
        self.path.split_once('/').map(|(name, _)| name)
    }

    /// Its name in metrics.
    pub(crate) fn metric_label(&self) -> String {
        self.path.strip_suffix('/').unwrap_or("root").to_owned()
    }

    /// The full path of a local one.
    pub(crate) fn full_path(&self, local_path: &str) -> String {
        [&self.path, local_path].concat()
    }

    /// The local path of a full one that lies in this namespace or below.
    pub(crate) fn local_path<'p>(&self, full_path: &'p str) -> &'p str {
        self.try_local_path(full_path).unwrap_or(full_path)
    }

    /// The same for any full path; `None`: it lies elsewhere.
    pub(crate) fn try_local_path<'p>(&self, full_path: &'p str) -> Option<&'p str> {
        // Not compared with the root's empty path: that showed in profiles, in glibc's AVX-512 code.
        if self.is_root() {
            return Some(full_path);
        }
        full_path.strip_prefix(&self.path)
    }

    /// Any full path as seen from here. One that lies elsewhere begins with a slash, so that it is never taken for a local one.
    pub(crate) fn display_path(&self, full_path: &str) -> String {
        let local_path = full_path.strip_prefix(&self.path);
        local_path.map_or_else(|| format!("/{full_path}"), str::to_owned)
    }

    /// Whether `other` is this one or lies below it, if both exist.
    pub(crate) fn contains(&self, other: &Self) -> bool {
        self.try_local_path(&other.path).is_some()
    }

    /// Where it stores what the root namespace stores at `path`.
    pub(crate) fn storage_path(&self, path: String) -> String {
        match self.storage_folder() {
            Some(folder) => format!("{folder}/{path}"),
            None => path,
        }
    }

    /// Of all that it stores; the root has none of its own.
    pub(crate) fn storage_folder(&self) -> Option<String> {
        (!self.is_root()).then(|| format!("namespaces/{}", self.id))
    }

    /// The id that clients know a lease by: local, and with this namespace's id at its end, by which it is found from any other.
    pub(crate) fn lease_id(&self, full_path: &str) -> String {
        if self.is_root() {
            return full_path.to_owned();
        }
        format!("{}.{}", self.local_path(full_path), self.id)
    }
}
