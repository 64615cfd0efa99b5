//! `oidc/client/…`, `oidc/assignment/…`, `oidc/scope/…`: the applications that use this server as
//! their OIDC provider, the entities that may log in to them, and the claims that they receive.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{
    Cx, Data, Failure, NamePath, PartialUpdate, Seconds, Secret, Transaction, random,
};
use strongroom_responses::access::IdentityListResponse;

use super::{
    named_key::{DEFAULT_NAME, NamedKey},
    records::{
        ALLOW_ALL, CLIENT_ID_LEN, OPENID_SCOPE, OidcAssignment, OidcClientNameRecord,
        OidcClientRecord, OidcProviderRecord, OidcScope,
    },
    template,
};
use crate::responses::list_or_not_found;

/// The length of a client secret, without its prefix.
const CLIENT_SECRET_LEN: usize = 64;

/// An OIDC client.
#[derive(Serialize, JsonSchema)]
pub(crate) struct OidcClientResponse {
    /// TTL of the client's access tokens, in seconds.
    access_token_ttl: Seconds,
    /// Names of the assignments whose entities and groups may log in to the client.
    assignments: Vec<String>,
    /// Generated OAuth 2.0 client ID.
    client_id: String,
    /// Client secret of a confidential client. Not included in lists.
    #[serde(skip_serializing_if = "Option::is_none")]
    client_secret: Option<Secret>,
    /// Type of the client: `confidential` or `public`.
    client_type: &'static str,
    /// TTL of the client's ID tokens, in seconds.
    id_token_ttl: Seconds,
    /// Name of the key that signs the client's tokens.
    key: String,
    /// Redirect URIs that authorization requests may use. They must match exactly, except for the
    /// port of an `http` loopback URI.
    redirect_uris: Vec<String>,
}

impl From<OidcClientRecord> for OidcClientResponse {
    fn from(client: OidcClientRecord) -> Self {
        Self {
            access_token_ttl: client.access_token_ttl,
            assignments: client.assignments,
            client_id: client.client_id,
            client_type: match client.client_secret {
                Some(_) => "confidential",
                None => "public",
            },
            client_secret: client.client_secret,
            id_token_ttl: client.id_token_ttl,
            key: client.key,
            redirect_uris: client.redirect_uris,
        }
    }
}

/// Settings of an OIDC client. Omitted fields keep their values.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct WriteOidcClientRequest {
    /// Name of the client.
    name: String,
    /// Redirect URIs that authorization requests may use. They must match exactly, except for the
    /// port of an `http` loopback URI.
    redirect_uris: Option<Vec<String>>,
    /// Names of the assignments whose entities and groups may log in to the client. `allow_all`
    /// allows every entity, and empty allows none.
    assignments: Option<Vec<String>>,
    /// Name of the key that signs the client's tokens. Cannot be changed later.
    #[schemars(extend("default" = "default"))]
    key: Option<String>,
    /// TTL of the client's ID tokens. Cannot exceed the key's `verification_ttl`.
    #[schemars(extend("default" = 86400))]
    id_token_ttl: Option<Seconds>,
    /// TTL of the client's access tokens. Limited to the key's `verification_ttl`.
    #[schemars(extend("default" = 86400))]
    access_token_ttl: Option<Seconds>,
    /// Type of the client. A `confidential` client authenticates with a client secret. A `public`
    /// client has no secret and must use PKCE. Cannot be changed later.
    #[schemars(extend("enum" = ["confidential", "public"], "default" = "confidential"))]
    client_type: Option<String>,
}

const DEFAULT_TOKEN_TTL: Seconds = Seconds(86_400);

