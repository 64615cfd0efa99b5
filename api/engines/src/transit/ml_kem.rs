//! Public-key encryption with ML-KEM: the encapsulated secret is the AES-256-GCM key for one
//! message.
//!
//! A ciphertext is `encapsulation | nonce 12 | ciphertext | tag 16`, with lengths in bytes. A
//! private key is stored as the expanded decapsulation key, because aws-lc-rs neither accepts nor
//! returns seeds.
//!
//! Source: FIPS 203 §6.1 and table 3; NIST SP 800-227 (KEM-DEM).

use aws_lc_rs::{
    constant_time::verify_slices_are_equal,
    kem::{self, Ciphertext, DecapsulationKey, EncapsulationKey, SharedSecret},
};
use strongroom_kit::Failure;

use super::crypto::{ZeroizingBytes, crypto_failure};

/// An ML-KEM parameter set. Lengths are in bytes.
pub(super) struct MlKemParameterSet {
    algorithm: &'static kem::Algorithm,
    /// The last arc of its OID.
    oid_arc: u8,
    public_key_len: u16,
    encapsulation_len: usize,
}

pub(super) static ML_KEM_512: MlKemParameterSet = MlKemParameterSet {
    algorithm: &kem::ML_KEM_512,
    oid_arc: 1,
    public_key_len: 800,
    encapsulation_len: 768,
};
pub(super) static ML_KEM_768: MlKemParameterSet = MlKemParameterSet {
    algorithm: &kem::ML_KEM_768,
    oid_arc: 2,
    public_key_len: 1184,
    encapsulation_len: 1088,
};
pub(super) static ML_KEM_1024: MlKemParameterSet = MlKemParameterSet {
    algorithm: &kem::ML_KEM_1024,
    oid_arc: 3,
    public_key_len: 1568,
    encapsulation_len: 1568,
};

impl MlKemParameterSet {
    /// Generates a private key.
    pub(super) fn generate(&self) -> Result<ZeroizingBytes, Failure> {
        let key = DecapsulationKey::generate(self.algorithm).map_err(crypto_failure)?;
        Ok(key
            .key_bytes()
            .map_err(crypto_failure)?
            .as_ref()
            .to_vec()
            .into())
    }

    /// Wraps a raw public key in a `SubjectPublicKeyInfo`: a SEQUENCE of the algorithm (OID
    /// 2.16.840.1.101.3.4.4.`oid_arc`) and the key as a BIT STRING.
    pub(super) fn to_spki(&self, raw_key: &[u8]) -> Vec<u8> {
        let parts: [&[u8]; 7] = [
            &[0x30, 0x82],
            &(self.public_key_len + 18).to_be_bytes(),
            &[
                0x30,
                11,
                6,
                9,
                0x60,
                0x86,
                0x48,
                1,
                0x65,
                3,
                4,
                4,
                self.oid_arc,
            ],
            &[3, 0x82],
            &(self.public_key_len + 1).to_be_bytes(),
            &[0],
            raw_key,
        ];
        parts.concat()
    }

    /// Returns the `SubjectPublicKeyInfo` of a private key. The private key contains the public
    /// key, after a part that is 32 bytes shorter than the public key.
    pub(super) fn spki_from_private_key(&self, private: &[u8]) -> Result<Vec<u8>, Failure> {
        let len = usize::from(self.public_key_len);
        let raw_key = private.get(len - 32..2 * len - 32);
        Ok(self.to_spki(raw_key.ok_or(()).map_err(crypto_failure)?))
    }

    /// Validates a public key by encapsulating to it, because aws-lc-rs checks a key only when it
    /// uses it.
    pub(super) fn is_valid_public_key(&self, spki: &[u8]) -> bool {
        self.encapsulate(spki).is_ok()
    }

    /// Validates a private key by checking that it recovers a secret encapsulated to its public
    /// key.
    pub(super) fn is_valid_private_key(&self, private: &[u8]) -> bool {
        let spki = self.spki_from_private_key(private);
        let Ok((encapsulation, expected)) = spki.and_then(|spki| self.encapsulate(&spki)) else {
            return false;
        };
        self.decapsulate(private, encapsulation.as_ref())
            .is_ok_and(|(secret, _)| {
                verify_slices_are_equal(secret.as_ref(), expected.as_ref()).is_ok()
            })
    }

    /// Generates a shared secret, and returns its encapsulation to the public key along with the
    /// secret.
    pub(super) fn encapsulate(
        &self,
        spki: &[u8],
    ) -> Result<(Ciphertext<'static>, SharedSecret), Failure> {
        let raw_key = spki.strip_prefix(self.to_spki(&[]).as_slice());
        let key = EncapsulationKey::new(self.algorithm, raw_key.unwrap_or_default())
            .map_err(crypto_failure)?;
        key.encapsulate().map_err(crypto_failure)
    }

    /// Returns the shared secret of a ciphertext, and the bytes after the encapsulation. A modified
    /// encapsulation yields a different secret, so decryption fails with the same error as for a
    /// modified tag.
    pub(super) fn decapsulate<'s>(
        &self,
        private: &[u8],
        ciphertext: &'s [u8],
    ) -> Result<(SharedSecret, &'s [u8]), Failure> {
        let parts = ciphertext.split_at_checked(self.encapsulation_len);
        let (encapsulation, body) =
            parts.ok_or_else(|| Failure::bad_request("invalid ciphertext length"))?;
        let key = DecapsulationKey::new(self.algorithm, private).map_err(crypto_failure)?;
        let secret = key
            .decapsulate(encapsulation.into())
            .map_err(crypto_failure)?;
        Ok((secret, body))
    }
}
