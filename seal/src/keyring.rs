//! The keyring: barrier keys by term, name key, HMAC key, audit salt, cluster CA, replication
//! state; encrypted by the root key.
//!
//! In: the root key and stored bytes. Out: a [`Keyring`], or bytes to store.
//!
//! Invariants
//! - Exactly one term is active, it is the highest, and terms are `1..0x0100_0000` (so that a
//!   barrier value never starts like a seal-wrap envelope).
//! - Stored bytes: `format u8 = 1 | nonce 12 | AES-256-GCM ciphertext | tag 16`, with
//!   `core/keyring` and the format byte as associated data. The plaintext is the protobuf message
//!   `KeyringMessage`. Changing a field number makes existing clusters unreadable.

use std::fmt;

use prost::Message as _;
use zeroize::{Zeroize, Zeroizing};

use crate::{
    nonce::NonceGenerator,
    primitives::Aes256Gcm,
    secret::{RandomError, random_array},
};

#[doc(hidden)]
#[allow(deprecated)]
pub use crate::compat::keyring::*;

/// The first invalid term. A barrier value starts with its term, which must not look like `SRW`,
/// the start of an envelope.
pub(crate) const TERM_LIMIT: u32 = 0x0100_0000;

const FORMAT: u8 = 1;
const MESSAGE_FORMAT: u32 = 1;
const KEYRING_PATH: &[u8] = b"core/keyring";
const NONCE_LEN: usize = 12;

/// Why a keyring could not be generated, rotated, encrypted or decrypted.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeyringError {
    /// The bytes are truncated, or do not authenticate under this root key.
    #[error("the keyring is damaged or belongs to another root key")]
    Damaged,
    /// Written by another version of the software.
    #[error(
        "the keyring has format {found}, and this version supports format {known}; run a newer \
         version"
    )]
    Format {
        /// The stored format number.
        found: u32,
        /// The format number that this version supports and writes.
        known: u32,
    },
    /// Written by a newer version: storing it again would drop the field.
    #[error("the keyring has a field that this version does not know; run a newer version")]
    UnknownField,
    /// The key terms are exhausted, so the barrier key cannot be rotated again.
    #[error("the keyring has reached the maximum number of terms")]
    Full,
    /// See [`RandomError`].
    #[error(transparent)]
    Random(#[from] RandomError),
}

/// The 256-bit key that encrypts the keyring. It is stored only wrapped by the seal key. Wiped on
/// drop.
pub struct RootKey(Zeroizing<[u8; 32]>);

impl RootKey {
    /// Generates a random root key.
    ///
    /// # Errors
    /// See [`RandomError`].
    pub fn generate() -> Result<Self, RandomError> {
        Ok(Self(random_array()?))
    }

    /// Creates a root key from 32 bytes. Returns `None` for any other length.
    #[must_use]
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let array: [u8; 32] = bytes.try_into().ok()?;
        Some(Self(Zeroizing::new(array)))
    }
}

impl AsRef<[u8]> for RootKey {
    fn as_ref(&self) -> &[u8] {
        self.0.as_slice()
    }
}

impl fmt::Debug for RootKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("RootKey(..)")
    }
}

/// One generation of the barrier key.
#[derive(Clone)]
pub(crate) struct BarrierTermKey {
    pub(crate) term: u32,
    pub(crate) key: Zeroizing<[u8; 32]>,
    pub(crate) install_time_ms: u64,
    /// The cluster's put count when the key was installed.
    pub(crate) puts_at_install: u64,
}

/// The non-secret metadata of one generation of the barrier key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyTerm {
    /// The key term, starting at 1.
    pub term: u32,
    /// When the key was installed, in milliseconds since the Unix epoch.
    pub install_time_ms: u64,
}