/// Creates or updates a client.
pub(crate) async fn write_client(
    cx: Cx<'_>,
    params: WriteOidcClientRequest,
) -> Result<(), Failure> {
    let store = cx.store;
    let mut client = match store.get::<OidcClientRecord>(&params.name).await? {
        Some(client) => {
            let is_public = client.client_secret.is_none();
            let client_type = params.client_type.as_deref();
            if client_type.is_some_and(|client_type| (client_type == "public") != is_public) {
                return Err(Failure::bad_request(
                    "client_type modification is not allowed",
                ));
            }
            if params.key.is_some_and(|key| key != client.key) {
                return Err(Failure::bad_request("key modification is not allowed"));
            }
            client
        }
        None => {
            let secret = match params.client_type.as_deref() {
                None | Some("" | "confidential") => {
                    let secret = random::base62(CLIENT_SECRET_LEN)?;
                    Some(Secret::from(format!("hvo_secret_{}", *secret)))
                }
                Some("public") => None,
                Some(other) => {
                    return Err(Failure::BadRequest(format!(
                        "invalid client_type {other:?}"
                    )));
                }
            };
            OidcClientRecord {
                client_id: random::base62(CLIENT_ID_LEN)?.to_string(),
                client_secret: secret,
                redirect_uris: Vec::new(),
                assignments: Vec::new(),
                key: params.key.unwrap_or_else(|| DEFAULT_NAME.to_owned()),
                id_token_ttl: DEFAULT_TOKEN_TTL,
                access_token_ttl: DEFAULT_TOKEN_TTL,
            }
        }
    };

    client.redirect_uris = params.redirect_uris.unwrap_or(client.redirect_uris);
    client.assignments = params.assignments.unwrap_or(client.assignments);
    client.id_token_ttl = params.id_token_ttl.unwrap_or(client.id_token_ttl);
    client.access_token_ttl = params.access_token_ttl.unwrap_or(client.access_token_ttl);

    for name in &client.assignments {
        if OidcAssignment::load(store, name).await?.is_none() {
            return Err(Failure::BadRequest(format!(
                "assignment {name:?} does not exist"
            )));
        }
    }

    let key = match strongroom_kit::table::is_generic_name(&client.key) {
        true => NamedKey::load(store, &client.key).await?,
        false => None,
    };
    let mut key =
        key.ok_or_else(|| Failure::BadRequest(format!("key {:?} does not exist", client.key)))?;
    if client.id_token_ttl > key.verification_ttl {
        return Err(Failure::bad_request(
            "id_token_ttl exceeds the verification_ttl of the client's key",
        ));
    }
    if client.key == DEFAULT_NAME {
        // Generate the key pairs now, so that verifiers can fetch the public keys before the first
        // token is issued.
        key.rotate_if_due(store, DEFAULT_NAME, cx.request.now_ms)
            .await?;
    }

    store.put(
        &client.client_id,
        &OidcClientNameRecord(params.name.clone()),
    )?;
    store.put(&params.name, &client)
}

pub(crate) async fn read_client(
    cx: Cx<'_>,
    NamePath { name }: NamePath,
) -> Result<Data<OidcClientResponse>, Failure> {
    let client = cx.store.get_or_not_found::<OidcClientRecord>(&name).await?;
    Ok(Data(client.into()))
}

pub(crate) async fn delete_client(cx: Cx<'_>, NamePath { name }: NamePath) -> Result<(), Failure> {
    if let Some(client) = cx.store.get::<OidcClientRecord>(&name).await? {
        cx.store.remove::<OidcClientNameRecord>(&client.client_id);
        cx.store.remove::<OidcClientRecord>(&name);
    }
    Ok(())
}

pub(crate) async fn list_clients(
    cx: Cx<'_>,
    (): (),
) -> Result<Data<IdentityListResponse<OidcClientResponse>>, Failure> {
    let mut key_info = BTreeMap::new();
    for (name, mut client) in cx
        .store
        .records_page::<OidcClientRecord>(&cx.page()?)
        .await?
    {
        let is_public = client.client_secret.take().is_none();
        let mut response = OidcClientResponse::from(client);
        response.client_type = if is_public { "public" } else { "confidential" };
        key_info.insert(name, response);
    }
    list_or_not_found(key_info.keys().cloned().collect(), key_info).map(Data)
}

