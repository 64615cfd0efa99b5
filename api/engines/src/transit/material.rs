//! What is computed with a key. All of it is done by libraries; nothing here knows names, versions or storage.
//!
//! A key's secret is stored as random bytes (for Ed25519 and ML-DSA the seed), or as PKCS#8 for curves and RSA; for ML-KEM see `ml_kem.rs`.

use std::sync::OnceLock;

use aws_lc_rs::{
    aead::{self, Aad, LessSafeKey, Nonce, RandomizedNonceKey, UnboundKey},
    agreement, digest,
    encoding::{AsDer as _, EcPrivateKeyRfc5915Der, Pkcs8V1Der, PublicKeyX509Der},
    hkdf, hmac as fast_hmac,
    rand::SystemRandom,
    rsa,
    signature::{
        self as s, EcdsaKeyPair, Ed25519KeyPair, KeyPair as _, PqdsaKeyPair, UnparsedPublicKey,
    },
};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use chacha20poly1305::{
    XChaCha20Poly1305,
    aead::{Aead as _, Payload},
};
use hmac::{Hmac, KeyInit, Mac};
use sha2::{Sha224, Sha256, Sha384, Sha512};
use sha3::{Sha3_224, Sha3_256, Sha3_384, Sha3_512};
use strongroom_kit::{Failure, aside, crypto::HmacSha256, fips, made, pem};
use zeroize::Zeroizing;

use super::{
    crypto::{Bytes, failed},
    kind::{Curve, Family, Kind},
    manner::Manner,
    rsa_encryption::{self, Padding},
    rsa_signatures,
};

/// What RFC 5869 uses without a salt. The FIPS module does not approve an empty one, which gives the same keys.
const NO_SALT: [u8; 32] = [0; 32];

impl Curve {
    /// Whether the FIPS module does the hashing too: only then is ECDSA an approved service.
    fn hashes_in_module(&self, manner: &Manner) -> bool {
        fips::ENABLED && !manner.prehashed && manner.hash == self.hash_name
    }

    /// ECDSA takes the first bits of a hash, as many as the curve has: so any hash can stand in the place of the curve's own.
    fn fitted(&self, hash: &[u8]) -> Result<digest::Digest, Failure> {
        let len = self.hash.output_len();
        let used = hash.get(..len).unwrap_or(hash);
        let mut whole = vec![0; len - used.len()];
        whole.extend_from_slice(used);
        digest::Digest::import_less_safe(&whole, self.hash).map_err(failed)
    }
}

/// New key material, as it is stored. `size`: of an HMAC key.
pub(super) async fn make(kind: Kind, size: usize) -> Result<Bytes, Failure> {
    match kind.family() {
        // Some tenths of a second, or some seconds.
        Family::Rsa(size) => {
            aside::long(move || {
                let pair = rsa::KeyPair::generate(size).map_err(failed)?;
                let der: Pkcs8V1Der<'_> = pair.as_der().map_err(failed)?;
                Ok(Zeroizing::new(der.as_ref().to_vec()))
            })
            .await?
        }
        Family::MlKem(set) => set.generate(),
        Family::Ec(curve) => {
            let pair = EcdsaKeyPair::generate(curve.asn1.0).map_err(failed)?;
            let der = pair.to_pkcs8v1().map_err(failed)?;
            Ok(Zeroizing::new(der.as_ref().to_vec()))
        }
        Family::Aead(_) | Family::XChaCha | Family::Ed25519 | Family::MlDsa(_) | Family::Hmac => {
            Ok(made::bytes(kind.secret_len().unwrap_or(size))?)
        }
    }
}

/// How a secret is derived from another one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(super) enum Derivation {
    /// RFC 5869 by SHA-256, with the context as its info.
    #[default]
    Hkdf,
    /// NIST SP 800-108 in counter mode by HMAC-SHA-256. Vault derives so from keys that were imported.
    Counter,
}

/// An ECDSA key as it is parsed for each form of signatures, once it was needed.
#[derive(Default)]
pub(super) struct EcdsaPairs {
    asn1: OnceLock<EcdsaKeyPair>,
    jws: OnceLock<EcdsaKeyPair>,
}

