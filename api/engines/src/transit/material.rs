//! Cryptographic operations on key material. Libraries implement all primitives, and nothing here
//! depends on key names, versions or storage.
//!
//! A secret is stored as random bytes (the seed, for Ed25519 and ML-DSA), or as PKCS#8 for ECDSA
//! and RSA. For ML-KEM, see `ml_kem.rs`.

use std::sync::OnceLock;

use aws_lc_rs::{
    aead::{self, Aad, LessSafeKey, Nonce, RandomizedNonceKey, UnboundKey},
    agreement, digest,
    encoding::{AsDer as _, EcPrivateKeyRfc5915Der, Pkcs8V1Der, PublicKeyX509Der},
    hkdf, hmac as aws_lc_hmac,
    rand::SystemRandom,
    rsa,
    signature::{
        self, EcdsaKeyPair, Ed25519KeyPair, KeyPair as _, PqdsaKeyPair, UnparsedPublicKey,
    },
};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use chacha20poly1305::{
    XChaCha20Poly1305,
    aead::{Aead as _, Payload},
};
use hmac::{Hmac, KeyInit, Mac, SimpleHmac};
use sha2::{Sha224, Sha256, Sha384, Sha512};
use sha3::{Sha3_224, Sha3_256, Sha3_384, Sha3_512};
use strongroom_kit::{Failure, cpu_pool, crypto::HmacSha256, fips, pem, random};
use zeroize::Zeroizing;

use super::{
    crypto::{ZeroizingBytes, crypto_failure},
    key_type::{TransitCurve, TransitKeyFamily, TransitKeyType},
    rsa_encryption::{self, RsaEncryptionPadding},
    rsa_signatures,
    signature_options::TransitSignatureOptions,
};

/// The default salt of RFC 5869. An empty salt yields the same keys, but the FIPS module does not
/// approve it.
const HKDF_ZERO_SALT: [u8; 32] = [0; 32];

impl TransitCurve {
    /// Whether to pass the message to the FIPS module instead of its digest. The module counts an
    /// ECDSA operation as FIPS-approved only if it hashes the message itself.
    fn hashes_in_fips_module(&self, options: &TransitSignatureOptions) -> bool {
        fips::ENABLED && !options.prehashed && options.hash == self.hash_name
    }

    /// Truncates or left-pads `hash` to the length of the curve's own hash. ECDSA uses only as many
    /// leading bits of a digest as the curve's order has, so the signature is valid for the
    /// original `hash`.
    fn fit_digest(&self, hash: &[u8]) -> Result<digest::Digest, Failure> {
        let len = self.hash.output_len();
        let truncated = hash.get(..len).unwrap_or(hash);
        let mut padded = vec![0; len - truncated.len()];
        padded.extend_from_slice(truncated);
        digest::Digest::import_less_safe(&padded, self.hash).map_err(crypto_failure)
    }
}

/// Generates key material in its stored form. `size` is the length in bytes of an HMAC key, and is
/// ignored for other types.
pub(super) async fn generate_key(
    kind: TransitKeyType,
    size: usize,
) -> Result<ZeroizingBytes, Failure> {
    match kind.family() {
        // This takes from tenths of a second to several seconds.
        TransitKeyFamily::Rsa(size) => {
            cpu_pool::run_long(move || {
                let pair = rsa::KeyPair::generate(size).map_err(crypto_failure)?;
                let der: Pkcs8V1Der<'_> = pair.as_der().map_err(crypto_failure)?;
                Ok(Zeroizing::new(der.as_ref().to_vec()))
            })
            .await?
        }
        TransitKeyFamily::MlKem(ml_kem) => ml_kem.generate(),
        TransitKeyFamily::Ec(curve) => {
            let pair = EcdsaKeyPair::generate(curve.asn1.signing).map_err(crypto_failure)?;
            let der = pair.to_pkcs8v1().map_err(crypto_failure)?;
            Ok(Zeroizing::new(der.as_ref().to_vec()))
        }
        TransitKeyFamily::Aead(_)
        | TransitKeyFamily::XChaCha
        | TransitKeyFamily::Ed25519
        | TransitKeyFamily::MlDsa(_)
        | TransitKeyFamily::Hmac => Ok(random::bytes(kind.secret_len().unwrap_or(size))?),
    }
}

