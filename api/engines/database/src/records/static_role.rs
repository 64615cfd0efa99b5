//! The stored settings and password of a static role.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{Kept, Seconds, Secret, fields::Texts};

/// A user whose password is changed.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct StaticRole {
    /// The database.
    pub(crate) db_name: String,
    /// The user; it stays that one.
    pub(crate) username: String,
    /// Time after which it gets another password.
    pub(crate) rotation_period: Seconds,
    /// Statements that set it; none: the usual ones.
    #[serde(deserialize_with = "crate::statements::one_or_many")]
    pub(crate) rotation_statements: Vec<String>,
    /// `password`, the only one that there is for these databases.
    pub(crate) credential_type: String,
    /// `password_policy`, if it is not the database's.
    pub(crate) credential_config: Texts,
    /// When it was changed last, and what to.
    #[schemars(skip)]
    pub(crate) account: Account,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Account {
    pub(crate) password: Secret,
    pub(crate) changed_ms: u64,
    /// On its way to the database.
    pub(crate) next: Option<Secret>,
    /// When it is to be changed again.
    pub(crate) due: u64,
}

impl Kept for StaticRole {
    const FOLDER: &str = "static-role";
    const WRAPPED: bool = true;
}
