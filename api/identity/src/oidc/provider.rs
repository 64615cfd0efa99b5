//! `oidc/provider/…`: providers and their discovery documents (OpenID Connect Discovery 1.0).

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{Answer, Change, Cx, Data, Failure, Name, Plain};

use super::{
    PublicKeys, clients, known_key,
    named_key::{DEFAULT, NamedKey},
    records::{Client, OPENID, Provider, Scope},
    signing::Algorithm,
};
use crate::views::Listed;

/// Makes or changes one.
pub(crate) async fn change(cx: Cx<'_>, change: Change<Provider>) -> Result<Answer, Failure> {
    let old = Provider::get(cx.store, &change.name).await?;
    let provider = change.onto(old)?;
    for name in &provider.scopes_supported {
        if !strongroom_kit::table::is_name(name) || cx.store.get::<Scope>(name).await?.is_none() {
            return Err(Failure::BadRequest(format!(
                "scope {name:?} does not exist"
            )));
        }
    }
    if !provider.issuer.is_empty() {
        super::check_issuer(&provider.issuer)?;
    }
    cx.store.put(&change.name, &provider)?;
    if !change.names("issuer") || provider.issuer.is_empty() {
        return Ok(Answer::default());
    }
    strongroom_kit::store::warning(super::OTHER_ISSUER)
}

/// Shows one.
pub(crate) async fn show(cx: Cx<'_>, Name { name }: Name) -> Result<Data<Provider>, Failure> {
    let provider = Provider::get(cx.store, &name).await?;
    let provider = provider.ok_or(Failure::NotFound)?;
    provider.shown(cx, &name).await.map(Data)
}

/// Filter for the list of OIDC providers.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct Filter {
    /// Lists only the providers that allow this client ID.
    allowed_client_id: String,
}

/// Lists.
pub(crate) async fn names(cx: Cx<'_>, ask: Filter) -> Result<Data<Listed<Provider>>, Failure> {
    let mut names = cx.store.names::<Provider>("").await?;
    if !names.iter().any(|name| name == DEFAULT) {
        names.push(DEFAULT.to_owned());
    }
    names.sort();
    let page = cx.page()?;
    let mut views = BTreeMap::new();
    for name in names.into_iter().filter(|name| *name > page.after) {
        if page.is_full(views.len()) {
            break;
        }
        let provider = Provider::get(cx.store, &name).await?;
        let wanted = |provider: &Provider| {
            ask.allowed_client_id.is_empty() || provider.is_for(&ask.allowed_client_id)
        };
        if let Some(provider) = provider.filter(wanted) {
            let view = provider.shown(cx, &name).await?;
            views.insert(name, view);
        }
    }
    Listed::new(views.keys().cloned().collect(), views).map(Data)
}

/// Removes one.
pub(crate) async fn remove(cx: Cx<'_>, Name { name }: Name) -> Result<(), Failure> {
    if name == DEFAULT {
        return Err(Failure::BadRequest(format!(
            "deletion of OIDC provider {DEFAULT:?} not allowed"
        )));
    }
    cx.store.remove::<Provider>(&name);
    Ok(())
}

/// The OpenID Connect discovery document of a provider.
#[derive(Serialize, JsonSchema)]
pub(crate) struct Discovery {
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
    id_token_signing_alg_values_supported: [Algorithm; 7],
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

/// Tells them.
pub(crate) async fn discovery(
    cx: Cx<'_>,
    Name { name }: Name,
) -> Result<Plain<Discovery>, Failure> {
    let provider = Provider::get(cx.store, &name).await?;
    let provider = provider.ok_or(Failure::NotFound)?;
    let (issuer, host) = (provider.issuer(cx, &name).await?, provider.host(cx).await?);
    let mut scopes = provider.scopes_supported;
    scopes.push(OPENID.to_owned());
    Ok(Plain(Discovery {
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
        id_token_signing_alg_values_supported: Algorithm::ALL,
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

/// Tells them what tokens are checked with: the keys of all programs that may use the provider.
pub(crate) async fn public_keys(
    cx: Cx<'_>,
    Name { name }: Name,
) -> Result<Plain<PublicKeys>, Failure> {
    let provider = Provider::get(cx.store, &name).await?;
    let provider = provider.ok_or(Failure::NotFound)?;
    let clients = clients::all(cx.store).await?.into_iter();
    let clients = clients.map(|(_, client)| client);
    let mut names: Vec<_> = clients
        .filter(|client: &Client| provider.is_for(&client.client_id))
        .map(|client| client.key)
        .collect();
    names.sort();
    names.dedup();
    let mut keys = Vec::new();
    for name in names {
        let key = NamedKey::get(cx.store, &name).await?;
        for id in key.iter().flat_map(NamedKey::ids) {
            let key = known_key(cx, id).await?;
            keys.extend(key.map(|key| key.jwk));
        }
    }
    Ok(Plain(PublicKeys { keys }))
}