/// The key derivation function of a derived key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(super) enum TransitKdf {
    /// HKDF-SHA256 (RFC 5869), with the context as `info`.
    #[default]
    Hkdf,
    /// NIST SP 800-108 in counter mode with HMAC-SHA-256. Vault uses it for imported keys.
    Counter,
}

/// An ECDSA key, parsed on first use for each signature encoding.
#[derive(Default)]
pub(super) struct ParsedEcdsaKeyPairs {
    asn1: OnceLock<EcdsaKeyPair>,
    jws: OnceLock<EcdsaKeyPair>,
}

impl ParsedEcdsaKeyPairs {
    fn get_or_parse(
        &self,
        curve: &TransitCurve,
        jws: bool,
        pkcs8: &[u8],
    ) -> Result<&EcdsaKeyPair, Failure> {
        let (cached, algorithm) = if jws {
            (&self.jws, curve.jws.signing)
        } else {
            (&self.asn1, curve.asn1.signing)
        };
        if let Some(pair) = cached.get() {
            return Ok(pair);
        }
        let pair = EcdsaKeyPair::from_pkcs8(algorithm, pkcs8).map_err(crypto_failure)?;
        Ok(cached.get_or_init(|| pair))
    }
}

/// The material of one key version, with the parameters of one operation.
pub(super) struct TransitKeyMaterial<'k> {
    pub(super) kind: TransitKeyType,
    /// The secret or private key. Empty if the version has only a public key.
    pub(super) secret: &'k [u8],
    /// `SubjectPublicKeyInfo`, if the version has no private key.
    pub(super) public_key: &'k [u8],
    /// Cache for the parsed form of an ECDSA `secret`.
    pub(super) parsed_ecdsa_keys: Option<&'k ParsedEcdsaKeyPairs>,
    /// The derivation context, for derived keys.
    pub(super) context: Option<&'k [u8]>,
    pub(super) derivation: TransitKdf,
    /// Whether the same plaintext yields the same ciphertext.
    pub(super) convergent: bool,
    /// For RSA encryption.
    pub(super) padding: RsaEncryptionPadding,
}

impl<'k> TransitKeyMaterial<'k> {
    /// Creates the material for a secret, without derivation and with default options.
    pub(super) fn new(kind: TransitKeyType, key: &'k [u8]) -> Self {
        Self {
            kind,
            secret: key,
            public_key: &[],
            parsed_ecdsa_keys: None,
            context: None,
            derivation: TransitKdf::default(),
            convergent: false,
            padding: RsaEncryptionPadding::default(),
        }
    }

    /// Whether there is a private key, or a secret.
    pub(super) fn has_secret(&self) -> bool {
        !self.secret.is_empty()
    }