/// The decrypted keyring. Wiped on drop; no `Clone`, nothing secret in `Debug`.
pub struct Keyring {
    /// Ascending by term, never empty; the last one is active.
    pub(crate) keys: Vec<BarrierTermKey>,
    pub(crate) name_key: Zeroizing<[u8; 64]>,
    pub(crate) hmac_key: Zeroizing<[u8; 32]>,
    audit_salt: Zeroizing<[u8; 32]>,
    ca: KeyringCa,
    /// The prepared CA, which is already trusted and becomes active next.
    next_ca: Option<KeyringCa>,
    /// DER certificate of the previous CA while it is still trusted; otherwise empty.
    old_ca: Vec<u8>,
    /// The replication state, opaque to this crate. Empty in a cluster that does not replicate.
    replication: Zeroizing<Vec<u8>>,
}

/// A cluster CA: certificate (DER) and private key (PKCS#8 DER).
#[derive(Clone)]
struct KeyringCa {
    certificate: Vec<u8>,
    key: Zeroizing<Vec<u8>>,
}

impl KeyringCa {
    fn new(certificate: &[u8], key: &[u8]) -> Self {
        Self {
            certificate: certificate.to_vec(),
            key: Zeroizing::new(key.to_vec()),
        }
    }
}

impl Keyring {
    /// Generates a keyring with random keys, in which term 1 is active.
    ///
    /// `now_ms` is the install time, in milliseconds since the Unix epoch. `ca_certificate` (DER)
    /// and `ca_key` (PKCS#8 DER) are stored unchanged.
    ///
    /// # Errors
    /// `Random` when the system's random number generator fails.
    pub fn generate(
        now_ms: u64,
        ca_certificate: &[u8],
        ca_key: &[u8],
    ) -> Result<Self, KeyringError> {
        Ok(Self {
            keys: vec![BarrierTermKey {
                term: 1,
                key: random_array()?,
                install_time_ms: now_ms,
                puts_at_install: 0,
            }],
            name_key: random_array()?,
            hmac_key: random_array()?,
            audit_salt: random_array()?,
            ca: KeyringCa::new(ca_certificate, ca_key),
            next_ca: None,
            old_ca: Vec::new(),
            replication: Zeroizing::default(),
        })
    }

    /// Returns this keyring with the CAs and replication state of `other`. Restored data is thus
    /// decrypted with its own keys, while nodes keep trusting their current cluster.
    #[must_use]
    pub fn with_ca_of(mut self, other: &Self) -> Self {
        self.ca.clone_from(&other.ca);
        self.next_ca.clone_from(&other.next_ca);
        self.old_ca.clone_from(&other.old_ca);
        self.replication.clone_from(&other.replication);
        self
    }

    /// Returns only the keys that a primary shares with its secondaries, without the CAs and the
    /// replication state.
    #[must_use]
    pub fn for_secondary(self) -> Self {
        self.copy_for_secondary()
    }

    /// Like [`Keyring::for_secondary`], and keeps this keyring.
    #[must_use]
    pub fn copy_for_secondary(&self) -> Self {
        Self {
            keys: self.keys.clone(),
            name_key: self.name_key.clone(),
            hmac_key: self.hmac_key.clone(),
            audit_salt: self.audit_salt.clone(),
            ca: KeyringCa::new(&[], &[]),
            next_ca: None,
            old_ca: Vec::new(),
            replication: Zeroizing::default(),
        }
    }

    /// Whether both keyrings descend from the same initialization, through rotations, restores or
    /// replication.
    #[must_use]
    pub fn has_same_origin(&self, other: &Self) -> bool {
        crate::constant_time_eq(&*self.name_key, &*other.name_key)
            && crate::constant_time_eq(&*self.hmac_key, &*other.hmac_key)
    }

    /// Adds the terms of `primary` that this keyring lacks. Returns `false`, and changes nothing,
    /// if the keyrings have different origins or different keys for a term, or if this one has a
    /// higher active term.
    #[must_use]
    pub fn adopt_terms(&mut self, primary: Self) -> bool {
        let is_equal = |left: &[u8], right: &[u8]| crate::constant_time_eq(left, right);
        let is_consistent = |primary_key: &BarrierTermKey| {
            let local_key = self
                .keys
                .iter()
                .find(|local_key| local_key.term == primary_key.term);
            local_key.is_none_or(|local_key| is_equal(&*local_key.key, &*primary_key.key))
        };
        let is_compatible = self.has_same_origin(&primary)
            && self.active_term() <= primary.active_term()
            && primary.keys.iter().all(is_consistent);
        if is_compatible {
            self.keys.extend(primary.keys);
            self.keys.sort_by_key(|key| key.term);
            self.keys.dedup_by_key(|key| key.term);
        }
        is_compatible
    }

