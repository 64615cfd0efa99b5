//! The keys that this node's configuration names, and which recorded keys its seals can use.

use futures_util::FutureExt as _;

use super::{
    backend::{SealBackend, SealKeyLocation},
    handle::Hsm,
    race,
};
use crate::{
    config::{SealConfig, SealKey},
    error::{HsmError, SealHealth},
    needs::Wrapping,
    physical::{ConfiguredKey, UNSEAL_KEY_LABEL},
    software::protector::KeyProtector,
};

impl Hsm {
    /// Returns the keys that this node's seals name, including disabled seals. Never calls the HSM.
    #[must_use]
    pub fn configured_keys(&self) -> Vec<ConfiguredKey> {
        let backends = self.backends();
        let stanzas = backends.iter().map(SealBackend::configured_key);
        // Skip the implicit disabled Shamir seal, which has no stanza.
        stanzas
            .filter(|stanza| !(stanza.disabled && stanza.key.is_unseal_key()))
            .collect()
    }

    /// Describes the settings of this node's seals that differ from the active key's record, which
    /// overrides them. Never calls the HSM.
    #[must_use]
    pub fn ignored_settings(&self, config: &SealConfig) -> Vec<String> {
        let describe = |part: &SealKey| {
            let backend = self.backend_for(part).ok()?;
            let stanza = backend.module()?.config();
            let is_other_mechanism = stanza
                .mechanism
                .is_some_and(|configured| configured != part.mechanism);
            let (setting, in_use) = match part.oaep_hash {
                _ if is_other_mechanism => ("mechanism", part.mechanism.name().to_owned()),
                Some(hash) if hash != stanza.rsa_oaep_hash => {
                    ("rsa_oaep_hash", format!("{hash:?}").to_ascii_lowercase())
                }
                Some(_) | None => return None,
            };
            Some(format!(
                "the setting {setting} of the seal `{}` applies only to the next seal key: the \
                 active key uses {in_use} until it is rotated",
                part.seal_name()
            ))
        };
        config.active_parts().filter_map(describe).collect()
    }

    /// Proves that the seal can use `part`, as it must at startup, by decrypting the canary. The
    /// active key must also have encrypted in its last probe. Unseal keys are not checked, because
    /// operators enter them.
    ///
    /// # Errors
    /// `Misconfigured` if no seal has the key, or the seal has a different key with that name;
    /// otherwise as any HSM call.
    pub async fn prove_part(&self, part: &SealKey) -> Result<(), HsmError> {
        part.validate()?;
        if part.needs_unseal_keys() {
            return Ok(());
        }
        let backend = self.backend_for(part)?;
        backend.prove(part).await?;
        backend.require_encryption(part)
    }

    /// Checks that some seal could open the active key of `config` after a restart. For an HSM, the
    /// module must still exist, the PIN guard must allow a login, and a new search must find the
    /// key. Never logs in, so it cannot detect that the token has another PIN by now.
    ///
    /// # Errors
    /// What would keep each seal from opening its part of the key.
    pub async fn check_restart(&self, config: &SealConfig) -> Result<(), HsmError> {
        let mut checks = Vec::new();
        for part in config.active_parts() {
            let check = async move {
                let backend = self.backend_for(part)?;
                let Some(module) = backend.module() else {
                    return backend.prove(part).await;
                };
                let seal_keys = config.filter_parts(|other| backend.owns(other));
                module.check_restart(seal_keys).await
            };
            checks.push((part.seal_name(), check.boxed()));
        }
        race::first_success(checks).await
    }

    /// Whether this node has none of the keys that decrypt `stored`, as opposed to having an
    /// unavailable HSM. Never calls the HSM.
    #[must_use]
    pub fn lacks_key_for(&self, stored: &[u8]) -> bool {
        let (Some(opened), Some(wrapping)) = (self.opened(), Wrapping::from_stored(stored)) else {
            return false;
        };
        let was_searched = |backend: SealBackend, part: &SealKey| {
            part.is_software_key()
                || (backend.health() == SealHealth::Ok && backend.has_pinned(part))
        };
        wrapping.parts(&opened.config).all(|part| {
            let backend = self.backend_for(part).ok();
            !self.has_part(part) && backend.is_none_or(|backend| was_searched(backend, part))
        })
    }
}

impl SealBackend {
    pub(super) fn configured_key(&self) -> ConfiguredKey {
        let new_stanza = |label: &str, id: &str| {
            ConfiguredKey::new(&self.name, self.location.protector_kind(), label, id)
        };
        let mut stanza = match &self.location {
            SealKeyLocation::Hsm(module) => {
                let config = module.config();
                let id = config.key_id.as_deref().unwrap_or_default();
                let mut stanza = new_stanza(&config.key_label, &hex::encode(id));
                stanza.add_hmac_or_previous_key(&config.hmac_label());
                stanza
            }
            SealKeyLocation::Software(protector) => match &**protector {
                KeyProtector::Static(keys) => {
                    let mut ids = keys.iter().map(|key| key.id());
                    let mut stanza = new_stanza(ids.next().unwrap_or_default(), "");
                    ids.for_each(|previous| stanza.add_hmac_or_previous_key(previous));
                    stanza
                }
                KeyProtector::Shamir(_) => new_stanza(UNSEAL_KEY_LABEL, ""),
                KeyProtector::Remote(key) => new_stanza(&key.name(), ""),
            },
        };
        stanza.disabled = self.disabled;
        stanza
    }
}
