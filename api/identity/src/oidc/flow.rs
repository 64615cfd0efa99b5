//! `oidc/provider/…/authorize`, `token`, `userinfo`: how a user logs in to a program (OpenID Connect Core 1.0, code flow; RFC 7636).
//!
//! 1. A user who has a token here has a code made for the program (`authorize`). A page in their browser does so.
//! 2. The browser takes the code to the program, which shows it with its own secret (`token`), and is told who they are.
//! 3. With the access token that comes with it the program can ask again (`userinfo`).
//!
//! Invariants
//! - A code is good once, for five minutes, for the program that it was made for; also if what comes with it is wrong.
//! - An access token says who may ask about whom, and is good for nothing else here. It is signed, not stored.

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
    Answer, Cx, Envelope, Failure, Kept, Secret, Transaction, answer, crypto::Sha256, made,
};

use super::{
    NamedKey, Unchecked, known_key,
    records::{Client, OPENID, Provider, Scope},
    standing_of, template,
};
use crate::Standing;

/// Seconds for which a code is good.
const GOOD: u64 = 300;

/// What a code stands for. In folders by the time until when it is good, so that what nobody fetched is found.
#[derive(Serialize, Deserialize)]
struct Code {
    provider: String,
    client_id: String,
    redirect_uri: String,
    entity_id: String,
    scopes: Vec<String>,
    nonce: String,
    /// Method and value (RFC 7636).
    challenge: Option<(String, String)>,
    /// When they logged in; only if the program has asked for a `max_age`.
    auth_time: Option<u64>,
    /// Seconds since the Unix epoch.
    until: u64,
}

impl Kept for Code {
    const FOLDER: &str = "oidc-code";
}

fn place(code: &str, until: u64) -> String {
    let hash = hex::encode(Sha256::digest(code));
    format!("{}/{hash}", until / GOOD)
}

/// A mistake, as programs want it (RFC 6749).
struct Mistake {
    status: u16,
    error: &'static str,
    description: String,
}

fn mistake(error: &'static str, description: &str) -> Mistake {
    Mistake {
        status: if error == "invalid_client" || error == "invalid_token" {
            401
        } else {
            400
        },
        error,
        description: description.to_owned(),
    }
}

fn invalid(description: &str) -> Mistake {
    mistake("invalid_request", description)
}

/// Either is answered with a JSON object without an envelope. What was written meanwhile stays: a code is used up.
enum Stop {
    Mistake(Mistake),
    Failure(Failure),
}

impl From<Mistake> for Stop {
    fn from(mistake: Mistake) -> Self {
        Self::Mistake(mistake)
    }
}

impl From<Failure> for Stop {
    fn from(failure: Failure) -> Self {
        Self::Failure(failure)
    }
}

#[derive(Serialize)]
struct Refusal<'a> {
    error: &'a str,
    error_description: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    state: Option<&'a str>,
}

fn finish(outcome: Result<impl Serialize, Stop>, state: Option<&str>) -> Result<Answer, Failure> {
    let (status, data) = match outcome {
        Ok(given) => (200, answer::text(&given)?),
        Err(Stop::Failure(failure)) => return Err(failure),
        Err(Stop::Mistake(mistake)) => {
            let refusal = Refusal {
                error: mistake.error,
                error_description: &mistake.description,
                state,
            };
            (mistake.status, answer::text(&refusal)?)
        }
    };
    Ok(Answer {
        data: Some(data),
        envelope: Envelope::None,
        status: Some(status),
        ..Answer::default()
    })
}

/// An OIDC authorization request.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct Authorize {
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

#[derive(Serialize)]
struct Authorized {
    code: Secret,
    state: String,
}

/// Makes a code.
pub(crate) async fn authorize(cx: Cx<'_>, ask: Authorize) -> Result<Answer, Failure> {
    let code = code_for(cx, &ask).await;
    let given = code.map(|code| Authorized {
        code,
        state: ask.state.clone(),
    });
    finish(given, Some(&ask.state))
}

