//! Walks through the namespaces, their mounts, and the objects of each mount.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use strongroom_responses::access::is_builtin_version;

use super::{
    catalog::{self, ComparedEndpoint},
    fields::{canonical_type, is_same_when_rounded, text},
    servers::ComparedServers,
};
use crate::{
    CommandContext,
    migrate::server::{MigrateError, MigratedFields, ReadOnlyLookup},
};

const PLUGIN_FIELDS: [&str; 4] = [
    "deprecation_status",
    "plugin_version",
    "running_plugin_version",
    "running_sha256",
];
const BUILT_IN_REASON: &str = "built into the source";
const PLUGIN_REASON: &str = "the data of external plugins, which do not run in a rehearsal";

fn is_set(fields: &MigratedFields, name: &str) -> bool {
    fields.get(name) == Some(&Value::Bool(true))
}

/// Whether an external plugin serves a mount of the target. None runs before the activation.
fn is_plugin(mount: &MigratedFields) -> bool {
    let version = mount.get("running_plugin_version").and_then(Value::as_str);
    version.is_some_and(|version| !is_builtin_version(version))
}

/// What determines a mount's endpoints: its type, and whether it has version 2.
fn engine_of(mount: &MigratedFields) -> (&str, bool) {
    let version = mount
        .get("options")
        .and_then(|options| options.get("version"));
    (
        canonical_type(text(mount, "type")),
        version.and_then(Value::as_str) == Some("2"),
    )
}

impl ComparedServers {
    pub(super) fn compare_namespaces(
        &mut self,
        cx: &mut CommandContext<'_>,
    ) -> Result<(), MigrateError> {
        let mut namespaces = vec![String::new()];
        while let Some(namespace) = namespaces.pop() {
            self.compare_mount_table(cx, &namespace, "sys/mounts", "")?;
            self.compare_mount_table(cx, &namespace, "sys/auth", "auth/")?;
            for name in self.list(&format!("{namespace}sys/namespaces/"))? {
                let name = name.trim_end_matches('/');
                let path = format!("{namespace}sys/namespaces/{name}");
                let pair = self.read_listed(&path)?;
                let child = format!("{namespace}{name}/");
                match self.compare_settings(&path, pair, &["uuid"]) {
                    Some(both) if both.iter().any(|fields| is_set(fields, "locked")) => {
                        self.report
                            .add_unreadable(&child, "the namespace is locked");
                    }
                    Some(_) => namespaces.push(child),
                    None => {}
                }
            }
        }
        Ok(())
    }

    fn compare_mount_table(
        &mut self,
        cx: &mut CommandContext<'_>,
        namespace: &str,
        table: &str,
        prefix: &str,
    ) -> Result<(), MigrateError> {
        let table = format!("{namespace}{table}");
        let Some(tables) = self.fetch(&table, |server| server.read_required(&table))? else {
            return Ok(());
        };
        let names: BTreeSet<&String> = tables.iter().flat_map(MigratedFields::keys).collect();
        for name in names {
            let mount = format!("{namespace}{prefix}{name}");
            let mut pair = tables
                .each_ref()
                .map(|table| table.get(name)?.as_object().cloned());
            let mut ignored = PLUGIN_FIELDS.to_vec();
            if let [Some(old), Some(new)] = &mut pair
                && is_plugin(new)
            {
                // The import may have moved it to a plugin, and has reported a lost lockout.
                ignored.push("type");
                if let Some(config) = old.get_mut("config").and_then(Value::as_object_mut) {
                    config.remove("user_lockout_config");
                }
            }
            match &pair {
                [Some(old), None] if engine_of(old).0 == "agent_registry" => {
                    self.report.skip(BUILT_IN_REASON, &mount);
                    continue;
                }
                // The import may have added it.
                [_, Some(new)] if is_set(new, "seal_wrap") => ignored.push("seal_wrap"),
                _ => {}
            }
            let Some([old, new]) =
                self.compare_settings(&format!("{table}/{name}"), pair, &ignored)
            else {
                continue;
            };
            if is_plugin(&new) {
                self.report.skip(PLUGIN_REASON, &mount);
                if prefix.is_empty() {
                    self.compare_leases(namespace, name)?;
                }
                continue;
            }
            if engine_of(&old) != engine_of(&new) {
                self.report
                    .add_unreadable(&mount, "the mounts have different types");
                continue;
            }
            cx.print_stderr(&format!("Comparing {}", mount.escape_debug()));
            let (kind, is_versioned) = engine_of(&old);
            let kind = format!("{prefix}{kind}");
            self.compare_catalog(&mount, &kind)?;
            match kind.as_str() {
                "kv" if is_versioned => {
                    self.kv_data_folders.push(format!("{mount}data/"));
                    self.compare_versioned_kv(&mount)?;
                }
                "kv" => self.compare_kv(&mount)?,
                "ssh" => self.compare_ssh_issuers(&mount)?,
                kind if catalog::has_leases(kind) => self.compare_leases(namespace, name)?,
                "auth/approle" => self.compare_approle_credentials(&mount)?,
                "auth/token" => self.compare_tokens(namespace)?,
                _ => {}
            }
        }
        Ok(())
    }

    fn compare_catalog(&mut self, mount: &str, kind: &str) -> Result<(), MigrateError> {
        let Some(endpoints) = catalog::endpoints(kind) else {
            self.report
                .add_unreadable(mount, "this type of mount cannot be compared");
            return Ok(());
        };
        if let Some(reason) = catalog::blind_spot(kind) {
            self.report.skip(reason, mount);
        }
        for endpoint in endpoints {
            match *endpoint {
                ComparedEndpoint::One(path) => {
                    let ignored = catalog::ignored_fields(kind, path);
                    self.compare_optional(&format!("{mount}{path}"), ignored)?;
                }
                ComparedEndpoint::Each(folder) => {
                    self.compare_folder(mount, kind, folder, folder)?
                }
                ComparedEndpoint::Indexed(index, folder) => {
                    self.compare_folder(mount, kind, index, folder)?
                }
            }
        }
        Ok(())
    }

