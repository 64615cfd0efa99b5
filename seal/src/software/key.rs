//! An AES-256-GCM key in memory, which produces the same blobs as one in an HSM.

use std::sync::Arc;

use zeroize::Zeroizing;

use crate::{
    blob::{self, SealCipher},
    envelope::{EnvelopeSuite, GCM_IV_LEN, SealCiphertext, SealCiphertextRef},
    error::{HsmError, HsmFault},
    nonce::NonceGenerator,
    primitives::Aes256Gcm,
    secret::SecretBytes,
    usage::KeyUsage,
};

/// A software key with its version in the seal configuration. Wiped when the last clone is dropped.
#[derive(Clone)]
pub(crate) struct SoftwareKey {
    pub(crate) version: u32,
    pub(super) usage: KeyUsage,
    key: Arc<Zeroizing<[u8; 32]>>,
}

impl SoftwareKey {
    pub(crate) fn new(version: u32, key: Arc<Zeroizing<[u8; 32]>>) -> Self {
        Self {
            version,
            usage: KeyUsage::default(),
            key,
        }
    }

    pub(crate) fn from_bytes(version: u32, bytes: &[u8]) -> Result<Self, HsmError> {
        let key: [u8; 32] = bytes.try_into().map_err(|_| HsmError::Rejected)?;
        Ok(Self::new(version, Arc::new(Zeroizing::new(key))))
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        self.key.as_slice()
    }

    fn cipher(&self) -> Aes256Gcm {
        Aes256Gcm::new(&self.key)
    }
}

impl SealCipher for SoftwareKey {
    fn version(&self) -> u32 {
        self.version
    }

    fn dek_suite(&self) -> EnvelopeSuite {
        EnvelopeSuite::DekGcm
    }

    fn suite_without_dek(&self) -> Option<EnvelopeSuite> {
        Some(EnvelopeSuite::WholeGcm)
    }

    fn encrypt(&self, aad: &[u8], plaintext: &[u8]) -> Result<SealCiphertext, HsmFault> {
        self.usage.count_encryption();
        let nonce = || NonceGenerator::for_key(self.bytes()).generate(&[aad, plaintext]);
        let encrypted = self.cipher().encrypt(&[], nonce, aad, plaintext);
        let parts = encrypted
            .as_ref()
            .and_then(|bytes| bytes.split_at_checked(GCM_IV_LEN));
        let (iv, ciphertext) = parts.ok_or_else(|| blob::unexpected_length("core parameter"))?;
        Ok(SealCiphertext {
            iv: iv.to_vec(),
            ciphertext: ciphertext.to_vec(),
            mac: None,
        })
    }

    fn decrypt(
        &self,
        aad: &[u8],
        encrypted: SealCiphertextRef<'_>,
    ) -> Result<SecretBytes, HsmFault> {
        let iv: [u8; GCM_IV_LEN] = encrypted.iv.try_into().map_err(|_| HsmError::Rejected)?;
        let parts = encrypted.ciphertext.split_last_chunk();
        let (ciphertext, tag) = parts.ok_or(HsmError::Rejected)?;
        let plaintext = self.cipher().decrypt(&iv, aad, ciphertext, tag);
        Ok(plaintext.ok_or(HsmError::Rejected)?.into())
    }
}
