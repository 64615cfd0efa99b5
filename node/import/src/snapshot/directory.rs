//! Reads the records of a `storage "file"`. Each file is `{"Value": BASE64}`.
//!
//! Invariants
//! - Nothing in the directory is opened for writing.
//! - The result is the state of one moment: no record changed between a listing before the first
//!   read and one after the last.

use std::{fs::File, io::Read as _, path::Path};

use aws_lc_rs::digest::{Context, SHA256};
use serde::Deserialize;
use strongroom_kit::encoding;

use super::{
    file_names::replaced_paths,
    listing::{StorageListing, bad_file, file_error},
    state::{MAX_RECORD_BYTES, SpooledState, SpooledStateBuilder},
};
use crate::{FindingEffect, ImportError, ImportFinding, source::storage_finding};

/// Leaves room for base64.
const MAX_FILE_BYTES: u64 = 2 * MAX_RECORD_BYTES as u64;

pub(super) struct SourceDirectory {
    pub(super) state: SpooledState,
    /// The SHA-256 of the records' paths and values, in hexadecimal.
    pub(super) sha256: String,
    /// The files that were left out.
    pub(super) findings: Vec<ImportFinding>,
}

#[derive(Deserialize)]
struct StoredFile {
    #[serde(rename = "Value")]
    value: String,
}

/// `progress` gets the number of files read, and their total.
pub(super) fn read(
    root: &Path,
    progress: &mut dyn FnMut(u64, u64),
) -> Result<SourceDirectory, ImportError> {
    require_file_storage(root)?;
    let listing = StorageListing::read(root)?;
    let directory = read_files(root, &listing, progress);
    // A change would explain any other error, so it is reported first.
    listing.require_unchanged(root)?;
    directory
}

fn require_file_storage(root: &Path) -> Result<(), ImportError> {
    let exists = |file: &str| {
        let found = root.join(file).try_exists();
        found.map_err(|error| file_error(Path::new(file), &error))
    };
    // After a migration to Raft in the same directory, the files are complete but outdated.
    if exists("vault.db")? {
        return Err(ImportError::Unsupported(
            "the directory holds Raft storage (vault.db): import the file that `vault operator \
             raft snapshot save` writes"
                .to_owned(),
        ));
    }
    if !exists("core/_keyring")? {
        return Err(ImportError::Damaged(
            "the directory has no core/_keyring: it is not the path of an initialized storage \
             \"file\""
                .to_owned(),
        ));
    }
    Ok(())
}

fn read_files(
    root: &Path,
    listing: &StorageListing,
    progress: &mut dyn FnMut(u64, u64),
) -> Result<SourceDirectory, ImportError> {
    let mut state = SpooledStateBuilder::new()?;
    let mut hash = Context::new(&SHA256);
    let mut findings = Vec::new();
    let mut report = |effect, file: &Path, reason: &str| {
        findings.push(storage_finding(effect, &file.to_string_lossy(), reason));
    };
    for file in &listing.others {
        report(
            FindingEffect::Changed,
            file,
            "the file is not a record, and is ignored",
        );
    }

    for ((file, stamp), done) in listing.records.iter().zip(0..) {
        progress(done, listing.records.len() as u64);
        let Some(path) = record_path(file) else {
            let reason = "its name is not UTF-8; write it under another name in the source";
            report(FindingEffect::NotImported, file, reason);
            continue;
        };
        if stamp.len > MAX_FILE_BYTES {
            return Err(bad_file(file, "is larger than 128 MiB"));
        }
        if let Some(value) = read_value(root, file)? {
            for part in [path.as_bytes(), &value] {
                hash.update(&(part.len() as u64).to_be_bytes());
                hash.update(part);
            }
            state.add(path, value)?;
        } else if stamp.len == 0 || is_named_as_temporary(file, listing) {
            let reason = "the file is empty or incomplete, as after an interrupted write; check \
                          that it is the same in the source, which cannot read it either";
            report(FindingEffect::NotImported, file, reason);
        } else {
            return Err(bad_file(
                file,
                "is truncated or damaged: it is not JSON with a Value in base64",
            ));
        }
    }
    Ok(SourceDirectory {
        state: state.finish()?,
        sha256: hex::encode(hash.finish()),
        findings,
    })
}

fn record_path(file: &Path) -> Option<String> {
    let name = file.file_name()?.to_str()?;
    Some([file.to_str()?.strip_suffix(name)?, name.strip_prefix('_')?].concat())
}

/// Returns `None` if the file is malformed.
fn read_value(root: &Path, file: &Path) -> Result<Option<Vec<u8>>, ImportError> {
    let mut bytes = Vec::new();
    File::open(root.join(file))
        .and_then(|opened| opened.take(MAX_FILE_BYTES).read_to_end(&mut bytes))
        .map_err(|error| file_error(file, &error))?;
    let text = encoding::trimmed(str::from_utf8(&bytes).unwrap_or_default());
    let stored = serde_json::from_str::<StoredFile>(text).ok();
    Ok(stored.and_then(|stored| Some(encoding::base64(&stored.value).ok()?.to_vec())))
}

/// Many records' names end in digits, so those count only beside the file that was to be replaced.
fn is_named_as_temporary(file: &Path, listing: &StorageListing) -> bool {
    let file = file.to_string_lossy();
    let mut replaced = replaced_paths(&file);
    replaced.any(|path| file.ends_with(".temp") || listing.records.contains_key(Path::new(path)))
}
