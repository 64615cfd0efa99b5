//! The Kubernetes auth method: pods log in with the token of their service account.
//!
//! Storage: the mount's [`KubernetesAuthConfig`](config::KubernetesAuthConfig) and its roles.
//!
//! Invariants
//! - At every login, the Kubernetes TokenReview API decides whether a token is valid and whose it
//!   is, so a deleted service account cannot log in after [`review::CACHE_TTL`]. The token's own
//!   claims must name the same account. A renewal does not call the API.
//! - The role's names and namespaces are compared with the account that Kubernetes confirms.

use strongroom_kit::{Endpoints, delete, list, list_records, read, settings::UNSUPPORTED, write};

use crate::case_insensitive;

mod config;
mod login;
mod review;
mod role;
#[cfg(test)]
mod tests;

pub use self::config::import_config;

#[rustfmt::skip]
pub(crate) fn endpoints() -> Endpoints {
    Endpoints::new("kubernetes", "Authenticates Kubernetes pods with their service account token", [
        read  ("config",      config::read_config,                                        "Reads the auth method's configuration"),
        write ("config",      config::write_config,                                       "Configures the connection to the Kubernetes API").stores_pem(),
        write ("login",       login::login,                                               "Logs in with a service account token").unauthenticated(),
        list  ("role",        list_records::<role::KubernetesAuthRoleRecord>,             "Lists roles"),
        read  ("role/{name}", role::read_role,                                            "Reads a role"),
        write ("role/{name}", role::write_role,                                           "Creates or updates a role").existence_check(case_insensitive::exists::<role::KubernetesAuthRoleRecord>).unsupported(UNSUPPORTED),
        delete("role/{name}", case_insensitive::delete::<role::KubernetesAuthRoleRecord>, "Deletes a role"),
    ])
    .on_token_renewal(login::renew)
    .with_role_resolver(login::resolve_role_name)
}
