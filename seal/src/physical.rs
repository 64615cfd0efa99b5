//! Physical keys: the keys that an operator creates and destroys, as opposed to the versions of the
//! seal key that use them.
//!
//! In: a seal configuration, and the seals of a node's configuration file. Out: names of HSM,
//! static, transit, cloud and unseal keys.
//!
//! Invariants
//! - Two names that may refer to the same key count as the same key, because a seal's name does not
//!   identify the device behind it.
//! - The next seal key that a node selects (*plans*) from its `seal` stanzas
//!   [matches](SealConfig::is_acceptable_next_key) those stanzas.

mod cloud;

use serde::{Deserialize, Serialize};

use crate::{
    config::{
        KeyOrigin, KeyProtectorKind, ProtectedSealKey, SealConfig, SealKey, SealKeyState,
        kmip_key_id, seal_type_name,
    },
    slots::wrapped_by,
};

#[doc(hidden)]
#[allow(deprecated)]
pub use crate::compat::physical::*;

/// The label of unseal keys.
pub(crate) const UNSEAL_KEY_LABEL: &str = "unseal-key";
const PKCS11_SEAL_TYPE: &str = "pkcs11";
const SHAMIR_SEAL_TYPE: &str = "shamir";

/// Names a physical key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PhysicalKeyName {
    /// Name of the seal that uses it.
    pub seal: String,
    /// The type of that seal, as written in a `seal` stanza.
    pub seal_type: String,
    /// `CKA_LABEL`, the ID of a static key, the path of a transit key, the ARN of an AWS key,
    /// the name of a Google or Azure key version, or `kmip:` and a unique identifier.
    pub label: String,
    /// `CKA_ID` in hex; for unseal keys, the number of rekeys before them; otherwise empty.
    pub id: String,
    /// Whether this is the HMAC key that accompanies an HSM key.
    pub is_hmac: bool,
}

impl PhysicalKeyName {
    fn new(seal: &str, seal_type: &str, label: &str, id: &str) -> Self {
        Self {
            seal: seal.to_owned(),
            seal_type: seal_type.to_owned(),
            label: label.to_owned(),
            id: id.to_owned(),
            is_hmac: false,
        }
    }

    fn unseal_keys(rekeys: u32) -> Self {
        Self::new(
            SHAMIR_SEAL_TYPE,
            SHAMIR_SEAL_TYPE,
            UNSEAL_KEY_LABEL,
            &rekeys.to_string(),
        )
    }

    /// Whether both names may refer to the same key, so that destroying one would destroy both.
    #[must_use]
    pub fn is_same_key(&self, other: &Self) -> bool {
        if self.has_label_of(other) && self.id == other.id {
            return true;
        }
        self.seal_type == other.seal_type
            && self
                .cloud_service()
                .is_some_and(|cloud| cloud::is_same_key(cloud, &self.label, &other.label))
    }

    /// Whether it is in a cloud's key service.
    #[must_use]
    pub fn is_in_cloud(&self) -> bool {
        self.cloud_service().is_some()
    }

    fn cloud_service(&self) -> Option<KeyProtectorKind> {
        let mut clouds = KeyProtectorKind::CLOUDS.into_iter();
        clouds.find(|cloud| cloud.seal_type() == self.seal_type)
    }

    /// Whether both have the same label, and are both in an HSM or both outside.
    #[must_use]
    pub fn has_label_of(&self, other: &Self) -> bool {
        self.label == other.label && self.is_in_hsm() == other.is_in_hsm()
    }

    /// Whether it is an object in an HSM.
    #[must_use]
    pub fn is_in_hsm(&self) -> bool {
        self.seal_type == PKCS11_SEAL_TYPE
    }

    /// Whether operators hold it in shares.
    #[must_use]
    pub fn is_unseal_key(&self) -> bool {
        self.seal_type == SHAMIR_SEAL_TYPE
    }
}

/// The keys that one `seal` stanza names.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ConfiguredKey {
    /// The current key. Its ID is empty unless the stanza has `key_id`.
    pub key: PhysicalKeyName,
    /// The HMAC key of an HSM, or the `previous_key` of a static seal.
    pub secondary: Vec<PhysicalKeyName>,
    /// Whether the stanza is disabled.
    pub disabled: bool,
}

impl ConfiguredKey {
    pub(crate) fn new(
        seal: &str,
        protector_kind: Option<KeyProtectorKind>,
        label: &str,
        id: &str,
    ) -> Self {
        Self {
            key: PhysicalKeyName::new(seal, seal_type_name(protector_kind, label), label, id),
            secondary: Vec::new(),
            disabled: false,
        }
    }

    pub(crate) fn add_hmac_or_previous_key(&mut self, label: &str) {
        self.secondary.push(PhysicalKeyName {
            is_hmac: self.key.is_in_hsm(),
            ..PhysicalKeyName::new(&self.key.seal, &self.key.seal_type, label, "")
        });
    }

    /// Whether the stanza selects `key`, assuming that the key is in this stanza's seal.
    #[must_use]
    pub fn selects(&self, key: &PhysicalKeyName) -> bool {
        let configured = &self.key;
        configured.has_label_of(key) && (configured.id.is_empty() || configured.id == key.id)
    }

