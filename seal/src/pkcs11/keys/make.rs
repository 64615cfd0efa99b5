//! Choosing and making a key for the cluster: at initialization, and when it gets another one.
//!
//! In: the configuration, or the intent that the caller has committed. Out: an intent, or an active key with its canary.
//!
//! Invariants
//! - Generating is idempotent: label and id are chosen (and committed by the caller) before the HSM is touched.
//! - Until there is a canary, an object under the label is the intent's only if it has the intent's id.
//! - A mechanism that is not configured gives way to the next only if it fails twice on an HSM that is well.
//! - Keys are never deleted.

use cryptoki::{
    error::{Error as Pkcs11Error, RvError},
    mechanism::{Mechanism as Pkcs11Mechanism, MechanismType},
    object::{Attribute, AttributeType, KeyType, ObjectClass},
    session::Session,
};
use serde::{Deserialize, Serialize};

use super::{
    conn::Conn,
    crypto::KeyHandles,
    find::{ById, Kind, Located, duplicate, find, locate, missing, single},
    proof, trial,
};
use crate::{
    blob,
    config::{KeyOrigin, KeyState, SealKey},
    error::{Class, Fault, HsmError, class, misconfigured, misconfigured_fault},
    mechanism::Mechanism,
    pkcs11::config::HsmConfig,
    secret::random_array,
};

const ID_LEN: usize = 16;
/// Version of a cluster's first key.
pub(crate) const FIRST: u32 = 1;

/// How the key is called that is to be planned, and its HMAC key.
#[derive(Serialize, Deserialize)]
pub(crate) struct Wanted {
    version: u32,
    label: String,
    /// Empty: it does not matter.
    id: Vec<u8>,
    hmac_label: String,
    hmac_id: Vec<u8>,
}

impl Wanted {
    /// What the configuration names.
    pub(crate) fn configured(config: &HsmConfig, version: u32) -> Self {
        Self {
            version,
            label: config.key_label.clone(),
            id: config.key_id.clone().unwrap_or_default(),
            hmac_label: config.hmac_label(),
            hmac_id: config.hmac_key_id.clone().unwrap_or_default(),
        }
    }

    /// A key that nobody has made yet. Its label is its own: a node that starts while it is being made does not know of it, and
    /// must find one key under the label of the old one.
    pub(crate) fn another(config: &HsmConfig, version: u32) -> Self {
        Self::labelled(format!("{}-{version}", config.key_label), version)
    }

    fn labelled(label: String, version: u32) -> Self {
        Self {
            version,
            hmac_label: format!("{label}-hmac"),
            label,
            id: Vec::new(),
            hmac_id: Vec::new(),
        }
    }
}