impl EcdsaPairs {
    fn get(&self, curve: &Curve, jws: bool, pkcs8: &[u8]) -> Result<&EcdsaKeyPair, Failure> {
        let (known, (signs, _)) = if jws {
            (&self.jws, curve.jws)
        } else {
            (&self.asn1, curve.asn1)
        };
        if let Some(pair) = known.get() {
            return Ok(pair);
        }
        let pair = EcdsaKeyPair::from_pkcs8(signs, pkcs8).map_err(failed)?;
        Ok(known.get_or_init(|| pair))
    }
}

/// A version's secret, with what a request says about it.
pub(super) struct Material<'k> {
    pub(super) kind: Kind,
    /// Empty: only the public key is known.
    pub(super) key: &'k [u8],
    /// `SubjectPublicKeyInfo`, if that is all there is.
    pub(super) public: &'k [u8],
    /// Where `key` is kept once it is parsed.
    pub(super) pairs: Option<&'k EcdsaPairs>,
    /// For keys that others are derived from.
    pub(super) context: Option<&'k [u8]>,
    pub(super) derivation: Derivation,
    /// The same plaintext gives the same ciphertext.
    pub(super) convergent: bool,
    /// For RSA encryption.
    pub(super) padding: Padding,
}

impl<'k> Material<'k> {
    /// A secret as it is.
    pub(super) fn plain(kind: Kind, key: &'k [u8]) -> Self {
        Self {
            kind,
            key,
            public: &[],
            pairs: None,
            context: None,
            derivation: Derivation::default(),
            convergent: false,
            padding: Padding::default(),
        }
    }

    /// Whether there is a private key, or a secret.
    pub(super) fn is_whole(&self) -> bool {
        !self.key.is_empty()
    }

    /// The secret itself, or what is derived from it.
    pub(super) fn secret(&self, len: usize) -> Result<Bytes, Failure> {
        let Some(context) = self.context else {
            return Ok(Zeroizing::new(self.key.to_vec()));
        };
        // Vault takes the private and the public key of Ed25519 together.
        let whole = if self.kind == Kind::Ed25519 {
            let pair = Ed25519KeyPair::from_seed_unchecked(self.key).map_err(failed)?;
            Zeroizing::new([self.key, pair.public_key().as_ref()].concat())
        } else {
            Zeroizing::new(self.key.to_vec())
        };
        let mut out = Zeroizing::new(vec![0; len]);
        match self.derivation {
            Derivation::Hkdf => {
                let info = [context];
                let derived = hkdf::Salt::new(hkdf::HKDF_SHA256, &NO_SALT).extract(&whole);
                let derived = derived.expand(&info, Len(len)).map_err(failed)?;
                derived.fill(&mut out).map_err(failed)?;
            }
            Derivation::Counter => {
                let bits = u32::try_from(len * 8).map_err(failed)?.to_be_bytes();
                let key = fast_hmac::Key::new(fast_hmac::HMAC_SHA256, &whole);
                for (round, part) in (0u32..).zip(out.chunks_mut(32)) {
                    let input = [&round.to_be_bytes(), context, &bits].concat();
                    let block = fast_hmac::sign(&key, &input);
                    let block = block.as_ref().get(..part.len()).ok_or(()).map_err(failed)?;
                    part.copy_from_slice(block);
                }
            }
        }
        Ok(out)
    }

    /// The key that encrypts, and for convergent ones the key that nonces are made by.
    fn cipher(&self) -> Result<(Cipher, Bytes), Failure> {
        let len = self.kind.secret_len().ok_or(()).map_err(failed)?;
        let secret = self.secret(len + if self.convergent { 32 } else { 0 })?;
        let (key, nonces) = secret.split_at_checked(len).ok_or(()).map_err(failed)?;
        let cipher = if let Family::Aead(algorithm) = self.kind.family() {
            let key = UnboundKey::new(algorithm, key).map_err(failed)?;
            Cipher::Fast(LessSafeKey::new(key))
        } else {
            let key = XChaCha20Poly1305::new_from_slice(key).map_err(failed)?;
            Cipher::XChaCha(Box::new(key))
        };
        Ok((cipher, Zeroizing::new(nonces.to_vec())))
    }

    /// RSA cannot authenticate associated data.
    fn check_associated_data(&self, data: &[u8]) -> Result<(), Failure> {
        if self.kind.is_rsa() && !data.is_empty() {
            return Err(Failure::BadRequest(format!(
                "'associated_data' provided for non-AEAD cipher suite {}",
                self.kind.name()
            )));
        }
        Ok(())
    }

