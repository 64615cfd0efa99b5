//! Which secret keys a token generates, and how long a new one is unusable. These are facts for a
//! profile; no verdict depends on them.

use std::{
    sync::OnceLock,
    thread,
    time::{Duration, Instant},
};

use cryptoki::{
    mechanism::Mechanism as Pkcs11Mechanism,
    object::{Attribute, KeyType, ObjectClass, ObjectHandle},
};

use crate::{
    error::{HsmFault, Pkcs11ErrorClass, classify},
    mechanism::{Mechanism, OaepHash},
    pkcs11::keys::{
        conn::{HsmConnection, SessionAccess},
        crypto::KeyHandles,
        proof,
    },
};

const MAX_NEW_KEY_DELAY: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The label and ID of a key.
type KeyName = (String, Vec<u8>);

pub(super) struct SecretKeyGeneration {
    pub(super) generates_aes: bool,
    pub(super) generates_hmac: bool,
    pub(super) new_key_delay: Option<Duration>,
}

/// Generates an HMAC key and an AES key. `mechanism` is one that AES keys are known to work with.
pub(super) fn probe(
    conn: &HsmConnection,
    [aes, hmac]: &[KeyName; 2],
    mechanism: Option<Mechanism>,
) -> Result<SecretKeyGeneration, HsmFault> {
    let hmac = generate(conn, hmac, KeyType::GENERIC_SECRET)?;
    let aes = generate(conn, aes, KeyType::AES)?;
    let handles = aes.zip(mechanism).map(|(aes, mechanism)| KeyHandles {
        version: 0,
        mechanism,
        oaep_hash: OaepHash::default(),
        encrypt: aes,
        decrypt: aes,
        hmac: hmac.filter(|_| mechanism == Mechanism::AesCbcPadHmac),
        method: OnceLock::new(),
    });
    Ok(SecretKeyGeneration {
        generates_aes: aes.is_some(),
        generates_hmac: hmac.is_some(),
        new_key_delay: handles.and_then(|handles| time_until_usable(conn, &handles)),
    })
}

/// Returns `None` if the token refuses.
fn generate(
    conn: &HsmConnection,
    (label, id): &KeyName,
    key_type: KeyType,
) -> Result<Option<ObjectHandle>, HsmFault> {
    let (mechanism, uses) = if key_type == KeyType::AES {
        let uses = [Attribute::Encrypt(true), Attribute::Decrypt(true)];
        (Pkcs11Mechanism::AesKeyGen, uses)
    } else {
        let uses = [Attribute::Sign(true), Attribute::Verify(true)];
        (Pkcs11Mechanism::GenericSecretKeyGen, uses)
    };
    let mut template = vec![
        Attribute::Token(true),
        Attribute::Private(true),
        Attribute::Label(label.clone().into_bytes()),
        Attribute::Id(id.clone()),
        Attribute::Class(ObjectClass::SECRET_KEY),
        Attribute::KeyType(key_type),
        Attribute::ValueLen(32.into()),
        Attribute::Sensitive(true),
        Attribute::Extractable(false),
    ];
    template.extend(uses);

    let session = conn.open_session(SessionAccess::ReadWrite);
    match session.and_then(|session| session.generate_key(&mechanism, &template)) {
        Ok(key) => Ok(Some(key)),
        Err(error) if classify(&error) == Pkcs11ErrorClass::Config => Ok(None),
        Err(error) => Err(error.into()),
    }
}

fn time_until_usable(conn: &HsmConnection, key: &KeyHandles) -> Option<Duration> {
    let generated = Instant::now();
    let mut delay = Duration::ZERO;
    while proof::self_test(conn, key).is_err() {
        thread::sleep(POLL_INTERVAL);
        delay = generated.elapsed();
        if delay > MAX_NEW_KEY_DELAY {
            return None;
        }
    }
    Some(delay)
}
