//! Tokens, mounts, policies, capabilities, identities, AppRole and OIDC.

use std::{borrow::Cow, collections::BTreeMap};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize, de::IgnoredAny};
use strongroom_kit::{Seconds, Secret, fields::StringMap};

/// The properties of a token.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default)]
pub struct TokenLookupResponse {
    /// The accessor of the token. Empty for a batch token.
    pub accessor: String,
    /// The CIDR blocks that the token can be used from. Omitted if it is not restricted.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub bound_cidrs: Vec<String>,
    /// When the token was created, in seconds since the Unix epoch.
    pub creation_time: u64,
    /// The TTL of the token at creation, in seconds.
    pub creation_ttl: u64,
    /// The display name of the token.
    pub display_name: String,
    /// The ID of the token's entity. Empty if it has none.
    pub entity_id: String,
    /// When the token expires, in RFC 3339 format. `null` if it does not expire.
    pub expire_time: Option<String>,
    /// The hard limit on the token's lifetime, in seconds. 0 means no such limit.
    pub explicit_max_ttl: u64,
    /// The token. Empty in a lookup by accessor.
    pub id: Secret,
    /// The policies that the token gets from its entity and the entity's groups.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub identity_policies: Vec<String>,
    /// When the token was issued, in RFC 3339 format. Omitted if it does not expire.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub issue_time: Option<String>,
    /// When the token was last renewed, in RFC 3339 format.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_renewal: Option<String>,
    /// When the token was last renewed, in seconds since the Unix epoch.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_renewal_time: Option<u64>,
    /// The key-value metadata of the token.
    pub meta: Option<StringMap>,
    /// The path of the token's namespace. Omitted in the root namespace.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub namespace_path: String,
    /// The number of remaining uses. 0 means unlimited, and -1 that this lookup was the last use.
    pub num_uses: i64,
    /// Whether the token has no parent.
    pub orphan: bool,
    /// The path of the request that created the token.
    pub path: String,
    /// The period of a periodic token, in seconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub period: Option<u64>,
    /// The policies attached directly to the token.
    pub policies: Vec<String>,
    /// Whether the token can be renewed. Omitted if it does not expire.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub renewable: Option<bool>,
    /// The token role that the token was created with.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub role: Option<String>,
    /// The remaining TTL, in seconds. 0 if the token does not expire.
    pub ttl: u64,
    /// The token type: `service` or `batch`.
    pub r#type: Cow<'static, str>,
}

/// A mount.
// `Config` and `Mode` are stored formats, which belong to the core. The console skips them.
#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default)]
pub struct MountResponse<Config = IgnoredAny, Mode = IgnoredAny> {
    /// The accessor of the mount, which identifies it in aliases and templated policies.
    pub accessor: String,
    /// The tunable settings of the mount.
    pub config: Config,
    /// Always `supported`. Omitted for external plugins, and for the mounts that always exist.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deprecation_status: Option<Cow<'static, str>>,
    /// A human-readable description of the mount.
    pub description: String,
    /// Whether changes take effect only once the DR secondaries have stored them. Omitted if false.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub dr_synchronous: bool,
    /// Stored for compatibility with Vault. It has no effect.
    pub external_entropy_access: bool,
    /// Stored for compatibility with Vault. It has no effect, because DR replication copies local
    /// mounts too.
    pub local: bool,
    /// Options of the mount's type, such as `version` for `kv`.
    pub options: Option<BTreeMap<String, String>>,
    /// The selected version of an external plugin. Empty for an unversioned or built-in plugin.
    pub plugin_version: Cow<'static, str>,
    /// The version of the plugin when it last started. That of a built-in plugin has `+builtin`.
    pub running_plugin_version: Cow<'static, str>,
    /// The SHA-256 of an external plugin's file when it last started. Empty for a built-in plugin.
    pub running_sha256: Cow<'static, str>,
    /// Whether the mount's secrets are also encrypted by the HSM (seal wrap).
    pub seal_wrap: bool,
    /// The seal wrap mode in effect. Omitted without seal wrap, and if it is `envelope` by default.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub seal_wrap_mode: Option<Mode>,
    /// The number of values that the conversion has skipped and retries. Omitted if there are none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub seal_wrap_skipped: Option<u64>,
    /// `converting` while stored values are being converted after a change of seal wrap, or
    /// `disabled` if `disable_sealwrap` is set. Otherwise omitted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub seal_wrap_state: Option<Cow<'static, str>>,
    /// What to do about `seal_wrap_skipped`. Omitted with it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub seal_wrap_warning: Option<String>,
    /// The type of the secrets engine or auth method.
    pub r#type: String,
    /// The UUID of the mount.
    pub uuid: String,
}