    /// Nonce, ciphertext and tag; or an RSA ciphertext.
    pub(super) fn encrypt(&self, plaintext: &[u8], data: &[u8]) -> Result<Vec<u8>, Failure> {
        self.check_associated_data(data)?;
        if self.kind.is_rsa() {
            return rsa_encryption::encrypt(&self.public_der()?, plaintext, self.padding);
        }
        if let Family::MlKem(set) = self.kind.family() {
            let (encapsulation, secret) = set.encapsulate(&self.public_der()?)?;
            let body = Material::plain(Kind::Aes256, secret.as_ref()).encrypt(plaintext, data)?;
            return Ok([encapsulation.as_ref(), &body].concat());
        }
        if let Family::Aead(algorithm) = self.kind.family()
            && fips::ENABLED
            && self.kind.is_approved()
            && !self.convergent
        {
            let key = self.secret(algorithm.key_len())?;
            return seal_with_internal_nonce(algorithm, &key, plaintext, data);
        }
        let (cipher, nonces) = self.cipher()?;
        let nonce = if self.convergent {
            // Associated data belongs into it: one nonce for two of them would give the key for the tags away.
            let mac = if data.is_empty() {
                HmacSha256::new(&nonces).sign(&[plaintext])
            } else {
                // By another key, or a plaintext alone could be made to look like these parts.
                let key = Zeroizing::new([nonces.as_slice(), b"associated data"].concat());
                HmacSha256::new(&key).sign(&[&(data.len() as u64).to_be_bytes(), data, plaintext])
            };
            Zeroizing::new(mac.to_vec())
        } else {
            made::bytes(cipher.nonce_len())?
        };
        let nonce = nonce.get(..cipher.nonce_len());
        cipher.seal(nonce.ok_or(()).map_err(failed)?, plaintext, data)
    }

    /// What [`Material::encrypt`] was given.
    pub(super) fn decrypt(&self, sealed: &[u8], data: &[u8]) -> Result<Bytes, Failure> {
        if !self.is_whole() {
            return Err(Failure::bad(
                "this key version cannot decrypt, because only its public key was imported",
            ));
        }
        self.check_associated_data(data)?;
        if self.kind.is_rsa() {
            return rsa_encryption::decrypt(self.key, sealed, self.padding);
        }
        if let Family::MlKem(set) = self.kind.family() {
            let (secret, body) = set.decapsulate(self.key, sealed)?;
            return Material::plain(Kind::Aes256, secret.as_ref()).decrypt(body, data);
        }
        let (cipher, _) = self.cipher()?;
        let parts = sealed.split_at_checked(cipher.nonce_len());
        let parts = parts.filter(|(_, body)| body.len() >= TAG);
        let (nonce, body) = parts.ok_or_else(|| Failure::bad("invalid ciphertext length"))?;
        cipher.open(nonce, body, data)
    }

    fn ed25519(&self) -> Result<Ed25519KeyPair, Failure> {
        Ed25519KeyPair::from_seed_unchecked(&self.secret(32)?).map_err(failed)
    }

    /// Signs `message`.
    pub(super) fn sign(&self, message: &[u8], manner: &Manner) -> Result<Vec<u8>, Failure> {
        if !self.is_whole() {
            return Err(Failure::bad(
                "requested version for signing does not contain a private part",
            ));
        }
        match self.kind.family() {
            Family::Ed25519 => Ok(self.ed25519()?.sign(message).as_ref().to_vec()),
            Family::MlDsa(strength) => {
                let pair = PqdsaKeyPair::from_seed(strength.signs, self.key).map_err(failed)?;
                let mut signature = vec![0; strength.signs.signature_len()];
                pair.sign(message, &mut signature).map_err(failed)?;
                Ok(signature)
            }
            Family::Ec(curve) => {
                let own = EcdsaPairs::default();
                let pair = self
                    .pairs
                    .unwrap_or(&own)
                    .get(curve, manner.jws, self.key)?;
                if curve.hashes_in_module(manner) {
                    let signature = pair.sign(&SystemRandom::new(), message);
                    return Ok(signature.map_err(failed)?.as_ref().to_vec());
                }
                let hash = curve.fitted(&manner.hash_of(message)?)?;
                // Not moved: it has room for any kind of signature, kilobytes.
                match &pair.sign_digest(&hash) {
                    Ok(signature) => Ok(signature.as_ref().to_vec()),
                    Err(error) => Err(failed(error)),
                }
            }
            Family::Rsa(_) => rsa_signatures::sign(self.key, message, manner),
            Family::Aead(_) | Family::XChaCha | Family::MlKem(_) | Family::Hmac => Err(failed(())),
        }
    }

