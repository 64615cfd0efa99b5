//! The table of endpoints, and the periodic job.

use std::{sync::LazyLock, time::Duration};

use strongroom_kit::{
    Cx, Endpoints, Failure, Unsupported, Where, delete, exists, list, names, read, remove, write,
};

use crate::{
    connections,
    records::{connection::Connection, kind::Kind, role::Role, static_role::StaticRole},
    roles, rotation, static_roles,
};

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

pub(crate) static TABLE: LazyLock<Endpoints> = LazyLock::new(endpoints);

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