impl<Config, Mode> MountResponse<Config, Mode> {
    /// Whether an external plugin serves the mount, whose type may be that of a built-in one.
    pub fn is_external_plugin(&self) -> bool {
        !is_builtin_version(&self.running_plugin_version)
    }
}

/// Whether `version` is that of a built-in plugin, such as `v1.0.0+builtin.vault`.
#[must_use]
pub fn is_builtin_version(version: &str) -> bool {
    version.contains("+builtin")
}

/// A mount with `listing_visibility` set to `unauth`, as shown to unauthenticated clients.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default)]
pub struct UnauthenticatedMountInfo {
    /// A human-readable description of the mount.
    pub description: String,
    /// Options of the mount's type, such as `version` for `kv`.
    pub options: Option<BTreeMap<String, String>>,
    /// The type of the secrets engine or auth method.
    pub r#type: String,
}

/// The mounts that are visible to the caller.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default, description = "")]
pub struct UiMountsResponse<T> {
    /// The auth methods, by path.
    pub auth: BTreeMap<String, T>,
    /// The secrets engines, by path.
    pub secret: BTreeMap<String, T>,
}

/// The TTLs in a mount's tuning. The response's other fields, which this type omits, are those of
/// the mount's stored configuration.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct MountLeaseTtls {
    /// The default TTL in effect, in seconds.
    pub default_lease_ttl: u64,
    /// The maximum TTL in effect, in seconds.
    pub max_lease_ttl: u64,
}

/// The plugin catalog. Only `detailed` has the plugins that are registered only with versions.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default, description = "")]
pub struct PluginCatalogResponse {
    /// The names of the auth methods.
    pub auth: Vec<Cow<'static, str>>,
    /// The names of the database plugins.
    pub database: Vec<Cow<'static, str>>,
    /// The names of the secrets engines.
    pub secret: Vec<Cow<'static, str>>,
    /// The details of every plugin.
    pub detailed: Vec<PluginCatalogEntry>,
}

/// A built-in or registered plugin.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default, description = "")]
pub struct PluginCatalogEntry {
    /// Whether the plugin is part of the server.
    pub builtin: bool,
    /// `supported` for a built-in plugin. Omitted for an external one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deprecation_status: Option<Cow<'static, str>>,
    /// The name of the plugin.
    pub name: Cow<'static, str>,
    /// The hex-encoded SHA-256 of an external plugin's file. Omitted for a built-in plugin.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sha256: Option<String>,
    /// The plugin type: `auth`, `database` or `secret`.
    pub r#type: Cow<'static, str>,
    /// The version of the plugin. Empty if it is unversioned.
    pub version: Cow<'static, str>,
}

/// The explanations of access decisions.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, bound(deserialize = "Name: Deserialize<'de> + Default"))]
#[schemars(!default)]
pub struct ExplainCapabilitiesResponse<Name = String> {
    /// The explanation for each requested path.
    pub paths: BTreeMap<String, Explanation<Name>>,
}

/// The rules that decide whether an operation is allowed on a path.
// `Name` is the type of a capability's name: `&'static str` in the core's public interface.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, bound(deserialize = "Name: Deserialize<'de> + Default"))]
#[schemars(!default)]
pub struct Explanation<Name = String> {
    /// Whether the operation is allowed, provided that the request meets the rules' parameter and
    /// wrapping constraints.
    pub allowed: bool,
    /// A one-sentence explanation of the decision.
    pub reason: String,
    /// The token's capabilities on the path.
    pub capabilities: Vec<Name>,
    /// The rules that decide. They share the most specific matching path, and their capabilities
    /// are combined.
    pub decided_by: Vec<ExplainedRule<Name>>,
    /// The rules that also match, but are ignored because their path is less specific. The most
    /// specific comes first.
    pub passed_over: Vec<ExplainedRule<Name>>,
    /// The templated rules that do not apply, because a template has no usable value for the
    /// token's entity.
    pub left_out: Vec<ExplainedRule<Name>>,
}

/// A policy rule.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default)]
pub struct ExplainedRule<Name = String> {
    /// The name of the policy that contains the rule.
    pub policy: String,
    /// The line number of the rule in the policy.
    pub line: u32,
    /// The path of the rule, as it was written.
    pub path: String,
    /// The capabilities of the rule.
    pub capabilities: Vec<Name>,
    /// Additional information, such as why the rule does not apply.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub note: String,
}

/// An ACL policy.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default)]
pub struct AclPolicyResponse {
    /// The name of the policy.
    pub name: String,
    /// The policy document, as it was written.
    pub policy: String,
    /// Whether the value of an `{{identity.…}}` template in a rule's path may contain slashes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub allow_slashes_in_identity_templates: bool,
    /// Why an imported policy cannot be enforced. Every request of a token that has the policy is
    /// denied until the policy is rewritten or deleted. Omitted for all other policies.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub disabled_reason: String,
}

