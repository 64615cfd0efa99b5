//! The mount table: which engine serves which path.
//!
//! One table holds the secrets engines and auth methods of all [namespaces], the latter under
//! `auth/`. It is stored as one entry per mount (`core/mounts/<uuid>`) and one entry that every
//! change rewrites (`core/mounts-version`). The cached table is valid while that entry's log index
//! is unchanged. Every request checks this, so nothing has to be invalidated when another node
//! changes a mount. A log of recent changes (`changes.rs`) says which mounts to reload.
//!
//! Invariants
//! - No mount's path is a prefix of another's.
//! - A change is conditional on the table version that it was based on, so the second of two
//!   concurrent changes is retried.

mod by_namespace;
mod changes;
mod lockout;
mod queue;
pub(crate) mod seal_wrap;
mod table;
mod timers;

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{AuthRequirement, Endpoints, Failure, Feature, TtlCalculation};
use strongroom_plugins::{MountPlugin, PluginType, backend};

pub(crate) use self::table::bump_version_if_settings_change;
use self::timers::RouteTimers;
pub use self::{
    lockout::NodeLockoutConfig,
    table::{MountError, MountTable, MountTableCache},
    timers::ROUTE_METRICS,
};
use super::{
    catalog::catalog,
    engines,
    namespaces::{self, Namespace, NamespaceState},
};
#[doc(hidden)]
#[allow(deprecated)]
pub use crate::compat::mounts::*;
use crate::storage::{Batch, Layer, Storage, StorageEntry, StorageError};

/// The version that every engine reports to clients.
pub(crate) const ENGINE_VERSION: &str =
    concat!("v", env!("CARGO_PKG_VERSION"), "+builtin.strongroom");
/// The path prefix of auth methods.
pub(crate) const AUTH_PREFIX: &str = "auth/";
const FOLDER: &str = "core/mounts";
const VERSION_PATH: &str = "core/mounts-version";
const ENTRY_VERSION: u32 = 1;
/// The version of a [`placeholder`]; never stored.
const UNREADABLE_VERSION: u32 = 0;
/// The limit on a mount's client-supplied settings, as JSON. Every node keeps them in memory.
const MAX_SETTINGS_BYTES: usize = 16 << 10;

/// The system-wide lease TTLs, in seconds, for mounts that do not set their own. Each node takes
/// them from its configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseLimits {
    /// The default TTL (`default_lease_ttl`).
    pub default: u64,
    /// The maximum TTL (`max_lease_ttl`).
    pub longest: u64,
}

impl LeaseLimits {
    /// Vault's defaults: 768 hours.
    pub const DEFAULT: Self = Self {
        default: 2_764_800,
        longest: 2_764_800,
    };
}

impl Default for LeaseLimits {
    fn default() -> Self {
        Self::DEFAULT
    }
}

/// The tunable settings of a mount.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct MountConfig {
    /// The default TTL of the mount's leases and tokens. 0 or `system` uses the server's default.
    /// Responses give seconds.
    #[schemars(extend("format" = "duration"))]
    pub default_lease_ttl: u64,
    /// The maximum TTL of the mount's leases and tokens. 0 or `system` uses the server's maximum.
    /// Responses give seconds.
    #[schemars(extend("format" = "duration"))]
    pub max_lease_ttl: u64,
    /// Stored for compatibility with Vault. It has no effect, and can be set only when the mount is
    /// enabled.
    pub force_no_cache: bool,
    /// Whether the mount is listed to unauthenticated clients, such as the login page (`unauth`),
    /// or not (`hidden`).
    #[schemars(extend("enum" = ["hidden", "unauth"], "default" = "hidden"))]
    #[serde(skip_serializing_if = "String::is_empty")]
    pub listing_visibility: String,
    /// The request headers that are passed to the secrets engine or auth method.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub passthrough_request_headers: Vec<String>,
    /// The response headers that an external plugin may set.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub allowed_response_headers: Vec<String>,
    /// The names or IDs of the managed keys that the mount may use.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub allowed_managed_keys: Vec<String>,
    /// The request fields whose values are written to audit records in plaintext instead of as an
    /// HMAC.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub audit_non_hmac_request_keys: Vec<String>,
    /// The response fields whose values are written to audit records in plaintext instead of as an
    /// HMAC.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub audit_non_hmac_response_keys: Vec<String>,
    /// For an auth method, the type of the tokens that it issues. With `default-service` (the
    /// default) and `default-batch`, a role can choose the other type.
    #[schemars(extend("enum" = ["default-service", "default-batch", "service", "batch"]))]
    #[serde(skip_serializing_if = "String::is_empty")]
    pub token_type: String,
    /// For an auth method, the settings for locking out users after failed logins.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user_lockout_config: Option<UserLockout>,
    /// Whether a trailing `/` is removed from the path of a write. Otherwise such a write is
    /// rejected.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub trim_request_trailing_slashes: bool,
    /// The accessors of the auth methods that the mount may delegate logins to. Stored for
    /// compatibility with Vault; no built-in engine delegates.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub delegated_auth_accessors: Vec<String>,
    /// The key that signs plugin identity tokens. Stored for compatibility with Vault; no built-in
    /// plugin requests one.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub identity_token_key: String,
}