    /// Returns the cluster's replication state, as passed to [`Keyring::set_replication`].
    #[must_use]
    pub fn replication(&self) -> &[u8] {
        &self.replication
    }

    /// Replaces the replication state. Version 0.1.0 does not know it, so it must stay empty at
    /// feature level 1.
    pub fn set_replication(&mut self, state: Zeroizing<Vec<u8>>) {
        self.replication = state;
    }

    /// The cluster CA's certificate, DER.
    #[must_use]
    pub fn ca_certificate(&self) -> &[u8] {
        &self.ca.certificate
    }

    /// The cluster CA's private key, PKCS#8 DER.
    #[must_use]
    pub fn ca_key(&self) -> &[u8] {
        &self.ca.key
    }

    /// Returns the DER certificates of all CAs that nodes trust for authenticating each other. The
    /// first is [`Keyring::ca_certificate`].
    #[must_use]
    pub fn trusted_cas(&self) -> Vec<&[u8]> {
        let next = self.next_ca.as_ref().map(|ca| ca.certificate.as_slice());
        let old = Some(self.old_ca.as_slice()).filter(|old| !old.is_empty());
        let certificates = [Some(self.ca_certificate()), next, old];
        certificates.into_iter().flatten().collect()
    }

    /// Adds a CA that every node trusts, and that the next [`Keyring::advance_ca`] activates. Does
    /// nothing if a CA is already prepared.
    pub fn prepare_ca(&mut self, certificate: &[u8], key: &[u8]) {
        self.next_ca
            .get_or_insert_with(|| KeyringCa::new(certificate, key));
    }

    /// Activates the prepared CA or, if there is none, stops trusting the old one. Call it only
    /// after every node has applied the previous step. Returns whether anything changed.
    pub fn advance_ca(&mut self) -> bool {
        if let Some(next) = self.next_ca.take() {
            self.old_ca = std::mem::replace(&mut self.ca, next).certificate;
            return true;
        }
        !std::mem::take(&mut self.old_ca).is_empty()
    }

    /// The salt for everything that audit devices hash.
    #[must_use]
    pub fn audit_salt(&self) -> &[u8; 32] {
        &self.audit_salt
    }

    /// The term that new values are encrypted under.
    #[must_use]
    pub fn active_term(&self) -> u32 {
        self.keys.last().map_or(0, |key| key.term)
    }

    /// Returns all terms in the keyring, in ascending order. The last one is active.
    #[must_use]
    pub fn terms(&self) -> Vec<KeyTerm> {
        let term = |key: &BarrierTermKey| KeyTerm {
            term: key.term,
            install_time_ms: key.install_time_ms,
        };
        self.keys.iter().map(term).collect()
    }

    /// Deletes the keys of `terms`, except the active one. Data that they encrypted becomes
    /// permanently unreadable. Returns whether any key was deleted.
    pub fn retire(&mut self, terms: &[u32]) -> bool {
        let active = self.active_term();
        let count_before = self.keys.len();
        self.keys
            .retain(|key| key.term == active || !terms.contains(&key.term));
        self.keys.len() < count_before
    }

    /// Adds a key for the next term and makes it active. Older keys remain for decryption.
    ///
    /// `puts_at_install` is the cluster's current put count, from which the encryptions of each
    /// term are counted.
    ///
    /// # Errors
    /// `Full` at the last term; `Random` when the system's random number generator fails.
    pub fn rotate(&mut self, now_ms: u64, puts_at_install: u64) -> Result<(), KeyringError> {
        let term = self.active_term().saturating_add(1);
        if term >= TERM_LIMIT {
            return Err(KeyringError::Full);
        }
        self.keys.push(BarrierTermKey {
            term,
            key: random_array()?,
            install_time_ms: now_ms,
            puts_at_install,
        });
        Ok(())
    }

