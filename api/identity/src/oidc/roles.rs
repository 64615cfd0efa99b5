//! `oidc/role/…`: audience and claims of identity tokens.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{Cx, Failure, Seconds, StoredRecord, Transaction, random};

use super::{
    named_key::{DEFAULT_NAME, NamedKey},
    template,
};

/// An identity token role.
#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
pub(crate) struct IdentityTokenRole {
    /// Client ID of the role: the `aud` claim of its tokens.
    pub(crate) client_id: String,
    /// Name of the key that signs the role's tokens.
    pub(crate) key: String,
    /// Additional claims: a JSON object with identity templates such as `{{identity.entity.name}}`.
    pub(crate) template: String,
    /// TTL of the role's tokens, in seconds.
    pub(crate) ttl: Seconds,
}

impl StoredRecord for IdentityTokenRole {
    const FOLDER: &str = "oidc-role";
}

/// Names and settings of the roles that use a key.
pub(crate) async fn roles_using_key(
    store: &Transaction<'_>,
    key: &str,
) -> Result<Vec<(String, IdentityTokenRole)>, Failure> {
    let mut roles = Vec::new();
    for name in store.names::<IdentityTokenRole>("").await? {
        if let Some(role) = store.get::<IdentityTokenRole>(&name).await?
            && role.key == key
        {
            roles.push((name, role));
        }
    }
    Ok(roles)
}

/// Settings of an identity token role. Omitted fields keep their values.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct WriteIdentityTokenRoleRequest {
    /// Name of the role.
    name: String,
    /// Name of the key that signs the role's tokens. Required for a new role.
    key: Option<String>,
    /// Additional claims: a JSON object, optionally base64-encoded, with identity templates such as
    /// `{{identity.entity.name}}`.
    #[serde(deserialize_with = "strongroom_kit::fields::null_as_empty")]
    template: Option<String>,
    /// TTL of the role's tokens. Cannot exceed the key's `verification_ttl`.
    #[schemars(extend("default" = 86400))]
    ttl: Option<Seconds>,
    /// Client ID of the role: the `aud` claim of its tokens. Generated if omitted for a new role.
    client_id: Option<String>,
}

/// Creates or updates an identity token role.
pub(crate) async fn write_role(
    cx: Cx<'_>,
    params: WriteIdentityTokenRoleRequest,
) -> Result<(), Failure> {
    let store = cx.store;
    let now_ms = cx.request.now_ms;
    let mut role = store
        .get::<IdentityTokenRole>(&params.name)
        .await?
        .unwrap_or(IdentityTokenRole {
            ttl: Seconds(86_400),
            ..IdentityTokenRole::default()
        });
    role.key = params.key.unwrap_or(role.key);
    role.ttl = params.ttl.unwrap_or(role.ttl);
    role.client_id = params.client_id.unwrap_or(role.client_id);
    if role.key.is_empty() {
        return Err(Failure::bad_request("the key parameter is required"));
    }

    if let Some(text) = params.template {
        role.template = template::decode(&text);
        template::validate(&role.template)?;
        template::require_level(&role.template, cx.store.feature_level())?;
    }

    let key = match role.key.as_str() {
        "" => None,
        name if !strongroom_kit::table::is_generic_name(name) => None,
        name => NamedKey::load(store, name).await?,
    };
    let mut key = key.ok_or_else(|| Failure::bad_request("cannot find key"))?;
    if role.ttl > key.verification_ttl {
        return Err(Failure::bad_request(
            "ttl exceeds the verification_ttl of the role's key",
        ));
    }
    if role.key == DEFAULT_NAME {
        // Generate the key pairs now, so that verifiers can fetch the public keys before the first
        // token is issued.
        key.rotate_if_due(store, DEFAULT_NAME, now_ms).await?;
    }

    if role.client_id.is_empty() {
        role.client_id = random::base62(26)?.to_string();
    }
    store.put(&params.name, &role)
}
