//! The barrier, the software encryption layer: values are encrypted with AES-256-GCM and bound to
//! their path, and names are encrypted deterministically.
//!
//! In: logical paths and plaintext. Out: stored keys and stored values. No I/O, never blocks.
//!
//! Invariants
//! - Stored value: `term u32 BE | version u8 = 1 | nonce 12 | ciphertext | tag 16` (input + 33
//!   bytes); associated data is the first five bytes and the logical path. The first byte is 0, so
//!   no value looks like a seal-wrap envelope.
//! - Nonces are random, and do not repeat for different values even if the random generator repeats
//!   (see `nonce`). In the `fips` build the FIPS module generates them instead.
//! - One key encrypts at most [`MAX_ENCRYPTIONS`] values across the cluster; after that, encryption
//!   fails with [`BarrierError::Exhausted`]. The caller supplies the cluster's put count. Source:
//!   NIST SP 800-38D §8.3.
//! - Stored keys: see `names`.

mod names;

use std::sync::{Arc, RwLock};

use zeroize::Zeroizing;

use names::NameCipher;
pub use names::{DecodedChild, core_key};
pub(crate) use names::{ENCRYPTED_KEY_TAG, LEAF_FLAG, MAX_SEGMENT_LEN, PLAINTEXT_KEY_TAG};

use crate::{
    keyring::{KeyTerm, Keyring, TERM_LIMIT},
    nonce::NonceGenerator,
    primitives::{Aes256Gcm, HmacSha256},
    sync::{read_lock, write_lock},
};

#[doc(hidden)]
#[allow(deprecated)]
pub use crate::compat::barrier::*;

/// Version byte of a stored value.
pub(crate) const VERSION: u8 = 1;
pub(crate) const NONCE_LEN: usize = 12;
const TAG_LEN: usize = 16;
const HEADER_LEN: usize = 5;
/// Maximum number of values that one key may encrypt with random 96-bit nonces.
pub const MAX_ENCRYPTIONS: u64 = 1 << 32;

/// Why a barrier operation on a path or a value failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BarrierError {
    /// The path cannot be stored (empty segment, too long, control characters).
    #[error("the path is not valid: {0}")]
    Path(&'static str),
    /// The bytes do not authenticate under their key and path, or are not a barrier value.
    #[error("a stored value is damaged or was moved from another path")]
    Damaged,
    /// The value names a key term that the keyring does not hold.
    #[error("the keyring has no key for term {0}")]
    UnknownTerm(u32),
    /// The active key has reached [`MAX_ENCRYPTIONS`] and must be rotated.
    #[error("the active barrier key has reached its encryption limit and must be rotated")]
    Exhausted,
    /// The cipher failed to encrypt. This does not indicate damaged stored data.
    #[error("encrypting a value failed")]
    EncryptionFailed,
}

/// Metadata of the active barrier key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ActiveBarrierKey {
    /// The key term.
    pub term: u32,
    /// When the key was installed, in milliseconds since the Unix epoch.
    pub install_time_ms: u64,
    /// The cluster's put count when the key was installed. The put count is the sum of all values
    /// ever written, all stored responses, and all values encrypted for commands that were never
    /// applied (`lost_puts`).
    pub puts_at_install: u64,
}

impl ActiveBarrierKey {
    /// Estimates how many values the key has encrypted: the growth of the cluster's put count, now
    /// `puts`, since the key was installed.
    #[must_use]
    pub fn encryptions(&self, puts: u64) -> u64 {
        puts.saturating_sub(self.puts_at_install)
    }
}

/// Encrypts and decrypts stored keys and values. Cheap to share behind an `Arc`; all methods take
/// `&self`.
pub struct Barrier {
    inner: RwLock<Arc<BarrierState>>,
}

struct BarrierState {
    /// Ascending by term; the last one is active.
    ciphers: Vec<TermCipher>,
    terms: Vec<KeyTerm>,
    active: ActiveBarrierKey,
    names: NameCipher,
    hmac_key: Zeroizing<[u8; 32]>,
    /// Keyed HMAC states by purpose. They are cached because every request looks up a token; there
    /// are only a few purposes.
    hmac_cache: RwLock<Vec<(&'static str, HmacSha256)>>,
}

struct TermCipher {
    term: u32,
    cipher: Aes256Gcm,
    nonces: NonceGenerator,
}

impl Barrier {
    /// Creates a barrier that encrypts with the active term of `keyring` and decrypts with any of
    /// its terms.
    #[must_use]
    pub fn new(keyring: Keyring) -> Self {
        Self {
            inner: RwLock::new(Arc::new(BarrierState::new(&keyring))),
        }
    }

    /// Replaces the keyring, for example after a rotation. Operations in flight finish with the old
    /// one.
    pub fn replace_keyring(&self, keyring: Keyring) {
        let state = Arc::new(BarrierState::new(&keyring));
        *write_lock(&self.inner) = state;
    }

