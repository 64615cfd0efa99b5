//! Token roles, as rows of an `auth/token/` mount.

use strongroom_kit::{Failure, Fields, Storable, Write, answer};

use crate::sys::TokenRole;

/// The row of a token role. `settings` are the fields of `auth/token/roles/{name}` under their current names, with durations in seconds.
pub fn token_role(name: &str, settings: &Fields) -> Result<Write, Failure> {
    let role = <TokenRole as Storable>::decode(&answer::object_text(settings)?);
    let role = role.ok_or_else(|| Failure::bad("the token role has an invalid setting"))?;
    Ok(Write {
        path: [<TokenRole as Storable>::FOLDER, "/", name].concat(),
        value: Some(Storable::encode(&role)?),
        wrapped: <TokenRole as Storable>::WRAPPED,
    })
}
