//! Static roles: existing users whose passwords are rotated, after a period or on a schedule.

use schemars::JsonSchema;
use serde::Serialize;
use strongroom_kit::{
    Cx, Data, Failure, Feature, NamePath, PartialUpdate, Seconds, fields::StringMap, time::rfc3339,
};
use strongroom_responses::engines::StaticCredentialsResponse;

use crate::{
    connections::load_connection,
    driver_api::map_rejection,
    drivers,
    records::{
        connection::DatabaseConnection,
        role::DatabaseRole,
        static_role::{StaticAccountState, StaticRole, is_zero},
    },
    roles::{normalize_credential_type, require_allowed_role, require_password_credential},
    rotation,
};

/// The shortest `rotation_period`, as in Vault.
const MIN_PERIOD_SECONDS: u64 = 5;
/// The shortest `rotation_window`, as in Vault.
const MIN_WINDOW_SECONDS: u64 = 3600;

/// A value too large for an `i64` is shown as the Unix epoch.
fn format_rfc3339(ms: u64) -> String {
    rfc3339(if i64::try_from(ms).is_ok() { ms } else { 0 })
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct StaticRoleResponse {
    /// Name of the database connection.
    db_name: String,
    /// Name of the database user.
    username: String,
    /// Interval between password rotations, in seconds. Omitted if the role has a schedule.
    #[serde(skip_serializing_if = "is_zero")]
    rotation_period: Seconds,
    /// Cron schedule of rotations. Omitted if the role has a rotation period.
    #[serde(skip_serializing_if = "String::is_empty")]
    rotation_schedule: String,
    /// How long after its scheduled time a rotation may still run, in seconds. Omitted if there is
    /// no limit.
    #[serde(skip_serializing_if = "is_zero")]
    rotation_window: Seconds,
    /// SQL statements that set the user's password. Empty means the plugin's default.
    rotation_statements: Vec<String>,
    /// Type of credential. Always `password`.
    credential_type: String,
    /// Options for generated credentials. Its `password_policy` overrides that of the connection.
    #[serde(skip_serializing_if = "StringMap::is_empty")]
    credential_config: StringMap,
    /// Time of the last password rotation, in RFC 3339 format.
    last_vault_rotation: String,
    /// Always false: a static role's password is rotated when the role is created.
    skip_import_rotation: bool,
}

pub(crate) async fn read_static_role(
    cx: Cx<'_>,
    NamePath { name }: NamePath,
) -> Result<Data<StaticRoleResponse>, Failure> {
    let role: StaticRole = cx.store.get_or_not_found(&name).await?;
    Ok(Data(StaticRoleResponse {
        db_name: role.db_name,
        username: role.username,
        rotation_period: role.rotation_period,
        rotation_schedule: role.rotation_schedule,
        rotation_window: role.rotation_window,
        rotation_statements: role.rotation_statements,
        credential_type: role.credential_type,
        credential_config: role.credential_config,
        last_vault_rotation: format_rfc3339(role.account.changed_ms),
        skip_import_rotation: false,
    }))
}

pub(crate) async fn read_static_credentials(
    cx: Cx<'_>,
    NamePath { name }: NamePath,
) -> Result<Data<StaticCredentialsResponse>, Failure> {
    let role = cx.store.get::<StaticRole>(&name).await?;
    let role = role.ok_or_else(|| Failure::BadRequest(format!("unknown role: {name}")))?;
    let connection = load_connection(cx, &role.db_name).await?;
    require_allowed_role(&connection, &name)?;
    let next_rotation = match role.rotation_schedule.is_empty() {
        true => role.next_rotation(role.account.changed_ms / 1000)?,
        false => role.account.due,
    };
    Ok(Data(StaticCredentialsResponse {
        username: role.username,
        password: role.account.password,
        ttl: next_rotation.saturating_sub(cx.now()),
        rotation_period: role.rotation_period,
        rotation_schedule: role.rotation_schedule,
        rotation_window: role.rotation_window,
        last_vault_rotation: format_rfc3339(role.account.changed_ms),
    }))
}

pub(crate) async fn write_static_role(
    cx: Cx<'_>,
    change: PartialUpdate<StaticRole>,
) -> Result<(), Failure> {
    let name = &change.name;
    if cx.store.get::<DatabaseRole>(name).await?.is_some() {
        return Err(Failure::bad_request(
            "Role and Static Role names must be unique",
        ));
    }

    let old = cx.store.get::<StaticRole>(name).await?;
    let mut role = change.apply_to(old.clone())?;
    // The password and its rotation state are internal: a request must not set them.
    role.account = old
        .as_ref()
        .map_or_else(StaticAccountState::default, |old| old.account.clone());

    if role.db_name.is_empty() {
        return Err(Failure::bad_request("database name is a required field"));
    }
    if role.username.is_empty() {
        return Err(Failure::bad_request("a static role needs a username"));
    }
    if old
        .as_ref()
        .is_some_and(|old| old.username != role.username)
    {
        return Err(Failure::bad_request(
            "cannot update static account username",
        ));
    }

    normalize_rotation_settings(&change, &mut role)?;
    let is_scheduled = !role.rotation_schedule.is_empty();
    Feature::VaultSettings.require_for(
        "rotation_schedule",
        is_scheduled,
        cx.store.feature_level(),
    )?;
    normalize_credential_type(&mut role.credential_type)?;
    require_password_credential(&role.credential_type)?;

    if old.as_ref().is_none_or(|old| old.db_name != role.db_name) {
        reject_connection_user(cx, &role).await?;
    }

    let Some(old) = old else {
        // The first rotation proves that the user exists, and invalidates its previous password,
        // which people may know.
        return rotation::rotate_initial(cx, name, role).await;
    };

    let mut due = if !is_scheduled {
        role.next_rotation(role.account.changed_ms / 1000)?
            .max(cx.now())
    } else if role.rotation_schedule == old.rotation_schedule {
        old.account.due
    } else {
        role.next_rotation(cx.now())?
    };
    // An unfinished rotation must not be postponed.
    if role.account.pending_password.is_some() {
        due = due.min(old.account.due);
    }
    rotation::store_role(cx, name, role, due)
}

async fn reject_connection_user(cx: Cx<'_>, role: &StaticRole) -> Result<(), Failure> {
    let name = &role.db_name;
    let Some(connection) = cx.store.get::<DatabaseConnection>(name).await? else {
        return Ok(());
    };
    let driver = drivers::cached_driver(cx, name, &connection)?;
    if driver.password_user() == Some(role.username.as_str()) {
        return Err(Failure::BadRequest(format!(
            "username is the connection's own user, which a static role would lock out; \
             use rotate-root/{name} to change its password"
        )));
    }
    Ok(())
}

/// Checks period, schedule and window. Setting a period removes the schedule, and the reverse; an
/// empty value sets nothing.
fn normalize_rotation_settings(
    change: &PartialUpdate<StaticRole>,
    role: &mut StaticRole,
) -> Result<(), Failure> {
    let sets_period = change.has_field("rotation_period") && role.rotation_period.0 > 0;
    let sets_schedule = change.has_field("rotation_schedule") && !role.rotation_schedule.is_empty();
    if sets_period && sets_schedule {
        return Err(Failure::bad_request(
            "rotation_period and rotation_schedule are mutually exclusive",
        ));
    }

    if sets_schedule {
        role.rotation_period = Seconds(0);
    }
    if sets_period {
        role.rotation_schedule.clear();
        if !change.has_field("rotation_window") {
            role.rotation_window = Seconds(0);
        }
    }

    let reason = match (
        role.rotation_schedule.is_empty(),
        role.rotation_period.0,
        role.rotation_window.0,
    ) {
        (true, 0, _) => "a static role needs rotation_period or rotation_schedule".to_owned(),
        (true, 1..MIN_PERIOD_SECONDS, _) => {
            format!("rotation_period must be {MIN_PERIOD_SECONDS} seconds or more")
        }
        (true, _, 1..) => "rotation_window is invalid with use of rotation_period".to_owned(),
        (false, _, 1..MIN_WINDOW_SECONDS) => {
            format!("rotation_window must be {MIN_WINDOW_SECONDS} seconds or more")
        }
        _ => return Ok(()),
    };
    Err(Failure::BadRequest(reason))
}

pub(crate) async fn delete_static_role(
    cx: Cx<'_>,
    NamePath { name }: NamePath,
) -> Result<(), Failure> {
    if let Some(role) = cx.store.get::<StaticRole>(&name).await? {
        rotation::remove_role(cx, &name, &role);
    }
    Ok(())
}

pub(crate) async fn rotate_static_role(
    cx: Cx<'_>,
    NamePath { name }: NamePath,
) -> Result<(), Failure> {
    let result = rotation::rotate_now(cx, &name).await;
    result.map_err(|error| {
        map_rejection(error, |reason| {
            Failure::Refused(format!(
                "the password rotation did not finish; it is retried automatically, and may be \
                 requested again: {reason}"
            ))
        })
    })
}
