//! Stored values encrypted by a seal key: core parameters, data keys, and the canary that identifies the key.
//!
//! In: a key that can be used ([`Cipher`]), wherever it is. Out: blobs (`envelope` has the bytes), or what was in them.
//!
//! A canary is a random value sealed under the key, `open_core`-able at [`CANARY_PATH`]; the fingerprint is SHA-256 of
//! its plaintext and its blob.

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use cryptoki::error::Error as Pkcs11Error;
use sha2::{Digest, Sha256};

use crate::{
    config::{KeyState, SealKey},
    datakey::{DataKey, Purpose, bind},
    envelope::{self, Blob, DEK_ID_LEN, Head, Sealed, SealedRef, Suite},
    error::{Fault, HsmError, misconfigured_fault},
    secret::{SecretBytes, fill_random, random_array},
};

const CANARY_PATH: &str = "core/seal-canary";
/// Values up to this length go through the HSM whole; some modules take no more than 16 KiB at once.
pub(crate) const MAX_WHOLE: usize = 8 * 1024;
/// No core parameter is anywhere near this long.
const MAX_CORE: usize = 1024 * 1024;

/// A seal key that can be used.
pub(crate) trait Cipher {
    /// Its version in the seal configuration.
    fn version(&self) -> u32;

    /// How it wraps data keys.
    fn dek_suite(&self) -> Suite;

    /// How it encrypts core parameters; `None`: it takes a data key at most.
    fn whole_suite(&self) -> Option<Suite>;

    /// Encrypts `plaintext`, authenticated together with `aad` (not with OAEP that has no HMAC key).
    fn encrypt(&self, aad: &[u8], plaintext: &[u8]) -> Result<Sealed, Fault>;

