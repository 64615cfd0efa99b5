//! `oidc/…`: signed identity tokens that third parties can verify (OpenID Connect).

mod clients;
mod flow;
#[cfg(test)]
mod flow_tests;
pub(super) mod import;
mod jwk;
mod keys;
mod named_key;
mod provider;
mod records;
mod roles;
mod signing;
mod successor;
mod template;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use strongroom_kit::{
    Answer, Cx, Data, Endpoint, Failure, Kept, Name, Plain, Secret, Transaction, Unsupported,
    delete, exists, list, names, read, remove, show, write,
};

use self::{
    named_key::NamedKey,
    records::{Assignment, Client, Provider, Scope},
    roles::Role,
    signing::{Algorithm, PublicKey, Unchecked},
};
use super::{
    records::{Entity, by_id},
    standing,
};

pub(crate) fn rows() -> impl Iterator<Item = Endpoint> {
    token_rows().into_iter().chain(provider_rows())
}

const ONE_FLOW: &str = "every client uses the authorization code flow";
const CLIENT: &[Unsupported] = &[
    Unsupported::refused("authorization_code", ONE_FLOW).default_is("true"),
    Unsupported::refused("client_credentials", ONE_FLOW),
];
const TOKEN: &[Unsupported] = &[Unsupported::ignored(
    "scope",
    "the scopes are those of the authorization request",
)];

/// For programs that let people log in through this server.
#[rustfmt::skip]
fn provider_rows() -> impl IntoIterator<Item = Endpoint> {
    [
        list  ("oidc/provider",                           provider::names,        "Lists OIDC providers"),
        read  ("oidc/provider/{name}",                    provider::show,         "Reads an OIDC provider"),
        write ("oidc/provider/{name}",                    provider::change,       "Creates or updates an OIDC provider").creates_unless(exists::<Provider>),
        delete("oidc/provider/{name}",                    provider::remove,       "Deletes an OIDC provider"),
        read  ("oidc/provider/{name}/.well-known/openid-configuration", provider::discovery, "Returns the OpenID Connect discovery document of a provider").for_anybody(),
        read  ("oidc/provider/{name}/.well-known/keys",   provider::public_keys,  "Returns the public keys (JWKS) that verify a provider's tokens").for_anybody(),
        read  ("oidc/provider/{name}/authorize",          flow::authorize,        "Issues an authorization code for the caller's entity"),
        write ("oidc/provider/{name}/authorize",          flow::authorize,        "Issues an authorization code for the caller's entity"),
        write ("oidc/provider/{name}/token",              flow::token,            "Exchanges an authorization code for an ID token and an access token").for_anybody().unsupported(TOKEN),
        read  ("oidc/provider/{name}/userinfo",           flow::user_info,        "Returns the claims of the entity that an access token was issued for").for_anybody(),
        write ("oidc/provider/{name}/userinfo",           flow::user_info,        "Returns the claims of the entity that an access token was issued for").for_anybody().only_reads(),
        list  ("oidc/client",                             clients::names,         "Lists OIDC clients"),
        read  ("oidc/client/{name}",                      clients::show,          "Reads an OIDC client, including its client secret"),
        write ("oidc/client/{name}",                      clients::change,        "Creates or updates an OIDC client").creates_unless(exists::<Client>).unsupported(CLIENT),
        delete("oidc/client/{name}",                      clients::remove,        "Deletes an OIDC client"),
        list  ("oidc/assignment",                         clients::assignments,   "Lists OIDC assignments"),
        read  ("oidc/assignment/{name}",                  clients::assigned,      "Reads an OIDC assignment"),
        write ("oidc/assignment/{name}",                  clients::assign,        "Creates or updates an OIDC assignment: the entities and groups that may log in to a client").creates_unless(exists::<Assignment>),
        delete("oidc/assignment/{name}",                  clients::unassign,      "Deletes an OIDC assignment"),
        list  ("oidc/scope",                              names::<Scope>,         "Lists OIDC scopes"),
        read  ("oidc/scope/{name}",                       show::<Scope>,          "Reads an OIDC scope"),
        write ("oidc/scope/{name}",                       clients::change_scope,  "Creates or updates an OIDC scope and its claims template").creates_unless(exists::<Scope>),
        delete("oidc/scope/{name}",                       clients::remove_scope,  "Deletes an OIDC scope"),
    ]
}

