//! Operations on a managed AES-256 key inside the module: lookup, generation and AES-GCM.
//!
//! Ciphertext format: `length of the IV u8 | IV | ciphertext of (0 | plaintext) | tag 16`. The zero
//! byte is for modules that reject empty input.
//!
//! Invariants
//! - A key is used only if it has the registered fingerprint, the SHA-256 of [`CHECK_BLOCK`]
//!   encrypted by it. Otherwise a node whose HSM has a different key with that label would create
//!   ciphertexts that no other node can decrypt.
//! - The HSM's associated data begins with [`AAD_PREFIX`], and clients cannot choose an IV. So even
//!   if a seal key were registered as a managed key, clients could neither decrypt nor forge
//!   seal-wrapped values with it.

use std::sync::OnceLock;

use aws_lc_rs::digest;
use cryptoki::{
    mechanism::{Mechanism, MechanismType},
    object::{self, Attribute, AttributeType, ObjectClass, ObjectHandle},
    session::Session,
};
use sha2::{Digest as _, Sha256};

use super::key::{HsmKeyType, ManagedKeyLabel, ManagedPublicKey, await_new_key, unusable_key};
use crate::{
    blob::SealCipher as _,
    capabilities::KeyCapabilities,
    envelope::{SealCiphertextRef, TAG_LEN},
    error::{HsmError, HsmFault, Pkcs11ErrorClass, classify, into_hsm_error},
    mechanism::{self, OaepHash},
    pkcs11::{
        busy,
        keys::{
            conn::{HsmConnection, SessionAccess},
            crypto::KeyHandles,
            generate::{self, SecretKeyKind},
            provision::supports_mechanisms,
            trial,
        },
    },
    secret::SecretBytes,
    sync::lock,
    usage::KeyUsage,
};

/// Changing this makes all existing ciphertexts undecryptable.
const AAD_PREFIX: &[u8] = b"strongroom-managed-key/1";
/// Changing this invalidates the fingerprint of every registered key. It must not be all zeros,
/// whose encryption is GCM's authentication key.
const CHECK_BLOCK: &[u8; 16] = b"strongroom check";

/// Maps a client's associated data of any length to the fixed-size value that the HSM
/// authenticates.
pub(crate) fn associated_data(data: &[u8]) -> Vec<u8> {
    // Use AWS-LC, the FIPS module of the `fips` build, because authentication depends on this hash.
    let hash = digest::digest(&digest::SHA256, data);
    [AAD_PREFIX, hash.as_ref()].concat()
}

/// Finds the key, or generates it if `generate` is set, and tests it.
pub(super) fn find_or_generate(
    conn: &HsmConnection,
    session: &Session,
    name: &ManagedKeyLabel,
    generate: bool,
) -> Result<ManagedPublicKey, HsmFault> {
    if !supports_mechanisms(conn, &[MechanismType::AES_GCM, MechanismType::AES_ECB])? {
        return Err(unusable_key(
            "a managed AES key needs CKM_AES_GCM and CKM_AES_ECB, and the token does not offer both",
        ));
    }

    let find = || find_and_test(conn, session, name);
    if !generate || !name.find_all(session, ObjectClass::SECRET_KEY)?.is_empty() {
        return find();
    }
    let new_key = generate::secret_key(
        &conn.open_session(SessionAccess::ReadWrite)?,
        SecretKeyKind::Aes,
        &name.unused_name_attributes(session)?,
        generate::TEMPLATE_WAIT,
    )?;
    name.warn_if_unrestricted(&new_key);
    let is_refused = |fault: &HsmFault| {
        let key = name.find_one(session, ObjectClass::SECRET_KEY);
        key.is_ok_and(|key| trial::is_mechanism_refused(conn, &gcm_handles(key), fault))
    };
    await_new_key(conn, session, is_refused, find)
}

fn find_and_test(
    conn: &HsmConnection,
    session: &Session,
    name: &ManagedKeyLabel,
) -> Result<ManagedPublicKey, HsmFault> {
    let aes256_attributes = [
        Attribute::KeyType(object::KeyType::AES),
        Attribute::ValueLen(32.into()),
    ];
    let key = name.find_one(session, ObjectClass::SECRET_KEY)?;
    // Some modules fail to report the type of an HMAC key, and others ignore it in a search.
    let aes_keys = name.find_matching(
        session,
        vec![
            Attribute::Class(ObjectClass::SECRET_KEY),
            Attribute::KeyType(object::KeyType::AES),
        ],
    )?;
    if !aes_keys.contains(&key)
        || busy::attributes(
            session,
            key,
            &[AttributeType::KeyType, AttributeType::ValueLen],
        )? != aes256_attributes
    {
        return Err(unusable_key("the key in the HSM is not a 256-bit AES key"));
    }

    trial::check_authentication(conn, &gcm_handles(key))?;
    Ok(ManagedPublicKey {
        key_type: HsmKeyType::Aes,
        der: fingerprint(&conn.open_session(SessionAccess::ReadOnly)?, key)?,
    })
}

