//! Finds and identifies the cluster's keys in the HSM.
//!
//! Invariants
//! - A label that matches more than one key is an error, unless a configured ID selects one, or the
//!   others are recorded as other versions of the seal key.
//! - A label match alone is never trusted: the key must be *proved*, that is, decrypt the recorded
//!   canary.

use std::sync::OnceLock;

use cryptoki::{
    object::{Attribute, AttributeType, KeyType, ObjectClass, ObjectHandle},
    session::Session,
};

use super::{
    conn::{HsmConnection, ResolvedSealKey, SessionAccess},
    crypto::KeyHandles,
    proof::{self, ProvingCipher, is_failed_decryption},
};
use crate::{
    config::{SealConfig, SealKey, SealKeyState},
    error::{HsmError, HsmFault, into_hsm_error, misconfigured_fault},
    mechanism::Mechanism,
    pkcs11::config::HsmConfig,
    usage::KeyUsage,
};

/// Further objects with the same label are ignored.
const MAX_SEARCH_RESULTS: usize = 64;

/// When to search the HSM for the keys of a seal configuration.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum KeySearch {
    /// Only if that configuration is not pinned (already open on the connection) yet.
    UnlessPinned,
    /// Even if it is pinned, because a missing key may have appeared.
    Always,
}

/// The kind of object to search for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KeyObjectKind {
    Aes,
    Hmac,
    RsaPublic,
    RsaPrivate,
}

impl KeyObjectKind {
    /// Returns the kind of object that decrypts with `mechanism`.
    pub(crate) fn for_mechanism(mechanism: Mechanism) -> Self {
        match mechanism {
            Mechanism::AesGcm | Mechanism::AesCbcPadHmac => Self::Aes,
            Mechanism::RsaOaep => Self::RsaPrivate,
        }
    }

    fn template(self, label: &str) -> Vec<Attribute> {
        let (class, key_type) = match self {
            Self::Aes => (ObjectClass::SECRET_KEY, Some(KeyType::AES)),
            // The type is CKK_GENERIC_SECRET or CKK_SHA256_HMAC, depending on how the key was
            // created.
            Self::Hmac => (ObjectClass::SECRET_KEY, None),
            Self::RsaPublic => (ObjectClass::PUBLIC_KEY, Some(KeyType::RSA)),
            Self::RsaPrivate => (ObjectClass::PRIVATE_KEY, Some(KeyType::RSA)),
        };
        let mut template = vec![
            Attribute::Token(true),
            Attribute::Class(class),
            Attribute::Label(label.as_bytes().to_vec()),
        ];
        template.extend(key_type.map(Attribute::KeyType));
        template
    }
}

/// A key object and its `CKA_ID`.
#[derive(Clone, Debug)]
pub(crate) struct KeyObject {
    pub(crate) handle: ObjectHandle,
    pub(crate) id: Vec<u8>,
}

/// Returns the token objects of `kind` with `label` and `id`. An empty `id` matches any object.
pub(crate) fn find_objects(
    session: &Session,
    kind: KeyObjectKind,
    label: &str,
    id: &[u8],
) -> Result<Vec<KeyObject>, HsmFault> {
    let mut handles = Vec::new();
    {
        let objects = session.iter_objects(&kind.template(label))?;
        for handle in objects.take(MAX_SEARCH_RESULTS) {
            handles.push(handle?);
        }
    }

    let mut matching = Vec::new();
    for handle in handles {
        let attributes =
            session.get_attributes(handle, &[AttributeType::Id, AttributeType::KeyType])?;
        let mut object_id = Vec::new();
        let mut is_aes = false;
        for attribute in attributes {
            if let Attribute::Id(value) = attribute {
                object_id = value;
            } else if let Attribute::KeyType(value) = attribute {
                is_aes = value == KeyType::AES;
            }
        }
        // An AES key and its HMAC key may share a label.
        let is_right_kind = kind != KeyObjectKind::Hmac || !is_aes;
        if is_right_kind && (id.is_empty() || id == object_id.as_slice()) {
            matching.push(KeyObject {
                handle,
                id: object_id,
            });
        }
    }
    Ok(matching)
}

/// Returns the only element of `objects`, if any. Fails with `KeyDuplicate` if there are several.
pub(crate) fn at_most_one(
    objects: Vec<KeyObject>,
    label: &str,
) -> Result<Option<KeyObject>, HsmFault> {
    let count = objects.len();
    let mut objects = objects.into_iter();
    match (objects.next(), count) {
        (object, 0 | 1) => Ok(object),
        _ => Err(duplicate_key(label, count)),
    }
}

