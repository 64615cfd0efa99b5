//! `oidc/provider/…/authorize`, `token`, `userinfo`: the authorization code flow, by which a user
//! logs in to a client (OpenID Connect Core 1.0; RFC 7636).
//!
//! 1. A page in the user's browser requests an authorization code for the client, with the user's
//!    token (`authorize`).
//! 2. The browser passes the code to the client, which authenticates and exchanges it for an ID
//!    token and an access token (`token`).
//! 3. With the access token the client can request the user's current claims (`userinfo`).
//!
//! Invariants
//! - A code is valid once, for five minutes, and only for the client that it was issued to. An
//!   exchange that fails a check of the code also consumes it.
//! - An access token lets its bearer read the claims of one entity at `userinfo`, and grants
//!   nothing else on this server. It is signed, not stored.

use aws_lc_rs::constant_time;
use base64::{
    Engine as _,
    prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD},
};
use percent_encoding::percent_decode_str;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use strongroom_kit::{
    Cx, Envelope, Failure, Response, Secret, StoredRecord, Transaction, crypto::Sha256, random,
    response,
};
use strongroom_responses::access::{OAuthErrorBody, OidcAuthorizeResponse};

use super::{
    NamedKey, UnverifiedOidcToken, load_published_key,
    records::{OPENID_SCOPE, OidcClientRecord, OidcProviderRecord, OidcScope},
    resolve_identity, template,
};
use crate::ResolvedIdentity;

/// How long an authorization code is valid.
const CODE_TTL_SECS: u64 = 300;

/// The request that an authorization code was issued for. Stored under the code's hash, in one
/// folder for each five minutes of expiry time, so that unused codes can be found and deleted.
#[derive(Serialize, Deserialize)]
struct AuthorizationCodeRecord {
    provider: String,
    client_id: String,
    redirect_uri: String,
    entity_id: String,
    scopes: Vec<String>,
    nonce: String,
    /// The method and value of the PKCE code challenge (RFC 7636).
    challenge: Option<(String, String)>,
    /// When the user logged in. Set only if the request had a `max_age`.
    auth_time: Option<u64>,
    /// When the code expires, in seconds since the Unix epoch.
    #[serde(rename = "until")]
    expires_at: u64,
}

impl StoredRecord for AuthorizationCodeRecord {
    const FOLDER: &str = "oidc-code";
}

fn code_record_name(code: &str, expires_at: u64) -> String {
    let hash = hex::encode(Sha256::digest(code));
    format!("{}/{hash}", expires_at / CODE_TTL_SECS)
}

/// An OAuth 2.0 error response (RFC 6749).
struct OAuthProtocolError {
    status: u16,
    code: &'static str,
    description: String,
}

fn oauth_error(code: &'static str, description: &str) -> OAuthProtocolError {
    OAuthProtocolError {
        status: if code == "invalid_client" || code == "invalid_token" {
            401
        } else {
            400
        },
        code,
        description: description.to_owned(),
    }
}

fn invalid_request(description: &str) -> OAuthProtocolError {
    oauth_error("invalid_request", description)
}

/// A protocol error is returned as a plain JSON object, not in Vault's format. The request's writes
/// are still committed, so a code stays consumed.
enum OidcFlowError {
    Protocol(OAuthProtocolError),
    Failure(Failure),
}

impl From<OAuthProtocolError> for OidcFlowError {
    fn from(error: OAuthProtocolError) -> Self {
        Self::Protocol(error)
    }
}

impl From<Failure> for OidcFlowError {
    fn from(failure: Failure) -> Self {
        Self::Failure(failure)
    }
}

fn to_response(
    outcome: Result<impl Serialize, OidcFlowError>,
    state: Option<&str>,
) -> Result<Response, Failure> {
    let (status, data) = match outcome {
        Ok(body) => (200, response::to_json_bytes(&body)?),
        Err(OidcFlowError::Failure(failure)) => return Err(failure),
        Err(OidcFlowError::Protocol(protocol_error)) => {
            let error_body = OAuthErrorBody {
                error: protocol_error.code,
                error_description: &protocol_error.description,
                state,
            };
            (protocol_error.status, response::to_json_bytes(&error_body)?)
        }
    };
    Ok(Response {
        data: Some(data),
        envelope: Envelope::None,
        status: Some(status),
        ..Response::default()
    })
}

