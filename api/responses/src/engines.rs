//! The KV and database secrets engines.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize, de::Error as _};
use serde_json::{Map, Value};
use strongroom_kit::{Seconds, Secret, fields::StringMap};

/// Metadata of a secret.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default)]
pub struct KvMetadataResponse {
    /// Whether writes to this secret require the check-and-set parameter `options.cas`.
    pub cas_required: bool,
    /// Creation time of the secret, in RFC 3339 format.
    pub created_time: String,
    /// Version of the metadata, which every metadata update increments. Pass it as `metadata_cas`.
    pub current_metadata_version: u64,
    /// Latest version of the secret. 0 if it only has metadata.
    pub current_version: u64,
    /// User-defined metadata of the secret. `null` if there is none.
    pub custom_metadata: Option<StringMap>,
    /// How long after its creation a version is soft-deleted. `0s` uses the mount's setting.
    pub delete_version_after: String,
    /// Caller that last wrote, deleted or undeleted a version, or `null` if unknown. Returned only
    /// if the mount has `record_attribution` set.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_updated_by: Option<Option<KvAttributionResponse>>,
    /// Number of versions to keep. The larger of this and the mount's `max_versions` applies. If
    /// both are 0, 10 versions are kept.
    pub max_versions: u32,
    /// Whether metadata updates of this secret require the check-and-set parameter `metadata_cas`.
    pub metadata_cas_required: bool,
    /// Oldest version that is kept. Can be 0 until the secret has reached its maximum number of
    /// versions.
    pub oldest_version: u64,
    /// Time of the last write or metadata update, in RFC 3339 format.
    pub updated_time: String,
    /// Metadata of each version, by version number.
    pub versions: BTreeMap<u64, KvVersionMetadata>,
}

/// Metadata of a version.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default)]
pub struct KvVersionMetadata {
    /// Caller that wrote the version, or `null` if unknown. Returned only if the mount has
    /// `record_attribution` set.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub created_by: Option<Option<KvAttributionResponse>>,
    /// Creation time of the version, in RFC 3339 format.
    pub created_time: String,
    /// Caller that deleted the version, or `null` if unknown. Returned only if the mount has
    /// `record_attribution` set.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deleted_by: Option<Option<KvAttributionResponse>>,
    /// Time at which the version was or will be soft-deleted, in RFC 3339 format. Empty if no
    /// deletion is scheduled.
    pub deletion_time: String,
    /// Whether the data of the version was permanently destroyed.
    pub destroyed: bool,
}

/// The caller that made a change.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default)]
pub struct KvAttributionResponse {
    /// Display name of the token that made the change.
    pub actor: String,
    /// Entity ID of the token that made the change. Omitted if it has no entity.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub client_id: String,
    /// Entity ID of the token that made the change. Omitted if it has no entity.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub entity_id: String,
    /// Type of change: `create`, `update`, `patch`, `delete` or `undelete`.
    pub operation: String,
}

/// Secrets and folders, with their metadata.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default)]
pub struct KvDetailedListResponse {
    /// Metadata of each secret, by name. A folder has an empty object.
    pub key_info: BTreeMap<String, KvDetailedListEntry>,
    /// Names of the secrets and folders. Folder names end with a slash.
    pub keys: Vec<String>,
}

/// The metadata of a secret, or an empty object for a folder.
#[derive(Serialize, JsonSchema)]
#[serde(untagged)]
pub enum KvDetailedListEntry {
    /// A folder.
    Folder {},
    /// Metadata of a secret.
    Secret(Box<KvMetadataResponse>),
}

// Not derived: `Folder` would match any object, and an untagged enum cannot decode the numeric keys
// of `versions`.
impl<'de> Deserialize<'de> for KvDetailedListEntry {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let fields = Map::<String, Value>::deserialize(deserializer)?;
        if fields.is_empty() {
            return Ok(Self::Folder {});
        }
        serde_json::from_value(Value::Object(fields))
            .map(Self::Secret)
            .map_err(D::Error::custom)
    }
}

