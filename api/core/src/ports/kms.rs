//! The HSMs that hold managed keys.

use async_trait::async_trait;
pub use strongroom_kit::Failure as KmsError;
use zeroize::Zeroizing;

/// The location of a managed key, and the PIN of its HSM token.
#[derive(Debug)]
pub struct KmsKey {
    /// The name of a `kms_library` stanza.
    pub library: String,
    /// The slot number.
    pub slot: Option<u64>,
    /// The label of the HSM token.
    pub token_label: Option<String>,
    /// The user PIN.
    pub pin: strongroom_kit::Secret,
    /// The key's `CKA_LABEL`.
    pub key_label: String,
    /// The key's `CKA_ID`. Empty matches any ID.
    pub key_id: Vec<u8>,
    /// Whether all operations use read/write sessions.
    pub force_rw_session: bool,
}

/// The type and size of a managed key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum KmsKeyType {
    /// RSA with 2048, 3072 or 4096 bits.
    Rsa(u32),
    /// The NIST curve with 256, 384 or 521 bits.
    Ec(u32),
    /// AES-256.
    Aes,
}

/// The public data that identifies a managed key.
#[derive(Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct KmsPublicKey {
    /// The type and size of the key.
    pub key_type: KmsKeyType,
    /// The DER-encoded `SubjectPublicKeyInfo`, or the fingerprint of an AES key.
    pub der: Vec<u8>,
}

/// What trial encryptions have shown that a managed AES key can do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct KmsKeyCapabilities {
    /// Whether the HSM generates the IVs, rather than the server.
    pub hsm_generates_iv: bool,
    /// The largest plaintext that the key encrypts and decrypts, up to the largest that was tried.
    pub max_plaintext_bytes: usize,
}

/// The HSMs that hold managed keys. An error has status 400 if an operator must act, and 503 if a
/// later retry may succeed.
#[async_trait]
pub trait Kms: Send + Sync {
    /// Logs in with a PIN that has not been verified yet, and finds the key. With `generate`,
    /// generates a key of `key_type` if there is none.
    async fn register(
        &self,
        key: &KmsKey,
        key_type: KmsKeyType,
        generate: bool,
    ) -> Result<KmsPublicKey, KmsError>;

    /// Measures a registered AES key with plaintexts of up to `up_to_bytes`. Returns `None` if the
    /// implementation does not measure keys.
    async fn measure(
        &self,
        _key: &KmsKey,
        _public_key: &KmsPublicKey,
        _up_to_bytes: usize,
    ) -> Result<Option<KmsKeyCapabilities>, KmsError> {
        Ok(None)
    }

    /// Signs `digest`; see [`strongroom_kit::managed::ManagedKeySigner::sign`]. Only for a key that
    /// [`Kms::register`] has accepted. The signature is verified with `public_key`.
    async fn sign(
        &self,
        key: &KmsKey,
        public_key: &KmsPublicKey,
        digest: &[u8],
        pss: bool,
    ) -> Result<Vec<u8>, KmsError>;

    /// Encrypts `plaintext` with a registered AES key, and authenticates `associated_data`.
    async fn encrypt(
        &self,
        key: &KmsKey,
        public_key: &KmsPublicKey,
        plaintext: &[u8],
        associated_data: &[u8],
    ) -> Result<Vec<u8>, KmsError>;

    /// Decrypts a result of [`Kms::encrypt`]. Returns `None` if authentication fails.
    async fn decrypt(
        &self,
        key: &KmsKey,
        public_key: &KmsPublicKey,
        ciphertext: &[u8],
        associated_data: &[u8],
    ) -> Result<Option<Zeroizing<Vec<u8>>>, KmsError>;
}
