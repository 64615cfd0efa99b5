//! Login with a JWT that the client presents, and token renewal.

use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::Value;
use strongroom_kit::{
    Cx, Failure, LoginGrant, Secret, TokenSettings, addresses, case::Case as _, fields::StringMap,
};

use super::{
    claims,
    keys::{self, JwtSignatureError},
    providers, role, settings,
};
use crate::{
    jose::{
        UnverifiedJwt,
        validity::{self, ExpectedClaims},
    },
    strict_logins,
};

/// Credentials for a JWT login.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct JwtLoginRequest {
    /// Name of the role to log in with. Empty uses the mount's `default_role`.
    role: String,
    /// The signed JWT.
    jwt: Secret,
    /// Access token with which the user's groups are fetched from Microsoft Graph. Used only with
    /// the provider `azure`.
    distributed_claim_access_token: Secret,
}

/// Loads the role `name`, or the mount's default role if `name` is empty, and returns it with its
/// normalized name.
pub(super) async fn resolve_role(
    cx: Cx<'_>,
    config: &settings::JwtAuthConfig,
    name: &str,
) -> Result<(String, role::JwtRole), Failure> {
    let name = if name.is_empty() {
        &config.default_role
    } else {
        name
    }
    .fold_case();
    if name.is_empty() {
        return Err(Failure::bad_request("missing role"));
    }
    let missing = || Failure::BadRequest(format!("role {name:?} could not be found"));
    let role = role::find_role(cx, &name).await?.ok_or_else(missing)?;
    Ok((name, role))
}

pub(super) async fn login(
    cx: Cx<'_>,
    JwtLoginRequest {
        role,
        jwt,
        distributed_claim_access_token,
    }: JwtLoginRequest,
) -> Result<LoginGrant, Failure> {
    let config = settings::require_config(cx).await?;
    let (name, role) = self::resolve_role(cx, &config, &role).await?;
    if role.role_type == "oidc" {
        return Err(Failure::bad_request(
            "role with oidc role_type is not allowed",
        ));
    }
    // Version 0.2.0 lacked this check, so by default it applies only to a configuration that a
    // later version created or imported: see `strict_logins.rs`.
    if config.is_oidc_enabled() && strict_logins::applies(cx, "config").await? {
        return Err(Failure::bad_request(
            "a mount with oidc_client_id accepts only OIDC logins; use another mount for JWT \
             logins",
        ));
    }
    if jwt.reveal().trim().is_empty() {
        return Err(Failure::bad_request("missing token"));
    }
    if !addresses::allows(&role.token_bound_cidrs, cx.request.client) {
        return Err(Failure::Denied);
    }

    let claims = verify_jwt(cx, &config, &role, jwt.reveal()).await?;
    if role.bound_audiences.is_empty() && !validity::audiences(&claims).is_empty() {
        return Err(Failure::bad_request(
            "the JWT has an audience claim, so the role needs bound_audiences",
        ));
    }
    build_grant(
        cx,
        &config,
        claims,
        (name, &role),
        &distributed_claim_access_token,
    )
    .await
}

async fn verify_jwt(
    cx: Cx<'_>,
    config: &settings::JwtAuthConfig,
    role: &role::JwtRole,
    jwt: &str,
) -> Result<Value, Failure> {
    let invalid = |reason: &str| Failure::BadRequest(format!("error validating token: {reason}"));
    let invalid_signature =
        |reason: String| invalid(&format!("error verifying token signature: {reason}"));
    let token = UnverifiedJwt::parse(jwt).map_err(|error| invalid_signature(error.to_string()))?;
    if !config.allows_algorithm(token.algorithm) {
        return Err(invalid(
            "invalid algorithm (alg) header parameter: token signed with unexpected algorithm",
        ));
    }
    let claims = verify_signature(config, &token, invalid_signature).await?;
    let expected = ExpectedClaims {
        issuer: &config.bound_issuer,
        subject: &role.bound_subject,
        audiences: &role.bound_audiences,
        leeways: role.leeways(),
        allows_missing_time_claims: false,
    };
    validity::validate_claims(&claims, expected, cx.now()).map_err(invalid)?;
    Ok(claims)
}

/// Returns the claims of `token` if a key of the mount signed it. `reject` creates the error for an
/// invalid signature.
pub(super) async fn verify_signature(
    config: &settings::JwtAuthConfig,
    token: &UnverifiedJwt<'_>,
    reject: impl FnOnce(String) -> Failure,
) -> Result<Value, Failure> {
    keys::verify_signature(&config.key_source(), token)
        .await
        .map_err(|error| match error {
            JwtSignatureError::UnknownKey => reject(error.to_string()),
            JwtSignatureError::Unavailable => {
                Failure::Away(format!("error verifying token signature: {error}"))
            }
        })
}

/// Checks the role's bound claims and returns the grant for the user in `claims`. `access_token` is
/// the user's, and may be empty.
pub(super) async fn build_grant(
    cx: Cx<'_>,
    config: &settings::JwtAuthConfig,
    mut claims: Value,
    (name, role): (String, &role::JwtRole),
    access_token: &Secret,
) -> Result<LoginGrant, Failure> {
    let groups = Box::pin(providers::fetch_groups_and_claims(
        cx,
        config,
        role,
        &mut claims,
        access_token,
    ))
    .await?;

    let identity =
        claims::extract_identity(&claims, &name, role, groups).map_err(Failure::BadRequest)?;
    claims::check_bound_claims(&claims, role)
        .map_err(|reason| Failure::BadRequest(format!("error validating claims: {reason}")))?;
    Ok(LoginGrant {
        display_name: identity.alias.name.clone(),
        metadata: identity.alias.metadata.clone(),
        alias: Some(identity.alias),
        group_aliases: identity.groups,
        token: role.token_settings(),
        internal: StringMap::from([("role".to_owned(), name)]),
    })
}

/// Returns the name of the role that a login request is for, or an empty string if it does not
/// exist.
pub(super) async fn resolve_role_name(
    cx: Cx<'_>,
    JwtLoginRequest { role, .. }: JwtLoginRequest,
) -> Result<String, Failure> {
    let config: settings::JwtAuthConfig = cx.store.get("").await?.unwrap_or_default();
    match self::resolve_role(cx, &config, &role).await {
        Ok((name, _)) => Ok(name),
        Err(Failure::BadRequest(_)) => Ok(String::new()),
        Err(failure) => Err(failure),
    }
}

/// The data that a login stores with its token for renewals.
#[derive(Deserialize, JsonSchema)]
pub(super) struct JwtRenewalData {
    role: String,
}

/// Renews a token with the role's current token settings.
pub(super) async fn renew(
    cx: Cx<'_>,
    JwtRenewalData { role }: JwtRenewalData,
) -> Result<TokenSettings, Failure> {
    let role_missing = || Failure::BadRequest(format!("role {role} does not exist during renewal"));
    let stored_role = role::find_role(cx, &role).await?.ok_or_else(role_missing)?;
    Ok(stored_role.token_settings())
}