    /// Decrypts what [`Cipher::encrypt`] gave under the same `aad`.
    fn decrypt(&self, aad: &[u8], sealed: SealedRef<'_>) -> Result<SecretBytes, Fault>;
}

/// The suite of a core parameter of `len` bytes that the key encrypts whole.
fn goes_whole(key: &dyn Cipher, len: usize) -> Option<Suite> {
    key.whole_suite().filter(|_| len <= MAX_WHOLE)
}

/// For lengths that cannot be.
pub(crate) fn strange(what: &str) -> Fault {
    misconfigured_fault(format!("the {what} has an unexpected length"))
}

/// A new data key, wrapped: everything of an envelope before its nonce.
pub(crate) fn wrap_dek(key: &dyn Cipher, dek: &DataKey) -> Result<Vec<u8>, Fault> {
    let mut bound = Head::new(key.dek_suite(), key.version()).encode();
    let mut id = [0; DEK_ID_LEN];
    fill_random(&mut id)?;
    bound.extend_from_slice(&id);
    let sealed = key.encrypt(&bound, dek.bytes())?;
    envelope::encode_dek(&bound, &sealed).ok_or_else(|| strange("wrapped data key"))
}

/// The data key of an envelope, from its bound part and the wrapped key.
pub(crate) fn unwrap_dek(
    key: &dyn Cipher,
    head: Head,
    bound: &[u8],
    wrapped: SealedRef<'_>,
) -> Result<DataKey, Fault> {
    check_head(key, head)?;
    let dek = key.decrypt(bound, wrapped)?;
    DataKey::from_bytes(&dek).ok_or(Fault::Final(HsmError::Rejected))
}

/// Encrypts a core parameter, bound to `path`: whole by the key if its mechanism and the length allow it, else under a
/// data key of its own.
pub(crate) fn seal_core(key: &dyn Cipher, path: &str, plaintext: &[u8]) -> Result<Vec<u8>, Fault> {
    if plaintext.len() > MAX_CORE {
        return Err(strange("core parameter"));
    }
    match goes_whole(key, plaintext.len()) {
        Some(suite) => {
            let head = Head::new(suite, key.version()).encode();
            let sealed = key.encrypt(&bind(&head, Purpose::Core, path), plaintext)?;
            envelope::encode_whole(&head, &sealed).ok_or_else(|| strange("ciphertext"))
        }
        None => {
            let dek = DataKey::generate()?;
            let prefix = wrap_dek(key, &dek)?;
            dek.seal(&prefix, Purpose::Core, path, plaintext)
                .ok_or_else(|| strange("core parameter"))
        }
    }
}

/// Opens what [`seal_core`] gave for the same `path`, and nothing that [`seal_core`] would have made in another way: a short
/// value under a data key that was seen in a node's memory is a forgery.
pub(crate) fn open_core(
    key: &dyn Cipher,
    path: &str,
    blob: &Blob<'_>,
) -> Result<SecretBytes, Fault> {
    match blob {
        Blob::Whole(whole) => {
            check_head(key, whole.head)?;
            key.decrypt(&bind(whole.bound, Purpose::Core, path), whole.sealed)
        }
        Blob::Enveloped(e) if goes_whole(key, e.body.ciphertext.len()).is_some() => {
            Err(Fault::Final(HsmError::Rejected))
        }
        Blob::Enveloped(e) => {
            let dek = unwrap_dek(key, e.head, e.bound, e.wrapped_dek)?;
            dek.open(&e.body, Purpose::Core, path)
                .map(SecretBytes::from)
                .ok_or(Fault::Final(HsmError::Rejected))
        }
    }
}

/// A blob that was not made by this key in this way is damaged: nothing of it may reach the key.
pub(crate) fn check_head(key: &dyn Cipher, head: Head) -> Result<(), Fault> {
    let made_so = head.suite == key.dek_suite() || Some(head.suite) == key.whole_suite();
    let same_hmac_key = head.hmac_key.is_none_or(|version| version == key.version());
    if head.key == key.version() && made_so && same_hmac_key {
        Ok(())
    } else {
        Err(Fault::Final(HsmError::Rejected))
    }
}

/// Encrypts and decrypts a random value: whether the HSM and this key work at all.
pub(crate) fn self_test(key: &dyn Cipher) -> Result<(), Fault> {
    let value = random_array::<32>()?;
    let aad = b"strongroom-self-test/1";
    let sealed = key.encrypt(aad, value.as_slice())?;
    if crate::constant_time_eq(&key.decrypt(aad, sealed.as_ref())?, value.as_slice()) {
        Ok(())
    } else {
        Err(Fault::Module(Pkcs11Error::InvalidValue))
    }
}

/// The record of a key that is taken into use, with its canary.
pub(crate) fn make_canary(key: &dyn Cipher, intent: &SealKey) -> Result<SealKey, Fault> {
    let plaintext = random_array::<32>()?;
    let blob = seal_core(key, CANARY_PATH, plaintext.as_slice())?;
    let active = SealKey {
        state: KeyState::Active,
        fingerprint: Some(fingerprint(plaintext.as_slice(), &blob)),
        canary: Some(BASE64.encode(&blob)),
        ..intent.clone()
    };
    active.check()?;
    if !opens_canary(key, &active)? {
        return Err(misconfigured_fault(
            "the HSM's decryption does not return the data that it encrypted".to_owned(),
        ));
    }
    Ok(active)
}

/// Whether `key` is the one that made the canary of `record`.
pub(crate) fn opens_canary(key: &dyn Cipher, record: &SealKey) -> Result<bool, Fault> {
    let damaged =
        || misconfigured_fault("the canary in the seal configuration is damaged".to_owned());
    let blob = record
        .canary
        .as_deref()
        .and_then(|canary| BASE64.decode(canary).ok())
        .ok_or_else(damaged)?;
    let parsed = envelope::parse(&blob).ok_or_else(damaged)?;
    let plaintext = open_core(key, CANARY_PATH, &parsed)?;
    let given = record.fingerprint.as_deref().unwrap_or_default();
    Ok(crate::constant_time_eq(
        fingerprint(&plaintext, &blob).as_bytes(),
        given.as_bytes(),
    ))
}

fn fingerprint(plaintext: &[u8], blob: &[u8]) -> String {
    let mut hash = Sha256::new();
    hash.update(b"strongroom-canary/1");
    hash.update((plaintext.len() as u64).to_be_bytes());
    hash.update(plaintext);
    hash.update(blob);
    hex::encode(hash.finalize())
}

/// One of the cluster's keys.
#[derive(Clone, Copy)]
pub(crate) enum Which {
    /// The one that has wrapped a value.
    Version(u32),
    /// The one that is to wrap a value.
    Next(u32),
    /// The one that is to encrypt a chunk of a direct value. The caller proves the key afterwards, once for all chunks.
    Chunk(u32),
}

impl Which {
    pub(crate) fn version(self) -> u32 {
        let (Self::Version(version) | Self::Next(version) | Self::Chunk(version)) = self;
        version
    }

    pub(crate) fn decrypts(self) -> bool {
        matches!(self, Self::Version(_))
    }

    pub(crate) fn not_there(self) -> HsmError {
        HsmError::KeyUnknown {
            version: self.version(),
        }
    }
}
