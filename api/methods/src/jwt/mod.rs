//! Logins by signed tokens: programs show one that they have (`jwt`), people fetch one from an identity provider (`oidc`). Both types of
//! mounts can do both.
//!
//! Stored: the [`Settings`](config::Settings) of the mount and its roles.
//!
//! Invariants
//! - Who logs in is said by a token that a configured key has signed, that is meant for the role, and whose time has come and not passed.
//! - Keys of others are kept in memory (`jose/keys.rs`); unauthenticated clients cannot have them fetched at will.

use strongroom_kit::{Endpoints, Where, delete, list, names, read, write};

use crate::jose::keys;

mod claims;
mod config;
mod flow;
mod login;
mod role;
mod state;
#[cfg(test)]
mod tests;

/// `name`: `jwt` or `oidc`.
#[rustfmt::skip]
pub(crate) fn endpoints(name: &'static str, about: &'static str) -> Endpoints {
    Endpoints::new(name, about, [
        read  ("config",          config::show,        "Whose tokens are taken"),
        write ("config",          config::change,      "Sets whose tokens are taken"),
        write ("login",           login::login,        "Gives a Vault token for a signed one").for_anybody(),
        write ("oidc/auth_url",   flow::auth_url,      "Where people log in at the identity provider").for_anybody().only_reads(),
        read  ("oidc/callback",   flow::callback,      "Gives a token to who comes back from the identity provider").for_anybody().runs(Where::Leader).once(),
        write ("oidc/poll",       flow::poll,          "Gives a token to who has logged in on another device").for_anybody().runs(Where::Leader).once(),
        list  ("role",            names::<role::Role>, "Names of all roles"),
        read  ("role/{name}",     role::show,          "Settings of a role"),
        write ("role/{name}",     role::change,        "Makes or changes a role").creates_unless(role::exists),
        delete("role/{name}",     role::remove,        "Removes a role"),
    ])
    .renews_by(login::renew)
    .tells_roles_by(login::role_name)
}
