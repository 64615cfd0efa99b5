//! The table of endpoints, and the periodic task.

use std::sync::LazyLock;

use strongroom_external::rotation::{
    POLL_INTERVAL, UNSUPPORTED_ROOT_FIELDS, WithRootStatus, failures_endpoint, rotate_due,
};
use strongroom_kit::{
    Cx, Endpoints, Failure, Placement, UnsupportedField, delete, delete_record, exists, list,
    list_records, read, write,
};
use strongroom_responses::engines::{DatabaseConnectionResponse, StaticCredentialsResponse};

use crate::{
    connections,
    records::{
        connection::DatabaseConnection, kind::DatabaseKind, role::DatabaseRole,
        static_role::StaticRole,
    },
    roles, root_rotation, rotation, static_roles,
};

const ROTATED_ON_CREATION: &str = "a static role's password is rotated when the role is created";
const NO_SNAPSHOTS: &str = "reading or recovering from a loaded snapshot is not supported";

#[rustfmt::skip]
const UNSUPPORTED_CONNECTION_FIELDS: &[UnsupportedField] = &[
    UnsupportedField::refused("skip_static_role_import_rotation", ROTATED_ON_CREATION),
    UnsupportedField::refused("self_managed", "a connection needs a username and password of its own"),
];
const UNSUPPORTED_STATIC_ROLE_FIELDS: &[UnsupportedField] = &[
    UnsupportedField::refused("skip_import_rotation", ROTATED_ON_CREATION),
    UnsupportedField::ignored("password", ROTATED_ON_CREATION),
    UnsupportedField::ignored("self_managed_password", ROTATED_ON_CREATION),
    UnsupportedField::refused("recover_snapshot_id", NO_SNAPSHOTS),
];
const UNSUPPORTED_SNAPSHOT_READ: &[UnsupportedField] =
    &[UnsupportedField::refused("read_snapshot_id", NO_SNAPSHOTS)];

pub(crate) static TABLE: LazyLock<Endpoints> = LazyLock::new(endpoints);

/// The engine's endpoints, if `kind` is the mount type `database`.
#[must_use]
pub fn table(kind: &str) -> Option<&'static Endpoints> {
    (kind == "database").then_some(&*TABLE)
}

/// The names of the built-in database plugins.
#[must_use]
pub fn plugins() -> Vec<&'static str> {
    DatabaseKind::BY_PLUGIN_NAME
        .iter()
        .map(|(name, _)| *name)
        .collect()
}

#[rustfmt::skip]
fn endpoints() -> Endpoints {
    use Placement::Leader;
    Endpoints::new("database", "Generates dynamic database credentials, and rotates the passwords of existing database users", [
        list  ("config",               list_records::<DatabaseConnection>,    "Lists database connections"),
        read  ("config/{name}",        connections::read_connection,          "Reads the configuration of a database connection").response_schema::<WithRootStatus<DatabaseConnectionResponse>>(),
        write ("config/{name}",        connections::write_connection,         "Creates or updates a database connection, and verifies it").existence_check(exists::<DatabaseConnection>).runs_on(Leader).unsupported(UNSUPPORTED_CONNECTION_FIELDS).unsupported(UNSUPPORTED_ROOT_FIELDS).stores_pem(),
        delete("config/{name}",        connections::delete_connection,        "Deletes a database connection; its users cannot be revoked until it is configured again").runs_on(Leader).atomic(),
        write ("reset/{name}",         connections::reset_connection,         "Closes the open connections to a database and reconnects").runs_on(Leader),
        write ("reload/{plugin_name}", connections::reload_connections,       "Resets every connection that uses the named plugin").runs_on(Leader),
        write ("rotate-root/{name}",   root_rotation::rotate_root,            "Rotates the password of the connection's own user; the new password cannot be read").runs_on(Leader).changes_external_system().irreversible(),
        list  ("roles",                list_records::<DatabaseRole>,          "Lists roles"),
        read  ("roles/{name}",         roles::read_role,                      "Reads a role"),
        write ("roles/{name}",         roles::write_role,                     "Creates or updates a role for dynamic credentials").existence_check(exists::<DatabaseRole>),
        delete("roles/{name}",         delete_record::<DatabaseRole>,         "Deletes a role; its credentials remain valid until their leases expire or are revoked"),
        read  ("creds/{name}",         roles::issue_credentials,              "Generates dynamic credentials by creating a database user").issues_credentials().changes_external_system(),
        list  ("static-roles",         list_records::<StaticRole>,            "Lists static roles").unsupported(UNSUPPORTED_SNAPSHOT_READ),
        read  ("static-roles/{name}",  static_roles::read_static_role,        "Reads a static role").response_schema::<static_roles::StaticRoleResponse>().unsupported(UNSUPPORTED_SNAPSHOT_READ),
        write ("static-roles/{name}",  static_roles::write_static_role,       "Creates or updates a static role; creating it rotates the user's password").existence_check(exists::<StaticRole>).runs_on(Leader).unsupported(UNSUPPORTED_STATIC_ROLE_FIELDS).changes_external_system(),
        delete("static-roles/{name}",  static_roles::delete_static_role,      "Deletes a static role; the database user and its password remain"),
        read  ("static-creds/{name}",  static_roles::read_static_credentials, "Reads the current credentials of a static role").response_schema::<StaticCredentialsResponse>().unsupported(UNSUPPORTED_SNAPSHOT_READ),
        write ("rotate-role/{name}",   static_roles::rotate_static_role,      "Rotates the password of a static role immediately").runs_on(Leader).changes_external_system(),
        failures_endpoint("static-roles"),
    ])
    .on_lease_revocation(roles::revoke)
    .on_lease_renewal(roles::renew)
    .with_unmount_warning("static-role", "The passwords of these static roles stay valid, and are no longer rotated")
    .with_periodic_task(POLL_INTERVAL, run_due_rotations)
}

async fn run_due_rotations(cx: Cx<'_>, (): ()) -> Result<(), Failure> {
    root_rotation::resume_marked(cx).await?;
    rotate_due(
        cx,
        &[
            &root_rotation::DatabaseRootRotator,
            &rotation::DatabaseStaticRotator,
        ],
    )
    .await
}
