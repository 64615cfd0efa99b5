//! Converts one entry of a mount table.

use std::collections::BTreeMap;

use serde_json::Value;
use strongroom_api::{
    import::layout,
    mounts::{Mount, MountConfig, UserLockout},
    namespaces::Namespace,
};
use strongroom_plugins::{MountPlugin, PluginType};
use strongroom_responses::phrases::UNKNOWN_MOUNT_TYPE;

use crate::{
    FindingEffect,
    error::ConversionError,
    job::ConversionContext,
    plugins::{PluginId, SourcePluginUse, TargetBackend},
    source::json_record::JsonRecord,
};

/// An entry of a mount table: the parsed fields that identify and locate the mount, and its
/// remaining fields.
pub(super) struct SourceMountEntry {
    /// The path of its record, if it is stored in a record of its own.
    pub(super) record_path: Option<String>,
    pub(super) is_auth: bool,
    pub(super) uuid: String,
    /// A second UUID, which names the subfolder in which KV version 2 stores its records.
    pub(super) backend_aware_uuid: String,
    pub(super) namespace_id: String,
    /// Its type, with legacy names such as `aws-ec2` replaced by the current ones.
    pub(super) mount_type: String,
    /// The mount's path inside its namespace, without `auth/`.
    path: String,
    options: Option<BTreeMap<String, String>>,
    config: JsonRecord,
    remaining_fields: JsonRecord,
}

impl SourceMountEntry {
    pub(super) fn new(
        mut remaining_fields: JsonRecord,
        is_auth: bool,
        record_path: Option<String>,
    ) -> Result<Self, ConversionError> {
        let mut config = remaining_fields.take_object("config")?;
        let mut options: Option<BTreeMap<String, String>> =
            remaining_fields.take_optional("options")?;

        let stored_type: String = remaining_fields.take("type")?;
        let plugin: String = config.take("plugin_name")?;
        let name = if stored_type == "plugin" {
            plugin
        } else {
            stored_type
        };
        if let Some(version @ ("1" | "2")) = name.strip_prefix("kv-v") {
            let options = options.get_or_insert_default();
            options.insert("version".to_owned(), version.to_owned());
        }
        let version = options.as_ref().and_then(|options| options.get("version"));
        let mount_type = match name.as_str() {
            "kv-v1" | "kv-v2" => "kv",
            "generic" if version.is_some_and(|version| version == "2") => "kv",
            "aws-ec2" => "aws",
            "ns_system" => "system",
            "ns_token" => "token",
            "ns_identity" => "identity",
            "ns_cubbyhole" => "cubbyhole",
            other => other,
        };

        let uuid: String = remaining_fields.take("uuid")?;
        if uuid.is_empty()
            || !uuid
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
        {
            return Err(ConversionError::skipped("a mount has no valid UUID"));
        }

        Ok(Self {
            record_path,
            is_auth,
            uuid,
            backend_aware_uuid: remaining_fields.take("backend_aware_uuid")?,
            namespace_id: remaining_fields.take("namespace_id")?,
            mount_type: mount_type.to_owned(),
            path: remaining_fields.take("path")?,
            options,
            config,
            remaining_fields,
        })
    }

    /// Returns the mount's path inside its namespace, with `auth/` for an auth method.
    pub(super) fn local_path(&self) -> String {
        let table = if self.is_auth { "auth/" } else { "" };
        format!("{table}{}/", self.path.trim_end_matches('/'))
    }

    /// Converts the entry to a new mount. The four built-in mounts use [`Self::apply_to`] instead.
    pub(super) fn convert(
        mut self,
        context: &ConversionContext<'_>,
        namespace: &Namespace,
    ) -> Result<Mount, ConversionError> {
        if self.remaining_fields.take::<bool>("tainted")? {
            return Err(ConversionError::skipped(
                "it was being disabled or moved; let the source finish that, and take another \
                 snapshot",
            ));
        }
        let source_type = self.mount_type.clone();
        let mut is_replaced = false;
        match context.plugins.select(&self.plugin_use())? {
            TargetBackend::Plugin(plugin) => {
                return self.convert_to_plugin(context, namespace, plugin);
            }
            TargetBackend::Replacement(built_in) => {
                self.mount_type = built_in;
                is_replaced = true;
            }
            TargetBackend::SameBuiltIn => {}
        }
        // An empty mount would look like a working one, and tell clients that their keys are gone.
        if self.mount_type == "kmip" {
            return Err(ConversionError::skipped(
                "the stored format of Vault Enterprise's KMIP engine is not supported; keep its \
                 clients on the source until they have moved their keys",
            ));
        }
        let new_mount = if self.is_auth {
            layout::auth_method(namespace, &self.path, &self.mount_type)
        } else {
            layout::secrets_engine(namespace, &self.path, &self.mount_type)
        };
        if let Err(failure) = &new_mount
            && failure.to_string().contains(UNKNOWN_MOUNT_TYPE)
        {
            return Err(ConversionError::Skipped(format!(
                "Strongroom does not have the type {source_type}; {}",
                context.plugins.advice(self.plugin_use().kind, &source_type)
            )));
        }
        let new_mount = new_mount?;
        new_mount.require_level(context.feature_level)?;
        let mount = self.apply_to(new_mount)?;
        if is_replaced {
            let reason = format!(
                "it ran the external plugin {source_type}, and now runs Strongroom's built-in type \
                 {}; test it, unless that plugin was OpenBao's own",
                mount.kind
            );
            context.add_finding(FindingEffect::Changed, &mount.path, &mount.path, reason);
        }
        Ok(mount)
    }

