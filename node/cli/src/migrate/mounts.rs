//! Enables the source's secrets engines and auth methods on the target, at the same paths and with
//! the same tuning.

use serde::Deserialize;
use serde_json::{Value, json};
use strongroom_responses::access::PluginCatalogEntry;

use super::{
    MigrateError, ServerMigration,
    server::{MigratedFields, parse_field, pick_fields},
    settings::{differing_fields, fields_match, is_unset},
};

pub(super) const TOKEN_STORE_PATH: &str = "auth/token/";

/// The tuning fields that are copied, apart from [`LOCKOUT_FIELDS`].
const TUNE_FIELDS: [&str; 9] = [
    "allowed_response_headers",
    "audit_non_hmac_request_keys",
    "audit_non_hmac_response_keys",
    "default_lease_ttl",
    "description",
    "listing_visibility",
    "max_lease_ttl",
    "passthrough_request_headers",
    "token_type",
];
/// Tuning fields that are lists, which a read omits when they are empty.
const TUNE_LIST_FIELDS: [&str; 4] = [
    "allowed_response_headers",
    "audit_non_hmac_request_keys",
    "audit_non_hmac_response_keys",
    "passthrough_request_headers",
];
/// Tuning fields that are copied when the mount is enabled, or describe the server itself.
const IGNORED_TUNE_FIELDS: [&str; 3] = ["force_no_cache", "options", "seal_wrap"];
const TTL_FIELDS: [&str; 2] = ["default_lease_ttl", "max_lease_ttl"];
const LOCKOUT_FIELDS: [&str; 4] = [
    "user_lockout_counter_reset_duration",
    "user_lockout_disable",
    "user_lockout_duration",
    "user_lockout_threshold",
];

#[derive(Clone, Default, Deserialize)]
#[serde(default)]
pub(super) struct MigratedMount {
    /// The mount path, such as `kv/` or `auth/approle/`.
    #[serde(skip)]
    pub(super) path: String,
    #[serde(rename = "type")]
    pub(super) kind: String,
    accessor: String,
    options: Value,
    local: bool,
    seal_wrap: bool,
    config: Value,
    plugin_version: Option<String>,
}

impl MigratedMount {
    pub(super) fn is_auth(&self) -> bool {
        self.path.starts_with("auth/")
    }

    pub(super) fn is_token_store(&self) -> bool {
        self.path == TOKEN_STORE_PATH
    }

    pub(super) fn is_versioned(&self) -> bool {
        self.options
            .get("version")
            .is_some_and(|version| version == "2")
    }

    /// Whether `other`, on the other server, has the same path, type and KV version.
    fn matches(&self, other: &Self) -> bool {
        self.path == other.path
            && self.kind == other.kind
            && self.is_versioned() == other.is_versioned()
    }

    /// Whether it has a TTL of its own. Its tuning shows the server's otherwise.
    fn has_own_ttl(&self) -> bool {
        let mut ttls = TTL_FIELDS.iter().filter_map(|name| self.config.get(name));
        ttls.any(|ttl| !is_unset(ttl))
    }

    /// The API path that enables the mount.
    fn sys_path(&self) -> String {
        let table = if self.is_auth() { "sys" } else { "sys/mounts" };
        format!("{table}/{}", self.path.trim_end_matches('/'))
    }
}

/// Reads all auth methods, and all secrets engines except the built-in ones.
pub(super) fn read_mounts(
    mut read: impl FnMut(&str) -> Result<MigratedFields, MigrateError>,
) -> Result<Vec<MigratedMount>, MigrateError> {
    let mut mounts = Vec::new();
    for (table, prefix) in [("sys/auth", "auth/"), ("sys/mounts", "")] {
        let table = read(table)?;
        for path in table.keys() {
            let mount: MigratedMount = parse_field(&table, path)?;
            let kind = match mount.kind.trim_start_matches("ns_") {
                "system" | "cubbyhole" | "identity" | "agent_registry" => continue,
                "generic" => "kv".to_owned(),
                kind => kind.to_owned(),
            };
            mounts.push(MigratedMount {
                path: format!("{prefix}{path}"),
                kind,
                ..mount
            });
        }
    }
    Ok(mounts)
}