pub(crate) fn duplicate_key(label: &str, count: usize) -> HsmFault {
    HsmFault::Classified(HsmError::KeyDuplicate {
        label: label.to_owned(),
        count,
    })
}

pub(crate) fn missing_key(label: &str, hint: &'static str) -> HsmFault {
    HsmFault::Classified(HsmError::KeyMissing {
        label: label.to_owned(),
        hint: hint.to_owned(),
    })
}

/// Whether all objects of a seal key were found.
pub(crate) enum KeySearchResult {
    Complete(KeyHandles),
    /// At least one object is missing. `has_hmac` is also true if no HMAC key is needed.
    Incomplete {
        has_key: bool,
        has_hmac: bool,
    },
}

/// Whether a search is restricted to the recorded IDs, because the operator selects keys by label
/// *and* ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SearchById {
    pub(crate) key: bool,
    pub(crate) hmac: bool,
}

impl SearchById {
    pub(crate) fn from_config(config: &HsmConfig) -> Self {
        Self {
            key: config.key_id.is_some(),
            hmac: config.hmac_key_id.is_some(),
        }
    }
}

/// Finds the objects of `key` by label. Unless `by_id` restricts the search, IDs serve only to skip
/// the objects of `siblings`, the cluster's other seal keys, which may share the label.
pub(crate) fn locate(
    session: &Session,
    key: &SealKey,
    by_id: SearchById,
    siblings: &[&SealKey],
) -> Result<KeySearchResult, HsmFault> {
    let id = key.id_bytes()?;
    let kind = KeyObjectKind::for_mechanism(key.mechanism);
    let id_filter: &[u8] = if by_id.key { &id } else { &[] };
    let objects = find_objects(session, kind, &key.label, id_filter)?;
    let decrypt = select_excluding_other_versions(objects, &key.label, &id, |other_id| {
        siblings
            .iter()
            .any(|sibling| sibling.label == key.label && sibling.cka_id == hex::encode(other_id))
    })?;

    let encrypt = match (&decrypt, kind) {
        (Some(private), KeyObjectKind::RsaPrivate) => {
            let public = find_objects(session, KeyObjectKind::RsaPublic, &key.label, &private.id)?;
            at_most_one(public, &key.label)?
        }
        (secret_key, _) => secret_key.clone(),
    };

    let hmac = locate_hmac(session, key, by_id, siblings)?;
    let has_hmac = hmac.is_some() || key.hmac_label.is_none();
    Ok(match (encrypt, decrypt) {
        (Some(encrypt), Some(decrypt)) if has_hmac => KeySearchResult::Complete(KeyHandles {
            version: key.version,
            usage: KeyUsage::of(key),
            mechanism: key.mechanism,
            oaep_hash: key.oaep_hash.unwrap_or_default(),
            encrypt: encrypt.handle,
            decrypt: decrypt.handle,
            hmac: hmac.map(|object| object.handle),
            method: OnceLock::new(),
        }),
        (encrypt, decrypt) => KeySearchResult::Incomplete {
            has_key: encrypt.is_some() && decrypt.is_some(),
            has_hmac,
        },
    })
}

fn locate_hmac(
    session: &Session,
    key: &SealKey,
    by_id: SearchById,
    siblings: &[&SealKey],
) -> Result<Option<KeyObject>, HsmFault> {
    let Some(label) = &key.hmac_label else {
        return Ok(None);
    };
    let id = key.hmac_id_bytes()?;
    let id_filter: &[u8] = if by_id.hmac { &id } else { &[] };
    let objects = find_objects(session, KeyObjectKind::Hmac, label, id_filter)?;
    select_excluding_other_versions(objects, label, &id, |other_id| {
        siblings.iter().any(|sibling| {
            sibling.hmac_label.as_ref() == Some(label)
                && sibling.hmac_id.as_deref() == Some(&hex::encode(other_id))
        })
    })
}

/// Returns the only object that is not a known sibling, even if its ID differs from `id`: anyone
/// with the PIN can change IDs, and the canary identifies the object.
fn select_excluding_other_versions(
    objects: Vec<KeyObject>,
    label: &str,
    id: &[u8],
    is_sibling: impl Fn(&[u8]) -> bool,
) -> Result<Option<KeyObject>, HsmFault> {
    let candidates = objects
        .into_iter()
        .filter(|object| object.id == id || !is_sibling(&object.id))
        .collect();
    at_most_one(candidates, label)
}

