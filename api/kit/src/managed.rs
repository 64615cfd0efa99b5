//! The engines' interface to managed keys, which stay in an HSM. Key pairs sign digests, and AES
//! keys encrypt.
//!
//! Invariant: an engine stores only a key's ID and looks the key up for every use. It therefore
//! never sees a PIN, and stops using a key as soon as the mount loses access to it.

use async_trait::async_trait;
use zeroize::Zeroizing;

use super::Failure;
#[doc(hidden)]
#[allow(deprecated)]
pub use crate::compat::managed::*;

/// The managed keys that the request's mount may use.
#[async_trait]
pub trait ManagedKeys: Send + Sync {
    /// Looks up a key pair without contacting the HSM. Returns a 400 if it does not exist or the
    /// mount may not use it.
    async fn find(&self, reference: ManagedKeyRef<'_>) -> Result<ManagedKey, Failure>;

    /// Looks up an AES key, with the errors of [`ManagedKeys::find`]. Returns `None` if the key is
    /// a key pair.
    async fn find_cipher(
        &self,
        reference: ManagedKeyRef<'_>,
    ) -> Result<Option<Box<dyn ManagedKeyCipher>>, Failure>;

    /// Returns the name of the key with this ID, for display, or `None` if the mount cannot
    /// currently use the key.
    async fn name_of(&self, id: &str) -> Option<String> {
        let _ = id;
        None
    }
}

/// A [`ManagedKeys`] without any keys: every lookup fails.
pub struct NoManagedKeys;

#[async_trait]
impl ManagedKeys for NoManagedKeys {
    async fn find(&self, _reference: ManagedKeyRef<'_>) -> Result<ManagedKey, Failure> {
        Err(Failure::bad_request(
            "managed keys are not available on this mount",
        ))
    }

    async fn find_cipher(
        &self,
        reference: ManagedKeyRef<'_>,
    ) -> Result<Option<Box<dyn ManagedKeyCipher>>, Failure> {
        self.find(reference).await.map(|_| None)
    }
}

/// A reference to a managed key.
#[derive(Clone, Copy, Debug)]
pub enum ManagedKeyRef<'a> {
    /// By name.
    Name(&'a str),
    /// By [`ManagedKey::id`].
    Id(&'a str),
}

impl<'a> ManagedKeyRef<'a> {
    /// Parses a request's `managed_key_name` and `managed_key_id`. Returns `None` if neither is
    /// set, and a 400 if both are.
    pub fn from_fields(name: &'a str, id: &'a str) -> Result<Option<Self>, Failure> {
        match (name, id) {
            ("", "") => Ok(None),
            (name, "") => Ok(Some(Self::Name(name))),
            ("", id) => Ok(Some(Self::Id(id))),
            _ => Err(Failure::bad_request(
                "only one of managed_key_name and managed_key_id may be set",
            )),
        }
    }

    /// Like [`ManagedKeyRef::from_fields`], for a request in which another field determines whether
    /// a managed key `is_required`. Returns a 400 if the two disagree, so that a client that names
    /// an HSM key never gets a software key.
    pub fn from_fields_if_required(
        is_required: bool,
        name: &'a str,
        id: &'a str,
    ) -> Result<Option<Self>, Failure> {
        match Self::from_fields(name, id)? {
            None if is_required => Err(Failure::bad_request(
                "managed_key_name or managed_key_id must be set",
            )),
            Some(_) if !is_required => Err(Failure::bad_request(
                "managed_key_name and managed_key_id require the type kms (PKI) or managed_key \
                 (transit)",
            )),
            reference => Ok(reference),
        }
    }
}

/// The algorithm and size of a key pair.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ManagedKeyType {
    /// RSA with 2048, 3072 or 4096 bits.
    Rsa(u32),
    /// ECDSA on the NIST curve with 256, 384 or 521 bits.
    Ec(u32),
}

/// A managed key pair. Valid for one request.
pub struct ManagedKey {
    /// A UUID that is never reused for another public key.
    pub id: String,
    /// The algorithm and size.
    pub key_type: ManagedKeyType,
    /// The public key as a `SubjectPublicKeyInfo`.
    pub public: Vec<u8>,
    /// Signs with the private key.
    pub signer: Box<dyn ManagedKeySigner>,
}

/// Signs with the private key of a managed key pair.
#[async_trait]
pub trait ManagedKeySigner: Send + Sync {
    /// Signs a SHA-256, SHA-384 or SHA-512 `digest`. RSA uses PKCS#1 v1.5, or if `pss` is set, PSS
    /// with a salt as long as the digest. ECDSA returns `r | s`, each of the curve's length.
    /// Returns a 503 if the HSM fails.
    async fn sign(&self, digest: &[u8], pss: bool) -> Result<Vec<u8>, Failure>;
}

/// A managed AES-256 key. Valid for one request. Input that is too long or not authentic is a 400,
/// and an HSM failure is a 503.
#[async_trait]
pub trait ManagedKeyCipher: Send + Sync {
    /// The key's UUID, like [`ManagedKey::id`].
    fn id(&self) -> &str;

    /// Encrypts `plaintext` with AES-GCM, and authenticates `associated_data`.
    async fn encrypt(&self, plaintext: &[u8], associated_data: &[u8]) -> Result<Vec<u8>, Failure>;

    /// Decrypts the output of [`ManagedKeyCipher::encrypt`].
    async fn decrypt(
        &self,
        ciphertext: &[u8],
        associated_data: &[u8],
    ) -> Result<Zeroizing<Vec<u8>>, Failure>;
}

impl ManagedKey {
    /// Like [`ManagedKeySigner::sign`], but encodes an ECDSA signature in DER, as X.509 requires.
    pub async fn sign_asn1(&self, digest: &[u8], pss: bool) -> Result<Vec<u8>, Failure> {
        let signature = self.signer.sign(digest, pss).await?;
        if matches!(self.key_type, ManagedKeyType::Rsa(_)) {
            return Ok(signature);
        }
        let (r, s) = signature.split_at(signature.len() / 2);
        Ok(yasna::construct_der(|der| {
            der.write_sequence(|der| {
                der.next().write_bigint_bytes(r, true);
                der.next().write_bigint_bytes(s, true);
            });
        }))
    }
}
