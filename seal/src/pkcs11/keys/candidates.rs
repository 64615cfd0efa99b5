//! Lists the objects that may be a seal key, by their labels and IDs. `find` selects among them.

use std::sync::OnceLock;

use cryptoki::{
    object::{Attribute, AttributeType, KeyType, ObjectClass, ObjectHandle},
    session::Session,
};

use super::{
    crypto::KeyHandles,
    objects::{KeyObject, KeyObjectKind, SearchById, find_objects, missing_key, search},
};
use crate::{
    config::{SealConfig, SealKey},
    error::HsmFault,
    pkcs11::{busy, config::HsmConfig},
    usage::KeyUsage,
};

/// The objects with the labels of `record`. In each list, those with the recorded ID come first.
pub(super) struct KeyCandidates<'a> {
    pub(super) record: &'a SealKey,
    /// The secret keys, or the private halves.
    keys: Vec<KeyObject>,
    /// The handles that encrypt and decrypt. Omits an RSA key without its public half.
    pairs: Vec<(ObjectHandle, ObjectHandle)>,
    hmac_keys: Vec<KeyObject>,
}

impl<'a> KeyCandidates<'a> {
    /// Finds the candidates for `record`, which is one of the keys of `config`.
    pub(super) fn of_recorded_key(
        session: &Session,
        config: &SealConfig,
        record: &'a SealKey,
        hsm_config: &HsmConfig,
    ) -> Result<Self, HsmFault> {
        let keys = config.keys().iter();
        let siblings: Vec<_> = keys.filter(|key| key.version != record.version).collect();
        Self::find(
            session,
            record,
            SearchById::from_config(hsm_config),
            &siblings,
        )
    }

    /// Searches by label, and skips the objects of `siblings`, the cluster's other seal keys. Unless
    /// `by_id` restricts the search, any other ID is accepted: anyone with the PIN can change it.
    pub(super) fn find(
        session: &Session,
        record: &'a SealKey,
        by_id: SearchById,
        siblings: &[&SealKey],
    ) -> Result<Self, HsmFault> {
        let kind = KeyObjectKind::for_mechanism(record.mechanism);
        let label = &record.label;
        let keys = find_labeled(session, kind, label, &record.id_bytes()?, |other_id| {
            let is_it = |key: &&SealKey| key.label == *label && key.cka_id == other_id;
            (by_id.key && !record.cka_id.is_empty()) || siblings.iter().any(is_it)
        })?;

        let mut pairs = Vec::new();
        for key in &keys {
            let encrypt = if kind == KeyObjectKind::RsaPrivate {
                find_public_half(session, label, key)?
            } else {
                Some(key.handle)
            };
            pairs.extend(encrypt.map(|encrypt| (encrypt, key.handle)));
        }

        let mut hmac_keys = Vec::new();
        if let Some(label) = &record.hmac_label {
            let id = record.hmac_id_bytes()?;
            hmac_keys = find_labeled(session, KeyObjectKind::Hmac, label, &id, |other_id| {
                let is_it = |key: &&SealKey| {
                    key.hmac_label == record.hmac_label && key.hmac_id.as_deref() == Some(other_id)
                };
                (by_id.hmac && !id.is_empty()) || siblings.iter().any(is_it)
            })?;
        }
        Ok(Self {
            record,
            keys,
            pairs,
            hmac_keys,
        })
    }

    pub(super) fn has_key(&self) -> bool {
        !self.pairs.is_empty()
    }

    /// Also true if no HMAC key is needed.
    pub(super) fn has_hmac(&self) -> bool {
        !self.hmac_keys.is_empty() || self.record.hmac_label.is_none()
    }

    /// Returns each key with each HMAC key. Empty if either is missing.
    pub(super) fn combinations(&self) -> Vec<KeyHandles> {
        let record = self.record;
        let hmac_keys = match record.hmac_label {
            Some(_) => self.hmac_keys.iter().map(|key| Some(key.handle)).collect(),
            None => vec![None],
        };
        let mut combinations = Vec::new();
        for &(encrypt, decrypt) in &self.pairs {
            combinations.extend(hmac_keys.iter().map(|&hmac| KeyHandles {
                version: record.version,
                usage: KeyUsage::of(record),
                mechanism: record.mechanism,
                oaep_hash: record.oaep_hash.unwrap_or_default(),
                encrypt,
                decrypt,
                hmac,
                method: OnceLock::new(),
            }));
        }
        combinations
    }

