//! Encryption and decryption inside the HSM, for every mechanism.
//!
//! In: a session, a key's handles, bytes. Out: [`SealCiphertext`] parts or plaintext.
//!
//! Invariants
//! - AES-GCM uses a 16-byte tag and a nonzero IV of 12 bytes (or 16, if the HSM generates such
//!   IVs). SoftHSM would accept IVs and tags of any length, including empty ones.
//! - A CBC ciphertext is verified (C_Verify) before it is decrypted, because opencryptoki returns
//!   garbage and `CKR_OK` for damaged padding.
//! - OAEP alone authenticates nothing: anyone with the public key can encrypt. With an HMAC key,
//!   only ciphertext that the HSM itself authenticated for the same header is decrypted.

use std::sync::OnceLock;

use aws_lc_rs::rsa::{self, OaepPublicEncryptingKey, PublicEncryptingKey, PublicKeyComponents};
use cryptoki::{
    error::Error as Pkcs11Error,
    mechanism::{
        Mechanism as Pkcs11Mechanism, MessageParam,
        aead::{GcmMessageParams, GcmParams, GeneratorFunction},
        rsa::{PkcsOaepParams, PkcsOaepSource},
    },
    object::ObjectHandle,
    session::Session,
};
use serde::{Deserialize, Serialize};

use super::single_part;
use crate::{
    blob::{SealCipher, unexpected_length},
    envelope::{
        CBC_IV_LEN, EnvelopeSuite, GCM_IV_LEN, LONG_GCM_IV_LEN, MAC_LEN, SealCiphertext,
        SealCiphertextRef, TAG_LEN,
    },
    error::{HsmError, HsmFault, misconfigured_fault},
    mechanism::{Mechanism, OaepHash},
    nonce::NonceGenerator,
    pkcs11::busy,
    secret::SecretBytes,
    usage::KeyUsage,
};

const TAG_BITS: u64 = 128;
/// Keys the IV generator in place of the seal key, which never leaves the HSM. It need not be
/// secret: the random input makes an IV unpredictable.
const IV_GENERATOR_KEY: &[u8] = b"strongroom-hsm-iv/1";

/// The object handles of one seal key, and its mechanism. The handles are valid until C_Finalize.
#[derive(Clone, Debug)]
pub(crate) struct KeyHandles {
    pub(crate) version: u32,
    pub(crate) usage: KeyUsage,
    pub(crate) mechanism: Mechanism,
    pub(crate) oaep_hash: OaepHash,
    /// The secret key, or the public half.
    pub(crate) encrypt: ObjectHandle,
    /// The secret key, or the private half.
    pub(crate) decrypt: ObjectHandle,
    /// The HMAC key: always present with CBC, optional with OAEP, absent with GCM.
    pub(crate) hmac: Option<ObjectHandle>,
    /// Detected before the first encryption; see [`trial`](super::trial).
    pub(crate) method: OnceLock<EncryptMethod>,
}

/// The calling convention with which a module encrypts. Decryption is the same for all of them, so
/// the method is not stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum EncryptMethod {
    /// C_Encrypt, with our IV if one is needed. The module may replace the IV.
    SingleCall,
    /// AES-GCM with C_EncryptMessage of PKCS#11 3.0. The HSM generates the IV.
    MessageApi,
    /// AES-GCM with an IV of zeros, over which the HSM writes its own.
    ZeroedIv,
    /// AES-GCM without an IV: the HSM appends its own.
    NoIv,
    /// RSA-OAEP in this process. The numbers are big-endian.
    LocalPublicKey { modulus: Vec<u8>, exponent: Vec<u8> },
}

/// The properties of a key that the node needs to build blobs while a helper process uses the key.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct SealKeyDescriptor {
    pub(crate) version: u32,
    pub(crate) mechanism: Mechanism,
    pub(crate) has_hmac: bool,
}

impl KeyHandles {
    pub(crate) fn descriptor(&self) -> SealKeyDescriptor {
        SealKeyDescriptor {
            version: self.version,
            mechanism: self.mechanism,
            has_hmac: self.hmac.is_some(),
        }
    }

