//! Logins: verifies an access token, and issues a token for the principal that it names.

use serde_json::Value;
use strongroom_kit::{
    Alias, Answer, Cx, Failure, Grant, Reply as _, case::Case as _, elsewhere, remote::Trust,
};

use super::{
    Role, Settings,
    client::Service,
    login_request::LoginRequest,
    lookup,
    role::{NO_LOCATIONS, Principal, resource_id},
    tenant,
};
use crate::{
    check::require,
    cloud::{self, claim},
    jose::{
        Token,
        keys::Source,
        validity::{self, Expected},
    },
    metadata::texts,
};

/// The claims of a valid token of the tenant.
async fn verify(cx: Cx<'_>, settings: &Settings, jwt: &str) -> Result<Value, Failure> {
    let token = Token::parse(jwt).map_err(|why| Failure::BadRequest(why.to_string()))?;
    let discovered;
    let (issuer, source) = match settings.oidc_discovery_url.as_str() {
        "" => {
            discovered = tenant::discover(&settings.discovery_urls()?, settings.retry()).await?;
            let keys = vec![(discovered.jwks_uri.as_str(), Trust::default())];
            (discovered.issuer.as_str(), Source::Sets(keys))
        }
        url => (url, Source::Provider(url, Trust::default())),
    };
    let claims = cloud::verified(&source, &token).await?;
    let expected = Expected {
        issuer,
        audiences: std::slice::from_ref(&settings.resource),
        ..Expected::default()
    };
    validity::check(&claims, expected, cx.now()).map_err(Failure::bad)?;
    let is_domain_name = settings.tenant_id.contains('.');
    let id = claim(&claims, "/tid");
    require(
        id.eq_ignore_ascii_case(&settings.tenant_id)
            || (is_domain_name && !id.is_empty() && id.eq_ignore_ascii_case(tenant::id_in(issuer))),
        "the token was issued by another tenant",
    )?;
    Ok(claims)
}

/// `signed`, if the client has sent the same; else empty.
fn confirmed<'a>(sent: &str, signed: &'a str) -> &'a str {
    if sent.eq_ignore_ascii_case(signed) {
        signed
    } else {
        ""
    }
}

pub(super) async fn login(cx: Cx<'_>, request: LoginRequest) -> Result<Answer, Failure> {
    let role: Role = cloud::role(cx, &request.role).await?;
    let settings = cx.store.get::<Settings>("").await?;
    let settings = settings.ok_or_else(|| Failure::bad("the auth method is not configured"))?;
    let claims = verify(cx, &settings, request.jwt.reveal()).await?;
    let mut principal = Principal::of(&claims);
    require(!principal.id.is_empty(), "the token has no oid claim")?;
    let mut resource = resource_id(&claims);
    if role.has_resource_bounds() {
        role.admit_identity(&principal)?;
        match Service::resource_manager(cx, &settings).await? {
            Some(service) => {
                let api = service.api();
                resource = elsewhere(Box::pin(lookup::locate(
                    &api,
                    &role,
                    &request,
                    resource,
                    &mut principal,
                )))
                .await?;
            }
            None => require(role.bound_locations.is_empty(), NO_LOCATIONS)?,
        }
    }
    let grant = cloud::grant(cx, &request.role, &role, &principal)?;
    let scale_set = match principal.scale_set.as_str() {
        "" => confirmed(&request.vmss_name, principal.scale_set_name()),
        name => name,
    };
    let app_id = match claim(&claims, "/appid") {
        "" => claim(&claims, "/azp"),
        id => id,
    };
    let mut metadata = texts([
        ("app_id", app_id),
        ("resource_group_name", &principal.resource_group),
        ("resource_id", confirmed(&request.resource_id, resource)),
        ("subscription_id", &principal.subscription),
        ("vm_name", &principal.machine),
        ("vmss_name", scale_set),
    ]);
    let sent = [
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
                .is_some_and(|signed| signed.eq_ignore_ascii_case(value))
    };
    let warnings: Vec<_> = sent
        .into_iter()
        .filter(|(name, value)| !is_confirmed(name, value))
        .map(|(name, _)| format!("{name} is ignored: the access token does not confirm it"))
        .collect();
    metadata.retain(|_, value| !value.is_empty());
    let alias = Alias {
        name: principal.id.clone(),
        metadata: metadata.clone(),
    };
    metadata.insert("role".to_owned(), request.role.fold_case());
    let grant = Grant {
        display_name: principal.id,
        alias: Some(alias),
        group_aliases: principal.groups,
        metadata,
        ..grant
    };
    Ok(warnings.into_iter().fold(grant.answer()?, Answer::warn))
}
