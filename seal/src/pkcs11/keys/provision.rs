//! Selects and generates a seal key, at initialization and at rotation.
//!
//! In: the configuration, or an *intent*: the record of a chosen key that may not exist yet, which
//! the caller has committed. Out: an intent, or an active key with its canary.
//!
//! Invariants
//! - Generation is idempotent: the label and ID are chosen (and committed by the caller) before the
//!   HSM is modified. An HMAC key for a fallback mechanism, or a first key that is planned again,
//!   has no committed ID; the next attempt finds it by its label.
//! - Until there is a canary, an object with the label belongs to the intent only if it has the
//!   intent's ID.
//! - An automatically selected mechanism is given up for the next one only if it fails twice on a
//!   healthy HSM. A fallback is skipped if the token does not offer it, or its HMAC key is missing.
//! - Keys are never deleted.
//!
//! To *plan* a key is to select it without changing the HSM. A key is *adopted* if it already
//! existed in the HSM. A *first key* is the one that initialization creates, with version 1.

use cryptoki::{
    error::{Error as Pkcs11Error, RvError},
    mechanism::{Mechanism as Pkcs11Mechanism, MechanismType},
    object::{Attribute, AttributeType, KeyType, ObjectClass},
    session::Session,
};
use serde::{Deserialize, Serialize};

use super::{
    conn::{HsmConnection, SessionAccess},
    crypto::KeyHandles,
    find::{
        KeyObjectKind, KeySearchResult, SearchById, at_most_one, duplicate_key, find_objects,
        locate, missing_key,
    },
    proof, trial,
};
use crate::{
    blob,
    config::{KeyOrigin, SealKey, SealKeyState},
    error::{HsmError, HsmFault, Pkcs11ErrorClass, classify, misconfigured, misconfigured_fault},
    mechanism::Mechanism,
    pkcs11::config::HsmConfig,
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
        }
    }

    /// Returns a key that is yet to be generated. It gets its own label, because a node that starts
    /// during the rotation has no record of the new key, and must find exactly one key with the old
    /// label.
    pub(crate) fn successor(config: &HsmConfig, version: u32) -> Self {
        Self::with_label(format!("{}-{version}", config.key_label), version)
    }

    fn with_label(label: String, version: u32) -> Self {
        Self {
            version,
            hmac_label: format!("{label}-hmac"),
            label,
            id: Vec::new(),
            hmac_id: Vec::new(),
        }
    }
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
    let id = spec.id.as_slice();
    let aes = find_objects(session, KeyObjectKind::Aes, label, id)?;
    let rsa = find_objects(session, KeyObjectKind::RsaPrivate, label, id)?;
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
        match conn.pkcs11.get_mechanism_info(conn.slot, *mechanism) {
            Ok(_) => {}
            Err(Pkcs11Error::Pkcs11(RvError::MechanismInvalid, _)) => return Ok(false),
            Err(error) => return Err(error.into()),
        }
    }
    Ok(true)
}

/// Ensures that the key of `intent` exists and works; see [`crate::hsm::Hsm::establish_key`].
pub(crate) fn establish(
    session: &Session,
    conn: &HsmConnection,
    config: &HsmConfig,
    intent: &SealKey,
) -> Result<SealKey, HsmFault> {
    let intent = &refresh_intent(session, conn, config, intent)?;
    let mut failures = Vec::new();
    for mechanism in candidate_mechanisms(config, intent) {
        let intent = match adapt_intent_to_mechanism(session, conn, config, intent, mechanism) {
            Ok(Some(intent)) => intent,
            Ok(None) => continue,
            Err(HsmFault::Classified(error @ HsmError::KeyMissing { .. })) => {
                failures.push(format!("{}: {error}", mechanism.name()));
                continue;
            }
            Err(fault) => return Err(fault),
        };
        reject_foreign_keys(session, &intent, SearchById::from_config(config))?;

        let attempt = || establish_with_mechanism(session, conn, config, &intent);
        let outcome = match attempt() {
            Err(fault) if trial::unsupported_reason(&fault).is_some() => attempt(),
            result => result,
        };
        let why = match outcome {
            Ok(key) => return Ok(key),
            Err(fault) => trial::unsupported_reason(&fault).ok_or(fault)?,
        };

        // Fall back to the next mechanism only if the HSM itself is healthy.
        check_device(conn)?;
        tracing::info!(why, "{} does not work on this token", mechanism.name());
        failures.push(format!("{}: {why}", mechanism.name()));
    }

    Err(misconfigured_fault(format!(
        "the key labeled `{}` cannot be used ({}); {}, then try again",
        intent.label,
        failures.join("; "),
        remediation_hint(config, intent)
    )))
}