/// An OIDC authorization request.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct OidcAuthorizeRequest {
    /// Name of the OIDC provider.
    name: String,
    /// Client ID of the application.
    client_id: String,
    /// Space-separated scopes to request. Must include `openid`.
    scope: String,
    /// URI to which the user is redirected. Must be one of the client's `redirect_uris`.
    redirect_uri: String,
    /// OAuth 2.0 response type. Only the authorization code flow is supported.
    #[schemars(extend("enum" = ["code"]))]
    response_type: String,
    /// Opaque value that is returned unchanged in the response.
    state: String,
    /// Value that is returned in the `nonce` claim of the ID token.
    nonce: String,
    /// Maximum time since the user logged in, in seconds.
    max_age: Option<i64>,
    /// PKCE code challenge, of 43 to 128 characters. Required for public clients.
    code_challenge: String,
    /// Method by which the PKCE code challenge was derived.
    #[schemars(extend("enum" = ["S256", "plain"], "default" = "plain"))]
    code_challenge_method: String,
}

/// Issues an authorization code.
pub(crate) async fn authorize(
    cx: Cx<'_>,
    params: OidcAuthorizeRequest,
) -> Result<Response, Failure> {
    let code = issue_code(cx, &params).await;
    let response = code.map(|code| OidcAuthorizeResponse {
        code,
        state: params.state.clone(),
    });
    to_response(response, Some(&params.state))
}

async fn issue_code(cx: Cx<'_>, params: &OidcAuthorizeRequest) -> Result<Secret, OidcFlowError> {
    let store = cx.store;
    let provider = OidcProviderRecord::load(store, &params.name).await?;
    let provider = provider.ok_or_else(|| invalid_request("provider not found"))?;

    if params.client_id.is_empty() {
        return Err(oauth_error("invalid_client_id", "client_id parameter is required").into());
    }
    let client = OidcClientRecord::load_by_id(store, &params.client_id).await?;
    let client = client
        .ok_or_else(|| oauth_error("invalid_client_id", "client with client_id not found"))?;
    if params.redirect_uri.is_empty() {
        return Err(invalid_request("redirect_uri parameter is required").into());
    }
    if !client
        .redirect_uris
        .iter()
        .any(|uri| redirect_uri_matches(uri, &params.redirect_uri))
    {
        let description = "redirect_uri is not allowed for the client";
        return Err(oauth_error("invalid_redirect_uri", description).into());
    }
    if !provider.allows_client(&client.client_id) {
        let description = "client is not authorized to use the provider";
        return Err(oauth_error("unauthorized_client", description).into());
    }

    let scopes: Vec<_> = params.scope.split_whitespace().collect();
    if !scopes.contains(&OPENID_SCOPE) {
        return Err(invalid_request("scope parameter must contain the \"openid\" value").into());
    }
    match params.response_type.as_str() {
        "code" => {}
        "" => return Err(invalid_request("response_type parameter is required").into()),
        _ => {
            let description = "unsupported response_type value";
            return Err(oauth_error("unsupported_response_type", description).into());
        }
    }
    let challenge = pkce_challenge(params, &client)?;

    let caller = cx.request.caller;
    let denied = |description| oauth_error("access_denied", description);
    let identity = resolve_identity(store, caller.map_or("", |caller| caller.entity_id)).await?;
    let identity =
        identity.ok_or_else(|| denied("identity entity must be associated with the request"))?;
    if !client.allows_entity(store, &identity).await? {
        return Err(denied("identity entity not authorized by client assignment").into());
    }

    let login_time = caller.map_or(0, |caller| caller.since_ms / 1000);
    if let Some(max_age) = params.max_age {
        let max_age = u64::try_from(max_age).ok().filter(|age| *age > 0);
        let max_age =
            max_age.ok_or_else(|| invalid_request("max_age must be greater than zero"))?;
        if cx.now().saturating_sub(login_time) > max_age {
            let description = "active re-authentication is required by max_age";
            return Err(oauth_error("max_age_violation", description).into());
        }
    }

    delete_expired_codes(store, cx.now()).await?;
    let code = random::base62(32).map_err(Failure::from)?;
    let expires_at = cx.now() + CODE_TTL_SECS;
    let is_supported = |scope: &&str| {
        provider
            .scopes_supported
            .iter()
            .any(|supported_scope| supported_scope == scope)
    };
    let record = AuthorizationCodeRecord {
        provider: params.name.clone(),
        client_id: client.client_id,
        redirect_uri: params.redirect_uri.clone(),
        entity_id: identity.entity.id,
        scopes: scopes
            .into_iter()
            .filter(is_supported)
            .map(str::to_owned)
            .collect(),
        nonce: params.nonce.clone(),
        challenge,
        auth_time: params.max_age.map(|_| login_time),
        expires_at,
    };
    store.put(&code_record_name(&code, expires_at), &record)?;
    Ok(Secret::from(code.to_string()))
}

