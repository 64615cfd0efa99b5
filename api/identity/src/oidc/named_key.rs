//! Stored named keys. Each is a row of signing keys: one signs, the next is known to others already, and those before it are known
//! until no token that they have signed is valid.
//!
//! A key is rotated when it is time and something is to be signed: nothing has to watch the clock, and who keeps the public keys for a
//! while has seen the new one before it signs.

use serde::{Deserialize, Serialize};
use strongroom_kit::{Failure, Kept, Seconds, Transaction};

use super::{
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
    pub(super) async fn rotate(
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

    pub(super) async fn retire(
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

pub(super) fn after(now: u64, time: Seconds) -> u64 {
    now.saturating_add(time.0.saturating_mul(1000))
}
