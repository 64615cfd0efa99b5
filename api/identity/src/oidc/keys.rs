//! `oidc/key/…`: manages named keys.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{Cx, Data, Failure, KeyList, NamePath, Seconds};

use super::{
    clients,
    named_key::{DEFAULT_NAME, NamedKey, add_seconds},
    roles::roles_using_key,
    signing::{OidcPublicKey, OidcSigningAlgorithm},
};

/// Settings of a named signing key. Omitted fields keep their values.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct WriteOidcKeyRequest {
    /// Name of the key.
    name: String,
    /// Signing algorithm. Changing it rotates the key.
    #[schemars(extend("enum" = ["RS256", "RS384", "RS512", "ES256", "ES384", "ES512", "EdDSA"], "default" = "RS256"))]
    algorithm: Option<String>,
    /// Interval after which the signing key is rotated on its next use: at least one minute.
    #[schemars(extend("default" = 86400))]
    rotation_period: Option<Seconds>,
    /// How long a public key remains published after rotation, and the maximum TTL of tokens. At
    /// most 10 times `rotation_period`.
    #[schemars(extend("default" = 86400))]
    verification_ttl: Option<Seconds>,
    /// Client IDs of the roles and clients that may use the key. `*` allows all.
    allowed_client_ids: Option<Vec<String>>,
}

/// Creates or updates a named key.
pub(crate) async fn write_key(cx: Cx<'_>, params: WriteOidcKeyRequest) -> Result<(), Failure> {
    let store = cx.store;
    let now_ms = cx.request.now_ms;
    let old = NamedKey::load(store, &params.name).await?;
    let mut key = old.unwrap_or_default();
    key.rotation_period = params.rotation_period.unwrap_or(key.rotation_period);
    key.verification_ttl = params.verification_ttl.unwrap_or(key.verification_ttl);
    if key.rotation_period < Seconds(60) {
        return Err(Failure::bad_request(
            "rotation_period must be at least one minute",
        ));
    }
    if key.verification_ttl.0 > key.rotation_period.0.saturating_mul(10) {
        return Err(Failure::bad_request(
            "verification_ttl cannot be longer than 10x rotation_period",
        ));
    }

    let roles = roles_using_key(store, &params.name).await?;
    if roles
        .iter()
        .any(|(_, role)| role.ttl > key.verification_ttl)
    {
        return Err(Failure::BadRequest(format!(
            "key {:?} has a role whose ttl exceeds a verification_ttl of {} seconds",
            params.name, key.verification_ttl.0
        )));
    }

    let clients = clients::load_clients(store).await?;
    let mut clients = clients
        .iter()
        .filter(|(_, client)| client.key == params.name);
    // Checked only if the request sets it: a stored key whose `verification_ttl` is already too
    // short for a client can still have its other settings changed.
    if params.verification_ttl.is_some()
        && clients.any(|(_, client)| client.id_token_ttl > key.verification_ttl)
    {
        return Err(Failure::BadRequest(format!(
            "key {:?} has a client whose id_token_ttl exceeds a verification_ttl of {} seconds",
            params.name, key.verification_ttl.0
        )));
    }

    key.allowed_client_ids = params.allowed_client_ids.unwrap_or(key.allowed_client_ids);
    let algorithm = match params.algorithm {
        Some(name) => serde_json::from_value(name.into())
            .map_err(|_| Failure::bad_request("unknown signing algorithm"))?,
        None => key.algorithm,
    };
    if algorithm != key.algorithm || key.current_and_next.is_none() {
        if let Some((current, next)) = key.current_and_next.take() {
            key.retire(store, current, now_ms, key.verification_ttl)
                .await?;
            key.retire(store, next, now_ms, Seconds(0)).await?;
        }
        key.algorithm = algorithm;
        key.rotate(store, now_ms, key.verification_ttl).await?;
    }

    key.next_rotation = key
        .next_rotation
        .min(add_seconds(now_ms, key.rotation_period));
    store.put(&params.name, &key)
}

