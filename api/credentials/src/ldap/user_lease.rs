//! The internal data of a dynamic user's lease.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{StoredRecord, fields::StringMap};

/// What is needed to delete a dynamic user, even after its role has changed or was deleted.
#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct LdapUserLease {
    pub(super) role: String,
    /// The `url` at which the user was created. Empty for an imported lease.
    pub(super) url: String,
    pub(super) deletion_ldif: String,
    /// Set only while the lease is provisional; empty if the role has none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) rollback_ldif: Option<String>,
    /// The fields of the templates, without the password.
    pub(super) template_data: StringMap,
}

/// Where the users of imported leases were created. Only nodes of version 0.3.0 read it.
#[derive(Serialize, Deserialize)]
pub(super) struct ImportedLdapUrl {
    pub(super) url: String,
}

impl StoredRecord for ImportedLdapUrl {
    const FOLDER: &str = "imported-url";
}
