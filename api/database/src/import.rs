//! Stores the connections and static roles of an import from Vault or OpenBao, without calling a
//! database.
//!
//! `spellings` keeps the JSON form in which a client wrote each setting, so that reads return that
//! form.

use serde_json::{Map, Value};
use strongroom_external::rotation::RootRotationUpdate;
use strongroom_kit::{Cx, Failure, Feature, PartialUpdate, RequestFields, Secret, fields};

#[doc(hidden)]
#[allow(deprecated)]
pub use crate::compat::import::*;
use crate::{
    connections,
    credentials::normalize_credential_type,
    details, drivers,
    records::{
        connection::DatabaseConnection,
        static_role::{StaticAccountState, StaticRole},
    },
    root_rotation::PendingRootRotation,
    rotation,
};

/// Why an imported connection does not work as it did on the source server.
pub enum ConnectionImportProblem {
    /// Every use of the connection fails with this error. The exception is an error about a missing
    /// file: the file may exist on the nodes, although not where the import runs.
    Invalid(Failure),
    /// The driver rejects a setting, such as a restriction that it cannot enforce, so
    /// `allowed_roles` was emptied and no role can use the connection.
    Unenforced(Failure),
}

/// The result of [`connection`].
pub struct StoredConnection {
    /// Names of the fields that were ignored, because connections do not have them.
    pub ignored: Vec<String>,
    /// The problem that keeps the connection from working as on the source server, if any. The
    /// connection is stored regardless, because this may be the only copy of its password.
    pub obstacle: Option<ConnectionImportProblem>,
}

/// Stores the fields of `config/{name}`. `pending_password` is a new password that the database may
/// have already.
pub fn connection(
    cx: Cx<'_>,
    name: &str,
    fields: &RequestFields,
    pending_password: Option<Secret>,
) -> Result<StoredConnection, Failure> {
    let mut ignored = Vec::new();
    let change: PartialUpdate<DatabaseConnection> =
        details::to_params(name, fields, |_| true, &mut ignored)?;
    let mut connection = change.apply_to(None)?;
    let kind = connection.kind()?;

    connection.spellings.clear();
    connection.plugin_details = None;
    details::record_spellings(&mut connection, &change, fields)?;

    let problem = match drivers::new_driver(cx, kind, &connection) {
        Err(error) => Some(ConnectionImportProblem::Invalid(error)),
        Ok(driver) => match driver.validate_config(cx.store.feature_level()) {
            Ok(_) => connection
                .parse_username_template()
                .err()
                .map(ConnectionImportProblem::Invalid),
            Err(error) => {
                connection.allowed_roles.clear();
                Some(ConnectionImportProblem::Unenforced(error))
            }
        },
    };

    store_connection(cx, name, connection, pending_password)?;
    Ok(StoredConnection {
        ignored,
        obstacle: problem,
    })
}

/// Like [`connection`], for an external plugin: the catalog entry that has exactly the `plugin_name`
/// and `plugin_version` of `fields`. `plugin_details` are stored unchecked.
pub fn plugin_connection(
    cx: Cx<'_>,
    name: &str,
    fields: &RequestFields,
    plugin_details: Map<String, Value>,
    pending_password: Option<Secret>,
) -> Result<(), Failure> {
    Feature::Plugins.require(cx.store.feature_level())?;
    let change: PartialUpdate<DatabaseConnection> =
        details::to_params(name, fields, |_| true, &mut Vec::new())?;
    let mut connection = change.apply_to(None)?;
    details::set_for_plugin(&mut connection, plugin_details)?;
    store_connection(cx, name, connection, pending_password)
}

fn store_connection(
    cx: Cx<'_>,
    name: &str,
    mut connection: DatabaseConnection,
    pending_password: Option<Secret>,
) -> Result<(), Failure> {
    connection.next_password =
        pending_password.filter(|next| connection.password.as_ref() != Some(next));
    connection.bump_revision()?;
    if connection.next_password.is_some() {
        cx.store.put(name, &PendingRootRotation { since_ms: 0 })?;
    }
    cx.store.put(name, &connection)
}

/// Stores the rotation fields of a [`connection`].
pub async fn root_schedule(cx: Cx<'_>, name: &str, fields: &RequestFields) -> Result<(), Failure> {
    let connection = drivers::load_connection(cx, name).await?;
    connections::store_schedule(
        cx,
        name,
        &connection,
        RootRotationUpdate::from_fields(fields)?,
    )
    .await
}

/// The state of a static role's user. Times are milliseconds since the Unix epoch, and 0 if they
/// are not known.
pub struct StaticAccount {
    /// The current password, which clients read, or the private key in PEM format.
    pub password: Secret,
    /// The new password of an unfinished rotation, which the database may have already. If there is
    /// one, the rotation is due at once.
    pub pending: Option<Secret>,
    /// The time of the last rotation.
    pub rotated_ms: u64,
    /// The time of the next rotation.
    pub due_ms: u64,
}

/// Stores the fields of `static-roles/{name}`, without rotating the password. Unlike a request's
/// fields, they are not coerced: each must have the JSON type of the stored record.
pub fn static_role(
    cx: Cx<'_>,
    name: &str,
    role_fields: &RequestFields,
    account: StaticAccount,
) -> Result<(), Failure> {
    let mut role: StaticRole = fields::from_object((**role_fields).clone())?;
    if role.rotation_schedule.is_empty() && role.rotation_period.0 == 0 {
        return Err(Failure::bad_request(
            "it has neither rotation_period nor rotation_schedule",
        ));
    }

    let computed_due = role
        .timing()
        .schedule
        .next_after(match account.rotated_ms {
            0 => cx.now(),
            ms => ms / 1000,
        })?;
    let due = match account.due_ms {
        _ if account.pending.is_some() => cx.now(),
        0 => computed_due.unwrap_or(cx.now()),
        ms => ms / 1000,
    };

    normalize_credential_type(&mut role.credential_type)?;
    role.account = StaticAccountState {
        password: account.password,
        changed_ms: account.rotated_ms,
        pending_password: account.pending,
        due,
    };
    rotation::credential(name).add_to_index(cx, due);
    cx.store.put(name, &role)
}
