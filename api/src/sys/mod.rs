//! `sys/…`: status and administration. One table of endpoints, to which each file here contributes.

mod audits;
mod capabilities;
mod catalog;
mod cluster;
mod feature_level;
mod host;
pub(crate) mod leases;
mod locked_users;
mod loggers;
pub(crate) mod managed_keys;
pub(crate) mod metrics;
mod mount_fields;
pub(crate) mod mounts;
mod namespaces;
mod nodes;
pub(crate) mod policies;
mod quotas;
mod remount;
mod rotate;
mod seal;
mod seal_keys;
pub(crate) mod second_factor;
pub(crate) mod shares;
pub mod snapshot_auto;
mod status;
mod streamed;
mod system;
mod tools;
mod usage;
mod verify;
pub(crate) mod versions;
pub(crate) mod web;
pub(crate) mod wrapping;

use std::sync::LazyLock;

use strongroom_kit::{Endpoint, Endpoints};

pub(crate) use self::system::{At, Made, Sys};
use crate::http::error::ApiError;

/// What every namespace has. An endpoint belongs here only if all that it reads and changes is of [`Sys::namespace`].
fn of_every_namespace() -> Vec<Endpoint<Sys>> {
    let parts = [
        mounts::endpoints(),
        remount::endpoints(),
        policies::endpoints(),
        capabilities::endpoints(),
        wrapping::endpoints(),
        leases::endpoints(),
        tools::endpoints(),
        locked_users::endpoints(),
        catalog::endpoints(),
        second_factor::endpoints(),
        namespaces::endpoints(),
        usage::counters(),
    ];
    parts.into_iter().flatten().collect()
}

/// The table of `sys` in a namespace other than the root: what is about the cluster is not in it.
pub(crate) static NAMESPACE_TABLE: LazyLock<Endpoints<Sys>> =
    LazyLock::new(|| Endpoints::new(TABLE.name, TABLE.about, of_every_namespace()));

/// The table of `sys` in the root namespace.
pub(crate) static TABLE: LazyLock<Endpoints<Sys>> = LazyLock::new(|| {
    let parts = [
        of_every_namespace(),
        status::endpoints(),
        cluster::endpoints(),
        feature_level::endpoints(),
        verify::endpoints(),
        nodes::endpoints(),
        shares::generate_root::endpoints(),
        shares::rekey::endpoints(),
        audits::endpoints(),
        snapshot_auto::endpoints(),
        usage::endpoints(),
        host::endpoints(),
        loggers::endpoints(),
        versions::endpoints(),
        seal::endpoints(),
        rotate::endpoints(),
        seal_keys::endpoints(),
        web::endpoints(),
        streamed::endpoints(),
        quotas::endpoints(),
        managed_keys::endpoints(),
    ];
    let about = "What the system says of itself and lets be changed";
    Endpoints::new("system", about, parts.into_iter().flatten())
});

/// Vault's answer for a path that its router knows but does not serve.
pub(crate) fn unsupported() -> ApiError {
    ApiError::unsupported_path()
}

/// Vault's answer for a path that lies in no mount.
pub(crate) fn no_handler(path: &str) -> ApiError {
    ApiError::NoRoute(format!(
        "no handler for route \"{path}\". route entry not found."
    ))
}