/// Metadata of a version.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default)]
pub struct KvVersionResponse {
    /// Creation time of the version, in RFC 3339 format.
    pub created_time: String,
    /// User-defined metadata of the secret. `null` if there is none.
    pub custom_metadata: Option<StringMap>,
    /// Time at which the version was or will be soft-deleted, in RFC 3339 format. Empty if no
    /// deletion is scheduled.
    pub deletion_time: String,
    /// Whether the data of the version was permanently destroyed.
    pub destroyed: bool,
    /// Version number.
    pub version: u64,
}

/// The response of `data/{path}` or `subkeys/{path}`, without the secret. The engine inserts that
/// as JSON text, so that a read neither parses nor serializes it.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub struct KvReadMetadata {
    /// Metadata of the version.
    pub metadata: KvVersionResponse,
}

impl KvReadMetadata {
    /// The field beside `metadata` that has the secret, at `data/{path}`.
    pub const DATA_FIELD: &str = "data";
    /// The field beside `metadata` that has the secret's keys, at `subkeys/{path}`.
    pub const SUBKEYS_FIELD: &str = "subkeys";
}

/// The settings of a database connection.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default, description = "")]
pub struct DatabaseConnectionResponse {
    /// Roles and static roles that may use this connection, with `*` globs. Empty allows none.
    pub allowed_roles: Vec<String>,
    /// Plugin-specific settings of the connection, without passwords and private keys.
    pub connection_details: Map<String, Value>,
    /// Name of the password policy for generated passwords. Empty generates 20 characters from
    /// letters, digits and hyphens.
    pub password_policy: String,
    /// Name of the database plugin.
    pub plugin_name: String,
    /// The version of an external database plugin. It has no effect on a built-in one.
    pub plugin_version: String,
    /// Statements that `rotate-root` runs. Empty means the plugin's default.
    pub root_credentials_rotate_statements: Vec<String>,
    /// Whether the connection is tested when it is configured.
    pub verify_connection: bool,
    /// Whether automatic rotation is suspended.
    pub disable_automated_rotation: bool,
    /// Always false: a static role's password is rotated when the role is created.
    pub skip_static_role_import_rotation: bool,
}

/// The credentials of a generated database user.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default, description = "")]
pub struct DatabaseCredentialsResponse {
    /// Name of the generated database user.
    pub username: String,
    /// Password of the generated database user.
    pub password: Secret,
}

/// The credentials of a static role's database user.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(!default, description = "")]
pub struct StaticCredentialsResponse {
    /// Name of the database user.
    pub username: String,
    /// Current password of the database user.
    pub password: Secret,
    /// Time until the next rotation, in seconds.
    pub ttl: u64,
    /// Interval between password rotations, in seconds. Omitted if the role has a schedule.
    #[serde(skip_serializing_if = "is_zero")]
    pub rotation_period: Seconds,
    /// Cron schedule of rotations. Omitted if the role has a rotation period.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub rotation_schedule: String,
    /// How long after its scheduled time a rotation may still run, in seconds. Omitted if there is
    /// no limit.
    #[serde(skip_serializing_if = "is_zero")]
    pub rotation_window: Seconds,
    /// Time of the last password rotation, in RFC 3339 format.
    pub last_vault_rotation: String,
}

fn is_zero(seconds: &Seconds) -> bool {
    seconds.0 == 0
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_detailed_list_tells_folders_from_secrets() -> Result<(), serde_json::Error> {
        let secret = json!({ "custom_metadata": null, "versions": { "1": {} }, "unknown": 1 });
        let list = json!({ "key_info": { "a/": {}, "b": secret } });
        let KvDetailedListResponse { key_info, .. } = serde_json::from_value(list)?;
        assert!(matches!(
            key_info.get("a/"),
            Some(KvDetailedListEntry::Folder {})
        ));
        assert!(matches!(
            key_info.get("b"),
            Some(KvDetailedListEntry::Secret(metadata)) if metadata.versions.contains_key(&1)
        ));
        Ok(())
    }
}