/// Finds the key and verifies that it is the registered one.
pub(super) fn find_registered_key(
    session: &Session,
    name: &ManagedKeyLabel,
    public: &ManagedPublicKey,
) -> Result<ObjectHandle, HsmFault> {
    let key = name.find_one(session, ObjectClass::SECRET_KEY)?;
    verify_fingerprint(session, key, public)?;
    Ok(key)
}

/// Measures `key` with plaintexts of up to `up_to_bytes`. The resulting limit excludes the zero
/// byte that precedes each plaintext.
pub(super) fn measure(
    conn: &HsmConnection,
    key: ObjectHandle,
    up_to_bytes: usize,
) -> Result<KeyCapabilities, HsmFault> {
    let mut measured = trial::measure(conn, &gcm_handles(key), up_to_bytes.saturating_add(1))?;
    measured.max_input_bytes = measured.max_input_bytes.saturating_sub(1);
    Ok(measured)
}

/// Encrypts with the registered key, whose fingerprint is verified before and after.
pub(super) fn encrypt_with_registered_key(
    conn: &HsmConnection,
    session: &Session,
    (name, public): (&ManagedKeyLabel, &ManagedPublicKey),
    aad: &[u8],
    plaintext: &[u8],
) -> Result<Vec<u8>, HsmFault> {
    let key = find_registered_key(session, name, public)?;
    let fault = match encrypt_with(&detected_handles(conn, key)?, session, aad, plaintext) {
        Ok(encrypted) => return verify_fingerprint(session, key, public).map(|()| encrypted),
        Err(fault) => fault,
    };

    // The module may have begun to demand its own IV, or the plaintext is too long for it. A
    // client's input must not break the shared connection.
    forget_method(conn, key);
    match measure(conn, key, plaintext.len()) {
        Ok(measured) if measured.max_input_bytes < plaintext.len() => Err(unusable_key(&format!(
            "the plaintext is too long: this HSM encrypts about {} bytes at most",
            measured.max_input_bytes
        ))),
        Ok(_) => {
            let handles = detected_handles(conn, key)?;
            // The failed operation may still be active in the old session.
            let session = &conn.open_session(SessionAccess::ReadOnly)?;
            verify_fingerprint(session, key, public)?;
            let encrypted = encrypt_with(&handles, session, aad, plaintext)?;
            verify_fingerprint(session, key, public).map(|()| encrypted)
        }
        Err(_) => Err(fault),
    }
}

/// Decrypts with the registered key. If the HSM fails to decrypt, the ciphertext is reported as
/// `Rejected` only if the key still has its fingerprint and decrypts a test ciphertext, and the
/// failure then recurs.
pub(super) fn decrypt_with_registered_key(
    conn: &HsmConnection,
    session: &Session,
    (name, public): (&ManagedKeyLabel, &ManagedPublicKey),
    aad: &[u8],
    encrypted: &[u8],
) -> Result<SecretBytes, HsmFault> {
    let key = find_registered_key(session, name, public)?;
    match decrypt(session, key, aad, encrypted) {
        // Some modules return the same code for a wrong tag and a broken device. One client's
        // invalid input must not break the shared connection.
        Err(HsmFault::Module(error))
            if matches!(
                classify(&error),
                Pkcs11ErrorClass::Data | Pkcs11ErrorClass::Ambiguous | Pkcs11ErrorClass::Device
            ) =>
        {
            require_round_trip(conn, key, encrypted)?;
            // The failed operation may still be active in the old session.
            let session = &conn.open_session(SessionAccess::ReadOnly)?;
            verify_fingerprint(session, key, public)?;
            decrypt(session, key, aad, encrypted).map_err(|fault| {
                let HsmFault::Module(error) = &fault else {
                    return fault;
                };
                match classify(error) {
                    Pkcs11ErrorClass::Data | Pkcs11ErrorClass::Ambiguous => {
                        HsmError::Rejected.into()
                    }
                    // The device works, so the worker must not reconnect.
                    Pkcs11ErrorClass::Device => into_hsm_error(fault).into(),
                    Pkcs11ErrorClass::Session
                    | Pkcs11ErrorClass::Login
                    | Pkcs11ErrorClass::Pin
                    | Pkcs11ErrorClass::Config => fault,
                }
            })
        }
        outcome => outcome,
    }
}

