//! Tokens, mounts, capabilities, identities and AppRole.

use std::collections::BTreeMap;

use serde::Deserialize;

use super::nullable::null_as_default;

/// `auth/token/lookup-self`.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct TokenLookup {
    pub(crate) display_name: String,
    pub(crate) policies: Vec<String>,
    pub(crate) identity_policies: Vec<String>,
    #[serde(deserialize_with = "null_as_default")]
    pub(crate) expire_time: String,
    pub(crate) num_uses: i64,
}

/// `sys/internal/ui/mounts`.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct UiMounts {
    pub(crate) auth: BTreeMap<String, MountInfo>,
    pub(crate) secret: BTreeMap<String, MountInfo>,
}

/// An entry of [`UiMounts`] or of `sys/auth`.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct MountInfo {
    pub(crate) r#type: String,
    pub(crate) description: String,
    #[serde(deserialize_with = "null_as_default")]
    pub(crate) options: BTreeMap<String, String>,
    pub(crate) seal_wrap: bool,
    /// `converting`, `disabled` (seal wrap is suspended), or empty.
    pub(crate) seal_wrap_state: String,
}

/// `sys/plugins/catalog`.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct PluginCatalog {
    pub(crate) auth: Vec<String>,
    pub(crate) secret: Vec<String>,
}

/// `sys/capabilities/explain`.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct CapabilityExplanations {
    pub(crate) paths: BTreeMap<String, Explanation>,
}

/// The capabilities at one path, and the policy rules behind them.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Explanation {
    pub(crate) capabilities: Vec<String>,
    pub(crate) decided_by: Vec<ExplainedRule>,
    /// The rules that also match, but are ignored because they are less specific.
    #[serde(rename = "passed_over")]
    pub(crate) less_specific_rules: Vec<ExplainedRule>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct ExplainedRule {
    pub(crate) policy: String,
    pub(crate) line: u32,
}

/// The list of `identity/entity/id` or `identity/group/id`.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct IdentityList {
    pub(crate) key_info: BTreeMap<String, IdentitySummary>,
}

/// An entity, which has `aliases`, or a group, which has `num_member_entities`.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct IdentitySummary {
    pub(crate) name: String,
    pub(crate) aliases: Vec<AliasSummary>,
    pub(crate) num_member_entities: Option<usize>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct AliasSummary {
    pub(crate) name: String,
    pub(crate) mount_path: String,
}

/// AppRole's `role/{name}/role-id`.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct RoleId<'a> {
    pub(crate) role_id: Option<&'a str>,
}

/// AppRole's `role/{name}/secret-id`.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct GeneratedSecretId<'a> {
    pub(crate) secret_id: &'a str,
    pub(crate) secret_id_accessor: &'a str,
    pub(crate) secret_id_num_uses: u64,
    pub(crate) secret_id_ttl: u64,
}

/// AppRole's `role/{name}/secret-id-accessor/lookup`.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct SecretIdLookup {
    pub(crate) creation_time: String,
    pub(crate) expiration_time: String,
    pub(crate) secret_id_num_uses: u64,
    pub(crate) secret_id_ttl: Option<u64>,
}

/// `sys/internal/ui/session/create`.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct CreatedSession<'a> {
    pub(crate) id: &'a str,
}

/// `sys/policies/acl/{name}`.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct AclPolicy {
    pub(crate) policy: String,
    pub(crate) allow_slashes_in_identity_templates: bool,
}

/// `identity/entity/name/{name}`.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct EntityLookup {
    pub(crate) id: Option<String>,
}

/// `sys/mounts/{path}/tune`.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct MountTuning {
    pub(crate) max_lease_ttl: Option<u64>,
}

/// The OIDC auth method's `oidc/auth_url`. Only the device flow has `state`.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct OidcAuthUrl<'a> {
    pub(crate) auth_url: &'a str,
    pub(crate) state: Option<&'a str>,
}

/// The body of `identity/oidc/provider/{name}/authorize`: a code or an error.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct OidcAuthorization<'a> {
    pub(crate) code: &'a str,
    pub(crate) error: &'a str,
    pub(crate) error_description: &'a str,
}
