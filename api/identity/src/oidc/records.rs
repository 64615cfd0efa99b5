//! The stored providers, clients, assignments and scopes.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{Cx, Failure, Kept, Seconds, Secret, Transaction};

use super::{Config, named_key::DEFAULT};
use crate::Standing;

/// An OIDC provider.
#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct Provider {
    /// Client IDs that may use the provider. `*` allows all.
    allowed_client_ids: Vec<String>,
    /// Scheme, host and optional port for the `iss` claim, such as `https://vault.example.com:8200`. Empty uses the `issuer` of
    /// `oidc/config`. Responses contain the complete issuer URL.
    pub(super) issuer: String,
    /// Names of the scopes that clients may request, in addition to `openid`.
    pub(crate) scopes_supported: Vec<String>,
}

impl Kept for Provider {
    const FOLDER: &str = "oidc-provider";
}

impl Provider {
    /// The one of this name; `default` is there from the start.
    pub(crate) async fn get(store: &Transaction<'_>, name: &str) -> Result<Option<Self>, Failure> {
        let stored = store.get::<Self>(name).await?;
        let default = || Self {
            allowed_client_ids: vec!["*".to_owned()],
            ..Self::default()
        };
        Ok(stored.or_else(|| (name == DEFAULT).then(default)))
    }

    /// Whether a program may use it.
    pub(crate) fn is_for(&self, client_id: &str) -> bool {
        let mut allowed = self.allowed_client_ids.iter();
        allowed.any(|allowed| allowed == "*" || allowed == client_id)
    }

    /// Scheme, host and port.
    pub(super) async fn host(&self, cx: Cx<'_>) -> Result<String, Failure> {
        if !self.issuer.is_empty() {
            return Ok(self.issuer.clone());
        }
        let config = cx.store.get::<Config>("").await?;
        Ok(config.unwrap_or_default().issuer)
    }

    /// Who its tokens say they are from.
    pub(crate) async fn issuer(&self, cx: Cx<'_>, name: &str) -> Result<String, Failure> {
        let host = self.host(cx).await?;
        Ok([&host, "/v1/", cx.request.mount.path, "oidc/provider/", name].concat())
    }

    pub(super) async fn shown(mut self, cx: Cx<'_>, name: &str) -> Result<Self, Failure> {
        self.issuer = self.issuer(cx, name).await?;
        Ok(self)
    }
}

/// A program.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Client {
    pub(crate) client_id: String,
    /// Only of confidential ones.
    pub(crate) client_secret: Option<Secret>,
    pub(crate) redirect_uris: Vec<String>,
    pub(crate) assignments: Vec<String>,
    /// The named key that signs its tokens.
    pub(crate) key: String,
    pub(crate) id_token_ttl: Seconds,
    pub(crate) access_token_ttl: Seconds,
}

impl Kept for Client {
    const FOLDER: &str = "oidc-client";
    const WRAPPED: bool = true;
}

/// A client's name, by its id.
#[derive(Serialize, Deserialize)]
pub(super) struct ById(pub(super) String);

impl Kept for ById {
    const FOLDER: &str = "oidc-client-id";
}

impl Client {
    /// The one of this id.
    pub(crate) async fn by_id(store: &Transaction<'_>, id: &str) -> Result<Option<Self>, Failure> {
        // Nobody else's names are looked up.
        if id.len() != ID || !id.bytes().all(|byte| byte.is_ascii_alphanumeric()) {
            return Ok(None);
        }
        match store.get::<ById>(id).await? {
            Some(ById(name)) => store.get(&name).await,
            None => Ok(None),
        }
    }

    /// Whether somebody may log in there.
    pub(crate) async fn is_for(
        &self,
        store: &Transaction<'_>,
        who: &Standing,
    ) -> Result<bool, Failure> {
        for name in &self.assignments {
            let assignment = Assignment::get(store, name).await?;
            if assignment.is_some_and(|assignment| assignment.has(who)) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

/// Letters of a client id.
pub(super) const ID: usize = 32;

/// Entities and groups that may log in to an OIDC client.
#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct Assignment {
    /// IDs of the entities that may log in to clients with this assignment. `*` allows all.
    entity_ids: Vec<String>,
    /// IDs of the groups whose members may log in to clients with this assignment.
    group_ids: Vec<String>,
}

impl Kept for Assignment {
    const FOLDER: &str = "oidc-assignment";
}

/// There from the start: everybody.
pub(super) const ALLOW_ALL: &str = "allow_all";

impl Assignment {
    pub(super) async fn get(store: &Transaction<'_>, name: &str) -> Result<Option<Self>, Failure> {
        if name == ALLOW_ALL {
            let all = || vec!["*".to_owned()];
            return Ok(Some(Self {
                entity_ids: all(),
                group_ids: all(),
            }));
        }
        if !strongroom_kit::table::is_name(name) {
            return Ok(None);
        }
        store.get(name).await
    }

    fn has(&self, who: &Standing) -> bool {
        let holds = |ids: &[String], id: &str| ids.iter().any(|its| its == "*" || its == id);
        let mut groups = who.groups.iter();
        holds(&self.entity_ids, &who.entity.id)
            || groups.any(|group| holds(&self.group_ids, &group.id))
    }
}

/// An OIDC scope and its claims.
#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct Scope {
    /// Description of the scope.
    pub(crate) description: String,
    /// Claims that the scope adds: a JSON object, optionally base64-encoded, with identity templates such as `{{identity.entity.name}}`.
    pub(crate) template: String,
}

impl Kept for Scope {
    const FOLDER: &str = "oidc-scope";
}

/// What every request for a token has, and nobody can define.
pub(crate) const OPENID: &str = "openid";
