//! Kubernetes: pods log in with the token of their service account.
//!
//! Stored: the [`Settings`](config::Settings) of the mount and its roles.
//!
//! Invariants
//! - The cluster itself says whether a token is valid and whose it is (TokenReview), at every login: a service account that was deleted is
//!   out within [`review::REMEMBERED`]. What the token says of itself must be the same.
//! - The role's names and namespaces are compared with what the cluster says.

use strongroom_kit::{Endpoints, delete, list, names, read, settings::UNSUPPORTED, write};

mod config;
mod login;
mod review;
mod role;
mod selector;
#[cfg(test)]
mod tests;
mod yaml;

pub use self::config::import_config;

#[rustfmt::skip]
pub(crate) fn endpoints() -> Endpoints {
    Endpoints::new("kubernetes", "Authenticates Kubernetes pods with their service account token", [
        read  ("config",          config::show,        "Reads the auth method's configuration"),
        write ("config",          config::change,      "Configures the connection to the Kubernetes API").stores_pem(),
        write ("login",           login::login,        "Logs in with a service account token").for_anybody(),
        list  ("role",            names::<role::Role>, "Lists roles"),
        read  ("role/{name}",     role::show,          "Reads a role"),
        write ("role/{name}",     role::change,        "Creates or updates a role").creates_unless(role::exists).unsupported(UNSUPPORTED),
        delete("role/{name}",     role::remove,        "Deletes a role"),
    ])
    .renews_by(login::renew)
    .tells_roles_by(login::role_name)
}
