//! Stored values encrypted by a seal key: core parameters (the root key, the keyring and similar
//! small, critical values), data keys (`dek`), and the canary that identifies the key.
//!
//! In: a usable key ([`SealCipher`]), in an HSM or in memory. Out: blobs (`envelope` defines the
//! format), or their plaintext.
//!
//! A canary is a random value that is encrypted as a core parameter at [`CANARY_PATH`]. The key's
//! fingerprint is SHA-256 over the canary's plaintext and blob.
//!
//! A *whole* blob is encrypted by the seal key itself, an *enveloped* one by a data key that the
//! seal key wraps.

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
/// The most that the HSM encrypts in one call, and the longest core parameter that it encrypts
/// without a data key. Some modules accept at most 16 KiB at once.
pub(crate) const MAX_WHOLE_VALUE_BYTES: usize = 8 * 1024;
/// An AES seal key must accept at least this much in one call.
pub(crate) const MIN_INPUT_BYTES: usize = 256;
/// The length of the associated data with which a key's largest input is measured.
pub(crate) const MEASURED_AAD_BYTES: usize = 64;
/// A sanity limit, far above the size of any core parameter.
const MAX_CORE_PARAMETER_BYTES: usize = 1024 * 1024;

/// Encryption and decryption with one seal key, in an HSM or in memory.
pub(crate) trait SealCipher {
    /// The key's version in the seal configuration.
    fn version(&self) -> u32;

    /// The suite (the stored identifier of the algorithms) with which the key wraps data keys.
    fn dek_suite(&self) -> EnvelopeSuite;

    /// The suite with which the key encrypts core parameters directly, or `None` if it can encrypt
    /// only data keys.
    fn suite_without_dek(&self) -> Option<EnvelopeSuite>;

    /// Encrypts `plaintext` and authenticates it together with `aad`. OAEP without an HMAC key
    /// authenticates nothing.
    fn encrypt(&self, aad: &[u8], plaintext: &[u8]) -> Result<SealCiphertext, HsmFault>;

    /// Decrypts the output of [`SealCipher::encrypt`] for the same `aad`.
    fn decrypt(
        &self,
        aad: &[u8],
        encrypted: SealCiphertextRef<'_>,
    ) -> Result<SecretBytes, HsmFault>;
}

/// Returns the suite for encrypting a core parameter of `len` bytes directly, or `None` if it needs
/// a data key.
pub(crate) fn suite_without_dek_for_len(key: &dyn SealCipher, len: usize) -> Option<EnvelopeSuite> {
    if len > MAX_WHOLE_VALUE_BYTES {
        return None;
    }
    key.suite_without_dek()
}

pub(crate) fn unexpected_length(subject: &str) -> HsmFault {
    misconfigured_fault(format!("the {subject} has an unexpected length"))
}

/// Wraps `dek` under a new random ID. Returns the part of an envelope that precedes the nonce.
pub(crate) fn wrap_dek(key: &dyn SealCipher, dek: &DataKey) -> Result<Vec<u8>, HsmFault> {
    let mut aad_prefix = BlobHeader::new(key.dek_suite(), key.version()).encode();
    let mut id = [0; DEK_ID_LEN];
    fill_random(&mut id)?;
    aad_prefix.extend_from_slice(&id);
    let encrypted = key.encrypt(&aad_prefix, dek.bytes())?;
    envelope::encode_dek(&aad_prefix, &encrypted)
        .ok_or_else(|| unexpected_length("wrapped data key"))
}

/// Unwraps the data key of an envelope. `aad_prefix` is the header followed by the data key's ID.
pub(crate) fn unwrap_dek(
    key: &dyn SealCipher,
    header: BlobHeader,
    aad_prefix: &[u8],
    wrapped: SealCiphertextRef<'_>,
) -> Result<DataKey, HsmFault> {
    validate_header(key, header)?;
    let dek = key.decrypt(aad_prefix, wrapped)?;
    DataKey::from_bytes(&dek).ok_or(HsmFault::Classified(HsmError::Rejected))
}

/// Encrypts a core parameter, bound to `path`. The seal key encrypts it directly if the mechanism
/// and the length allow that; otherwise it gets its own data key.
pub(crate) fn encrypt_core_parameter(
    key: &dyn SealCipher,
    path: &str,
    plaintext: &[u8],
) -> Result<Vec<u8>, HsmFault> {
    if plaintext.len() > MAX_CORE_PARAMETER_BYTES {
        return Err(unexpected_length("core parameter"));
    }
    match suite_without_dek_for_len(key, plaintext.len()) {
        Some(suite) => {
            let header = BlobHeader::new(suite, key.version()).encode();
            let encrypted = key.encrypt(
                &associated_data(&header, DataKeyPurpose::CoreParameter, path),
                plaintext,
            )?;
            envelope::encode_whole(&header, &encrypted)
                .ok_or_else(|| unexpected_length("ciphertext"))
        }
        None => {
            let dek = DataKey::generate()?;
            let prefix = wrap_dek(key, &dek)?;
            dek.encrypt(&prefix, DataKeyPurpose::CoreParameter, path, plaintext)
                .ok_or_else(|| unexpected_length("core parameter"))
        }
    }
}