/// Whether `requested` matches the allowed redirect URI. A loopback URI may have any port (RFC
/// 8252).
fn redirect_uri_matches(allowed: &str, requested: &str) -> bool {
    let loopback_parts = |uri: &str| {
        let rest = uri.strip_prefix("http://")?;
        let end = rest.find('/').unwrap_or(rest.len());
        let (host, path) = rest.split_at_checked(end)?;
        let host = ["127.0.0.1", "[::1]", "localhost"]
            .into_iter()
            .find(|name| {
                let port = host.strip_prefix(name);
                port.is_some_and(|port| {
                    let port = port.strip_prefix(':').or(port.is_empty().then_some("0"));
                    port.is_some_and(|port| port.parse::<u16>().is_ok())
                })
            })?;
        Some((host, path.to_owned()))
    };
    allowed == requested
        || loopback_parts(allowed).is_some_and(|allowed| Some(allowed) == loopback_parts(requested))
}

fn pkce_challenge(
    params: &OidcAuthorizeRequest,
    client: &OidcClientRecord,
) -> Result<Option<(String, String)>, OAuthProtocolError> {
    if params.code_challenge.is_empty() {
        return match client.client_secret {
            Some(_) => Ok(None),
            None => Err(invalid_request("PKCE is required for public clients")),
        };
    }
    let method = match params.code_challenge_method.as_str() {
        "" => "plain",
        method @ ("plain" | "S256") => method,
        _ => return Err(invalid_request("invalid code_challenge_method")),
    };
    if !(43..=128).contains(&params.code_challenge.len()) {
        return Err(invalid_request("invalid code_challenge"));
    }
    Ok(Some((method.to_owned(), params.code_challenge.clone())))
}

/// Deletes expired codes, up to a thousand from each folder.
async fn delete_expired_codes(store: &Transaction<'_>, now: u64) -> Result<(), Failure> {
    for folder in store.names::<AuthorizationCodeRecord>("").await? {
        let expiry_window = folder.trim_end_matches('/').parse::<u64>();
        if expiry_window.is_ok_and(|expiry_window| expiry_window < now / CODE_TTL_SECS) {
            for hash in store
                .names::<AuthorizationCodeRecord>(&folder)
                .await?
                .iter()
                .take(1000)
            {
                store.remove::<AuthorizationCodeRecord>(&format!("{folder}{hash}"));
            }
        }
    }
    Ok(())
}

/// An OIDC token request.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct OidcTokenRequest {
    /// Name of the OIDC provider.
    name: String,
    /// OAuth 2.0 grant type.
    #[schemars(extend("enum" = ["authorization_code"]))]
    grant_type: String,
    /// Authorization code from the `authorize` endpoint. Valid once, for five minutes.
    code: Secret,
    /// Redirect URI of the authorization request.
    redirect_uri: String,
    /// PKCE code verifier. Required if the authorization request had a code challenge.
    code_verifier: Secret,
    /// Client ID, unless the client uses HTTP Basic authentication.
    client_id: String,
    /// Client secret of a confidential client, unless it uses HTTP Basic authentication.
    client_secret: Secret,
}