    /// Binds the key to `session`.
    pub(crate) fn in_session<'a>(&'a self, session: &'a Session) -> SessionCipher<'a> {
        SessionCipher { session, key: self }
    }

    fn hmac(&self) -> Result<ObjectHandle, HsmFault> {
        self.hmac
            .ok_or_else(|| misconfigured_fault("the CBC key has no HMAC key".to_owned()))
    }
}

/// A key in the HSM, and the session to use it in.
pub(crate) struct SessionCipher<'a> {
    pub(super) session: &'a Session,
    pub(super) key: &'a KeyHandles,
}

impl SealCipher for SessionCipher<'_> {
    fn version(&self) -> u32 {
        self.key.version
    }

    fn dek_suite(&self) -> EnvelopeSuite {
        dek_suite(self.key.mechanism, self.key.hmac.is_some())
    }

    fn suite_without_dek(&self) -> Option<EnvelopeSuite> {
        suite_without_dek(self.key.mechanism)
    }

    fn encrypt(&self, aad: &[u8], plaintext: &[u8]) -> Result<SealCiphertext, HsmFault> {
        encrypt(self.session, self.key, aad, plaintext)
    }

    fn decrypt(
        &self,
        aad: &[u8],
        encrypted: SealCiphertextRef<'_>,
    ) -> Result<SecretBytes, HsmFault> {
        decrypt(self.session, self.key, aad, encrypted)
    }
}

pub(crate) fn dek_suite(mechanism: Mechanism, has_hmac: bool) -> EnvelopeSuite {
    match mechanism {
        Mechanism::AesGcm => EnvelopeSuite::DekGcm,
        Mechanism::AesCbcPadHmac => EnvelopeSuite::DekCbcHmac,
        Mechanism::RsaOaep if has_hmac => EnvelopeSuite::DekOaepHmac,
        Mechanism::RsaOaep => EnvelopeSuite::DekOaep,
    }
}

pub(crate) fn suite_without_dek(mechanism: Mechanism) -> Option<EnvelopeSuite> {
    match mechanism {
        Mechanism::AesGcm => Some(EnvelopeSuite::WholeGcm),
        Mechanism::AesCbcPadHmac => Some(EnvelopeSuite::WholeCbcHmac),
        Mechanism::RsaOaep => None,
    }
}

fn encrypt(
    session: &Session,
    key: &KeyHandles,
    aad: &[u8],
    plaintext: &[u8],
) -> Result<SealCiphertext, HsmFault> {
    match key.mechanism {
        Mechanism::AesGcm => encrypt_gcm(session, key, aad, plaintext),
        Mechanism::AesCbcPadHmac => {
            let iv: [u8; CBC_IV_LEN] =
                NonceGenerator::for_key(IV_GENERATOR_KEY).generate(&[aad, plaintext]);
            let mechanism = Pkcs11Mechanism::AesCbcPad(iv);
            let ciphertext = busy::retry_in(session, |session| {
                single_part::encrypt(session, &mechanism, key.encrypt, plaintext)
            })?;
            let mac = compute_mac(session, key.hmac()?, &mac_input(aad, &iv, &ciphertext))?;
            Ok(SealCiphertext {
                iv: iv.to_vec(),
                ciphertext,
                mac: Some(mac),
            })
        }
        Mechanism::RsaOaep => {
            let ciphertext = if let Some(EncryptMethod::LocalPublicKey { modulus, exponent }) =
                key.method.get()
            {
                encrypt_locally(modulus, exponent, key.oaep_hash, plaintext)?
            } else {
                busy::retry_in(session, |session| {
                    session.encrypt(&oaep_mechanism(key.oaep_hash), key.encrypt, plaintext)
                })?
            };

            let message = mac_input(aad, &[], &ciphertext);
            let mac = key.hmac.map(|hmac| compute_mac(session, hmac, &message));
            Ok(SealCiphertext {
                iv: Vec::new(),
                ciphertext,
                mac: mac.transpose()?,
            })
        }
    }
}

fn compute_mac(
    session: &Session,
    hmac: ObjectHandle,
    message: &[u8],
) -> Result<[u8; MAC_LEN], HsmFault> {
    let mac = busy::retry_in(session, |session| {
        session.sign(&Pkcs11Mechanism::Sha256Hmac, hmac, message)
    })?;
    mac.try_into().map_err(|_| unexpected_length("MAC"))
}

