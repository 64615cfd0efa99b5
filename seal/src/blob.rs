//! Stored values encrypted by a seal key: core parameters, data keys, and the canary that identifies the key.
//!
//! In: a key that can be used ([`SealCipher`]), wherever it is. Out: blobs (`envelope` has the bytes), or what was in them.
//!
//! A canary is a random value sealed under the key, `open_core`-able at [`CANARY_PATH`]; the fingerprint is SHA-256 of
//! its plaintext and its blob.

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use cryptoki::error::Error as Pkcs11Error;
use sha2::{Digest, Sha256};

use crate::{
    config::{SealKey, SealKeyState},
    datakey::{DataKey, DataKeyPurpose, associated_data},
    envelope::{
        self, BlobHeader, DEK_ID_LEN, EnvelopeSuite, SealBlob, SealCiphertext, SealCiphertextRef,
    },
    error::{HsmError, HsmFault, misconfigured_fault},
    secret::{SecretBytes, fill_random, random_array},
};

const CANARY_PATH: &str = "core/seal-canary";
/// Values up to this length go through the HSM whole; some modules take no more than 16 KiB at once.
pub(crate) const MAX_WHOLE_VALUE_BYTES: usize = 8 * 1024;
/// No core parameter is anywhere near this long.
const MAX_CORE_PARAMETER_BYTES: usize = 1024 * 1024;

/// A seal key that can be used.
pub(crate) trait SealCipher {
    /// Its version in the seal configuration.
    fn version(&self) -> u32;

    /// How it wraps data keys.
    fn dek_suite(&self) -> EnvelopeSuite;

    /// How it encrypts core parameters; `None`: it takes a data key at most.
    fn whole_suite(&self) -> Option<EnvelopeSuite>;

    /// Encrypts `plaintext`, authenticated together with `aad` (not with OAEP that has no HMAC key).
    fn encrypt(&self, aad: &[u8], plaintext: &[u8]) -> Result<SealCiphertext, HsmFault>;

