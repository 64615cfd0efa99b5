//! `sys/…`: status and administration. One table of endpoints, put together from the `endpoints()`
//! of the files below and from those of the [`Operations`]. `token/` has the separate table of
//! `auth/token/`, and `node/` the traits that handlers call the node through.

pub(crate) mod access;
mod bulk;
mod health;
pub(crate) mod metrics;
pub(crate) mod monitor;
pub(crate) mod mounts;
pub(crate) mod node;
mod operations;
pub(crate) mod policy_routes;
pub(crate) mod policy_warnings;
pub mod reference;
pub(crate) mod seal;
pub(crate) mod snapshot_paths;
mod system;
mod table;
pub(crate) mod token;
mod tools;
pub(crate) mod vault_settings;
pub(crate) mod versions;

use std::sync::LazyLock;

use strongroom_kit::{Endpoint, Endpoints};

pub(crate) use self::{
    node::LocalNode,
    operations::Operations,
    system::{HandlerEffects, Sys, SysContext},
    table::MountEndpoints,
    token::TokenRole,
};
use crate::message::error::ApiError;

/// The endpoints that every namespace has. An endpoint belongs here only if everything that it
/// reads and changes belongs to [`Sys::namespace`].
fn namespace_endpoints() -> Vec<Endpoint<Sys>> {
    let parts = [
        mounts::endpoints::endpoints(),
        mounts::remount::endpoints(),
        access::policies::endpoints(),
        access::capabilities::endpoints(),
        access::wrapping::endpoints(),
        access::control_groups::endpoints(),
        mounts::leases::endpoints(),
        access::owner_revocation::endpoints(),
        tools::endpoints(),
        access::locked_users::endpoints(),
        mounts::plugin_catalog::endpoints(),
        mounts::catalog::endpoints(),
        mounts::plugins::endpoints(),
        access::mfa::endpoints(),
        mark_changing_mounts(access::namespaces::endpoints()),
        // The exception: sessions are stored for the whole cluster, but a request reaches one only
        // by its unguessable ID.
        access::console_sessions::endpoints(),
        Sys::namespace_endpoints(),
    ];
    parts.into_iter().flatten().collect()
}

/// Marks endpoints that change the mount table or the settings that are loaded with it, so that the
/// leader runs their writes one at a time.
fn mark_changing_mounts(endpoints: Vec<Endpoint<Sys>>) -> Vec<Endpoint<Sys>> {
    let endpoints = endpoints.into_iter();
    endpoints.map(Endpoint::changes_mounts).collect()
}

/// The `sys/` endpoints of a namespace other than the root. It has no cluster-wide endpoints.
pub(crate) static NAMESPACE_TABLE: LazyLock<Endpoints<Sys>> =
    LazyLock::new(|| Endpoints::new(TABLE.name, TABLE.about, namespace_endpoints()));

/// The `sys/` endpoints of the root namespace.
pub(crate) static TABLE: LazyLock<Endpoints<Sys>> = LazyLock::new(|| {
    let parts = [
        namespace_endpoints(),
        seal::init::endpoints(),
        seal::status::endpoints(),
        health::endpoints(),
        Sys::root_endpoints(),
        seal::shares::generate_root::endpoints(),
        seal::shares::rekey::endpoints(),
        seal::shares::holders::endpoints(),
        mark_changing_mounts(access::audits::endpoints()),
        mark_changing_mounts(access::auditing::endpoints()),
        access::audit_heads::endpoints(),
        monitor::endpoints(),
        versions::endpoints(),
        seal::wrap_config::endpoints(),
        mark_changing_mounts(access::web::endpoints()),
        metrics::endpoints(),
        mark_changing_mounts(access::quotas::endpoints()),
        mounts::managed_keys::endpoints(),
    ];
    let about =
        "System backend: status, mounts, policies, leases, audit devices, the seal and the cluster";
    Endpoints::new("system", about, parts.into_iter().flatten())
});

/// Vault's error for a path that is in a mount but has no endpoint.
pub(crate) fn unsupported_path_error() -> ApiError {
    ApiError::unsupported_path()
}

/// Vault's error for a path that is in no mount.
pub(crate) fn no_handler_error(path: &str) -> ApiError {
    ApiError::NoRoute(format!(
        "no handler for route \"{path}\". route entry not found."
    ))
}