    /// Whether the stanza may select `key`. Only the cloud service knows the target of an alias and
    /// the current version of a key.
    #[must_use]
    pub fn may_select(&self, key: &PhysicalKeyName) -> bool {
        if self.selects(key) {
            return true;
        }
        self.key.seal_type == key.seal_type
            && key
                .cloud_service()
                .is_some_and(|cloud| cloud::may_resolve_to(cloud, &self.key.label, &key.label))
    }

    /// Whether `part` is the key of this stanza, or one that the server generated to replace it.
    #[must_use]
    pub fn is_satisfied_by(&self, part: &SealKey, config: &SealConfig) -> bool {
        if self.key.seal != part.seal_name() {
            return false;
        }
        let is_successor = |key: &SealKey| {
            key.origin == KeyOrigin::Generated
                && key.label == part.label
                && key.label == format!("{}-{}", self.key.label, key.version)
        };
        let name = physical_key_name(part, config.rekeys());
        let is_named_cloud_key = |protected: &ProtectedSealKey| {
            self.key.cloud_service() == Some(protected.by) && protected.is_named(&self.key.label)
        };
        self.selects(&name)
            || part.protected_key().is_some_and(is_named_cloud_key)
            || (self.key.is_in_hsm()
                && name.is_in_hsm()
                && config.parts().chain([part]).any(is_successor))
    }
}

/// Iterates over the enabled stanzas, each of which gets a part in new seal keys.
pub fn enabled(configured: &[ConfiguredKey]) -> impl Iterator<Item = &ConfiguredKey> {
    configured.iter().filter(|stanza| !stanza.disabled)
}

/// Whether two nodes have the same enabled seals, with the same current keys.
#[must_use]
pub fn have_same_seals(left: &[ConfiguredKey], right: &[ConfiguredKey]) -> bool {
    let is_in_right = |left_stanza: &ConfiguredKey| {
        enabled(right).any(|stanza| {
            stanza.key.seal == left_stanza.key.seal
                && (stanza.selects(&left_stanza.key) || left_stanza.selects(&stanza.key))
        })
    };
    enabled(left).count() == enabled(right).count() && enabled(left).all(is_in_right)
}

/// Names the physical key that `part` is, or is encrypted by. For a part wrapped by another seal
/// key, names the key that it was created with.
fn physical_key_name(part: &SealKey, rekeys: u32) -> PhysicalKeyName {
    // An intent (a planned key) for a software key has no encrypted key material in `kept` yet.
    // Unlike the intent for an HSM key, it has no ID.
    let is_software_intent = part.state == SealKeyState::Intent
        && part.origin == KeyOrigin::Generated
        && part.cka_id.is_empty();
    match part.protected_key() {
        None if !is_software_intent => PhysicalKeyName::new(
            part.seal_name(),
            PKCS11_SEAL_TYPE,
            &part.label,
            &part.cka_id,
        ),
        Some(protected)
            if !matches!(
                protected.by,
                KeyProtectorKind::Shares | KeyProtectorKind::SealKey
            ) =>
        {
            PhysicalKeyName::new(part.seal_name(), part.seal_type(), &protected.id, "")
        }
        Some(_) | None => original_key_name(part, rekeys),
    }
}

/// Names the key that the software key `part` was created with. Only its label is recorded, so the
/// seal type is inferred.
fn original_key_name(part: &SealKey, rekeys: u32) -> PhysicalKeyName {
    let protector_kind = match (part.label.as_str(), cloud::service_of_part(part)) {
        (_, Some(cloud)) => cloud,
        (UNSEAL_KEY_LABEL, None) => return PhysicalKeyName::unseal_keys(rekeys),
        (label, None) if label.contains("/keys/") => KeyProtectorKind::Remote,
        (label, None) if kmip_key_id(label).is_some() && part.seal_name() != "static" => {
            KeyProtectorKind::Remote
        }
        (_, None) => KeyProtectorKind::Static,
    };
    let seal_type = seal_type_name(Some(protector_kind), &part.label);
    let seal = Some(part.seal.as_str()).filter(|name| !name.is_empty());
    PhysicalKeyName::new(seal.unwrap_or(seal_type), seal_type, &part.label, "")
}

impl SealConfig {
    /// The physical key of one part, followed by its HMAC key if it has one.
    #[must_use]
    pub fn physical_keys(&self, part: &SealKey) -> Vec<PhysicalKeyName> {
        let hmac = part.hmac_label.as_ref().map(|label| PhysicalKeyName {
            is_hmac: true,
            ..PhysicalKeyName::new(
                part.seal_name(),
                PKCS11_SEAL_TYPE,
                label,
                part.hmac_id.as_deref().unwrap_or_default(),
            )
        });
        let name = physical_key_name(part, self.rekeys());
        std::iter::once(name).chain(hmac).collect()
    }

