//! Static roles: existing accounts whose passwords are rotated, after a period or on a schedule.

mod import;
mod record;
mod rotation;
#[cfg(test)]
mod tests;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_external::rotation::{RotationSchedule, ScheduleUpdate, failures_endpoint};
use strongroom_kit::{
    Cx, Endpoint, Failure, NamePath, Placement::Leader, Response, Seconds, Secret,
    UnsupportedField, delete, list, read, time::rfc3339, write,
};

pub use self::import::{ImportedStaticRole, import_static_role};
pub(super) use self::rotation::LdapStaticRotator;
use self::{record::LdapStaticRole, rotation::credential};
use super::{config::LdapEngineConfig, names};

/// Go's zero time, which clients expect for a password that has never been rotated.
const NEVER: &str = "0001-01-01T00:00:00Z";
const ROTATED_BY_BINDDN: &str = "passwords are always generated, and set by binddn";
const ACCOUNT_OF_ROLE: &str = "the role determines the account";

#[rustfmt::skip]
const UNSUPPORTED_ROLE_FIELDS: &[UnsupportedField] = &[
    UnsupportedField::refused("disable_automated_rotation", "a static role is always rotated"),
    UnsupportedField::ignored("password", ROTATED_BY_BINDDN),
    UnsupportedField::refused("rotation_policy", "rotation policies are not implemented"),
    UnsupportedField::refused("self_managed", ROTATED_BY_BINDDN),
];
const UNSUPPORTED_ROTATE_FIELDS: &[UnsupportedField] = &[
    UnsupportedField::ignored("dn", ACCOUNT_OF_ROLE),
    UnsupportedField::ignored("username", ACCOUNT_OF_ROLE),
];

