//! The stored list of *zero-address* roles, which issue one-time passwords for any IP address,
//! regardless of their `cidr_list` and `exclude_cidr_list`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{Failure, StoredRecord, Transaction};

/// Roles that issue OTPs for any IP address.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct SshZeroAddressConfig {
    /// Names of the roles that issue OTPs for any IP address, regardless of their CIDR lists.
    pub(super) roles: Vec<String>,
}

impl StoredRecord for SshZeroAddressConfig {
    const FOLDER: &str = "config/zeroaddress";
}

/// Removes a deleted role from the list, so that a later role with the same name does not inherit
/// the entry.
pub(super) async fn remove_zero_address_role(
    store: &Transaction<'_>,
    role: &str,
) -> Result<(), Failure> {
    let Some(mut config) = store.get::<SshZeroAddressConfig>("").await? else {
        return Ok(());
    };
    let len_before = config.roles.len();
    config.roles.retain(|name| name != role);
    match config.roles.len() {
        0 => store.remove::<SshZeroAddressConfig>(""),
        len_after if len_after < len_before => store.put("", &config)?,
        _ => {}
    }
    Ok(())
}