fn verify_mac(
    session: &Session,
    hmac: ObjectHandle,
    message: &[u8],
    mac: &[u8],
) -> Result<(), Pkcs11Error> {
    busy::retry_in(session, |session| {
        session.verify(&Pkcs11Mechanism::Sha256Hmac, hmac, message, mac)
    })
}

fn decrypt(
    session: &Session,
    key: &KeyHandles,
    aad: &[u8],
    encrypted: SealCiphertextRef<'_>,
) -> Result<SecretBytes, HsmFault> {
    let plaintext = match key.mechanism {
        Mechanism::AesGcm => {
            if !matches!(encrypted.iv.len(), GCM_IV_LEN | LONG_GCM_IV_LEN) {
                return Err(HsmError::Rejected.into());
            }

            let mut iv = encrypted.iv.to_vec();
            let params = GcmParams::new(&mut iv, aad, TAG_BITS.into())?;
            let mechanism = Pkcs11Mechanism::AesGcm(params);
            busy::retry_in(session, |session| {
                single_part::decrypt(session, &mechanism, key.decrypt, encrypted.ciphertext)
            })?
        }
        Mechanism::AesCbcPadHmac => {
            let iv: [u8; CBC_IV_LEN] = encrypted.iv.try_into().map_err(|_| HsmError::Rejected)?;
            let mac = encrypted.mac.ok_or(HsmError::Rejected)?;
            let message = mac_input(aad, &iv, encrypted.ciphertext);
            verify_mac(session, key.hmac()?, &message, mac)?;

            let mechanism = Pkcs11Mechanism::AesCbcPad(iv);
            busy::retry_in(session, |session| {
                single_part::decrypt(session, &mechanism, key.decrypt, encrypted.ciphertext)
            })?
        }
        Mechanism::RsaOaep => {
            if let Some(hmac) = key.hmac {
                let mac = encrypted.mac.ok_or(HsmError::Rejected)?;
                let message = mac_input(aad, &[], encrypted.ciphertext);
                verify_mac(session, hmac, &message, mac)?;
            }

            let mechanism = oaep_mechanism(key.oaep_hash);
            busy::retry_in(session, |session| {
                session.decrypt(&mechanism, key.decrypt, encrypted.ciphertext)
            })?
            .into()
        }
    };
    Ok(plaintext.into())
}

/// Encrypts with AES-GCM. The result has our IV, unless the module wrote its own into the buffer or
/// appended it to the ciphertext.
fn encrypt_gcm(
    session: &Session,
    key: &KeyHandles,
    aad: &[u8],
    plaintext: &[u8],
) -> Result<SealCiphertext, HsmFault> {
    let method = key.method.get().unwrap_or(&EncryptMethod::SingleCall);
    let mut iv_buffer = [0; LONG_GCM_IV_LEN];
    if *method == EncryptMethod::SingleCall {
        iv_buffer = NonceGenerator::for_key(IV_GENERATOR_KEY).generate(&[aad, plaintext]);
    }
    encrypt_gcm_with_iv(session, key, iv_buffer, aad, plaintext)
}