    /// Returns the stored key of `path`, such as `logical/<mount>/app/db`. See `names` for the
    /// format.
    ///
    /// # Errors
    /// `Path` when `validate_path` rejects the path.
    pub fn key(&self, path: &str) -> Result<Vec<u8>, BarrierError> {
        self.inner().names.key(path)
    }

    /// Returns the prefix shared by the stored keys of everything strictly below `folder`. For
    /// `""`, that is the prefix of all encrypted names.
    ///
    /// # Errors
    /// As [`Barrier::key`].
    pub fn prefix(&self, folder: &str) -> Result<Vec<u8>, BarrierError> {
        self.inner().names.prefix(folder)
    }

    /// Decodes the direct child of `folder` that is, or contains, `stored_key`.
    ///
    /// # Errors
    /// `Damaged` when the key does not lie below `folder` or its name does not authenticate; `Path`
    /// when `folder` is not valid.
    pub fn child(&self, folder: &str, stored_key: &[u8]) -> Result<DecodedChild, BarrierError> {
        self.inner().names.child(folder, stored_key)
    }

    /// Decrypts `stored_key` to its logical path. Returns `None` for a plaintext name from
    /// [`core_key`].
    ///
    /// # Errors
    /// `Damaged` when a segment does not authenticate.
    pub fn path(&self, stored_key: &[u8]) -> Result<Option<String>, BarrierError> {
        if stored_key.first() == Some(&PLAINTEXT_KEY_TAG) {
            return Ok(None);
        }
        let inner = self.inner();
        let mut path = String::new();
        loop {
            let child = inner.names.child(&path, stored_key)?;
            if !path.is_empty() {
                path.push('/');
            }
            path.push_str(&child.name);
            if !child.is_folder {
                return Ok(Some(path));
            }
        }
    }

    /// Encrypts `plaintext` for storage at `path` under the active term. The module documentation
    /// describes the output format.
    ///
    /// `puts` is the cluster's put count, which is monotonic and survives restarts.
    ///
    /// # Errors
    /// `Exhausted` at [`MAX_ENCRYPTIONS`] under one key; `Path` when the path is not valid;
    /// `EncryptionFailed`.
    pub fn encrypt(
        &self,
        path: &str,
        plaintext: &[u8],
        puts: u64,
    ) -> Result<Vec<u8>, BarrierError> {
        names::validate_path(path)?;
        let inner = self.inner();
        let key = inner.ciphers.last().ok_or(BarrierError::EncryptionFailed)?;
        if inner.active.encryptions(puts) >= MAX_ENCRYPTIONS {
            return Err(BarrierError::Exhausted);
        }
        let nonce = || key.nonces.generate(&[path.as_bytes(), plaintext]);
        let [a, b, c, d] = key.term.to_be_bytes();
        let header: [u8; HEADER_LEN] = [a, b, c, d, VERSION];
        let aad = associated_data(&header, path);
        key.cipher
            .encrypt(&header, nonce, &aad, plaintext)
            .ok_or(BarrierError::EncryptionFailed)
    }

    /// Decrypts the output of [`Barrier::encrypt`] for the same `path`.
    ///
    /// # Errors
    /// `Damaged` for anything that does not authenticate; `UnknownTerm` when the keyring lacks the
    /// key.
    pub fn decrypt(&self, path: &str, stored: &[u8]) -> Result<Zeroizing<Vec<u8>>, BarrierError> {
        let parts = parse(stored).ok_or(BarrierError::Damaged)?;
        let inner = self.inner();
        let key = inner
            .cipher_for_term(parts.term)
            .ok_or(BarrierError::UnknownTerm(parts.term))?;
        let aad = associated_data(parts.header, path);
        key.cipher
            .decrypt(parts.nonce, &aad, parts.ciphertext, parts.tag)
            .ok_or(BarrierError::Damaged)
    }

    /// Computes HMAC-SHA256 of `data` with a key derived for `purpose` from the keyring's HMAC key.
    #[must_use]
    pub fn hmac(&self, purpose: &'static str, data: &[u8]) -> [u8; 32] {
        crate::hmac_length_prefixed(self.inner().hmac_for(purpose), &[data])
    }

    /// Returns all key terms that the barrier can decrypt, in ascending order. The last one is
    /// active.
    #[must_use]
    pub fn terms(&self) -> Vec<KeyTerm> {
        self.inner().terms.clone()
    }

    /// Returns the metadata of the active key.
    #[must_use]
    pub fn active_key(&self) -> ActiveBarrierKey {
        self.inner().active
    }

    fn inner(&self) -> Arc<BarrierState> {
        let inner = read_lock(&self.inner);
        Arc::clone(&inner)
    }
}

impl std::fmt::Debug for Barrier {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Barrier")
            .field("active", &self.active_key())
            .finish_non_exhaustive()
    }
}