    /// Returns `len` bytes derived for the context, or the secret itself if there is no context.
    pub(super) fn secret_for_context(&self, len: usize) -> Result<ZeroizingBytes, Failure> {
        let Some(context) = self.context else {
            return Ok(Zeroizing::new(self.secret.to_vec()));
        };

        // For Ed25519, Vault derives from the seed followed by the public key.
        let input_key = if self.kind == TransitKeyType::Ed25519 {
            let pair = Ed25519KeyPair::from_seed_unchecked(self.secret).map_err(crypto_failure)?;
            Zeroizing::new([self.secret, pair.public_key().as_ref()].concat())
        } else {
            Zeroizing::new(self.secret.to_vec())
        };

        let mut out = Zeroizing::new(vec![0; len]);
        match self.derivation {
            TransitKdf::Hkdf => {
                let info = [context];
                let derived =
                    hkdf::Salt::new(hkdf::HKDF_SHA256, &HKDF_ZERO_SALT).extract(&input_key);
                let derived = derived
                    .expand(&info, HkdfOutputLen(len))
                    .map_err(crypto_failure)?;
                derived.fill(&mut out).map_err(crypto_failure)?;
            }
            TransitKdf::Counter => {
                let bits = u32::try_from(len * 8)
                    .map_err(crypto_failure)?
                    .to_be_bytes();
                let key = aws_lc_hmac::Key::new(aws_lc_hmac::HMAC_SHA256, &input_key);
                for (counter, chunk) in (0u32..).zip(out.chunks_mut(32)) {
                    let input = [&counter.to_be_bytes(), context, &bits].concat();
                    let block = aws_lc_hmac::sign(&key, &input);
                    let block = block
                        .as_ref()
                        .get(..chunk.len())
                        .ok_or(())
                        .map_err(crypto_failure)?;
                    chunk.copy_from_slice(block);
                }
            }
        }
        Ok(out)
    }

    /// Returns the cipher, and the key from which convergent encryption derives nonces. That key is
    /// empty without convergence.
    fn cipher_and_nonce_key(&self) -> Result<(TransitAead, ZeroizingBytes), Failure> {
        let len = self.kind.secret_len().ok_or(()).map_err(crypto_failure)?;
        let secret = self.secret_for_context(len + if self.convergent { 32 } else { 0 })?;
        let (key, nonce_key) = secret
            .split_at_checked(len)
            .ok_or(())
            .map_err(crypto_failure)?;
        let cipher = if let TransitKeyFamily::Aead(algorithm) = self.kind.family() {
            let key = UnboundKey::new(algorithm, key).map_err(crypto_failure)?;
            TransitAead::AwsLc(LessSafeKey::new(key))
        } else {
            let key = XChaCha20Poly1305::new_from_slice(key).map_err(crypto_failure)?;
            TransitAead::XChaCha(Box::new(key))
        };
        Ok((cipher, Zeroizing::new(nonce_key.to_vec())))
    }

    /// Rejects associated data for RSA, which cannot authenticate it.
    fn check_associated_data(&self, associated_data: &[u8]) -> Result<(), Failure> {
        if self.kind.is_rsa() && !associated_data.is_empty() {
            return Err(Failure::BadRequest(format!(
                "'associated_data' provided for non-AEAD cipher suite {}",
                self.kind.name()
            )));
        }
        Ok(())
    }

    /// Returns `nonce | ciphertext | tag`, preceded by the encapsulation for ML-KEM. For RSA,
    /// returns the RSA ciphertext.
    pub(super) fn encrypt(
        &self,
        plaintext: &[u8],
        associated_data: &[u8],
    ) -> Result<Vec<u8>, Failure> {
        self.check_associated_data(associated_data)?;
        if self.kind.is_rsa() {
            return rsa_encryption::encrypt(&self.public_key_der()?, plaintext, self.padding);
        }
        if let TransitKeyFamily::MlKem(ml_kem) = self.kind.family() {
            let (encapsulation, secret) = ml_kem.encapsulate(&self.public_key_der()?)?;
            let body = TransitKeyMaterial::new(TransitKeyType::Aes256, secret.as_ref())
                .encrypt(plaintext, associated_data)?;
            return Ok([encapsulation.as_ref(), &body].concat());
        }

        if let TransitKeyFamily::Aead(algorithm) = self.kind.family()
            && fips::ENABLED
            && self.kind.is_fips_approved()
            && !self.convergent
        {
            let key = self.secret_for_context(algorithm.key_len())?;
            return encrypt_with_internal_nonce(algorithm, &key, plaintext, associated_data);
        }

        let (cipher, nonce_key) = self.cipher_and_nonce_key()?;
        let nonce = if self.convergent {
            // The nonce must depend on the associated data: reusing a nonce with different
            // associated data would reveal the authentication key.
            let mac = if associated_data.is_empty() {
                HmacSha256::new(&nonce_key).sign(&[plaintext])
            } else {
                // Use a separate key. Otherwise a plaintext without associated data could be
                // crafted to equal this input.
                let key = Zeroizing::new([nonce_key.as_slice(), b"associated data"].concat());
                HmacSha256::new(&key).sign(&[
                    &(associated_data.len() as u64).to_be_bytes(),
                    associated_data,
                    plaintext,
                ])
            };
            Zeroizing::new(mac.to_vec())
        } else {
            random::bytes(cipher.nonce_len())?
        };
        let nonce = nonce.get(..cipher.nonce_len());
        cipher.encrypt(
            nonce.ok_or(()).map_err(crypto_failure)?,
            plaintext,
            associated_data,
        )
    }

