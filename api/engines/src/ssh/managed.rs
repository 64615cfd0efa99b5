//! Issuers whose key stays in an HSM.
//!
//! `ssh-key` cannot await a signature, so each certificate is built twice: first to capture the
//! message to sign, and then with the HSM's signature.

use std::sync::OnceLock;

use aws_lc_rs::digest::{self, digest};
use ssh_key::{
    Algorithm, HashAlg, Mpint, PublicKey, Signature,
    certificate::Builder,
    public::{EcdsaPublicKey, KeyData, RsaPublicKey},
};
use strongroom_kit::{
    Failure,
    managed::{ManagedKey, ManagedKeyType},
};
use x509_parser::{prelude::FromDer as _, public_key::RSAPublicKey, x509::SubjectPublicKeyInfo};

use super::keys::{crypto_failure, encode_ssh_string, mpint_bytes};

/// Returns the public key of a managed key in SSH form.
pub(super) fn public_key(key: &ManagedKey) -> Result<PublicKey, Failure> {
    let (_, spki) = SubjectPublicKeyInfo::from_der(&key.public).map_err(crypto_failure)?;
    let bytes = &spki.subject_public_key.data;
    let data: KeyData = match key.key_type {
        ManagedKeyType::Rsa(_) => {
            let (_, rsa) = RSAPublicKey::from_der(bytes).map_err(crypto_failure)?;
            let mpint =
                |bytes: &[u8]| Mpint::from_bytes(&mpint_bytes(bytes)).map_err(crypto_failure);
            RsaPublicKey::new(mpint(rsa.exponent)?, mpint(rsa.modulus)?)
                .map_err(crypto_failure)?
                .into()
        }
        ManagedKeyType::Ec(_) => EcdsaPublicKey::from_sec1_bytes(bytes)
            .map_err(crypto_failure)?
            .into(),
    };
    Ok(PublicKey::new(data, ""))
}

/// A signer that holds the signature of one certificate, and refuses to sign any other.
pub(super) struct SshManagedKeySigner {
    public_key_data: KeyData,
    /// The message of the first call to sign, which is the only one that `signature` is returned
    /// for.
    message: OnceLock<Vec<u8>>,
    signature: Option<Signature>,
}

impl SshManagedKeySigner {
    /// Has the HSM sign the certificate that `builder` describes. `algorithm` is the SSH name of
    /// the signature algorithm for RSA keys.
    pub(super) async fn new(
        key: &ManagedKey,
        algorithm: &str,
        builder: Builder,
    ) -> Result<Self, Failure> {
        let public = public_key(key)?.key_data().clone();
        let rsa = |hash| Algorithm::Rsa { hash: Some(hash) };
        let (algorithm, hash) = match (key.key_type, algorithm) {
            (ManagedKeyType::Rsa(_), "ssh-rsa") => {
                return Err(Failure::bad_request(
                    "a managed key cannot sign with SHA-1; change the role's algorithm_signer",
                ));
            }
            (ManagedKeyType::Rsa(_), "rsa-sha2-512") => (rsa(HashAlg::Sha512), &digest::SHA512),
            (ManagedKeyType::Rsa(_), _) => (rsa(HashAlg::Sha256), &digest::SHA256),
            (ManagedKeyType::Ec(256), _) => (public.algorithm(), &digest::SHA256),
            (ManagedKeyType::Ec(384), _) => (public.algorithm(), &digest::SHA384),
            (ManagedKeyType::Ec(_), _) => (public.algorithm(), &digest::SHA512),
        };

        let mut signer = Self {
            public_key_data: public,
            message: OnceLock::new(),
            signature: None,
        };
        // This fails because there is no signature yet, but it captures the message to sign.
        drop(builder.sign(&signer));
        let message_digest = digest(
            hash,
            signer.message.get().ok_or(()).map_err(crypto_failure)?,
        );

        // `false` selects PKCS#1 v1.5 instead of PSS for an RSA key.
        let mut signature = key.signer.sign(message_digest.as_ref(), false).await?;
        if matches!(key.key_type, ManagedKeyType::Ec(_)) {
            let (r, s) = signature.split_at(signature.len() / 2);
            signature = [
                encode_ssh_string(&mpint_bytes(r))?,
                encode_ssh_string(&mpint_bytes(s))?,
            ]
            .concat();
        }
        signer.signature = Some(Signature::new(algorithm, signature).map_err(crypto_failure)?);
        Ok(signer)
    }
}

impl From<&SshManagedKeySigner> for KeyData {
    fn from(signer: &SshManagedKeySigner) -> Self {
        signer.public_key_data.clone()
    }
}

impl signature::Signer<Signature> for SshManagedKeySigner {
    fn try_sign(&self, message: &[u8]) -> Result<Signature, signature::Error> {
        let is_same = self.message.get_or_init(|| message.to_vec()) == message;
        match &self.signature {
            Some(signature) if is_same => Ok(signature.clone()),
            _ => Err(signature::Error::new()),
        }
    }
}
