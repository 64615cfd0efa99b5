//! Static roles: existing IAM users whose access keys are rotated.

mod import;
mod record;
mod rotation;
#[cfg(test)]
mod tests;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_external::rotation::{
    RotationSchedule,
    aws_key::{AccessKeyPlan, delete_access_key},
    failures_endpoint,
};
use strongroom_kit::{
    Cx, Endpoint, Failure, NamePath, Placement::Leader, Response, Seconds, Secret,
    UnsupportedField, delete, list, list_records, read, table::is_generic_name, time::rfc3339,
    with_external_timeout, write,
};

pub use self::import::{ImportedStaticRole, import_static_role};
pub(super) use self::rotation::AwsStaticRotator;
use self::{record::AwsStaticRole, rotation::credential};
use super::{
    clients,
    config::AwsEngineConfig,
    origin::{self, AwsOrigin},
};

/// The shortest `rotation_period`, as in Vault.
const MIN_PERIOD_SECONDS: u64 = 60;
const SAME_ACCOUNT: &str = "static roles manage only users in the engine's own AWS account";
const ONLY_PERIOD: &str = "use rotation_period";
const UNSUPPORTED_ROLE_FIELDS: &[UnsupportedField] = &[
    UnsupportedField::refused("assume_role_arn", SAME_ACCOUNT),
    UnsupportedField::refused("assume_role_session_name", SAME_ACCOUNT),
    UnsupportedField::refused("external_id", SAME_ACCOUNT),
    UnsupportedField::refused("rotation_schedule", ONLY_PERIOD),
    UnsupportedField::refused("rotation_window", ONLY_PERIOD),
];

