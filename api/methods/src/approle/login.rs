//! AppRole login and token renewal.
//!
//! A login normally reads only the role and the secret ID's record, and writes only if the secret
//! ID has a limited number of uses. That write is transactional: it commits only if no other login
//! has used the secret ID since it was read. On a mount with lockout, wrong secret IDs are counted
//! for each role. As in Vault, unknown role IDs and other refusals are not.

use schemars::JsonSchema;
use serde::Deserialize;
use strongroom_kit::{
    Cx, Failure, LoginAlias, LoginGrant, Secret, TokenSettings, addresses, fields::StringMap,
    lockout::LockoutAttempt,
};
use strongroom_responses::phrases::WRONG_SECRET_ID;

use super::{AppRole, find_role, role_storage_key, secret_id::SecretIdRecord};
use crate::strict_logins;

/// Credentials for an AppRole login.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct AppRoleLoginRequest {
    /// Role ID of the role to log in with.
    role_id: String,
    /// A secret ID of the role. Required unless the role's `bind_secret_id` is false.
    secret_id: Secret,
}

fn invalid_credentials() -> Failure {
    Failure::bad_request(WRONG_SECRET_ID)
}

pub(super) async fn login(
    cx: Cx<'_>,
    AppRoleLoginRequest { role_id, secret_id }: AppRoleLoginRequest,
) -> Result<Result<LoginGrant, Failure>, Failure> {
    if role_id.trim().is_empty() {
        return Err(Failure::bad_request("missing role_id"));
    }

    let role = cx
        .store
        .get::<AppRole>(&role_storage_key(&role_id)?)
        .await?;
    let role = role.ok_or_else(invalid_credentials)?;
    let attempt = LockoutAttempt::begin(cx, &role.lockout_name(), true).await?;
    let secret_id = if role.settings.bind_secret_id {
        let Some(record) = consume_secret_id(cx, &role, &secret_id).await? else {
            if cx.request.mount.lockout.is_none() {
                return Err(invalid_credentials());
            }
            attempt.record_failure(cx)?;
            // `Ok(Err(…))` rejects the login but commits the failure count.
            return Ok(Err(invalid_credentials()));
        };
        Some(record)
    } else {
        None
    };
    check_source_address(cx, &role.settings.secret_id_bound_cidrs, "role")?;
    attempt.record_success(cx);

    let mut token = role.settings.token_settings();
    let mut metadata = StringMap::new();
    if let Some(secret_id) = secret_id {
        metadata = secret_id.metadata;
        if !secret_id.token_bound_cidrs.is_empty() {
            token.bound_cidrs = secret_id.token_bound_cidrs;
        }
    }
    metadata.insert("role_name".to_owned(), role.name.clone());
    Ok(Ok(LoginGrant {
        alias: Some(LoginAlias {
            name: role.role_id,
            metadata: metadata.clone(),
        }),
        metadata,
        token,
        internal: StringMap::from([("role_name".to_owned(), role.name)]),
        ..LoginGrant::default()
    }))
}

/// Returns the name of the role that a login request is for, or an empty string if the role ID is
/// unknown.
pub(super) async fn resolve_role_name(
    cx: Cx<'_>,
    AppRoleLoginRequest { role_id, .. }: AppRoleLoginRequest,
) -> Result<String, Failure> {
    let role = cx
        .store
        .get::<AppRole>(&role_storage_key(&role_id)?)
        .await?;
    Ok(role.map_or_else(String::new, |role| role.name))
}

/// Validates the secret ID, consumes one use if its uses are limited, and returns its record.
/// Returns `None` if the role has no such secret ID.
async fn consume_secret_id(
    cx: Cx<'_>,
    role: &AppRole,
    secret_id: &Secret,
) -> Result<Option<SecretIdRecord>, Failure> {
    if secret_id.reveal().trim().is_empty() {
        return Err(Failure::bad_request("missing secret_id"));
    }
    let Some(mut entry) = role.find_secret_id(cx, secret_id).await? else {
        return Ok(None);
    };

    // The role's `secret_id_bound_cidrs` may have been narrowed since the secret ID was issued.
    // Version 0.2.0 lacked this check, so it applies only to roles that were marked as strict when
    // they were created or imported.
    if !addresses::is_subset(
        &entry.record.cidr_list,
        &role.settings.secret_id_bound_cidrs,
    ) && strict_logins::applies(cx, &role.name).await?
    {
        return Err(Failure::bad_request(
            "the secret ID's cidr_list is no longer within the role's secret_id_bound_cidrs; \
             issue a new secret ID",
        ));
    }
    check_source_address(cx, &entry.record.cidr_list, "secret ID")?;

    match entry.record.num_uses {
        0 => {}
        1 => entry.destroy(cx),
        uses => {
            entry.record.num_uses = uses - 1;
            entry.record.updated_ms = cx.request.now_ms;
            cx.store.put(&entry.storage_key, &entry.record)?;
        }
    }
    Ok(Some(entry.record))
}

fn check_source_address(cx: Cx<'_>, cidrs: &[String], subject: &str) -> Result<(), Failure> {
    let client = cx.request.client;
    if addresses::allows(cidrs, client) {
        return Ok(());
    }
    Err(Failure::BadRequest(format!(
        "source address \"{client}\" unauthorized by CIDR restrictions on the {subject}"
    )))
}

/// The data that a login stores with its token for renewals.
#[derive(Deserialize, JsonSchema)]
pub(super) struct AppRoleRenewalData {
    role_name: String,
}

/// Renews a token with the role's current token settings.
pub(super) async fn renew(
    cx: Cx<'_>,
    AppRoleRenewalData { role_name }: AppRoleRenewalData,
) -> Result<TokenSettings, Failure> {
    let role_missing =
        || Failure::BadRequest(format!("role {role_name:?} does not exist during renewal"));
    let role = find_role(cx, &role_name).await?.ok_or_else(role_missing)?;
    Ok(role.settings.token_settings())
}