    /// Returns the labels that several objects have, with those objects.
    pub(super) fn ambiguous_labels(&self) -> impl Iterator<Item = (&str, &[KeyObject])> {
        let hmac_label = self.record.hmac_label.as_deref().unwrap_or_default();
        let labels = [
            (self.record.label.as_str(), self.keys.as_slice()),
            (hmac_label, self.hmac_keys.as_slice()),
        ];
        labels.into_iter().filter(|(_, objects)| objects.len() > 1)
    }

    /// Returns the reason why there is no combination.
    pub(super) fn missing_key_fault(&self) -> HsmFault {
        let label = &self.record.label;
        match &self.record.hmac_label {
            Some(label) if self.has_key() => {
                missing_key(label, ", the HMAC key of this cluster's seal key")
            }
            _ if !self.keys.is_empty() => missing_key(label, NO_PUBLIC_HALF),
            _ => missing_key(
                label,
                ", which is a current or former seal key of this cluster",
            ),
        }
    }
}

/// The hint for an RSA key of which only the private half was found.
pub(super) const NO_PUBLIC_HALF: &str = " that has a public half with the same CKA_ID";

/// Returns the objects with `label`, those with `id` first. `is_excluded` gets any other ID, in
/// hex.
fn find_labeled(
    session: &Session,
    kind: KeyObjectKind,
    label: &str,
    id: &[u8],
    is_excluded: impl Fn(&str) -> bool,
) -> Result<Vec<KeyObject>, HsmFault> {
    let mut objects = find_objects(session, kind, label, &[])?;
    if !id.is_empty() && objects.len() > 1 && objects.iter().all(|object| object.id != id) {
        // The first search may have been truncated.
        objects.extend(find_objects(session, kind, label, id)?);
    }
    objects.retain(|object| object.id == id || !is_excluded(&hex::encode(&object.id)));
    objects.sort_by_key(|object| object.id != id);
    Ok(objects)
}

/// Returns the public half of `private`. PKCS#11 pairs the halves by `CKA_ID`, and their labels may
/// differ. If IDs are empty or repeated, the modulus decides.
fn find_public_half(
    session: &Session,
    label: &str,
    private: &KeyObject,
) -> Result<Option<ObjectHandle>, HsmFault> {
    let only = |objects: &[KeyObject]| match objects {
        [object] => Some(object.handle),
        _ => None,
    };
    let labeled = find_objects(session, KeyObjectKind::RsaPublic, label, &private.id)?;
    let mut halves = labeled.clone();
    if !private.id.is_empty() {
        let template = [
            Attribute::Token(true),
            Attribute::Class(ObjectClass::PUBLIC_KEY),
            Attribute::KeyType(KeyType::RSA),
            Attribute::Id(private.id.clone()),
        ];
        halves.extend(search(session, &template)?.into_iter().filter(|half| {
            half.id == private.id && labeled.iter().all(|known| known.handle != half.handle)
        }));
    }
    if halves.len() <= 1 {
        return Ok(only(&halves));
    }

    let Some(modulus) = read_modulus(session, private)? else {
        return Ok(only(&labeled));
    };
    for half in &halves {
        if read_modulus(session, half)?.as_ref() == Some(&modulus) {
            return Ok(Some(half.handle));
        }
    }
    Ok(None)
}

/// Returns the modulus without leading zeros, if the module reports it.
fn read_modulus(session: &Session, key: &KeyObject) -> Result<Option<Vec<u8>>, HsmFault> {
    let mut attributes = busy::attributes(session, key.handle, &[AttributeType::Modulus])?;
    let Some(Attribute::Modulus(modulus)) = attributes.pop() else {
        return Ok(None);
    };
    let modulus: Vec<_> = modulus.into_iter().skip_while(|byte| *byte == 0).collect();
    Ok((!modulus.is_empty()).then_some(modulus))
}
