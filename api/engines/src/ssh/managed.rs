//! Issuers whose key stays in an HSM.
//!
//! `ssh-key` cannot wait for a signature. So a certificate is built twice: to learn what is to be signed, and with the signature.

use std::sync::OnceLock;

use aws_lc_rs::digest::{self, digest};
use ssh_key::{
    Algorithm, HashAlg, Mpint, PublicKey, Signature,
    certificate::Builder,
    public::{EcdsaPublicKey, KeyData, RsaPublicKey},
};
use strongroom_kit::{
    Failure,
    managed::{KeyType, ManagedKey},
};
use x509_parser::{prelude::FromDer as _, public_key::RSAPublicKey, x509::SubjectPublicKeyInfo};

use super::keys::{failed, number, with_length};

/// Its public half.
pub(super) fn public(key: &ManagedKey) -> Result<PublicKey, Failure> {
    let (_, info) = SubjectPublicKeyInfo::from_der(&key.public).map_err(failed)?;
    let bytes = &info.subject_public_key.data;
    let data: KeyData = match key.key_type {
        KeyType::Rsa(_) => {
            let (_, rsa) = RSAPublicKey::from_der(bytes).map_err(failed)?;
            let mpint = |bytes: &[u8]| Mpint::from_bytes(&number(bytes)).map_err(failed);
            RsaPublicKey::new(mpint(rsa.exponent)?, mpint(rsa.modulus)?)
                .map_err(failed)?
                .into()
        }
        KeyType::Ec(_) => EcdsaPublicKey::from_sec1_bytes(bytes)
            .map_err(failed)?
            .into(),
    };
    Ok(PublicKey::new(data, ""))
}

/// Signs one certificate, and no other.
pub(super) struct Presigned {
    public: KeyData,
    message: OnceLock<Vec<u8>>,
    signature: Option<Signature>,
}

impl Presigned {
    /// Has the HSM sign `draft`. `algorithm`: how RSA signs, by SSH's name.
    pub(super) async fn new(
        key: &ManagedKey,
        algorithm: &str,
        draft: Builder,
    ) -> Result<Self, Failure> {
        let public = public(key)?.key_data().clone();
        let rsa = |hash| Algorithm::Rsa { hash: Some(hash) };
        let (algorithm, hash) = match (key.key_type, algorithm) {
            (KeyType::Rsa(_), "ssh-rsa") => {
                return Err(Failure::bad(
                    "a managed key cannot sign with SHA-1; change the role's algorithm_signer",
                ));
            }
            (KeyType::Rsa(_), "rsa-sha2-512") => (rsa(HashAlg::Sha512), &digest::SHA512),
            (KeyType::Rsa(_), _) => (rsa(HashAlg::Sha256), &digest::SHA256),
            (KeyType::Ec(256), _) => (public.algorithm(), &digest::SHA256),
            (KeyType::Ec(384), _) => (public.algorithm(), &digest::SHA384),
            (KeyType::Ec(_), _) => (public.algorithm(), &digest::SHA512),
        };
        let mut signer = Self {
            public,
            message: OnceLock::new(),
            signature: None,
        };
        // Fails for want of the signature, and leaves the message.
        drop(draft.sign(&signer));
        let hashed = digest(hash, signer.message.get().ok_or(()).map_err(failed)?);
        let mut signature = key.signer.sign(hashed.as_ref(), false).await?;
        if matches!(key.key_type, KeyType::Ec(_)) {
            let (r, s) = signature.split_at(signature.len() / 2);
            signature = [with_length(&number(r))?, with_length(&number(s))?].concat();
        }
        signer.signature = Some(Signature::new(algorithm, signature).map_err(failed)?);
        Ok(signer)
    }
}

impl From<&Presigned> for KeyData {
    fn from(signer: &Presigned) -> Self {
        signer.public.clone()
    }
}

impl signature::Signer<Signature> for Presigned {
    fn try_sign(&self, message: &[u8]) -> Result<Signature, signature::Error> {
        let is_same = self.message.get_or_init(|| message.to_vec()) == message;
        self.signature
            .clone()
            .filter(|_| is_same)
            .ok_or_else(signature::Error::new)
    }
}