    /// Encrypts the keyring to its stored form, which the module documentation describes.
    ///
    /// # Errors
    /// `Damaged` for a keyring too large to encode.
    pub fn encrypt(&self, root_key: &RootKey) -> Result<Vec<u8>, KeyringError> {
        let message = self.to_message();
        let mut plaintext = Zeroizing::new(Vec::with_capacity(message.encoded_len()));
        message
            .encode(&mut *plaintext)
            .map_err(|_| KeyringError::Damaged)?;
        let nonce = || NonceGenerator::for_key(root_key.as_ref()).generate(&[&plaintext]);
        cipher(root_key)
            .encrypt(&[FORMAT], nonce, &associated_data(), &plaintext)
            .ok_or(KeyringError::Damaged)
    }

    /// Decrypts the output of [`Keyring::encrypt`].
    ///
    /// # Errors
    /// `Damaged` when the bytes do not authenticate under `root_key`; `Format` or `UnknownField`
    /// when a newer version wrote them.
    pub fn decrypt(root_key: &RootKey, stored: &[u8]) -> Result<Self, KeyringError> {
        let (&format, rest) = stored.split_first().ok_or(KeyringError::Damaged)?;
        if format != FORMAT {
            return Err(KeyringError::Format {
                found: u32::from(format),
                known: u32::from(FORMAT),
            });
        }
        let (nonce, body) = rest
            .split_first_chunk::<NONCE_LEN>()
            .ok_or(KeyringError::Damaged)?;
        let (ciphertext, tag) = body.split_last_chunk().ok_or(KeyringError::Damaged)?;
        let plaintext = cipher(root_key)
            .decrypt(nonce, &associated_data(), ciphertext, tag)
            .ok_or(KeyringError::Damaged)?;
        Self::decode(&plaintext)
    }

    fn decode(plaintext: &[u8]) -> Result<Self, KeyringError> {
        let message = KeyringMessage::decode(plaintext).map_err(|_| KeyringError::Damaged)?;
        let keyring = Self::from_message(&message)?;
        // prost drops the fields that it does not know.
        if message.encoded_len() < plaintext.len() {
            return Err(KeyringError::UnknownField);
        }
        Ok(keyring)
    }

    fn to_message(&self) -> KeyringMessage {
        let next = self.next_ca.as_ref();
        KeyringMessage {
            format: MESSAGE_FORMAT,
            keys: self
                .keys
                .iter()
                .map(|key| TermKeyMessage {
                    term: key.term,
                    key: key.key.to_vec(),
                    install_time_ms: key.install_time_ms,
                    puts_at_install: key.puts_at_install,
                })
                .collect(),
            name_key: self.name_key.to_vec(),
            hmac_key: self.hmac_key.to_vec(),
            audit_salt: self.audit_salt.to_vec(),
            ca_certificate: self.ca.certificate.clone(),
            ca_key: self.ca.key.to_vec(),
            next_ca_certificate: next.map_or_else(Vec::new, |ca| ca.certificate.clone()),
            next_ca_key: next.map_or_else(Vec::new, |ca| ca.key.to_vec()),
            old_ca_certificate: self.old_ca.clone(),
            replication: self.replication.to_vec(),
        }
    }

    /// Copies the keys out of `message`, which is wiped when it is dropped.
    fn from_message(message: &KeyringMessage) -> Result<Self, KeyringError> {
        if message.format != MESSAGE_FORMAT {
            return Err(KeyringError::Format {
                found: message.format,
                known: MESSAGE_FORMAT,
            });
        }

        let mut keys = Vec::with_capacity(message.keys.len());
        let mut previous = 0;
        for key in &message.keys {
            if key.term <= previous || key.term >= TERM_LIMIT {
                return Err(KeyringError::Damaged);
            }
            previous = key.term;
            keys.push(BarrierTermKey {
                term: key.term,
                key: to_key_array(&key.key)?,
                install_time_ms: key.install_time_ms,
                puts_at_install: key.puts_at_install,
            });
        }
        if keys.is_empty() {
            return Err(KeyringError::Damaged);
        }

        Ok(Self {
            keys,
            name_key: to_key_array(&message.name_key)?,
            hmac_key: to_key_array(&message.hmac_key)?,
            audit_salt: to_key_array(&message.audit_salt)?,
            ca: KeyringCa::new(&message.ca_certificate, &message.ca_key),
            next_ca: (!message.next_ca_certificate.is_empty())
                .then(|| KeyringCa::new(&message.next_ca_certificate, &message.next_ca_key)),
            old_ca: message.old_ca_certificate.clone(),
            replication: Zeroizing::new(message.replication.clone()),
        })
    }
}

