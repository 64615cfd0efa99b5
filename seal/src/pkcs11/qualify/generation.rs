//! Which secret keys a token generates, and how long a new one is unusable. These are facts for a
//! profile; no verdict depends on them.

use std::{
    sync::OnceLock,
    thread,
    time::{Duration, Instant},
};

use cryptoki::object::{Attribute, ObjectHandle};

use crate::{
    error::{HsmFault, Pkcs11ErrorClass, classify},
    mechanism::{Mechanism, OaepHash},
    pkcs11::keys::{
        conn::{HsmConnection, SessionAccess},
        crypto::KeyHandles,
        generate::{self, SecretKeyKind},
        proof,
    },
    usage::KeyUsage,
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
    let hmac = generate(conn, hmac, SecretKeyKind::Hmac)?;
    let aes = generate(conn, aes, SecretKeyKind::Aes)?;
    let handles = aes.zip(mechanism).map(|(aes, mechanism)| KeyHandles {
        version: 0,
        mechanism,
        oaep_hash: OaepHash::default(),
        encrypt: aes,
        decrypt: aes,
        hmac: if mechanism == Mechanism::AesCbcPadHmac {
            hmac
        } else {
            None
        },
        method: OnceLock::new(),
        usage: KeyUsage::default(),
    });
    let new_key_delay = handles.and_then(|handles| time_until_usable(conn, &handles));

    // A search may not find such new keys yet. What fails here is repeated at the end of the run.
    for key in aes.into_iter().chain(hmac) {
        let _ = conn
            .open_session(SessionAccess::ReadWrite)?
            .destroy_object(key);
    }
    Ok(SecretKeyGeneration {
        generates_aes: aes.is_some(),
        generates_hmac: hmac.is_some(),
        new_key_delay,
    })
}

/// Returns `None` if the token refuses.
fn generate(
    conn: &HsmConnection,
    (label, id): &KeyName,
    kind: SecretKeyKind,
) -> Result<Option<ObjectHandle>, HsmFault> {
    let name = [
        Attribute::Label(label.clone().into_bytes()),
        Attribute::Id(id.clone()),
    ];
    let session = conn.open_session(SessionAccess::ReadWrite);
    match session.and_then(|session| generate::secret_key(&session, kind, &name, Duration::ZERO)) {
        Ok(key) => Ok(key.handles.first().copied()),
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