    /// Reverses [`TransitKeyMaterial::encrypt`].
    pub(super) fn decrypt(
        &self,
        ciphertext: &[u8],
        associated_data: &[u8],
    ) -> Result<ZeroizingBytes, Failure> {
        if !self.has_secret() {
            return Err(Failure::bad_request(
                "this key version cannot decrypt, because only its public key was imported",
            ));
        }
        self.check_associated_data(associated_data)?;

        if self.kind.is_rsa() {
            return rsa_encryption::decrypt(self.secret, ciphertext, self.padding);
        }
        if let TransitKeyFamily::MlKem(ml_kem) = self.kind.family() {
            let (secret, body) = ml_kem.decapsulate(self.secret, ciphertext)?;
            return TransitKeyMaterial::new(TransitKeyType::Aes256, secret.as_ref())
                .decrypt(body, associated_data);
        }

        let (cipher, _) = self.cipher_and_nonce_key()?;
        let parts = ciphertext.split_at_checked(cipher.nonce_len());
        let parts = parts.filter(|(_, body)| body.len() >= TAG_LEN);
        let (nonce, body) =
            parts.ok_or_else(|| Failure::bad_request("invalid ciphertext length"))?;
        cipher.decrypt(nonce, body, associated_data)
    }

    fn ed25519_key_pair(&self) -> Result<Ed25519KeyPair, Failure> {
        Ed25519KeyPair::from_seed_unchecked(&self.secret_for_context(32)?).map_err(crypto_failure)
    }

    pub(super) fn sign(
        &self,
        message: &[u8],
        options: &TransitSignatureOptions,
    ) -> Result<Vec<u8>, Failure> {
        if !self.has_secret() {
            return Err(Failure::bad_request(
                "requested version for signing does not contain a private part",
            ));
        }

        match self.kind.family() {
            TransitKeyFamily::Ed25519 => {
                Ok(self.ed25519_key_pair()?.sign(message).as_ref().to_vec())
            }
            TransitKeyFamily::MlDsa(ml_dsa) => {
                let pair =
                    PqdsaKeyPair::from_seed(ml_dsa.signing, self.secret).map_err(crypto_failure)?;
                let mut signature = vec![0; ml_dsa.signing.signature_len()];
                pair.sign(message, &mut signature).map_err(crypto_failure)?;
                Ok(signature)
            }
            TransitKeyFamily::Ec(curve) => {
                let uncached_pairs = ParsedEcdsaKeyPairs::default();
                let pair = self
                    .parsed_ecdsa_keys
                    .unwrap_or(&uncached_pairs)
                    .get_or_parse(curve, options.jws, self.secret)?;
                if curve.hashes_in_fips_module(options) {
                    let signature = pair.sign(&SystemRandom::new(), message);
                    return Ok(signature.map_err(crypto_failure)?.as_ref().to_vec());
                }
                let hash = curve.fit_digest(&options.message_digest(message)?)?;
                // Match by reference to avoid a move: aws-lc-rs's signature type is sized for its
                // largest algorithm, and takes kilobytes.
                match &pair.sign_digest(&hash) {
                    Ok(signature) => Ok(signature.as_ref().to_vec()),
                    Err(error) => Err(crypto_failure(error)),
                }
            }
            TransitKeyFamily::Rsa(_) => rsa_signatures::sign(self.secret, message, options),
            TransitKeyFamily::Aead(_)
            | TransitKeyFamily::XChaCha
            | TransitKeyFamily::MlKem(_)
            | TransitKeyFamily::Hmac => Err(crypto_failure(())),
        }
    }

