//! Azure login: verifies an access token, and issues a token for the principal that it names.
//! *Bounds* are a role's `bound_*` constraints: on who the principal is (identity), or where it
//! runs (resource).

use serde_json::Value;
use strongroom_kit::{
    Cx, Failure, IntoResponse as _, LoginAlias, LoginGrant, Response, case::Case as _,
    remote::ServerTrust, with_external_timeout,
};

use super::{
    AzureConfig, AzureRole,
    client::AzureApiClient,
    login_request::AzureLoginRequest,
    lookup,
    role::{AzurePrincipal, locations_unverifiable_message, resource_id_claim},
    tenant,
};
use crate::{
    check::require,
    cloud::{self, string_claim},
    jose::{
        UnverifiedJwt,
        keys::JwtKeySource,
        validity::{self, ExpectedClaims},
    },
    metadata::string_map,
};

/// Verifies that the configured tenant issued the access token for the configured resource, and
/// returns its claims.
async fn verify_access_token(
    cx: Cx<'_>,
    config: &AzureConfig,
    jwt: &str,
) -> Result<Value, Failure> {
    let token =
        UnverifiedJwt::parse(jwt).map_err(|error| Failure::BadRequest(error.to_string()))?;
    let discovered;
    let (issuer, source) = match config.oidc_discovery_url.as_str() {
        "" => {
            discovered = tenant::discover(&config.discovery_urls()?, config.retry_policy()).await?;
            let keys = vec![(discovered.jwks_uri.as_str(), ServerTrust::default())];
            (discovered.issuer.as_str(), JwtKeySource::JwksUrls(keys))
        }
        url => (
            url,
            JwtKeySource::OidcDiscovery(url, ServerTrust::default()),
        ),
    };
    let claims = cloud::verify_signature(&source, &token).await?;

    let expected = ExpectedClaims {
        issuer,
        audiences: std::slice::from_ref(&config.resource),
        ..ExpectedClaims::default()
    };
    validity::validate_claims(&claims, expected, cx.now()).map_err(Failure::bad_request)?;

    let is_domain_name = config.tenant_id.contains('.');
    let tenant_id = string_claim(&claims, "/tid");
    require(
        tenant_id.eq_ignore_ascii_case(&config.tenant_id)
            || (is_domain_name
                && !tenant_id.is_empty()
                && tenant_id.eq_ignore_ascii_case(tenant::id_from_issuer(issuer))),
        "the token was issued by another tenant",
    )?;
    Ok(claims)
}

/// Returns `confirmed`, which comes from the access token or from Resource Manager, if the client's
/// `claimed` value equals it ignoring case, or else an empty string.
fn confirmed_if_equal<'a>(claimed: &str, confirmed: &'a str) -> &'a str {
    if claimed.eq_ignore_ascii_case(confirmed) {
        confirmed
    } else {
        ""
    }
}

pub(super) async fn login(cx: Cx<'_>, request: AzureLoginRequest) -> Result<Response, Failure> {
    let role: AzureRole = cloud::require_role(cx, &request.role).await?;
    let config = cx.store.get::<AzureConfig>("").await?;
    let config = config.ok_or_else(|| Failure::bad_request("the auth method is not configured"))?;
    let claims = verify_access_token(cx, &config, request.jwt.reveal()).await?;
    let mut principal = AzurePrincipal::from_claims(&claims);
    require(!principal.id.is_empty(), "the token has no oid claim")?;

    let mut resource_id = resource_id_claim(&claims);
    if role.has_resource_bounds() {
        role.check_identity_bounds(&principal)?;
        match AzureApiClient::resource_manager(cx, &config).await? {
            Some(resource_manager) => {
                let api = resource_manager.api();
                resource_id = with_external_timeout(Box::pin(lookup::confirm_principal_resource(
                    &api,
                    &role,
                    &request,
                    resource_id,
                    &mut principal,
                )))
                .await?;
            }
            None => require(
                role.bound_locations.is_empty(),
                &locations_unverifiable_message(),
            )?,
        }
    }
    let grant = cloud::authorize_login(cx, &request.role, &role, &principal)?;

    let scale_set = match principal.scale_set.as_str() {
        "" => confirmed_if_equal(&request.vmss_name, principal.scale_set_name()),
        name => name,
    };
    let app_id = match string_claim(&claims, "/appid") {
        "" => string_claim(&claims, "/azp"),
        id => id,
    };
    let mut metadata = string_map([
        ("app_id", app_id),
        ("resource_group_name", &principal.resource_group),
        (
            "resource_id",
            confirmed_if_equal(&request.resource_id, resource_id),
        ),
        ("subscription_id", &principal.subscription),
        ("vm_name", &principal.machine),
        ("vmss_name", scale_set),
    ]);

    // Warn about request fields that neither the access token nor Resource Manager confirms.
    let claimed = [
        ("resource_group_name", request.resource_group_name.as_str()),
        ("resource_id", &request.resource_id),
        ("subscription_id", &request.subscription_id),
        match request.vmss_name.as_str() {
            "" => ("vm_name", &request.vm_name),
            name => ("vmss_name", name),
        },
    ];
    let is_confirmed = |name: &str, value: &str| {
        value.is_empty()
            || metadata
                .get(name)
                .is_some_and(|confirmed| confirmed.eq_ignore_ascii_case(value))
    };
    let warnings: Vec<_> = claimed
        .into_iter()
        .filter(|(name, value)| !is_confirmed(name, value))
        .map(|(name, _)| format!("{name} is ignored: the access token does not confirm it"))
        .collect();

    metadata.retain(|_, value| !value.is_empty());
    let alias = LoginAlias {
        name: principal.id.clone(),
        metadata: metadata.clone(),
    };
    metadata.insert("role".to_owned(), request.role.fold_case());
    let grant = LoginGrant {
        display_name: principal.id,
        alias: Some(alias),
        group_aliases: principal.groups,
        metadata,
        ..grant
    };
    Ok(warnings
        .into_iter()
        .fold(grant.answer()?, Response::with_warning))
}