#[rustfmt::skip]
pub(super) fn endpoints() -> Vec<Endpoint> {
    vec![
        list  ("static-roles",         list_records::<AwsStaticRole>, "Lists static roles"),
        read  ("static-roles/{+name}", read_role,        "Reads a static role").response_schema::<AwsStaticRoleResponse>(),
        write ("static-roles/{+name}", write_role,       "Creates or updates a static role; creating it gives the IAM user a new access key").response_schema::<AwsStaticRoleResponse>().runs_on(Leader).unsupported(UNSUPPORTED_ROLE_FIELDS).changes_external_system(),
        delete("static-roles/{+name}", delete_role,      "Deletes a static role and the access keys that it has created").response_schema::<()>().runs_on(Leader).changes_external_system(),
        read  ("static-creds/{+name}", read_credentials, "Reads the current access key of a static role").response_schema::<AwsStaticCredentialsResponse>(),
        failures_endpoint("static-roles"),
    ]
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct WriteAwsStaticRoleRequest {
    /// Name of the role.
    name: String,
    /// Name of the existing IAM user. It may have one access key, which the first scheduled
    /// rotation deletes. Cannot be changed later.
    username: String,
    /// Interval between rotations: at least one minute.
    rotation_period: Option<Seconds>,
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct DeleteAwsStaticRoleRequest {
    /// Name of the role.
    name: String,
    /// Deletes the role even if its access keys cannot be deleted. They then remain valid.
    force: bool,
}

#[derive(Default, Serialize, JsonSchema)]
struct AwsStaticRoleResponse {
    /// Name of the role.
    name: String,
    /// Name of the IAM user.
    username: String,
    /// Unique ID of the IAM user.
    id: String,
    /// Interval between rotations, in seconds.
    rotation_period: Seconds,
    /// Always empty: other AWS accounts are not supported.
    assume_role_arn: String,
    /// Always empty: other AWS accounts are not supported.
    assume_role_session_name: String,
    /// Always empty: other AWS accounts are not supported.
    external_id: String,
}

impl AwsStaticRoleResponse {
    fn new(name: &str, role: AwsStaticRole, rotation_period: Seconds) -> Self {
        Self {
            name: name.to_owned(),
            username: role.username,
            id: role.user_id,
            rotation_period,
            ..Self::default()
        }
    }
}

#[derive(Serialize, JsonSchema)]
struct AwsStaticCredentialsResponse {
    /// ID of the current access key.
    access_key: String,
    /// Secret of the current access key.
    secret_key: Secret,
    /// Time of the next rotation, in RFC 3339 format. The key works until the one after it.
    expiration: String,
}

async fn read_role(cx: Cx<'_>, NamePath { name }: NamePath) -> Result<Response, Failure> {
    let role = cx.store.get_or_not_found(&name).await?;
    let timing = credential(&name).timing(cx).await?;
    let response = AwsStaticRoleResponse::new(&name, role, timing.schedule.period);
    credential(&name).respond(cx, response).await
}

async fn read_credentials(cx: Cx<'_>, NamePath { name }: NamePath) -> Result<Response, Failure> {
    let due = credential(&name).timing(cx).await?.due.unwrap_or_default();
    let role: AwsStaticRole = cx.store.get_or_not_found(&name).await?;
    if role.access_key.is_empty() {
        return Err(Failure::Refused(
            "the role's first rotation has not finished".to_owned(),
        ));
    }
    let response = AwsStaticCredentialsResponse {
        access_key: role.access_key,
        secret_key: role.secret_key,
        expiration: rfc3339(due.saturating_mul(1000)),
    };
    credential(&name).respond(cx, response).await
}

async fn write_role(cx: Cx<'_>, request: WriteAwsStaticRoleRequest) -> Result<Response, Failure> {
    let name = &request.name;
    if !is_generic_name(&name.replace('@', "-")) {
        return Err(Failure::unsupported_path());
    }
    let credential = credential(name);
    let lock = credential.lock(cx).await?;
    let period = request
        .rotation_period
        .unwrap_or(credential.timing(cx).await?.schedule.period);
    if period.0 < MIN_PERIOD_SECONDS {
        return Err(Failure::BadRequest(format!(
            "rotation_period must be {MIN_PERIOD_SECONDS} seconds or more"
        )));
    }
    let role = match cx.store.get::<AwsStaticRole>(name).await? {
        None => with_external_timeout(create_role(cx, name, request.username)).await?,
        Some(role) if request.username.is_empty() || request.username == role.username => role,
        Some(_) => {
            return Err(Failure::bad_request(
                "the username of a static role cannot be changed",
            ));
        }
    };
    credential
        .set_schedule(cx, RotationSchedule::every(period))
        .await?;
    let needs_key = role.access_key.is_empty();
    let mut response = Response::from_data(&AwsStaticRoleResponse::new(name, role, period))?;
    if needs_key {
        credential.rotate_locked(cx, &lock).await?;
        let role: AwsStaticRole = cx.store.independent().get_or_not_found(name).await?;
        if !role.unmanaged_key.is_empty() {
            response.warnings.push(format!(
                "The IAM user's existing access key {} will be deleted at the next rotation.",
                role.unmanaged_key
            ));
        }
    }
    Ok(response)
}

/// Buffers a role that has no key yet.
async fn create_role(cx: Cx<'_>, name: &str, username: String) -> Result<AwsStaticRole, Failure> {
    if username.is_empty() {
        return Err(Failure::bad_request("a static role needs a username"));
    }
    let config = AwsEngineConfig::load(cx).await?;
    let user = clients::iam(cx, &config)
        .await?
        .get_user(Some(&username))
        .await?;
    let origin = AwsOrigin::from_config(cx, &config).await?;
    let role = AwsStaticRole {
        username,
        user_id: user.id,
        origin: Some(origin.with_account_of(&user.arn)),
        ..AwsStaticRole::default()
    };
    if let Some(owner) = role.claimed_by(cx).await? {
        return Err(Failure::BadRequest(format!(
            "the IAM user is already managed by the static role {owner:?}"
        )));
    }
    role.store_new(cx, name)?;
    Ok(role)
}

async fn delete_role(
    cx: Cx<'_>,
    DeleteAwsStaticRoleRequest { name, force }: DeleteAwsStaticRoleRequest,
) -> Result<Response, Failure> {
    let _lock = credential(&name).lock(cx).await?;
    let mut response = Response::default();
    let Some(role) = cx.store.get::<AwsStaticRole>(&name).await? else {
        return Ok(response);
    };
    // The keys go first, so that a failure leaves the role to be deleted again.
    match with_external_timeout(Box::pin(delete_keys(cx, &role))).await {
        Err(failure) if force => response.warnings.push(format!(
            "The access keys of the IAM user {:?} may still be valid: {failure}",
            role.username
        )),
        remaining => response.warnings.extend(remaining?.iter().map(|id| {
            format!(
                "The IAM user {:?} still has the access key {id}. Delete it unless it is needed.",
                role.username
            )
        })),
    }
    credential(&name).forget(cx).await?;
    role.remove(cx, &name).await?;
    Ok(response)
}

/// Returns the IDs of the user's other keys. A restore may have made the role forget one of them.
async fn delete_keys(cx: Cx<'_>, role: &AwsStaticRole) -> Result<Vec<String>, Failure> {
    let config = AwsEngineConfig::load(cx).await?;
    let iam = clients::iam(cx, &config).await?;
    if let Err(failure) = origin::confirm(cx, &config, role.origin.as_ref()).await {
        let user = iam.get_user(Some(&role.username)).await;
        if !user.is_ok_and(|user| user.id == role.user_id) {
            return Err(failure);
        }
    }
    let keys = match iam.list_access_keys(&role.username).await {
        Err(error) if error.is_not_found() => {
            origin::require_not_renamed(&iam, &role.username, &role.access_key).await?;
            return Ok(Vec::new());
        }
        keys => keys?,
    };
    let mut ids = Vec::new();
    if role.plan.is_some() {
        ids = AccessKeyPlan::new(role.plan.as_ref(), &keys, &role.access_key, cx.now()).obsolete;
    }
    ids.extend([role.previous_key.clone(), role.access_key.clone()]);
    // An operator may have made one of them the engine's own key.
    ids.retain(|id| !id.is_empty() && *id != iam.0.credentials.access_key_id);
    for id in &ids {
        delete_access_key(&iam, &role.username, id).await?;
    }
    let listed = keys.into_iter().map(|key| key.id);
    Ok(listed.filter(|id| !ids.contains(id)).collect())
}