/// Like [`encrypt_gcm`], but offers the module the start of `iv_buffer` as the IV.
pub(super) fn encrypt_gcm_with_iv(
    session: &Session,
    key: &KeyHandles,
    iv_buffer: [u8; LONG_GCM_IV_LEN],
    aad: &[u8],
    plaintext: &[u8],
) -> Result<SealCiphertext, HsmFault> {
    let method = key.method.get().unwrap_or(&EncryptMethod::SingleCall);
    let iv_len = if *method == EncryptMethod::NoIv {
        0
    } else {
        GCM_IV_LEN
    };
    let (iv, mut ciphertext) = busy::retry_in(session, |session| {
        key.usage.count_encryption();
        // Even an empty IV points into a full-size buffer, in case the module writes there.
        let mut offered = iv_buffer;
        let (iv, _) = offered.split_at_mut(iv_len);
        let ciphertext = if *method == EncryptMethod::MessageApi {
            encrypt_message(session, key.encrypt, iv, aad, plaintext)?
        } else {
            let mechanism = Pkcs11Mechanism::AesGcm(GcmParams::new(iv, aad, TAG_BITS.into())?);
            single_part::encrypt(session, &mechanism, key.encrypt, plaintext)?
        };
        Ok((iv.to_vec(), ciphertext))
    })?;

    // Any bytes beyond the ciphertext and its tag are an IV that the HSM appended.
    let expected_len = plaintext.len() + TAG_LEN;
    let iv = match ciphertext.len().checked_sub(expected_len) {
        Some(0) => iv,
        Some(GCM_IV_LEN | LONG_GCM_IV_LEN) => ciphertext.split_off(expected_len),
        _ => return Err(unexpected_length("AES-GCM ciphertext")),
    };
    if iv.iter().all(|byte| *byte == 0) {
        return Err(misconfigured_fault(
            "the HSM does not generate its own IV for AES-GCM".to_owned(),
        ));
    }
    Ok(SealCiphertext {
        iv,
        ciphertext,
        mac: None,
    })
}

/// Returns the ciphertext followed by the tag, as C_Encrypt does. The HSM fills `iv`.
fn encrypt_message(
    session: &Session,
    key: ObjectHandle,
    iv: &mut [u8],
    aad: &[u8],
    plaintext: &[u8],
) -> Result<Vec<u8>, Pkcs11Error> {
    let mut tag = [0; TAG_LEN];
    let params = GcmMessageParams::new(iv, 0.into(), GeneratorFunction::GenerateRandom, &mut tag)?;
    session.message_encrypt_init(&Pkcs11Mechanism::AesGcmMessage(params), key)?;
    let encrypted = session.encrypt_message(&MessageParam::AesGcmMessage(params), aad, plaintext);
    // A failed message does not end the operation.
    let ended = session.message_encrypt_final();
    let mut ciphertext = encrypted?;
    ended?;
    ciphertext.extend_from_slice(&tag);
    Ok(ciphertext)
}

fn encrypt_locally(
    modulus: &[u8],
    exponent: &[u8],
    hash: OaepHash,
    plaintext: &[u8],
) -> Result<Vec<u8>, HsmFault> {
    let unsupported_key = || {
        misconfigured_fault(
            "rsa_encrypt_local requires a key of 2048 to 8192 bits and an rsa_oaep_hash other than \
             sha224"
                .to_owned(),
        )
    };

    let algorithm = match hash {
        OaepHash::Sha1 => &rsa::OAEP_SHA1_MGF1SHA1,
        OaepHash::Sha224 => return Err(unsupported_key()),
        OaepHash::Sha256 => &rsa::OAEP_SHA256_MGF1SHA256,
        OaepHash::Sha384 => &rsa::OAEP_SHA384_MGF1SHA384,
        OaepHash::Sha512 => &rsa::OAEP_SHA512_MGF1SHA512,
    };

    let key: Result<PublicEncryptingKey, _> = PublicKeyComponents {
        n: modulus,
        e: exponent,
    }
    .try_into();
    let key = key
        .and_then(OaepPublicEncryptingKey::new)
        .map_err(|_| unsupported_key())?;

    let mut buffer = vec![0; key.ciphertext_size()];
    let ciphertext = key.encrypt(algorithm, plaintext, &mut buffer, None);
    Ok(ciphertext.map_err(|_| unsupported_key())?.to_vec())
}

fn oaep_mechanism(hash: OaepHash) -> Pkcs11Mechanism<'static> {
    let (hash, mgf) = hash.pkcs11_types();
    Pkcs11Mechanism::RsaPkcsOaep(PkcsOaepParams::new(hash, mgf, PkcsOaepSource::empty()))
}

fn mac_input(aad: &[u8], iv: &[u8], ciphertext: &[u8]) -> Vec<u8> {
    let mut message = Vec::with_capacity(8 + aad.len() + iv.len() + ciphertext.len());
    let len = u64::try_from(aad.len()).unwrap_or(u64::MAX);
    message.extend_from_slice(&len.to_be_bytes());
    message.extend_from_slice(aad);
    message.extend_from_slice(iv);
    message.extend_from_slice(ciphertext);
    message
}
