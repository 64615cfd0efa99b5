//! `oidc/provider/…`: providers and their discovery documents (OpenID Connect Discovery 1.0).

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{Cx, Data, Failure, NamePath, PartialUpdate, PlainJson, Response};
use strongroom_responses::access::IdentityListResponse;

use super::{
    OidcJwksResponse, clients, load_published_key,
    named_key::{DEFAULT_NAME, NamedKey},
    records::{OPENID_SCOPE, OidcClientRecord, OidcProviderRecord, OidcScope},
    signing::OidcSigningAlgorithm,
};
use crate::responses::list_or_not_found;

/// Creates or updates a provider.
pub(crate) async fn write_provider(
    cx: Cx<'_>,
    change: PartialUpdate<OidcProviderRecord>,
) -> Result<Response, Failure> {
    let old = OidcProviderRecord::load(cx.store, &change.name).await?;
    let provider = change.apply_to(old)?;
    for name in &provider.scopes_supported {
        if !strongroom_kit::table::is_generic_name(name)
            || cx.store.get::<OidcScope>(name).await?.is_none()
        {
            return Err(Failure::BadRequest(format!(
                "scope {name:?} does not exist"
            )));
        }
    }
    if !provider.issuer.is_empty() {
        super::check_issuer(&provider.issuer)?;
    }
    cx.store.put(&change.name, &provider)?;
    if !change.has_field("issuer") || provider.issuer.is_empty() {
        return Ok(Response::default());
    }
    strongroom_kit::store::warning(super::ISSUER_CHANGED_WARNING)
}

pub(crate) async fn read_provider(
    cx: Cx<'_>,
    NamePath { name }: NamePath,
) -> Result<Data<OidcProviderRecord>, Failure> {
    let provider = OidcProviderRecord::load(cx.store, &name).await?;
    let provider = provider.ok_or(Failure::NotFound)?;
    provider.with_issuer_url(cx, &name).await.map(Data)
}

/// Filter for the list of OIDC providers.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct ListOidcProvidersRequest {
    /// Lists only the providers that allow this client ID.
    allowed_client_id: String,
}

/// Lists the providers, including the built-in one.
pub(crate) async fn list_providers(
    cx: Cx<'_>,
    params: ListOidcProvidersRequest,
) -> Result<Data<IdentityListResponse<OidcProviderRecord>>, Failure> {
    let mut names = cx.store.names::<OidcProviderRecord>("").await?;
    if !names.iter().any(|name| name == DEFAULT_NAME) {
        names.push(DEFAULT_NAME.to_owned());
    }
    names.sort();

    let page = cx.page()?;
    let mut key_info = BTreeMap::new();
    for name in names.into_iter().filter(|name| *name > page.after) {
        if page.is_full(key_info.len()) {
            break;
        }
        let provider = OidcProviderRecord::load(cx.store, &name).await?;
        let matches_filter = |provider: &OidcProviderRecord| {
            params.allowed_client_id.is_empty() || provider.allows_client(&params.allowed_client_id)
        };
        if let Some(provider) = provider.filter(matches_filter) {
            let response = provider.with_issuer_url(cx, &name).await?;
            key_info.insert(name, response);
        }
    }
    list_or_not_found(key_info.keys().cloned().collect(), key_info).map(Data)
}

pub(crate) async fn delete_provider(
    cx: Cx<'_>,
    NamePath { name }: NamePath,
) -> Result<(), Failure> {
    if name == DEFAULT_NAME {
        return Err(Failure::BadRequest(format!(
            "deletion of OIDC provider {DEFAULT_NAME:?} not allowed"
        )));
    }
    cx.store.remove::<OidcProviderRecord>(&name);
    Ok(())
}