    fn convert_to_plugin(
        self,
        context: &ConversionContext<'_>,
        namespace: &Namespace,
        plugin: PluginId,
    ) -> Result<Mount, ConversionError> {
        let mut reason =
            format!("it runs the plugin {plugin}, which starts only at the activation");
        if plugin.name != self.mount_type {
            reason += &format!(
                "; that plugin must be registered before the import, and must read what {} has \
                 stored",
                self.mount_type
            );
        }
        let had_lockout =
            self.is_auth && matches!(self.mount_type.as_str(), "approle" | "ldap" | "userpass");
        let plugin = MountPlugin {
            name: plugin.name,
            version: plugin.version,
            backend_uuid: self.backend_aware_uuid.clone(),
            running: None,
        };
        let new_mount = layout::plugin_mount(namespace, &self.path, self.is_auth, plugin)?;
        let mut mount = self.apply_to(new_mount)?;
        let lockout = mount.config.user_lockout_config.take();
        context.add_finding(FindingEffect::Changed, &mount.path, &mount.path, reason);
        if lockout.map_or(had_lockout, |lockout| !lockout.lockout_disable) {
            let reason = "users of a plugin are not locked out after failed logins; limit their \
                          attempts with a rate limit quota on the mount";
            context.add_finding(FindingEffect::Changed, &mount.path, "user lockout", reason);
        }
        Ok(mount)
    }

    fn plugin_use(&self) -> SourcePluginUse<'_> {
        let text = |name: &str| {
            let value = self.remaining_fields.peek(name);
            value.and_then(Value::as_str).unwrap_or_default()
        };
        let running_version = text("running_plugin_version");
        SourcePluginUse {
            kind: if self.is_auth {
                PluginType::Auth
            } else {
                PluginType::Secret
            },
            name: &self.mount_type,
            version: text("plugin_version"),
            overrides_pin: self.config.peek("override_pinned_version") == Some(&Value::Bool(true)),
            ran_externally: !text("running_sha256").is_empty()
                || !(running_version.is_empty() || running_version.contains("+builtin")),
        }
    }

    /// Copies the entry's identifiers and settings to `mount`, a new mount of the same type and
    /// path.
    pub(super) fn apply_to(self, mut mount: Mount) -> Result<Mount, ConversionError> {
        let mut remaining_fields = self.remaining_fields;
        mount.uuid = self.uuid;
        mount.options = self.options;
        mount.config = parse_mount_config(self.config, self.is_auth)?;
        let accessor: String = remaining_fields.take("accessor")?;
        if !accessor.is_empty() {
            mount.accessor = accessor;
        }
        mount.description = remaining_fields.take("description")?;
        mount.local = remaining_fields.take("local")?;
        mount.external_entropy_access = remaining_fields.take("external_entropy_access")?;
        if remaining_fields.take::<bool>("seal_wrap")? {
            layout::enable_seal_wrap(&mut mount);
        }

        remaining_fields.ignore(&[
            // Vault leaves this field at "unmounting" after it has moved an auth method, and
            // continues to serve that method.
            "mount_state",
            "table",
            "plugin_version",
            "running_plugin_version",
            "running_sha256",
        ]);
        remaining_fields.reject_unhandled_fields()?;
        Ok(mount)
    }
}

fn parse_mount_config(
    mut stored: JsonRecord,
    is_auth: bool,
) -> Result<MountConfig, ConversionError> {
    let token_type = match stored.take_token_type()? {
        _ if !is_auth => "",
        "default" => "default-service",
        name => name,
    };

    let has_lockout = stored.peek("user_lockout_config").is_some();
    let user_lockout = parse_user_lockout(stored.take_object("user_lockout_config")?)?;
    let config = MountConfig {
        default_lease_ttl: stored.take_seconds("default_lease_ttl")?,
        max_lease_ttl: stored.take_seconds("max_lease_ttl")?,
        force_no_cache: stored.take("force_no_cache")?,
        listing_visibility: stored.take("listing_visibility")?,
        passthrough_request_headers: stored.take("passthrough_request_headers")?,
        allowed_response_headers: stored.take("allowed_response_headers")?,
        allowed_managed_keys: stored.take("allowed_managed_keys")?,
        audit_non_hmac_request_keys: stored.take("audit_non_hmac_request_keys")?,
        audit_non_hmac_response_keys: stored.take("audit_non_hmac_response_keys")?,
        token_type: token_type.to_owned(),
        user_lockout_config: has_lockout.then_some(user_lockout),
        trim_request_trailing_slashes: stored.take("trim_request_trailing_slashes")?,
        delegated_auth_accessors: stored.take("delegated_auth_accessors")?,
        identity_token_key: stored.take("identity_token_key")?,
    };

    stored.ignore(&["override_pinned_version"]);
    stored.reject_unhandled_fields()?;
    Ok(config)
}

fn parse_user_lockout(mut stored: JsonRecord) -> Result<UserLockout, ConversionError> {
    let lockout = UserLockout {
        lockout_threshold: stored.take("lockout_threshold")?,
        lockout_duration: stored.take_seconds("lockout_duration")?,
        lockout_counter_reset_duration: stored.take_seconds("lockout_counter_reset")?,
        lockout_disable: stored.take("disable_lockout")?,
    };
    stored.reject_unhandled_fields()?;
    Ok(lockout)
}
