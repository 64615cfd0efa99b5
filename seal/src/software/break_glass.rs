//! The break-glass key, which decrypts everything that the seal keys do, and exists only as
//! operators' shares.
//!
//! Nodes can encrypt for it but cannot decrypt. They hold its [`BreakGlassRecipient`]: an X25519
//! public key and a pre-shared key, both derived from it. A slot is
//! `ephemeral public key 32 | blob`. The blob (see `envelope`) is encrypted under
//! HMAC-SHA256(pre-shared key; shared secret, both public keys).
//!
//! Invariants
//! - The recipient is stored wrapped by the seal key. An attacker who has only a disk cannot
//!   substitute their own recipient, forge a slot, or decrypt one by breaking X25519.

use std::sync::Arc;

use aws_lc_rs::agreement::{PrivateKey, UnparsedPublicKey, X25519, agree};
use zeroize::Zeroizing;

use super::key::SoftwareKey;
use crate::{
    blob,
    config::SealConfig,
    envelope,
    error::{HsmError, into_hsm_error},
    hmac_sha256,
    secret::{SecretBytes, random_array},
};

/// The keys needed to encrypt for the break-glass key.
#[derive(Clone)]
pub(crate) struct BreakGlassRecipient {
    public_key: [u8; 32],
    pre_shared_key: Zeroizing<[u8; 32]>,
}

/// The keys derived from the combined break-glass shares. Wiped on drop.
pub(crate) struct BreakGlassKey {
    private_key: Zeroizing<[u8; 32]>,
    pub(crate) recipient: BreakGlassRecipient,
    /// See [`crate::config::BreakGlass::fingerprint`].
    pub(crate) fingerprint: String,
}

impl BreakGlassKey {
    pub(crate) fn derive(key: &[u8]) -> Result<Self, HsmError> {
        let derive =
            |label: &[u8]| Zeroizing::new(hmac_sha256(key, &[b"strongroom-break-glass/1", label]));
        let private = derive(b"private");
        Ok(Self {
            recipient: BreakGlassRecipient {
                public_key: public_key(&private)?,
                pre_shared_key: derive(b"pre-shared"),
            },
            fingerprint: hex::encode(derive(b"fingerprint")),
            private_key: private,
        })
    }

    pub(crate) fn belongs_to(&self, config: &SealConfig) -> bool {
        config
            .break_glass()
            .is_some_and(|record| record.fingerprint == self.fingerprint)
    }

    /// Decrypts the output of [`BreakGlassRecipient::encrypt`] for the same `version` and `path`.
    pub(crate) fn decrypt(
        &self,
        version: u32,
        path: &str,
        slot: &[u8],
    ) -> Result<SecretBytes, HsmError> {
        let (ephemeral, blob) = slot.split_first_chunk().ok_or(HsmError::Rejected)?;
        let parsed = envelope::parse(blob).ok_or(HsmError::Rejected)?;
        let shared = shared_secret(&self.private_key, ephemeral)?;
        let key = self.recipient.slot_key(version, &shared, ephemeral);
        blob::decrypt_core_parameter(&key, path, &parsed).map_err(into_hsm_error)
    }
}

impl BreakGlassRecipient {
    pub(crate) fn parse(bytes: &[u8]) -> Result<Self, HsmError> {
        match bytes.as_chunks() {
            ([public, pre_shared], []) => Ok(Self {
                public_key: *public,
                pre_shared_key: Zeroizing::new(*pre_shared),
            }),
            _ => Err(HsmError::Rejected),
        }
    }

    pub(crate) fn to_bytes(&self) -> SecretBytes {
        [self.public_key.as_slice(), self.pre_shared_key.as_slice()]
            .concat()
            .into()
    }

    /// Returns the break-glass slot of a value that the seal key of `version` wraps.
    pub(crate) fn encrypt(
        &self,
        version: u32,
        path: &str,
        plaintext: &[u8],
    ) -> Result<Vec<u8>, HsmError> {
        let private = random_array()?;
        let ephemeral = public_key(&private)?;
        let key = self.slot_key(
            version,
            &shared_secret(&private, &self.public_key)?,
            &ephemeral,
        );
        let blob = blob::encrypt_core_parameter(&key, path, plaintext).map_err(into_hsm_error)?;
        Ok([ephemeral.as_slice(), &blob].concat())
    }

    fn slot_key(&self, version: u32, shared: &[u8], ephemeral: &[u8; 32]) -> SoftwareKey {
        let key = hmac_sha256(
            self.pre_shared_key.as_slice(),
            &[shared, ephemeral, &self.public_key],
        );
        SoftwareKey::new(version, Arc::new(Zeroizing::new(key)))
    }
}

fn private_key(bytes: &[u8; 32]) -> Result<PrivateKey, HsmError> {
    PrivateKey::from_private_key(&X25519, bytes).or(Err(HsmError::Rejected))
}

fn public_key(private: &[u8; 32]) -> Result<[u8; 32], HsmError> {
    let public = private_key(private)?
        .compute_public_key()
        .or(Err(HsmError::Rejected))?;
    public.as_ref().try_into().or(Err(HsmError::Rejected))
}

fn shared_secret(private: &[u8; 32], public: &[u8; 32]) -> Result<SecretBytes, HsmError> {
    let public = UnparsedPublicKey::new(&X25519, public);
    agree(
        &private_key(private)?,
        public,
        HsmError::Rejected,
        |secret| Ok(secret.to_vec().into()),
    )
}