#[derive(Serialize)]
struct OidcTokenResponse {
    access_token: Secret,
    expires_in: u64,
    id_token: Secret,
    token_type: &'static str,
}

/// Exchanges an authorization code for an ID token and an access token.
pub(crate) async fn token(cx: Cx<'_>, params: OidcTokenRequest) -> Result<Response, Failure> {
    to_response(exchange_code(cx, &params).await, None)
}

/// The client ID and secret, from HTTP Basic authentication or else from the request's fields.
fn client_credentials(cx: Cx<'_>, params: &OidcTokenRequest) -> (String, Secret) {
    let header = cx.request.authorization.split_once(' ');
    let basic = header.filter(|(scheme, _)| scheme.eq_ignore_ascii_case("basic"));
    let decoded = basic
        .and_then(|(_, text)| BASE64_STANDARD.decode(text.trim()).ok())
        .and_then(|bytes| String::from_utf8(bytes).ok())
        .map(Secret::from);
    let id_and_secret = decoded
        .as_ref()
        .and_then(|text| text.reveal().split_once(':'));
    match id_and_secret {
        // RFC 6749, 2.3.1: both are form-encoded.
        Some((id, secret)) => {
            let text = |text| percent_decode_str(text).decode_utf8_lossy().into_owned();
            (text(id), Secret::from(text(secret)))
        }
        None => (params.client_id.clone(), params.client_secret.clone()),
    }
}

fn constant_time_eq(a: &str, b: &str) -> bool {
    constant_time::verify_slices_are_equal(a.as_bytes(), b.as_bytes()).is_ok()
}

async fn authenticate_client(
    cx: Cx<'_>,
    params: &OidcTokenRequest,
) -> Result<OidcClientRecord, OidcFlowError> {
    let (id, secret) = client_credentials(cx, params);
    if id.is_empty() {
        return Err(invalid_request("client_id parameter is required").into());
    }
    let failed = || oauth_error("invalid_client", "client failed to authenticate");
    let client = OidcClientRecord::load_by_id(cx.store, &id)
        .await?
        .ok_or_else(failed)?;
    match &client.client_secret {
        Some(expected) if !constant_time_eq(expected.reveal(), secret.reveal()) => {
            Err(failed().into())
        }
        _ => Ok(client),
    }
}

async fn exchange_code(
    cx: Cx<'_>,
    params: &OidcTokenRequest,
) -> Result<OidcTokenResponse, OidcFlowError> {
    let store = cx.store;
    let provider = OidcProviderRecord::load(store, &params.name).await?;
    let provider = provider.ok_or_else(|| invalid_request("provider not found"))?;
    let client = authenticate_client(cx, params).await?;
    if !provider.allows_client(&client.client_id) {
        let description = "client is not authorized to use the provider";
        return Err(oauth_error("unauthorized_client", description).into());
    }

    if params.grant_type != "authorization_code" {
        let description = "unsupported grant_type or parameter is empty value";
        return Err(oauth_error("unsupported_grant_type", description).into());
    }
    let presented_code = params.code.reveal();
    if presented_code.is_empty() {
        return Err(invalid_request("code parameter is required").into());
    }
    if params.redirect_uri.is_empty() {
        return Err(invalid_request("redirect_uri parameter is required").into());
    }

    let reject = |description| oauth_error("invalid_grant", description);
    let code = consume_code(store, presented_code, cx.now()).await?;
    let code = code.ok_or_else(|| reject("authorization grant is invalid or expired"))?;
    if code.client_id != client.client_id {
        return Err(reject("authorization code was not issued to the client").into());
    }
    if code.provider != params.name {
        return Err(reject("authorization code was not issued by the provider").into());
    }
    if code.redirect_uri != params.redirect_uri {
        let description = "redirect_uri differs from that of the authorization request";
        return Err(reject(description).into());
    }
    check_pkce_verifier(&code, params.code_verifier.reveal())?;

    let identity = resolve_identity(store, &code.entity_id)
        .await?
        .filter(|identity| !identity.entity.disabled)
        .ok_or_else(|| reject("identity entity associated with the request not found"))?;
    if !client.allows_entity(store, &identity).await? {
        let description = "identity entity not authorized by client assignment";
        return Err(oauth_error("access_denied", description).into());
    }

    issue_tokens(cx, &provider, &client, &code, presented_code, &identity).await
}

