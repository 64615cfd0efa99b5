//! Reads a snapshot file or the directory of a `storage "file"`, authenticates it and decrypts it.
//!
//! In: the file, then the [`SourceSealKey`] of its [`SourceSeal`]. Out: a [`SourceSnapshot`].
//!
//! Invariants
//! - The file is read once, and its plaintext checksums are verified before a key is needed.
//! - No value of the barrier is decrypted before the archive has matched the checksums that the
//!   seal encrypted. Only the root key is decrypted earlier. A directory has no checksums.
//! - Every record of a [`SourceSnapshot`] has been decrypted once, so reading it later can fail
//!   only with an I/O error of the temporary file.
//! - Only bytes that the file itself contains are written to disk, never decrypted values.
//!
//! The *spool* is the temporary file that holds the snapshot's values; a `SpoolIndexEntry` is a
//! record's path and its position there.

mod archive;
pub(crate) mod barrier;
mod directory;
#[cfg(test)]
mod directory_tests;
mod errors;
mod file_names;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
mod listing;
mod namespaces;
mod seal;
pub(crate) mod spool;
pub(crate) mod state;
#[cfg(test)]
mod tests;
pub(crate) mod version;

use std::{io::Read, path::Path};

use strongroom_kit::ZeroizingVec;

pub use self::seal::{SourceHsmBlob, SourceSeal, SourceSealKey};
use self::{
    archive::ArchiveChecksums,
    barrier::{KEYRING_PATH, SourceBarrier},
    file_names::SourceStorageKind,
    seal::{SEAL_CONFIG_PATH, STORED_KEYS_PATH, SealBlobProto},
    state::{SpoolIndexEntry, SpooledState},
};
#[doc(hidden)]
#[allow(deprecated)]
pub use crate::compat::snapshot::*;
use crate::{
    FindingEffect, ImportError, ImportFinding, SourceSnapshot,
    source::{SourceOrigin, SourceRecord, SourceValueReader as _, storage_finding},
};

/// What to do about a snapshot that only its own server can decrypt.
pub(crate) const USE_RUNNING_SERVER: &str =
    "import from the running server, with its address in place of the file";
/// The maximum number of paths that an error lists.
const MAX_PATHS_IN_ERROR: usize = 5;

/// Decrypts a blob of the seal. Returns `None` if another key encrypted it.
type DecryptBlobFn<'a> = dyn Fn(&SealBlobProto) -> Result<Option<ZeroizingVec>, ImportError> + 'a;

/// A snapshot that is complete and still encrypted.
pub struct EncryptedSourceSnapshot {
    state: SpooledState,
    sha256: String,
    saved_ms: Option<u64>,
    seal: SourceSeal,
    /// The checksums of an archive, and the blob that must hold the same. `None` for a directory.
    checksums: Option<(ArchiveChecksums, SealBlobProto)>,
    /// The encrypted root key. A Shamir seal from before Vault 1.3 has none: its shares combine to
    /// the root key.
    stored_keys: Option<SealBlobProto>,
    findings: Vec<ImportFinding>,
}

impl EncryptedSourceSnapshot {
    /// Reads `file` to its end. `progress` gets the number of bytes read so far.
    pub fn read(file: &mut dyn Read, progress: &mut dyn FnMut(u64)) -> Result<Self, ImportError> {
        let archive = archive::read(file, progress)?;
        let mut snapshot = Self::new(archive.state, archive.sha256)?;
        let sealed =
            SealBlobProto::parse(&archive.sealed_checksums, archive::SEALED_CHECKSUMS_FILE)?;
        snapshot.seal.require_matching_blob(&sealed)?;
        snapshot.saved_ms = archive.saved_ms;
        snapshot.checksums = Some((archive.checksums, sealed));
        Ok(snapshot)
    }

    /// Reads the directory of a `storage "file"`, and fails if it changes meanwhile. `progress`
    /// gets the number of files read so far, and their total.
    pub fn read_directory(
        path: &Path,
        progress: &mut dyn FnMut(u64, u64),
    ) -> Result<Self, ImportError> {
        let directory = directory::read(path, progress)?;
        let mut snapshot = Self::new(directory.state, directory.sha256)?;
        snapshot.findings = directory.findings;
        Ok(snapshot)
    }

    fn new(state: SpooledState, sha256: String) -> Result<Self, ImportError> {
        state.require_no_seal_wrap()?;
        let config = state.get(SEAL_CONFIG_PATH)?;
        let seal = SourceSeal::parse(&config.ok_or_else(|| missing_record(SEAL_CONFIG_PATH))?)?;
        let stored_keys = state.get(STORED_KEYS_PATH)?;
        let stored_keys = stored_keys.map(|bytes| SealBlobProto::parse(&bytes, STORED_KEYS_PATH));
        let stored_keys = stored_keys.transpose()?;
        if let Some(blob) = &stored_keys {
            seal.require_matching_blob(blob)?;
        }
        Ok(Self {
            state,
            sha256,
            seal,
            saved_ms: None,
            checksums: None,
            stored_keys,
            findings: Vec::new(),
        })
    }

    /// The seal that protects the snapshot.
    #[must_use]
    pub fn seal(&self) -> SourceSeal {
        self.seal
    }

    /// The SHA-256 of the file, or of a directory's records, in hexadecimal.
    #[must_use]
    pub fn sha256(&self) -> &str {
        &self.sha256
    }