/// Looks under a label and decides which key will be used; see [`crate::hsm::Hsm::plan_key`].
pub(crate) fn plan(
    session: &Session,
    conn: &Conn,
    config: &HsmConfig,
    wanted: &Wanted,
) -> Result<SealKey, Fault> {
    // A token that has just gone away may answer "no such key" to a search.
    proof::check(conn)?;
    let label = wanted.label.as_str();
    let id = wanted.id.as_slice();
    let aes = find(session, Kind::Aes, label, id)?;
    let rsa = find(session, Kind::RsaPrivate, label, id)?;
    let mechanism = choose_mechanism(conn, config, !aes.is_empty(), !rsa.is_empty())?;
    let is_rsa = mechanism == Mechanism::RsaOaep;
    let there = match config.mechanism {
        // Without a mechanism nothing says whether the AES or the RSA key is meant.
        None => aes.into_iter().chain(rsa).collect(),
        Some(_) if is_rsa => rsa,
        Some(_) => aes,
    };
    let existing = single(there, label)?;
    let origin = match &existing {
        Some(_) => KeyOrigin::Adopted,
        None if config.generate_key => KeyOrigin::Generated,
        None => {
            return Err(missing(
                label,
                "; create one, or set generate_key to generate it at initialization",
            ));
        }
    };
    let cka_id = match existing {
        Some(found) => hex::encode(found.id),
        None if !id.is_empty() => hex::encode(id),
        None => new_id()?,
    };
    let (hmac_label, hmac_id) = hmac_for(session, conn, config, wanted, mechanism)?.unzip();
    Ok(SealKey {
        version: wanted.version,
        state: KeyState::Intent,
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

/// Label and id of the HMAC key that goes with `mechanism`.
fn hmac_for(
    session: &Session,
    conn: &Conn,
    config: &HsmConfig,
    wanted: &Wanted,
    mechanism: Mechanism,
) -> Result<Option<(String, String)>, Fault> {
    Ok(match mechanism {
        Mechanism::AesGcm => None,
        Mechanism::AesCbcPadHmac => {
            let hmac = plan_hmac(session, config, wanted)?;
            let hint = " for the HMAC that CBC needs; create one, or set generate_key to generate it at initialization";
            Some(hmac.ok_or_else(|| missing(&wanted.hmac_label, hint))?)
        }
        Mechanism::RsaOaep if offers(conn, &[MechanismType::SHA256_HMAC])? => {
            plan_hmac(session, config, wanted)?
        }
        Mechanism::RsaOaep => None,
    })
}

/// Label and id of the HMAC key; `None`: there is none, and none may be made.
fn plan_hmac(
    session: &Session,
    config: &HsmConfig,
    wanted: &Wanted,
) -> Result<Option<(String, String)>, Fault> {
    let (label, id) = (wanted.hmac_label.clone(), wanted.hmac_id.as_slice());
    let existing = single(find(session, Kind::Hmac, &label, id)?, &label)?;
    let id = match existing {
        Some(found) => hex::encode(found.id),
        None if !config.generate_key => return Ok(None),
        None if !id.is_empty() => hex::encode(id),
        None => new_id()?,
    };
    Ok(Some((label, id)))
}

fn new_id() -> Result<String, Fault> {
    Ok(hex::encode(random_array::<ID_LEN>()?.as_slice()))
}

fn choose_mechanism(
    conn: &Conn,
    config: &HsmConfig,
    has_aes: bool,
    has_rsa: bool,
) -> Result<Mechanism, Fault> {
    if let Some(mechanism) = config.mechanism {
        return if offers(conn, mechanism.needs())? {
            Ok(mechanism)
        } else {
            Err(misconfigured_fault(format!(
                "the token does not offer {}; omit mechanism to select one automatically",
                mechanism.name()
            )))
        };
    }
    for mechanism in Mechanism::PREFERENCE {
        let key_fits = match mechanism {
            Mechanism::RsaOaep => has_rsa || !has_aes,
            Mechanism::AesGcm | Mechanism::AesCbcPadHmac => {
                has_aes || (!has_rsa && offers(conn, &[MechanismType::AES_KEY_GEN])?)
            }
        };
        if key_fits && offers(conn, mechanism.needs())? {
            return Ok(mechanism);
        }
    }
    Err(misconfigured_fault(
        "the token offers none of AES-GCM, AES-CBC with HMAC, and RSA-OAEP for the key; allow one of them in the HSM's policy".to_owned(),
    ))
}

/// Asks for each one alone: the whole list may hold kinds that the wrapper does not know and complains about.
fn offers(conn: &Conn, wanted: &[MechanismType]) -> Result<bool, Fault> {
    for mechanism in wanted {
        match conn.pkcs11.get_mechanism_info(conn.slot, *mechanism) {
            Ok(_) => {}
            Err(Pkcs11Error::Pkcs11(RvError::MechanismInvalid, _)) => return Ok(false),
            Err(error) => return Err(error.into()),
        }
    }
    Ok(true)
}

/// Makes sure that the key of `intent` exists and works; see [`crate::hsm::Hsm::establish_key`].
pub(crate) fn establish(
    session: &Session,
    conn: &Conn,
    config: &HsmConfig,
    intent: &SealKey,
) -> Result<SealKey, Fault> {
    let intent = &current_intent(session, conn, config, intent)?;
    let mut failures = Vec::new();
    for mechanism in candidates(config, intent) {
        let intent = match with_mechanism(session, conn, config, intent, mechanism) {
            Ok(Some(intent)) => intent,
            Ok(None) => continue,
            Err(Fault::Final(error @ HsmError::KeyMissing { .. })) => {
                failures.push(format!("{}: {error}", mechanism.name()));
                continue;
            }
            Err(fault) => return Err(fault),
        };
        refuse_foreign_keys(session, &intent, ById::of(config))?;
        let attempt = || establish_as(session, conn, config, &intent);
        let outcome = match attempt() {
            Err(fault) if trial::inability(&fault).is_some() => attempt(),
            settled => settled,
        };
        let why = match outcome {
            Ok(key) => return Ok(key),
            Err(fault) => trial::inability(&fault).ok_or(fault)?,
        };
        check_device(conn)?;
        tracing::info!(why, "{} does not work on this token", mechanism.name());
        failures.push(format!("{}: {why}", mechanism.name()));
    }
    Err(misconfigured_fault(format!(
        "the key labeled `{}` cannot be used ({}); {}, then try again",
        intent.label,
        failures.join("; "),
        advice(config, intent)
    )))
}

/// The intent's mechanism, then those that may take its place.
fn candidates(config: &HsmConfig, intent: &SealKey) -> Vec<Mechanism> {
    let may_serve = |other: &Mechanism| {
        let key_fits =
            intent.origin == KeyOrigin::Generated || Kind::of(*other) == Kind::of(intent.mechanism);
        config.mechanism.is_none() && *other != intent.mechanism && key_fits
    };
    let others = Mechanism::PREFERENCE.into_iter().filter(may_serve);
    std::iter::once(intent.mechanism).chain(others).collect()
}

/// `intent` by `mechanism`, under the same label and id; `None`: the token does not offer it.
fn with_mechanism(
    session: &Session,
    conn: &Conn,
    config: &HsmConfig,
    intent: &SealKey,
    mechanism: Mechanism,
) -> Result<Option<SealKey>, Fault> {
    if mechanism == intent.mechanism {
        return Ok(Some(intent.clone()));
    }
    if !offers(conn, mechanism.needs())? {
        return Ok(None);
    }
    let wanted = if intent.label == config.key_label {
        Wanted::configured(config, intent.version)
    } else {
        Wanted::labelled(intent.label.clone(), intent.version)
    };
    let (hmac_label, hmac_id) = hmac_for(session, conn, config, &wanted, mechanism)?.unzip();
    Ok(Some(SealKey {
        mechanism,
        hmac_label,
        hmac_id,
        oaep_hash: (mechanism == Mechanism::RsaOaep).then_some(config.rsa_oaep_hash),
        ..intent.clone()
    }))
}

/// Whether the device itself answers: a module whose TPM is dead still opens sessions.
fn check_device(conn: &Conn) -> Result<(), Fault> {
    proof::check(conn)?;
    match conn.open_session(false)?.generate_random_slice(&mut [0; 8]) {
        Ok(()) | Err(Pkcs11Error::Pkcs11(RvError::RandomNoRng, _)) => Ok(()),
        Err(error) if class(&error) == Class::Config => Ok(()),
        Err(error) => Err(error.into()),
    }
}

fn advice(config: &HsmConfig, intent: &SealKey) -> &'static str {
    match (intent.mechanism, config.mechanism, intent.origin) {
        (Mechanism::RsaOaep, ..) => {
            "set rsa_oaep_hash to a hash that the token supports, or use an AES key"
        }
        (_, Some(_), _) => "correct that in the HSM, or omit mechanism to try the other mechanisms",
        (_, None, KeyOrigin::Adopted) => {
            "correct that in the HSM, or set key_label to an RSA key (which a TPM requires)"
        }
        (_, None, KeyOrigin::Generated) => {
            "set another rsa_oaep_hash, or create a key with the vendor's tool and set key_label to it"
        }
    }
}

/// Refuses a key that cannot take part in a change of keys.
pub(crate) fn check_replaceable(key: &SealKey) -> Result<(), HsmError> {
    if key.mechanism == Mechanism::RsaOaep && key.hmac_label.is_none() {
        return Err(misconfigured(
            "a seal key cannot be replaced if the old or the new one is an RSA key without an HMAC key: a forged key could not be detected",
        ));
    }
    Ok(())
}

/// [`establish`] by the mechanism of `intent`, and no other.
fn establish_as(
    session: &Session,
    conn: &Conn,
    config: &HsmConfig,
    intent: &SealKey,
) -> Result<SealKey, Fault> {
    if intent.version != FIRST {
        check_replaceable(intent)?;
    }
    let handles = match locate(session, intent, ById::of(config), &[])? {
        Located::One(handles) => handles,
        Located::Nothing { key, hmac } => {
            let may_generate = intent.origin == KeyOrigin::Generated;
            // The write session is closed as soon as the keys are there.
            let writer = conn.open_session(true)?;
            if !key && !may_generate {
                return Err(missing(&intent.label, ", which existed earlier"));
            }
            if !key {
                generate(&writer, intent)?;
            }
            if !hmac {
                if !may_generate && !config.generate_key {
                    let label = intent.hmac_label.as_deref().unwrap_or_default();
                    return Err(missing(label, " for the HMAC that CBC needs"));
                }
                match generate_hmac(&writer, intent) {
                    Ok(()) => {}
                    // A TPM has HMAC among its mechanisms and makes no key for it.
                    Err(Fault::Module(error))
                        if intent.mechanism == Mechanism::RsaOaep
                            && class(&error) == Class::Config =>
                    {
                        drop(writer);
                        return establish_as(session, conn, config, &without_hmac(intent));
                    }
                    Err(fault) => return Err(fault),
                }
            }
            match locate(session, intent, ById::of(config), &[])? {
                Located::One(handles) => handles,
                Located::Nothing { .. } => {
                    return Err(missing(&intent.label, " although it was just generated"));
                }
            }
        }
    };
    if intent.mechanism == Mechanism::RsaOaep && handles.hmac.is_none() {
        tracing::warn!(
            label = intent.label,
            "the HSM has no HMAC key for the RSA seal key: anyone who has the public key and can write to a data directory can \
             replace the cluster's keys with their own"
        );
    }
    check_attributes(session, intent, &handles)?;
    check_hmac_attributes(session, intent, &handles)?;
    trial::examine(conn, &handles)?;
    blob::make_canary(&handles.in_session(&conn.open_session(false)?), intent)
}

fn without_hmac(intent: &SealKey) -> SealKey {
    SealKey {
        hmac_label: None,
        hmac_id: None,
        ..intent.clone()
    }
}

/// The intent of an earlier try, or a new one if the operator has changed configuration or HSM since. Nothing is wrapped by a first key
/// yet, so nothing is lost; and a key that is made without its intent on record is adopted by the next try, which plans anew as well.
fn current_intent(
    session: &Session,
    conn: &Conn,
    config: &HsmConfig,
    intent: &SealKey,
) -> Result<SealKey, Fault> {
    // A later key was chosen by the leader of that time, whose configuration may be newer.
    if intent.version == FIRST && !is_current(session, config, intent)? {
        tracing::info!(
            label = intent.label,
            "discarding the key selection of an unfinished initialization and selecting again"
        );
        return plan(session, conn, config, &Wanted::configured(config, FIRST));
    }
    Ok(SealKey {
        oaep_hash: intent.oaep_hash.and(Some(config.rsa_oaep_hash)),
        ..intent.clone()
    })
}

/// Without a canary yet, an object under the label is the intent's only if it has its id.
fn refuse_foreign_keys(session: &Session, intent: &SealKey, by_id: ById) -> Result<(), Fault> {
    let kind = Kind::of(intent.mechanism);
    let id = intent.id_bytes()?;
    let narrow: &[u8] = if by_id.key { &id } else { &[] };
    let found = find(session, kind, &intent.label, narrow)?;
    if let Some(foreign) = found.iter().find(|found| found.id != id) {
        if found.len() > 1 {
            return Err(duplicate(&intent.label, found.len()));
        }
        return Err(misconfigured_fault(format!(
            "initialization selected the key labeled `{}` with ID {}, but the HSM's key has ID {}; to adopt that key, set \
             key_id to its ID",
            intent.label,
            intent.cka_id,
            hex::encode(&foreign.id)
        )));
    }
    Ok(())
}

fn is_current(session: &Session, config: &HsmConfig, intent: &SealKey) -> Result<bool, Fault> {
    let (id, hmac_id) = (intent.id_bytes()?, intent.hmac_id_bytes()?);
    let same_hmac = match &intent.hmac_label {
        Some(label) => {
            *label == config.hmac_label()
                && config.hmac_key_id.as_ref().is_none_or(|id| *id == hmac_id)
        }
        None if intent.mechanism == Mechanism::RsaOaep => {
            find(session, Kind::Hmac, &config.hmac_label(), &[])?.is_empty()
        }
        None => true,
    };
    let can_be_had = match intent.origin {
        KeyOrigin::Generated => config.generate_key,
        KeyOrigin::Adopted => {
            !find(session, Kind::of(intent.mechanism), &intent.label, &id)?.is_empty()
        }
    };
    Ok(intent.label == config.key_label
        && config.key_id.as_ref().is_none_or(|wanted| *wanted == id)
        && config
            .mechanism
            .is_none_or(|wanted| wanted == intent.mechanism)
        && same_hmac
        && can_be_had)
}

fn generate(session: &Session, intent: &SealKey) -> Result<(), Fault> {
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
    // Modules differ in what they allow by default, and in what they let be said.
    let denied = [
        Attribute::Wrap(false),
        Attribute::Unwrap(false),
        Attribute::Sign(false),
        Attribute::Verify(false),
        Attribute::Derive(false),
    ];
    generate_with(session, &Pkcs11Mechanism::AesKeyGen, &template, &denied)
}

fn generate_hmac(session: &Session, intent: &SealKey) -> Result<(), Fault> {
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
    generate_with(
        session,
        &Pkcs11Mechanism::GenericSecretKeyGen,
        &template,
        &denied,
    )
}

/// Generates with `denied` in the template, and without it where the module will not have it.
fn generate_with(
    session: &Session,
    mechanism: &Pkcs11Mechanism<'_>,
    template: &[Attribute],
    denied: &[Attribute],
) -> Result<(), Fault> {
    let full: Vec<Attribute> = template.iter().chain(denied).cloned().collect();
    match session.generate_key(mechanism, &full) {
        Ok(_) => Ok(()),
        Err(error) if class(&error) == Class::Config => {
            session.generate_key(mechanism, template)?;
            Ok(())
        }
        Err(error) => Err(error.into()),
    }
}

fn generate_pair(session: &Session, label: Vec<u8>, id: Vec<u8>) -> Result<(), Fault> {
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
        // Some tokens, TPMs among them, stop at 2048 bits.
        Err(error) if class(&error) == Class::Config => {
            session.generate_key_pair(&mechanism, &public(2048), &private)?;
            Ok(())
        }
        Err(error) => Err(error.into()),
    }
}

/// A key that was made here must be what was asked for; of an adopted one only the uses are required, because an
/// operator may want to be able to back it up.
fn check_attributes(session: &Session, key: &SealKey, handles: &KeyHandles) -> Result<(), Fault> {
    let wanted = [
        AttributeType::Sensitive,
        AttributeType::Extractable,
        AttributeType::Decrypt,
    ];
    let mut protected = true;
    for attribute in session.get_attributes(handles.decrypt, &wanted)? {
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
            protected = false;
        }
    }
    match (protected, key.origin) {
        (true, _) => Ok(()),
        (false, KeyOrigin::Adopted) => {
            tracing::warn!(
                label = key.label,
                "the adopted seal key can be exported from the HSM (CKA_EXTRACTABLE, or not CKA_SENSITIVE)"
            );
            Ok(())
        }
        (false, KeyOrigin::Generated) => Err(misconfigured_fault(
            "the HSM generated an exportable key although a non-exportable one was requested"
                .to_owned(),
        )),
    }
}

/// Modules say no more of this than "key type inconsistent", and not of which key.
fn check_hmac_attributes(
    session: &Session,
    key: &SealKey,
    handles: &KeyHandles,
) -> Result<(), Fault> {
    let (Some(hmac), Some(label)) = (handles.hmac, &key.hmac_label) else {
        return Ok(());
    };
    let uses = session.get_attributes(hmac, &[AttributeType::Sign, AttributeType::Verify])?;
    if uses.contains(&Attribute::Sign(false)) || uses.contains(&Attribute::Verify(false)) {
        return Err(misconfigured_fault(format!(
            "the HMAC key labeled `{label}` needs CKA_SIGN and CKA_VERIFY, which pkcs11-tool sets with --usage-sign"
        )));
    }
    Ok(())
}

/// Making a key may take this many deadlines; some HSMs take long to find primes.
pub(crate) const SLOW: u32 = 6;
