//! The Kubernetes secrets engine: tokens for an existing service account, or for one that lasts as
//! long as a lease.
//!
//! Invariants
//! - A provisional lease names every object before the first is created.
//! - A name that is taken is refused, and an issued lease deletes objects only by their UIDs.
//! - Only a lease's own cluster can confirm that its objects are gone.
//! - Objects are built as JSON values, and only valid Kubernetes names become part of a URL.

use strongroom_kit::{Endpoints, Placement, delete, list, list_records, read, write};

use self::roles::KubernetesRole;

mod config;
mod credentials;
#[cfg(test)]
mod fault_tests;
pub mod import;
mod lease;
mod manifests;
mod objects;
mod origin;
#[cfg(test)]
mod origin_tests;
mod roles;
mod rules;
#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;

#[rustfmt::skip]
pub(crate) fn endpoints() -> Endpoints {
    Endpoints::new("kubernetes", "Generates Kubernetes service account tokens, with temporary service accounts and roles", [
        read  ("check",        config::check_environment,               "Checks that the server's environment has the address of the Kubernetes API").runs_on(Placement::Leader),
        read  ("config",       config::read_config,                     "Reads the engine's configuration"),
        write ("config",       config::write_config,                    "Configures the connection to the Kubernetes API").stores_pem(),
        delete("config",       config::delete_config,                   "Deletes the configuration; no objects can be deleted until it is written again"),
        list  ("roles",        list_records::<KubernetesRole>,          "Lists roles"),
        read  ("roles/{name}", roles::read_role,                        "Reads a role"),
        write ("roles/{name}", roles::write_role,                       "Creates or updates a role").existence_check(roles::exists),
        delete("roles/{name}", roles::delete_role,                      "Deletes a role; its credentials remain valid until their leases end"),
        write ("creds/{name}", credentials::issue,                      "Generates a service account token").runs_on(Placement::Leader).changes_external_system().response_schema::<credentials::KubernetesCredentialsResponse>(),
    ])
    .on_lease_revocation(lease::revoke)
}
