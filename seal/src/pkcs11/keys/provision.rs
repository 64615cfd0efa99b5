//! Selects a seal key, at initialization and at rotation. `establish` then generates and tests it.
//!
//! In: the configuration. Out: an *intent*: the record of a chosen key that may not exist yet, which
//! the caller commits.
//!
//! Invariants
//! - The label and ID are chosen (and committed by the caller) before the HSM is modified, which
//!   makes generation idempotent. An HMAC key for a fallback mechanism, or a first key that is
//!   planned again, has no committed ID; the next attempt finds it by its label.
//! - Until there is a canary, an object with the label belongs to the intent only if it has the
//!   intent's ID.
//!
//! To *plan* a key is to select it without changing the HSM. A key is *adopted* if it already
//! existed in the HSM. A *first key* is the one that initialization creates, with version 1.

use cryptoki::{
    error::{Error as Pkcs11Error, RvError},
    mechanism::MechanismType,
    object::{Attribute, ObjectClass},
    session::Session,
};
use serde::{Deserialize, Serialize};

use super::{
    conn::HsmConnection,
    objects::{KeyObjectKind, SearchById, at_most_one, duplicate_key, find_objects, missing_key},
    proof,
};
use crate::{
    config::{KeyOrigin, SealKey, SealKeyState},
    error::{HsmError, HsmFault, misconfigured, misconfigured_fault},
    mechanism::Mechanism,
    pkcs11::{busy, config::HsmConfig},
    secret::random_array,
};

const ID_LEN: usize = 16;
/// Version of a cluster's first key.
pub(crate) const FIRST_KEY_VERSION: u32 = 1;

/// The version, labels and IDs of a key to be planned and of its HMAC key.
#[derive(Serialize, Deserialize)]
pub(crate) struct SealKeySpec {
    version: u32,
    label: String,
    /// An empty ID matches any key.
    id: Vec<u8>,
    hmac_label: String,
    hmac_id: Vec<u8>,
    /// Whether planning fails with `KeyDuplicate` if the HSM has a key with either label.
    must_be_new: bool,
    /// Whether planning fails with `KeyDuplicate` if the token has any secret or private key.
    #[serde(default)]
    needs_empty_token: bool,
}

impl SealKeySpec {
    /// Returns the key that the configuration names.
    pub(crate) fn from_config(config: &HsmConfig, version: u32) -> Self {
        Self {
            version,
            label: config.key_label.clone(),
            id: config.key_id.clone().unwrap_or_default(),
            hmac_label: config.hmac_label(),
            hmac_id: config.hmac_key_id.clone().unwrap_or_default(),
            must_be_new: false,
            needs_empty_token: false,
        }
    }

    /// Returns a key that is yet to be generated. It gets its own label, because operators
    /// back up and destroy keys by label, and releases up to 0.3.0 must find exactly one key with
    /// the old label.
    pub(crate) fn successor(config: &HsmConfig, version: u32) -> Self {
        Self {
            must_be_new: true,
            ..Self::with_label(format!("{}-{version}", config.key_label), version)
        }
    }

    /// Returns the configured key, as the only one of its token.
    pub(crate) fn on_empty_token(config: &HsmConfig) -> Self {
        Self {
            needs_empty_token: true,
            ..Self::from_config(config, FIRST_KEY_VERSION)
        }
    }

    pub(crate) fn label(&self) -> &str {
        &self.label
    }

    fn with_label(label: String, version: u32) -> Self {
        Self {
            version,
            hmac_label: format!("{label}-hmac"),
            label,
            id: Vec::new(),
            hmac_id: Vec::new(),
            must_be_new: false,
            needs_empty_token: false,
        }
    }
}