/// Deletes the code, so that it can be used only once. Returns its record unless it has expired.
async fn consume_code(
    store: &Transaction<'_>,
    presented_code: &str,
    now: u64,
) -> Result<Option<AuthorizationCodeRecord>, Failure> {
    for expires_at in [now, now + CODE_TTL_SECS] {
        let record_name = code_record_name(presented_code, expires_at);
        if let Some(code) = store.get::<AuthorizationCodeRecord>(&record_name).await? {
            store.remove::<AuthorizationCodeRecord>(&record_name);
            return Ok(Some(code).filter(|code| code.expires_at > now));
        }
    }
    Ok(None)
}

fn check_pkce_verifier(
    code: &AuthorizationCodeRecord,
    verifier: &str,
) -> Result<(), OAuthProtocolError> {
    let Some((method, challenge)) = &code.challenge else {
        return match verifier {
            "" => Ok(()),
            _ => Err(invalid_request(
                "unexpected code_verifier for token exchange",
            )),
        };
    };
    if verifier.is_empty() {
        return Err(invalid_request("expected code_verifier for token exchange"));
    }
    let computed = match method.as_str() {
        "S256" => BASE64_URL_SAFE_NO_PAD.encode(Sha256::digest(verifier)),
        _ => verifier.to_owned(),
    };
    if constant_time_eq(&computed, challenge) {
        return Ok(());
    }
    let description = "invalid code_verifier for token exchange";
    Err(oauth_error("invalid_grant", description))
}

/// Renders the claims of those `scopes` that the provider supports.
async fn scope_claims(
    cx: Cx<'_>,
    provider: &OidcProviderRecord,
    scopes: &[String],
    identity: &ResolvedIdentity,
) -> Result<Map<String, Value>, OidcFlowError> {
    let mut claims = Map::new();
    for name in scopes
        .iter()
        .filter(|name| provider.scopes_supported.contains(name))
    {
        let Some(scope) = cx.store.get::<OidcScope>(name).await? else {
            continue;
        };
        for (name, value) in template::render_claims(&scope.template, identity, cx.now())? {
            if claims.insert(name, value).is_some() {
                let description = "the requested scopes define the same claim more than once";
                return Err(oauth_error("invalid_scope", description).into());
            }
        }
    }
    Ok(claims)
}

#[derive(Serialize)]
struct OidcIdTokenClaims<'a> {
    iss: &'a str,
    sub: &'a str,
    aud: &'a str,
    exp: u64,
    iat: u64,
    namespace: &'a str,
    at_hash: String,
    c_hash: String,
    #[serde(skip_serializing_if = "str::is_empty")]
    nonce: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    auth_time: Option<u64>,
    /// The claims of the requested scopes.
    #[serde(flatten)]
    extra_claims: Map<String, Value>,
}

/// The claims of an access token.
#[derive(Serialize, Deserialize)]
struct OidcAccessTokenClaims {
    iss: String,
    /// The URL of the `userinfo` endpoint. This distinguishes it from an ID token or identity
    /// token, whose audience is a client ID.
    aud: String,
    sub: String,
    client_id: String,
    scope: Vec<String>,
    exp: u64,
}

