//! One entry of a mount table.

use std::collections::BTreeMap;

use strongroom_api::{
    import::layout,
    mounts::{Mount, MountConfig, UserLockout},
    namespaces::Namespace,
};

use crate::{
    Source,
    error::Problem,
    source::object::{Object, TOKEN_TYPES},
};

/// What places a mount, and its other fields.
pub(super) struct Entry {
    /// The path of its record, if it has one to itself.
    pub(super) record: Option<String>,
    pub(super) is_auth: bool,
    pub(super) uuid: String,
    pub(super) backend_aware_uuid: String,
    pub(super) namespace_id: String,
    /// The current name of its type.
    pub(super) kind: String,
    /// Inside its namespace, without `auth/`.
    path: String,
    options: Option<BTreeMap<String, String>>,
    config: Object,
    rest: Object,
}

impl Entry {
    pub(super) fn new(
        mut rest: Object,
        is_auth: bool,
        record: Option<String>,
    ) -> Result<Self, Problem> {
        let mut config = rest.object("config")?;
        let mut options: Option<BTreeMap<String, String>> = rest.optional("options")?;
        let (stored, plugin): (String, String) = (rest.take("type")?, config.take("plugin_name")?);
        let name = if stored == "plugin" { plugin } else { stored };
        if let Some(version @ ("1" | "2")) = name.strip_prefix("kv-v") {
            let options = options.get_or_insert_default();
            options.insert("version".to_owned(), version.to_owned());
        }
        let version = options.as_ref().and_then(|options| options.get("version"));
        let kind = match name.as_str() {
            "kv-v1" | "kv-v2" => "kv",
            "generic" if version.is_some_and(|version| version == "2") => "kv",
            "aws-ec2" => "aws",
            "ns_system" => "system",
            "ns_token" => "token",
            "ns_identity" => "identity",
            "ns_cubbyhole" => "cubbyhole",
            other => other,
        };
        let uuid: String = rest.take("uuid")?;
        if uuid.is_empty()
            || !uuid
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
        {
            return Err(Problem::new("a mount has no valid UUID"));
        }
        Ok(Self {
            record,
            is_auth,
            uuid,
            backend_aware_uuid: rest.take("backend_aware_uuid")?,
            namespace_id: rest.take("namespace_id")?,
            kind: kind.to_owned(),
            path: rest.take("path")?,
            options,
            config,
            rest,
        })
    }

    /// Its path inside its namespace.
    pub(super) fn local_path(&self) -> String {
        let table = if self.is_auth { "auth/" } else { "" };
        format!("{table}{}/", self.path.trim_end_matches('/'))
    }

    /// The mount that it becomes, unless it is one of the four built-in ones.
    pub(super) fn convert(
        mut self,
        source: &Source,
        namespace: &Namespace,
    ) -> Result<Mount, Problem> {
        if self.rest.take::<bool>("tainted")? {
            return Err(Problem::new(
                "it was being disabled or moved; let the source finish that, and take another snapshot",
            ));
        }
        if self.is_external(source) {
            return Err(Problem::Record(format!(
                "it runs the external plugin {}, and Strongroom has only built-in ones",
                self.kind
            )));
        }
        let blank = if self.is_auth {
            layout::auth_method(namespace, &self.path, &self.kind)?
        } else {
            layout::secrets_engine(namespace, &self.path, &self.kind)?
        };
        self.onto(blank)
    }

    /// A plugin in the catalog takes the place of a built-in one of the same name, and may store anything.
    fn is_external(&self, source: &Source) -> bool {
        let text = |name: &str| {
            self.rest
                .peek(name)
                .and_then(|it| it.as_str())
                .unwrap_or_default()
        };
        let is_foreign = |version: &str| !version.is_empty() && !version.contains("+builtin");
        let (catalog, kind) = (source.folder("core/plugin-catalog/"), &self.kind);
        let class = if self.is_auth { "auth" } else { "secret" };
        let is_replaced = catalog.has(&format!("{class}/{kind}"))
            || catalog.has(&format!("pinned/{class}/{kind}"));
        !text("running_sha256").is_empty()
            || is_foreign(text("plugin_version"))
            || is_foreign(text("running_plugin_version"))
            || (is_replaced && text("plugin_version").is_empty())
    }

    /// Gives a new `mount` of its type and path the entry's identifiers and settings.
    pub(super) fn onto(self, mut mount: Mount) -> Result<Mount, Problem> {
        let mut rest = self.rest;
        mount.uuid = self.uuid;
        mount.options = self.options;
        mount.config = config(self.config, self.is_auth)?;
        let accessor: String = rest.take("accessor")?;
        if !accessor.is_empty() {
            mount.accessor = accessor;
        }
        mount.description = rest.take("description")?;
        mount.local = rest.take("local")?;
        mount.external_entropy_access = rest.take("external_entropy_access")?;
        if rest.take::<bool>("seal_wrap")? {
            layout::enable_seal_wrap(&mut mount);
        }
        rest.ignore(&[
            // Vault leaves "unmounting" on an auth method that has been moved, and goes on serving it.
            "mount_state",
            "table",
            "plugin_version",
            "running_plugin_version",
            "running_sha256",
        ]);
        rest.finish()?;
        Ok(mount)
    }
}

fn config(mut stored: Object, is_auth: bool) -> Result<MountConfig, Problem> {
    let token_type = match TOKEN_TYPES
        .get(stored.take::<usize>("token_type")?)
        .copied()
    {
        _ if !is_auth => "",
        Some("default") => "default-service",
        Some(name) => name,
        None => return Err(Problem::new("its token_type is not known")),
    };
    let has_lockout = stored.peek("user_lockout_config").is_some();
    let user_lockout = lockout(stored.object("user_lockout_config")?)?;
    let config = MountConfig {
        default_lease_ttl: stored.seconds("default_lease_ttl")?,
        max_lease_ttl: stored.seconds("max_lease_ttl")?,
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
    stored.finish()?;
    Ok(config)
}

fn lockout(mut stored: Object) -> Result<UserLockout, Problem> {
    let lockout = UserLockout {
        lockout_threshold: stored.take("lockout_threshold")?,
        lockout_duration: stored.seconds("lockout_duration")?,
        lockout_counter_reset_duration: stored.seconds("lockout_counter_reset")?,
        lockout_disable: stored.take("disable_lockout")?,
    };
    stored.finish()?;
    Ok(lockout)
}