async fn code_for(cx: Cx<'_>, ask: &Authorize) -> Result<Secret, Stop> {
    let store = cx.store;
    let provider = Provider::get(store, &ask.name).await?;
    let provider = provider.ok_or_else(|| invalid("provider not found"))?;
    if ask.client_id.is_empty() {
        return Err(mistake("invalid_client_id", "client_id parameter is required").into());
    }
    let client = Client::by_id(store, &ask.client_id).await?;
    let client =
        client.ok_or_else(|| mistake("invalid_client_id", "client with client_id not found"))?;
    if ask.redirect_uri.is_empty() {
        return Err(invalid("redirect_uri parameter is required").into());
    }
    if !client
        .redirect_uris
        .iter()
        .any(|uri| is_same(uri, &ask.redirect_uri))
    {
        let why = "redirect_uri is not allowed for the client";
        return Err(mistake("invalid_redirect_uri", why).into());
    }
    if !provider.is_for(&client.client_id) {
        let why = "client is not authorized to use the provider";
        return Err(mistake("unauthorized_client", why).into());
    }
    let scopes: Vec<_> = ask.scope.split_whitespace().collect();
    if !scopes.contains(&OPENID) {
        return Err(invalid("scope parameter must contain the \"openid\" value").into());
    }
    match ask.response_type.as_str() {
        "code" => {}
        "" => return Err(invalid("response_type parameter is required").into()),
        _ => {
            let why = "unsupported response_type value";
            return Err(mistake("unsupported_response_type", why).into());
        }
    }
    let challenge = challenge(ask, &client)?;
    let caller = cx.request.caller;
    let denied = |why| mistake("access_denied", why);
    let who = standing_of(store, caller.map_or("", |caller| caller.entity_id)).await?;
    let who = who.ok_or_else(|| denied("identity entity must be associated with the request"))?;
    if !client.is_for(store, &who).await? {
        return Err(denied("identity entity not authorized by client assignment").into());
    }
    let since = caller.map_or(0, |caller| caller.since_ms / 1000);
    if let Some(max_age) = ask.max_age {
        let max_age = u64::try_from(max_age).ok().filter(|age| *age > 0);
        let max_age = max_age.ok_or_else(|| invalid("max_age must be greater than zero"))?;
        if cx.now().saturating_sub(since) > max_age {
            let why = "active re-authentication is required by max_age";
            return Err(mistake("max_age_violation", why).into());
        }
    }
    forget_old(store, cx.now()).await?;
    let code = made::base62(32).map_err(Failure::from)?;
    let until = cx.now() + GOOD;
    let supported = |scope: &&str| provider.scopes_supported.iter().any(|its| its == scope);
    let kept = Code {
        provider: ask.name.clone(),
        client_id: client.client_id,
        redirect_uri: ask.redirect_uri.clone(),
        entity_id: who.entity.id,
        scopes: scopes
            .into_iter()
            .filter(supported)
            .map(str::to_owned)
            .collect(),
        nonce: ask.nonce.clone(),
        challenge,
        auth_time: ask.max_age.map(|_| since),
        until,
    };
    store.put(&place(&code, until), &kept)?;
    Ok(Secret::from(code.to_string()))
}

