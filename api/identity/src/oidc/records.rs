//! The stored providers, clients, assignments and scopes.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{Cx, Failure, Seconds, Secret, StoredRecord, Transaction};

use super::{IdentityTokenConfig, named_key::DEFAULT_NAME};
use crate::ResolvedIdentity;

/// An OIDC provider.
#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct OidcProviderRecord {
    /// Client IDs that may use the provider. `*` allows all.
    allowed_client_ids: Vec<String>,
    /// Scheme, host and optional port for the `iss` claim, such as
    /// `https://vault.example.com:8200`. Empty uses the `issuer` of `oidc/config`. Responses
    /// contain the complete issuer URL.
    pub(super) issuer: String,
    /// Names of the scopes that clients may request, in addition to `openid`.
    pub(crate) scopes_supported: Vec<String>,
}

impl StoredRecord for OidcProviderRecord {
    const FOLDER: &str = "oidc-provider";
}

impl OidcProviderRecord {
    /// Loads a provider. The built-in provider `default` exists even if it is not stored.
    pub(crate) async fn load(store: &Transaction<'_>, name: &str) -> Result<Option<Self>, Failure> {
        let stored = store.get::<Self>(name).await?;
        let default = || Self {
            allowed_client_ids: vec!["*".to_owned()],
            ..Self::default()
        };
        match stored {
            None if name == DEFAULT_NAME => Ok(Some(default())),
            stored => Ok(stored),
        }
    }

    /// Whether the client may use this provider.
    pub(crate) fn allows_client(&self, client_id: &str) -> bool {
        let mut allowed = self.allowed_client_ids.iter();
        allowed.any(|allowed| allowed == "*" || allowed == client_id)
    }

    /// The scheme, host and port of the issuer: the provider's own, or else those of `oidc/config`.
    pub(super) async fn base_url(&self, cx: Cx<'_>) -> Result<String, Failure> {
        if !self.issuer.is_empty() {
            return Ok(self.issuer.clone());
        }
        let config = cx.store.get::<IdentityTokenConfig>("").await?;
        Ok(config.unwrap_or_default().issuer)
    }

    /// The `iss` claim of the provider's tokens.
    pub(crate) async fn issuer(&self, cx: Cx<'_>, name: &str) -> Result<String, Failure> {
        let host = self.base_url(cx).await?;
        Ok([&host, "/v1/", cx.request.mount.path, "oidc/provider/", name].concat())
    }

    pub(super) async fn with_issuer_url(mut self, cx: Cx<'_>, name: &str) -> Result<Self, Failure> {
        self.issuer = self.issuer(cx, name).await?;
        Ok(self)
    }
}

/// An OIDC client: an application that users log in to.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct OidcClientRecord {
    pub(crate) client_id: String,
    /// `None` for a public client.
    pub(crate) client_secret: Option<Secret>,
    pub(crate) redirect_uris: Vec<String>,
    pub(crate) assignments: Vec<String>,
    /// The named key that signs its tokens.
    pub(crate) key: String,
    pub(crate) id_token_ttl: Seconds,
    pub(crate) access_token_ttl: Seconds,
}

impl StoredRecord for OidcClientRecord {
    const FOLDER: &str = "oidc-client";
    const WRAPPED: bool = true;
}

/// A client's name, stored under its client ID.
#[derive(Serialize, Deserialize)]
pub(super) struct OidcClientNameRecord(pub(super) String);

impl StoredRecord for OidcClientNameRecord {
    const FOLDER: &str = "oidc-client-id";
}

impl OidcClientRecord {
    /// Loads the client with this client ID.
    pub(crate) async fn load_by_id(
        store: &Transaction<'_>,
        id: &str,
    ) -> Result<Option<Self>, Failure> {
        // `id` comes from the request, so only a well-formed one may become part of a storage path.
        if id.len() != CLIENT_ID_LEN || !id.bytes().all(|byte| byte.is_ascii_alphanumeric()) {
            return Ok(None);
        }
        match store.get::<OidcClientNameRecord>(id).await? {
            Some(OidcClientNameRecord(name)) => store.get(&name).await,
            None => Ok(None),
        }
    }

    /// Whether one of the client's assignments includes the entity or one of its groups.
    pub(crate) async fn allows_entity(
        &self,
        store: &Transaction<'_>,
        identity: &ResolvedIdentity,
    ) -> Result<bool, Failure> {
        for name in &self.assignments {
            let assignment = OidcAssignment::load(store, name).await?;
            if assignment.is_some_and(|assignment| assignment.includes(identity)) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

/// The number of characters in a client ID.
pub(super) const CLIENT_ID_LEN: usize = 32;

/// Entities and groups that may log in to an OIDC client.
#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct OidcAssignment {
    /// IDs of the entities that may log in to clients with this assignment. `*` allows all.
    entity_ids: Vec<String>,
    /// IDs of the groups whose members may log in to clients with this assignment.
    group_ids: Vec<String>,
}

impl StoredRecord for OidcAssignment {
    const FOLDER: &str = "oidc-assignment";
}

/// The name of the built-in assignment that includes every entity.
pub(super) const ALLOW_ALL: &str = "allow_all";

impl OidcAssignment {
    pub(super) async fn load(store: &Transaction<'_>, name: &str) -> Result<Option<Self>, Failure> {
        if name == ALLOW_ALL {
            let all = || vec!["*".to_owned()];
            return Ok(Some(Self {
                entity_ids: all(),
                group_ids: all(),
            }));
        }
        if !strongroom_kit::table::is_generic_name(name) {
            return Ok(None);
        }
        store.get(name).await
    }

    fn includes(&self, identity: &ResolvedIdentity) -> bool {
        let contains =
            |ids: &[String], id: &str| ids.iter().any(|allowed| allowed == "*" || allowed == id);
        let mut groups = identity.groups.iter();
        contains(&self.entity_ids, &identity.entity.id)
            || groups.any(|group| contains(&self.group_ids, &group.id))
    }
}

/// An OIDC scope and its claims.
#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct OidcScope {
    /// Description of the scope.
    pub(crate) description: String,
    /// Claims that the scope adds: a JSON object, optionally base64-encoded, with identity
    /// templates such as `{{identity.entity.name}}`.
    pub(crate) template: String,
}

impl StoredRecord for OidcScope {
    const FOLDER: &str = "oidc-scope";
}

/// The scope that every authorization request must include. Operators cannot define it.
pub(crate) const OPENID_SCOPE: &str = "openid";