    /// Whether `signature` is of `message`.
    pub(super) fn verify(
        &self,
        message: &[u8],
        signature: &[u8],
        manner: &Manner,
    ) -> Result<bool, Failure> {
        let public = self.public_der()?;
        match self.kind.family() {
            Family::Ed25519 => {
                let public = UnparsedPublicKey::new(&s::ED25519, &public);
                Ok(public.verify(message, signature).is_ok())
            }
            Family::MlDsa(strength) => {
                let public = UnparsedPublicKey::new(strength.verifies, &public);
                Ok(public.verify(message, signature).is_ok())
            }
            Family::Ec(curve) => {
                let (_, verifies) = if manner.jws { curve.jws } else { curve.asn1 };
                let public = UnparsedPublicKey::new(verifies, &public);
                if curve.hashes_in_module(manner) {
                    return Ok(public.verify(message, signature).is_ok());
                }
                let hash = curve.fitted(&manner.hash_of(message)?)?;
                Ok(public.verify_digest(&hash, signature).is_ok())
            }
            Family::Rsa(_) => rsa_signatures::verify(&public, message, signature, manner),
            Family::Aead(_) | Family::XChaCha | Family::MlKem(_) | Family::Hmac => Err(failed(())),
        }
    }

    /// The public key as `SubjectPublicKeyInfo` (RFC 5280); for keys that have one.
    pub(super) fn public_der(&self) -> Result<Vec<u8>, Failure> {
        if !self.is_whole() {
            return Ok(self.public.to_vec());
        }
        let der: PublicKeyX509Der<'_> = match self.kind.family() {
            Family::Ed25519 => {
                let pair = self.ed25519()?;
                pair.public_key().as_der().map_err(failed)?
            }
            Family::MlDsa(strength) => {
                let pair = PqdsaKeyPair::from_seed(strength.signs, self.key).map_err(failed)?;
                pair.public_key().as_der().map_err(failed)?
            }
            Family::Ec(curve) => {
                let pair = EcdsaKeyPair::from_pkcs8(curve.asn1.0, self.key).map_err(failed)?;
                pair.public_key().as_der().map_err(failed)?
            }
            Family::Rsa(_) => {
                let pair = rsa::KeyPair::from_pkcs8(self.key).map_err(failed)?;
                pair.public_key().as_der().map_err(failed)?
            }
            Family::MlKem(set) => return set.public_of(self.key),
            Family::Aead(_) | Family::XChaCha | Family::Hmac => return Err(failed(())),
        };
        Ok(der.as_ref().to_vec())
    }

    /// For others: PEM, or for Ed25519 and ML-DSA base64. `None`: there is no public key.
    pub(super) fn public(&self) -> Result<Option<String>, Failure> {
        let raw_len = match self.kind.family() {
            Family::Aead(_) | Family::XChaCha | Family::Hmac => return Ok(None),
            Family::Ec(_) | Family::Rsa(_) | Family::MlKem(_) => None,
            Family::Ed25519 => Some(32),
            Family::MlDsa(strength) => Some(strength.signs.public_key_len()),
        };
        let der = self.public_der()?;
        let Some(raw_len) = raw_len else {
            return Ok(Some(pem::encode("PUBLIC KEY", &der).to_string()));
        };
        // The key itself stands last.
        let at = der.len().checked_sub(raw_len);
        let raw = at.and_then(|at| der.get(at..)).ok_or(()).map_err(failed)?;
        Ok(Some(BASE64_STANDARD.encode(raw)))
    }

    /// The secret in the form that others take: PEM of the key's own standard, or base64. Empty, if only the public key is known.
    pub(super) fn exported(&self) -> Result<Zeroizing<String>, Failure> {
        if !self.is_whole() {
            return Ok(Zeroizing::default());
        }
        match self.kind.family() {
            Family::Ed25519 => {
                let pair = self.ed25519()?;
                let both = Zeroizing::new([self.key, pair.public_key().as_ref()].concat());
                Ok(Zeroizing::new(BASE64_STANDARD.encode(&*both)))
            }
            Family::Ec(curve) => {
                let pair = EcdsaKeyPair::from_pkcs8(curve.asn1.0, self.key).map_err(failed)?;
                let der: EcPrivateKeyRfc5915Der<'_> =
                    pair.private_key().as_der().map_err(failed)?;
                Ok(pem::encode("EC PRIVATE KEY", der.as_ref()))
            }
            Family::Rsa(_) => Ok(pem::encode("RSA PRIVATE KEY", pkcs1(self.key)?)),
            Family::Aead(_)
            | Family::XChaCha
            | Family::MlDsa(_)
            | Family::MlKem(_)
            | Family::Hmac => Ok(Zeroizing::new(BASE64_STANDARD.encode(self.key))),
        }
    }

    /// The secret in the form in which it can be `taken` elsewhere.
    pub(super) fn transferable(&self) -> Result<Bytes, Failure> {
        match self.kind.family() {
            Family::Ed25519 => {
                let der = self.ed25519()?.to_pkcs8v1().map_err(failed)?;
                Ok(Zeroizing::new(der.as_ref().to_vec()))
            }
            Family::MlDsa(strength) => {
                let pair = PqdsaKeyPair::from_seed(strength.signs, self.key).map_err(failed)?;
                let der = pair.to_pkcs8v1().map_err(failed)?;
                Ok(Zeroizing::new(der.as_ref().to_vec()))
            }
            Family::Aead(_)
            | Family::XChaCha
            | Family::Ec(_)
            | Family::Rsa(_)
            | Family::MlKem(_)
            | Family::Hmac => Ok(Zeroizing::new(self.key.to_vec())),
        }
    }

    /// What both sides come to by Diffie-Hellman, each with its own private key and the other's public one; `None`: that is of another
    /// curve, or no public key.
    pub(super) fn agreed(&self, peer: &[u8], len: usize) -> Result<Option<Bytes>, Failure> {
        let Family::Ec(curve) = self.kind.family() else {
            return Err(failed(()));
        };
        // `id-ecPublicKey`, then a sequence: a curve that is spelt out, not named. The library takes some; RFC 5480 §2.1.1 forbids all.
        if memchr::memmem::find(peer, b"\x2a\x86\x48\xce\x3d\x02\x01\x30").is_some() {
            return Ok(None);
        }
        let own = agreement::PrivateKey::from_private_key_der(curve.agreement, self.key);
        let own = own.map_err(failed)?;
        let peer = agreement::UnparsedPublicKey::new(curve.agreement, peer);
        let shared = agreement::agree(&own, peer, (), |shared| {
            let derived = hkdf::Salt::new(hkdf::HKDF_SHA256, &NO_SALT).extract(shared);
            let mut out = Zeroizing::new(vec![0; len]);
            let filled = derived
                .expand(&[], Len(len))
                .and_then(|okm| okm.fill(&mut out));
            filled.map(|()| out).map_err(|_| ())
        });
        Ok(shared.ok())
    }
}