/// The settings for locking out users after failed logins. In responses, the field names have the
/// prefix `user_`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct UserLockout {
    /// The number of failed logins after which a user is locked out. 0 uses the default.
    #[schemars(extend("default" = 5))]
    #[serde(
        rename(serialize = "user_lockout_threshold"),
        alias = "user_lockout_threshold"
    )]
    pub lockout_threshold: u64,
    /// How long a user remains locked out. 0 uses the default. Responses give seconds.
    #[schemars(extend("format" = "duration", "default" = 900))]
    #[serde(
        rename(serialize = "user_lockout_duration"),
        alias = "user_lockout_duration"
    )]
    pub lockout_duration: u64,
    /// How long after the last failed login the failure count is reset. 0 uses the default.
    /// Responses give seconds.
    #[schemars(extend("format" = "duration", "default" = 900))]
    #[serde(
        rename(serialize = "user_lockout_counter_reset_duration"),
        alias = "user_lockout_counter_reset_duration"
    )]
    pub lockout_counter_reset_duration: u64,
    /// Whether user lockout is disabled for the mount.
    #[serde(
        rename(serialize = "user_lockout_disable"),
        alias = "user_lockout_disable"
    )]
    pub lockout_disable: bool,
}

/// An entry of the mount table.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mount {
    /// The format version of this entry.
    #[serde(default)]
    version: u32,
    /// The full path, with a trailing slash.
    pub path: String,
    /// The namespace that the mount belongs to.
    #[serde(default, skip_serializing_if = "Namespace::is_root")]
    pub namespace: Namespace,
    /// For a namespace's `sys/` mount, the state of that namespace.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) state: NamespaceState,
    /// The log index of the entry's last write.
    #[serde(skip)]
    written_at: u64,
    /// Identifies the mount's storage folder, `logical/<uuid>`.
    pub uuid: String,
    /// The mount accessor, `<type>_<8 hex digits>`.
    pub accessor: String,
    /// The type of the built-in secrets engine or auth method. It is `plugin` for every external
    /// plugin, so that nothing that is specific to a built-in type applies to a plugin of that name.
    #[serde(rename = "type")]
    pub kind: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    plugin: Option<Box<MountPlugin>>,
    /// The human-readable description.
    pub description: String,
    /// Only reported, in mount lists and usage counts. DR replication copies local mounts too, as
    /// in Vault.
    pub local: bool,
    /// Whether seal wrap was requested for the mount. Engines that store keys have it regardless;
    /// see [`Mount::data_layer`].
    pub seal_wrap: bool,
    /// The mount's own seal wrap mode, or `None` if it follows the cluster's default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) seal_wrap_mode: Option<seal_wrap::SealWrapMode>,
    /// The cluster's default mode at the time that the mount last inherited it.
    #[serde(default, skip_serializing_if = "seal_wrap::SealWrapMode::is_envelope")]
    inherited_seal_wrap_mode: seal_wrap::SealWrapMode,
    /// `None` if the mount's values have always had the same encryption layer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) seal_wrap_changed: Option<seal_wrap::SealWrapChange>,
    /// Whether changes take effect only once the DR secondaries have them.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) dr_synchronous: bool,
    /// Stored and reported, but has no effect.
    pub external_entropy_access: bool,
    /// The engine's options, such as `version`.
    pub options: Option<BTreeMap<String, String>>,
    /// Tunable settings.
    pub config: MountConfig,
    /// Whether the mount is being removed: requests are no longer routed to it, and its data is
    /// being deleted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub tainted: bool,
    /// Whether a recovery from a backup is still filling this tainted mount, and may yet enable it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_staged: bool,
    /// The system-wide TTLs, which apply where `config` sets none.
    #[serde(skip)]
    pub system: LeaseLimits,
    #[serde(skip)]
    timers: RouteTimers,
}