/// Fails unless `key` decrypts a test ciphertext that is as long as `encrypted`.
fn require_round_trip(
    conn: &HsmConnection,
    key: ObjectHandle,
    encrypted: &[u8],
) -> Result<(), HsmFault> {
    // The IV's length and the zero before the plaintext take a byte each.
    let iv_len = usize::from(encrypted.first().copied().unwrap_or_default());
    let len = encrypted.len().saturating_sub(iv_len + TAG_LEN + 2);
    let aad = associated_data(&[]);
    let max_len = trial::largest_input(len, |len| {
        let handles = detected_handles(conn, key)?;
        let session = &conn.open_session(SessionAccess::ReadOnly)?;
        let test = encrypt_with(&handles, session, &aad, &vec![0; len])
            .inspect_err(|_| forget_method(conn, key))?;
        decrypt(session, key, &aad, &test).map(drop)
    })?;
    if max_len < len {
        return Err(unusable_key(&format!(
            "the ciphertext may be intact, but this HSM decrypts {max_len} bytes at most"
        )));
    }
    Ok(())
}

/// Makes the next encryption with `key` detect its method again.
fn forget_method(conn: &HsmConnection, key: ObjectHandle) {
    lock(&conn.method_detection_lock).retain(|(handle, _)| *handle != key);
}

fn verify_fingerprint(
    session: &Session,
    key: ObjectHandle,
    public: &ManagedPublicKey,
) -> Result<(), HsmFault> {
    if fingerprint(session, key)? != public.der {
        return Err(unusable_key(
            "this node's HSM has another key with this label, not the one that was registered",
        ));
    }
    Ok(())
}

/// Returns the handles of `key` with its encryption method, which is detected once on each
/// connection.
fn detected_handles(conn: &HsmConnection, key: ObjectHandle) -> Result<KeyHandles, HsmFault> {
    let mut handles = gcm_handles(key);
    let is_key = |(handle, _): &&(ObjectHandle, _)| *handle == key;
    let known = lock(&conn.method_detection_lock)
        .iter()
        .find(is_key)
        .cloned();
    if let Some((_, method)) = known {
        handles.method = method.into();
        return Ok(handles);
    }
    trial::detect_encrypt_method(conn, &handles)?;
    let detected = handles.method.get().map(|method| (key, method.clone()));
    lock(&conn.method_detection_lock).extend(detected);
    Ok(handles)
}

fn encrypt_with(
    key: &KeyHandles,
    session: &Session,
    aad: &[u8],
    plaintext: &[u8],
) -> Result<Vec<u8>, HsmFault> {
    let padded = SecretBytes::from([&[0], plaintext].concat());
    let encrypted = key.in_session(session).encrypt(aad, &padded)?;
    let len =
        u8::try_from(encrypted.iv.len()).map_err(|_| unusable_key("the HSM's IV is too long"))?;
    Ok([vec![len], encrypted.iv, encrypted.ciphertext].concat())
}

fn decrypt(
    session: &Session,
    key: ObjectHandle,
    aad: &[u8],
    encrypted: &[u8],
) -> Result<SecretBytes, HsmFault> {
    let (iv, ciphertext) = encrypted
        .split_first()
        .and_then(|(len, rest)| rest.split_at_checked(usize::from(*len)))
        .filter(|(_, ciphertext)| ciphertext.len() > TAG_LEN)
        .ok_or(HsmError::Rejected)?;
    let encrypted = SealCiphertextRef {
        iv,
        ciphertext,
        mac: None,
    };
    let padded = gcm_handles(key)
        .in_session(session)
        .decrypt(aad, encrypted)?;
    Ok(padded.get(1..).ok_or(HsmError::Rejected)?.to_vec().into())
}

fn fingerprint(session: &Session, key: ObjectHandle) -> Result<Vec<u8>, HsmFault> {
    let block = busy::retry_in(session, |session| {
        session.encrypt(&Mechanism::AesEcb, key, CHECK_BLOCK)
    })?;
    Ok(Sha256::digest(block).to_vec())
}

fn gcm_handles(key: ObjectHandle) -> KeyHandles {
    KeyHandles {
        version: 0,
        usage: KeyUsage::default(),
        mechanism: mechanism::Mechanism::AesGcm,
        oaep_hash: OaepHash::Sha256,
        encrypt: key,
        decrypt: key,
        hmac: None,
        method: OnceLock::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn associated_data_is_the_prefix_followed_by_a_sha256_digest() {
        let hash = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
        let mut expected = b"strongroom-managed-key/1".to_vec();
        expected.extend(hex::decode(hash).unwrap());
        assert_eq!(associated_data(b"abc"), expected);
    }
}