/// Loads all clients, with their names.
pub(crate) async fn load_clients(
    store: &Transaction<'_>,
) -> Result<Vec<(String, OidcClientRecord)>, Failure> {
    let mut clients = Vec::new();
    for name in store.names::<OidcClientRecord>("").await? {
        let client = store.get::<OidcClientRecord>(&name).await?;
        clients.extend(client.map(|client| (name, client)));
    }
    Ok(clients)
}

/// Rejects the deletion of a record that others still refer to.
fn check_unused(
    kind: &str,
    name: &str,
    referrers: &[String],
    referrer_kind: &str,
) -> Result<(), Failure> {
    if referrers.is_empty() {
        return Ok(());
    }
    Err(Failure::BadRequest(format!(
        "unable to delete {kind} {name:?} because it is currently referenced by these \
         {referrer_kind}: {}",
        referrers.join(", ")
    )))
}

/// Creates or updates an assignment.
pub(crate) async fn write_assignment(
    cx: Cx<'_>,
    change: PartialUpdate<OidcAssignment>,
) -> Result<(), Failure> {
    if change.name == ALLOW_ALL {
        return Err(Failure::BadRequest(format!(
            "modification of assignment {ALLOW_ALL:?} not allowed"
        )));
    }
    strongroom_kit::write_record(cx, change).await
}

pub(crate) async fn read_assignment(
    cx: Cx<'_>,
    NamePath { name }: NamePath,
) -> Result<Data<OidcAssignment>, Failure> {
    let assignment = OidcAssignment::load(cx.store, &name).await?;
    assignment.map(Data).ok_or(Failure::NotFound)
}

/// Lists the assignments, including the built-in one.
pub(crate) async fn list_assignments(
    cx: Cx<'_>,
    (): (),
) -> Result<Data<strongroom_kit::KeyList>, Failure> {
    let mut names = cx
        .store
        .names_page::<OidcAssignment>("", &cx.page()?)
        .await?;
    names.push(ALLOW_ALL.to_owned());
    names.sort();
    strongroom_kit::KeyList::or_not_found(names)
}

pub(crate) async fn delete_assignment(
    cx: Cx<'_>,
    NamePath { name }: NamePath,
) -> Result<(), Failure> {
    if name == ALLOW_ALL {
        return Err(Failure::BadRequest(format!(
            "deletion of assignment {ALLOW_ALL:?} not allowed"
        )));
    }
    let clients = load_clients(cx.store).await?.into_iter();
    let referrers = clients.filter(|(_, client)| client.assignments.contains(&name));
    let referrers: Vec<_> = referrers.map(|(name, _)| name).collect();
    check_unused("assignment", &name, &referrers, "clients")?;
    cx.store.remove::<OidcAssignment>(&name);
    Ok(())
}

/// Creates or updates a scope.
pub(crate) async fn write_scope(
    cx: Cx<'_>,
    change: PartialUpdate<OidcScope>,
) -> Result<(), Failure> {
    if change.name == OPENID_SCOPE {
        return Err(Failure::BadRequest(format!(
            "the {OPENID_SCOPE:?} scope name is reserved"
        )));
    }
    let mut scope = change.apply_to(cx.store.get(&change.name).await?)?;
    scope.template = template::decode(&scope.template);
    template::validate(&scope.template)?;
    template::require_level(&scope.template, cx.store.feature_level())?;
    cx.store.put(&change.name, &scope)
}

pub(crate) async fn delete_scope(cx: Cx<'_>, NamePath { name }: NamePath) -> Result<(), Failure> {
    let mut referrers = Vec::new();
    for provider in cx.store.names::<OidcProviderRecord>("").await? {
        let record = cx.store.get::<OidcProviderRecord>(&provider).await?;
        if record.is_some_and(|record| record.scopes_supported.contains(&name)) {
            referrers.push(provider);
        }
    }
    check_unused("scope", &name, &referrers, "providers")?;
    cx.store.remove::<OidcScope>(&name);
    Ok(())
}
