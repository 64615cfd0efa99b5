//! The stored settings of a dynamic role.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{Kept, Seconds, fields::Texts};

/// What users are like.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct Role {
    /// The database.
    pub(crate) db_name: String,
    /// Time for which a user is valid unless its lease is renewed; 0: the mount's.
    pub(crate) default_ttl: Seconds,
    /// The longest that renewing can make it; 0: the mount's.
    pub(crate) max_ttl: Seconds,
    /// Statements that make a user; `{{name}}`, `{{password}}` and `{{expiration}}` stand for what it has.
    #[serde(deserialize_with = "crate::statements::one_or_many")]
    pub(crate) creation_statements: Vec<String>,
    /// Statements that remove one; none: the usual ones.
    #[serde(deserialize_with = "crate::statements::one_or_many")]
    pub(crate) revocation_statements: Vec<String>,
    /// Kept and shown: what a failed creation has left is removed like any user.
    #[serde(deserialize_with = "crate::statements::one_or_many")]
    pub(crate) rollback_statements: Vec<String>,
    /// Statements that have a user end later; none: the usual ones.
    #[serde(deserialize_with = "crate::statements::one_or_many")]
    pub(crate) renew_statements: Vec<String>,
    /// `password`, the only one that there is for these databases.
    pub(crate) credential_type: String,
    /// `password_policy`, if it is not the database's.
    #[serde(skip_serializing_if = "Texts::is_empty")]
    pub(crate) credential_config: Texts,
}

impl Kept for Role {
    const FOLDER: &str = "role";
}
