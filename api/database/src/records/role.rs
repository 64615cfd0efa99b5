//! The stored settings of a dynamic role.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{Seconds, StoredRecord, fields::StringMap};

/// A role for dynamic database credentials.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct DatabaseRole {
    /// Name of the database connection.
    pub(crate) db_name: String,
    /// Default TTL of the credentials' lease. 0 uses the mount's default lease TTL.
    pub(crate) default_ttl: Seconds,
    /// Maximum TTL of the credentials' lease, including renewals. 0 uses the mount's maximum lease
    /// TTL.
    pub(crate) max_ttl: Seconds,
    /// SQL statements that create a user, with `{{name}}`, `{{password}}` and `{{expiration}}`
    /// placeholders. For Redis, a JSON array of ACL rules; empty allows reading all keys.
    #[serde(deserialize_with = "crate::statements::one_or_many")]
    pub(crate) creation_statements: Vec<String>,
    /// SQL statements that revoke a user, with a `{{name}}` placeholder. Empty uses the plugin's
    /// default, which drops the user.
    #[serde(deserialize_with = "crate::statements::one_or_many")]
    pub(crate) revocation_statements: Vec<String>,
    /// Statements with which an external plugin undoes a failed creation. The built-in plugins
    /// revoke the user instead.
    #[serde(deserialize_with = "crate::statements::one_or_many")]
    pub(crate) rollback_statements: Vec<String>,
    /// SQL statements that run when a lease is renewed, with `{{name}}` and `{{expiration}}`
    /// placeholders. If empty, PostgreSQL extends `VALID UNTIL`, and MySQL runs nothing.
    #[serde(deserialize_with = "crate::statements::one_or_many")]
    pub(crate) renew_statements: Vec<String>,
    /// Type of credential: `password`, or `rsa_private_key` if an external plugin supports it.
    #[schemars(extend("default" = "password"))]
    pub(crate) credential_type: String,
    /// Options for generated credentials. Its `password_policy` overrides that of the connection.
    /// `key_bits` is the size of an RSA key: 2048 (the default), 3072 or 4096.
    #[serde(skip_serializing_if = "StringMap::is_empty")]
    pub(crate) credential_config: StringMap,
}

impl StoredRecord for DatabaseRole {
    const FOLDER: &str = "role";
}
