//! Static roles: existing users whose passwords are rotated, after a period or on a schedule.

use schemars::JsonSchema;
use serde::Serialize;
use strongroom_kit::{Change, Cx, Data, Failure, Feature, Name, Seconds, Secret, fields::Texts};

use crate::{
    connections::named,
    records::{
        role::Role,
        static_role::{Account, StaticRole, is_zero},
    },
    roles::{check_credential, must_allow, must_be_password},
    rotation,
    server::explained,
};

/// The shortest time between two passwords, seconds: Vault's.
const SHORTEST: u64 = 5;
/// The shortest `rotation_window`, seconds: Vault's.
const MIN_WINDOW: u64 = 3600;

fn time(ms: u64) -> String {
    let ms = i64::try_from(ms).unwrap_or_default();
    jiff::Timestamp::from_millisecond(ms).map_or_else(|_| String::new(), |at| at.to_string())
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct Shown {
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
    /// How long after its scheduled time a rotation may still run, in seconds. Omitted if there is no limit.
    #[serde(skip_serializing_if = "is_zero")]
    rotation_window: Seconds,
    /// SQL statements that set the user's password. Empty means the plugin's default.
    rotation_statements: Vec<String>,
    /// Type of credential. Always `password`.
    credential_type: String,
    /// Options for generated credentials. Its `password_policy` overrides that of the connection.
    #[serde(skip_serializing_if = "Texts::is_empty")]
    credential_config: Texts,
    /// Time of the last password rotation, in RFC 3339 format.
    last_vault_rotation: String,
    /// Always false: a static role's password is rotated when the role is created.
    skip_import_rotation: bool,
}

pub(crate) async fn show(cx: Cx<'_>, Name { name }: Name) -> Result<Data<Shown>, Failure> {
    let role: StaticRole = cx.store.need(&name).await?;
    Ok(Data(Shown {
        db_name: role.db_name,
        username: role.username,
        rotation_period: role.rotation_period,
        rotation_schedule: role.rotation_schedule,
        rotation_window: role.rotation_window,
        rotation_statements: role.rotation_statements,
        credential_type: role.credential_type,
        credential_config: role.credential_config,
        last_vault_rotation: time(role.account.changed_ms),
        skip_import_rotation: false,
    }))
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct Credentials {
    /// Name of the database user.
    username: String,
    /// Current password of the database user.
    password: Secret,
    /// Time until the next rotation, in seconds.
    ttl: u64,
    /// Interval between password rotations, in seconds. Omitted if the role has a schedule.
    #[serde(skip_serializing_if = "is_zero")]
    rotation_period: Seconds,
    /// Cron schedule of rotations. Omitted if the role has a rotation period.
    #[serde(skip_serializing_if = "String::is_empty")]
    rotation_schedule: String,
    /// How long after its scheduled time a rotation may still run, in seconds. Omitted if there is no limit.
    #[serde(skip_serializing_if = "is_zero")]
    rotation_window: Seconds,
    /// Time of the last password rotation, in RFC 3339 format.
    last_vault_rotation: String,
}

pub(crate) async fn creds(cx: Cx<'_>, Name { name }: Name) -> Result<Data<Credentials>, Failure> {
    let role = cx.store.get::<StaticRole>(&name).await?;
    let role = role.ok_or_else(|| Failure::BadRequest(format!("unknown role: {name}")))?;
    let connection = named(cx, &role.db_name).await?;
    must_allow(&connection, &name)?;
    let ends = match role.rotation_schedule.is_empty() {
        true => role.next_rotation(role.account.changed_ms / 1000)?,
        false => role.account.due,
    };
    Ok(Data(Credentials {
        username: role.username,
        password: role.account.password,
        ttl: ends.saturating_sub(cx.now()),
        rotation_period: role.rotation_period,
        rotation_schedule: role.rotation_schedule,
        rotation_window: role.rotation_window,
        last_vault_rotation: time(role.account.changed_ms),
    }))
}

pub(crate) async fn change(cx: Cx<'_>, change: Change<StaticRole>) -> Result<(), Failure> {
    let name = &change.name;
    if cx.store.get::<Role>(name).await?.is_some() {
        return Err(Failure::bad("Role and Static Role names must be unique"));
    }
    let old = cx.store.get::<StaticRole>(name).await?;
    let mut role = change.onto(old.clone())?;
    role.account = old
        .as_ref()
        .map_or_else(Account::default, |old| old.account.clone());
    if role.db_name.is_empty() {
        return Err(Failure::bad("database name is a required field"));
    }
    if role.username.is_empty() {
        return Err(Failure::bad("a static role needs a username"));
    }
    if old
        .as_ref()
        .is_some_and(|old| old.username != role.username)
    {
        return Err(Failure::bad("cannot update static account username"));
    }
    check_timing(&change, &mut role)?;
    let is_scheduled = !role.rotation_schedule.is_empty();
    Feature::VaultSettings.require_for(
        "rotation_schedule",
        is_scheduled,
        cx.store.feature_level(),
    )?;
    check_credential(&mut role.credential_type)?;
    must_be_password(&role.credential_type)?;
    let Some(old) = old else {
        // The user must be there, and nobody else shall know its password from now on.
        return rotation::import(cx, name, role).await;
    };
    let mut due = if !is_scheduled {
        role.next_rotation(role.account.changed_ms / 1000)?
            .max(cx.now())
    } else if role.rotation_schedule == old.rotation_schedule {
        old.account.due
    } else {
        role.next_rotation(cx.now())?
    };
    if role.account.next.is_some() {
        due = due.min(old.account.due);
    }
    rotation::put(cx, name, role, due)
}

/// Checks period, schedule and window. Setting a period removes the schedule, and the reverse; an empty value sets nothing.
fn check_timing(change: &Change<StaticRole>, role: &mut StaticRole) -> Result<(), Failure> {
    let sets_period = change.names("rotation_period") && role.rotation_period.0 > 0;
    let sets_schedule = change.names("rotation_schedule") && !role.rotation_schedule.is_empty();
    if sets_period && sets_schedule {
        return Err(Failure::bad(
            "rotation_period and rotation_schedule are mutually exclusive",
        ));
    }
    if sets_schedule {
        role.rotation_period = Seconds(0);
    }
    if sets_period {
        role.rotation_schedule.clear();
        if !change.names("rotation_window") {
            role.rotation_window = Seconds(0);
        }
    }
    let why = match (
        role.rotation_schedule.is_empty(),
        role.rotation_period.0,
        role.rotation_window.0,
    ) {
        (true, 0, _) => "a static role needs rotation_period or rotation_schedule".to_owned(),
        (true, 1..SHORTEST, _) => format!("rotation_period must be {SHORTEST} seconds or more"),
        (true, _, 1..) => "rotation_window is invalid with use of rotation_period".to_owned(),
        (false, _, 1..MIN_WINDOW) => {
            format!("rotation_window must be {MIN_WINDOW} seconds or more")
        }
        _ => return Ok(()),
    };
    Err(Failure::BadRequest(why))
}

pub(crate) async fn forget(cx: Cx<'_>, Name { name }: Name) -> Result<(), Failure> {
    if let Some(role) = cx.store.get::<StaticRole>(&name).await? {
        rotation::remove(cx, &name, &role);
    }
    Ok(())
}

pub(crate) async fn rotate(cx: Cx<'_>, Name { name }: Name) -> Result<(), Failure> {
    let set = rotation::rotate_now(cx, &name).await;
    set.map_err(|error| {
        explained(error, |why| {
            Failure::Refused(format!(
                "the password rotation did not finish; it is retried automatically, and may be requested again: {why}"
            ))
        })
    })
}
