//! `database`: users of databases that live as long as a lease, and passwords of others that change by themselves.
//!
//! Each part uses only those below it.
//!
//! | file | |
//! |---|---|
//! | `import.rs` | the records of another server, for `strongroom operator import` |
//! | `static_roles.rs` | passwords of users that are there anyway |
//! | `rotation.rs` | rotates them |
//! | `roles.rs` | users for a time |
//! | `connections.rs` | databases, as operators configure them; their own user's password |
//! | `details.rs` | the `connection_details` of a response |
//! | `locks.rs` | locks for users and static roles |
//! | `drivers/` | the list of drivers and their open connections; a module for each driver; `pool.rs` and `tls.rs`, which they share |
//! | `server.rs` | the trait that a driver implements |
//! | `records/` | what is stored |
//! | `schedule.rs` | cron schedules |
//! | `statements.rs` | operators' statements |
//!
//! Invariants
//! - Before something is changed in a database, what will be changed is stored. After a crash the leader undoes the change, or finishes it.
//! - Revoking a user succeeds when there is none, and not before. A failed creation never revokes a user that is known to have existed.
//! - Passwords lie behind the HSM's layer, whatever the mount was made with, and stand in no error text and no log.
//! - No call waits for a database for longer than [`ELSEWHERE`](strongroom_kit::lease::ELSEWHERE), and no more connections are open than was
//!   allowed.
#![cfg_attr(
    test,
    allow(
        clippy::unwrap_used,
        clippy::expect_used,
        clippy::indexing_slicing,
        clippy::panic
    )
)]

mod connections;
mod details;
mod drivers;
pub mod import;
mod locks;
mod records;
mod roles;
mod rotation;
mod schedule;
mod server;
mod statements;
mod static_roles;
pub mod testing;
#[cfg(test)]
mod tests;

use std::{sync::LazyLock, time::Duration};

use strongroom_kit::{
    Cx, Endpoints, Failure, Unsupported, Where, delete, exists, list, names, read, remove, write,
};

use records::{connection::Connection, kind::Kind, role::Role, static_role::StaticRole};

/// How often it is looked whether a password is to be changed.
const ROUND: Duration = Duration::from_secs(5);

const NO_ROOT_ROTATION: &str = "root credentials are not rotated automatically; use rotate-root";
const ALWAYS_ROTATED: &str = "a static role's password is rotated when the role is created";
const NO_CLOUD_LOGIN: &str = "cloud IAM authentication is not available";
const NO_SNAPSHOTS: &str = "reading or recovering from a loaded snapshot is not supported";

#[rustfmt::skip]
const CONNECTION_FIELDS: &[Unsupported] = &[
    Unsupported::refused("rotation_period", NO_ROOT_ROTATION),
    Unsupported::refused("rotation_policy", NO_ROOT_ROTATION),
    Unsupported::refused("rotation_schedule", NO_ROOT_ROTATION),
    Unsupported::refused("rotation_window", NO_ROOT_ROTATION),
    Unsupported::refused("skip_static_role_import_rotation", ALWAYS_ROTATED),
    Unsupported::refused("self_managed", "a connection needs a username and password of its own"),
    Unsupported::refused("auth_type", NO_CLOUD_LOGIN),
    Unsupported::ignored("service_account_json", NO_CLOUD_LOGIN),
    Unsupported::ignored("use_private_ip", NO_CLOUD_LOGIN),
    Unsupported::ignored("use_psc", NO_CLOUD_LOGIN),
];
const STATIC_ROLE_FIELDS: &[Unsupported] = &[
    Unsupported::refused("skip_import_rotation", ALWAYS_ROTATED),
    Unsupported::ignored("password", ALWAYS_ROTATED),
    Unsupported::ignored("self_managed_password", ALWAYS_ROTATED),
    Unsupported::refused("recover_snapshot_id", NO_SNAPSHOTS),
];
const SNAPSHOT_READ: &[Unsupported] = &[Unsupported::refused("read_snapshot_id", NO_SNAPSHOTS)];

static TABLE: LazyLock<Endpoints> = LazyLock::new(endpoints);

/// The table for a mount of type `kind`, if it is this one.
#[must_use]
pub fn table(kind: &str) -> Option<&'static Endpoints> {
    (kind == "database").then_some(&*TABLE)
}

/// Names of the kinds of databases, as operators write them.
#[must_use]
pub fn plugins() -> Vec<&'static str> {
    Kind::ALL.iter().map(|(name, _)| *name).collect()
}

#[rustfmt::skip]
fn endpoints() -> Endpoints {
    use Where::Leader;
    Endpoints::new("database", "Generates dynamic database credentials, and rotates the passwords of existing database users", [
        list  ("config",              names::<Connection>,  "Lists database connections"),
        read  ("config/{name}",       connections::show,    "Reads the configuration of a database connection"),
        write ("config/{name}",       connections::change,  "Creates or updates a database connection, and verifies it").creates_unless(exists::<Connection>).runs(Leader).unsupported(CONNECTION_FIELDS).stores_pem(),
        delete("config/{name}",       connections::forget,  "Deletes a database connection; its users cannot be revoked until it is configured again"),
        write ("reset/{name}",        connections::reset,   "Closes the open connections to a database and reconnects").runs(Leader),
        write ("reload/{plugin_name}", connections::reload, "Resets every connection that uses the named plugin").runs(Leader),
        write ("rotate-root/{name}",  connections::rotate,  "Rotates the password of the connection's own user; the new password cannot be read").runs(Leader).changes_other_system(),
        list  ("roles",               names::<Role>,        "Lists roles"),
        read  ("roles/{name}",        roles::show,          "Reads a role"),
        write ("roles/{name}",        roles::change,        "Creates or updates a role for dynamic credentials").creates_unless(exists::<Role>),
        delete("roles/{name}",        remove::<Role>,       "Deletes a role; its credentials remain valid until their leases expire or are revoked"),
        read  ("creds/{name}",        roles::give_out,      "Generates dynamic credentials by creating a database user").makes().changes_other_system(),
        list  ("static-roles",        names::<StaticRole>,  "Lists static roles").unsupported(SNAPSHOT_READ),
        read  ("static-roles/{name}", static_roles::show,   "Reads a static role").unsupported(SNAPSHOT_READ),
        write ("static-roles/{name}", static_roles::change, "Creates or updates a static role; creating it rotates the user's password").creates_unless(exists::<StaticRole>).runs(Leader).unsupported(STATIC_ROLE_FIELDS).changes_other_system(),
        delete("static-roles/{name}", static_roles::forget, "Deletes a static role; the database user and its password remain"),
        read  ("static-creds/{name}", static_roles::creds,  "Reads the current credentials of a static role").unsupported(SNAPSHOT_READ),
        write ("rotate-role/{name}",  static_roles::rotate, "Rotates the password of a static role immediately").runs(Leader).changes_other_system(),
    ])
    .revokes_by(roles::revoke)
    .renews_leases_by(roles::renew)
    .regularly(ROUND, regularly)
}

/// Changes passwords whose time has come, and finishes what was cut off.
async fn regularly(cx: Cx<'_>, (): ()) -> Result<(), Failure> {
    connections::finish_rotations(cx).await?;
    rotation::rotate_due(cx).await
}