fn has_any_key(session: &Session) -> Result<bool, HsmFault> {
    for class in [ObjectClass::SECRET_KEY, ObjectClass::PRIVATE_KEY] {
        let template = [Attribute::Token(true), Attribute::Class(class)];
        if !busy::find(session, &template, 1)?.is_empty() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Searches for the label and decides which key to use; see [`crate::hsm::Hsm::plan_key`].
pub(crate) fn plan(
    session: &Session,
    conn: &HsmConnection,
    config: &HsmConfig,
    spec: &SealKeySpec,
) -> Result<SealKey, HsmFault> {
    // A token that has just become unavailable may return an empty search result.
    proof::check_connection(conn)?;

    let label = spec.label.as_str();
    if spec.needs_empty_token && has_any_key(session)? {
        return Err(duplicate_key(label, 1));
    }
    let id = spec.id.as_slice();
    let aes = find_objects(session, KeyObjectKind::Aes, label, id)?;
    let rsa = find_objects(session, KeyObjectKind::RsaPrivate, label, id)?;
    if spec.must_be_new {
        let hmac = find_objects(session, KeyObjectKind::Hmac, &spec.hmac_label, &[])?;
        let public = find_objects(session, KeyObjectKind::RsaPublic, label, &[])?;
        let count = aes.len() + rsa.len() + public.len() + hmac.len();
        if count > 0 {
            return Err(duplicate_key(label, count));
        }
    }
    let found = FoundKeyTypes {
        has_aes: !aes.is_empty(),
        has_rsa: !rsa.is_empty(),
    };
    let mechanism = choose_mechanism(conn, config, found)?;
    let is_rsa = mechanism == Mechanism::RsaOaep;
    let matching = match config.mechanism {
        // Without a configured mechanism, either an AES or an RSA key may be meant.
        None => aes.into_iter().chain(rsa).collect(),
        Some(_) if is_rsa => rsa,
        Some(_) => aes,
    };
    let existing = at_most_one(matching, label)?;

    let origin = match &existing {
        Some(_) => KeyOrigin::Adopted,
        None if config.generate_key => KeyOrigin::Generated,
        None => {
            return Err(missing_key(
                label,
                "; create one, or set generate_key to generate it at initialization",
            ));
        }
    };
    let cka_id = match existing {
        Some(object) => hex::encode(object.id),
        None if !id.is_empty() => hex::encode(id),
        None => generate_id()?,
    };
    let (hmac_label, hmac_id) =
        plan_hmac_for_mechanism(session, conn, config, spec, mechanism)?.unzip();

    Ok(SealKey {
        version: spec.version,
        state: SealKeyState::Intent,
        origin,
        label: label.to_owned(),
        cka_id,
        hmac_label,
        hmac_id,
        mechanism,
        oaep_hash: is_rsa.then_some(config.rsa_oaep_hash),
        canary: None,
        fingerprint: None,
        created_ms: None,
        kept: None,
        seal: String::new(),
        others: Vec::new(),
    })
}

/// Returns the label and ID of the HMAC key to use with `mechanism`, if any.
fn plan_hmac_for_mechanism(
    session: &Session,
    conn: &HsmConnection,
    config: &HsmConfig,
    spec: &SealKeySpec,
    mechanism: Mechanism,
) -> Result<Option<(String, String)>, HsmFault> {
    Ok(match mechanism {
        Mechanism::AesGcm => None,
        Mechanism::AesCbcPadHmac => {
            let hmac = plan_hmac(session, config, spec)?;
            let hint = " for the HMAC that CBC needs; create one, or set generate_key to generate \
                        it at initialization";
            Some(hmac.ok_or_else(|| missing_key(&spec.hmac_label, hint))?)
        }
        Mechanism::RsaOaep if supports_mechanisms(conn, &[MechanismType::SHA256_HMAC])? => {
            plan_hmac(session, config, spec)?
        }
        Mechanism::RsaOaep => None,
    })
}

/// Returns the label and ID of the HMAC key, or `None` if there is none and generating keys is not
/// allowed.
fn plan_hmac(
    session: &Session,
    config: &HsmConfig,
    spec: &SealKeySpec,
) -> Result<Option<(String, String)>, HsmFault> {
    let label = spec.hmac_label.clone();
    let id = spec.hmac_id.as_slice();
    let existing = at_most_one(
        find_objects(session, KeyObjectKind::Hmac, &label, id)?,
        &label,
    )?;
    let id = match existing {
        Some(object) => hex::encode(object.id),
        None if !config.generate_key => return Ok(None),
        None if !id.is_empty() => hex::encode(id),
        None => generate_id()?,
    };
    Ok(Some((label, id)))
}

fn generate_id() -> Result<String, HsmFault> {
    Ok(hex::encode(random_array::<ID_LEN>()?.as_slice()))
}

/// The types of the keys that already have the seal key's label and ID.
struct FoundKeyTypes {
    has_aes: bool,
    has_rsa: bool,
}

fn choose_mechanism(
    conn: &HsmConnection,
    config: &HsmConfig,
    FoundKeyTypes { has_aes, has_rsa }: FoundKeyTypes,
) -> Result<Mechanism, HsmFault> {
    if let Some(mechanism) = config.mechanism {
        return if supports_mechanisms(conn, mechanism.required_types())? {
            Ok(mechanism)
        } else {
            Err(misconfigured_fault(format!(
                "the token does not offer {}; omit mechanism to select one automatically",
                mechanism.name()
            )))
        };
    }

    for mechanism in Mechanism::PREFERENCE_ORDER {
        let is_key_compatible = match mechanism {
            Mechanism::RsaOaep => has_rsa || !has_aes,
            Mechanism::AesGcm | Mechanism::AesCbcPadHmac => {
                has_aes || (!has_rsa && supports_mechanisms(conn, &[MechanismType::AES_KEY_GEN])?)
            }
        };
        if is_key_compatible && supports_mechanisms(conn, mechanism.required_types())? {
            return Ok(mechanism);
        }
    }
    Err(misconfigured_fault(
        "the token offers none of AES-GCM, AES-CBC with HMAC, and RSA-OAEP for the key; allow one \
         of them in the HSM's policy"
            .to_owned(),
    ))
}

/// Queries each mechanism separately, because the full list may contain types that cryptoki does
/// not know, for which it logs an error.
pub(crate) fn supports_mechanisms(
    conn: &HsmConnection,
    mechanisms: &[MechanismType],
) -> Result<bool, HsmFault> {
    for mechanism in mechanisms {
        match busy::retry(|| conn.pkcs11.get_mechanism_info(conn.slot, *mechanism)) {
            Ok(_) => {}
            Err(Pkcs11Error::Pkcs11(RvError::MechanismInvalid, _)) => return Ok(false),
            Err(error) => return Err(error.into()),
        }
    }
    Ok(true)
}

/// Returns the intent's mechanism, followed by its fallbacks.
pub(super) fn candidate_mechanisms(config: &HsmConfig, intent: &SealKey) -> Vec<Mechanism> {
    let is_fallback = |other: &Mechanism| {
        let is_key_compatible = intent.origin == KeyOrigin::Generated
            || KeyObjectKind::for_mechanism(*other)
                == KeyObjectKind::for_mechanism(intent.mechanism);
        config.mechanism.is_none() && *other != intent.mechanism && is_key_compatible
    };
    let others = Mechanism::PREFERENCE_ORDER.into_iter().filter(is_fallback);
    std::iter::once(intent.mechanism).chain(others).collect()
}

/// Returns `intent` adapted to `mechanism`, with the same label and ID, or `None` if the token does
/// not offer the mechanism.
pub(super) fn adapt_intent_to_mechanism(
    session: &Session,
    conn: &HsmConnection,
    config: &HsmConfig,
    intent: &SealKey,
    mechanism: Mechanism,
) -> Result<Option<SealKey>, HsmFault> {
    if mechanism == intent.mechanism {
        return Ok(Some(intent.clone()));
    }
    if !supports_mechanisms(conn, mechanism.required_types())? {
        return Ok(None);
    }

    let spec = if intent.label == config.key_label {
        SealKeySpec::from_config(config, intent.version)
    } else {
        SealKeySpec::with_label(intent.label.clone(), intent.version)
    };
    let (hmac_label, hmac_id) =
        plan_hmac_for_mechanism(session, conn, config, &spec, mechanism)?.unzip();
    Ok(Some(SealKey {
        mechanism,
        hmac_label,
        hmac_id,
        oaep_hash: (mechanism == Mechanism::RsaOaep).then_some(config.rsa_oaep_hash),
        ..intent.clone()
    }))
}

/// Rejects a key that cannot be the old or the new key of a rotation.
pub(crate) fn require_rotatable_key(key: &SealKey) -> Result<(), HsmError> {
    if key.mechanism == Mechanism::RsaOaep && key.hmac_label.is_none() {
        return Err(misconfigured(
            "a seal key cannot be replaced if the old or the new one is an RSA key without an HMAC \
             key: a forged key could not be detected",
        ));
    }
    Ok(())
}

/// Returns the intent of an earlier attempt, or a new one if the operator has since changed the
/// configuration or the HSM.
///
/// Planning again loses nothing, because a first key has not wrapped anything yet. A key that is
/// generated without a recorded intent is adopted by the next attempt, which also plans again.
pub(super) fn refresh_intent(
    session: &Session,
    conn: &HsmConnection,
    config: &HsmConfig,
    intent: &SealKey,
) -> Result<SealKey, HsmFault> {
    // Only a first key is planned again. A later one was chosen by the leader at the time, whose
    // configuration may be newer.
    if intent.version == FIRST_KEY_VERSION && !is_intent_current(session, config, intent)? {
        tracing::info!(
            label = intent.label,
            "discarding the key selection of an unfinished initialization and selecting again"
        );
        return plan(
            session,
            conn,
            config,
            &SealKeySpec::from_config(config, FIRST_KEY_VERSION),
        );
    }
    Ok(SealKey {
        oaep_hash: intent.oaep_hash.and(Some(config.rsa_oaep_hash)),
        ..intent.clone()
    })
}

/// Rejects an object that has the intent's label but not its ID. Until there is a canary, only the
/// ID identifies the key.
pub(super) fn reject_foreign_keys(
    session: &Session,
    intent: &SealKey,
    by_id: SearchById,
) -> Result<(), HsmFault> {
    let kind = KeyObjectKind::for_mechanism(intent.mechanism);
    let id = intent.id_bytes()?;
    let id_filter: &[u8] = if by_id.key { &id } else { &[] };
    let objects = find_objects(session, kind, &intent.label, id_filter)?;
    if let Some(foreign) = objects.iter().find(|object| object.id != id) {
        if objects.len() > 1 {
            return Err(duplicate_key(&intent.label, objects.len()));
        }
        return Err(misconfigured_fault(format!(
            "initialization selected the key labeled `{}` with ID {}, but the HSM's key has ID {}; \
             to adopt that key, set key_id to its ID",
            intent.label,
            intent.cka_id,
            hex::encode(&foreign.id)
        )));
    }
    Ok(())
}

/// Whether `intent` still matches the configuration, and its key still exists or may be generated.
fn is_intent_current(
    session: &Session,
    config: &HsmConfig,
    intent: &SealKey,
) -> Result<bool, HsmFault> {
    let id = intent.id_bytes()?;
    let hmac_id = intent.hmac_id_bytes()?;

    let same_hmac = match &intent.hmac_label {
        Some(label) => {
            *label == config.hmac_label()
                && config.hmac_key_id.as_ref().is_none_or(|id| *id == hmac_id)
        }
        None if intent.mechanism == Mechanism::RsaOaep => {
            find_objects(session, KeyObjectKind::Hmac, &config.hmac_label(), &[])?.is_empty()
        }
        None => true,
    };

    let is_obtainable = match intent.origin {
        KeyOrigin::Generated => config.generate_key,
        KeyOrigin::Adopted => !find_objects(
            session,
            KeyObjectKind::for_mechanism(intent.mechanism),
            &intent.label,
            &id,
        )?
        .is_empty(),
    };

    Ok(intent.label == config.key_label
        && config
            .key_id
            .as_ref()
            .is_none_or(|configured| *configured == id)
        && config
            .mechanism
            .is_none_or(|configured| configured == intent.mechanism)
        && same_hmac
        && is_obtainable)
}

/// The deadline for key generation, as a multiple of the call deadline. Some HSMs are slow to
/// generate RSA keys.
pub(crate) const KEYGEN_DEADLINE_FACTOR: u32 = 6;
