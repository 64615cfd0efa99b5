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

#[rustfmt::skip]
pub(crate) fn endpoints() -> Endpoints {
    Endpoints::new("kubernetes", "Pods log in with the token of their service account", [
        read  ("config",          config::show,        "Which cluster it is"),
        write ("config",          config::change,      "Sets which cluster it is").stores_pem(),
        write ("login",           login::login,        "Gives a Vault token for one of a service account").for_anybody(),
        list  ("role",            names::<role::Role>, "Names of all roles"),
        read  ("role/{name}",     role::show,          "Settings of a role"),
        write ("role/{name}",     role::change,        "Makes or changes a role").creates_unless(role::exists).unsupported(UNSUPPORTED),
        delete("role/{name}",     role::remove,        "Removes a role"),
    ])
    .renews_by(login::renew)
    .tells_roles_by(login::role_name)
}
