//! The stored list of roles whose one-time passwords are valid for any address.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{Failure, Kept, Transaction};

/// Roles that issue OTPs for any IP address.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct ZeroAddress {
    /// Names of the roles that issue OTPs for any IP address, regardless of their CIDR lists.
    pub(super) roles: Vec<String>,
}

impl Kept for ZeroAddress {
    const FOLDER: &str = "config/zeroaddress";
}

/// Takes a role out that is removed: one that is made later under its name is another.
pub(super) async fn forget_zero_address(
    store: &Transaction<'_>,
    role: &str,
) -> Result<(), Failure> {
    let Some(mut kept) = store.get::<ZeroAddress>("").await? else {
        return Ok(());
    };
    let before = kept.roles.len();
    kept.roles.retain(|name| name != role);
    match kept.roles.len() {
        0 => store.remove::<ZeroAddress>(""),
        after if after < before => store.put("", &kept)?,
        _ => {}
    }
    Ok(())
}