impl ServerMigration {
    /// Copies the source's mounts, and returns those that were migrated.
    pub(super) fn copy_mounts(&mut self) -> Result<Vec<MigratedMount>, MigrateError> {
        let source = read_mounts(|path| self.source.read_required(path))?;
        let target_mounts = read_mounts(|path| self.target.read_required(path))?;

        // Register the target's existing auth methods with the gate, which blocks logins, before
        // the first write.
        let blocked = self.blocked_accessors()?;
        for target_mount in target_mounts
            .iter()
            .filter(|target_mount| target_mount.is_auth())
        {
            if !blocked.contains(&target_mount.accessor) {
                self.gate.was_open.insert(target_mount.path.clone());
            }
            if source.iter().any(|mount| mount.matches(target_mount)) {
                self.gate
                    .add_mount(&target_mount.path, &target_mount.accessor);
            } else if blocked.contains(&target_mount.accessor) {
                self.gate
                    .add_mount(&target_mount.path, &target_mount.accessor);
                self.keep_logins_blocked(
                    &target_mount.path,
                    "the source no longer has it: disable it",
                );
            } else if self.is_resumed {
                self.report_not_migrated(
                    &target_mount.path,
                    "only the target has it: disable it if it was disabled on the source",
                );
            }
        }

        let mut migrated = Vec::new();
        for mount in &source {
            let target_mount = target_mounts
                .iter()
                .find(|target_mount| target_mount.path == mount.path);
            if self.migrate_item(&mount.path, |this| this.copy_mount(mount, target_mount))? {
                migrated.push(mount.clone());
            }
        }

        // Read the target's mounts again, for the accessors of the new auth methods.
        let mut failed_tuning = Vec::new();
        for target_auth in read_mounts(|path| self.target.read_required(path))? {
            let Some(source_auth) = source
                .iter()
                .find(|source_auth| source_auth.is_auth() && source_auth.matches(&target_auth))
            else {
                continue;
            };
            self.gate
                .add_mount(&target_auth.path, &target_auth.accessor);
            self.target_ids
                .insert(source_auth.accessor.clone(), target_auth.accessor);
            self.auth_mounts
                .insert(source_auth.accessor.clone(), source_auth.clone());
            if !migrated.iter().any(|mount| mount.path == source_auth.path) {
                failed_tuning.push(&source_auth.path);
            }
        }

        // This follows the loop: a failure to tune the token store blocks all auth methods, which
        // must be registered with the gate first.
        for path in failed_tuning {
            let reason = format!("the tuning of {path} was not fully migrated");
            self.keep_logins_blocked(path, &reason);
        }
        Ok(migrated)
    }

    /// Sets `disable_upsert` on a transit mount, so that encryption cannot create a new key under
    /// the name of a source key that an operator has not yet brought over. Does nothing if the
    /// target has all of the source's keys and the source allows upserts.
    fn disable_upsert(&mut self, mount_path: &str, is_new: bool) -> Result<(), MigrateError> {
        let keys = format!("{mount_path}keys/");
        let config = format!("{mount_path}config/keys");
        let target_keys = self.target.list(&keys)?;
        if target_keys.is_empty() {
            self.journal.mark_blank(&config);
        }
        if !is_new {
            let has_all_keys = self
                .list_source(&keys)?
                .is_some_and(|keys| keys.is_subset(&target_keys));
            let source_config =
                self.try_or_report(&config, |this| this.source.read_required(&config))?;
            let is_disabled_on_source = source_config.map_or(Ok(true), |source_config| {
                parse_field(&source_config, "disable_upsert")
            })?;
            if has_all_keys && !is_disabled_on_source {
                return Ok(());
            }
        }

        let desired = MigratedFields::from_iter([("disable_upsert".to_owned(), Value::Bool(true))]);
        self.write_and_verify(&config, desired)?;
        if self.differing_paths.contains(&config) {
            return Ok(());
        }
        self.report_not_migrated(
            mount_path,
            &format!(
                "disable_upsert is set in {config}, \
                 so that encryption creates no new key under an old name"
            ),
        );
        Ok(())
    }