/// Options for rotating a named signing key.
#[derive(Deserialize, JsonSchema)]
pub(crate) struct RotateOidcKeyRequest {
    /// Name of the key.
    name: String,
    /// How long the replaced public key remains published. Defaults to the key's
    /// `verification_ttl`.
    #[serde(default)]
    verification_ttl: Option<Seconds>,
}

pub(crate) async fn rotate_key(cx: Cx<'_>, params: RotateOidcKeyRequest) -> Result<(), Failure> {
    let Some(mut key) = NamedKey::load(cx.store, &params.name).await? else {
        return Err(Failure::BadRequest(format!(
            "no named key found at {:?}",
            params.name
        )));
    };
    let verification_ttl = params.verification_ttl.unwrap_or(key.verification_ttl);
    key.rotate(cx.store, cx.request.now_ms, verification_ttl)
        .await?;
    cx.store.put(&params.name, &key)
}

/// Settings of a named signing key.
#[derive(Serialize, JsonSchema)]
pub(crate) struct OidcKeyResponse {
    /// Signing algorithm.
    algorithm: OidcSigningAlgorithm,
    /// Interval between rotations of the signing key, in seconds.
    rotation_period: Seconds,
    /// How long a public key remains published after rotation, in seconds.
    verification_ttl: Seconds,
    /// Client IDs of the roles and clients that may use the key. `*` allows all.
    allowed_client_ids: Vec<String>,
}

pub(crate) async fn read_key(
    cx: Cx<'_>,
    NamePath { name }: NamePath,
) -> Result<Data<OidcKeyResponse>, Failure> {
    let key = NamedKey::load(cx.store, &name).await?;
    let key = key.ok_or(Failure::NotFound)?;
    Ok(Data(OidcKeyResponse {
        algorithm: key.algorithm,
        rotation_period: key.rotation_period,
        verification_ttl: key.verification_ttl,
        allowed_client_ids: key.allowed_client_ids,
    }))
}

pub(crate) async fn key_exists(cx: Cx<'_>, NamePath { name }: NamePath) -> Result<bool, Failure> {
    Ok(NamedKey::load(cx.store, &name).await?.is_some())
}

/// Deletes a named key with its public keys, so that its tokens can no longer be verified.
pub(crate) async fn delete_key(cx: Cx<'_>, NamePath { name }: NamePath) -> Result<(), Failure> {
    if name == DEFAULT_NAME {
        return Err(Failure::BadRequest(format!(
            "deletion of key {DEFAULT_NAME:?} not allowed"
        )));
    }

    let roles = roles_using_key(cx.store, &name).await?;
    if !roles.is_empty() {
        let roles: Vec<_> = roles.into_iter().map(|(name, _)| name).collect();
        return Err(Failure::BadRequest(format!(
            "key {name:?} cannot be deleted while these roles use it: {}",
            roles.join(", ")
        )));
    }

    let clients: Vec<_> = clients::load_clients(cx.store)
        .await?
        .into_iter()
        .filter(|(_, client)| client.key == name)
        .map(|(name, _)| name)
        .collect();
    if !clients.is_empty() {
        return Err(Failure::BadRequest(format!(
            "key {name:?} cannot be deleted while these clients use it: {}",
            clients.join(", ")
        )));
    }

    let Some(key) = cx.store.get::<NamedKey>(&name).await? else {
        return Ok(());
    };
    let signing = key
        .current_and_next
        .into_iter()
        .flat_map(|(current, next)| [current.id, next.id]);
    for id in signing.chain(key.retired.into_iter().map(|(id, _)| id)) {
        cx.store.remove::<OidcPublicKey>(&id);
    }
    cx.store.remove::<NamedKey>(&name);
    Ok(())
}

/// Lists the named keys, including the built-in one.
pub(crate) async fn list_keys(cx: Cx<'_>, (): ()) -> Result<Data<KeyList>, Failure> {
    let mut names = cx.store.names_page::<NamedKey>("", &cx.page()?).await?;
    if !names.iter().any(|name| name == DEFAULT_NAME) {
        names.push(DEFAULT_NAME.to_owned());
        names.sort();
    }
    KeyList::or_not_found(names)
}
