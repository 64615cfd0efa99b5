//! The software half of an envelope: data encrypted under a key derived from a data key.
//!
//! Each value has its own AES-256-GCM key, `HKDF-SHA256(ikm = data key, salt = nonce, info =
//! purpose | 0 | path)`, so that one data key can serve many values and no GCM key encrypts two
//! different values. The bytes before the nonce, the path and the purpose are associated data, so a
//! value cannot be moved to another path, data key or purpose.

use std::fmt;

use zeroize::Zeroizing;

use crate::{
    envelope::{EnvelopeBody, NONCE_LEN},
    nonce::NonceGenerator,
    primitives::{Aes256Gcm, hkdf_sha256},
    secret::{RandomError, random_array},
};

/// The purpose of an encrypted value, to which the value is cryptographically bound.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DataKeyPurpose {
    /// A core parameter, such as the keyring or a root token, that the seal key cannot encrypt
    /// directly. It has a data key of its own.
    CoreParameter,
    /// Barrier ciphertext of a stored value.
    SealWrap,
}

impl DataKeyPurpose {
    pub(crate) fn tag(self) -> &'static [u8] {
        match self {
            Self::CoreParameter => b"strongroom-core/1",
            Self::SealWrap => b"strongroom-wrap/1",
        }
    }
}

/// A data key. Wiped on drop.
pub(crate) struct DataKey(Zeroizing<[u8; 32]>);

impl DataKey {
    pub(crate) fn generate() -> Result<Self, RandomError> {
        Ok(Self(random_array()?))
    }

    pub(crate) fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let array: [u8; 32] = bytes.try_into().ok()?;
        Some(Self(Zeroizing::new(array)))
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        self.0.as_slice()
    }

    /// Returns a complete envelope: `prefix` followed by the encrypted `plaintext`. Returns `None`
    /// only if the plaintext is too long for AES-GCM.
    pub(crate) fn encrypt(
        &self,
        prefix: &[u8],
        purpose: DataKeyPurpose,
        path: &str,
        plaintext: &[u8],
    ) -> Option<Vec<u8>> {
        let nonce_inputs = [purpose.tag(), path.as_bytes(), plaintext];
        let nonce: [u8; NONCE_LEN] = NonceGenerator::for_key(self.bytes()).generate(&nonce_inputs);
        let key = self.derive_value_key(&nonce, purpose, path)?;
        Aes256Gcm::encrypt_once(
            &key,
            prefix,
            &nonce,
            &associated_data(prefix, purpose, path),
            plaintext,
        )
    }

    /// Decrypts an envelope from [`DataKey::encrypt`]. Returns `None` if it does not authenticate.
    pub(crate) fn decrypt(
        &self,
        body: &EnvelopeBody<'_>,
        purpose: DataKeyPurpose,
        path: &str,
    ) -> Option<Zeroizing<Vec<u8>>> {
        let key = self.derive_value_key(body.nonce, purpose, path)?;
        let aad = associated_data(body.prefix, purpose, path);
        Aes256Gcm::new(&key).decrypt(body.nonce, &aad, body.ciphertext, body.tag)
    }

    /// Derives the AES-256-GCM key of one value.
    fn derive_value_key(
        &self,
        nonce: &[u8; NONCE_LEN],
        purpose: DataKeyPurpose,
        path: &str,
    ) -> Option<Zeroizing<[u8; 32]>> {
        hkdf_sha256(nonce, self.bytes(), &[purpose.tag(), &[0], path.as_bytes()])
    }
}

impl fmt::Debug for DataKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("DataKey(..)")
    }
}

/// Builds the associated data of a value: `header | len(path) u32 BE | path | purpose`.
pub(crate) fn associated_data(header: &[u8], purpose: DataKeyPurpose, path: &str) -> Vec<u8> {
    let mut aad = Vec::with_capacity(header.len() + path.len() + 32);
    aad.extend_from_slice(header);
    let len = u32::try_from(path.len()).unwrap_or(u32::MAX);
    aad.extend_from_slice(&len.to_be_bytes());
    aad.extend_from_slice(path.as_bytes());
    aad.extend_from_slice(purpose.tag());
    aad
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::envelope::{self, BlobHeader, EnvelopeSuite, SealBlob, SealCiphertext};

    fn prefix(key: u32) -> Vec<u8> {
        let mut aad_prefix = BlobHeader::new(EnvelopeSuite::DekGcm, key).encode();
        aad_prefix.extend_from_slice(&[9; 16]);
        let wrapped_dek = SealCiphertext {
            iv: vec![1; 12],
            ciphertext: vec![2; 48],
            mac: None,
        };
        envelope::encode_dek(&aad_prefix, &wrapped_dek).unwrap()
    }

    fn decrypt_blob(
        key: &DataKey,
        blob: &[u8],
        purpose: DataKeyPurpose,
        path: &str,
    ) -> Option<Vec<u8>> {
        match envelope::parse(blob)? {
            SealBlob::Enveloped(e) => key.decrypt(&e.body, purpose, path).map(|p| p.to_vec()),
            SealBlob::WithoutDataKey(_) | SealBlob::Chunked(_) => None,
        }
    }

    #[test]
    fn decrypts_only_unmodified_and_with_the_same_key_purpose_and_path() {
        let key = DataKey::generate().unwrap();
        let blob = key
            .encrypt(&prefix(1), DataKeyPurpose::SealWrap, "a/b", b"data")
            .unwrap();
        assert_eq!(
            decrypt_blob(&key, &blob, DataKeyPurpose::SealWrap, "a/b").unwrap(),
            b"data"
        );
        assert_eq!(
            decrypt_blob(&key, &blob, DataKeyPurpose::SealWrap, "a/c"),
            None
        );
        assert_eq!(
            decrypt_blob(&key, &blob, DataKeyPurpose::CoreParameter, "a/b"),
            None
        );
        let other = DataKey::generate().unwrap();
        assert_eq!(
            decrypt_blob(&other, &blob, DataKeyPurpose::SealWrap, "a/b"),
            None
        );
        for at in 0..blob.len() {
            let mut bad = blob.clone();
            bad[at] ^= 0x10;
            assert_eq!(
                decrypt_blob(&key, &bad, DataKeyPurpose::SealWrap, "a/b"),
                None,
                "flip at {at}"
            );
            assert_eq!(
                decrypt_blob(&key, &blob[..at], DataKeyPurpose::SealWrap, "a/b"),
                None,
                "truncated at {at}"
            );
        }
    }
}