/// Whether `wanted` is the URI that an operator has allowed. On the program's own machine it may listen on any port (RFC 8252).
fn is_same(allowed: &str, wanted: &str) -> bool {
    let parts = |uri: &str| {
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
    allowed == wanted || parts(allowed).is_some_and(|allowed| Some(allowed) == parts(wanted))
}

fn challenge(ask: &Authorize, client: &Client) -> Result<Option<(String, String)>, Mistake> {
    if ask.code_challenge.is_empty() {
        return match client.client_secret {
            Some(_) => Ok(None),
            None => Err(invalid("PKCE is required for public clients")),
        };
    }
    let method = match ask.code_challenge_method.as_str() {
        "" => "plain",
        method @ ("plain" | "S256") => method,
        _ => return Err(invalid("invalid code_challenge_method")),
    };
    if !(43..=128).contains(&ask.code_challenge.len()) {
        return Err(invalid("invalid code_challenge"));
    }
    Ok(Some((method.to_owned(), ask.code_challenge.clone())))
}

/// Removes codes that nobody has fetched, a thousand at a time.
async fn forget_old(store: &Transaction<'_>, now: u64) -> Result<(), Failure> {
    for folder in store.names::<Code>("").await? {
        let number = folder.trim_end_matches('/').parse::<u64>();
        if number.is_ok_and(|number| number < now / GOOD) {
            for hash in store.names::<Code>(&folder).await?.iter().take(1000) {
                store.remove::<Code>(&format!("{folder}{hash}"));
            }
        }
    }
    Ok(())
}

/// An OIDC token request.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct Exchange {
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
struct Tokens {
    access_token: Secret,
    expires_in: u64,
    id_token: Secret,
    token_type: &'static str,
}

/// Gives a program its tokens.
pub(crate) async fn token(cx: Cx<'_>, ask: Exchange) -> Result<Answer, Failure> {
    finish(exchange(cx, &ask).await, None)
}

/// Who it says it is, and its secret.
fn credentials(cx: Cx<'_>, ask: &Exchange) -> (String, Secret) {
    let header = cx.request.authorization.split_once(' ');
    let basic = header.filter(|(scheme, _)| scheme.eq_ignore_ascii_case("basic"));
    let decoded = basic.and_then(|(_, text)| BASE64_STANDARD.decode(text.trim()).ok());
    let decoded = decoded.and_then(|bytes| String::from_utf8(bytes).ok());
    let decoded = decoded.map(Secret::from);
    let both = decoded
        .as_ref()
        .and_then(|text| text.reveal().split_once(':'));
    match both {
        // RFC 6749, 2.3.1: both are encoded as in a form.
        Some((id, secret)) => {
            let text = |text| percent_decode_str(text).decode_utf8_lossy().into_owned();
            (text(id), Secret::from(text(secret)))
        }
        None => (ask.client_id.clone(), ask.client_secret.clone()),
    }
}

fn is_equal(a: &str, b: &str) -> bool {
    constant_time::verify_slices_are_equal(a.as_bytes(), b.as_bytes()).is_ok()
}

async fn authenticated(cx: Cx<'_>, ask: &Exchange) -> Result<Client, Stop> {
    let (id, secret) = credentials(cx, ask);
    if id.is_empty() {
        return Err(invalid("client_id parameter is required").into());
    }
    let failed = || mistake("invalid_client", "client failed to authenticate");
    let client = Client::by_id(cx.store, &id).await?.ok_or_else(failed)?;
    match &client.client_secret {
        Some(own) if !is_equal(own.reveal(), secret.reveal()) => Err(failed().into()),
        _ => Ok(client),
    }
}

async fn exchange(cx: Cx<'_>, ask: &Exchange) -> Result<Tokens, Stop> {
    let store = cx.store;
    let provider = Provider::get(store, &ask.name).await?;
    let provider = provider.ok_or_else(|| invalid("provider not found"))?;
    let client = authenticated(cx, ask).await?;
    if !provider.is_for(&client.client_id) {
        let why = "client is not authorized to use the provider";
        return Err(mistake("unauthorized_client", why).into());
    }
    if ask.grant_type != "authorization_code" {
        let why = "unsupported grant_type or parameter is empty value";
        return Err(mistake("unsupported_grant_type", why).into());
    }
    let shown = ask.code.reveal();
    if shown.is_empty() {
        return Err(invalid("code parameter is required").into());
    }
    if ask.redirect_uri.is_empty() {
        return Err(invalid("redirect_uri parameter is required").into());
    }
    let refused = |why| mistake("invalid_grant", why);
    let code = used_up(store, shown, cx.now()).await?;
    let code = code.ok_or_else(|| refused("authorization grant is invalid or expired"))?;
    if code.client_id != client.client_id {
        return Err(refused("authorization code was not issued to the client").into());
    }
    if code.provider != ask.name {
        return Err(refused("authorization code was not issued by the provider").into());
    }
    if code.redirect_uri != ask.redirect_uri {
        let why = "redirect_uri differs from that of the authorization request";
        return Err(refused(why).into());
    }
    check_verifier(&code, ask.code_verifier.reveal())?;
    let who = standing_of(store, &code.entity_id).await?;
    let who = who.filter(|who| !who.entity.disabled);
    let who =
        who.ok_or_else(|| refused("identity entity associated with the request not found"))?;
    if !client.is_for(store, &who).await? {
        let why = "identity entity not authorized by client assignment";
        return Err(mistake("access_denied", why).into());
    }
    tokens(cx, &provider, &client, &code, shown, &who).await
}

/// Takes the code out: it is good once.
async fn used_up(store: &Transaction<'_>, shown: &str, now: u64) -> Result<Option<Code>, Failure> {
    for until in [now, now + GOOD] {
        let place = place(shown, until);
        if let Some(code) = store.get::<Code>(&place).await? {
            store.remove::<Code>(&place);
            return Ok(Some(code).filter(|code| code.until > now));
        }
    }
    Ok(None)
}

fn check_verifier(code: &Code, verifier: &str) -> Result<(), Mistake> {
    let Some((method, challenge)) = &code.challenge else {
        return match verifier {
            "" => Ok(()),
            _ => Err(invalid("unexpected code_verifier for token exchange")),
        };
    };
    if verifier.is_empty() {
        return Err(invalid("expected code_verifier for token exchange"));
    }
    let hashed = match method.as_str() {
        "S256" => BASE64_URL_SAFE_NO_PAD.encode(Sha256::digest(verifier)),
        _ => verifier.to_owned(),
    };
    if is_equal(&hashed, challenge) {
        return Ok(());
    }
    let why = "invalid code_verifier for token exchange";
    Err(mistake("invalid_grant", why))
}

/// What programs learn besides who it is.
async fn more(
    cx: Cx<'_>,
    provider: &Provider,
    scopes: &[String],
    who: &Standing,
) -> Result<Map<String, Value>, Stop> {
    let mut more = Map::new();
    for name in scopes
        .iter()
        .filter(|name| provider.scopes_supported.contains(name))
    {
        let Some(scope) = cx.store.get::<Scope>(name).await? else {
            continue;
        };
        for (name, value) in template::fill(&scope.template, who, cx.now())? {
            if more.insert(name, value).is_some() {
                let why = "the requested scopes define the same claim more than once";
                return Err(mistake("invalid_scope", why).into());
            }
        }
    }
    Ok(more)
}

#[derive(Serialize)]
struct IdClaims<'a> {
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
    #[serde(flatten)]
    more: Map<String, Value>,
}