impl BarrierState {
    fn new(keyring: &Keyring) -> Self {
        let active = keyring.keys.last();
        Self {
            ciphers: keyring
                .keys
                .iter()
                .map(|key| TermCipher {
                    term: key.term,
                    cipher: Aes256Gcm::new(&key.key),
                    nonces: NonceGenerator::for_key(key.key.as_slice()),
                })
                .collect(),
            terms: keyring.terms(),
            active: ActiveBarrierKey {
                term: keyring.active_term(),
                install_time_ms: active.map_or(0, |key| key.install_time_ms),
                puts_at_install: active.map_or(0, |key| key.puts_at_install),
            },
            names: NameCipher::new(&keyring.name_key),
            hmac_key: keyring.hmac_key.clone(),
            hmac_cache: RwLock::default(),
        }
    }

    fn hmac_for(&self, purpose: &'static str) -> HmacSha256 {
        let cache = read_lock(&self.hmac_cache);
        if let Some((_, keyed)) = cache.iter().find(|(name, _)| *name == purpose) {
            return keyed.clone();
        }
        drop(cache);

        let key = Zeroizing::new(crate::hmac_sha256(
            self.hmac_key.as_slice(),
            &[b"strongroom-hmac/1", purpose.as_bytes()],
        ));
        let keyed = HmacSha256::new(key.as_slice());

        let mut cache = write_lock(&self.hmac_cache);
        if cache.iter().all(|(name, _)| *name != purpose) {
            cache.push((purpose, keyed.clone()));
        }
        keyed
    }

    fn cipher_for_term(&self, term: u32) -> Option<&TermCipher> {
        let index = self
            .ciphers
            .binary_search_by_key(&term, |key| key.term)
            .ok()?;
        self.ciphers.get(index)
    }
}

/// Returns the key term in the header of a stored value, or `None` if it is not a barrier value.
#[must_use]
pub fn term_of(stored: &[u8]) -> Option<u32> {
    parse(stored).map(|parts| parts.term)
}

/// The fields of a stored value, parsed but not yet authenticated.
pub(crate) struct BarrierValueParts<'a> {
    pub(crate) term: u32,
    pub(crate) header: &'a [u8],
    pub(crate) nonce: &'a [u8; NONCE_LEN],
    pub(crate) ciphertext: &'a [u8],
    pub(crate) tag: &'a [u8; TAG_LEN],
}

/// Parses `stored`. Returns `None` if it is not a barrier value of a known version.
pub(crate) fn parse(stored: &[u8]) -> Option<BarrierValueParts<'_>> {
    let (header, rest) = stored.split_at_checked(HEADER_LEN)?;
    let (term, version) = header.split_first_chunk::<4>()?;
    let term = u32::from_be_bytes(*term);
    if version != [VERSION] || term == 0 || term >= TERM_LIMIT {
        return None;
    }
    let (nonce, rest) = rest.split_first_chunk::<NONCE_LEN>()?;
    let (ciphertext, tag) = rest.split_last_chunk::<TAG_LEN>()?;
    Some(BarrierValueParts {
        term,
        header,
        nonce,
        ciphertext,
        tag,
    })
}

