//! The directories of the state's generations. A *generation* is one RocksDB database with the
//! whole state; installing a snapshot creates the next.
//!
//! Invariant: `CURRENT` names the live generation, and is replaced atomically. Any other generation
//! found at start-up is a leftover, and is removed.

use std::{
    io,
    path::{Path, PathBuf},
};

use crate::{
    disk::{identity::write_atomically, keys::CURRENT_FILE},
    types::error::OpenError,
};

/// Number of the live generation; `None`: there is none yet.
pub(crate) fn current_generation(dir: &Path) -> Result<Option<u64>, OpenError> {
    let path = dir.join(CURRENT_FILE);
    let text = match std::fs::read_to_string(&path) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(source) => return Err(OpenError::Read { path, source }),
    };
    text.trim_end()
        .strip_prefix("gen-")
        .and_then(|number| number.parse().ok())
        .map(Some)
        .ok_or(OpenError::damaged(
            path,
            "it does not name a state generation",
        ))
}

/// Directory of generation `number`.
pub(crate) fn generation_dir(dir: &Path, number: u64) -> PathBuf {
    dir.join(format!("gen-{number}"))
}

/// Numbers of all generations in `dir`.
pub(super) fn list_generations(dir: &Path) -> io::Result<Vec<u64>> {
    let mut numbers = Vec::new();
    for entry in std::fs::read_dir(dir)? {
        let name = entry?.file_name();
        let number = name.to_str().and_then(|name| name.strip_prefix("gen-"));
        numbers.extend(number.and_then(|number| number.parse::<u64>().ok()));
    }
    Ok(numbers)
}

/// Makes generation `number` the live one on disk. This is the commit point of a change of
/// generation.
pub(super) fn set_current(dir: &Path, number: u64) -> io::Result<()> {
    write_atomically(
        &dir.join(CURRENT_FILE),
        format!("gen-{number}\n").as_bytes(),
    )
}