fn is_default(state: &NamespaceState) -> bool {
    *state == NamespaceState::default()
}

impl Mount {
    /// A new mount with fresh identifiers. `path` ends with a slash.
    #[must_use]
    pub fn new(path: &str, kind: &str, description: &str) -> Self {
        let mut random = [0; 32];
        for half in random.as_chunks_mut().0 {
            *half = uuid::Uuid::new_v4().into_bytes();
        }
        let (uuid, accessor) = Self::derive_identifiers(path, kind, &random);
        Self {
            version: ENTRY_VERSION,
            path: path.to_owned(),
            namespace: Namespace::default(),
            state: NamespaceState::default(),
            written_at: 0,
            accessor,
            uuid,
            kind: kind.to_owned(),
            plugin: None,
            description: description.to_owned(),
            local: false,
            seal_wrap: false,
            seal_wrap_mode: None,
            inherited_seal_wrap_mode: seal_wrap::SealWrapMode::Envelope,
            seal_wrap_changed: None,
            dr_synchronous: false,
            external_entropy_access: false,
            options: None,
            config: MountConfig::default(),
            tainted: false,
            is_staged: false,
            system: LeaseLimits::default(),
            timers: RouteTimers::default(),
        }
    }

    /// Lets an external plugin serve the mount.
    #[must_use]
    pub fn with_plugin(mut self, plugin: MountPlugin) -> Self {
        "plugin".clone_into(&mut self.kind);
        self.plugin = Some(Box::new(plugin));
        self
    }

    /// The external plugin that serves the mount, if any.
    #[must_use]
    pub fn plugin(&self) -> Option<&MountPlugin> {
        self.plugin.as_deref()
    }

    /// The type of plugin that can serve the mount.
    pub(crate) fn plugin_type(&self) -> PluginType {
        if self.is_auth() {
            PluginType::Auth
        } else {
            PluginType::Secret
        }
    }

    /// The type that clients see: the built-in type, or the name of the external plugin.
    #[must_use]
    pub fn type_name(&self) -> &str {
        self.plugin().map_or(&self.kind, |plugin| &plugin.name)
    }

    /// The version that clients see.
    pub(crate) fn running_version(&self) -> &str {
        let running = self.plugin().map(|plugin| plugin.running.as_ref());
        running.map_or(ENGINE_VERSION, |it| it.map_or("", |it| &it.version))
    }

    /// Moves a new mount from the root namespace into `namespace`.
    pub(crate) fn into_namespace(mut self, namespace: &Namespace) -> Self {
        self.path = namespace.full_path(&self.path);
        self.namespace = namespace.clone();
        self
    }

    /// The log index of the last write of the mount's entry.
    pub(crate) fn written_at(&self) -> u64 {
        self.written_at
    }

    /// The mount's path relative to its namespace.
    pub(crate) fn local_path(&self) -> &str {
        self.namespace.local_path(&self.path)
    }

    /// A mount with the same settings and new identifiers, at the full path `path` of `namespace`.
    pub(crate) fn copy_to(&self, path: &str, namespace: &Namespace, uuid: uuid::Uuid) -> Self {
        Self {
            path: path.to_owned(),
            namespace: namespace.clone(),
            uuid: uuid.to_string(),
            accessor: Self::new("", &self.kind, "").accessor,
            timers: RouteTimers::default(),
            ..self.clone()
        }
    }