fn associated_data(header: &[u8], path: &str) -> Vec<u8> {
    let mut aad = Vec::with_capacity(header.len() + path.len());
    aad.extend_from_slice(header);
    aad.extend_from_slice(path.as_bytes());
    aad
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn keyring() -> Keyring {
        Keyring::generate(5, b"c", b"k").unwrap()
    }

    /// The error for a value that does not authenticate, from a barrier that has only term 1.
    fn refusal_of(stored: &[u8]) -> BarrierError {
        let other_term = term_of(stored).filter(|term| *term != 1);
        other_term.map_or(BarrierError::Damaged, BarrierError::UnknownTerm)
    }

    #[test]
    fn round_trip_and_overhead() {
        let barrier = Barrier::new(keyring());
        for plaintext in [&b""[..], b"x", &[7; 5000]] {
            let stored = barrier.encrypt("kv/app", plaintext, 0).unwrap();
            assert_eq!(stored.len(), plaintext.len() + 33);
            assert_eq!(stored[0], 0, "must not look like an envelope");
            assert_eq!(&**barrier.decrypt("kv/app", &stored).unwrap(), plaintext);
            assert_eq!(
                barrier.decrypt("kv/other", &stored),
                Err(BarrierError::Damaged),
                "a value copied to another path must not decrypt"
            );
            assert_ne!(stored, barrier.encrypt("kv/app", plaintext, 0).unwrap());
        }
    }

    #[test]
    fn every_bit_flip_and_truncation_is_rejected() {
        let barrier = Barrier::new(keyring());
        let stored = barrier.encrypt("a/b", b"secret", 0).unwrap();
        for at in 0..stored.len() {
            for bit in 0..8 {
                let mut bad = stored.clone();
                bad[at] ^= 1 << bit;
                assert_eq!(
                    barrier.decrypt("a/b", &bad),
                    Err(refusal_of(&bad)),
                    "byte {at} bit {bit}"
                );
            }
            assert_eq!(
                barrier.decrypt("a/b", &stored[..at]),
                Err(BarrierError::Damaged)
            );
        }
        let mut longer = stored;
        longer.push(0);
        assert_eq!(barrier.decrypt("a/b", &longer), Err(BarrierError::Damaged));
    }

    #[test]
    fn old_key_terms_decrypt_and_an_unknown_term_is_reported_with_its_number() {
        let first = keyring();
        let barrier = Barrier::new(keyring());
        let root = crate::keyring::RootKey::generate().unwrap();
        let encrypted = first.encrypt(&root).unwrap();
        let copy = || Keyring::decrypt(&root, &encrypted).unwrap();
        barrier.replace_keyring(copy());
        let old = barrier.encrypt("p", b"old", 0).unwrap();
        let mut rotated = copy();
        rotated.rotate(77, 12).unwrap();
        barrier.replace_keyring(rotated);
        assert_eq!(
            barrier.active_key(),
            ActiveBarrierKey {
                term: 2,
                install_time_ms: 77,
                puts_at_install: 12
            }
        );
        let new = barrier.encrypt("p", b"new", 0).unwrap();
        assert_eq!(&**barrier.decrypt("p", &old).unwrap(), b"old");
        assert_eq!(&**barrier.decrypt("p", &new).unwrap(), b"new");
        barrier.replace_keyring(copy());
        assert_eq!(
            barrier.decrypt("p", &new),
            Err(BarrierError::UnknownTerm(2))
        );
    }

    #[test]
    fn a_stored_key_decrypts_to_its_path_only_with_the_name_key() {
        let barrier = Barrier::new(keyring());
        for path in ["a", "logical/1234/app/db", "é/ /x"] {
            let key = barrier.key(path).unwrap();
            assert_eq!(barrier.path(&key).unwrap().as_deref(), Some(path));
            for cut in 0..key.len() {
                assert_eq!(barrier.path(&key[..cut]), Err(BarrierError::Damaged));
            }
            assert_eq!(
                Barrier::new(keyring()).path(&key),
                Err(BarrierError::Damaged)
            );
        }
        assert_eq!(barrier.path(&core_key("core/keyring")), Ok(None));
        assert_eq!(term_of(&barrier.encrypt("a", b"", 0).unwrap()), Some(1));
        assert_eq!(
            term_of(b"SRW\x01 something longer than a barrier value"),
            None
        );
    }

    /// The limit applies to the cluster's put count, not to the encryptions of this process.
    #[test]
    fn a_key_is_exhausted_at_two_to_the_32_in_the_whole_cluster() {
        let mut keyring = keyring();
        keyring.rotate(0, 1000).unwrap();
        let barrier = Barrier::new(keyring);
        for (puts, exhausted) in [
            (0, false),
            (999 + MAX_ENCRYPTIONS, false),
            (1000 + MAX_ENCRYPTIONS, true),
            (u64::MAX, true),
        ] {
            let sealed = barrier.encrypt("p", b"", puts);
            assert_eq!(sealed == Err(BarrierError::Exhausted), exhausted, "{puts}");
        }
    }

    #[test]
    fn hmacs_differ_by_purpose_data_and_keyring() {
        let barrier = Barrier::new(keyring());
        assert_eq!(barrier.hmac("a", b"x"), barrier.hmac("a", b"x"));
        assert_ne!(barrier.hmac("a", b"x"), barrier.hmac("b", b"x"));
        assert_ne!(barrier.hmac("a", b"x"), barrier.hmac("a", b"y"));
        assert_ne!(
            barrier.hmac("a", b"x"),
            Barrier::new(keyring()).hmac("a", b"x")
        );
    }

    proptest! {
        #[test]
        fn arbitrary_input_is_rejected_without_a_panic(bytes in proptest::collection::vec(any::<u8>(), 0..80), path in ".{0,20}") {
            let barrier = Barrier::new(keyring());
            prop_assert_eq!(barrier.decrypt(&path, &bytes), Err(refusal_of(&bytes)));
        }

        #[test]
        fn any_value_round_trips(path in "[a-z]{1,5}(/[a-z0-9 é]{1,9}){0,4}", data in proptest::collection::vec(any::<u8>(), 0..200)) {
            let barrier = Barrier::new(keyring());
            let stored = barrier.encrypt(&path, &data, 0).unwrap();
            prop_assert_eq!(&**barrier.decrypt(&path, &stored).unwrap(), &data[..]);
        }
    }
}
