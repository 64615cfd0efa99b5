//! Reads a snapshot file, authenticates it and decrypts it.
//!
//! In: the file, then the [`SourceSealKey`] of its [`SourceSeal`]. Out: a [`SourceSnapshot`].
//!
//! Invariants
//! - The file is read once, and its plaintext checksums are verified before a key is needed.
//! - No value of the barrier is decrypted before the archive has matched the checksums that the
//!   seal encrypted. Only the root key is decrypted earlier.
//! - Every record of a [`SourceSnapshot`] has been decrypted once, so reading it later can fail
//!   only with an I/O error of the temporary file.
//! - Only bytes that the file itself contains are written to disk, never decrypted values.
//!
//! The *spool* is the temporary file that holds the snapshot's values; a `SpoolIndexEntry` is a
//! record's path and its position there.

mod archive;
mod barrier;
mod errors;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
mod namespaces;
mod seal;
mod spool;
mod state;
#[cfg(test)]
mod tests;
mod version;

use std::io::Read;

use strongroom_kit::ZeroizingVec;

pub use self::seal::{SourceSeal, SourceSealKey};
use self::{
    archive::SourceArchive,
    barrier::{KEYRING_PATH, SourceBarrier},
    seal::{SEAL_CONFIG_PATH, STORED_KEYS_PATH, SealBlobProto},
    state::SpoolIndexEntry,
};
#[doc(hidden)]
#[allow(deprecated)]
pub use crate::compat::snapshot::*;
use crate::{
    ImportError, SourceSnapshot,
    source::{SourceRecord, SourceValueReader as _},
};

/// The maximum number of paths that an error lists.
const MAX_PATHS_IN_ERROR: usize = 5;

/// A snapshot that is complete and still encrypted.
pub struct EncryptedSourceSnapshot {
    archive: SourceArchive,
    seal: SourceSeal,
    sealed_checksums: SealBlobProto,
    /// The encrypted root key. A Shamir seal from before Vault 1.3 has none: its shares combine to
    /// the root key.
    stored_keys: Option<SealBlobProto>,
}

impl EncryptedSourceSnapshot {
    /// Reads `file` to its end. `progress` gets the number of bytes read so far.
    pub fn read(file: &mut dyn Read, progress: &mut dyn FnMut(u64)) -> Result<Self, ImportError> {
        let archive = archive::read(file, progress)?;
        archive.state.require_no_seal_wrap()?;
        let config = archive.state.get(SEAL_CONFIG_PATH)?;
        let seal = SourceSeal::parse(&config.ok_or_else(|| missing_record(SEAL_CONFIG_PATH))?)?;
        let stored_keys = archive.state.get(STORED_KEYS_PATH)?;
        let stored_keys = stored_keys.map(|bytes| SealBlobProto::parse(&bytes, STORED_KEYS_PATH));
        let stored_keys = stored_keys.transpose()?;
        let sealed_checksums =
            SealBlobProto::parse(&archive.sealed_checksums, archive::SEALED_CHECKSUMS_FILE)?;
        for blob in stored_keys.iter().chain([&sealed_checksums]) {
            seal.require_matching_blob(blob)?;
        }
        Ok(Self {
            archive,
            seal,
            sealed_checksums,
            stored_keys,
        })
    }

    /// The seal that protects the snapshot.
    #[must_use]
    pub fn seal(&self) -> SourceSeal {
        self.seal
    }

    /// The SHA-256 of the file, in hexadecimal.
    #[must_use]
    pub fn sha256(&self) -> &str {
        &self.archive.sha256
    }

    /// Authenticates the snapshot, and checks that every record can be decrypted.
    pub fn open(self, key: &SourceSealKey<'_>) -> Result<SourceSnapshot, ImportError> {
        let root_key = self.authenticate(key)?;
        let state = self.archive.state;
        let keyring = state
            .get(KEYRING_PATH)?
            .ok_or_else(|| missing_record(KEYRING_PATH))?;
        let barrier = SourceBarrier::new(&root_key, keyring, state.spool)?;

        let mut entries = state.entries;
        let total_entries = entries.len();
        let mut findings = namespaces::remove_own_seal_namespaces(&mut entries, &barrier)?;
        // Identify the version first, because an unsupported one is the likely cause of records
        // that do not decrypt.
        let version = version::identify(&entries, &barrier)?;
        require_readable(&entries, &barrier)?;
        findings.extend(version.finding);

        let unreadable_count = (total_entries - entries.len()) as u64;
        let records = entries.into_iter();
        let records = records.map(|entry| SourceRecord::new(entry.path, entry.location));
        let records = records.collect();
        let values = Box::new(barrier);
        let mut source = SourceSnapshot::new(version.product, version.number, records, values);
        source.findings = findings;
        source.unreadable_count = unreadable_count;
        Ok(source)
    }

    /// Verifies the archive against the checksums that the seal encrypted, and returns the root
    /// key.
    fn authenticate(&self, key: &SourceSealKey<'_>) -> Result<ZeroizingVec, ImportError> {
        let wrong_key = || ImportError::WrongKey(key.mismatch_message().to_owned());
        let root_key = match (&self.stored_keys, key) {
            (Some(blob), _) => seal::parse_root_key(&blob.decrypt(key)?.ok_or_else(wrong_key)?)?,
            (None, SourceSealKey::Shamir(root_key)) => ZeroizingVec::new(root_key.to_vec()),
            (None, _) => return Err(missing_record(STORED_KEYS_PATH)),
        };
        match self.sealed_checksums.decrypt(key)? {
            Some(checksums) if self.archive.matches_checksums(&checksums) => Ok(root_key),
            Some(_) => Err(ImportError::Damaged(
                "the snapshot was altered: its contents do not match SHA256SUMS.sealed".to_owned(),
            )),
            None if self.stored_keys.is_none() => Err(wrong_key()),
            None => Err(ImportError::Damaged(
                "the seal decrypts the root key but not SHA256SUMS.sealed: the snapshot was \
                 altered, or was taken during a rekey or a seal migration; take a new snapshot"
                    .to_owned(),
            )),
        }
    }
}

fn require_readable(
    entries: &[SpoolIndexEntry],
    barrier: &SourceBarrier,
) -> Result<(), ImportError> {
    let mut values = entries.iter();
    values.try_for_each(|entry| barrier.read(&entry.path, entry.location).map(drop))
}

fn missing_record(path: &str) -> ImportError {
    ImportError::Damaged(format!(
        "the snapshot has no record {path}: it is not from an initialized Vault or OpenBao server"
    ))
}

/// Formats the number of `entries` and their first paths for an error. Returns `None` if there are
/// none.
fn summarize_paths<'e>(
    entries: impl Iterator<Item = &'e SpoolIndexEntry> + Clone,
) -> Option<String> {
    let count = entries.clone().count();
    if count == 0 {
        return None;
    }
    let first_paths = entries.take(MAX_PATHS_IN_ERROR);
    let first_paths: Vec<_> = first_paths
        .map(|entry| format!("{:?}", entry.path))
        .collect();
    let ellipsis = if count > MAX_PATHS_IN_ERROR {
        ", ..."
    } else {
        ""
    };
    Some(format!(
        "{count} in all: {}{ellipsis}",
        first_paths.join(", ")
    ))
}
