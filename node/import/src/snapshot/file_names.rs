//! Finds the records whose file in a `storage "file"` is not named after their path.
//!
//! A file name loses a doubled or trailing slash, and a temporary file looks like any other record.
//! The barrier authenticates each value's path, so decryption proves which one it was written for.

use super::{barrier::SourceBarrier, state::SpoolIndexEntry};
use crate::{
    FindingEffect, ImportError, ImportFinding,
    source::{SourceValueReader as _, storage_finding},
};

/// Whether the source reads a record under a name that has lost a slash.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum SourceStorageKind {
    File,
    /// It may have been migrated from files, with their names.
    Raft,
}

/// The paths for which `path` may be the temporary file. Depending on its version, the source
/// appends `.temp` or a random 32-bit number.
pub(super) fn replaced_paths(path: &str) -> impl Iterator<Item = &str> {
    let digits = path.bytes().rev().take_while(u8::is_ascii_digit).count();
    let without_number = (5..=digits.min(10)).filter_map(move |len| path.get(..path.len() - len));
    path.strip_suffix(".temp").into_iter().chain(without_number)
}

/// The paths with one more slash that are stored in the same file as `path`.
fn equivalent_paths(path: &str) -> impl Iterator<Item = String> {
    let slashes = path.match_indices('/').map(|(index, _)| index);
    let positions = [path.len()].into_iter().chain(slashes);
    let halves = positions.filter_map(move |index| path.split_at_checked(index));
    halves.map(|(head, tail)| format!("{head}/{tail}"))
}

/// Returns the entries under the paths with which they decrypt, without those that the source
/// cannot read because of their name. Fails if any other entry does not decrypt.
pub(super) fn resolve(
    entries: Vec<SpoolIndexEntry>,
    barrier: &SourceBarrier,
    kind: SourceStorageKind,
    findings: &mut Vec<ImportFinding>,
) -> Result<Vec<SpoolIndexEntry>, ImportError> {
    let mut readable = Vec::with_capacity(entries.len());
    for mut entry in entries {
        let location = entry.location;
        let Err(error) = barrier.read(&entry.path, location) else {
            readable.push(entry);
            continue;
        };
        let decrypts = |path: &str| barrier.read(path, location).is_ok();
        let find_equivalent = |path: &str| equivalent_paths(path).find(|path| decrypts(path));
        let is_written_for = |path: &str| decrypts(path) || find_equivalent(path).is_some();

        let reason = match find_equivalent(&entry.path) {
            Some(path) if kind == SourceStorageKind::File => {
                entry.path = path.into();
                readable.push(entry);
                continue;
            }
            Some(_) => {
                "the source no longer reads this record, because a migration from file storage \
                 changed its name; it is ignored"
            }
            None if replaced_paths(&entry.path).any(is_written_for) => {
                "it is the temporary file of a write that never completed, and is ignored"
            }
            None => return Err(error),
        };
        findings.push(storage_finding(FindingEffect::Changed, &entry.path, reason));
    }
    Ok(readable)
}