/// PKCS#1, which PKCS#8 has inside behind 26 bytes: for keys of 2048 bits and more all lengths take three.
pub(super) fn pkcs1(pkcs8: &[u8]) -> Result<&[u8], Failure> {
    let inside = pkcs8.get(26..).ok_or(()).map_err(failed)?;
    rsa::KeyPair::from_der(inside).map_err(failed)?;
    Ok(inside)
}

/// Of all ciphers here.
const TAG: usize = 16;

/// Nonce, ciphertext and tag. AES-GCM is an approved service only if the FIPS module generates the nonce.
fn seal_with_internal_nonce(
    algorithm: &'static aead::Algorithm,
    key: &[u8],
    plaintext: &[u8],
    data: &[u8],
) -> Result<Vec<u8>, Failure> {
    let key = RandomizedNonceKey::new(algorithm, key).map_err(failed)?;
    let mut body = Zeroizing::new(plaintext.to_vec());
    let sealed = key.seal_in_place_separate_tag(Aad::from(data), &mut body);
    let (nonce, tag) = sealed.map_err(failed)?;
    let nonce: &[u8; aead::NONCE_LEN] = nonce.as_ref();
    Ok([nonce.as_slice(), body.as_slice(), tag.as_ref()].concat())
}

enum Cipher {
    Fast(LessSafeKey),
    XChaCha(Box<XChaCha20Poly1305>),
}