/// Identifies a console session, in a request or a response.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(description = "")]
pub struct ConsoleSessionId {
    /// The ID of the console session.
    pub id: String,
}

/// An ACL policy at `sys/policy/{name}`.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default, description = "")]
pub struct LegacyAclPolicyResponse {
    /// The name of the policy.
    pub name: String,
    /// The policy document, as it was written.
    pub rules: String,
}

/// The policy mapping of a team or user.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
pub struct GitHubMappingResponse {
    /// Name of the team or user, taken from the path. Read-only.
    #[serde(default)]
    pub key: String,
    /// Comma-separated names of the policies to assign.
    #[serde(default)]
    pub value: String,
}

/// An MFA method.
// `Algorithm` is an enum in the identity store, and a string in the console.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, bound(deserialize = "Algorithm: Deserialize<'de> + Default"))]
#[schemars(!default)]
pub struct MfaMethodResponse<Algorithm = String> {
    /// Hash algorithm of the codes.
    pub algorithm: Algorithm,
    /// Number of digits in a code: 6 or 8.
    pub digits: u32,
    /// ID of the MFA method.
    pub id: String,
    /// Name of the service, shown in authenticator apps.
    pub issuer: String,
    /// Size of generated secrets, in bytes, up to 1024.
    pub key_size: i64,
    /// Number of consecutive invalid codes after which the entity is locked out of this method for
    /// `2 + skew` time steps.
    pub max_validation_attempts: u32,
    /// Name of the MFA method. Empty if it has none.
    pub name: String,
    /// ID of the namespace.
    pub namespace_id: String,
    /// Path of the namespace.
    pub namespace_path: String,
    /// Time step of the codes, in seconds.
    pub period: u64,
    /// Width and height of the QR code in pixels, up to 2048. 0 returns no QR code.
    pub qr_size: i64,
    /// Number of time steps before and after the current one whose codes are also accepted: 0 or 1.
    pub skew: u64,
    /// Type of the MFA method. Always `totp`.
    pub r#type: Cow<'static, str>,
}

/// A list, with details of each item.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default)]
pub struct IdentityListResponse<T> {
    /// IDs or names of the listed items.
    pub keys: Vec<String>,
    /// Details of each item, by its entry in `keys`. Omitted if there are more than 10,000.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub key_info: BTreeMap<String, T>,
}

/// A namespace.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default)]
pub struct NamespaceResponse {
    /// User-defined key-value metadata.
    pub custom_metadata: StringMap,
    /// The ID of the namespace.
    pub id: String,
    /// Whether an API lock is set on the namespace itself.
    pub locked: bool,
    /// The full path of the namespace, starting at the root namespace.
    pub path: String,
    /// Whether the namespace is being deleted.
    pub tainted: bool,
    /// The UUID of the namespace.
    pub uuid: String,
}

/// An entity in a list.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default)]
pub struct EntityKeyInfo {
    /// Name of the entity.
    pub name: String,
    /// Aliases of the entity, at most one for each auth mount.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub aliases: Vec<AliasSummary>,
}

/// A group in a list.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default)]
pub struct GroupKeyInfo {
    /// Name of the group.
    pub name: String,
    /// Number of entities that are direct members.
    pub num_member_entities: usize,
    /// Number of groups of which this group is a direct member.
    pub num_parent_groups: usize,
    /// Alias of an external group. Omitted if there is none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub alias: Option<AliasSummary>,
}

/// An entity.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default)]
pub struct EntityResponse {
    /// ID of the entity.
    pub id: String,
    /// Name of the entity.
    pub name: String,
    /// User-defined metadata of the entity.
    pub metadata: Option<StringMap>,
    /// Policies that apply to the entity's tokens, in addition to their own.
    pub policies: Vec<String>,
    /// Whether the entity is disabled, so that its tokens are rejected.
    pub disabled: bool,
    /// Aliases of the entity, at most one for each auth mount.
    pub aliases: Vec<AliasResponse>,
    /// IDs of the groups of which the entity is a direct member.
    pub direct_group_ids: Vec<String>,
    /// IDs of the groups to which the entity belongs through other groups.
    pub inherited_group_ids: Vec<String>,
    /// IDs of all groups of the entity, direct and inherited.
    pub group_ids: Vec<String>,
    /// IDs of the entities that were merged into this one.
    pub merged_entity_ids: Option<Vec<String>>,
    /// Creation time, in RFC 3339 format.
    pub creation_time: String,
    /// Time of the last update, in RFC 3339 format.
    pub last_update_time: String,
    /// ID of the namespace.
    pub namespace_id: String,
}

/// The auth mount of an alias.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default, description = "")]
pub struct AliasMountInfo {
    /// Accessor of the auth mount that the alias belongs to.
    pub mount_accessor: String,
    /// Path of the alias's auth mount. Omitted if the mount was disabled.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mount_path: Option<String>,
    /// Type of the alias's auth method. Omitted if the mount was disabled.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mount_type: Option<String>,
}

