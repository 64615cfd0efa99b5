//! Identifies a mount's secrets by path: the values that its engine writes with seal wrap.
//!
//! `api/tests/endpoints/seal_report.rs` compares this table with what every endpoint writes, and a
//! unit test compares it with the stored formats in `node/schema`.

use crate::state::mounts::Mount;

/// The mount types, what their secrets are, and the folders that hold them.
#[rustfmt::skip]
const SECRET_FOLDERS: &[(&[&str], &str, &[&str])] = &[
    (&["approle"],     "roles and secret IDs",            &["settings", "secret-id"]),
    (&["aws"],         "credentials and role tag keys",   &["client", "imported-role-tag-key", "pending-root-key", "role-tag-key"]),
    (&["azure"],       "client secret",                   &["client-secret"]),
    (&["database"],    "database credentials",            &["config", "static-role"]),
    (&["gcp"],         "service account key",             &["credentials"]),
    (&["identity"],    "MFA and OIDC keys",               &["mfa-key", "oidc-client", "oidc-key"]),
    (&["jwt", "oidc"], "client secret and state key",     &["config", "state-key"]),
    (&["kubernetes"],  "reviewer token",                  &["config"]),
    (&["ldap"],        "bind credentials",                &["config", "pending-bindpass", "previous-bindpass"]),
    (&["pki"],         "CA and ACME keys",                &["secret"]),
    (&["rabbitmq"],    "broker credentials",              &["config/connection"]),
    (&["ssh"],         "CA keys",                         &["issuer-key"]),
    (&["system"],      "PINs of managed keys, migration journal, plugin catalog", &["managed-key", "migration-journal", "plugins"]),
    (&["totp"],        "TOTP keys",                       &["key"]),
    (&["transit"],     "transit keys",                    &["archive", "wrapping-key"]),
    (&["userpass"],    "password hashes",                 &["user"]),
];

/// Like [`SECRET_FOLDERS`], for the secrets engines whose type is also that of an auth method.
#[rustfmt::skip]
const CREDENTIAL_ENGINE_FOLDERS: &[(&[&str], &str, &[&str])] = &[
    (&["aws"],              "access keys",           &["config/root", "pending-root-key", "static-role"]),
    (&["kubernetes"],       "service account token", &["config"]),
    (&["ldap", "openldap"], "directory passwords",   &["config", "library-account", "pending-bindpass", "previous-bindpass", "static-role"]),
];

/// What a KMIP mount seal-wraps besides the material of its objects. These values are a group of
/// their own, so that the report has the number of objects.
const KMIP_SUPPORT_FOLDERS: [&str; 3] = ["authority", "object", "server"];
pub(super) const KMIP_SUPPORT_NAME: &str = "attributes, CA key and server key";

/// The secrets of one type of mount.
#[derive(Clone, Copy)]
pub(super) enum MountSecretPaths {
    /// Everything except the metadata of KV version 2. That version stores all its data under `./`,
    /// and its secrets under `./versions`.
    KeyValue,
    /// The material of the objects that are not destroyed.
    Kmip,
    /// Everything, because an external plugin's values are opaque.
    Plugin,
    /// The values in `folders`, which the report calls `name`.
    Folders {
        name: &'static str,
        folders: &'static [&'static str],
    },
}

impl MountSecretPaths {
    pub(super) fn for_mount(mount: Option<&Mount>) -> Self {
        if mount.is_some_and(|mount| mount.plugin().is_some()) {
            return Self::Plugin;
        }
        let kind = mount.map_or("", |mount| &mount.kind);
        if matches!(kind, "kv" | "generic" | "cubbyhole") {
            return Self::KeyValue;
        }
        if kind == "kmip" {
            return Self::Kmip;
        }
        let table = if mount.is_some_and(Mount::is_credential_engine) {
            CREDENTIAL_ENGINE_FOLDERS
        } else {
            SECRET_FOLDERS
        };
        match table.iter().find(|(kinds, ..)| kinds.contains(&kind)) {
            Some((_, name, folders)) => Self::Folders { name, folders },
            None => Self::Folders {
                name: "secrets",
                folders: &[],
            },
        }
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::KeyValue => "secrets",
            Self::Kmip => "KMIP keys",
            Self::Plugin => "plugin data",
            Self::Folders { name, .. } => name,
        }
    }

    /// Whether the value at `path`, relative to the mount's folder, is a secret.
    pub(super) fn contains(self, path: &str) -> bool {
        match self {
            Self::KeyValue => !is_in_folder(path, ".") || is_in_folder(path, "./versions"),
            Self::Kmip => is_in_folder(path, "key"),
            Self::Plugin => true,
            Self::Folders { folders, .. } => {
                folders.iter().any(|folder| is_in_folder(path, folder))
            }
        }
    }

    /// Whether the value at `path` is in one of the [`KMIP_SUPPORT_FOLDERS`].
    pub(super) fn is_kmip_support(self, path: &str) -> bool {
        let is_in = |folder: &&str| is_in_folder(path, folder);
        matches!(self, Self::Kmip) && KMIP_SUPPORT_FOLDERS.iter().any(is_in)
    }
}

/// Whether `path` is `folder` or lies below it.
pub(super) fn is_in_folder(path: &str, folder: &str) -> bool {
    let rest = path.strip_prefix(folder);
    rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

#[cfg(test)]
mod tests {
    use std::{fs, path::Path};

    use super::*;

    /// Also covers the record types that the endpoint tests never leave in storage.
    #[test]
    fn every_wrapped_record_of_the_schema_is_listed() {
        let schema = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../node/schema");
        let mut wrapped = Vec::new();
        for level in 1..=strongroom_kit::feature::MAX_LEVEL {
            let text = fs::read_to_string(schema.join(format!("level-{level}.txt"))).unwrap();
            let sections = text.split("\n[");
            for section in sections.filter(|section| section.contains("\nwrapped = true")) {
                let (_, rest) = section.split_once("\nfolder = \"").unwrap();
                wrapped.push(rest.split('"').next().unwrap().to_owned());
            }
        }
        // PKI's records below `secret/` are covered by its entry `secret`.
        wrapped.retain(|folder| !folder.starts_with("secret/"));
        wrapped.sort_unstable();
        let rows = SECRET_FOLDERS.iter().chain(CREDENTIAL_ENGINE_FOLDERS);
        let listed = rows.flat_map(|(_, _, folders)| *folders);
        let mut listed: Vec<_> = listed.copied().collect();
        // A KMIP object is not a JSON record, so the schema lacks it.
        listed.extend(KMIP_SUPPORT_FOLDERS.iter().filter(|it| **it != "object"));
        // These are in the mounts of plugins, all of whose values count.
        listed.extend(["lease", "login"]);
        listed.sort_unstable();
        // An engine and its auth method share the types of these records.
        let shared = ["pending-bindpass", "pending-root-key", "previous-bindpass"];
        listed.dedup_by(|next, previous| next == previous && shared.contains(next));
        assert_eq!(listed, wrapped);
    }
}
