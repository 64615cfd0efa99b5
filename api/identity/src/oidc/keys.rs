//! `oidc/key/…`: manages named keys.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{Cx, Data, Failure, Keys, Name, Seconds};

use super::{
    clients,
    named_key::{DEFAULT, NamedKey, after},
    roles::roles_with,
    signing::{Algorithm, PublicKey},
};

/// Settings of a named signing key. Omitted fields keep their values.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct Wanted {
    /// Name of the key.
    name: String,
    /// Signing algorithm. Changing it rotates the key.
    #[schemars(extend("enum" = ["RS256", "RS384", "RS512", "ES256", "ES384", "ES512", "EdDSA"], "default" = "RS256"))]
    algorithm: Option<String>,
    /// Interval after which the signing key is rotated on its next use: at least one minute.
    #[schemars(extend("default" = 86400))]
    rotation_period: Option<Seconds>,
    /// How long a public key remains published after rotation, and the maximum TTL of tokens. At most 10 times `rotation_period`.
    #[schemars(extend("default" = 86400))]
    verification_ttl: Option<Seconds>,
    /// Client IDs of the roles and clients that may use the key. `*` allows all.
    allowed_client_ids: Option<Vec<String>>,
}

/// Makes or changes one.
pub(crate) async fn change(cx: Cx<'_>, ask: Wanted) -> Result<(), Failure> {
    let (store, now) = (cx.store, cx.request.now_ms);
    let old = NamedKey::get(store, &ask.name).await?;
    let mut key = old.unwrap_or_default();
    key.rotation_period = ask.rotation_period.unwrap_or(key.rotation_period);
    key.verification_ttl = ask.verification_ttl.unwrap_or(key.verification_ttl);
    if key.rotation_period < Seconds(60) {
        return Err(Failure::bad("rotation_period must be at least one minute"));
    }
    if key.verification_ttl.0 > key.rotation_period.0.saturating_mul(10) {
        return Err(Failure::bad(
            "verification_ttl cannot be longer than 10x rotation_period",
        ));
    }
    let roles = roles_with(store, &ask.name).await?;
    if roles
        .iter()
        .any(|(_, role)| role.ttl > key.verification_ttl)
    {
        return Err(Failure::BadRequest(format!(
            "key {:?} has a role whose ttl exceeds a verification_ttl of {} seconds",
            ask.name, key.verification_ttl.0
        )));
    }
    let clients = clients::all(store).await?;
    let mut clients = clients.iter().filter(|(_, client)| client.key == ask.name);
    // Only when it is set: a stored key that is already too short for a client can still have its other settings changed.
    if ask.verification_ttl.is_some()
        && clients.any(|(_, client)| client.id_token_ttl > key.verification_ttl)
    {
        return Err(Failure::BadRequest(format!(
            "key {:?} has a client whose id_token_ttl exceeds a verification_ttl of {} seconds",
            ask.name, key.verification_ttl.0
        )));
    }
    key.allowed_client_ids = ask.allowed_client_ids.unwrap_or(key.allowed_client_ids);
    let algorithm = match ask.algorithm {
        Some(name) => serde_json::from_value(name.into())
            .map_err(|_| Failure::bad("unknown signing algorithm"))?,
        None => key.algorithm,
    };
    if algorithm != key.algorithm || key.signing.is_none() {
        if let Some((signs, next)) = key.signing.take() {
            key.retire(store, signs, now, key.verification_ttl).await?;
            key.retire(store, next, now, Seconds(0)).await?;
        }
        key.algorithm = algorithm;
        key.rotate(store, now, key.verification_ttl).await?;
    }
    key.next_rotation = key.next_rotation.min(after(now, key.rotation_period));
    store.put(&ask.name, &key)
}

/// Options for rotating a named signing key.
#[derive(Deserialize, JsonSchema)]
pub(crate) struct Rotation {
    /// Name of the key.
    name: String,
    /// How long the replaced public key remains published. Defaults to the key's `verification_ttl`.
    #[serde(default)]
    verification_ttl: Option<Seconds>,
}

/// Rotates one now.
pub(crate) async fn rotate(cx: Cx<'_>, ask: Rotation) -> Result<(), Failure> {
    let Some(mut key) = NamedKey::get(cx.store, &ask.name).await? else {
        return Err(Failure::BadRequest(format!(
            "no named key found at {:?}",
            ask.name
        )));
    };
    let known = ask.verification_ttl.unwrap_or(key.verification_ttl);
    key.rotate(cx.store, cx.request.now_ms, known).await?;
    cx.store.put(&ask.name, &key)
}

/// Settings of a named signing key.
#[derive(Serialize, JsonSchema)]
pub(crate) struct View {
    /// Signing algorithm.
    algorithm: Algorithm,
    /// Interval between rotations of the signing key, in seconds.
    rotation_period: Seconds,
    /// How long a public key remains published after rotation, in seconds.
    verification_ttl: Seconds,
    /// Client IDs of the roles and clients that may use the key. `*` allows all.
    allowed_client_ids: Vec<String>,
}

/// Shows one.
pub(crate) async fn show(cx: Cx<'_>, Name { name }: Name) -> Result<Data<View>, Failure> {
    let key = NamedKey::get(cx.store, &name).await?;
    let key = key.ok_or(Failure::NotFound)?;
    Ok(Data(View {
        algorithm: key.algorithm,
        rotation_period: key.rotation_period,
        verification_ttl: key.verification_ttl,
        allowed_client_ids: key.allowed_client_ids,
    }))
}

/// Whether there is one of this name.
pub(crate) async fn exists(cx: Cx<'_>, Name { name }: Name) -> Result<bool, Failure> {
    Ok(NamedKey::get(cx.store, &name).await?.is_some())
}

/// Removes one: what it has signed cannot be checked any more.
pub(crate) async fn remove(cx: Cx<'_>, Name { name }: Name) -> Result<(), Failure> {
    if name == DEFAULT {
        return Err(Failure::BadRequest(format!(
            "deletion of key {DEFAULT:?} not allowed"
        )));
    }
    let roles = roles_with(cx.store, &name).await?;
    if !roles.is_empty() {
        let roles: Vec<_> = roles.into_iter().map(|(name, _)| name).collect();
        return Err(Failure::BadRequest(format!(
            "key {name:?} cannot be deleted while these roles use it: {}",
            roles.join(", ")
        )));
    }
    let clients = clients::all(cx.store).await?.into_iter();
    let clients = clients.filter(|(_, client)| client.key == name);
    let clients: Vec<_> = clients.map(|(name, _)| name).collect();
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
        .signing
        .into_iter()
        .flat_map(|(signs, next)| [signs.id, next.id]);
    for id in signing.chain(key.retired.into_iter().map(|(id, _)| id)) {
        cx.store.remove::<PublicKey>(&id);
    }
    cx.store.remove::<NamedKey>(&name);
    Ok(())
}

/// Lists names.
pub(crate) async fn names(cx: Cx<'_>, (): ()) -> Result<Data<Keys>, Failure> {
    let mut names = cx.store.names_page::<NamedKey>("", &cx.page()?).await?;
    if !names.iter().any(|name| name == DEFAULT) {
        names.push(DEFAULT.to_owned());
        names.sort();
    }
    Keys::of(names)
}
