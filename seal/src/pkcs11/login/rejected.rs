//! The PINs that a token has rejected, shared by all logins of a node: seals, managed keys and
//! their helper processes.
//!
//! Each token has a subdirectory in the data directory. Its files have the format of the
//! [guard](super::guard_file) and hold only tags (truncated hashes of PINs):
//!
//! | File | Holds | Until |
//! |---|---|---|
//! | named after a seal's guard | PINs that only this seal has used, and that never worked for it | the seal logs in, because the PIN may have been configured before it was set on the token |
//! | `lasting` | all others | a reset |
//!
//! Invariants
//! - One login at a time for each token. The lock is `flock` on its directory, so it is released
//!   when its process exits. Other tokens never wait for it.
//! - This lock is taken before a guard's lock.

use std::{
    fs, io,
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
    time::Duration,
};

use sha2::{Digest as _, Sha256};

use super::guard_file::{LoginLock, PinGuardFile, acquire_login_lock, parent_dir, remove_durably};
use crate::secret::SecretString;

const REJECTED_PINS_DIR: &str = "hsm-rejected-pins";
const PERMANENT_FILE: &str = "lasting";

/// The rejected PINs of one token. No other login to that token starts on this node while this is
/// held.
pub(super) struct RejectedPins<'a> {
    token: &'a str,
    permanent_file: PathBuf,
    /// The file that a successful login removes; `None` for managed keys.
    seal_file: Option<PathBuf>,
    pub(super) login_lock: LoginLock,
}

impl<'a> RejectedPins<'a> {
    /// Waits up to `timeout` for another login to `token`. `seal_guard` is the guard file of the
    /// seal that logs in, or `None` for managed keys.
    pub(super) fn lock(
        data_dir: &Path,
        token: &'a str,
        seal_guard: Option<&Path>,
        timeout: Duration,
    ) -> io::Result<Self> {
        let root_dir = data_dir.join(REJECTED_PINS_DIR);
        let token_dir = root_dir.join(hex::encode(Sha256::digest(token)));
        create_folder(&root_dir)?;
        create_folder(&token_dir)?;
        let permanent_file = token_dir.join(PERMANENT_FILE);
        let seal_file = seal_guard.and_then(Path::file_name);
        Ok(Self {
            token,
            seal_file: seal_file.map(|name| token_dir.join(name)),
            login_lock: acquire_login_lock(&permanent_file, timeout)?,
            permanent_file,
        })
    }

    /// Whether the token has rejected `pin`. A rejection found in another seal's file is made
    /// permanent, because that seal's next successful login deletes its file, while this caller
    /// would still try the PIN.
    pub(super) fn contains(&self, pin: &SecretString) -> io::Result<bool> {
        if self.file_contains(&self.permanent_file, pin)? {
            return Ok(true);
        }
        for path in list_files(parent_dir(&self.permanent_file))? {
            if path != self.permanent_file && self.file_contains(&path, pin)? {
                if self.seal_file.as_ref() != Some(&path) {
                    self.add_to(&self.permanent_file, pin)?;
                }
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Records a rejection. `was_accepted_before` is set if the token has accepted `pin` earlier.
    pub(super) fn add(&self, pin: &SecretString, was_accepted_before: bool) -> io::Result<()> {
        match &self.seal_file {
            Some(seal_file) if !was_accepted_before => self.add_to(seal_file, pin),
            Some(_) | None => self.add_to(&self.permanent_file, pin),
        }
    }

    /// Records a successful login: forgets the PINs that only this seal had tried without success.
    pub(super) fn record_accepted(&self) -> io::Result<()> {
        self.seal_file.as_deref().map_or(Ok(()), remove_durably)
    }

    fn file_contains(&self, path: &Path, pin: &SecretString) -> io::Result<bool> {
        PinGuardFile::load(path)?.map_or(Ok(false), |file| file.has_rejected(self.token, pin))
    }

    fn add_to(&self, path: &Path, pin: &SecretString) -> io::Result<()> {
        PinGuardFile::add_rejection(path, self.token, pin)
    }
}

/// Deletes the rejected PINs of all tokens. The directories remain, because they serve as the
/// locks.
pub(crate) fn clear(data_dir: &Path) -> io::Result<()> {
    let root_dir = data_dir.join(REJECTED_PINS_DIR);
    let tokens = match fs::read_dir(refuse_link(&root_dir)?) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        tokens => tokens?,
    };
    for token in tokens {
        for path in list_files(refuse_link(&token?.path())?)? {
            remove_durably(&path)?;
        }
    }
    Ok(())
}

/// Root resets the guards, and the service's user can create links.
fn refuse_link(dir: &Path) -> io::Result<&Path> {
    if dir.is_symlink() {
        let reason = format!("{} is a symbolic link", dir.display());
        return Err(io::Error::other(reason));
    }
    Ok(dir)
}

/// Lists the files of one token, except partially written temporary files.
fn list_files(token_dir: &Path) -> io::Result<Vec<PathBuf>> {
    let paths = fs::read_dir(token_dir)?.map(|entry| Ok(entry?.path()));
    let mut paths: Vec<_> = paths.collect::<io::Result<_>>()?;
    paths.retain(|path| path.extension().is_none_or(|extension| extension != "tmp"));
    Ok(paths)
}

fn create_folder(path: &Path) -> io::Result<()> {
    match fs::DirBuilder::new().mode(0o700).create(path) {
        Ok(()) => fs::File::open(parent_dir(path))?.sync_all(),
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reset_deletes_nothing_behind_a_link() {
        let dir = tempfile::tempdir().unwrap();
        let (root_dir, other) = (dir.path().join(REJECTED_PINS_DIR), dir.path().join("other"));
        fs::create_dir(&root_dir).unwrap();
        fs::create_dir(&other).unwrap();
        fs::write(other.join("file"), "").unwrap();
        std::os::unix::fs::symlink(&other, root_dir.join("token")).unwrap();
        assert!(clear(dir.path()).is_err());
        assert!(other.join("file").exists());
    }
}