/// Returns the intent's mechanism, followed by its fallbacks.
fn candidate_mechanisms(config: &HsmConfig, intent: &SealKey) -> Vec<Mechanism> {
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
fn adapt_intent_to_mechanism(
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

/// Checks that the device itself responds. A module whose TPM is dead still opens sessions.
fn check_device(conn: &HsmConnection) -> Result<(), HsmFault> {
    proof::check_connection(conn)?;
    match conn
        .open_session(SessionAccess::ReadOnly)?
        .generate_random_slice(&mut [0; 8])
    {
        Ok(()) | Err(Pkcs11Error::Pkcs11(RvError::RandomNoRng, _)) => Ok(()),
        Err(error) if classify(&error) == Pkcs11ErrorClass::Config => Ok(()),
        Err(error) => Err(error.into()),
    }
}

fn remediation_hint(config: &HsmConfig, intent: &SealKey) -> &'static str {
    match (intent.mechanism, config.mechanism, intent.origin) {
        (Mechanism::RsaOaep, ..) => {
            "set rsa_oaep_hash to a hash that the token supports, or use an AES key"
        }
        (_, Some(_), _) => "correct that in the HSM, or omit mechanism to try the other mechanisms",
        (_, None, KeyOrigin::Adopted) => {
            "correct that in the HSM, or set key_label to an RSA key (which a TPM requires)"
        }
        (_, None, KeyOrigin::Generated) => {
            "set another rsa_oaep_hash, or create a key with the vendor's tool and set key_label \
             to it"
        }
    }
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

/// Like [`establish`], but only with the mechanism of `intent`.
fn establish_with_mechanism(
    session: &Session,
    conn: &HsmConnection,
    config: &HsmConfig,
    intent: &SealKey,
) -> Result<SealKey, HsmFault> {
    if intent.version != FIRST_KEY_VERSION {
        require_rotatable_key(intent)?;
    }

    let handles = match locate(session, intent, SearchById::from_config(config), &[])? {
        KeySearchResult::Complete(handles) => handles,
        KeySearchResult::Incomplete { has_key, has_hmac } => {
            let may_generate = intent.origin == KeyOrigin::Generated;
            // The read/write session is closed as soon as the keys exist.
            let rw_session = conn.open_session(SessionAccess::ReadWrite)?;
            if !has_key && !may_generate {
                return Err(missing_key(&intent.label, ", which existed earlier"));
            }
            if !has_key {
                generate_key(&rw_session, intent)?;
            }
            if !has_hmac {
                if !may_generate && !config.generate_key {
                    let label = intent.hmac_label.as_deref().unwrap_or_default();
                    return Err(missing_key(label, " for the HMAC that CBC needs"));
                }
                match generate_hmac(&rw_session, intent) {
                    Ok(()) => {}
                    // A TPM lists HMAC among its mechanisms, but cannot generate a key for it.
                    Err(HsmFault::Module(error))
                        if intent.mechanism == Mechanism::RsaOaep
                            && classify(&error) == Pkcs11ErrorClass::Config =>
                    {
                        drop(rw_session);
                        return establish_with_mechanism(
                            session,
                            conn,
                            config,
                            &without_hmac(intent),
                        );
                    }
                    Err(fault) => return Err(fault),
                }
            }
            match locate(session, intent, SearchById::from_config(config), &[])? {
                KeySearchResult::Complete(handles) => handles,
                KeySearchResult::Incomplete { .. } => {
                    return Err(missing_key(
                        &intent.label,
                        " although it was just generated",
                    ));
                }
            }
        }
    };

    if intent.mechanism == Mechanism::RsaOaep && handles.hmac.is_none() {
        tracing::warn!(
            label = intent.label,
            "the HSM has no HMAC key for the RSA seal key: anyone who has the public key and can \
             write to a data directory can replace the cluster's keys with their own"
        );
    }

    check_attributes(session, intent, &handles)?;
    check_hmac_attributes(session, intent, &handles)?;
    trial::check_suitable_as_seal_key(conn, &handles)?;
    blob::activate_with_canary(
        &handles.in_session(&conn.open_session(SessionAccess::ReadOnly)?),
        intent,
    )
}

fn without_hmac(intent: &SealKey) -> SealKey {
    SealKey {
        hmac_label: None,
        hmac_id: None,
        ..intent.clone()
    }
}

/// Returns the intent of an earlier attempt, or a new one if the operator has since changed the
/// configuration or the HSM.
///
/// Planning again loses nothing, because a first key has not wrapped anything yet. A key that is
/// generated without a recorded intent is adopted by the next attempt, which also plans again.
fn refresh_intent(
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
fn reject_foreign_keys(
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

fn generate_key(session: &Session, intent: &SealKey) -> Result<(), HsmFault> {
    let id = intent.id_bytes()?;
    let label = intent.label.as_bytes().to_vec();
    let common = [
        Attribute::Token(true),
        Attribute::Private(true),
        Attribute::Label(label.clone()),
        Attribute::Id(id.clone()),
    ];
    if intent.mechanism == Mechanism::RsaOaep {
        return generate_pair(session, label, id);
    }

    let mut template = common.to_vec();
    template.extend([
        Attribute::Class(ObjectClass::SECRET_KEY),
        Attribute::KeyType(KeyType::AES),
        Attribute::ValueLen(32.into()),
        Attribute::Sensitive(true),
        Attribute::Extractable(false),
        Attribute::Encrypt(true),
        Attribute::Decrypt(true),
    ]);
    // Modules differ in which uses they allow by default, and in which attributes they accept.
    let denied = [
        Attribute::Wrap(false),
        Attribute::Unwrap(false),
        Attribute::Sign(false),
        Attribute::Verify(false),
        Attribute::Derive(false),
    ];
    generate_with_denied_uses(session, &Pkcs11Mechanism::AesKeyGen, &template, &denied)
}

fn generate_hmac(session: &Session, intent: &SealKey) -> Result<(), HsmFault> {
    let label = intent.hmac_label.as_deref().unwrap_or_default();
    let template = [
        Attribute::Token(true),
        Attribute::Private(true),
        Attribute::Label(label.as_bytes().to_vec()),
        Attribute::Id(intent.hmac_id_bytes()?),
        Attribute::Class(ObjectClass::SECRET_KEY),
        Attribute::KeyType(KeyType::GENERIC_SECRET),
        Attribute::ValueLen(32.into()),
        Attribute::Sensitive(true),
        Attribute::Extractable(false),
        Attribute::Sign(true),
        Attribute::Verify(true),
    ];
    let denied = [
        Attribute::Encrypt(false),
        Attribute::Decrypt(false),
        Attribute::Wrap(false),
        Attribute::Unwrap(false),
        Attribute::Derive(false),
    ];
    generate_with_denied_uses(
        session,
        &Pkcs11Mechanism::GenericSecretKeyGen,
        &template,
        &denied,
    )
}

/// Generates a key with `denied` added to the template, and retries without it if the module
/// rejects that.
fn generate_with_denied_uses(
    session: &Session,
    mechanism: &Pkcs11Mechanism<'_>,
    template: &[Attribute],
    denied: &[Attribute],
) -> Result<(), HsmFault> {
    let full: Vec<Attribute> = template.iter().chain(denied).cloned().collect();
    match session.generate_key(mechanism, &full) {
        Ok(_) => Ok(()),
        Err(error) if classify(&error) == Pkcs11ErrorClass::Config => {
            session.generate_key(mechanism, template)?;
            Ok(())
        }
        Err(error) => Err(error.into()),
    }
}

fn generate_pair(session: &Session, label: Vec<u8>, id: Vec<u8>) -> Result<(), HsmFault> {
    let private = [
        Attribute::Token(true),
        Attribute::Private(true),
        Attribute::Sensitive(true),
        Attribute::Extractable(false),
        Attribute::Decrypt(true),
        Attribute::Label(label.clone()),
        Attribute::Id(id.clone()),
    ];
    let public = |bits: u64| {
        [
            Attribute::Token(true),
            Attribute::Encrypt(true),
            Attribute::ModulusBits(bits.into()),
            Attribute::PublicExponent(vec![1, 0, 1]),
            Attribute::Label(label.clone()),
            Attribute::Id(id.clone()),
        ]
    };

    let mechanism = Pkcs11Mechanism::RsaPkcsKeyPairGen;
    match session.generate_key_pair(&mechanism, &public(3072), &private) {
        Ok(_) => Ok(()),
        // Some tokens, including TPMs, support at most 2048 bits.
        Err(error) if classify(&error) == Pkcs11ErrorClass::Config => {
            session.generate_key_pair(&mechanism, &public(2048), &private)?;
            Ok(())
        }
        Err(error) => Err(error.into()),
    }
}

/// Checks that the key can decrypt, and that a generated key is not exportable. An adopted key may
/// be exportable, because an operator may want to back it up.
fn check_attributes(
    session: &Session,
    key: &SealKey,
    handles: &KeyHandles,
) -> Result<(), HsmFault> {
    let attribute_types = [
        AttributeType::Sensitive,
        AttributeType::Extractable,
        AttributeType::Decrypt,
    ];
    let mut is_non_exportable = true;
    for attribute in session.get_attributes(handles.decrypt, &attribute_types)? {
        if let Attribute::Decrypt(false) = attribute {
            return Err(misconfigured_fault(format!(
                "the key labeled `{}` does not allow decryption: it needs CKA_DECRYPT",
                key.label
            )));
        }
        if matches!(
            attribute,
            Attribute::Sensitive(false) | Attribute::Extractable(true)
        ) {
            is_non_exportable = false;
        }
    }

    match (is_non_exportable, key.origin) {
        (true, _) => Ok(()),
        (false, KeyOrigin::Adopted) => {
            tracing::warn!(
                label = key.label,
                "the adopted seal key can be exported from the HSM (CKA_EXTRACTABLE, or not \
                 CKA_SENSITIVE)"
            );
            Ok(())
        }
        (false, KeyOrigin::Generated) => Err(misconfigured_fault(
            "the HSM generated an exportable key although a non-exportable one was requested"
                .to_owned(),
        )),
    }
}

/// Checks that the HMAC key can sign and verify. Modules report this only as "key type
/// inconsistent", without naming the key.
fn check_hmac_attributes(
    session: &Session,
    key: &SealKey,
    handles: &KeyHandles,
) -> Result<(), HsmFault> {
    let (Some(hmac), Some(label)) = (handles.hmac, &key.hmac_label) else {
        return Ok(());
    };
    let uses = session.get_attributes(hmac, &[AttributeType::Sign, AttributeType::Verify])?;
    if uses.contains(&Attribute::Sign(false)) || uses.contains(&Attribute::Verify(false)) {
        return Err(misconfigured_fault(format!(
            "the HMAC key labeled `{label}` needs CKA_SIGN and CKA_VERIFY, which pkcs11-tool sets \
             with --usage-sign"
        )));
    }
    Ok(())
}

/// The deadline for key generation, as a multiple of the call deadline. Some HSMs are slow to
/// generate RSA keys.
pub(crate) const KEYGEN_DEADLINE_FACTOR: u32 = 6;