    /// Decrypts what [`SealCipher::encrypt`] gave under the same `aad`.
    fn decrypt(&self, aad: &[u8], sealed: SealCiphertextRef<'_>) -> Result<SecretBytes, HsmFault>;
}

/// The suite of a core parameter of `len` bytes that the key encrypts whole.
fn whole_suite_for_len(key: &dyn SealCipher, len: usize) -> Option<EnvelopeSuite> {
    key.whole_suite().filter(|_| len <= MAX_WHOLE_VALUE_BYTES)
}

/// For lengths that cannot be.
pub(crate) fn unexpected_length(subject: &str) -> HsmFault {
    misconfigured_fault(format!("the {subject} has an unexpected length"))
}

/// A new data key, wrapped: everything of an envelope before its nonce.
pub(crate) fn wrap_dek(key: &dyn SealCipher, dek: &DataKey) -> Result<Vec<u8>, HsmFault> {
    let mut aad_prefix = BlobHeader::new(key.dek_suite(), key.version()).encode();
    let mut id = [0; DEK_ID_LEN];
    fill_random(&mut id)?;
    aad_prefix.extend_from_slice(&id);
    let sealed = key.encrypt(&aad_prefix, dek.bytes())?;
    envelope::encode_dek(&aad_prefix, &sealed).ok_or_else(|| unexpected_length("wrapped data key"))
}

/// The data key of an envelope, from its bound part and the wrapped key.
pub(crate) fn unwrap_dek(
    key: &dyn SealCipher,
    header: BlobHeader,
    aad_prefix: &[u8],
    wrapped: SealCiphertextRef<'_>,
) -> Result<DataKey, HsmFault> {
    validate_header(key, header)?;
    let dek = key.decrypt(aad_prefix, wrapped)?;
    DataKey::from_bytes(&dek).ok_or(HsmFault::Final(HsmError::Rejected))
}

/// Encrypts a core parameter, bound to `path`: whole by the key if its mechanism and the length allow it, else under a
/// data key of its own.
pub(crate) fn encrypt_core(
    key: &dyn SealCipher,
    path: &str,
    plaintext: &[u8],
) -> Result<Vec<u8>, HsmFault> {
    if plaintext.len() > MAX_CORE_PARAMETER_BYTES {
        return Err(unexpected_length("core parameter"));
    }
    match whole_suite_for_len(key, plaintext.len()) {
        Some(suite) => {
            let header = BlobHeader::new(suite, key.version()).encode();
            let sealed = key.encrypt(
                &associated_data(&header, DataKeyPurpose::CoreParameter, path),
                plaintext,
            )?;
            envelope::encode_whole(&header, &sealed).ok_or_else(|| unexpected_length("ciphertext"))
        }
        None => {
            let dek = DataKey::generate()?;
            let prefix = wrap_dek(key, &dek)?;
            dek.encrypt(&prefix, DataKeyPurpose::CoreParameter, path, plaintext)
                .ok_or_else(|| unexpected_length("core parameter"))
        }
    }
}

/// Opens what [`encrypt_core`] gave for the same `path`, and nothing that [`encrypt_core`] would have made in another way: a short
/// value under a data key that was seen in a node's memory is a forgery.
pub(crate) fn decrypt_core(
    key: &dyn SealCipher,
    path: &str,
    blob: &SealBlob<'_>,
) -> Result<SecretBytes, HsmFault> {
    match blob {
        SealBlob::Whole(whole) => {
            validate_header(key, whole.header)?;
            key.decrypt(
                &associated_data(whole.aad_prefix, DataKeyPurpose::CoreParameter, path),
                whole.sealed,
            )
        }
        SealBlob::Enveloped(enveloped)
            if whole_suite_for_len(key, enveloped.body.ciphertext.len()).is_some() =>
        {
            Err(HsmFault::Final(HsmError::Rejected))
        }
        SealBlob::Enveloped(enveloped) => {
            let dek = unwrap_dek(
                key,
                enveloped.header,
                enveloped.aad_prefix,
                enveloped.wrapped_dek,
            )?;
            dek.decrypt(&enveloped.body, DataKeyPurpose::CoreParameter, path)
                .map(SecretBytes::from)
                .ok_or(HsmFault::Final(HsmError::Rejected))
        }
    }
}

/// A blob that was not made by this key in this way is damaged: nothing of it may reach the key.
pub(crate) fn validate_header(key: &dyn SealCipher, header: BlobHeader) -> Result<(), HsmFault> {
    let has_expected_suite =
        header.suite == key.dek_suite() || Some(header.suite) == key.whole_suite();
    let same_hmac_key = header
        .hmac_key_version
        .is_none_or(|version| version == key.version());
    if header.key_version == key.version() && has_expected_suite && same_hmac_key {
        Ok(())
    } else {
        Err(HsmFault::Final(HsmError::Rejected))
    }
}

/// Encrypts and decrypts a random value: whether the HSM and this key work at all.
pub(crate) fn self_test(key: &dyn SealCipher) -> Result<(), HsmFault> {
    let value = random_array::<32>()?;
    let aad = b"strongroom-self-test/1";
    let sealed = key.encrypt(aad, value.as_slice())?;
    if crate::constant_time_eq(&key.decrypt(aad, sealed.as_ref())?, value.as_slice()) {
        Ok(())
    } else {
        Err(HsmFault::Module(Pkcs11Error::InvalidValue))
    }
}

/// The record of a key that is taken into use, with its canary.
pub(crate) fn activate_with_canary(
    key: &dyn SealCipher,
    intent: &SealKey,
) -> Result<SealKey, HsmFault> {
    let plaintext = random_array::<32>()?;
    let blob = encrypt_core(key, CANARY_PATH, plaintext.as_slice())?;
    let active = SealKey {
        state: SealKeyState::Active,
        fingerprint: Some(fingerprint(plaintext.as_slice(), &blob)),
        canary: Some(BASE64.encode(&blob)),
        ..intent.clone()
    };
    active.validate()?;
    if !decrypts_canary(key, &active)? {
        return Err(misconfigured_fault(
            "the HSM's decryption does not return the data that it encrypted".to_owned(),
        ));
    }
    Ok(active)
}

/// Whether `key` is the one that made the canary of `record`.
pub(crate) fn decrypts_canary(key: &dyn SealCipher, record: &SealKey) -> Result<bool, HsmFault> {
    let damaged =
        || misconfigured_fault("the canary in the seal configuration is damaged".to_owned());
    let blob = record
        .canary
        .as_deref()
        .and_then(|canary| BASE64.decode(canary).ok())
        .ok_or_else(damaged)?;
    let parsed = envelope::parse(&blob).ok_or_else(damaged)?;
    let plaintext = decrypt_core(key, CANARY_PATH, &parsed)?;
    let recorded_fingerprint = record.fingerprint.as_deref().unwrap_or_default();
    Ok(crate::constant_time_eq(
        fingerprint(&plaintext, &blob).as_bytes(),
        recorded_fingerprint.as_bytes(),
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
pub(crate) enum SealKeyUse {
    /// The one that has wrapped a value.
    Decrypt(u32),
    /// The one that is to wrap a value.
    Encrypt(u32),
    /// The one that is to encrypt a chunk of a direct value. The caller proves the key afterwards, once for all chunks.
    EncryptChunk(u32),
}

impl SealKeyUse {
    pub(crate) fn version(self) -> u32 {
        let (Self::Decrypt(version) | Self::Encrypt(version) | Self::EncryptChunk(version)) = self;
        version
    }

    pub(crate) fn is_decrypt(self) -> bool {
        matches!(self, Self::Decrypt(_))
    }

    pub(crate) fn unknown_key_error(self) -> HsmError {
        HsmError::KeyUnknown {
            version: self.version(),
        }
    }
}