    /// Whether `signature` is valid for `message`.
    pub(super) fn verify(
        &self,
        message: &[u8],
        signature: &[u8],
        options: &TransitSignatureOptions,
    ) -> Result<bool, Failure> {
        let public = self.public_key_der()?;
        match self.kind.family() {
            TransitKeyFamily::Ed25519 => {
                let public = UnparsedPublicKey::new(&signature::ED25519, &public);
                Ok(public.verify(message, signature).is_ok())
            }
            TransitKeyFamily::MlDsa(ml_dsa) => {
                let public = UnparsedPublicKey::new(ml_dsa.verification, &public);
                Ok(public.verify(message, signature).is_ok())
            }
            TransitKeyFamily::Ec(curve) => {
                let algorithms = if options.jws { curve.jws } else { curve.asn1 };
                let public = UnparsedPublicKey::new(algorithms.verification, &public);
                if curve.hashes_in_fips_module(options) {
                    return Ok(public.verify(message, signature).is_ok());
                }
                let hash = curve.fit_digest(&options.message_digest(message)?)?;
                Ok(public.verify_digest(&hash, signature).is_ok())
            }
            TransitKeyFamily::Rsa(_) => {
                rsa_signatures::verify(&public, message, signature, options)
            }
            TransitKeyFamily::Aead(_)
            | TransitKeyFamily::XChaCha
            | TransitKeyFamily::MlKem(_)
            | TransitKeyFamily::Hmac => Err(crypto_failure(())),
        }
    }