/// The OpenID Connect discovery document of a provider.
#[derive(Serialize, JsonSchema)]
pub(crate) struct OidcProviderDiscoveryResponse {
    /// Issuer identifier: the `iss` claim of tokens.
    issuer: String,
    /// URL of the public keys (JWKS).
    jwks_uri: String,
    /// URL of the browser page at which users authorize a client.
    authorization_endpoint: String,
    /// URL of the token endpoint.
    token_endpoint: String,
    /// URL of the UserInfo endpoint.
    userinfo_endpoint: String,
    /// Always false: the `request` parameter is not supported.
    request_parameter_supported: bool,
    /// Always false: the `request_uri` parameter is not supported.
    request_uri_parameter_supported: bool,
    /// Supported signing algorithms for ID tokens.
    id_token_signing_alg_values_supported: [OidcSigningAlgorithm; 7],
    /// Supported OAuth 2.0 response types.
    response_types_supported: [&'static str; 1],
    /// Scopes that clients may request.
    scopes_supported: Vec<String>,
    /// Always empty: scope templates define the claims.
    claims_supported: [&'static str; 0],
    /// Supported subject identifier types.
    subject_types_supported: [&'static str; 1],
    /// Supported OAuth 2.0 grant types.
    grant_types_supported: [&'static str; 1],
    /// Supported methods of client authentication.
    token_endpoint_auth_methods_supported: [&'static str; 3],
    /// Supported PKCE code challenge methods.
    code_challenge_methods_supported: [&'static str; 2],
}

pub(crate) async fn read_discovery_document(
    cx: Cx<'_>,
    NamePath { name }: NamePath,
) -> Result<PlainJson<OidcProviderDiscoveryResponse>, Failure> {
    let provider = OidcProviderRecord::load(cx.store, &name).await?;
    let provider = provider.ok_or(Failure::NotFound)?;
    let issuer = provider.issuer(cx, &name).await?;
    let host = provider.base_url(cx).await?;
    let mut scopes = provider.scopes_supported;
    scopes.push(OPENID_SCOPE.to_owned());

    Ok(PlainJson(OidcProviderDiscoveryResponse {
        jwks_uri: [&issuer, "/.well-known/keys"].concat(),
        authorization_endpoint: [
            &host,
            "/ui/vault/",
            cx.request.mounts.namespace_path(),
            "identity/oidc/provider/",
            &name,
            "/authorize",
        ]
        .concat(),
        token_endpoint: [&issuer, "/token"].concat(),
        userinfo_endpoint: [&issuer, "/userinfo"].concat(),
        issuer,
        request_parameter_supported: false,
        request_uri_parameter_supported: false,
        id_token_signing_alg_values_supported: OidcSigningAlgorithm::ALL,
        response_types_supported: ["code"],
        scopes_supported: scopes,
        claims_supported: [],
        subject_types_supported: ["public"],
        grant_types_supported: ["authorization_code"],
        token_endpoint_auth_methods_supported: [
            "none",
            "client_secret_basic",
            "client_secret_post",
        ],
        code_challenge_methods_supported: ["S256", "plain"],
    }))
}

/// Returns the public keys of all clients that may use the provider.
pub(crate) async fn read_jwks(
    cx: Cx<'_>,
    NamePath { name }: NamePath,
) -> Result<PlainJson<OidcJwksResponse>, Failure> {
    let provider = OidcProviderRecord::load(cx.store, &name).await?;
    let provider = provider.ok_or(Failure::NotFound)?;
    let clients = clients::load_clients(cx.store).await?.into_iter();
    let clients = clients.map(|(_, client)| client);
    let mut names: Vec<_> = clients
        .filter(|client: &OidcClientRecord| provider.allows_client(&client.client_id))
        .map(|client| client.key)
        .collect();
    names.sort();
    names.dedup();

    let mut keys = Vec::new();
    for name in names {
        let key = NamedKey::load(cx.store, &name).await?;
        for id in key.iter().flat_map(NamedKey::public_key_ids) {
            let key = load_published_key(cx, id).await?;
            keys.extend(key.map(|key| key.jwk));
        }
    }
    Ok(PlainJson(OidcJwksResponse { keys }))
}
