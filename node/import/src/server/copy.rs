//! The copy of the source's records: their paths in memory, and their values in the *spool*, a
//! temporary file, encrypted with a key that exists only in this process.

use std::collections::BTreeMap;

use sha2::{Digest as _, Sha256};
use strongroom_kit::{ZeroizingVec, random};

use crate::{
    ImportError, SourceProduct, SourceSnapshot,
    snapshot::{
        barrier::{NONCE_LEN, SourceCipher},
        spool::{Spool, SpoolWriter},
    },
    source::{SourceRecord, SourceValueReader, SpoolLocation},
};

/// The location of a record that is listed, but not read. Its value counts as empty.
pub(super) const UNREAD: SpoolLocation = SpoolLocation { offset: 0, len: 0 };
const KEY_LEN: usize = 32;

pub(super) struct SourceCopy {
    pub(super) records: BTreeMap<Box<str>, SpoolLocation>,
    pub(super) spool: SpoolWriter,
    cipher: SourceCipher,
}

impl SourceCopy {
    pub(super) fn new() -> Result<Self, ImportError> {
        let key = random::bytes(KEY_LEN).map_err(|_| cipher_error())?;
        Ok(Self {
            records: BTreeMap::new(),
            spool: SpoolWriter::new()?,
            cipher: SourceCipher::new(&key).ok_or_else(cipher_error)?,
        })
    }

    /// Stores `value`, without adding it to `records`.
    pub(super) fn append(&mut self, value: &[u8]) -> Result<SpoolLocation, ImportError> {
        let ciphertext = self.cipher.encrypt(nonce(self.spool.next_offset()), value);
        self.spool.append(&ciphertext.ok_or_else(cipher_error)?)
    }

    /// Adds or replaces the record at `path`.
    pub(super) fn put(&mut self, path: &str, value: &[u8]) -> Result<(), ImportError> {
        let location = self.append(value)?;
        self.records.insert(path.into(), location);
        Ok(())
    }

    pub(super) fn value(&mut self, location: SpoolLocation) -> Result<ZeroizingVec, ImportError> {
        decrypt(self.spool.flushed()?, &self.cipher, location)
    }

    /// The records for whose path `is_wanted` is true.
    pub(super) fn select(
        &self,
        is_wanted: impl Fn(&str) -> bool,
    ) -> Vec<(Box<str>, SpoolLocation)> {
        let wanted = self.records.iter().filter(|(path, _)| is_wanted(path));
        wanted
            .map(|(path, location)| (path.clone(), *location))
            .collect()
    }

    /// The digest of the records that were read, in hexadecimal. They include random keys, so it
    /// confirms no guess of a secret.
    pub(super) fn sha256(&mut self) -> Result<String, ImportError> {
        let spool = self.spool.flushed()?;
        let mut digest = Sha256::new();
        for (path, location) in self.records.iter().filter(|(_, at)| **at != UNREAD) {
            let value = decrypt(spool, &self.cipher, *location)?;
            for part in [path.as_bytes(), &value] {
                digest.update((part.len() as u64).to_be_bytes());
                digest.update(part);
            }
        }
        Ok(hex::encode(digest.finalize()))
    }

    pub(super) fn into_snapshot(
        self,
        product: SourceProduct,
        version: String,
    ) -> Result<SourceSnapshot, ImportError> {
        let records = self.records.into_iter();
        let records = records.map(|(path, location)| SourceRecord::new(path, location));
        let values = Box::new(CopiedValues {
            spool: self.spool.finish()?,
            cipher: self.cipher,
        });
        Ok(SourceSnapshot::new(
            product,
            version,
            records.collect(),
            values,
        ))
    }
}

struct CopiedValues {
    spool: Spool,
    cipher: SourceCipher,
}

impl SourceValueReader for CopiedValues {
    fn read(&self, _path: &str, location: SpoolLocation) -> Result<ZeroizingVec, ImportError> {
        decrypt(&self.spool, &self.cipher, location)
    }
}

/// The nonce of the value at `offset`. No two values share an offset, because each has a tag.
fn nonce(offset: u64) -> [u8; NONCE_LEN] {
    let [_, _, _, _, nonce @ ..] = u128::from(offset).to_be_bytes();
    nonce
}

fn decrypt(
    spool: &Spool,
    cipher: &SourceCipher,
    location: SpoolLocation,
) -> Result<ZeroizingVec, ImportError> {
    if location == UNREAD {
        return Ok(ZeroizingVec::default());
    }
    let plaintext = cipher.decrypt(&nonce(location.offset), &[], &spool.read(location)?);
    plaintext.ok_or_else(|| ImportError::Io("the temporary file was altered".to_owned()))
}

fn cipher_error() -> ImportError {
    ImportError::Io("the temporary file cannot be encrypted".to_owned())
}