/// An alias in a list of entities or groups.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default)]
pub struct AliasSummary {
    /// ID of the alias.
    pub id: String,
    /// Name by which the auth method identifies the user or group.
    pub name: String,
    /// The auth mount of the alias.
    #[serde(flatten)]
    pub mount: AliasMountInfo,
}

/// An alias in a list of aliases.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default)]
pub struct AliasKeyInfo {
    /// Name by which the auth method identifies the user or group.
    pub name: String,
    /// ID of the entity or group that the alias belongs to.
    pub canonical_id: String,
    /// Metadata that the auth method sets at login.
    pub metadata: Option<StringMap>,
    /// User-defined metadata of the alias.
    pub custom_metadata: Option<StringMap>,
    /// Always false: aliases are never local to a cluster.
    pub local: bool,
    /// The auth mount of the alias.
    #[serde(flatten)]
    pub mount: AliasMountInfo,
}

/// An alias.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default)]
pub struct AliasResponse {
    /// ID of the alias.
    pub id: String,
    /// The fields that a list of aliases also has.
    #[serde(flatten)]
    pub info: AliasKeyInfo,
    /// The user's ID at the identity provider.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub external_id: String,
    /// The identity provider that issued `external_id`.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub issuer: String,
    /// IDs of the entities that the alias belonged to before they were merged.
    pub merged_from_canonical_ids: Option<Vec<String>>,
    /// Creation time, in RFC 3339 format.
    pub creation_time: String,
    /// Time of the last update, in RFC 3339 format.
    pub last_update_time: String,
    /// ID of the namespace.
    pub namespace_id: String,
}

/// The body of an OIDC provider's `authorize` endpoint.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct OidcAuthorizeResponse {
    /// The authorization code.
    pub code: Secret,
    /// The `state` of the request.
    pub state: String,
}

/// The body of an OAuth 2.0 error.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct OAuthErrorBody<'a> {
    /// The error code.
    pub error: &'a str,
    /// A human-readable description of the error.
    pub error_description: &'a str,
    /// The `state` of an authorization request.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub state: Option<&'a str>,
}

/// The role ID of a role.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct RoleIdBody {
    /// Name of the role.
    #[serde(skip_serializing)]
    pub name: String,
    /// The role ID, which identifies the role at login. Must be unique within the mount.
    pub role_id: String,
}

/// A new secret ID.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default)]
pub struct CreateSecretIdResponse {
    /// The secret ID. It cannot be read again.
    pub secret_id: Secret,
    /// Accessor with which the secret ID can be looked up or destroyed.
    pub secret_id_accessor: String,
    /// Number of logins that the secret ID allows. 0 means unlimited.
    pub secret_id_num_uses: u64,
    /// TTL of the secret ID in seconds. 0 means that it does not expire.
    pub secret_id_ttl: Seconds,
}

/// Properties of a secret ID.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default)]
pub struct SecretIdResponse {
    /// IP addresses or CIDR blocks from which the secret ID can be used. Empty adds no restriction
    /// to the role's.
    pub cidr_list: Vec<String>,
    /// When the secret ID was created, in RFC 3339 format.
    pub creation_time: String,
    /// When the secret ID expires, in RFC 3339 format. `0001-01-01T00:00:00Z` means never.
    pub expiration_time: String,
    /// When the secret ID was created or its use count last changed, in RFC 3339 format.
    pub last_updated_time: String,
    /// Metadata for tokens issued with the secret ID.
    pub metadata: StringMap,
    /// Accessor with which the secret ID can be looked up or destroyed.
    pub secret_id_accessor: String,
    /// Number of logins remaining. 0 means unlimited.
    pub secret_id_num_uses: u64,
    /// TTL in seconds with which the secret ID was created. 0 means that it does not expire.
    pub secret_id_ttl: Seconds,
    /// IP addresses or CIDR blocks from which tokens issued with the secret ID can be used. Empty
    /// uses the role's.
    pub token_bound_cidrs: Vec<String>,
}

/// The authorization URL of an OIDC login.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default)]
pub struct OidcAuthUrlResponse {
    /// URL to open in a browser. Empty if the role does not allow `redirect_uri`.
    pub auth_url: String,
    /// Seconds to wait between requests to `oidc/poll`. Only if the role's `callback_mode` is
    /// `device`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub poll_interval: Option<String>,
    /// The `state` to send to `oidc/poll`. Only if the role's `callback_mode` is `device`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub state: Option<String>,
    /// Code that the user must enter at `auth_url`. Only if the role's `callback_mode` is `device`
    /// and the URL does not contain the code.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user_code: Option<String>,
}
