//! Reads a snapshot file and opens it.
//!
//! In: the file, then the [`Key`] of its [`Seal`]. Out: a [`Source`].
//!
//! Invariants
//! - The file is read once, and its checksums are verified before a key is needed.
//! - No record is decrypted before the seal has authenticated the checksums.
//! - Every record of a [`Source`] has been decrypted once, so reading it does not fail later.
//! - Only what the file itself contains is written to disk.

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

use strongroom_kit::Text;

pub use self::seal::{Key, Seal};
use self::{
    archive::Archive,
    barrier::{Barrier, KEYRING},
    seal::{Blob, CONFIG, STORED_KEYS},
    state::Entry,
};
use crate::{
    Error, Source,
    source::{Record, Values as _},
};

/// How many paths an error names.
const NAMED_PATHS: usize = 5;

/// A snapshot that is complete and still encrypted.
pub struct Snapshot {
    archive: Archive,
    seal: Seal,
    sealed_sums: Blob,
    /// A Shamir seal from before Vault 1.3 has none: its shares combine to the root key.
    stored_keys: Option<Blob>,
}

impl Snapshot {
    /// Reads `file` to its end. `progress` gets the number of bytes read so far.
    pub fn read(file: &mut dyn Read, progress: &mut dyn FnMut(u64)) -> Result<Self, Error> {
        let archive = archive::read(file, progress)?;
        archive.state.require_supported()?;
        let config = archive.state.get(CONFIG)?;
        let seal = Seal::parse(&config.ok_or_else(|| missing(CONFIG))?)?;
        let stored_keys = archive.state.get(STORED_KEYS)?;
        let stored_keys = stored_keys.map(|bytes| Blob::parse(&bytes, STORED_KEYS));
        let stored_keys = stored_keys.transpose()?;
        let sealed_sums = Blob::parse(&archive.sealed_sums, archive::SEALED_SUMS)?;
        for blob in stored_keys.iter().chain([&sealed_sums]) {
            seal.require_own(blob)?;
        }
        Ok(Self {
            archive,
            seal,
            sealed_sums,
            stored_keys,
        })
    }

    /// The seal that protects it.
    #[must_use]
    pub fn seal(&self) -> Seal {
        self.seal
    }

    /// The SHA-256 of the file, in hexadecimal.
    #[must_use]
    pub fn sha256(&self) -> &str {
        &self.archive.sha256
    }

    /// Authenticates the snapshot, and checks that every record can be decrypted.
    pub fn open(self, key: &Key<'_>) -> Result<Source, Error> {
        let root_key = self.authenticate(key)?;
        let state = self.archive.state;
        let keyring = state.get(KEYRING)?.ok_or_else(|| missing(KEYRING))?;
        let barrier = Barrier::new(&root_key, keyring, state.spool)?;
        let mut entries = state.entries;
        let all = entries.len();
        let mut findings = namespaces::remove_sealed(&mut entries, &barrier)?;
        // First, because another version is the likely cause of records that do not open.
        let version = version::identify(&entries, &barrier)?;
        require_readable(&entries, &barrier)?;
        findings.extend(version.finding);
        let unreadable = (all - entries.len()) as u64;
        let records = entries.into_iter();
        let records = records.map(|entry| Record::new(entry.path, entry.place));
        let (records, values) = (records.collect(), Box::new(barrier));
        let mut source = Source::new(version.product, version.number, records, values);
        source.findings = findings;
        source.unreadable = unreadable;
        Ok(source)
    }

    /// Returns the root key, if the seal vouches for the checksums.
    fn authenticate(&self, key: &Key<'_>) -> Result<Text, Error> {
        let wrong_key = || Error::WrongKey(key.mismatch().to_owned());
        let root_key = match (&self.stored_keys, key) {
            (Some(blob), _) => seal::root_key(&blob.open(key)?.ok_or_else(wrong_key)?)?,
            (None, Key::Shamir(root_key)) => Text::new(root_key.to_vec()),
            (None, _) => return Err(missing(STORED_KEYS)),
        };
        match self.sealed_sums.open(key)? {
            Some(sums) if self.archive.has_sums(&sums) => Ok(root_key),
            Some(_) => Err(Error::Damaged(
                "the snapshot was altered: its contents do not match SHA256SUMS.sealed".to_owned(),
            )),
            None if self.stored_keys.is_none() => Err(wrong_key()),
            None => Err(Error::Damaged(
                "the seal decrypts the root key but not SHA256SUMS.sealed: the snapshot was altered, or was taken during a rekey or a \
                 seal migration; take a new snapshot"
                    .to_owned(),
            )),
        }
    }
}

fn require_readable(entries: &[Entry], barrier: &Barrier) -> Result<(), Error> {
    let mut values = entries.iter();
    values.try_for_each(|entry| barrier.read(&entry.path, entry.place).map(drop))
}

fn missing(path: &str) -> Error {
    Error::Damaged(format!(
        "the snapshot has no record {path}: it is not from an initialized Vault or OpenBao server"
    ))
}

/// The number of `entries` and their first paths, for an error; `None` if there are none.
fn summary<'e>(entries: impl Iterator<Item = &'e Entry> + Clone) -> Option<String> {
    let count = entries.clone().count();
    let first = entries.take(NAMED_PATHS);
    let first: Vec<_> = first.map(|entry| format!("{:?}", entry.path)).collect();
    let more = if count > NAMED_PATHS { ", ..." } else { "" };
    (count > 0).then(|| format!("{count} in all: {}{more}", first.join(", ")))
}