#[rustfmt::skip]
pub(super) fn endpoints() -> Vec<Endpoint> {
    vec![
        list  ("static-role/{*name}", names::list::<LdapStaticRole>, "Lists static roles"),
        read  ("static-role/{*name}", read_role,        "Reads a static role").response_schema::<LdapStaticRoleResponse>(),
        write ("static-role/{*name}", write_role,       "Creates or updates a static role; by default, creating it rotates the account's password").existence_check(names::exists::<LdapStaticRole>).runs_on(Leader).unsupported(UNSUPPORTED_ROLE_FIELDS).changes_external_system(),
        delete("static-role/{*name}", delete_role,      "Deletes a static role; the account and its password remain").runs_on(Leader).atomic(),
        read  ("static-cred/{+name}", read_credentials, "Reads the current and the previous password of a static role").response_schema::<LdapStaticCredentialsResponse>(),
        write ("rotate-role/{+name}", rotate_role,      "Rotates the password of a static role immediately").runs_on(Leader).unsupported(UNSUPPORTED_ROTATE_FIELDS).changes_external_system(),
        failures_endpoint("static-role"),
    ]
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct WriteLdapStaticRoleRequest {
    /// Name of the role.
    name: String,
    /// Name of the existing account whose password is rotated. Cannot be changed later.
    username: Option<String>,
    /// DN of the account. Empty searches `userdn` for the entry whose `userattr` is `username`.
    /// Later, it can only be emptied.
    dn: Option<String>,
    /// Interval between password rotations: at least 5 seconds. Cannot be combined with
    /// `rotation_schedule`.
    rotation_period: Option<Seconds>,
    /// Cron schedule of rotations, with five fields, in UTC unless it starts with `CRON_TZ=ZONE`.
    rotation_schedule: Option<String>,
    /// How long after its scheduled time a rotation may still run: at least one hour, or 0 for no
    /// limit. Requires `rotation_schedule`.
    rotation_window: Option<Seconds>,
    /// Leaves the password of a new role unchanged, and unknown, until its first rotation. Defaults
    /// to the mount's `skip_static_role_import_rotation`.
    skip_import_rotation: Option<bool>,
}

#[derive(Serialize, JsonSchema)]
struct LdapStaticRoleResponse {
    /// Name of the account.
    username: String,
    /// DN of the account. Empty if it is searched by `username`.
    dn: String,
    /// Interval between password rotations, in seconds. 0 if the role has a schedule.
    rotation_period: Seconds,
    /// Cron schedule of rotations. Omitted if the role has a rotation period.
    #[serde(skip_serializing_if = "String::is_empty")]
    rotation_schedule: String,
    /// How long after its scheduled time a rotation may still run, in seconds. Omitted if there is
    /// no limit.
    #[serde(skip_serializing_if = "Option::is_none")]
    rotation_window: Option<Seconds>,
    /// Time of the last password rotation, in RFC 3339 format.
    #[serde(skip_serializing_if = "Option::is_none")]
    last_vault_rotation: Option<String>,
}

impl LdapStaticRoleResponse {
    fn new(role: &LdapStaticRole, schedule: RotationSchedule, rotated_ms: u64) -> Self {
        Self {
            username: role.username.clone(),
            dn: role.dn.clone(),
            rotation_period: schedule.period,
            rotation_schedule: schedule.cron,
            rotation_window: (schedule.window.0 > 0).then_some(schedule.window),
            last_vault_rotation: (rotated_ms > 0).then(|| rfc3339(rotated_ms)),
        }
    }
}

#[derive(Serialize, JsonSchema)]
struct LdapStaticCredentialsResponse {
    #[serde(flatten)]
    settings: LdapStaticRoleResponse,
    /// Current password. Empty until the first rotation.
    password: Secret,
    /// Password before the last rotation.
    last_password: Secret,
    /// Time until the next rotation, in seconds.
    ttl: u64,
}

async fn read_role(cx: Cx<'_>, NamePath { name }: NamePath) -> Result<Response, Failure> {
    let name = &names::normalize(&name)?;
    let role = cx.store.get_or_not_found(name).await?;
    let timing = credential(name).timing(cx).await?;
    let response = LdapStaticRoleResponse::new(&role, timing.schedule, timing.rotated_ms);
    credential(name).respond(cx, response).await
}

async fn read_credentials(cx: Cx<'_>, NamePath { name }: NamePath) -> Result<Response, Failure> {
    let name = &names::normalize(&name)?;
    // Read first, so that a rotation in between cannot give the old password the new TTL.
    let timing = credential(name).timing(cx).await?;
    let role = LdapStaticRole::load(cx, name).await?;
    if role.awaits_first_password {
        return Err(Failure::Refused(
            "the role's first password rotation has not finished".to_owned(),
        ));
    }
    let ttl = timing.ttl(cx.now());
    let mut settings = LdapStaticRoleResponse::new(&role, timing.schedule, timing.rotated_ms);
    settings
        .last_vault_rotation
        .get_or_insert_with(|| NEVER.to_owned());
    let response = LdapStaticCredentialsResponse {
        settings,
        password: role.password,
        last_password: role.last_password,
        ttl,
    };
    credential(name).respond(cx, response).await
}

async fn write_role(cx: Cx<'_>, request: WriteLdapStaticRoleRequest) -> Result<(), Failure> {
    let name = &names::normalize(&request.name)?;
    let credential = credential(name);
    let lock = credential.lock(cx).await?;
    let old = cx.store.get::<LdapStaticRole>(name).await?;
    let is_new = old.is_none();
    let mut role = old.unwrap_or_default();
    if let Some(username) = request.username {
        if !is_new && username != role.username {
            return Err(Failure::bad_request(
                "the username of a static role cannot be changed",
            ));
        }
        role.username = username;
    }
    if role.username.is_empty() {
        return Err(Failure::bad_request("a static role needs a username"));
    }
    if let Some(dn) = request.dn {
        if !is_new && !dn.is_empty() && dn != role.dn {
            return Err(Failure::bad_request(
                "the dn of a static role cannot be changed",
            ));
        }
        role.dn = dn;
    }

    let timing = credential.timing(cx).await?;
    let schedule = timing.schedule.updated_for_role(ScheduleUpdate {
        period: request.rotation_period,
        cron: request.rotation_schedule,
        window: request.rotation_window,
    })?;
    credential.set_schedule(cx, schedule).await?;

    if is_new {
        role.claim(cx, name, &role.dn).await?;
        let default = LdapEngineConfig::load(cx)
            .await?
            .skip_static_role_import_rotation;
        role.awaits_first_password = !request.skip_import_rotation.unwrap_or(default);
    }
    cx.store.put(name, &role)?;
    if role.awaits_first_password {
        credential.rotate_locked(cx, &lock).await?;
    }
    Ok(())
}

async fn delete_role(cx: Cx<'_>, NamePath { name }: NamePath) -> Result<(), Failure> {
    let name = &names::normalize(&name)?;
    // A rotation in flight could overwrite the password that the account's next owner sets.
    let _lock = credential(name).lock(cx).await?;
    rotation::remove_role(cx, name).await
}

async fn rotate_role(cx: Cx<'_>, NamePath { name }: NamePath) -> Result<(), Failure> {
    credential(&names::normalize(&name)?).rotate(cx).await
}