    /// The entry that stands for this new mount while a recovery fills it.
    pub(crate) fn to_staged(&self) -> Self {
        Self {
            path: self
                .namespace
                .full_path(&format!("recovering-{}/", self.uuid)),
            tainted: true,
            is_staged: true,
            dr_synchronous: false,
            timers: RouteTimers::default(),
            ..self.clone()
        }
    }

    /// Whether the mount can be recovered from a backup: its engine changes no other system.
    pub(crate) fn is_recoverable(&self) -> bool {
        matches!(
            self.kind.as_str(),
            "generic" | "kmip" | "kv" | "pki" | "ssh" | "totp" | "transit"
        )
    }

    /// Makes `batch` conditional on this mount's `state` and `is_staged` being unchanged. For a
    /// `sys/` mount, `state` is that of its namespace.
    pub(crate) async fn require_same_state(
        &self,
        storage: &Storage,
        batch: &mut Batch,
    ) -> Result<(), StorageError> {
        let is_same = |entry: &StorageEntry| {
            let stored = parse(entry, self.system)?;
            Ok(stored.state == self.state && stored.is_staged == self.is_staged)
        };
        let path = self.stored_path();
        let (key, precondition) = storage
            .unchanged_precondition(&path, self.written_at, is_same)
            .await?;
        batch.check_stored(key, precondition);
        Ok(())
    }

    /// Derives the mount's UUID and accessor from `digest`. The same digest always gives the same
    /// identifiers.
    pub fn assign_identifiers(&mut self, digest: &[u8; 32]) {
        (self.uuid, self.accessor) =
            Self::derive_identifiers(self.local_path(), self.type_name(), digest);
    }

    /// Derives a UUID and an accessor (`<type>_<8 hex digits>`, prefixed with `auth_` for auth
    /// methods) from 32 bytes that no client can choose.
    fn derive_identifiers(path: &str, kind: &str, digest: &[u8; 32]) -> (String, String) {
        let [a, b, c, d, uuid @ .., _, _, _, _, _, _, _, _, _, _, _, _] = *digest;
        let uuid: [u8; 16] = uuid;
        let uuid = uuid::Builder::from_random_bytes(uuid).into_uuid();
        let auth = if path.starts_with(AUTH_PREFIX) {
            "auth_"
        } else {
            ""
        };
        let accessor = format!("{auth}{kind}_{}", hex::encode([a, b, c, d]));
        (uuid.to_string(), accessor)
    }

    /// The encryption layer of the values that the engine declares as seal-wrapped. If that is a
    /// form of seal wrap, a value without it is rejected, unless the layer was
    /// [changed](crate::jobs::seal_wrap). Engines that store keys have seal wrap even if the mount
    /// does not request it, unless `disable_sealwrap` has suspended it.
    #[must_use]
    pub fn data_layer(&self) -> Layer {
        let is_suspended = self
            .seal_wrap_changed
            .is_some_and(|changed| changed.suspended);
        if self.wants_seal_wrap() && !is_suspended {
            self.effective_seal_wrap_mode().layer()
        } else {
            Layer::Barrier
        }
    }

    /// The folder for all of the engine's data. `sys/` and `auth/token/` share one.
    #[must_use]
    pub fn folder(&self) -> String {
        self.namespace.storage_path(match self.kind.as_str() {
            "system" | "token" => "sys".to_owned(),
            _ => ["logical/", &self.uuid].concat(),
        })
    }

    /// Whether it is an auth method.
    #[must_use]
    pub fn is_auth(&self) -> bool {
        self.local_path().starts_with(AUTH_PREFIX)
    }

    /// The mount's effective default and maximum TTLs.
    pub(crate) fn ttl_limits(&self) -> TtlCalculation {
        let or_default = |configured, default| if configured == 0 { default } else { configured };
        let max_ttl = or_default(self.config.max_lease_ttl, self.system.longest);
        TtlCalculation {
            default: or_default(self.config.default_lease_ttl, self.system.default).min(max_ttl),
            longest: max_ttl,
            ..TtlCalculation::default()
        }
    }

