//! The file of a [PIN guard](super::guard), and the lock on its directory.
//!
//! The file is JSON, mode 0600: `{format, salt, refused: [tag…], unsettled, retry}`. A rejected PIN
//! is often a typo of the right one, so only a *tag* is stored: Argon2id over token and PIN,
//! truncated to 3 bytes. It shows that a PIN is *probably* the same. One in 2^24 guesses matches,
//! so a tag does not identify a long PIN; a short one can be found by exhaustive search, which
//! Argon2id only slows down. A login in flight leaves no tag, because its PIN is most likely right.

use std::{
    fs,
    io::{self, Write},
    os::unix::fs::OpenOptionsExt as _,
    path::Path,
    time::{Duration, Instant},
};

use argon2::Argon2;
use serde::{Deserialize, Serialize};

use crate::secret::{SecretString, fill_random};

const FORMAT: u32 = 1;
pub(super) const TAG_LEN: usize = 3;
const SALT_LEN: usize = 16;
/// Maximum number of rejected PINs in a file. The oldest is evicted first.
const MAX_TAGS: usize = 64;
/// A larger file cannot be a guard file.
const MAX_FILE_BYTES: u64 = 64 * 1024;

#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct PinGuardFile {
    pub(super) format: u32,
    /// The Argon2id salt, in hex. A reset generates a new one.
    pub(super) salt: String,
    /// The tags of rejected PINs, oldest first.
    pub(super) refused: Vec<String>,
    /// Number of consecutive logins that began and whose outcome is unknown.
    #[serde(default, rename = "unsettled")]
    pub(super) unknown_outcomes: u8,
    /// Set by [`reset`](super::guard::reset): one attempt is allowed even if the token reports a
    /// wrong PIN.
    pub(super) retry: bool,
}

impl PinGuardFile {
    pub(super) fn new() -> io::Result<Self> {
        let mut salt = [0; SALT_LEN];
        fill_random(&mut salt).map_err(io::Error::other)?;
        Ok(Self {
            format: FORMAT,
            salt: hex::encode(salt),
            refused: Vec::new(),
            unknown_outcomes: 0,
            retry: false,
        })
    }

    pub(super) fn load(path: &Path) -> io::Result<Option<Self>> {
        let length = match fs::metadata(path) {
            Ok(metadata) => metadata.len(),
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(error),
        };
        if length > MAX_FILE_BYTES {
            return Err(io::Error::other("it is too large to be a PIN guard"));
        }
        let file: Self = serde_json::from_slice(&fs::read(path)?).map_err(io::Error::other)?;
        if file.format != FORMAT {
            return Err(io::Error::other(format!(
                "it has format {}, and this version supports format {FORMAT}",
                file.format
            )));
        }
        Ok(Some(file))
    }

    /// Replaces the file atomically. The write is durable when this returns.
    pub(super) fn save(&self, path: &Path) -> io::Result<()> {
        write_durably(path, &serde_json::to_vec(self)?)
    }

    pub(super) fn pin_tag(&self, token: &str, pin: &SecretString) -> io::Result<String> {
        let salt = hex::decode(&self.salt).map_err(io::Error::other)?;
        // The length prefix makes the boundary between token and PIN unambiguous.
        let mut input = zeroize::Zeroizing::new(Vec::new());
        input.extend_from_slice(&(token.len() as u64).to_be_bytes());
        input.extend_from_slice(token.as_bytes());
        input.extend_from_slice(pin.expose().as_bytes());
        let mut hash = [0; 32];
        Argon2::default()
            .hash_password_into(&input, &salt, &mut hash)
            .map_err(|error| io::Error::other(error.to_string()))?;
        Ok(hex::encode(hash.get(..TAG_LEN).unwrap_or_default()))
    }

