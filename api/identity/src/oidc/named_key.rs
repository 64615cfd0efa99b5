//! Stored named keys. Each is a sequence of signing keys: the current one signs, the next is
//! already published in the JWKS, and retired ones stay there for the verification TTL. That
//! outlasts every token that they signed, unless an operator shortens the TTL.
//!
//! A key is rotated when it is used after its rotation time, so no timer is needed. Verifiers that
//! cache the public keys can fetch the next key before it signs, except for a new named key or
//! after a change of algorithm.

use serde::{Deserialize, Serialize};
use strongroom_kit::{Failure, Seconds, StoredRecord, Transaction, store::Rotated};

use super::{
    signing::{OidcPrivateKey, OidcPublicKey, OidcSigningAlgorithm, generate_key_pair},
    successor,
};

/// The name of the built-in key, which allows all clients. Its signing keys are generated when a
/// role or client first needs them.
pub(crate) const DEFAULT_NAME: &str = "default";
const ONE_DAY: Seconds = Seconds(86_400);

/// A named key.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct NamedKey {
    pub(super) algorithm: OidcSigningAlgorithm,
    pub(super) rotation_period: Seconds,
    pub(crate) verification_ttl: Seconds,
    pub(super) allowed_client_ids: Vec<String>,
    /// The current signing key and the next one. `None` until the first rotation.
    #[serde(rename = "signing")]
    pub(super) current_and_next: Option<(OidcPrivateKey, OidcPrivateKey)>,
    /// The ID of each retired key, and until when it is published, in milliseconds since the Unix
    /// epoch.
    pub(super) retired: Vec<(String, u64)>,
    /// When the next rotation is due, in milliseconds since the Unix epoch.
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
            current_and_next: None,
            retired: Vec::new(),
            next_rotation: 0,
        }
    }
}

impl NamedKey {
    /// Loads a named key. The built-in key exists even if it is not stored.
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

    /// Whether a role or client with this client ID may use the key.
    pub(crate) fn allows_client(&self, client_id: &str) -> bool {
        let mut allowed = self.allowed_client_ids.iter();
        allowed.any(|allowed| allowed == "*" || allowed == client_id)
    }

    /// The IDs of the current, next and retired public keys.
    pub(crate) fn public_key_ids(&self) -> impl Iterator<Item = &str> {
        let signing = self.current_and_next.iter();
        let signing = signing.flat_map(|(current, next)| [current.id.as_str(), next.id.as_str()]);
        signing.chain(self.retired.iter().map(|(id, _)| id.as_str()))
    }

    /// Returns the current signing key, after generating or rotating the keys if that is due.
    /// Existing keys are not rotated while an import from Vault or OpenBao, or a paused restore, is
    /// not yet activated (`is_import_rehearsal`), or during a rotation hold. The current key does
    /// not expire meanwhile.
    pub(crate) async fn rotate_if_due(
        &mut self,
        store: &Transaction<'_>,
        name: &str,
        now_ms: u64,
    ) -> Result<OidcPrivateKey, Failure> {
        let is_due = now_ms >= self.next_rotation;
        let must_wait = is_due
            && self.current_and_next.is_some()
            && (store.is_import_rehearsal() || store.rotation_hold().await.is_some());
        if is_due && !must_wait {
            let is_first = self.current_and_next.is_none();
            self.rotate(store, now_ms, self.verification_ttl).await?;
            store.put(name, self)?;
            if !is_first {
                store.report_rotation(Rotated::Key, name);
            }
        }
        let signing = self
            .current_and_next
            .as_ref()
            .map(|(current, _)| current.clone());
        signing.ok_or_else(|| Failure::Internal("a named key has no signing key".to_owned()))
    }

    /// Makes the next key the current one. The replaced key stays published for `verification_ttl`.
    pub(super) async fn rotate(
        &mut self,
        store: &Transaction<'_>,
        now_ms: u64,
        verification_ttl: Seconds,
    ) -> Result<(), Failure> {
        self.current_and_next = Some(match self.current_and_next.take() {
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

    /// Drops the private `key`, and keeps its public key published for `verification_ttl`.
    pub(super) async fn retire(
        &mut self,
        store: &Transaction<'_>,
        key: OidcPrivateKey,
        now_ms: u64,
        verification_ttl: Seconds,
    ) -> Result<(), Failure> {
        let expires_at_ms = add_seconds(now_ms, verification_ttl);
        if let Some(mut public) = store.get::<OidcPublicKey>(&key.id).await? {
            public.expires_at_ms = Some(expires_at_ms);
            store.put(&key.id, &public)?;
        }
        self.retired.push((key.id, expires_at_ms));
        Ok(())
    }
}

pub(super) fn add_seconds(now_ms: u64, duration: Seconds) -> u64 {
    now_ms.saturating_add(duration.0.saturating_mul(1000))
}