    /// Authenticates the snapshot, and checks that every record can be decrypted.
    pub fn open(self, key: &SourceSealKey<'_>) -> Result<SourceSnapshot, ImportError> {
        let decrypt = |blob: &SealBlobProto| blob.decrypt(key);
        let root_key = match (&self.stored_keys, key) {
            (None, SourceSealKey::Shamir(root_key)) => ZeroizingVec::new(root_key.to_vec()),
            _ => self.decrypt_root_key(&decrypt)?,
        };
        self.authenticate(&decrypt)?;
        self.open_barrier(&root_key)
    }

    /// Like [`Self::open`], for a `pkcs11` seal. `hsm` decrypts at most two values.
    pub fn open_with_hsm(
        mut self,
        hsm: &dyn Fn(SourceHsmBlob) -> Result<ZeroizingVec, ImportError>,
    ) -> Result<SourceSnapshot, ImportError> {
        let decrypt = |blob: &SealBlobProto| blob.to_hsm_blob().and_then(hsm).map(Some);
        let root_key = self.decrypt_root_key(&decrypt)?;
        self.authenticate(&decrypt)?;
        let reason = "opening this seal was tested only with constructed data, not with a real \
                      OpenBao: compare the result with -verify-against";
        self.findings.push(storage_finding(
            FindingEffect::Changed,
            "pkcs11 seal",
            reason,
        ));
        self.open_barrier(&root_key)
    }

    /// Like [`Self::open`], for a `kmip` seal. `kmip` decrypts at most two values with AES-GCM. It
    /// gets the key's unique identifier, the IV, and the ciphertext with its tag.
    pub fn open_with_kmip(
        self,
        kmip: &seal::KmipDecryptFn<'_>,
    ) -> Result<SourceSnapshot, ImportError> {
        let decrypt = |blob: &SealBlobProto| blob.decrypt_with_kmip(kmip).map(Some);
        let root_key = self.decrypt_root_key(&decrypt)?;
        self.authenticate(&decrypt)?;
        self.open_barrier(&root_key)
    }

    fn open_barrier(self, root_key: &[u8]) -> Result<SourceSnapshot, ImportError> {
        let kind = match self.checksums {
            Some(_) => SourceStorageKind::Raft,
            None => SourceStorageKind::File,
        };
        let state = self.state;
        let keyring = state
            .get(KEYRING_PATH)?
            .ok_or_else(|| missing_record(KEYRING_PATH))?;
        let barrier = match SourceBarrier::new(root_key, keyring, state.spool) {
            // Nothing has proved the key yet.
            Err(ImportError::Damaged(_))
                if self.stored_keys.is_none() && self.checksums.is_none() =>
            {
                return Err(self.seal.wrong_key());
            }
            barrier => barrier?,
        };

        let mut entries = state.entries;
        let total_entries = entries.len();
        let mut findings = namespaces::remove_own_seal_namespaces(&mut entries, &barrier)?;
        // Identify the version first, because an unsupported one is the likely cause of records
        // that do not decrypt.
        let paths = entries.iter().map(|entry| &*entry.path);
        let version = version::identify(paths, false, &mut |path| {
            let entry = entries.iter().find(|entry| *entry.path == *path);
            barrier.read(path, entry.ok_or_else(|| missing_record(path))?.location)
        })?;
        let entries = file_names::resolve(entries, &barrier, kind, &mut findings)?;
        findings.extend(self.findings);
        findings.extend(version.finding);

        let unreadable_count = (total_entries - entries.len()) as u64;
        let records = entries.into_iter();
        let records = records.map(|entry| SourceRecord::new(entry.path, entry.location));
        let records = records.collect();
        let values = Box::new(barrier);
        let mut source = SourceSnapshot::new(version.product, version.number, records, values);
        source.saved_ms = self.saved_ms;
        if kind == SourceStorageKind::File {
            source.origin = SourceOrigin::Directory;
        }
        source.findings = findings;
        source.unreadable_count = unreadable_count;
        Ok(source)
    }

    fn decrypt_root_key(&self, decrypt: &DecryptBlobFn<'_>) -> Result<ZeroizingVec, ImportError> {
        let blob = self.stored_keys.as_ref();
        let json = decrypt(blob.ok_or_else(|| missing_record(STORED_KEYS_PATH))?)?;
        seal::parse_root_key(&json.ok_or_else(|| self.seal.wrong_key())?)
    }

    /// Verifies an archive against the checksums that the seal encrypted.
    fn authenticate(&self, decrypt: &DecryptBlobFn<'_>) -> Result<(), ImportError> {
        let Some((checksums, sealed)) = &self.checksums else {
            return Ok(());
        };
        match decrypt(sealed)? {
            Some(text) if checksums.matches(&text) => Ok(()),
            Some(_) => Err(ImportError::Damaged(
                "the snapshot was altered: its contents do not match SHA256SUMS.sealed".to_owned(),
            )),
            None if self.stored_keys.is_none() => Err(self.seal.wrong_key()),
            None => Err(ImportError::Damaged(
                "the seal decrypts the root key but not SHA256SUMS.sealed: the snapshot was \
                 altered, or was taken during a rekey or a seal migration; take a new snapshot"
                    .to_owned(),
            )),
        }
    }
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
