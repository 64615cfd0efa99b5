//! Finds the mount that a storage path belongs to, by the mount's UUID alone.

use std::collections::HashMap;

use serde::Deserialize;

use super::copy::SourceCopy;
use crate::{
    ImportError,
    source::{compression::decompress, unneeded::local_path},
};

/// An entry of a mount table, or a table with its entries.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct IndexedMount {
    pub(super) uuid: String,
    #[serde(rename = "type")]
    mount_type: String,
    /// The ID of its namespace; `root` for the root namespace.
    pub(super) namespace_id: String,
    #[serde(skip)]
    pub(super) is_auth: bool,
    path: String,
    entries: Option<Vec<IndexedMount>>,
}

impl IndexedMount {
    /// Its type, without the prefix that the built-in mounts of a namespace have.
    pub(super) fn kind(&self) -> &str {
        self.mount_type.trim_start_matches("ns_")
    }
}

/// The mounts of all namespaces, by UUID.
pub(super) struct MountIndex(pub(super) HashMap<String, IndexedMount>);

impl MountIndex {
    /// Ignores a table that is malformed, which stops the conversion.
    pub(super) fn read(copy: &mut SourceCopy) -> Result<Self, ImportError> {
        let mut mounts = HashMap::new();
        for (path, location) in copy.select(|path| is_auth_table(path).is_some()) {
            let json = decompress(&copy.value(location)?).unwrap_or_default();
            let mut table: IndexedMount = serde_json::from_slice(&json).unwrap_or_default();
            let folder = path.strip_prefix("namespaces/");
            let owner = folder.and_then(|rest| rest.split('/').next());
            let entries = table.entries.take();
            for mut mount in entries.unwrap_or_else(|| vec![table]) {
                mount.is_auth = is_auth_table(&path) == Some(true);
                if mount.namespace_id.is_empty() {
                    owner.unwrap_or("root").clone_into(&mut mount.namespace_id);
                }
                mounts.insert(mount.uuid.clone(), mount);
            }
        }
        mounts.remove("");
        Ok(Self(mounts))
    }

    /// The mount whose folder contains `path`, and the rest of the path.
    pub(super) fn find<'p>(&self, path: &'p str) -> Option<(&IndexedMount, &'p str)> {
        let mut rest = path;
        let mut is_mount_folder = false;
        while let Some((name, below)) = rest.split_once('/') {
            if let Some(mount) = self.0.get(name) {
                return Some((mount, below));
            }
            // Below these, users choose the names, and could choose another mount's UUID.
            if is_mount_folder || matches!(name, "sys" | "core") {
                break;
            }
            is_mount_folder = matches!(name, "logical" | "auth");
            rest = below;
        }
        None
    }

    /// Names a record for an operator.
    pub(super) fn describe(&self, path: &str) -> String {
        if let Some((mount, _)) = self.find(path) {
            let table = if mount.is_auth { "auth/" } else { "" };
            return format!("the mount {:?} ({path:?})", [table, &mount.path].concat());
        }
        match local_path(path)
            .splitn(3, '/')
            .collect::<Vec<_>>()
            .as_slice()
        {
            ["sys", "token", _] => format!("tokens ({path:?})"),
            ["sys", "expire", _] => format!("leases ({path:?})"),
            // Such a record may be named after a password that was typed into the wrong field.
            ["core", "login", _] => "the lockout of a user".to_owned(),
            _ => format!("{path:?}"),
        }
    }
}

/// If `path` is a mount table or one of its entries, whether it lists auth methods.
fn is_auth_table(path: &str) -> Option<bool> {
    match local_path(path).strip_prefix("core/")?.split('/').next()? {
        "mounts" | "local-mounts" => Some(false),
        "auth" | "local-auth" => Some(true),
        _ => None,
    }
}
