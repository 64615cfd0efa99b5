//! Stored password policies.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{Failure, StoredRecord, table::is_generic_name};

use super::namespaces::Namespace;
use crate::storage::{Layer, Storage};

/// A password policy.
#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct PasswordPolicy {
    /// The password length and character rules, in HCL or JSON.
    pub(crate) policy: String,
    /// The source of randomness, `platform` or `seal`. Omitted if it was not set.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(crate) entropy_source: String,
}

impl StoredRecord for PasswordPolicy {
    const FOLDER: &str = "policy-password";
}

/// Reads the text of the password policy with this name, for engines.
pub(crate) async fn read_password_policy(
    storage: &Storage,
    namespace: &Namespace,
    name: &str,
) -> Result<Option<String>, Failure> {
    if !is_generic_name(name) {
        return Ok(None);
    }
    let path = namespace.storage_path(format!("sys/{}/{name}", PasswordPolicy::FOLDER));
    let Some(stored) = storage.get(&path, Layer::Barrier).await? else {
        return Ok(None);
    };
    let policy: PasswordPolicy = stored.to_record("password policy")?;
    Ok(Some(policy.policy))
}