/// Finds the keys of `config` and proves each by its canary. An inactive key that is missing or
/// fails its proof is left out: an old one may have been destroyed once nothing needed it, and a
/// new one is absent until the operator distributes it.
pub(crate) fn resolve_keys(
    conn: &HsmConnection,
    config: &SealConfig,
    hsm_config: &HsmConfig,
) -> Result<Vec<ResolvedSealKey>, HsmFault> {
    let mut resolved = Vec::with_capacity(config.keys().len());
    for key in config.keys() {
        match resolve_key(conn, config, key, hsm_config) {
            Ok(resolved_key) => resolved.push(resolved_key),
            Err(fault) if key.state != SealKeyState::Active && proof::is_failed_proof(&fault) => {
                let error = into_hsm_error(fault);
                tracing::info!(
                    version = key.version,
                    label = key.label,
                    state = ?key.state,
                    "an inactive seal key cannot be used on this node: {error}"
                );
            }
            Err(fault) => return Err(fault),
        }
    }
    Ok(resolved)
}

pub(crate) fn resolve_key(
    conn: &HsmConnection,
    config: &SealConfig,
    key: &SealKey,
    hsm_config: &HsmConfig,
) -> Result<ResolvedSealKey, HsmFault> {
    let siblings: Vec<&SealKey> = config
        .keys()
        .iter()
        .filter(|other_key| other_key.version != key.version)
        .collect();

    let session = conn.open_session(SessionAccess::ReadOnly)?;
    reject_forgeable_rsa_key(&session, key, hsm_config)?;
    let handles = match locate(
        &session,
        key,
        SearchById::from_config(hsm_config),
        &siblings,
    )? {
        KeySearchResult::Complete(handles) => handles,
        KeySearchResult::Incomplete { has_key: true, .. } => {
            let label = key.hmac_label.as_deref().unwrap_or_default();
            return Err(missing_key(
                label,
                ", the HMAC key of this cluster's seal key",
            ));
        }
        KeySearchResult::Incomplete { .. } => {
            return Err(missing_key(
                &key.label,
                ", which is a current or former seal key of this cluster",
            ));
        }
    };

    let resolved = ResolvedSealKey {
        handles,
        record: key.clone(),
    };
    prove_by_canary(conn, session, &resolved)?;
    Ok(resolved)
}

/// Rejects a seal configuration that downgrades the protection to an RSA key without an HMAC key.
///
/// The seal configuration is stored in plaintext, and without an HMAC the canary of an RSA key
/// proves nothing, because anyone with the public key can create one. So the operator's
/// configuration and the contents of the HSM decide whether such a key is accepted.
fn reject_forgeable_rsa_key(
    session: &Session,
    key: &SealKey,
    hsm_config: &HsmConfig,
) -> Result<(), HsmFault> {
    if key.mechanism != Mechanism::RsaOaep || key.hmac_label.is_some() {
        return Ok(());
    }

    let label = &key.label;
    if *label != hsm_config.key_label {
        return Err(misconfigured_fault(format!(
            "the cluster's seal configuration names the RSA key `{label}`, and key_label is `{}`: \
             it may be forged",
            hsm_config.key_label
        )));
    }

    let hmac = hsm_config.hmac_label();
    if find_objects(session, KeyObjectKind::Hmac, &hmac, &[])?.is_empty() {
        return Ok(());
    }
    Err(misconfigured_fault(format!(
        "the HSM has an HMAC key `{hmac}`, but the cluster's seal configuration uses the RSA key \
         `{label}` without one: it may be forged. If the HMAC key was created after the cluster \
         was initialized, remove or rename it"
    )))
}

/// Proves that `key` is the cluster's key by decrypting its canary. If that fails, a self-test
/// distinguishes a different key from an unhealthy HSM.
fn prove_by_canary(
    conn: &HsmConnection,
    session: Session,
    key: &ResolvedSealKey,
) -> Result<(), HsmFault> {
    let decrypts = match ProvingCipher::new(key, &session).decrypts_canary() {
        Err(HsmFault::Module(error)) if is_failed_decryption(&error) => {
            drop(session);
            proof::self_test(conn, &key.handles)?;
            // The first error may have been transient.
            match ProvingCipher::new(key, &conn.open_session(SessionAccess::ReadOnly)?)
                .decrypts_canary()
            {
                Err(HsmFault::Module(error)) if is_failed_decryption(&error) => false,
                outcome => outcome?,
            }
        }
        outcome => outcome?,
    };
    if decrypts {
        return Ok(());
    }
    Err(HsmFault::Classified(HsmError::KeyForeign {
        label: key.record.label.clone(),
    }))
}
