//! `oidc/client/…`, `oidc/assignment/…`, `oidc/scope/…`: programs that let people log in through this server, who may log in there, and what they are
//! told about them.

use std::collections::BTreeMap;

use base64::{Engine as _, prelude::BASE64_STANDARD};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{Change, Cx, Data, Failure, Name, Seconds, Secret, Transaction, made};

use super::{
    named_key::{DEFAULT, NamedKey},
    records::{ALLOW_ALL, Assignment, ById, Client, ID, OPENID, Provider, Scope},
    template,
};
use crate::views::Listed;

/// Of a client's secret, without what it begins with.
const SECRET: usize = 64;

/// An OIDC client.
#[derive(Serialize, JsonSchema)]
pub(crate) struct View {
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
    /// Redirect URIs that authorization requests may use. They must match exactly, except for the port of an `http` loopback URI.
    redirect_uris: Vec<String>,
}

impl From<Client> for View {
    fn from(client: Client) -> Self {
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
pub(crate) struct Wanted {
    /// Name of the client.
    name: String,
    /// Redirect URIs that authorization requests may use. They must match exactly, except for the port of an `http` loopback URI.
    redirect_uris: Option<Vec<String>>,
    /// Names of the assignments whose entities and groups may log in to the client. `allow_all` allows every entity, and empty allows none.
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
    /// Type of the client. A `confidential` client authenticates with a client secret. A `public` client has no secret and must use PKCE.
    /// Cannot be changed later.
    #[schemars(extend("enum" = ["confidential", "public"], "default" = "confidential"))]
    client_type: Option<String>,
}

const DAY: Seconds = Seconds(86_400);

/// Makes or changes one.
pub(crate) async fn change(cx: Cx<'_>, ask: Wanted) -> Result<(), Failure> {
    let store = cx.store;
    let mut client = match store.get::<Client>(&ask.name).await? {
        Some(client) => {
            let is_public = client.client_secret.is_none();
            let kind = ask.client_type.as_deref();
            if kind.is_some_and(|kind| (kind == "public") != is_public) {
                return Err(Failure::bad("client_type modification is not allowed"));
            }
            if ask.key.is_some_and(|key| key != client.key) {
                return Err(Failure::bad("key modification is not allowed"));
            }
            client
        }
        None => {
            let secret = match ask.client_type.as_deref() {
                None | Some("" | "confidential") => {
                    let secret = made::base62(SECRET)?;
                    Some(Secret::from(format!("hvo_secret_{}", *secret)))
                }
                Some("public") => None,
                Some(other) => {
                    return Err(Failure::BadRequest(format!(
                        "invalid client_type {other:?}"
                    )));
                }
            };
            Client {
                client_id: made::base62(ID)?.to_string(),
                client_secret: secret,
                redirect_uris: Vec::new(),
                assignments: Vec::new(),
                key: ask.key.unwrap_or_else(|| DEFAULT.to_owned()),
                id_token_ttl: DAY,
                access_token_ttl: DAY,
            }
        }
    };
    client.redirect_uris = ask.redirect_uris.unwrap_or(client.redirect_uris);
    client.assignments = ask.assignments.unwrap_or(client.assignments);
    client.id_token_ttl = ask.id_token_ttl.unwrap_or(client.id_token_ttl);
    client.access_token_ttl = ask.access_token_ttl.unwrap_or(client.access_token_ttl);
    for name in &client.assignments {
        if Assignment::get(store, name).await?.is_none() {
            return Err(Failure::BadRequest(format!(
                "assignment {name:?} does not exist"
            )));
        }
    }
    let key = match strongroom_kit::table::is_name(&client.key) {
        true => NamedKey::get(store, &client.key).await?,
        false => None,
    };
    let mut key =
        key.ok_or_else(|| Failure::BadRequest(format!("key {:?} does not exist", client.key)))?;
    if client.id_token_ttl > key.verification_ttl {
        return Err(Failure::bad(
            "id_token_ttl exceeds the verification_ttl of the client's key",
        ));
    }
    if client.key == DEFAULT {
        // Others can know it before it signs.
        key.signer(store, DEFAULT, cx.request.now_ms).await?;
    }
    store.put(&client.client_id, &ById(ask.name.clone()))?;
    store.put(&ask.name, &client)
}

/// Shows one.
pub(crate) async fn show(cx: Cx<'_>, Name { name }: Name) -> Result<Data<View>, Failure> {
    let client = cx.store.need::<Client>(&name).await?;
    Ok(Data(client.into()))
}

/// Removes one.
pub(crate) async fn remove(cx: Cx<'_>, Name { name }: Name) -> Result<(), Failure> {
    if let Some(client) = cx.store.get::<Client>(&name).await? {
        cx.store.remove::<ById>(&client.client_id);
        cx.store.remove::<Client>(&name);
    }
    Ok(())
}

/// Lists.
pub(crate) async fn names(cx: Cx<'_>, (): ()) -> Result<Data<Listed<View>>, Failure> {
    let mut views = BTreeMap::new();
    for (name, mut client) in cx.store.records_page::<Client>(&cx.page()?).await? {
        let is_public = client.client_secret.take().is_none();
        let mut view = View::from(client);
        view.client_type = if is_public { "public" } else { "confidential" };
        views.insert(name, view);
    }
    Listed::new(views.keys().cloned().collect(), views).map(Data)
}

/// All there are, by name.
pub(crate) async fn all(store: &Transaction<'_>) -> Result<Vec<(String, Client)>, Failure> {
    let mut clients = Vec::new();
    for name in store.names::<Client>("").await? {
        let client = store.get::<Client>(&name).await?;
        clients.extend(client.map(|client| (name, client)));
    }
    Ok(clients)
}

/// Refuses to remove what somebody still uses.
fn check_unused(what: &str, name: &str, users: &[String], of: &str) -> Result<(), Failure> {
    if users.is_empty() {
        return Ok(());
    }
    Err(Failure::BadRequest(format!(
        "unable to delete {what} {name:?} because it is currently referenced by these {of}: {}",
        users.join(", ")
    )))
}

/// Makes or changes one.
pub(crate) async fn assign(cx: Cx<'_>, change: Change<Assignment>) -> Result<(), Failure> {
    if change.name == ALLOW_ALL {
        return Err(Failure::BadRequest(format!(
            "modification of assignment {ALLOW_ALL:?} not allowed"
        )));
    }
    strongroom_kit::change(cx, change).await
}

/// Shows one.
pub(crate) async fn assigned(cx: Cx<'_>, Name { name }: Name) -> Result<Data<Assignment>, Failure> {
    let assignment = Assignment::get(cx.store, &name).await?;
    assignment.map(Data).ok_or(Failure::NotFound)
}

/// Lists.
pub(crate) async fn assignments(cx: Cx<'_>, (): ()) -> Result<Data<strongroom_kit::Keys>, Failure> {
    let mut names = cx.store.names_page::<Assignment>("", &cx.page()?).await?;
    names.push(ALLOW_ALL.to_owned());
    names.sort();
    strongroom_kit::Keys::of(names)
}

/// Removes one.
pub(crate) async fn unassign(cx: Cx<'_>, Name { name }: Name) -> Result<(), Failure> {
    if name == ALLOW_ALL {
        return Err(Failure::BadRequest(format!(
            "deletion of assignment {ALLOW_ALL:?} not allowed"
        )));
    }
    let clients = all(cx.store).await?.into_iter();
    let users = clients.filter(|(_, client)| client.assignments.contains(&name));
    let users: Vec<_> = users.map(|(name, _)| name).collect();
    check_unused("assignment", &name, &users, "clients")?;
    cx.store.remove::<Assignment>(&name);
    Ok(())
}

/// Makes or changes one.
pub(crate) async fn change_scope(cx: Cx<'_>, change: Change<Scope>) -> Result<(), Failure> {
    if change.name == OPENID {
        return Err(Failure::BadRequest(format!(
            "the {OPENID:?} scope name is reserved"
        )));
    }
    let mut scope = change.onto(cx.store.get(&change.name).await?)?;
    let decoded = BASE64_STANDARD.decode(&scope.template).ok();
    if let Some(text) = decoded.and_then(|bytes| String::from_utf8(bytes).ok()) {
        scope.template = text;
    }
    template::check(&scope.template)?;
    template::require_level(&scope.template, cx.store.feature_level())?;
    cx.store.put(&change.name, &scope)
}

/// Removes one.
pub(crate) async fn remove_scope(cx: Cx<'_>, Name { name }: Name) -> Result<(), Failure> {
    let mut users = Vec::new();
    for provider in cx.store.names::<Provider>("").await? {
        let found = cx.store.get::<Provider>(&provider).await?;
        if found.is_some_and(|found| found.scopes_supported.contains(&name)) {
            users.push(provider);
        }
    }
    check_unused("scope", &name, &users, "providers")?;
    cx.store.remove::<Scope>(&name);
    Ok(())
}
