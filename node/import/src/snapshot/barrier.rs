//! Decrypts the values of the source's barrier. A value consists of its key term (4 bytes), a
//! version (1), a nonce (12), and AES-256-GCM ciphertext with its tag.

use std::collections::HashMap;

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use serde::Deserialize;
use strongroom_kit::{ZeroizingVec, encoding};

use super::{errors::damaged_snapshot, spool::Spool};
use crate::{
    ImportError,
    source::{SourceValueReader, SpoolLocation},
};

pub(super) const KEYRING_PATH: &str = "core/keyring";
/// The parts of a large write that was not committed: it was in progress, or a leader change
/// interrupted it.
const RAFT_CHUNKS_PREFIX: &str = "raftchunking/";
/// The length of an AES-GCM nonce, in bytes.
pub(crate) const NONCE_LEN: usize = 12;

/// An AES-256-GCM key. AWS-LC wipes it on drop.
pub(crate) struct SourceCipher(LessSafeKey);

impl SourceCipher {
    pub(crate) fn new(key: &[u8]) -> Option<Self> {
        let key = UnboundKey::new(&AES_256_GCM, key).ok()?;
        Some(Self(LessSafeKey::new(key)))
    }

    /// The caller must never use a `nonce` twice.
    pub(crate) fn encrypt(&self, nonce: [u8; NONCE_LEN], plaintext: &[u8]) -> Option<ZeroizingVec> {
        let mut buffer = ZeroizingVec::new(plaintext.to_vec());
        let nonce = Nonce::assume_unique_for_key(nonce);
        let sealed = self
            .0
            .seal_in_place_append_tag(nonce, Aad::empty(), &mut *buffer);
        sealed.ok().map(|()| buffer)
    }

    pub(crate) fn decrypt(
        &self,
        nonce: &[u8],
        aad: &[u8],
        ciphertext: &[u8],
    ) -> Option<ZeroizingVec> {
        let nonce = Nonce::try_assume_unique_for_key(nonce).ok()?;
        let mut buffer = ZeroizingVec::new(ciphertext.to_vec());
        let aad = Aad::from(aad);
        let plaintext = self.0.open_in_place(nonce, aad, buffer.as_mut_slice());
        let len = plaintext.ok()?.len();
        buffer.truncate(len);
        Some(buffer)
    }
}

/// Whether `value` starts like a key term, a small big-endian number. JSON, protobuf and text never
/// start with a zero byte.
pub(super) fn is_encrypted(value: &[u8]) -> bool {
    value.first() == Some(&0)
}

/// The source's keyring. It borrows from the plaintext, which is zeroized, so that parsing leaves
/// no other copy of an encoded key.
#[derive(Deserialize)]
struct SourceKeyring<'a> {
    #[serde(rename = "Keys", borrow)]
    keys: Vec<SourceTermKey<'a>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct SourceTermKey<'a> {
    term: u32,
    value: &'a str,
}

/// Decrypts the values in the spool, the temporary file that holds the snapshot's values.
pub(super) struct SourceBarrier {
    root_key: SourceCipher,
    keys_by_term: HashMap<u32, SourceCipher>,
    spool: Spool,
}

impl SourceBarrier {
    /// Decrypts the keyring with `root_key`. `keyring` is the stored value of [`KEYRING_PATH`].
    pub(super) fn new(
        root_key: &[u8],
        keyring: Vec<u8>,
        spool: Spool,
    ) -> Result<Self, ImportError> {
        let malformed = || damaged_snapshot("its keyring is malformed");
        let mut barrier = Self {
            root_key: SourceCipher::new(root_key).ok_or_else(malformed)?,
            keys_by_term: HashMap::new(),
            spool,
        };
        let json = barrier.decrypt(KEYRING_PATH, &keyring)?;
        let keyring: SourceKeyring<'_> = serde_json::from_slice(&json).map_err(|_| malformed())?;
        for SourceTermKey { term, value } in keyring.keys {
            let key = encoding::base64(value).map_err(|_| malformed())?;
            let key = SourceCipher::new(&key).ok_or_else(malformed)?;
            barrier.keys_by_term.insert(term, key);
        }
        Ok(barrier)
    }

    fn decrypt(&self, path: &str, value: &[u8]) -> Result<ZeroizingVec, ImportError> {
        let decryption_error = |reason: &str| {
            ImportError::Damaged(format!("the record {path:?} cannot be decrypted: {reason}"))
        };
        let parts = value.split_first_chunk::<4>().and_then(|(term, rest)| {
            let (version, rest) = rest.split_first()?;
            let term = u32::from_be_bytes(*term);
            Some((term, *version, rest.split_at_checked(NONCE_LEN)?))
        });
        let (term, version, (nonce, ciphertext)) = match parts {
            Some(parts) if is_encrypted(value) => parts,
            _ => return Err(decryption_error("its format is not known")),
        };

        let aad = match version {
            1 => "",
            2 => path,
            _ => {
                return Err(ImportError::Unsupported(format!(
                    "the record {path:?} has barrier version {version}; only versions 1 and 2 are supported"
                )));
            }
        };

        let key = match path {
            KEYRING_PATH => Some(&self.root_key),
            _ => self.keys_by_term.get(&term),
        };
        let key =
            key.ok_or_else(|| decryption_error(&format!("the keyring has no key of term {term}")))?;
        let plaintext = key.decrypt(nonce, aad.as_bytes(), ciphertext);
        plaintext
            .ok_or_else(|| decryption_error("it is damaged, or was encrypted with another key"))
    }
}

impl SourceValueReader for SourceBarrier {
    fn read(&self, path: &str, location: SpoolLocation) -> Result<ZeroizingVec, ImportError> {
        let value = self.spool.read(location)?;
        // Records that a sealed server needs are outside the barrier: seal configuration, locks,
        // the cluster's name, backups of shares.
        let may_be_unencrypted = path.starts_with("core/") || path.starts_with(RAFT_CHUNKS_PREFIX);
        if may_be_unencrypted && !is_encrypted(&value) {
            return Ok(ZeroizingVec::new(value));
        }
        // A copy of the UI's headers is also outside the barrier.
        if path == "sys/uiconfig_plaintext" {
            return Ok(ZeroizingVec::new(value));
        }
        self.decrypt(path, &value)
    }
}