/// What an access token says.
#[derive(Serialize, Deserialize)]
struct Access {
    iss: String,
    /// Where it is good: `userinfo`. An identity token has a program there.
    aud: String,
    sub: String,
    client_id: String,
    scope: Vec<String>,
    exp: u64,
}

async fn tokens(
    cx: Cx<'_>,
    provider: &Provider,
    client: &Client,
    code: &Code,
    shown: &str,
    who: &Standing,
) -> Result<Tokens, Stop> {
    let key = NamedKey::get(cx.store, &client.key).await?;
    let mut key = key
        .filter(|key| key.is_for(&client.client_id))
        .ok_or_else(|| {
            mistake(
                "unauthorized_client",
                "client is not authorized to use the key",
            )
        })?;
    let issuer = provider.issuer(cx, &code.provider).await?;
    let now = cx.now();
    // Nobody can check it for longer.
    let lasts = client.access_token_ttl.min(key.verification_ttl).0;
    let signer = key.signer(cx.store, &client.key, cx.request.now_ms).await?;
    let access = Access {
        aud: [&issuer, "/userinfo"].concat(),
        iss: issuer.clone(),
        sub: who.entity.id.clone(),
        client_id: client.client_id.clone(),
        scope: code.scopes.clone(),
        exp: now.saturating_add(lasts),
    };
    let access = signer.sign(&access).await?;
    let ttl = client.id_token_ttl.min(key.verification_ttl).0;
    let claims = IdClaims {
        iss: &issuer,
        sub: &who.entity.id,
        aud: &client.client_id,
        exp: now.saturating_add(ttl),
        iat: now,
        namespace: cx.request.mounts.namespace_id(),
        at_hash: signer.half_hash(access.reveal()),
        c_hash: signer.half_hash(shown),
        nonce: &code.nonce,
        auth_time: code.auth_time,
        more: more(cx, provider, &code.scopes, who).await?,
    };
    let id_token = signer.sign(&claims).await?;
    Ok(Tokens {
        access_token: access,
        expires_in: lasts,
        id_token,
        token_type: "Bearer",
    })
}

/// Selects an OIDC provider.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct Named {
    /// Name of the OIDC provider.
    name: String,
}

#[derive(Serialize)]
struct Known {
    sub: String,
    #[serde(flatten)]
    more: Map<String, Value>,
}

/// Tells a program who somebody is, now.
pub(crate) async fn user_info(cx: Cx<'_>, Named { name }: Named) -> Result<Answer, Failure> {
    finish(known(cx, &name).await, None)
}

async fn known(cx: Cx<'_>, name: &str) -> Result<Known, Stop> {
    let store = cx.store;
    let refused = |why| mistake("invalid_token", why);
    let provider = Provider::get(store, name).await?;
    let provider = provider.ok_or_else(|| invalid("provider not found"))?;
    let header = cx.request.authorization.split_once(' ');
    let bearer = header.filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer"));
    let (_, token) =
        bearer.ok_or_else(|| refused("access token must be sent as a Bearer token"))?;
    let wrong = || refused("access token is malformed, expired or not issued by this provider");
    let token = Unchecked::parse(token.trim()).ok_or_else(wrong)?;
    let key = known_key(cx, &token.key).await?.ok_or_else(wrong)?;
    let access: Access = token.claims(&key).ok_or_else(wrong)?;
    let issuer = provider.issuer(cx, name).await?;
    let is_good = access.iss == issuer
        && access.aud == [&issuer, "/userinfo"].concat()
        && access.exp > cx.now();
    if !is_good {
        return Err(wrong().into());
    }
    let client = Client::by_id(store, &access.client_id).await?;
    let client = client.filter(|client| provider.is_for(&client.client_id));
    let client = client.ok_or_else(|| mistake("access_denied", "client not found"))?;
    let who = standing_of(store, &access.sub).await?;
    let who = who.filter(|who| !who.entity.disabled).ok_or_else(wrong)?;
    if !client.is_for(store, &who).await? {
        let why = "identity entity not authorized by client assignment";
        return Err(mistake("access_denied", why).into());
    }
    let more = more(cx, &provider, &access.scope, &who).await?;
    let sub = who.entity.id;
    Ok(Known { sub, more })
}
