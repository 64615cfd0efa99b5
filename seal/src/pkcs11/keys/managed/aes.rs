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
    mechanism::Mechanism,
    object::{self, Attribute, AttributeType, ObjectClass, ObjectHandle},
    session::Session,
};
use sha2::{Digest as _, Sha256};

use super::key::{HsmKeyType, ManagedKeyLabel, ManagedPublicKey, unusable_key};
use crate::{
    blob::SealCipher as _,
    envelope::{SealCiphertextRef, TAG_LEN},
    error::{HsmError, HsmFault, Pkcs11ErrorClass, classify},
    mechanism::{self, OaepHash},
    pkcs11::keys::{
        conn::{HsmConnection, SessionAccess},
        crypto::KeyHandles,
    },
    secret::SecretBytes,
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
    let aes256_attributes = [
        Attribute::KeyType(object::KeyType::AES),
        Attribute::ValueLen(32.into()),
    ];
    if generate && name.find_all(session, ObjectClass::SECRET_KEY)?.is_empty() {
        let mut template = vec![
            Attribute::Token(true),
            Attribute::Private(true),
            Attribute::Sensitive(true),
            Attribute::Extractable(false),
            Attribute::Encrypt(true),
            Attribute::Decrypt(true),
            Attribute::Wrap(false),
            Attribute::Unwrap(false),
        ];
        template.extend_from_slice(&aes256_attributes);
        template.extend(name.unused_name_attributes(session)?);
        conn.open_session(SessionAccess::ReadWrite)?
            .generate_key(&Mechanism::AesKeyGen, &template)?;
    }

    let key = name.find_one(session, ObjectClass::SECRET_KEY)?;
    if session.get_attributes(key, &[AttributeType::KeyType, AttributeType::ValueLen])?
        != aes256_attributes
    {
        return Err(unusable_key("the key in the HSM is not a 256-bit AES key"));
    }

    // The key must decrypt its own output, and reject it under other associated data.
    let encrypted = encrypt(session, key, AAD_PREFIX, CHECK_BLOCK)?;
    if *decrypt(session, key, AAD_PREFIX, &encrypted)? != *CHECK_BLOCK
        || decrypt(session, key, &associated_data(&[]), &encrypted).is_ok()
    {
        return Err(unusable_key("the HSM failed the AES-GCM self-test"));
    }

    Ok(ManagedPublicKey {
        key_type: HsmKeyType::Aes,
        der: fingerprint(session, key)?,
    })
}

/// Finds the key and verifies that it is the registered one.
fn find_registered_key(
    session: &Session,
    name: &ManagedKeyLabel,
    public: &ManagedPublicKey,
) -> Result<ObjectHandle, HsmFault> {
    let key = name.find_one(session, ObjectClass::SECRET_KEY)?;
    verify_fingerprint(session, key, public)?;
    Ok(key)
}

/// Encrypts with the registered key, whose fingerprint is verified before and after.
pub(super) fn encrypt_with_registered_key(
    session: &Session,
    (name, public): (&ManagedKeyLabel, &ManagedPublicKey),
    aad: &[u8],
    plaintext: &[u8],
) -> Result<Vec<u8>, HsmFault> {
    let key = find_registered_key(session, name, public)?;
    let encrypted = encrypt(session, key, aad, plaintext)?;
    verify_fingerprint(session, key, public)?;
    Ok(encrypted)
}

/// Decrypts with the registered key. If the HSM fails to decrypt, the ciphertext is reported as
/// `Rejected` only if the key still has its fingerprint and decrypts a test ciphertext.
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
                Pkcs11ErrorClass::Data | Pkcs11ErrorClass::Ambiguous
            ) =>
        {
            // The failed operation may still be active in the old session.
            let session = &conn.open_session(SessionAccess::ReadOnly)?;
            verify_fingerprint(session, key, public)?;
            let check_ciphertext = encrypt(session, key, AAD_PREFIX, CHECK_BLOCK)?;
            decrypt(session, key, AAD_PREFIX, &check_ciphertext)?;
            Err(HsmError::Rejected.into())
        }
        outcome => outcome,
    }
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

fn encrypt(
    session: &Session,
    key: ObjectHandle,
    aad: &[u8],
    plaintext: &[u8],
) -> Result<Vec<u8>, HsmFault> {
    let padded = SecretBytes::from([&[0], plaintext].concat());
    let encrypted = gcm_handles(key).in_session(session).encrypt(aad, &padded)?;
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
    let block = session.encrypt(&Mechanism::AesEcb, key, CHECK_BLOCK)?;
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
