//! Managed keys as engines see them: keys that stay in an HSM. Pairs sign digests, AES keys encrypt.
//!
//! Invariant: an engine stores only a key's id, and asks for the key at every use. So it never sees a PIN, and a mount from which a key is
//! taken away uses it no more.

use async_trait::async_trait;
use zeroize::Zeroizing;

use super::Failure;
#[doc(hidden)]
#[allow(deprecated)]
pub use crate::compat::managed::*;

/// The managed keys that the request's mount may use.
#[async_trait]
pub trait ManagedKeys: Send + Sync {
    /// The key pair; 400 if there is none, or the mount may not use it. Does not ask the HSM for it.
    async fn find(&self, reference: ManagedKeyRef<'_>) -> Result<ManagedKey, Failure>;

    /// The same for an AES key; `None`: it is a key pair.
    async fn find_cipher(
        &self,
        reference: ManagedKeyRef<'_>,
    ) -> Result<Option<Box<dyn ManagedKeyCipher>>, Failure>;

    /// The name of the key with this ID, for display; `None` if the mount cannot use the key now.
    async fn name_of(&self, id: &str) -> Option<String> {
        let _ = id;
        None
    }
}

/// Where there are none.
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

/// Which key is meant.
#[derive(Clone, Copy, Debug)]
pub enum ManagedKeyRef<'a> {
    /// By its name.
    Name(&'a str),
    /// By [`ManagedKey::id`].
    Id(&'a str),
}

impl<'a> ManagedKeyRef<'a> {
    /// What `managed_key_name` and `managed_key_id` of a request say; `None`: nothing. 400 if both say something.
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

    /// The same where the request says elsewhere whether a managed key `is_wanted`; 400 unless both agree. Nobody shall get a key in
    /// software who has named one in an HSM.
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
                "managed_key_name and managed_key_id require the type kms (PKI) or managed_key (transit)",
            )),
            reference => Ok(reference),
        }
    }
}

/// Type and bits of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ManagedKeyType {
    /// 2048, 3072 or 4096.
    Rsa(u32),
    /// NIST's curve of 256, 384 or 521.
    Ec(u32),
}

/// A key, for one request.
pub struct ManagedKey {
    /// A UUID; it never stands for another public key.
    pub id: String,
    /// Its type.
    pub key_type: ManagedKeyType,
    /// `SubjectPublicKeyInfo`.
    pub public: Vec<u8>,
    /// Its private half.
    pub signer: Box<dyn ManagedKeySigner>,
}

/// The private half of a managed key.
#[async_trait]
pub trait ManagedKeySigner: Send + Sync {
    /// Signs a `digest` of SHA-256, -384 or -512. RSA: PKCS#1 v1.5, or PSS with a salt as long as the digest. ECDSA: `r | s`, both of the
    /// curve's length. 503 if the HSM does not.
    async fn sign(&self, digest: &[u8], pss: bool) -> Result<Vec<u8>, Failure>;
}

/// An AES-256 key, for one request. Errors are 400 for what is too long or not authentic, 503 if the HSM does not do it.
#[async_trait]
pub trait ManagedKeyCipher: Send + Sync {
    /// As [`ManagedKey::id`].
    fn id(&self) -> &str;

    /// Encrypts by AES-GCM; `data` is authenticated.
    async fn encrypt(&self, plaintext: &[u8], associated_data: &[u8]) -> Result<Vec<u8>, Failure>;

    /// What [`ManagedKeyCipher::encrypt`] was given.
    async fn decrypt(
        &self,
        ciphertext: &[u8],
        associated_data: &[u8],
    ) -> Result<Zeroizing<Vec<u8>>, Failure>;
}

impl ManagedKey {
    /// As [`ManagedKeySigner::sign`], with ECDSA's numbers in DER, as X.509 has them.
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
