//! The source's barrier. A value is its key's term (4 bytes), a version (1), a nonce (12), and AES-256-GCM ciphertext with its tag.

use std::collections::HashMap;

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use serde::Deserialize;
use strongroom_kit::{Text, encoding};

use super::{errors::damaged, spool::Spool};
use crate::{
    Error,
    source::{Place, Values},
};

pub(super) const KEYRING: &str = "core/keyring";
/// The parts of a large write that was not committed: it was in progress, or a leader change interrupted it.
const CHUNKS: &str = "raftchunking/";
/// Bytes.
pub(super) const NONCE: usize = 12;

/// An AES-256-GCM key. AWS-LC wipes it on drop.
pub(super) struct Cipher(LessSafeKey);

impl Cipher {
    pub(super) fn new(key: &[u8]) -> Option<Self> {
        let key = UnboundKey::new(&AES_256_GCM, key).ok()?;
        Some(Self(LessSafeKey::new(key)))
    }

    pub(super) fn open(&self, nonce: &[u8], associated: &[u8], ciphertext: &[u8]) -> Option<Text> {
        let nonce = Nonce::try_assume_unique_for_key(nonce).ok()?;
        let mut text = Text::new(ciphertext.to_vec());
        let associated = Aad::from(associated);
        let plaintext = self.0.open_in_place(nonce, associated, text.as_mut_slice());
        let len = plaintext.ok()?.len();
        text.truncate(len);
        Some(text)
    }
}

/// Whether `value` starts like a key term. JSON, protobuf and text never start with a zero byte.
pub(super) fn is_encrypted(value: &[u8]) -> bool {
    value.first() == Some(&0)
}

/// Borrows from the plaintext, so that no copy of a key outlives it.
#[derive(Deserialize)]
struct Keyring<'a> {
    #[serde(rename = "Keys", borrow)]
    keys: Vec<TermKey<'a>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct TermKey<'a> {
    term: u32,
    value: &'a str,
}

/// Decrypts the values in the spool.
pub(super) struct Barrier {
    root: Cipher,
    terms: HashMap<u32, Cipher>,
    spool: Spool,
}

impl Barrier {
    /// `keyring` is the stored value of [`KEYRING`].
    pub(super) fn new(root_key: &[u8], keyring: Vec<u8>, spool: Spool) -> Result<Self, Error> {
        let malformed = || damaged("its keyring is malformed");
        let mut barrier = Self {
            root: Cipher::new(root_key).ok_or_else(malformed)?,
            terms: HashMap::new(),
            spool,
        };
        let json = barrier.decrypt(KEYRING, &keyring)?;
        let keyring: Keyring<'_> = serde_json::from_slice(&json).map_err(|_| malformed())?;
        for TermKey { term, value } in keyring.keys {
            let key = encoding::base64(value).map_err(|_| malformed())?;
            let key = Cipher::new(&key).ok_or_else(malformed)?;
            barrier.terms.insert(term, key);
        }
        Ok(barrier)
    }

    fn decrypt(&self, path: &str, value: &[u8]) -> Result<Text, Error> {
        let failed =
            |why: &str| Error::Damaged(format!("the record {path:?} cannot be decrypted: {why}"));
        let parts = value.split_first_chunk::<4>().and_then(|(term, rest)| {
            let (version, rest) = rest.split_first()?;
            let term = u32::from_be_bytes(*term);
            Some((term, *version, rest.split_at_checked(NONCE)?))
        });
        let parts = parts.filter(|_| is_encrypted(value));
        let (term, version, (nonce, ciphertext)) =
            parts.ok_or_else(|| failed("its format is not known"))?;
        let associated = match version {
            1 => "",
            2 => path,
            _ => {
                return Err(Error::Unsupported(format!(
                    "the record {path:?} has barrier version {version}; only versions 1 and 2 are supported"
                )));
            }
        };
        let key = match path {
            KEYRING => Some(&self.root),
            _ => self.terms.get(&term),
        };
        let key = key.ok_or_else(|| failed(&format!("the keyring has no key of term {term}")))?;
        let plaintext = key.open(nonce, associated.as_bytes(), ciphertext);
        plaintext.ok_or_else(|| failed("it is damaged, or was encrypted with another key"))
    }
}

impl Values for Barrier {
    fn read(&self, path: &str, place: Place) -> Result<Text, Error> {
        let value = self.spool.read(place)?;
        // What a sealed server needs is outside the barrier: seal configuration, locks, the cluster's name, backups of shares.
        let may_be_outside = path.starts_with("core/") || path.starts_with(CHUNKS);
        if may_be_outside && !is_encrypted(&value) {
            return Ok(Text::new(value));
        }
        // So is a copy of the UI's headers.
        if path == "sys/uiconfig_plaintext" {
            return Ok(Text::new(value));
        }
        self.decrypt(path, &value)
    }
}