/// Decrypts the output of [`encrypt_core_parameter`] for the same `path`.
///
/// Rejects a form that [`encrypt_core_parameter`] would not have chosen: if the key could have
/// encrypted the value directly, one under a data key is a forgery, made with a data key read from
/// a node's memory.
pub(crate) fn decrypt_core_parameter(
    key: &dyn SealCipher,
    path: &str,
    blob: &SealBlob<'_>,
) -> Result<SecretBytes, HsmFault> {
    match blob {
        SealBlob::WithoutDataKey(whole) => {
            validate_header(key, whole.header)?;
            key.decrypt(
                &associated_data(whole.aad_prefix, DataKeyPurpose::CoreParameter, path),
                whole.encrypted,
            )
        }
        // Only `chunked` decrypts these.
        SealBlob::Chunked(_) => Err(HsmFault::Classified(HsmError::Rejected)),
        SealBlob::Enveloped(enveloped)
            if suite_without_dek_for_len(key, enveloped.body.ciphertext.len()).is_some() =>
        {
            Err(HsmFault::Classified(HsmError::Rejected))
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
                .ok_or(HsmFault::Classified(HsmError::Rejected))
        }
    }
}

/// Rejects a blob as damaged if its key version or suite does not match `key`, before any of its
/// bytes are passed to the key for decryption.
pub(crate) fn validate_header(key: &dyn SealCipher, header: BlobHeader) -> Result<(), HsmFault> {
    let has_expected_suite =
        header.suite == key.dek_suite() || Some(header.suite) == key.suite_without_dek();
    let same_hmac_key = header
        .hmac_key_version
        .is_none_or(|version| version == key.version());
    if header.key_version == key.version() && has_expected_suite && same_hmac_key {
        Ok(())
    } else {
        Err(HsmFault::Classified(HsmError::Rejected))
    }
}

/// Encrypts and decrypts a random value to check that the HSM and this key work.
pub(crate) fn self_test(key: &dyn SealCipher) -> Result<(), HsmFault> {
    let value = random_array::<32>()?;
    let aad = b"strongroom-self-test/1";
    let encrypted = key.encrypt(aad, value.as_slice())?;
    if crate::constant_time_eq(&key.decrypt(aad, encrypted.as_ref())?, value.as_slice()) {
        Ok(())
    } else {
        Err(HsmFault::Module(Pkcs11Error::InvalidValue))
    }
}

/// Creates a canary with `key`, and returns `intent`, the key's planned record, as the record of an
/// active key.
pub(crate) fn activate_with_canary(
    key: &dyn SealCipher,
    intent: &SealKey,
) -> Result<SealKey, HsmFault> {
    let plaintext = random_array::<32>()?;
    let blob = encrypt_core_parameter(key, CANARY_PATH, plaintext.as_slice())?;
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

/// Whether `key` is the key that encrypted the canary of `record`.
pub(crate) fn decrypts_canary(key: &dyn SealCipher, record: &SealKey) -> Result<bool, HsmFault> {
    let damaged =
        || misconfigured_fault("the canary in the seal configuration is damaged".to_owned());
    let blob = record
        .canary
        .as_deref()
        .and_then(|canary| BASE64.decode(canary).ok())
        .ok_or_else(damaged)?;
    let parsed = envelope::parse(&blob).ok_or_else(damaged)?;
    let plaintext = decrypt_core_parameter(key, CANARY_PATH, &parsed)?;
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

/// Selects a seal key by its version, and states the operation that it is needed for.
#[derive(Clone, Copy)]
pub(crate) enum SealKeyUse {
    /// Decrypts a stored value.
    Decrypt(u32),
    /// Encrypts a data key or a core parameter.
    Encrypt(u32),
    /// Encrypts one chunk of a value under direct seal wrap. The canary is not decrypted after each
    /// chunk: the caller does that once, after the last one.
    EncryptChunk(u32),
    /// Decrypts one chunk of a value under direct seal wrap.
    DecryptChunk(u32),
}

impl SealKeyUse {
    pub(crate) fn version(self) -> u32 {
        let (Self::Decrypt(version)
        | Self::Encrypt(version)
        | Self::EncryptChunk(version)
        | Self::DecryptChunk(version)) = self;
        version
    }

    pub(crate) fn is_decrypt(self) -> bool {
        matches!(self, Self::Decrypt(_) | Self::DecryptChunk(_))
    }

    /// Whether the call is for direct seal wrap, so that other calls overtake it.
    pub(crate) fn is_chunk(self) -> bool {
        matches!(self, Self::EncryptChunk(_) | Self::DecryptChunk(_))
    }

    pub(crate) fn unknown_key_error(self) -> HsmError {
        HsmError::KeyUnknown {
            version: self.version(),
        }
    }
}
