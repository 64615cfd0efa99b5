//! The stored values behind a generated form: how they are read, and which of them a write must
//! repeat.

use serde_json::{Map, Value};
use strongroom_responses::{access::LegacyAclPolicyResponse, engines::DatabaseConnectionResponse};

use super::{
    ExplorerLocation,
    spec::{ExplorerFieldKind, FieldSpec, PathSpec},
};
use crate::{client::api::ApiResponse, request::user::ConsoleUser};

/// Mount types, and the path prefixes at which a write keeps the fields that it omits. Any other
/// write is assumed to reset them.
#[rustfmt::skip]
const PARTIAL_WRITE_PREFIXES: [(&str, &[&str]); 18] = [
    ("approle", &["role/"]),
    ("aws", &["config/client", "config/identity", "role/"]),
    ("azure", &["role/"]),
    ("cert", &["certs/", "config"]),
    ("database", &["config/", "roles/", "static-roles/"]),
    ("gcp", &["role/"]),
    ("identity", &[
        "alias/", "entity/", "entity-alias/", "group/", "oidc/assignment/", "oidc/client/",
        "oidc/key/", "oidc/provider/", "oidc/scope/", "persona/",
    ]),
    ("jwt", &["role/"]),
    ("kmip", &["config", "scope/"]),
    ("kubernetes", &["role/"]),
    ("kv", &["config"]),
    ("ldap", &["config"]),
    ("oidc", &["role/"]),
    ("pki", &["config/acme", "config/auto-tidy", "config/cluster", "config/crl", "config/urls"]),
    ("system", &[
        "auth/", "mounts/", "quotas/config", "rotate/config", "rotate/keyring/config",
        "storage/raft/autopilot/",
    ]),
    ("token", &["roles/"]),
    ("transit", &["keys/"]),
    ("userpass", &["users/"]),
];

/// The response to a read of what a form edits.
pub(super) struct StoredFormValues {
    pub(super) response: ApiResponse,
    /// The values by the name of the field that writes them; empty if the read failed.
    pub(super) values: Map<String, Value>,
}

impl StoredFormValues {
    pub(super) async fn read(user: &ConsoleUser, path: &PathSpec, api_path: &str) -> Self {
        let query: &[_] = match path.pattern.as_str() {
            "config/ui/headers/{header}" => &[("multivalue", "true")],
            _ => &[],
        };
        let response = user.get_with_query(api_path, query).await;
        let mut values = response.data().cloned().unwrap_or_default();
        // Some endpoints return a field inside a nested object, or under another name than a write
        // uses.
        let nested = match path.pattern.as_str() {
            "config/auditing/request-headers/{header}" => {
                values.values().next().and_then(Value::as_object).cloned()
            }
            _ => response
                .parse_data::<DatabaseConnectionResponse>()
                .ok()
                .map(|connection| connection.connection_details),
        };
        for (name, value) in nested.unwrap_or_default() {
            values.entry(name).or_insert(value);
        }
        if path.pattern == "policy/{name}"
            && response.is_ok()
            && let Ok(policy) = response.parse_data::<LegacyAclPolicyResponse>()
        {
            values.insert("policy".to_owned(), policy.rules.into());
        }
        Self { response, values }
    }

    /// Whether the entry does not exist. Some endpoints report that with 400.
    pub(super) fn is_absent(&self) -> bool {
        matches!(self.response.status, 400 | 404)
    }

    /// A field's stored value, normalized for comparison by [`FieldSpec::canonical_text`].
    pub(super) fn canonical_text(&self, field: &FieldSpec) -> String {
        let value = self.values.get(&field.name);
        field.canonical_text(
            &value
                .map(|value| field.kind.format_value(value))
                .unwrap_or_default(),
        )
    }

    /// What a write must send to keep a field as it is; `None` if omitting it does that.
    pub(super) fn value_to_resend(&self, field: &FieldSpec) -> Option<Value> {
        let value = self.values.get(&field.name)?;
        let text = field.kind.format_value(value);
        let overrides_default =
            !field.default.is_empty() && (value.is_array() || field.choices.is_empty());
        if value.is_null() || (text.is_empty() && !overrides_default) {
            return None;
        }
        // RabbitMQ's permissions are written as text and read as objects.
        let is_text = matches!(
            field.kind,
            ExplorerFieldKind::Text | ExplorerFieldKind::Multiline | ExplorerFieldKind::Secret
        );
        Some(if is_text { text.into() } else { value.clone() })
    }
}

/// Whether a write keeps the fields that it omits.
pub(super) fn is_partial_write(location: &ExplorerLocation, path: &PathSpec) -> bool {
    let mount_type = location.mount_type.trim_start_matches("ns_");
    let entry = PARTIAL_WRITE_PREFIXES
        .iter()
        .filter(|(entry, _)| *entry == mount_type);
    let mut prefixes = entry.flat_map(|(_, prefixes)| prefixes.iter());
    prefixes.any(|prefix| path.pattern.starts_with(prefix))
}