    fn compare_folder(
        &mut self,
        mount: &str,
        kind: &str,
        index: &str,
        folder: &str,
    ) -> Result<(), MigrateError> {
        let index = format!("{mount}{index}");
        let names = match (kind, folder) {
            // Only these names can have slashes. Elsewhere a slash leads to another endpoint.
            ("system", "policies/acl/")
            | ("auth/ldap" | "ldap" | "openldap" | "totp" | "ssh", _) => self.list_all(&index)?,
            _ => self.list(&index)?.into_iter().collect(),
        };
        for name in names {
            let local_path = format!("{folder}{name}");
            let path = format!("{mount}{local_path}");
            if catalog::is_built_in(kind, &local_path) {
                let pair = [self.source.read(&path), self.target.read(&path)];
                // Otherwise an operator has changed it, and it was imported.
                if !matches!(pair, [Ok(Some(_)), Ok(Some(_))]) {
                    self.report.skip(BUILT_IN_REASON, &path);
                    continue;
                }
            }
            let mut ignored = catalog::ignored_fields(kind, folder);
            if local_path == "oidc/provider/default" {
                self.report
                    .skip("the issuer, which defaults to api_addr", &path);
                ignored = &["issuer"];
            }
            let pair = self.read_listed(&path)?;
            self.compare_settings(&path, pair, ignored);
        }
        Ok(())
    }

    fn compare_ssh_issuers(&mut self, mount: &str) -> Result<(), MigrateError> {
        let index = format!("{mount}issuers/");
        let listings = self.fetch(&index, |server| server.list(&index))?;
        let [old, new] = listings.unwrap_or_default();
        // Vault has only `config/ca`, which becomes an issuer.
        if old.is_empty() && new.len() <= 1 {
            return Ok(());
        }
        self.compare_folder(mount, "ssh", "issuers/", "issuer/")
    }

    fn compare_kv(&mut self, mount: &str) -> Result<(), MigrateError> {
        for name in self.list_all(mount)? {
            let path = format!("{mount}{name}");
            let pair = self.read_listed(&path)?;
            self.compare_secrets(&path, pair);
        }
        Ok(())
    }

    fn compare_versioned_kv(&mut self, mount: &str) -> Result<(), MigrateError> {
        self.compare_optional(&format!("{mount}config"), &[])?;
        for name in self.list_all(&format!("{mount}metadata/"))? {
            let path = format!("{mount}metadata/{name}");
            let pair = self.read_listed(&path)?;
            let Some([metadata, _]) = self.compare_settings(&path, pair, &[]) else {
                continue;
            };
            let path = format!("{mount}data/{name}");
            let versions = metadata.get("versions").and_then(Value::as_object);
            for (number, version) in versions.into_iter().flatten() {
                let subject = format!("{path}?version={number}");
                let (Ok(number), Some(version)) = (number.parse::<u64>(), version.as_object())
                else {
                    self.report
                        .add_unreadable(&subject, "its metadata is malformed");
                    continue;
                };
                match self.fetch(&subject, |server| server.read_version(&path, number))? {
                    Some([None, None]) if is_set(version, "destroyed") => {}
                    Some([None, None]) if text(version, "deletion_time").is_empty() => {
                        self.report
                            .add_unreadable(&subject, "neither server returns it");
                    }
                    Some([None, None]) => self.report.skip("values of deleted versions", mount),
                    Some([Some(old), Some(new)])
                        if old != new && is_same_when_rounded(&old, &new) =>
                    {
                        self.report
                            .skip("digits that the source rounds off", &subject);
                    }
                    pair => self.compare_secrets(&subject, pair.unwrap_or_default()),
                }
            }
        }
        Ok(())
    }

    fn compare_leases(&mut self, namespace: &str, local_mount: &str) -> Result<(), MigrateError> {
        let folder = format!("{namespace}sys/leases/lookup/{local_mount}");
        for name in self.list_all(&folder)? {
            let path = format!("{folder}{name}");
            let body = json!({ "lease_id": format!("{local_mount}{name}") });
            let pair = self.fetch(&path, |server| {
                server.look_up(namespace, ReadOnlyLookup::Lease, &body)
            })?;
            self.compare_expiring(&path, pair.unwrap_or_default(), &["ttl", "namespace_path"]);
        }
        Ok(())
    }

    fn compare_approle_credentials(&mut self, mount: &str) -> Result<(), MigrateError> {
        let folder = format!("{mount}role/");
        let listings = self.fetch(&folder, |server| server.list(&folder))?;
        let [old, new] = listings.unwrap_or_default();
        for name in old.intersection(&new) {
            let role = format!("{folder}{name}/");
            let path = format!("{role}role-id");
            let pair = self.read_listed(&path)?;
            self.compare_secrets(&path, pair);
            for accessor in self.list(&format!("{role}secret-id/"))? {
                let path = format!("{role}secret-id/{accessor}");
                let body = json!({ "secret_id_accessor": accessor });
                let pair = self.fetch(&path, |server| {
                    server.look_up(&role, ReadOnlyLookup::SecretId, &body)
                })?;
                self.compare_expiring(&path, pair.unwrap_or_default(), &[]);
            }
        }
        Ok(())
    }
}
