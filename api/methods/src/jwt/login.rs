//! Logins with a token that the client has.

use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::Value;
use strongroom_kit::{
    Cx, Failure, Grant, Secret, TokenSettings, addresses, case::Case as _, fields::Texts,
};

use super::{
    claims,
    keys::{self, VerifyError},
    providers, role, settings,
};
use crate::{
    jose::{
        Token,
        validity::{self, Expected},
    },
    strict,
};

/// Credentials for a JWT login.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct Login {
    /// Name of the role to log in with. Empty uses the mount's `default_role`.
    role: String,
    /// The signed JWT.
    jwt: Secret,
    /// Access token with which the user's groups are fetched from Microsoft Graph. Used only with the provider `azure`.
    distributed_claim_access_token: Secret,
}

/// The role of a login that asks for `name`.
pub(super) async fn role(
    cx: Cx<'_>,
    settings: &settings::Settings,
    name: &str,
) -> Result<(String, role::Settings), Failure> {
    let name = if name.is_empty() {
        &settings.default_role
    } else {
        name
    }
    .fold_case();
    if name.is_empty() {
        return Err(Failure::bad("missing role"));
    }
    let missing = || Failure::BadRequest(format!("role {name:?} could not be found"));
    let role = role::find(cx, &name).await?.ok_or_else(missing)?;
    Ok((name, role))
}

pub(super) async fn login(
    cx: Cx<'_>,
    Login {
        role,
        jwt,
        distributed_claim_access_token,
    }: Login,
) -> Result<Grant, Failure> {
    let settings = settings::need(cx).await?;
    let (name, role) = self::role(cx, &settings, &role).await?;
    if role.role_type == "oidc" {
        return Err(Failure::bad("role with oidc role_type is not allowed"));
    }
    if settings.is_for_people() && strict::applies(cx, "config").await? {
        return Err(Failure::bad(
            "a mount with oidc_client_id accepts only OIDC logins; use another mount for JWT logins",
        ));
    }
    if jwt.reveal().trim().is_empty() {
        return Err(Failure::bad("missing token"));
    }
    if !addresses::admit(&role.token_bound_cidrs, cx.request.client) {
        return Err(Failure::Denied);
    }
    let claims = verified(cx, &settings, &role, jwt.reveal()).await?;
    if role.bound_audiences.is_empty() && !validity::audiences(&claims).is_empty() {
        return Err(Failure::bad(
            "the JWT has an audience claim, so the role needs bound_audiences",
        ));
    }
    grant(
        cx,
        &settings,
        claims,
        (name, &role),
        &distributed_claim_access_token,
    )
    .await
}

async fn verified(
    cx: Cx<'_>,
    settings: &settings::Settings,
    role: &role::Settings,
    jwt: &str,
) -> Result<Value, Failure> {
    let invalid = |why: &str| Failure::BadRequest(format!("error validating token: {why}"));
    let unsigned = |why: String| invalid(&format!("error verifying token signature: {why}"));
    let token = Token::parse(jwt).map_err(|error| unsigned(error.to_string()))?;
    if !settings.takes(token.algorithm) {
        return Err(invalid(
            "invalid algorithm (alg) header parameter: token signed with unexpected algorithm",
        ));
    }
    let claims = signed_claims(settings, &token, unsigned).await?;
    let expected = Expected {
        issuer: &settings.bound_issuer,
        subject: &role.bound_subject,
        audiences: &role.bound_audiences,
        leeways: role.leeways(),
        may_be_undated: false,
    };
    validity::check(&claims, expected, cx.now()).map_err(invalid)?;
    Ok(claims)
}

/// The claims of `token`, if a key of the mount has signed it. `refuse` creates the error for a token that is at fault.
pub(super) async fn signed_claims(
    settings: &settings::Settings,
    token: &Token<'_>,
    refuse: impl FnOnce(String) -> Failure,
) -> Result<Value, Failure> {
    keys::verify(&settings.source(), token)
        .await
        .map_err(|error| match error {
            VerifyError::UnknownKey => refuse(error.to_string()),
            VerifyError::Unavailable => {
                Failure::Away(format!("error verifying token signature: {error}"))
            }
        })
}

/// What whoever `claims` are about gets from the role, if that is for them. `access_token` is the user's, and may be empty.
pub(super) async fn grant(
    cx: Cx<'_>,
    settings: &settings::Settings,
    mut claims: Value,
    (name, role): (String, &role::Settings),
    access_token: &Secret,
) -> Result<Grant, Failure> {
    let groups = Box::pin(providers::fetch(
        cx,
        settings,
        role,
        &mut claims,
        access_token,
    ))
    .await?;
    let identity = claims::identity(&claims, &name, role, groups).map_err(Failure::BadRequest)?;
    claims::check(&claims, role)
        .map_err(|why| Failure::BadRequest(format!("error validating claims: {why}")))?;
    Ok(Grant {
        display_name: identity.alias.name.clone(),
        metadata: identity.alias.metadata.clone(),
        alias: Some(identity.alias),
        group_aliases: identity.groups,
        token: role.token_settings(),
        internal: Texts::from([("role".to_owned(), name)]),
    })
}

/// Whose login it would be.
pub(super) async fn role_name(cx: Cx<'_>, Login { role, .. }: Login) -> Result<String, Failure> {
    let settings: settings::Settings = cx.store.get("").await?.unwrap_or_default();
    match self::role(cx, &settings, &role).await {
        Ok((name, _)) => Ok(name),
        Err(Failure::BadRequest(_)) => Ok(String::new()),
        Err(failure) => Err(failure),
    }
}

/// What a login has kept.
#[derive(Deserialize, JsonSchema)]
pub(super) struct Renewal {
    role: String,
}

/// A token lives on as its role says now.
pub(super) async fn renew(cx: Cx<'_>, Renewal { role }: Renewal) -> Result<TokenSettings, Failure> {
    let gone = || Failure::BadRequest(format!("role {role} does not exist during renewal"));
    let settings = role::find(cx, &role).await?.ok_or_else(gone)?;
    Ok(settings.token_settings())
}
