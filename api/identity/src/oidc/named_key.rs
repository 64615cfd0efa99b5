//! Stored named keys. Each is a row of signing keys: one signs, the next is known to others already, and those before it are known
//! until no token that they have signed is valid.
//!
//! A key is rotated when it is time and something is to be signed: nothing has to watch the clock, and who keeps the public keys for a
//! while has seen the new one before it signs.

use serde::{Deserialize, Serialize};
use strongroom_kit::{Failure, Seconds, StoredRecord, Transaction};

use super::{
    signing::{OidcPrivateKey, OidcPublicKey, OidcSigningAlgorithm, generate_key_pair},
    successor,
};

/// There from the start, for all clients. Its signing keys are made when a role wants them.
pub(crate) const DEFAULT_NAME: &str = "default";
const ONE_DAY: Seconds = Seconds(86_400);

/// A named key.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct NamedKey {
    pub(super) algorithm: OidcSigningAlgorithm,
    pub(super) rotation_period: Seconds,
    pub(crate) verification_ttl: Seconds,
    pub(super) allowed_client_ids: Vec<String>,
    /// The one that signs, and the next.
    pub(super) signing: Option<(OidcPrivateKey, OidcPrivateKey)>,
    /// Ids of those before, and until when (in milliseconds) they are known.
    pub(super) retired: Vec<(String, u64)>,
    /// In milliseconds.
    pub(super) next_rotation: u64,
}

impl StoredRecord for NamedKey {
    const FOLDER: &str = "oidc-key";
    const WRAPPED: bool = true;
}

impl Default for NamedKey {
    fn default() -> Self {
        Self {
            algorithm: OidcSigningAlgorithm::default(),
            rotation_period: ONE_DAY,
            verification_ttl: ONE_DAY,
            allowed_client_ids: Vec::new(),
            signing: None,
            retired: Vec::new(),
            next_rotation: 0,
        }
    }
}

impl NamedKey {
    /// The one of this name.
    pub(crate) async fn load(store: &Transaction<'_>, name: &str) -> Result<Option<Self>, Failure> {
        let stored = store.get::<Self>(name).await?;
        let default = || Self {
            allowed_client_ids: vec!["*".to_owned()],
            ..Self::default()
        };
        Ok(stored.or_else(|| (name == DEFAULT_NAME).then(default)))
    }

    /// Whether roles with this client id may use it.
    pub(crate) fn allows_client(&self, client_id: &str) -> bool {
        let mut allowed = self.allowed_client_ids.iter();
        allowed.any(|allowed| allowed == "*" || allowed == client_id)
    }

    /// Ids of its public keys that others may need.
    pub(crate) fn public_key_ids(&self) -> impl Iterator<Item = &str> {
        let signing = self.signing.iter();
        let signing = signing.flat_map(|(current, next)| [current.id.as_str(), next.id.as_str()]);
        signing.chain(self.retired.iter().map(|(id, _)| id.as_str()))
    }

    /// What signs now; makes and rotates as it is time.
    pub(crate) async fn rotate_if_due(
        &mut self,
        store: &Transaction<'_>,
        name: &str,
        now_ms: u64,
    ) -> Result<OidcPrivateKey, Failure> {
        let is_paused = self.signing.is_some() && store.is_import_rehearsal();
        if now_ms >= self.next_rotation && !is_paused {
            self.rotate(store, now_ms, self.verification_ttl).await?;
            store.put(name, self)?;
        }
        let signing = self.signing.as_ref().map(|(current, _)| current.clone());
        signing.ok_or_else(|| Failure::Internal("a named key has no signing key".to_owned()))
    }

    /// The next one signs from now on; who signed until now is known for `known` more.
    pub(super) async fn rotate(
        &mut self,
        store: &Transaction<'_>,
        now_ms: u64,
        verification_ttl: Seconds,
    ) -> Result<(), Failure> {
        self.signing = Some(match self.signing.take() {
            Some((old, current)) => {
                self.retire(store, old, now_ms, verification_ttl).await?;
                let (next, public) =
                    successor::get_or_generate(&current.id, self.algorithm).await?;
                store.put(&next.id, &public)?;
                (current, next)
            }
            None => (
                self.generate_signing_key(store).await?,
                self.generate_signing_key(store).await?,
            ),
        });
        self.next_rotation = add_seconds(now_ms, self.rotation_period);
        self.retired.retain(|(id, expires_at_ms)| {
            let is_published = *expires_at_ms > now_ms;
            if !is_published {
                store.remove::<OidcPublicKey>(id);
            }
            is_published
        });
        Ok(())
    }

    async fn generate_signing_key(
        &self,
        store: &Transaction<'_>,
    ) -> Result<OidcPrivateKey, Failure> {
        let (private, public) = generate_key_pair(self.algorithm).await?;
        store.put(&private.id, &public)?;
        Ok(private)
    }

    pub(super) async fn retire(
        &mut self,
        store: &Transaction<'_>,
        key: OidcPrivateKey,
        now_ms: u64,
        verification_ttl: Seconds,
    ) -> Result<(), Failure> {
        let expires_at_ms = add_seconds(now_ms, verification_ttl);
        if let Some(mut public) = store.get::<OidcPublicKey>(&key.id).await? {
            public.until = Some(expires_at_ms);
            store.put(&key.id, &public)?;
        }
        self.retired.push((key.id, expires_at_ms));
        Ok(())
    }
}

pub(super) fn add_seconds(now_ms: u64, duration: Seconds) -> u64 {
    now_ms.saturating_add(duration.0.saturating_mul(1000))
}