    /// Whether this is a KV version 2 mount.
    pub(crate) fn is_kv_v2(&self) -> bool {
        let version = self
            .options
            .as_ref()
            .and_then(|options| options.get("version"));
        self.kind == "kv" && version.is_some_and(|version| version == "2")
    }

    /// The description of the mount that its engine gets with a request. Its `lockout` lacks the
    /// node's settings, which the pipeline adds for handlers.
    pub(crate) fn to_engine_view(&self) -> strongroom_kit::RequestMount<'_> {
        let ttl_limits = self.ttl_limits();
        strongroom_kit::RequestMount {
            path: &self.path,
            accessor: &self.accessor,
            options: self.options.as_ref(),
            default_lease_ttl: ttl_limits.default,
            max_lease_ttl: ttl_limits.longest,
            seal_wrap: self.seal_wrap,
            lockout: NodeLockoutConfig::default().for_mount(self),
        }
    }

    /// Fails for a mount that only a newer version can serve. This version does not change such a
    /// mount, and the revocations of its leases stay pending.
    pub(crate) fn check_supported(&self) -> Result<(), Failure> {
        if self.is_supported() {
            return Ok(());
        }
        Err(Failure::Unavailable(format!(
            "the mount of type `{}` was created or changed by a newer version; \
             upgrade this node to use it",
            self.kind
        )))
    }

    /// Whether this software supports the mount's type and entry version.
    pub(crate) fn is_supported(&self) -> bool {
        let is_system = matches!(self.kind.as_str(), "system" | "token");
        (is_system && self.version == ENTRY_VERSION) || self.engine().is_some()
    }

    /// The endpoints of the secrets engine or auth method. `None` for `sys/`, `auth/token/` and
    /// unsupported mounts.
    pub(crate) fn engine(&self) -> Option<&'static Endpoints> {
        if self.version != ENTRY_VERSION {
            None
        } else if self.plugin.is_some() {
            Some(backend::endpoints(AuthRequirement::Capability))
        } else if self.is_auth() {
            catalog().auth_method(&self.kind)
        } else {
            engines::endpoints_for(&self.kind, self.options.as_ref())
        }
    }

    /// Whether it is a secrets engine of [`Feature::CredentialEngines`]. Auth methods have the same
    /// type names.
    pub(crate) fn is_credential_engine(&self) -> bool {
        matches!(
            self.kind.as_str(),
            "aws" | "kubernetes" | "ldap" | "openldap"
        ) && !self.is_auth()
    }

    /// Whether it is a secrets engine that ignores the case of the names in its paths.
    pub(crate) fn ignores_name_case(&self) -> bool {
        self.is_credential_engine() && self.kind != "aws"
    }

    /// Fails if a cluster at feature level `level` may have nodes that lack the mount's type.
    pub fn require_level(&self, level: u32) -> Result<(), Failure> {
        Feature::CredentialEngines.require_for(&self.kind, self.is_credential_engine(), level)?;
        Feature::Plugins.require_for(self.type_name(), self.plugin.is_some(), level)?;
        Feature::KmipEngine.require_for(&self.kind, self.kind == "kmip", level)
    }

    /// Whether the mount does not use seal wrap, and never has.
    pub(crate) fn was_never_seal_wrapped(&self) -> bool {
        self.data_layer() == Layer::Barrier && self.seal_wrap_changed.is_none()
    }

    fn check_size(&self) -> Result<(), MountError> {
        let settings = (&self.path, &self.description, &self.options, &self.config);
        if serde_json::to_vec(&settings).is_ok_and(|json| json.len() <= MAX_SETTINGS_BYTES) {
            return Ok(());
        }
        Err(MountError::Refused(format!(
            "the description, options and config of a mount must not exceed \
             {MAX_SETTINGS_BYTES} bytes in total"
        )))
    }

    pub(crate) fn stored_path(&self) -> String {
        [FOLDER, "/", &self.uuid].concat()
    }
}