async fn issue_tokens(
    cx: Cx<'_>,
    provider: &OidcProviderRecord,
    client: &OidcClientRecord,
    code: &AuthorizationCodeRecord,
    presented_code: &str,
    identity: &ResolvedIdentity,
) -> Result<OidcTokenResponse, OidcFlowError> {
    let key = NamedKey::load(cx.store, &client.key).await?;
    let mut key = key
        .filter(|key| key.allows_client(&client.client_id))
        .ok_or_else(|| {
            oauth_error(
                "unauthorized_client",
                "client is not authorized to use the key",
            )
        })?;

    let issuer = provider.issuer(cx, &code.provider).await?;
    let now = cx.now();
    // A token cannot be verified for longer than the key's `verification_ttl`.
    let access_token_ttl = client.access_token_ttl.min(key.verification_ttl).0;
    let signer = key
        .rotate_if_due(cx.store, &client.key, cx.request.now_ms)
        .await?;

    let access = OidcAccessTokenClaims {
        aud: [&issuer, "/userinfo"].concat(),
        iss: issuer.clone(),
        sub: identity.entity.id.clone(),
        client_id: client.client_id.clone(),
        scope: code.scopes.clone(),
        exp: now.saturating_add(access_token_ttl),
    };
    let access = signer.sign(&access).await?;

    let id_token_ttl = client.id_token_ttl.min(key.verification_ttl).0;
    let claims = OidcIdTokenClaims {
        iss: &issuer,
        sub: &identity.entity.id,
        aud: &client.client_id,
        exp: now.saturating_add(id_token_ttl),
        iat: now,
        namespace: cx.request.mounts.namespace_id(),
        at_hash: signer.left_half_hash(access.reveal()),
        c_hash: signer.left_half_hash(presented_code),
        nonce: &code.nonce,
        auth_time: code.auth_time,
        extra_claims: scope_claims(cx, provider, &code.scopes, identity).await?,
    };
    let id_token = signer.sign(&claims).await?;
    Ok(OidcTokenResponse {
        access_token: access,
        expires_in: access_token_ttl,
        id_token,
        token_type: "Bearer",
    })
}

/// Selects an OIDC provider.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct OidcProviderPath {
    /// Name of the OIDC provider.
    name: String,
}

#[derive(Serialize)]
struct OidcUserInfoResponse {
    sub: String,
    /// The claims of the access token's scopes.
    #[serde(flatten)]
    extra_claims: Map<String, Value>,
}

/// Returns the current claims of the entity that an access token was issued for.
pub(crate) async fn user_info(
    cx: Cx<'_>,
    OidcProviderPath { name }: OidcProviderPath,
) -> Result<Response, Failure> {
    to_response(load_user_info(cx, &name).await, None)
}

async fn load_user_info(cx: Cx<'_>, name: &str) -> Result<OidcUserInfoResponse, OidcFlowError> {
    let store = cx.store;
    let reject = |description| oauth_error("invalid_token", description);
    let provider = OidcProviderRecord::load(store, name).await?;
    let provider = provider.ok_or_else(|| invalid_request("provider not found"))?;

    let header = cx.request.authorization.split_once(' ');
    let bearer = header.filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer"));
    let (_, token) = bearer.ok_or_else(|| reject("access token must be sent as a Bearer token"))?;
    let invalid_token =
        || reject("access token is malformed, expired or not issued by this provider");
    let token = UnverifiedOidcToken::parse(token.trim()).ok_or_else(invalid_token)?;
    let key = load_published_key(cx, &token.key_id)
        .await?
        .ok_or_else(invalid_token)?;
    let claims: OidcAccessTokenClaims = token.claims(&key).ok_or_else(invalid_token)?;
    let issuer = provider.issuer(cx, name).await?;
    let is_valid = claims.iss == issuer
        && claims.aud == [&issuer, "/userinfo"].concat()
        && claims.exp > cx.now();
    if !is_valid {
        return Err(invalid_token().into());
    }

    let client = OidcClientRecord::load_by_id(store, &claims.client_id)
        .await?
        .filter(|client| provider.allows_client(&client.client_id))
        .ok_or_else(|| oauth_error("access_denied", "client not found"))?;
    let identity = resolve_identity(store, &claims.sub).await?;
    let identity = identity
        .filter(|identity| !identity.entity.disabled)
        .ok_or_else(invalid_token)?;
    if !client.allows_entity(store, &identity).await? {
        let description = "identity entity not authorized by client assignment";
        return Err(oauth_error("access_denied", description).into());
    }

    let extra_claims = scope_claims(cx, &provider, &claims.scope, &identity).await?;
    let sub = identity.entity.id;
    Ok(OidcUserInfoResponse { sub, extra_claims })
}
