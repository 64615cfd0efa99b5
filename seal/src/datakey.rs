//! The software half of an envelope: data encrypted under a key derived from a data key.
//!
//! Each value has its own AES-256-GCM key, `HKDF-SHA256(ikm = data key, salt = nonce, info = purpose | path)`, so that
//! one data key can serve a whole batch and no GCM key is ever used twice. Everything in front of the nonce, the path
//! and the purpose are associated data: a value cannot be moved to another path, data key or use.

use std::fmt;

use zeroize::Zeroizing;

use crate::{
    envelope::{Body, NONCE_LEN},
    nonce::Nonces,
    primitives::{Aes256Gcm, hkdf_sha256},
    secret::{RandomError, random_array},
};

/// What a value is for; part of what it is bound to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// A core parameter, opened before unseal.
    Core,
    /// Barrier ciphertext of a stored value.
    Wrap,
}

impl Purpose {
    pub(crate) fn tag(self) -> &'static [u8] {
        match self {
            Self::Core => b"strongroom-core/1",
            Self::Wrap => b"strongroom-wrap/1",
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

    /// `prefix` with the encrypted `plaintext` behind it: a whole envelope. `None` only for an absurd length.
    pub(crate) fn seal(
        &self,
        prefix: &[u8],
        purpose: Purpose,
        path: &str,
        plaintext: &[u8],
    ) -> Option<Vec<u8>> {
        let about = [purpose.tag(), path.as_bytes(), plaintext];
        let nonce: [u8; NONCE_LEN] = Nonces::of(self.bytes()).next(&about);
        let key = self.cipher(&nonce, purpose, path)?;
        Aes256Gcm::encrypt_once(
            &key,
            prefix,
            &nonce,
            &bind(prefix, purpose, path),
            plaintext,
        )
    }

    /// The plaintext of an envelope made by [`DataKey::seal`]; `None` when it does not authenticate.
    pub(crate) fn open(
        &self,
        envelope: &Body<'_>,
        purpose: Purpose,
        path: &str,
    ) -> Option<Zeroizing<Vec<u8>>> {
        let key = self.cipher(envelope.nonce, purpose, path)?;
        let aad = bind(envelope.prefix, purpose, path);
        Aes256Gcm::new(&key).decrypt(envelope.nonce, &aad, envelope.ciphertext, envelope.tag)
    }

    /// The cipher key of one value.
    fn cipher(
        &self,
        nonce: &[u8; NONCE_LEN],
        purpose: Purpose,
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

/// `head | len(path) u32 BE | path | purpose`: what data is authenticated together with.
pub(crate) fn bind(head: &[u8], purpose: Purpose, path: &str) -> Vec<u8> {
    let mut aad = Vec::with_capacity(head.len() + path.len() + 32);
    aad.extend_from_slice(head);
    let len = u32::try_from(path.len()).unwrap_or(u32::MAX);
    aad.extend_from_slice(&len.to_be_bytes());
    aad.extend_from_slice(path.as_bytes());
    aad.extend_from_slice(purpose.tag());
    aad
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::envelope::{self, Blob, Head, Sealed, Suite};

    fn prefix(key: u32) -> Vec<u8> {
        let mut bound = Head::new(Suite::DekGcm, key).encode();
        bound.extend_from_slice(&[9; 16]);
        let sealed = Sealed {
            iv: vec![1; 12],
            ciphertext: vec![2; 48],
            mac: None,
        };
        envelope::encode_dek(&bound, &sealed).unwrap()
    }

    fn open(key: &DataKey, blob: &[u8], purpose: Purpose, path: &str) -> Option<Vec<u8>> {
        match envelope::parse(blob)? {
            Blob::Enveloped(e) => key.open(&e.body, purpose, path).map(|p| p.to_vec()),
            Blob::Whole(_) => None,
        }
    }

    #[test]
    fn opens_only_where_it_was_sealed() {
        let key = DataKey::generate().unwrap();
        let blob = key.seal(&prefix(1), Purpose::Wrap, "a/b", b"data").unwrap();
        assert_eq!(open(&key, &blob, Purpose::Wrap, "a/b").unwrap(), b"data");
        assert_eq!(open(&key, &blob, Purpose::Wrap, "a/c"), None);
        assert_eq!(open(&key, &blob, Purpose::Core, "a/b"), None);
        let other = DataKey::generate().unwrap();
        assert_eq!(open(&other, &blob, Purpose::Wrap, "a/b"), None);
        for at in 0..blob.len() {
            let mut bad = blob.clone();
            bad[at] ^= 0x10;
            assert_eq!(open(&key, &bad, Purpose::Wrap, "a/b"), None, "flip at {at}");
            assert_eq!(
                open(&key, &blob[..at], Purpose::Wrap, "a/b"),
                None,
                "cut at {at}"
            );
        }
    }
}