#[rustfmt::skip]
fn token_rows() -> impl IntoIterator<Item = Endpoint> {
    [
        read  ("oidc/config",                             show_config,    "Reads the issuer URL of identity tokens"),
        write ("oidc/config",                             change_config,  "Sets the issuer URL of identity tokens"),
        list  ("oidc/key",                                keys::names,    "Lists named signing keys"),
        read  ("oidc/key/{name}",                         keys::show,     "Reads the settings of a named signing key"),
        write ("oidc/key/{name}",                         keys::change,   "Creates or updates a named signing key").creates_unless(keys::exists),
        delete("oidc/key/{name}",                         keys::remove,   "Deletes a named signing key; its tokens can no longer be verified"),
        write ("oidc/key/{name}/rotate",                  keys::rotate,   "Rotates a named signing key immediately").rotates_key(),
        list  ("oidc/role",                               names::<Role>,  "Lists identity token roles"),
        read  ("oidc/role/{name}",                        show::<Role>,   "Reads an identity token role"),
        write ("oidc/role/{name}",                        roles::change,  "Creates or updates an identity token role").creates_unless(exists::<Role>),
        delete("oidc/role/{name}",                        remove::<Role>, "Deletes an identity token role"),
        read  ("oidc/token/{name}",                       token,          "Generates a signed identity token for the caller's entity"),
        write ("oidc/introspect",                         introspect,     "Verifies an identity token, and that its entity exists and is enabled"),
        read  ("oidc/.well-known/openid-configuration",   discovery,      "Returns the OpenID Connect discovery document for identity tokens").for_anybody(),
        read  ("oidc/.well-known/keys",                   public_keys,    "Returns the public keys (JWKS) that verify identity tokens").for_anybody(),
    ]
}

/// Configuration of identity tokens.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
struct Config {
    /// Scheme, host and optional port for the `iss` claim, such as `https://vault.example.com:8200`. If empty, the claim is only a path.
    issuer: String,
}

impl Kept for Config {
    const FOLDER: &str = "oidc-config";
}

async fn show_config(cx: Cx<'_>, (): ()) -> Result<Answer, Failure> {
    let config = cx.store.get::<Config>("").await?.unwrap_or_default();
    let answer = Answer::of(&config)?;
    if config.issuer.is_empty() {
        return Ok(answer.warn(
            "Without \"issuer\", the issuer claim of tokens is not a URL that verifiers can reach.",
        ));
    }
    Ok(answer)
}

async fn change_config(cx: Cx<'_>, Config { issuer }: Config) -> Result<Answer, Failure> {
    let answer = Answer::default();
    if issuer.is_empty() {
        cx.store.remove::<Config>("");
        return Ok(answer);
    }
    check_issuer(&issuer)?;
    cx.store.put("", &Config { issuer })?;
    Ok(answer.warn(OTHER_ISSUER))
}

const OTHER_ISSUER: &str = "All tokens must be validated against this issuer, including those that were issued before the change.";

/// Scheme, host and port, and nothing else.
fn check_issuer(issuer: &str) -> Result<(), Failure> {
    let host = issuer.strip_prefix("https://");
    let host = host.or_else(|| issuer.strip_prefix("http://"));
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-._:[]".contains(&byte);
    if !host.is_some_and(|host| !host.is_empty() && host.bytes().all(is_allowed)) {
        return Err(Failure::bad(
            "invalid issuer: expected scheme://host or scheme://host:port, without a path",
        ));
    }
    Ok(())
}

/// Who tokens say they are from. An address of this node would be another one on each.
async fn issuer(cx: Cx<'_>) -> Result<String, Failure> {
    let config = cx.store.get::<Config>("").await?.unwrap_or_default();
    Ok([&config.issuer, "/v1/", cx.request.mount.path, "oidc"].concat())
}

