//! Finding and recognising the cluster's keys in the HSM.
//!
//! Invariants
//! - A label that matches more than one key is a refusal; a label match alone is never trusted: the canary decides.

use std::sync::OnceLock;

use cryptoki::{
    object::{Attribute, AttributeType, KeyType, ObjectClass, ObjectHandle},
    session::Session,
};

use super::{
    conn::{Conn, Resolved},
    crypto::KeyHandles,
    proof::{self, Proving, is_failed_decryption},
};
use crate::{
    config::{KeyState, SealConfig, SealKey},
    error::{Fault, HsmError, misconfigured_fault, to_error},
    mechanism::Mechanism,
    pkcs11::config::HsmConfig,
};

/// More objects than this under one label are not looked at.
const MAX_FOUND: usize = 64;

/// What a search is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Aes,
    Hmac,
    RsaPublic,
    RsaPrivate,
}

impl Kind {
    /// The object that decrypts.
    pub(crate) fn of(mechanism: Mechanism) -> Self {
        match mechanism {
            Mechanism::AesGcm | Mechanism::AesCbcPadHmac => Self::Aes,
            Mechanism::RsaOaep => Self::RsaPrivate,
        }
    }

    fn template(self, label: &str) -> Vec<Attribute> {
        let (class, key_type) = match self {
            Self::Aes => (ObjectClass::SECRET_KEY, Some(KeyType::AES)),
            // CKK_GENERIC_SECRET or CKK_SHA256_HMAC, as the maker liked.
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
pub(crate) struct Found {
    pub(crate) handle: ObjectHandle,
    pub(crate) id: Vec<u8>,
}

pub(crate) fn find(
    session: &Session,
    kind: Kind,
    label: &str,
    id: &[u8],
) -> Result<Vec<Found>, Fault> {
    let mut handles = Vec::new();
    {
        let objects = session.iter_objects(&kind.template(label))?;
        for handle in objects.take(MAX_FOUND) {
            handles.push(handle?);
        }
    }
    let mut found = Vec::new();
    for handle in handles {
        let attributes =
            session.get_attributes(handle, &[AttributeType::Id, AttributeType::KeyType])?;
        let mut this_id = Vec::new();
        let mut is_aes = false;
        for attribute in attributes {
            if let Attribute::Id(value) = attribute {
                this_id = value;
            } else if let Attribute::KeyType(value) = attribute {
                is_aes = value == KeyType::AES;
            }
        }
        // One label may serve an AES key and its HMAC key.
        let fits = kind != Kind::Hmac || !is_aes;
        if fits && (id.is_empty() || id == this_id.as_slice()) {
            found.push(Found {
                handle,
                id: this_id,
            });
        }
    }
    Ok(found)
}

/// The one object of `found`.
pub(crate) fn single(found: Vec<Found>, label: &str) -> Result<Option<Found>, Fault> {
    let count = found.len();
    let mut found = found.into_iter();
    match (found.next(), count) {
        (one, 0 | 1) => Ok(one),
        _ => Err(duplicate(label, count)),
    }
}

pub(crate) fn duplicate(label: &str, count: usize) -> Fault {
    Fault::Final(HsmError::KeyDuplicate {
        label: label.to_owned(),
        count,
    })
}

pub(crate) fn missing(label: &str, hint: &'static str) -> Fault {
    Fault::Final(HsmError::KeyMissing {
        label: label.to_owned(),
        hint: hint.to_owned(),
    })
}

pub(crate) enum Located {
    One(KeyHandles),
    /// Which of the two parts are there (`hmac` is true where none is needed).
    Nothing {
        key: bool,
        hmac: bool,
    },
}

/// Whether a search is narrowed to the ids on record, because the operator names keys by label *and* id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ById {
    pub(crate) key: bool,
    pub(crate) hmac: bool,
}

impl ById {
    pub(crate) fn of(config: &HsmConfig) -> Self {
        Self {
            key: config.key_id.is_some(),
            hmac: config.hmac_key_id.is_some(),
        }
    }
}

/// Finds the objects of `key` by label; its id decides only whether another object is a duplicate, unless `by_id` says
/// that the label is not meant to be enough. `siblings` are other keys of the cluster that may share the label.
pub(crate) fn locate(
    session: &Session,
    key: &SealKey,
    by_id: ById,
    siblings: &[&SealKey],
) -> Result<Located, Fault> {
    let id = key.id_bytes()?;
    let kind = Kind::of(key.mechanism);
    let narrow: &[u8] = if by_id.key { &id } else { &[] };
    let found = find(session, kind, &key.label, narrow)?;
    let decrypt = pick(found, &key.label, &id, |other| {
        siblings
            .iter()
            .any(|s| s.label == key.label && s.cka_id == hex::encode(other))
    })?;
    let encrypt = match (&decrypt, kind) {
        (Some(private), Kind::RsaPrivate) => {
            let public = find(session, Kind::RsaPublic, &key.label, &private.id)?;
            single(public, &key.label)?
        }
        (found, _) => found.clone(),
    };
    let hmac = locate_hmac(session, key, by_id, siblings)?;
    let hmac_there = hmac.is_some() || key.hmac_label.is_none();
    Ok(match (encrypt, decrypt) {
        (Some(encrypt), Some(decrypt)) if hmac_there => Located::One(KeyHandles {
            version: key.version,
            mechanism: key.mechanism,
            oaep_hash: key.oaep_hash.unwrap_or_default(),
            encrypt: encrypt.handle,
            decrypt: decrypt.handle,
            hmac: hmac.map(|found| found.handle),
            method: OnceLock::new(),
        }),
        (encrypt, decrypt) => Located::Nothing {
            key: encrypt.is_some() && decrypt.is_some(),
            hmac: hmac_there,
        },
    })
}

fn locate_hmac(
    session: &Session,
    key: &SealKey,
    by_id: ById,
    siblings: &[&SealKey],
) -> Result<Option<Found>, Fault> {
    let Some(label) = &key.hmac_label else {
        return Ok(None);
    };
    let id = key.hmac_id_bytes()?;
    let narrow: &[u8] = if by_id.hmac { &id } else { &[] };
    let found = find(session, Kind::Hmac, label, narrow)?;
    pick(found, label, &id, |other| {
        siblings.iter().any(|s| {
            s.hmac_label.as_ref() == Some(label)
                && s.hmac_id.as_deref() == Some(&hex::encode(other))
        })
    })
}

/// The one object that is not a known sibling. An object of another id is still given: ids can be changed by anybody
/// with the PIN, and the canary tells what the object is.
fn pick(
    found: Vec<Found>,
    label: &str,
    id: &[u8],
    is_sibling: impl Fn(&[u8]) -> bool,
) -> Result<Option<Found>, Fault> {
    let own = found
        .into_iter()
        .filter(|f| f.id == id || !is_sibling(&f.id))
        .collect();
    single(own, label)
}

/// Finds the keys of `config` and proves each by its canary. One that is not the active one may lack: an old one may have been destroyed
/// when nothing needed it any more, and a new one is not there before the operator has seen to it.
pub(crate) fn resolve(
    conn: &Conn,
    config: &SealConfig,
    hsm: &HsmConfig,
) -> Result<Vec<Resolved>, Fault> {
    let mut resolved = Vec::with_capacity(config.keys().len());
    for key in config.keys() {
        match resolve_one(conn, config, key, hsm) {
            Ok(found) => resolved.push(found),
            Err(fault) if key.state != KeyState::Active && proof::is_failed_proof(&fault) => {
                let error = to_error(fault);
                tracing::info!(version = key.version, label = key.label, state = ?key.state, "an inactive seal key cannot be used on this node: {error}");
            }
            Err(fault) => return Err(fault),
        }
    }
    Ok(resolved)
}

pub(crate) fn resolve_one(
    conn: &Conn,
    config: &SealConfig,
    key: &SealKey,
    hsm: &HsmConfig,
) -> Result<Resolved, Fault> {
    let siblings: Vec<&SealKey> = config
        .keys()
        .iter()
        .filter(|other| other.version != key.version)
        .collect();
    let session = conn.open_session(false)?;
    refuse_public(&session, key, hsm)?;
    let handles = match locate(&session, key, ById::of(hsm), &siblings)? {
        Located::One(handles) => handles,
        Located::Nothing { key: true, .. } => {
            let label = key.hmac_label.as_deref().unwrap_or_default();
            return Err(missing(label, ", the HMAC key of this cluster's seal key"));
        }
        Located::Nothing { .. } => {
            return Err(missing(
                &key.label,
                ", which is a current or former seal key of this cluster",
            ));
        }
    };
    let found = Resolved {
        handles,
        key: key.clone(),
    };
    prove(conn, session, &found)?;
    Ok(found)
}

/// Refuses a seal configuration that makes less of the HSM than there is.
///
/// It is stored in the clear, and the canary of an RSA key proves nothing where there is no HMAC: everybody who has the public
/// key can make one. So what the operator has configured and what is in the HSM decide whether that is accepted.
fn refuse_public(session: &Session, key: &SealKey, hsm: &HsmConfig) -> Result<(), Fault> {
    if key.mechanism != Mechanism::RsaOaep || key.hmac_label.is_some() {
        return Ok(());
    }
    let label = &key.label;
    if *label != hsm.key_label {
        return Err(misconfigured_fault(format!(
            "the cluster's seal configuration names the RSA key `{label}`, and key_label is `{}`: it may be forged",
            hsm.key_label
        )));
    }
    let hmac = hsm.hmac_label();
    if find(session, Kind::Hmac, &hmac, &[])?.is_empty() {
        return Ok(());
    }
    Err(misconfigured_fault(format!(
        "the HSM has an HMAC key `{hmac}`, but the cluster's seal configuration uses the RSA key `{label}` without one: it may \
         be forged. If the HMAC key was created after the cluster was initialized, remove or rename it"
    )))
}

/// The canary opens: it is the key. It does not: either another key, or the HSM is not well; the self-test tells.
fn prove(conn: &Conn, session: Session, key: &Resolved) -> Result<(), Fault> {
    let opens = match Proving::new(key, &session).opens_canary() {
        Err(Fault::Module(error)) if is_failed_decryption(&error) => {
            drop(session);
            proof::self_test(conn, &key.handles)?;
            // The first error may have been a passing one.
            match Proving::new(key, &conn.open_session(false)?).opens_canary() {
                Err(Fault::Module(error)) if is_failed_decryption(&error) => false,
                outcome => outcome?,
            }
        }
        outcome => outcome?,
    };
    if opens {
        return Ok(());
    }
    Err(Fault::Final(HsmError::KeyForeign {
        label: key.key.label.clone(),
    }))
}
