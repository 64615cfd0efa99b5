//! What this node's configuration names, and which recorded keys its seals can open.

use super::{
    backend::{Backend, Place},
    handle::Hsm,
};
use crate::{
    config::SealKey,
    error::{Health, HsmError},
    needs::Wrapping,
    physical::{ConfiguredKey, UNSEAL_KEY},
    software::keeper::Keeper,
};

impl Hsm {
    /// The keys that this node's seals name, disabled seals included. Never touches the HSM.
    #[must_use]
    pub fn configured_keys(&self) -> Vec<ConfiguredKey> {
        let backends = self.backends();
        let all = backends.iter().map(Backend::configured_key);
        // Every node has a disabled seal for unseal keys, without a stanza.
        all.filter(|stanza| !(stanza.disabled && stanza.key.is_shared()))
            .collect()
    }

    /// Has the seal open `part` as it would at a start. Unseal keys are not checked: operators enter them.
    ///
    /// # Errors
    /// `Misconfigured` if no seal has the key, or has another one of that name; otherwise as any call.
    pub async fn prove_part(&self, part: &SealKey) -> Result<(), HsmError> {
        part.check()?;
        if part.is_opened_by_hand() {
            return Ok(());
        }
        self.backend_of(part)?.prove(part).await
    }

    /// Whether this node has none of the keys that open `stored`, as opposed to an HSM that is unavailable. Never touches the HSM.
    #[must_use]
    pub fn lacks_key_for(&self, stored: &[u8]) -> bool {
        let (Some(opened), Some(wrapping)) = (self.opened(), Wrapping::of(stored)) else {
            return false;
        };
        let was_searched = |backend: Backend, part: &SealKey| {
            part.kept.is_some() || (backend.health() == Health::Ok && backend.has_pinned(part))
        };
        wrapping.parts(&opened.config).all(|part| {
            let backend = self.backend_of(part).ok();
            !self.has(part) && backend.is_none_or(|backend| was_searched(backend, part))
        })
    }
}

impl Backend {
    pub(super) fn configured_key(&self) -> ConfiguredKey {
        let named =
            |label: &str, id: &str| ConfiguredKey::new(&self.name, self.place.kept_by(), label, id);
        let mut stanza = match &self.place {
            Place::Module(module) => {
                let config = module.config();
                let id = config.key_id.as_deref().unwrap_or_default();
                let mut stanza = named(&config.key_label, &hex::encode(id));
                stanza.add_secondary(&config.hmac_label());
                stanza
            }
            Place::Kept(keeper) => match &**keeper {
                Keeper::Static(keys) => {
                    let mut ids = keys.iter().map(|key| key.id());
                    let mut stanza = named(ids.next().unwrap_or_default(), "");
                    ids.for_each(|previous| stanza.add_secondary(previous));
                    stanza
                }
                Keeper::Shares(_) => named(UNSEAL_KEY, ""),
                Keeper::Remote(key) => named(&key.name(), ""),
            },
        };
        stanza.disabled = self.disabled;
        stanza
    }
}
