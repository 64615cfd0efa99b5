//! Finds out by trying what a module really does with a key: its list of mechanisms promises more.
//!
//! In: a key's handles. Out: the [`Method`] that it encrypts by; whether it is fit to be a seal key.
//!
//! Invariants
//! - Only random values are encrypted here, and nothing of it is kept: a try with an IV of zeros gives nothing away.
//! - Each try has a session of its own, one at a time: an error may spoil it, and some tokens have few.
//! - Opening values never depends on a trial, so a key that may no longer encrypt still unseals.

use std::sync::PoisonError;

use cryptoki::{
    error::{Error as Pkcs11Error, RvError},
    mechanism::MechanismType,
    object::{Attribute, AttributeType},
};

use super::{
    conn::Conn,
    crypto::{KeyHandles, Method},
};
use crate::{
    blob::{Cipher as _, MAX_WHOLE},
    constant_time_eq,
    envelope::Sealed,
    error::{Class, Fault, HsmError, brief, class, misconfigured_fault},
    mechanism::Mechanism,
    secret::SecretBytes,
};

const AAD: &[u8] = b"strongroom-trial/1";
/// As long as a data key.
const SHORT: usize = 32;

/// What `fault` says if it may mean "not in this way"; `None`: the HSM or the connection is in trouble.
pub(crate) fn inability(fault: &Fault) -> Option<String> {
    match fault {
        Fault::Final(HsmError::Misconfigured { why }) => Some(why.clone()),
        Fault::Final(_) => None,
        // NSS asks for too little room for AES-GCM.
        Fault::Module(
            error @ Pkcs11Error::Pkcs11(RvError::BufferTooSmall | RvError::VendorDefined(_), _),
        ) => Some(brief(error)),
        Fault::Module(error) => match class(error) {
            Class::Config | Class::Data | Class::Ambiguous => Some(brief(error)),
            Class::Session | Class::Login | Class::Device | Class::Pin => None,
        },
    }
}

/// Settles how `key` encrypts on this connection, unless that is known.
pub(crate) fn learn(conn: &Conn, key: &KeyHandles) -> Result<(), Fault> {
    let _alone = conn.trial.lock().unwrap_or_else(PoisonError::into_inner);
    if key.method.get().is_some() {
        return Ok(());
    }
    let attempt = |method| attempt(conn, key, method);
    let local = || attempt(public_key(conn, key)?);
    let method = match (key.mechanism, conn.rsa_encrypt_local) {
        (Mechanism::AesGcm, _) => gcm_method(conn, key),
        (Mechanism::AesCbcPadHmac, _) => Ok(Method::Plain),
        (Mechanism::RsaOaep, Some(false)) => attempt(Method::Plain),
        (Mechanism::RsaOaep, Some(true)) => local(),
        (Mechanism::RsaOaep, None) => or_else(attempt(Method::Plain), local),
    }?;
    key.method.get_or_init(|| {
        let by = match method {
            Method::Plain => "C_Encrypt",
            Method::Message => "C_EncryptMessage",
            Method::ZeroedIv => "C_Encrypt, which writes its IV back",
            Method::NoIv => "C_Encrypt, which appends its IV",
            Method::PublicKey { .. } => "its public key, outside the HSM",
        };
        tracing::info!(
            version = key.version,
            "the seal key encrypts with {} by {by}",
            key.mechanism.name()
        );
        method
    });
    Ok(())
}

/// The message interface first: an IV made in the HSM is what FIPS 140-3 IG C.H asks for.
fn gcm_method(conn: &Conn, key: &KeyHandles) -> Result<Method, Fault> {
    let attempt = |method| attempt(conn, key, method);
    let info = conn
        .pkcs11
        .get_mechanism_info(conn.slot, MechanismType::AES_GCM)?;
    if info.message_encrypt() {
        match attempt(Method::Message) {
            Ok(method) => return Ok(method),
            // If it was an outage, the next try says so, too.
            Err(fault) => tracing::debug!(
                ?fault,
                "the token offers C_EncryptMessage, but the call failed"
            ),
        }
    }
    let found = or_else(attempt(Method::Plain), || attempt(Method::ZeroedIv));
    or_else(found, || attempt(Method::NoIv))
}

/// If neither works, the first failure counts: the unusual ways are refused with any code (no IV: `CKR_HOST_MEMORY` on NSS).
fn or_else(
    first: Result<Method, Fault>,
    second: impl FnOnce() -> Result<Method, Fault>,
) -> Result<Method, Fault> {
    match first {
        Err(fault) if inability(&fault).is_some() => second().or(Err(fault)),
        settled => settled,
    }
}

fn attempt(conn: &Conn, key: &KeyHandles, method: Method) -> Result<Method, Fault> {
    let key = KeyHandles {
        method: method.clone().into(),
        ..key.clone()
    };
    let first = round_trip(conn, &key, SHORT)?;
    // In two sessions, so that a counter that starts anew in each is found, too.
    if key.mechanism == Mechanism::AesGcm && round_trip(conn, &key, SHORT)?.iv == first.iv {
        return Err(misconfigured_fault("the HSM reused an IV".to_owned()));
    }
    Ok(method)
}

fn round_trip(conn: &Conn, key: &KeyHandles, len: usize) -> Result<Sealed, Fault> {
    let session = conn.open_session(false)?;
    let (key, value) = (key.in_session(&session), SecretBytes::random(len)?);
    let sealed = key.encrypt(AAD, &value)?;
    if !constant_time_eq(&key.decrypt(AAD, sealed.as_ref())?, &value) {
        return Err(misconfigured_fault(
            "the HSM's decryption does not return the data that it encrypted".to_owned(),
        ));
    }
    Ok(sealed)
}

fn public_key(conn: &Conn, key: &KeyHandles) -> Result<Method, Fault> {
    let wanted = [AttributeType::Modulus, AttributeType::PublicExponent];
    let found = conn
        .open_session(false)?
        .get_attributes(key.encrypt, &wanted)?;
    let [
        Attribute::Modulus(modulus),
        Attribute::PublicExponent(exponent),
    ] = found.as_slice()
    else {
        return Err(misconfigured_fault(
            "the HSM does not return the public key; set rsa_encrypt_local = false".to_owned(),
        ));
    };
    let minimal = |number: &[u8]| {
        number
            .iter()
            .copied()
            .skip_while(|byte| *byte == 0)
            .collect()
    };
    Ok(Method::PublicKey {
        modulus: minimal(modulus),
        exponent: minimal(exponent),
    })
}

/// What a key must do before a cluster depends on it: take the longest value that it will ever get, and notice a moved one.
pub(crate) fn examine(conn: &Conn, key: &KeyHandles) -> Result<(), Fault> {
    learn(conn, key)?;
    let is_rsa = key.mechanism == Mechanism::RsaOaep;
    let sealed = round_trip(conn, key, if is_rsa { SHORT } else { MAX_WHOLE })?;
    if is_rsa && key.hmac.is_none() {
        return Ok(());
    }
    let session = conn.open_session(false)?;
    // Modules refuse with all sorts of codes.
    if key
        .in_session(&session)
        .decrypt(b"elsewhere", sealed.as_ref())
        .is_ok()
    {
        return Err(misconfigured_fault(
            "the HSM does not authenticate associated data".to_owned(),
        ));
    }
    Ok(())
}
