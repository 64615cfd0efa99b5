//! Static roles: existing users whose passwords are rotated, after a period or on a schedule.

use schemars::JsonSchema;
use serde::Serialize;
use strongroom_external::rotation::ScheduleUpdate;
use strongroom_kit::{
    Cx, Failure, Feature, NamePath, PartialUpdate, RequestFields, Response, Seconds,
    fields::{self, StringMap},
    time::rfc3339,
};
use strongroom_responses::engines::StaticCredentialsResponse;

use crate::{
    credentials::{CredentialType, RSA_PRIVATE_KEY, normalize_credential_type},
    driver_api::map_rejection,
    drivers::{self, load_connection},
    records::{
        connection::DatabaseConnection,
        role::DatabaseRole,
        static_role::{StaticAccountState, StaticRole, is_zero},
    },
    roles::require_allowed_role,
    rotation,
};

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
    /// Type of credential: `password` or `rsa_private_key`.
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
) -> Result<Response, Failure> {
    let role: StaticRole = cx.store.get_or_not_found(&name).await?;
    let response = StaticRoleResponse {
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
    };
    rotation::credential(&name).respond(cx, response).await
}

pub(crate) async fn read_static_credentials(
    cx: Cx<'_>,
    NamePath { name }: NamePath,
) -> Result<Response, Failure> {
    let role = cx.store.get::<StaticRole>(&name).await?;
    let role = role.ok_or_else(|| Failure::BadRequest(format!("unknown role: {name}")))?;
    let connection = load_connection(cx, &role.db_name).await?;
    require_allowed_role(&connection, &name)?;
    if role.awaits_first_password() {
        return Err(Failure::Refused(
            "the role's first password rotation has not finished".to_owned(),
        ));
    }
    let ttl = role.timing().ttl(cx.now());
    let response = StaticCredentialsResponse {
        username: role.username,
        password: role.account.password,
        ttl,
        rotation_period: role.rotation_period,
        rotation_schedule: role.rotation_schedule,
        rotation_window: role.rotation_window,
        last_vault_rotation: format_rfc3339(role.account.changed_ms),
    };
    if role.credential_type == RSA_PRIVATE_KEY {
        let mut data = fields::to_object(&response)?;
        let key = data.remove("password").unwrap_or_default();
        data.insert(RSA_PRIVATE_KEY.to_owned(), key);
        let data = RequestFields::from(data);
        return rotation::credential(&name).respond(cx, &*data).await;
    }
    rotation::credential(&name).respond(cx, response).await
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

    let timing = old.as_ref().map(StaticRole::timing).unwrap_or_default();
    let schedule = timing.schedule.updated_for_role(ScheduleUpdate {
        period: change
            .has_field("rotation_period")
            .then_some(role.rotation_period),
        cron: change
            .has_field("rotation_schedule")
            .then(|| role.rotation_schedule.clone()),
        window: change
            .has_field("rotation_window")
            .then_some(role.rotation_window),
    })?;
    let is_scheduled = !schedule.cron.is_empty();
    Feature::VaultSettings.require_for(
        "rotation_schedule",
        is_scheduled,
        cx.store.feature_level(),
    )?;
    normalize_credential_type(&mut role.credential_type)?;
    if role.credential_type != "password" {
        let connection = cx.store.get(&role.db_name).await?.unwrap_or_default();
        CredentialType::supported_by(&connection, &role.credential_type)?;
    }
    if old
        .as_ref()
        .is_some_and(|old| old.credential_type != role.credential_type)
    {
        return Err(Failure::bad_request(
            "the credential_type of a static role cannot be changed",
        ));
    }

    if old.as_ref().is_none_or(|old| old.db_name != role.db_name) {
        reject_connection_user(cx, &role).await?;
    }

    // The scheduler compares the new schedule with the stored one.
    role.set_timing(&timing);
    cx.store.put(name, &role)?;
    let credential = rotation::credential(name);
    credential.set_schedule(cx, schedule).await?;

    if old.is_none() || role.awaits_first_password() {
        // The first rotation proves that the user exists, and invalidates its previous password,
        // which people may know.
        credential.rotate(cx).await?;
    } else if role.account.pending_password.is_some() {
        // Below feature level 3, only the role shows that a rotation is unfinished.
        credential.advance_to(cx, role.account.due).await?;
    }
    Ok(())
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

pub(crate) async fn delete_static_role(
    cx: Cx<'_>,
    NamePath { name }: NamePath,
) -> Result<(), Failure> {
    rotation::remove_role(cx, &name).await
}

pub(crate) async fn rotate_static_role(
    cx: Cx<'_>,
    NamePath { name }: NamePath,
) -> Result<(), Failure> {
    let result = rotation::credential(&name).rotate(cx).await;
    result.map_err(|error| {
        map_rejection(error, |reason| {
            Failure::Refused(format!(
                "the password rotation did not finish; it is retried automatically, and may be \
                 requested again: {reason}"
            ))
        })
    })
}