impl Cipher {
    fn nonce_len(&self) -> usize {
        match self {
            Self::Fast(_) => aead::NONCE_LEN,
            Self::XChaCha(_) => 24,
        }
    }

    /// Nonce, ciphertext and tag.
    fn seal(&self, nonce: &[u8], plaintext: &[u8], data: &[u8]) -> Result<Vec<u8>, Failure> {
        let mut sealed = Vec::with_capacity(nonce.len() + plaintext.len() + TAG);
        sealed.extend_from_slice(nonce);
        match self {
            Self::Fast(key) => {
                let mut body = Zeroizing::new(plaintext.to_vec());
                let nonce = Nonce::try_assume_unique_for_key(nonce).map_err(failed)?;
                let tag = key.seal_in_place_separate_tag(nonce, Aad::from(data), &mut body);
                sealed.extend_from_slice(&body);
                sealed.extend_from_slice(tag.map_err(failed)?.as_ref());
            }
            Self::XChaCha(key) => {
                let nonce = nonce.try_into().map_err(failed)?;
                let payload = Payload {
                    msg: plaintext,
                    aad: data,
                };
                sealed.extend_from_slice(&key.encrypt(nonce, payload).map_err(failed)?);
            }
        }
        Ok(sealed)
    }

    fn open(&self, nonce: &[u8], body: &[u8], data: &[u8]) -> Result<Bytes, Failure> {
        let wrong = || Failure::bad("cipher: message authentication failed");
        match self {
            Self::Fast(key) => {
                let nonce = Nonce::try_assume_unique_for_key(nonce).map_err(failed)?;
                let mut body = Zeroizing::new(body.to_vec());
                let opened = key.open_in_place(nonce, Aad::from(data), &mut body);
                let len = opened.map_err(|_| wrong())?.len();
                body.truncate(len);
                Ok(body)
            }
            Self::XChaCha(key) => {
                let nonce = nonce.try_into().map_err(failed)?;
                let payload = Payload {
                    msg: body,
                    aad: data,
                };
                let opened = key.decrypt(nonce, payload).map_err(|_| wrong())?;
                Ok(Zeroizing::new(opened))
            }
        }
    }
}

struct Len(usize);

impl hkdf::KeyType for Len {
    fn len(&self) -> usize {
        self.0
    }
}

/// Bytes that an HMAC key may have.
pub(super) const HMAC_SIZES: std::ops::RangeInclusive<usize> = 32..=512;

/// An HMAC by the hash of this name; `None`: there is no such hash.
pub(super) fn mac(algorithm: &str, key: &[u8], message: &[u8]) -> Option<Vec<u8>> {
    let parts = &[message];
    let by_aws_lc = |algorithm| {
        let key = fast_hmac::Key::new(algorithm, key);
        Some(fast_hmac::sign(&key, message).as_ref().to_vec())
    };
    match algorithm {
        "sha1" => by_aws_lc(fast_hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY),
        "sha2-224" if fips::ENABLED => by_aws_lc(fast_hmac::HMAC_SHA224),
        "sha2-256" if fips::ENABLED => by_aws_lc(fast_hmac::HMAC_SHA256),
        "sha2-384" if fips::ENABLED => by_aws_lc(fast_hmac::HMAC_SHA384),
        "sha2-512" if fips::ENABLED => by_aws_lc(fast_hmac::HMAC_SHA512),
        "sha2-224" => mac_of::<Hmac<Sha224>>(key, parts),
        "sha2-256" => mac_of::<Hmac<Sha256>>(key, parts),
        "sha2-384" => mac_of::<Hmac<Sha384>>(key, parts),
        "sha2-512" => mac_of::<Hmac<Sha512>>(key, parts),
        "sha3-224" => mac_of::<Hmac<Sha3_224>>(key, parts),
        "sha3-256" => mac_of::<Hmac<Sha3_256>>(key, parts),
        "sha3-384" => mac_of::<Hmac<Sha3_384>>(key, parts),
        "sha3-512" => mac_of::<Hmac<Sha3_512>>(key, parts),
        _ => None,
    }
}

fn mac_of<M: Mac + KeyInit>(key: &[u8], parts: &[&[u8]]) -> Option<Vec<u8>> {
    let mut mac = <M as KeyInit>::new_from_slice(key).ok()?;
    for part in parts {
        mac.update(part);
    }
    Some(mac.finalize().into_bytes().to_vec())
}
