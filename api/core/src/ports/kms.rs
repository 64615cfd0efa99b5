//! The HSMs that hold managed keys.

use async_trait::async_trait;
pub use strongroom_kit::Failure as KmsError;
use zeroize::Zeroizing;

/// Where a managed key is, and what opens its token.
#[derive(Debug)]
pub struct KmsKey {
    /// Name of a `kms_library`.
    pub library: String,
    /// Slot number.
    pub slot: Option<u64>,
    /// Label of the token.
    pub token_label: Option<String>,
    /// The user PIN.
    pub pin: strongroom_kit::Secret,
    /// `CKA_LABEL`.
    pub key_label: String,
    /// `CKA_ID`; empty: any.
    pub key_id: Vec<u8>,
    /// Use read/write sessions throughout.
    pub force_rw_session: bool,
}

/// Type and bits of a managed key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum KmsKeyType {
    /// 2048, 3072 or 4096.
    Rsa(u32),
    /// NIST's curve of 256, 384 or 521.
    Ec(u32),
    /// AES-256.
    Aes,
}

/// What a managed key is recognised by.
#[derive(Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct KmsPublicKey {
    /// Its type.
    pub key_type: KmsKeyType,
    /// `SubjectPublicKeyInfo`; of an AES key, a fingerprint.
    pub der: Vec<u8>,
}

/// The HSMs in which managed keys are. Errors are 400 where somebody must act, 503 where waiting may do.
#[async_trait]
pub trait Kms: Send + Sync {
    /// Tries a PIN that may be wrong and finds the key; with `generate`, makes one as `wanted` if there is none.
    async fn register(
        &self,
        key: &KmsKey,
        key_type: KmsKeyType,
        generate: bool,
    ) -> Result<KmsPublicKey, KmsError>;

    /// See [`strongroom_kit::managed::ManagedKeySigner::sign`]; only for what [`Kms::register`] has accepted. `public` verifies the signature.
    async fn sign(
        &self,
        key: &KmsKey,
        public_key: &KmsPublicKey,
        digest: &[u8],
        pss: bool,
    ) -> Result<Vec<u8>, KmsError>;

    /// Encrypts with a registered AES key; `data` is authenticated.
    async fn encrypt(
        &self,
        key: &KmsKey,
        public_key: &KmsPublicKey,
        plaintext: &[u8],
        associated_data: &[u8],
    ) -> Result<Vec<u8>, KmsError>;

    /// What [`Kms::encrypt`] was given; `None`: it is not authentic.
    async fn decrypt(
        &self,
        key: &KmsKey,
        public_key: &KmsPublicKey,
        ciphertext: &[u8],
        associated_data: &[u8],
    ) -> Result<Option<Zeroizing<Vec<u8>>>, KmsError>;
}