    /// Adds `pin` to the file at `path`, whose lock the caller holds.
    pub(super) fn add_rejection(path: &Path, token: &str, pin: &SecretString) -> io::Result<()> {
        let mut file = Self::load(path)?.map_or_else(Self::new, Ok)?;
        file.add_rejected_tag(file.pin_tag(token, pin)?);
        file.save(path)
    }

    pub(super) fn has_rejected(&self, token: &str, pin: &SecretString) -> io::Result<bool> {
        // Skip the slow hash if there are no tags.
        Ok(!self.refused.is_empty() && self.refused.contains(&self.pin_tag(token, pin)?))
    }

    pub(super) fn add_rejected_tag(&mut self, tag: String) {
        if !self.refused.contains(&tag) {
            self.refused.push(tag);
        }
        let excess = self.refused.len().saturating_sub(MAX_TAGS);
        self.refused.drain(..excess);
    }
}

/// Replaces the file at `path` atomically, with mode 0600.
pub(super) fn write_durably(path: &Path, content: &[u8]) -> io::Result<()> {
    let temporary = path.with_extension("tmp");
    // Root resets guards in the service's directory, so a link must not be followed. If a leftover
    // cannot be removed, creating the file reports it.
    let _ = fs::remove_file(&temporary);
    let mut file = fs::OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(&temporary)?;
    file.write_all(content)?;
    file.sync_all()?;
    fs::rename(&temporary, path)?;
    fs::File::open(parent_dir(path))?.sync_all()
}

/// Removes the file at `path`, if there is one.
pub(super) fn remove_durably(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Ok(()) => fs::File::open(parent_dir(path))?.sync_all(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

/// Excludes other logins while it is held.
pub(crate) struct LoginLock {
    pub(super) file: fs::File,
    /// Whether another login held the lock first, in which case PIN flags that were read earlier
    /// may be stale.
    pub(crate) has_waited: bool,
}

pub(super) fn parent_dir(path: &Path) -> &Path {
    match path.parent() {
        Some(folder) if !folder.as_os_str().is_empty() => folder,
        _ => Path::new("."),
    }
}

/// Locks the directory of `path`, which blocks logins and resets by other processes until the
/// result is dropped.
fn try_lock_dir(path: &Path) -> io::Result<fs::File> {
    let folder = fs::File::open(parent_dir(path))?;
    folder.try_lock().map_err(|error| match error {
        fs::TryLockError::WouldBlock => io::Error::new(
            io::ErrorKind::WouldBlock,
            "another process is logging in to the HSM",
        ),
        fs::TryLockError::Error(error) => error,
    })?;
    Ok(folder)
}

/// Takes the lock, waiting up to `timeout` for its holder.
pub(super) fn acquire_login_lock(path: &Path, timeout: Duration) -> io::Result<LoginLock> {
    let started = Instant::now();
    let mut has_waited = false;
    loop {
        match try_lock_dir(path) {
            Err(error)
                if error.kind() == io::ErrorKind::WouldBlock && started.elapsed() < timeout =>
            {
                std::thread::sleep(Duration::from_millis(10));
                has_waited = true;
            }
            locked => return locked.map(|file| LoginLock { file, has_waited }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_in_place_of_the_temporary_file_is_not_followed() {
        let dir = tempfile::tempdir().unwrap();
        let (guard, other) = (dir.path().join("guard"), dir.path().join("other"));
        fs::write(&other, "kept").unwrap();
        std::os::unix::fs::symlink(&other, dir.path().join("guard.tmp")).unwrap();
        write_durably(&guard, b"new").unwrap();
        assert_eq!(fs::read(other).unwrap(), b"kept");
        assert_eq!(fs::read(guard).unwrap(), b"new");
    }

    #[test]
    fn the_number_of_tags_is_bounded() {
        let mut file = PinGuardFile::new().unwrap();
        for n in 0..=MAX_TAGS {
            file.add_rejected_tag(format!("{n:06x}"));
        }
        assert_eq!(file.refused.len(), MAX_TAGS);
        assert_eq!(file.refused.first().unwrap(), "000001");
    }
}
