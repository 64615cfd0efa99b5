//! Logins of programs.
//!
//! Two reads find everything, and nothing is written unless the secret id is good for a limited number of logins. Such a login counts only
//! if no other login has used the secret id since it was read: that is what a transaction is.

use schemars::JsonSchema;
use serde::Deserialize;
use strongroom_kit::{Alias, Cx, Failure, Grant, Secret, TokenSettings, addresses, fields::Texts};

use super::{Role, find, place, secret_id::SecretId};
use crate::strict;

/// Credentials for an AppRole login.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct Login {
    /// Role ID of the role to log in with.
    role_id: String,
    /// A secret ID of the role. Required unless the role's `bind_secret_id` is false.
    secret_id: Secret,
}

fn refused() -> Failure {
    Failure::bad("invalid role or secret ID")
}

pub(super) async fn login(
    cx: Cx<'_>,
    Login { role_id, secret_id }: Login,
) -> Result<Grant, Failure> {
    if role_id.trim().is_empty() {
        return Err(Failure::bad("missing role_id"));
    }
    let role = cx.store.get::<Role>(&place(&role_id)?).await?;
    let role = role.ok_or_else(refused)?;
    let secret_id = if role.settings.bind_secret_id {
        Some(use_up(cx, &role, &secret_id).await?)
    } else {
        None
    };
    admit(cx, &role.settings.secret_id_bound_cidrs, "role")?;

    let mut token = role.settings.token_settings();
    let mut metadata = Texts::new();
    if let Some(secret_id) = secret_id {
        metadata = secret_id.metadata;
        if !secret_id.token_bound_cidrs.is_empty() {
            token.bound_cidrs = secret_id.token_bound_cidrs;
        }
    }
    metadata.insert("role_name".to_owned(), role.name.clone());
    Ok(Grant {
        alias: Some(Alias {
            name: role.role_id,
            metadata: metadata.clone(),
        }),
        metadata,
        token,
        internal: Texts::from([("role_name".to_owned(), role.name)]),
        ..Grant::default()
    })
}

/// Whose login it would be.
pub(super) async fn role_name(cx: Cx<'_>, Login { role_id, .. }: Login) -> Result<String, Failure> {
    let role = cx.store.get::<Role>(&place(&role_id)?).await?;
    Ok(role.map_or_else(String::new, |role| role.name))
}

/// What the secret id says, which is good for one login less then.
async fn use_up(cx: Cx<'_>, role: &Role, secret_id: &Secret) -> Result<SecretId, Failure> {
    if secret_id.reveal().trim().is_empty() {
        return Err(Failure::bad("missing secret_id"));
    }
    let mut found = role.find(cx, secret_id).await?.ok_or_else(refused)?;
    if !addresses::within(
        &found.secret_id.cidr_list,
        &role.settings.secret_id_bound_cidrs,
    ) && strict::applies(cx, &role.name).await?
    {
        return Err(Failure::bad(
            "the secret ID's cidr_list is no longer within the role's secret_id_bound_cidrs; issue a new secret ID",
        ));
    }
    admit(cx, &found.secret_id.cidr_list, "secret ID")?;
    match found.secret_id.num_uses {
        0 => {}
        1 => found.destroy(cx),
        uses => {
            found.secret_id.num_uses = uses - 1;
            found.secret_id.updated_ms = cx.request.now_ms;
            cx.store.put(&found.place, &found.secret_id)?;
        }
    }
    Ok(found.secret_id)
}

fn admit(cx: Cx<'_>, blocks: &[String], what: &str) -> Result<(), Failure> {
    let client = cx.request.client;
    if addresses::admit(blocks, client) {
        return Ok(());
    }
    Err(Failure::BadRequest(format!(
        "source address \"{client}\" unauthorized by CIDR restrictions on the {what}"
    )))
}

/// What a login has kept.
#[derive(Deserialize, JsonSchema)]
pub(super) struct Renewal {
    role_name: String,
}

/// A token lives on as its role says now.
pub(super) async fn renew(
    cx: Cx<'_>,
    Renewal { role_name }: Renewal,
) -> Result<TokenSettings, Failure> {
    let gone = || Failure::BadRequest(format!("role {role_name:?} does not exist during renewal"));
    let role = find(cx, &role_name).await?.ok_or_else(gone)?;
    Ok(role.settings.token_settings())
}