    /// Returns the public key of an asymmetric key as `SubjectPublicKeyInfo` (RFC 5280).
    pub(super) fn public_key_der(&self) -> Result<Vec<u8>, Failure> {
        if !self.has_secret() {
            return Ok(self.public_key.to_vec());
        }

        let der: PublicKeyX509Der<'_> = match self.kind.family() {
            TransitKeyFamily::Ed25519 => {
                let pair = self.ed25519_key_pair()?;
                pair.public_key().as_der().map_err(crypto_failure)?
            }
            TransitKeyFamily::MlDsa(ml_dsa) => {
                let pair =
                    PqdsaKeyPair::from_seed(ml_dsa.signing, self.secret).map_err(crypto_failure)?;
                pair.public_key().as_der().map_err(crypto_failure)?
            }
            TransitKeyFamily::Ec(curve) => {
                let pair = EcdsaKeyPair::from_pkcs8(curve.asn1.signing, self.secret)
                    .map_err(crypto_failure)?;
                pair.public_key().as_der().map_err(crypto_failure)?
            }
            TransitKeyFamily::Rsa(_) => {
                let pair = rsa::KeyPair::from_pkcs8(self.secret).map_err(crypto_failure)?;
                pair.public_key().as_der().map_err(crypto_failure)?
            }
            TransitKeyFamily::MlKem(ml_kem) => return ml_kem.spki_from_private_key(self.secret),
            TransitKeyFamily::Aead(_) | TransitKeyFamily::XChaCha | TransitKeyFamily::Hmac => {
                return Err(crypto_failure(()));
            }
        };
        Ok(der.as_ref().to_vec())
    }

    /// Returns the public key for a response: in base64 for Ed25519 and ML-DSA, and otherwise in
    /// PEM. Returns `None` for a type without one.
    pub(super) fn public_key(&self) -> Result<Option<String>, Failure> {
        let raw_len = match self.kind.family() {
            TransitKeyFamily::Aead(_) | TransitKeyFamily::XChaCha | TransitKeyFamily::Hmac => {
                return Ok(None);
            }
            TransitKeyFamily::Ec(_) | TransitKeyFamily::Rsa(_) | TransitKeyFamily::MlKem(_) => None,
            TransitKeyFamily::Ed25519 => Some(32),
            TransitKeyFamily::MlDsa(ml_dsa) => Some(ml_dsa.signing.public_key_len()),
        };
        let der = self.public_key_der()?;
        let Some(raw_len) = raw_len else {
            return Ok(Some(pem::encode("PUBLIC KEY", &der).to_string()));
        };
        // The raw key is at the end of the DER.
        let offset = der.len().checked_sub(raw_len);
        let raw = offset
            .and_then(|offset| der.get(offset..))
            .ok_or(())
            .map_err(crypto_failure)?;
        Ok(Some(BASE64_STANDARD.encode(raw)))
    }

    /// Encodes the secret for `export`: in PEM for ECDSA (SEC 1) and RSA (PKCS#1), and otherwise in
    /// base64. Empty if the version has only a public key.
    pub(super) fn encode_for_export(&self) -> Result<Zeroizing<String>, Failure> {
        if !self.has_secret() {
            return Ok(Zeroizing::default());
        }

        match self.kind.family() {
            TransitKeyFamily::Ed25519 => {
                let pair = self.ed25519_key_pair()?;
                let seed_and_public =
                    Zeroizing::new([self.secret, pair.public_key().as_ref()].concat());
                Ok(Zeroizing::new(BASE64_STANDARD.encode(&*seed_and_public)))
            }
            TransitKeyFamily::Ec(curve) => {
                let pair = EcdsaKeyPair::from_pkcs8(curve.asn1.signing, self.secret)
                    .map_err(crypto_failure)?;
                let der: EcPrivateKeyRfc5915Der<'_> =
                    pair.private_key().as_der().map_err(crypto_failure)?;
                Ok(pem::encode("EC PRIVATE KEY", der.as_ref()))
            }
            TransitKeyFamily::Rsa(_) => Ok(pem::encode(
                "RSA PRIVATE KEY",
                pkcs1_from_pkcs8(self.secret)?,
            )),
            TransitKeyFamily::Aead(_)
            | TransitKeyFamily::XChaCha
            | TransitKeyFamily::MlDsa(_)
            | TransitKeyFamily::MlKem(_)
            | TransitKeyFamily::Hmac => Ok(Zeroizing::new(BASE64_STANDARD.encode(self.secret))),
        }
    }

    /// Encodes the secret in the format that `import` accepts.
    pub(super) fn encode_for_byok(&self) -> Result<ZeroizingBytes, Failure> {
        match self.kind.family() {
            TransitKeyFamily::Ed25519 => {
                let der = self
                    .ed25519_key_pair()?
                    .to_pkcs8v1()
                    .map_err(crypto_failure)?;
                Ok(Zeroizing::new(der.as_ref().to_vec()))
            }
            TransitKeyFamily::MlDsa(ml_dsa) => {
                let pair =
                    PqdsaKeyPair::from_seed(ml_dsa.signing, self.secret).map_err(crypto_failure)?;
                let der = pair.to_pkcs8v1().map_err(crypto_failure)?;
                Ok(Zeroizing::new(der.as_ref().to_vec()))
            }
            TransitKeyFamily::Aead(_)
            | TransitKeyFamily::XChaCha
            | TransitKeyFamily::Ec(_)
            | TransitKeyFamily::Rsa(_)
            | TransitKeyFamily::MlKem(_)
            | TransitKeyFamily::Hmac => Ok(Zeroizing::new(self.secret.to_vec())),
        }
    }

    /// Derives a key of `len` bytes by ECDH and HKDF-SHA256. Returns `None` if `peer_public_key` is
    /// malformed or on another curve.
    pub(super) fn derive_ecdh_key(
        &self,
        peer_public_key: &[u8],
        len: usize,
    ) -> Result<Option<ZeroizingBytes>, Failure> {
        let TransitKeyFamily::Ec(curve) = self.kind.family() else {
            return Err(crypto_failure(()));
        };

        // Reject explicit curve parameters: `id-ecPublicKey` followed by a SEQUENCE instead of a
        // curve's OID. aws-lc-rs accepts some, but RFC 5480 §2.1.1 forbids all.
        if memchr::memmem::find(peer_public_key, b"\x2a\x86\x48\xce\x3d\x02\x01\x30").is_some() {
            return Ok(None);
        }

        let private_key = agreement::PrivateKey::from_private_key_der(curve.agreement, self.secret);
        let private_key = private_key.map_err(crypto_failure)?;
        let peer_public_key = agreement::UnparsedPublicKey::new(curve.agreement, peer_public_key);
        let shared = agreement::agree(&private_key, peer_public_key, (), |shared| {
            let derived = hkdf::Salt::new(hkdf::HKDF_SHA256, &HKDF_ZERO_SALT).extract(shared);
            let mut out = Zeroizing::new(vec![0; len]);
            let filled = derived
                .expand(&[], HkdfOutputLen(len))
                .and_then(|okm| okm.fill(&mut out));
            filled.map(|()| out).map_err(|_| ())
        });
        Ok(shared.ok())
    }
}