/// The OpenID Connect discovery document for identity tokens.
#[derive(Serialize, JsonSchema)]
struct Discovery {
    /// Issuer identifier: the `iss` claim of tokens.
    issuer: String,
    /// URL of the public keys (JWKS).
    jwks_uri: String,
    /// Supported OAuth 2.0 response types.
    response_types_supported: [&'static str; 1],
    /// Supported subject identifier types.
    subject_types_supported: [&'static str; 1],
    /// Supported signing algorithms for ID tokens.
    id_token_signing_alg_values_supported: [Algorithm; 7],
}

async fn discovery(cx: Cx<'_>, (): ()) -> Result<Plain<Discovery>, Failure> {
    let issuer = issuer(cx).await?;
    Ok(Plain(Discovery {
        jwks_uri: [&issuer, "/.well-known/keys"].concat(),
        issuer,
        response_types_supported: ["id_token"],
        subject_types_supported: ["public"],
        id_token_signing_alg_values_supported: Algorithm::ALL,
    }))
}

/// A JSON Web Key Set (RFC 7517).
#[derive(Serialize, JsonSchema)]
struct PublicKeys {
    /// Public keys, as JSON Web Keys (RFC 7517).
    keys: Vec<BTreeMap<String, String>>,
}

async fn public_keys(cx: Cx<'_>, (): ()) -> Result<Plain<PublicKeys>, Failure> {
    let mut keys = Vec::new();
    for id in cx.store.names::<PublicKey>("").await? {
        let key = known_key(cx, &id).await?;
        keys.extend(key.map(|key| key.jwk));
    }
    Ok(Plain(PublicKeys { keys }))
}

/// The key of this id, unless all that it has signed is over.
async fn known_key(cx: Cx<'_>, id: &str) -> Result<Option<PublicKey>, Failure> {
    if !strongroom_kit::table::is_name(id) || id.len() > 64 {
        return Ok(None);
    }
    let key = cx.store.get::<PublicKey>(id).await?;
    Ok(key.filter(|key| key.until.is_none_or(|until| until > cx.request.now_ms)))
}

/// What every token says.
#[derive(Serialize, Deserialize)]
struct Claims {
    iss: String,
    sub: String,
    aud: String,
    exp: u64,
    iat: u64,
    namespace: String,
    #[serde(flatten)]
    more: Map<String, Value>,
}

/// An identity token.
#[derive(Serialize, JsonSchema)]
struct Token {
    /// Client ID of the role: the token's `aud` claim.
    client_id: String,
    /// The identity token, a signed JWT.
    token: Secret,
    /// TTL of the token, in seconds.
    ttl: u64,
}

async fn token(cx: Cx<'_>, Name { name }: Name) -> Result<Data<Token>, Failure> {
    let (store, now) = (cx.store, cx.now());
    let Some(role) = store.get::<Role>(&name).await? else {
        return Err(Failure::BadRequest(format!("role {name:?} not found")));
    };
    let Some(mut key) = NamedKey::get(store, &role.key).await? else {
        return Err(Failure::BadRequest(format!("key {:?} not found", role.key)));
    };
    if !key.is_for(&role.client_id) {
        return Err(Failure::BadRequest(format!(
            "allowed_client_ids of the key {:?} lacks the client ID of the role {name:?}",
            role.key
        )));
    }
    let entity_id = cx.request.caller.map_or("", |caller| caller.entity_id);
    let Some(who) = standing_of(store, entity_id).await? else {
        return Err(Failure::bad(
            "no entity associated with the request's token",
        ));
    };
    let ttl = role.ttl.min(key.verification_ttl).0;
    let claims = Claims {
        iss: issuer(cx).await?,
        aud: role.client_id.clone(),
        exp: now.saturating_add(ttl),
        iat: now,
        namespace: cx.request.mounts.namespace_id().to_owned(),
        more: template::fill(&role.template, &who, now)?,
        sub: who.entity.id,
    };
    let signer = key.signer(store, &role.key, cx.request.now_ms).await?;
    Ok(Data(Token {
        client_id: role.client_id,
        token: signer.sign(&claims).await?,
        ttl,
    }))
}

async fn standing_of(
    store: &Transaction<'_>,
    entity_id: &str,
) -> Result<Option<super::Standing>, Failure> {
    if entity_id.is_empty() {
        return Ok(None);
    }
    standing(store, entity_id).await
}

/// An identity token to verify.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct Question {
    /// Identity token to verify.
    token: Secret,
    /// Client ID that the token's `aud` claim must equal. Empty skips this check.
    client_id: String,
}

/// Result of verifying an identity token.
#[derive(Serialize, JsonSchema)]
struct Verdict {
    /// Whether the token is valid, and its entity exists and is enabled.
    active: bool,
    /// Reason why the token is not active.
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<&'static str>,
}

async fn introspect(cx: Cx<'_>, ask: Question) -> Result<Plain<Verdict>, Failure> {
    let error = fault(cx, &ask).await?;
    Ok(Plain(Verdict {
        active: error.is_none(),
        error,
    }))
}

async fn fault(cx: Cx<'_>, ask: &Question) -> Result<Option<&'static str>, Failure> {
    let Some(token) = Unchecked::parse(ask.token.reveal()) else {
        return Ok(Some("error parsing token"));
    };
    let key = known_key(cx, &token.key).await?;
    let Some(claims) = key.and_then(|key| token.claims::<Claims>(&key)) else {
        return Ok(Some("unable to validate the token signature"));
    };
    let entity = by_id::<Entity>(cx.store, &claims.sub).await?;
    // A role's template may set it.
    let not_before = claims.more.get("nbf").map(Value::as_u64);
    Ok(if claims.iss != issuer(cx).await? {
        Some("error validating claims: invalid issuer claim (iss)")
    } else if !ask.client_id.is_empty() && ask.client_id != claims.aud {
        Some("error validating claims: invalid audience claim (aud)")
    } else if claims.exp <= cx.now() {
        Some("error validating claims: token is expired (exp)")
    } else if not_before.is_some_and(|time| time.is_none_or(|time| time > cx.now())) {
        Some("error validating claims: token not valid yet (nbf)")
    } else {
        match entity {
            None => Some("entity was not found"),
            Some(entity) if entity.disabled => Some("entity is disabled"),
            Some(_) => None,
        }
    })
}