    /// Returns the keys that have encrypted the software key `part`, as far as they are recorded:
    /// the unseal keys before each rekey, or else the key that it was created with, which may still
    /// be the current one.
    #[must_use]
    pub fn former_keys(&self, part: &SealKey) -> Vec<PhysicalKeyName> {
        /// Bounds the list: the count comes from stored data.
        const MAX_REKEYS: u32 = 64;
        if !part.is_software_key() {
            return Vec::new();
        }
        let rekeys = self.rekeys();
        let original = original_key_name(part, rekeys);
        if original.is_unseal_key() {
            let earlier = rekeys.saturating_sub(MAX_REKEYS)..rekeys;
            return earlier.map(PhysicalKeyName::unseal_keys).collect();
        }
        vec![original]
    }

    /// Returns every physical key that is involved in decrypting a value of this seal key version.
    #[must_use]
    pub fn keys_of_version(&self, version: u32) -> Vec<PhysicalKeyName> {
        let mut keys = Vec::new();
        let mut seen = vec![version];
        let mut pending = vec![version];

        while let Some(version) = pending.pop() {
            for part in self.key(version).into_iter().flat_map(SealKey::parts) {
                if part.protector_kind() != Some(KeyProtectorKind::SealKey) {
                    keys.extend(self.physical_keys(part));
                    continue;
                }

                // Another seal key wraps this part, so that key's physical keys count instead.
                let blob = part
                    .protected_key()
                    .and_then(ProtectedSealKey::blob_if_wrapped_by_seal_key);
                let parent_version = blob.and_then(|blob| wrapped_by(&blob));
                if let Some(parent_version) = parent_version
                    && !seen.contains(&parent_version)
                {
                    seen.push(parent_version);
                    pending.push(parent_version);
                }
            }
        }
        keys
    }

    /// Returns the physical keys with which a node unseals under this configuration.
    #[must_use]
    pub fn active_keys(&self) -> Vec<PhysicalKeyName> {
        let parts = self.active_parts();
        parts.flat_map(|part| self.physical_keys(part)).collect()
    }

    /// Returns the keys that came before the active ones, without HMAC keys and unseal keys.
    /// `history` adds keys outside an HSM that this configuration no longer names.
    #[must_use]
    pub fn retired_keys(&self, history: &[PhysicalKeyName]) -> Vec<PhysicalKeyName> {
        // A later version is prepared or was abandoned, so it has never been active.
        let active_version = self.active().map_or(0, |key| key.version);
        let mut keys = history.to_vec();
        for part in self.parts().filter(|part| part.version <= active_version) {
            keys.push(physical_key_name(part, self.rekeys()));
            keys.extend(self.former_keys(part));
        }
        let active = self.active_keys();
        keys.retain(|key| {
            let is_same =
                |other: &PhysicalKeyName| other.seal == key.seal && other.is_same_key(key);
            !key.is_unseal_key() && !active.iter().any(is_same)
        });
        keys
    }

    /// Returns one of the [retired keys](Self::retired_keys) that an enabled stanza may select
    /// instead of an active key.
    #[must_use]
    pub fn configured_retired_key(
        &self,
        configured: &[ConfiguredKey],
        history: &[PhysicalKeyName],
    ) -> Option<PhysicalKeyName> {
        let is_active = |stanza: &ConfiguredKey| {
            self.active_parts()
                .any(|part| stanza.is_satisfied_by(part, self))
        };
        self.retired_keys(history).into_iter().find(|key| {
            enabled(configured).any(|stanza| {
                stanza.key.seal == key.seal && stanza.may_select(key) && !is_active(stanza)
            })
        })
    }

    /// Whether the active key has exactly the seals and keys that a node has `configured`.
    #[must_use]
    pub fn is_as_configured(&self, configured: &[ConfiguredKey]) -> bool {
        let is_match = |stanza: &ConfiguredKey, part: &SealKey| stanza.is_satisfied_by(part, self);
        self.active()
            .is_some_and(|key| matches_stanzas(key, configured, is_match))
    }

    /// Whether `next`, a prepared or planned key, has exactly one part for each enabled stanza,
    /// with either the key that the stanza names or the key that the seal uses now.
    #[must_use]
    pub fn is_acceptable_next_key(&self, next: &SealKey, configured: &[ConfiguredKey]) -> bool {
        let active = self.active_keys();
        matches_stanzas(next, configured, |stanza, part| {
            let name = physical_key_name(part, self.rekeys());
            let is_in_use =
                |key: &PhysicalKeyName| key.seal == stanza.key.seal && key.is_same_key(&name);
            stanza.is_satisfied_by(part, self) || active.iter().any(is_in_use)
        })
    }
}

/// Whether `key` has exactly one part for each enabled stanza, and each pair satisfies `is_match`.
fn matches_stanzas(
    key: &SealKey,
    configured: &[ConfiguredKey],
    is_match: impl Fn(&ConfiguredKey, &SealKey) -> bool,
) -> bool {
    let has_part = |stanza: &ConfiguredKey| {
        key.parts()
            .any(|part| part.seal_name() == stanza.key.seal && is_match(stanza, part))
    };
    enabled(configured).count() == key.parts().count() && enabled(configured).all(has_part)
}