impl fmt::Debug for Keyring {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Keyring")
            .field("active_term", &self.active_term())
            .field("terms", &self.keys.len())
            .finish_non_exhaustive()
    }
}

fn cipher(root_key: &RootKey) -> Aes256Gcm {
    Aes256Gcm::new(&root_key.0)
}

fn associated_data() -> Vec<u8> {
    let mut aad = KEYRING_PATH.to_vec();
    aad.push(FORMAT);
    aad
}

fn to_key_array<const N: usize>(bytes: &[u8]) -> Result<Zeroizing<[u8; N]>, KeyringError> {
    let array = bytes.try_into().map_err(|_| KeyringError::Damaged)?;
    Ok(Zeroizing::new(array))
}

/// The plaintext of the stored keyring. Wiped on drop.
#[derive(Clone, PartialEq, prost::Message)]
#[prost(skip_debug)]
struct KeyringMessage {
    #[prost(uint32, tag = "1")]
    format: u32,
    #[prost(message, repeated, tag = "2")]
    keys: Vec<TermKeyMessage>,
    #[prost(bytes = "vec", tag = "3")]
    name_key: Vec<u8>,
    #[prost(bytes = "vec", tag = "4")]
    hmac_key: Vec<u8>,
    #[prost(bytes = "vec", tag = "5")]
    audit_salt: Vec<u8>,
    #[prost(bytes = "vec", tag = "6")]
    ca_certificate: Vec<u8>,
    #[prost(bytes = "vec", tag = "7")]
    ca_key: Vec<u8>,
    #[prost(bytes = "vec", tag = "8")]
    next_ca_certificate: Vec<u8>,
    #[prost(bytes = "vec", tag = "9")]
    next_ca_key: Vec<u8>,
    #[prost(bytes = "vec", tag = "10")]
    old_ca_certificate: Vec<u8>,
    #[prost(bytes = "vec", tag = "11")]
    replication: Vec<u8>,
}

#[derive(Clone, PartialEq, prost::Message)]
#[prost(skip_debug)]
struct TermKeyMessage {
    #[prost(uint32, tag = "1")]
    term: u32,
    #[prost(bytes = "vec", tag = "2")]
    key: Vec<u8>,
    #[prost(uint64, tag = "3")]
    install_time_ms: u64,
    #[prost(uint64, tag = "4")]
    puts_at_install: u64,
}

impl Drop for KeyringMessage {
    fn drop(&mut self) {
        self.name_key.zeroize();
        self.hmac_key.zeroize();
        self.audit_salt.zeroize();
        self.ca_key.zeroize();
        self.next_ca_key.zeroize();
        self.replication.zeroize();
    }
}

impl Drop for TermKeyMessage {
    fn drop(&mut self) {
        self.key.zeroize();
    }
}

impl fmt::Debug for KeyringMessage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("keyring::KeyringMessage(..)")
    }
}