/// Adds the mounts of a new cluster to `batch`.
pub(crate) fn put_initial_mounts(batch: &mut Batch) {
    for mount in built_in_mounts(&namespaces::ROOT) {
        put(batch, &mount);
    }
    batch.put(VERSION_PATH, Vec::new(), Layer::Barrier);
}

/// The mounts that every namespace has, `sys/` first.
pub(crate) fn built_in_mounts(namespace: &Namespace) -> [Mount; 4] {
    let mut cubbyhole = Mount::new(
        "cubbyhole/",
        "cubbyhole",
        "per-token private secret storage",
    );
    cubbyhole.local = true;
    let mut system = Mount::new(
        "sys/",
        "system",
        "system endpoints used for control, policy and debugging",
    );
    system.seal_wrap = true;
    system.config.passthrough_request_headers = vec!["Accept".to_owned()];
    let mut identity = Mount::new("identity/", "identity", "identity store");
    identity.config.passthrough_request_headers = vec!["Authorization".to_owned()];
    let mut tokens = Mount::new("auth/token/", "token", "token based credentials");
    tokens.config.token_type = "default-service".to_owned();
    [system, cubbyhole, identity, tokens].map(|mount| mount.into_namespace(namespace))
}

#[expect(
    clippy::expect_used,
    reason = "strings, numbers and maps keyed by strings always encode; \
              an empty entry would corrupt the table"
)]
pub(crate) fn put(batch: &mut Batch, mount: &Mount) {
    let json = serde_json::to_vec(mount).expect("a mount encodes as JSON");
    batch.put(mount.stored_path(), json, Layer::Barrier);
}

/// A change to one entry of the mount table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MountChange {
    /// Adds or replaces the mount.
    Write,
    /// Upgrades a KV mount from version 1 to version 2. Its existing secrets remain readable.
    Upgrade {
        /// The time of the upgrade, in milliseconds since the Unix epoch.
        now_ms: u64,
    },
    /// Removes the mount from the table.
    Remove,
}

/// The fields that place a mount in the table, which entries of every version have.
#[derive(Deserialize)]
struct MountIdentity {
    path: String,
    #[serde(default)]
    namespace: Namespace,
    uuid: String,
    accessor: String,
    #[serde(rename = "type")]
    kind: String,
}

/// Stands in for an entry that this software version cannot read, so that its path stays taken and
/// other mounts keep working.
fn placeholder(entry: &[u8]) -> Option<Mount> {
    let identity: MountIdentity = serde_json::from_slice(entry).ok()?;
    // Requests to every other mount depend on these, so they cannot be placeholders.
    if matches!(identity.kind.as_str(), "system" | "token" | "identity") {
        return None;
    }
    let blank = Mount::new(&identity.path, &identity.kind, "");
    Some(Mount {
        version: UNREADABLE_VERSION,
        namespace: identity.namespace,
        uuid: identity.uuid,
        accessor: identity.accessor,
        ..blank
    })
}

fn parse(entry: &StorageEntry, limits: LeaseLimits) -> Result<Mount, StorageError> {
    let mut mount = strongroom_kit::record::decode::<Mount>(&entry.value)
        .ok()
        .filter(|mount| mount.version == ENTRY_VERSION)
        .or_else(|| placeholder(&entry.value))
        .ok_or(StorageError::Malformed("mount"))?;
    mount.system = limits;
    mount.written_at = entry.mod_index;
    Ok(mount)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mount_ttls_default_to_the_system_ttls() {
        let mut mount = Mount::new("kv/", "kv", "");
        mount.system = LeaseLimits {
            default: 10,
            longest: 100,
        };
        for (own, wanted) in [
            ((0, 0), (10, 100)),
            ((20, 0), (20, 100)),
            ((0, 5), (5, 5)),
            ((50, 500), (50, 500)),
        ] {
            (mount.config.default_lease_ttl, mount.config.max_lease_ttl) = own;
            let got = mount.ttl_limits();
            assert_eq!((got.default, got.longest), wanted, "{own:?}");
        }
    }
}