/// Extracts the PKCS#1 key from PKCS#8. The header takes 26 bytes, because for keys of 2048 bits
/// and more each of its two long length fields takes three bytes.
pub(super) fn pkcs1_from_pkcs8(pkcs8: &[u8]) -> Result<&[u8], Failure> {
    let pkcs1_der = pkcs8.get(26..).ok_or(()).map_err(crypto_failure)?;
    rsa::KeyPair::from_der(pkcs1_der).map_err(crypto_failure)?;
    Ok(pkcs1_der)
}

/// Length of the authentication tag in bytes, the same for all ciphers here.
const TAG_LEN: usize = 16;

/// Returns `nonce | ciphertext | tag`, with a nonce that the library generates. AES-GCM is an
/// approved service only if the FIPS module generates the nonce.
fn encrypt_with_internal_nonce(
    algorithm: &'static aead::Algorithm,
    key: &[u8],
    plaintext: &[u8],
    associated_data: &[u8],
) -> Result<Vec<u8>, Failure> {
    let key = RandomizedNonceKey::new(algorithm, key).map_err(crypto_failure)?;
    let mut body = Zeroizing::new(plaintext.to_vec());
    let result = key.seal_in_place_separate_tag(Aad::from(associated_data), &mut body);
    let (nonce, tag) = result.map_err(crypto_failure)?;
    let nonce: &[u8; aead::NONCE_LEN] = nonce.as_ref();
    Ok([nonce.as_slice(), body.as_slice(), tag.as_ref()].concat())
}

enum TransitAead {
    AwsLc(LessSafeKey),
    XChaCha(Box<XChaCha20Poly1305>),
}

impl TransitAead {
    fn nonce_len(&self) -> usize {
        match self {
            Self::AwsLc(_) => aead::NONCE_LEN,
            Self::XChaCha(_) => 24,
        }
    }

    /// Returns `nonce | ciphertext | tag`.
    fn encrypt(
        &self,
        nonce: &[u8],
        plaintext: &[u8],
        associated_data: &[u8],
    ) -> Result<Vec<u8>, Failure> {
        let mut output = Vec::with_capacity(nonce.len() + plaintext.len() + TAG_LEN);
        output.extend_from_slice(nonce);
        match self {
            Self::AwsLc(key) => {
                let mut body = Zeroizing::new(plaintext.to_vec());
                let nonce = Nonce::try_assume_unique_for_key(nonce).map_err(crypto_failure)?;
                let tag =
                    key.seal_in_place_separate_tag(nonce, Aad::from(associated_data), &mut body);
                output.extend_from_slice(&body);
                output.extend_from_slice(tag.map_err(crypto_failure)?.as_ref());
            }
            Self::XChaCha(key) => {
                let nonce = nonce.try_into().map_err(crypto_failure)?;
                let payload = Payload {
                    msg: plaintext,
                    aad: associated_data,
                };
                output.extend_from_slice(&key.encrypt(nonce, payload).map_err(crypto_failure)?);
            }
        }
        Ok(output)
    }