impl fmt::Debug for TermKeyMessage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("keyring::TermKeyMessage(..)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample() -> (RootKey, Keyring, Vec<u8>) {
        let root = RootKey::generate().unwrap();
        let mut keyring = Keyring::generate(7, b"cert", b"key").unwrap();
        keyring.rotate(9, 1000).unwrap();
        let stored = keyring.encrypt(&root).unwrap();
        (root, keyring, stored)
    }

    #[test]
    fn round_trip_keeps_everything() {
        let (root, keyring, stored) = sample();
        let back = Keyring::decrypt(&root, &stored).unwrap();
        assert_eq!(back.active_term(), 2);
        assert_eq!(back.ca_certificate(), b"cert");
        assert_eq!(back.ca_key(), b"key");
        assert_eq!(back.audit_salt(), keyring.audit_salt());
        assert_eq!(*back.name_key, *keyring.name_key);
        assert_eq!(*back.hmac_key, *keyring.hmac_key);
        for (a, b) in back.keys.iter().zip(&keyring.keys) {
            assert_eq!(a.term, b.term);
            assert_eq!(*a.key, *b.key);
            assert_eq!(a.install_time_ms, b.install_time_ms);
            assert_eq!(a.puts_at_install, b.puts_at_install);
        }
        assert_ne!(*keyring.keys[0].key, *keyring.keys[1].key);
        assert_ne!(
            stored,
            keyring.encrypt(&root).unwrap(),
            "a nonce must not repeat"
        );
    }

    #[test]
    fn a_retired_term_is_gone_and_the_active_one_stays() {
        let (root, mut keyring, _) = sample();
        keyring.rotate(11, 2000).unwrap();
        let terms = |keyring: &Keyring| keyring.terms().iter().map(|t| t.term).collect::<Vec<_>>();
        assert_eq!(terms(&keyring), [1, 2, 3]);
        assert!(!keyring.retire(&[3, 7]));
        assert!(keyring.retire(&[1, 3]));
        let stored = keyring.encrypt(&root).unwrap();
        let mut back = Keyring::decrypt(&root, &stored).unwrap();
        assert_eq!(terms(&back), [2, 3]);
        // No term is used twice, whatever was retired.
        assert!(back.retire(&[2]));
        back.rotate(12, 3000).unwrap();
        assert_eq!(terms(&back), [3, 4]);
    }

    #[test]
    fn a_secondary_adopts_terms_only_from_a_keyring_that_continues_its_own() {
        let (root, mut primary, stored) = sample();
        let copy =
            |keyring: &Keyring| Keyring::decrypt(&root, &keyring.encrypt(&root).unwrap()).unwrap();
        let terms = |keyring: &Keyring| keyring.terms().iter().map(|t| t.term).collect::<Vec<_>>();
        let mut secondary = Keyring::decrypt(&root, &stored).unwrap();
        let mut promoted = copy(&secondary);
        promoted.rotate(10, 0).unwrap();
        assert!(
            !promoted.adopt_terms(copy(&primary)),
            "the promoted keyring has a newer key term"
        );
        primary.rotate(11, 0).unwrap();
        primary.retire(&[1]);
        primary.set_replication(b"primary".to_vec().into());
        assert!(!promoted.adopt_terms(copy(&primary)), "term 3 differs");
        assert!(
            !sample().1.adopt_terms(copy(&primary)),
            "the keyring belongs to another cluster"
        );

        let sent = copy(&copy(&primary).for_secondary());
        assert!(sent.ca_key().is_empty() && sent.replication().is_empty());
        secondary.set_replication(b"secondary".to_vec().into());
        assert!(secondary.adopt_terms(sent));
        assert_eq!(terms(&secondary), [1, 2, 3]);
        assert_eq!(
            copy(&primary.with_ca_of(&secondary)).replication(),
            b"secondary"
        );
    }

    #[test]
    fn taking_the_ca_of_another_keyring_keeps_the_encryption_keys() {
        let (_, keyring, _) = sample();
        let name_key = keyring.name_key.clone();
        let other = Keyring::generate(1, b"other cert", b"other key").unwrap();
        let merged = keyring.with_ca_of(&other);
        assert_eq!(merged.ca_certificate(), b"other cert");
        assert_eq!(merged.ca_key(), b"other key");
        assert_eq!((merged.active_term(), &merged.name_key), (2, &name_key));
    }

    #[test]
    fn a_ca_is_trusted_before_its_activation_and_after_its_replacement() {
        let (root, mut keyring, _) = sample();
        let mut states = Vec::new();
        let mut record_state = |keyring: &Keyring| {
            let stored = keyring.encrypt(&root).unwrap();
            let back = Keyring::decrypt(&root, &stored).unwrap();
            let other = Keyring::generate(1, b"x", b"y").unwrap().with_ca_of(&back);
            assert_eq!(other.trusted_cas(), back.trusted_cas());
            let trusted = back.trusted_cas().concat();
            let shown = [&trusted[..], b" ", back.ca_key()].concat();
            states.push(String::from_utf8(shown).unwrap());
        };
        record_state(&keyring);
        assert!(!keyring.advance_ca());
        keyring.prepare_ca(b"new", b"k2");
        keyring.prepare_ca(b"newer", b"k3");
        record_state(&keyring);
        assert!(keyring.advance_ca());
        record_state(&keyring);
        assert!(keyring.advance_ca());
        record_state(&keyring);
        assert!(!keyring.advance_ca());
        assert_eq!(states, ["cert key", "certnew key", "newcert k2", "new k2"]);
    }

    #[test]
    fn a_flipped_bit_in_any_byte_and_every_truncation_are_rejected() {
        let (root, _, stored) = sample();
        for at in 0..stored.len() {
            let mut bad = stored.clone();
            bad[at] ^= 1;
            let expected = match at {
                0 => KeyringError::Format {
                    found: u32::from(FORMAT ^ 1),
                    known: u32::from(FORMAT),
                },
                _ => KeyringError::Damaged,
            };
            assert_eq!(
                Keyring::decrypt(&root, &bad).err(),
                Some(expected),
                "flip at {at}"
            );
            assert_eq!(
                Keyring::decrypt(&root, &stored[..at]).err(),
                Some(KeyringError::Damaged),
                "truncated at {at}"
            );
        }
        let other = RootKey::generate().unwrap();
        assert_eq!(
            Keyring::decrypt(&other, &stored).unwrap_err(),
            KeyringError::Damaged
        );
        let mut newer = stored;
        newer[0] = 2;
        assert_eq!(
            Keyring::decrypt(&root, &newer).unwrap_err(),
            KeyringError::Format { found: 2, known: 1 }
        );
    }

    #[test]
    fn bad_content_is_refused() {
        let (_, keyring, _) = sample();
        type Change = fn(&mut KeyringMessage);
        let changes: [(&str, Change); 7] = [
            ("format", |m| m.format = 2),
            ("no keys", |m| m.keys.clear()),
            ("order", |m| m.keys.reverse()),
            ("twice", |m| m.keys[1].term = 1),
            ("term", |m| m.keys[1].term = TERM_LIMIT),
            ("key length", |m| m.keys[0].key.truncate(31)),
            ("name key", |m| m.name_key.push(0)),
        ];
        assert!(Keyring::from_message(&keyring.to_message()).is_ok());
        for (name, change) in changes {
            let mut message = keyring.to_message();
            change(&mut message);
            let expected = match name {
                "format" => KeyringError::Format {
                    found: 2,
                    known: MESSAGE_FORMAT,
                },
                _ => KeyringError::Damaged,
            };
            assert_eq!(
                Keyring::from_message(&message).err(),
                Some(expected),
                "{name}"
            );
        }
    }

    #[test]
    fn an_unknown_field_is_refused() {
        let (_, keyring, _) = sample();
        let known = keyring.to_message().encode_to_vec();
        assert!(Keyring::decode(&known).is_ok());
        // Field 15 with the value 1: in the keyring, and in one more term key.
        let unknown = [0x78, 1];
        let mut key = keyring.to_message().keys[1].clone();
        key.term += 1;
        let key = [&key.encode_to_vec(), &unknown[..]].concat();
        let nested = [&[0x12, u8::try_from(key.len()).unwrap()], &key[..]].concat();
        for added in [&unknown[..], &nested] {
            let error = Keyring::decode(&[&known, added].concat()).unwrap_err();
            assert_eq!(error, KeyringError::UnknownField);
        }
    }

    #[test]
    fn rotation_fails_at_the_term_limit() {
        let mut keyring = Keyring::generate(0, b"", b"").unwrap();
        keyring.keys[0].term = TERM_LIMIT - 1;
        assert_eq!(keyring.rotate(0, 0), Err(KeyringError::Full));
        assert_eq!(RootKey::from_bytes(&[0; 31]).map(|_| ()), None);
        assert!(!format!("{keyring:?}").contains("key:"));
    }
}
