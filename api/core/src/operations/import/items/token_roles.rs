//! Token roles, as stored values of an `auth/token/` mount.

use strongroom_kit::{Failure, RequestFields, Storable, StorageWrite, response};

use crate::sys::TokenRole;

/// The write that stores a token role. `settings` are the fields of `auth/token/roles/{name}` under
/// their current names, with durations in seconds.
pub fn token_role(name: &str, settings: &RequestFields) -> Result<StorageWrite, Failure> {
    let role = <TokenRole as Storable>::decode(&response::object_to_json_bytes(settings)?);
    let role = role.ok_or_else(|| Failure::bad_request("the token role has an invalid setting"))?;
    Ok(StorageWrite {
        path: [<TokenRole as Storable>::FOLDER, "/", name].concat(),
        value: Some(Storable::encode(&role)?),
        wrapped: <TokenRole as Storable>::WRAPPED,
    })
}