    fn decrypt(
        &self,
        nonce: &[u8],
        body: &[u8],
        associated_data: &[u8],
    ) -> Result<ZeroizingBytes, Failure> {
        let authentication_error = || Failure::bad_request("cipher: message authentication failed");
        match self {
            Self::AwsLc(key) => {
                let nonce = Nonce::try_assume_unique_for_key(nonce).map_err(crypto_failure)?;
                let mut body = Zeroizing::new(body.to_vec());
                let plaintext = key.open_in_place(nonce, Aad::from(associated_data), &mut body);
                let len = plaintext.map_err(|_| authentication_error())?.len();
                body.truncate(len);
                Ok(body)
            }
            Self::XChaCha(key) => {
                let nonce = nonce.try_into().map_err(crypto_failure)?;
                let payload = Payload {
                    msg: body,
                    aad: associated_data,
                };
                let plaintext = key
                    .decrypt(nonce, payload)
                    .map_err(|_| authentication_error())?;
                Ok(Zeroizing::new(plaintext))
            }
        }
    }
}

struct HkdfOutputLen(usize);

impl hkdf::KeyType for HkdfOutputLen {
    fn len(&self) -> usize {
        self.0
    }
}

/// Allowed lengths of an HMAC key, in bytes.
pub(super) const HMAC_KEY_SIZES: std::ops::RangeInclusive<usize> = 32..=512;

/// Computes an HMAC with the named hash. Returns `None` if the name is unknown.
pub(super) fn compute_hmac(algorithm: &str, key: &[u8], message: &[u8]) -> Option<Vec<u8>> {
    let parts = &[message];
    let by_aws_lc = |algorithm| {
        let key = aws_lc_hmac::Key::new(algorithm, key);
        Some(aws_lc_hmac::sign(&key, message).as_ref().to_vec())
    };
    match algorithm {
        "sha1" => by_aws_lc(aws_lc_hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY),
        "sha2-224" if fips::ENABLED => by_aws_lc(aws_lc_hmac::HMAC_SHA224),
        "sha2-256" if fips::ENABLED => by_aws_lc(aws_lc_hmac::HMAC_SHA256),
        "sha2-384" if fips::ENABLED => by_aws_lc(aws_lc_hmac::HMAC_SHA384),
        "sha2-512" if fips::ENABLED => by_aws_lc(aws_lc_hmac::HMAC_SHA512),
        "sha2-224" => compute_mac_with::<Hmac<Sha224>>(key, parts),
        "sha2-256" => compute_mac_with::<Hmac<Sha256>>(key, parts),
        "sha2-384" => compute_mac_with::<Hmac<Sha384>>(key, parts),
        "sha2-512" => compute_mac_with::<Hmac<Sha512>>(key, parts),
        "sha3-224" => compute_mac_with::<SimpleHmac<Sha3_224>>(key, parts),
        "sha3-256" => compute_mac_with::<SimpleHmac<Sha3_256>>(key, parts),
        "sha3-384" => compute_mac_with::<SimpleHmac<Sha3_384>>(key, parts),
        "sha3-512" => compute_mac_with::<SimpleHmac<Sha3_512>>(key, parts),
        _ => None,
    }
}

fn compute_mac_with<M: Mac + KeyInit>(key: &[u8], parts: &[&[u8]]) -> Option<Vec<u8>> {
    let mut mac = <M as KeyInit>::new_from_slice(key).ok()?;
    for part in parts {
        mac.update(part);
    }
    Some(mac.finalize().into_bytes().to_vec())
}