    /// The version of the plugin that `mount` runs, if the target's catalog has it. Otherwise the
    /// target selects a plugin by name, which may be a built-in one.
    fn registered_version<'m>(&mut self, mount: &'m MigratedMount) -> Option<&'m str> {
        let version = mount.plugin_version.as_deref();
        let version = version.filter(|version| !version.is_empty())?;
        let catalog = self.target.read("sys/plugins/catalog").ok()??;
        let plugins: Vec<PluginCatalogEntry> = parse_field(&catalog, "detailed").ok()?;
        let plugin_type = if mount.is_auth() { "auth" } else { "secret" };
        plugins
            .iter()
            .any(|it| it.r#type == plugin_type && it.name == mount.kind && it.version == version)
            .then_some(version)
    }

    fn copy_mount(
        &mut self,
        mount: &MigratedMount,
        existing: Option<&MigratedMount>,
    ) -> Result<(), MigrateError> {
        // An empty mount would look like a working one, and tell clients that their keys are gone.
        if mount.kind == "kmip" {
            return Err(MigrateError::ItemFailed(
                "not enabled: the API does not return the objects or the CA key of a KMIP engine"
                    .to_owned(),
            ));
        }
        match existing {
            Some(existing) if mount.matches(existing) => {}
            Some(_) => {
                return Err(MigrateError::ItemFailed(
                    "the target has a mount of a different type at this path".to_owned(),
                ));
            }
            None => {
                let MigratedMount {
                    kind,
                    options,
                    local,
                    seal_wrap,
                    ..
                } = mount;
                let mut body = MigratedFields::from_iter([
                    ("type".to_owned(), json!(kind)),
                    ("options".to_owned(), json!(options)),
                    ("local".to_owned(), json!(local)),
                    ("seal_wrap".to_owned(), json!(seal_wrap)),
                ]);
                if let Some(version) = self.registered_version(mount) {
                    body.insert("config".to_owned(), json!({ "plugin_version": version }));
                }
                self.block_logins_and_write(&mount.sys_path(), Value::Object(body))?;
            }
        }

        if mount.kind == "transit" {
            // A failure stops the run, so that logins stay blocked.
            self.disable_upsert(&mount.path, existing.is_none())
                .map_err(|error| {
                    MigrateError::Fatal(format!("{}config/keys was not set: {error}", mount.path))
                })?;
        }

        // The tune endpoint returns the effective TTLs, which may come from the source's
        // configuration file.
        let path = format!("{}/tune", mount.sys_path());
        let mut tuning = self.source.read_required(&path)?;
        // The server's default TTL is returned even if it exceeds the mount's maximum.
        if parse_field::<u64>(&tuning, "default_lease_ttl")?
            > parse_field::<u64>(&tuning, "max_lease_ttl")?
        {
            tuning.remove("default_lease_ttl");
        }
        // OpenBao returns this value for a namespace's token store, but it cannot be written.
        if parse_field::<String>(&tuning, "token_type")? == "default" {
            tuning.insert("token_type".to_owned(), "default-service".into());
        }
        for name in TUNE_LIST_FIELDS {
            tuning.entry(name).or_insert(Value::Null);
        }

        if !tuning.get("plugin_version").is_none_or(is_unset)
            && self.target.read_required(&path)?.get("plugin_version")
                == tuning.get("plugin_version")
        {
            tuning.remove("plugin_version");
        }

        for (name, value) in &tuning {
            let name = name.as_str();
            let is_known = TUNE_FIELDS.contains(&name)
                || LOCKOUT_FIELDS.contains(&name)
                || IGNORED_TUNE_FIELDS.contains(&name);
            if !is_known && !is_unset(value) {
                self.report_not_migrated(&path, &format!("{name} is not copied"));
            }
        }
        if !existing.is_some_and(MigratedMount::has_own_ttl) {
            self.find_blank_settings(&path, &[&TTL_FIELDS[..], &IGNORED_TUNE_FIELDS].concat())?;
        }
        self.write_and_verify(&path, pick_fields(&tuning, &TUNE_FIELDS))?;

        let lockout = pick_fields(&tuning, &LOCKOUT_FIELDS);
        let on_target = pick_fields(&self.target.read_required(&path)?, &LOCKOUT_FIELDS);
        let differing = differing_fields(&lockout, &on_target);
        if differing.is_empty() {
            self.journal.record(&path, lockout.keys(), &lockout);
            return Ok(());
        } else if !on_target.is_empty() && !self.may_replace(&path, &differing) {
            return Ok(());
        }
        let lockout_config: MigratedFields = lockout
            .iter()
            .map(|(name, value)| (name.replace("user_", ""), value.clone()))
            .collect();
        self.block_logins_and_write(&path, json!({"user_lockout_config": lockout_config}))?;
        let copy = self.target.read_required(&path)?;
        self.journal.record(&path, lockout.keys(), &copy);
        if fields_match(&lockout, &copy) {
            return Ok(());
        }
        Err(MigrateError::ItemFailed(
            "the target does not support its user lockout settings".to_owned(),
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn built_in_engines_are_left_out() {
        let engines = json!({"agent-registry/": {"type": "agent_registry"}, "kv/": {"type": "kv"}});
        let engines = engines.as_object().unwrap();
        let read = |table: &str| {
            Ok(if table == "sys/mounts" {
                engines.clone()
            } else {
                MigratedFields::new()
            })
        };
        let paths: Vec<_> = read_mounts(read)
            .unwrap()
            .into_iter()
            .map(|mount| mount.path)
            .collect();
        assert_eq!(paths, ["kv/"]);
    }
}
