//! `oidc/key/…`: named keys. Each is a row of signing keys: one signs, the next is known to others already, and those before it are known
//! until no token that they have signed is valid.
//!
//! A key is rotated when it is time and something is to be signed: nothing has to watch the clock, and who keeps the public keys for a
//! while has seen the new one before it signs.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{Cx, Data, Failure, Kept, Keys, Name, Seconds, Transaction};

use super::{
    clients,
    roles::roles_with,
    signing::{Algorithm, PrivateKey, PublicKey, make},
    successor,
};

/// There from the start, for all clients. Its signing keys are made when a role wants them.
pub(crate) const DEFAULT: &str = "default";
const DAY: Seconds = Seconds(86_400);

/// A named key.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct NamedKey {
    pub(super) algorithm: Algorithm,
    pub(super) rotation_period: Seconds,
    pub(crate) verification_ttl: Seconds,
    pub(super) allowed_client_ids: Vec<String>,
    /// The one that signs, and the next.
    pub(super) signing: Option<(PrivateKey, PrivateKey)>,
    /// Ids of those before, and until when (in milliseconds) they are known.
    pub(super) retired: Vec<(String, u64)>,
    /// In milliseconds.
    pub(super) next_rotation: u64,
}

impl Kept for NamedKey {
    const FOLDER: &str = "oidc-key";
    const WRAPPED: bool = true;
}

impl Default for NamedKey {
    fn default() -> Self {
        Self {
            algorithm: Algorithm::default(),
            rotation_period: DAY,
            verification_ttl: DAY,
            allowed_client_ids: Vec::new(),
            signing: None,
            retired: Vec::new(),
            next_rotation: 0,
        }
    }
}

impl NamedKey {
    /// The one of this name.
    pub(crate) async fn get(store: &Transaction<'_>, name: &str) -> Result<Option<Self>, Failure> {
        let stored = store.get::<Self>(name).await?;
        let default = || Self {
            allowed_client_ids: vec!["*".to_owned()],
            ..Self::default()
        };
        Ok(stored.or_else(|| (name == DEFAULT).then(default)))
    }

    /// Whether roles with this client id may use it.
    pub(crate) fn is_for(&self, client_id: &str) -> bool {
        let mut allowed = self.allowed_client_ids.iter();
        allowed.any(|allowed| allowed == "*" || allowed == client_id)
    }

    /// Ids of its public keys that others may need.
    pub(crate) fn ids(&self) -> impl Iterator<Item = &str> {
        let signing = self.signing.iter();
        let signing = signing.flat_map(|(signs, next)| [signs.id.as_str(), next.id.as_str()]);
        signing.chain(self.retired.iter().map(|(id, _)| id.as_str()))
    }

    /// What signs now; makes and rotates as it is time.
    pub(crate) async fn signer(
        &mut self,
        store: &Transaction<'_>,
        name: &str,
        now: u64,
    ) -> Result<PrivateKey, Failure> {
        let is_paused = self.signing.is_some() && store.is_rehearsal();
        if now >= self.next_rotation && !is_paused {
            self.rotate(store, now, self.verification_ttl).await?;
            store.put(name, self)?;
        }
        let signing = self.signing.as_ref().map(|(signs, _)| signs.clone());
        signing.ok_or_else(|| Failure::Internal("a named key has no signing key".to_owned()))
    }

    /// The next one signs from now on; who signed until now is known for `known` more.
    async fn rotate(
        &mut self,
        store: &Transaction<'_>,
        now: u64,
        known: Seconds,
    ) -> Result<(), Failure> {
        self.signing = Some(match self.signing.take() {
            Some((old, signs)) => {
                self.retire(store, old, now, known).await?;
                let (next, public) = successor::of(&signs.id, self.algorithm).await?;
                store.put(&next.id, &public)?;
                (signs, next)
            }
            None => (self.make(store).await?, self.make(store).await?),
        });
        self.next_rotation = after(now, self.rotation_period);
        self.retired.retain(|(id, until)| {
            let stays = *until > now;
            if !stays {
                store.remove::<PublicKey>(id);
            }
            stays
        });
        Ok(())
    }

    async fn make(&self, store: &Transaction<'_>) -> Result<PrivateKey, Failure> {
        let (private, public) = make(self.algorithm).await?;
        store.put(&private.id, &public)?;
        Ok(private)
    }

    async fn retire(
        &mut self,
        store: &Transaction<'_>,
        key: PrivateKey,
        now: u64,
        known: Seconds,
    ) -> Result<(), Failure> {
        let until = after(now, known);
        if let Some(mut public) = store.get::<PublicKey>(&key.id).await? {
            public.until = Some(until);
            store.put(&key.id, &public)?;
        }
        self.retired.push((key.id, until));
        Ok(())
    }
}

fn after(now: u64, time: Seconds) -> u64 {
    now.saturating_add(time.0.saturating_mul(1000))
}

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
