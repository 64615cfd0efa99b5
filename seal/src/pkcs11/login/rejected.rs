//! The PINs that a token has rejected, shared by all logins of a node: seals, managed keys and their helper processes.
//!
//! Each token has a folder in the data directory. Its files have the format of the [guard](super::guard_file) and hold only tags:
//!
//! | File | Holds | Until |
//! |---|---|---|
//! | named after a seal's guard | PINs that only this seal has had, and that it has not seen work | the seal logs in: it may have got a new PIN too early |
//! | `lasting` | all others | a reset |
//!
//! Invariants
//! - One login at a time for each token. The lock is `flock` on its folder, so it ends with its process; other tokens never wait for it.
//! - It is taken before a guard's lock.

use std::{
    fs, io,
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
    time::Duration,
};

use sha2::{Digest as _, Sha256};

use super::guard_file::{LoginLock, PinGuardFile, acquire_login_lock, parent_dir};
use crate::secret::SecretString;

const REJECTED_PINS_DIR: &str = "hsm-rejected-pins";
const PERMANENT_FILE: &str = "lasting";

/// One token's record. Nobody else on this node logs in to that token while it is held.
pub(super) struct RejectedPins<'a> {
    token: &'a str,
    permanent_file: PathBuf,
    /// The file that a successful login removes; `None` for managed keys.
    seal_file: Option<PathBuf>,
    pub(super) login_lock: LoginLock,
}

impl<'a> RejectedPins<'a> {
    /// Waits up to `timeout` for another login to `token`. `seal_guard`: that of the seal which logs in.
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

    /// Whether the token has rejected `pin`. If it was another seal's, it is kept from now on: this caller still has it.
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

    /// Records a rejection. `has_worked`: the token has accepted `pin` before.
    pub(super) fn add(&self, pin: &SecretString, was_accepted_before: bool) -> io::Result<()> {
        let seal_file = self.seal_file.as_ref().filter(|_| !was_accepted_before);
        self.add_to(seal_file.unwrap_or(&self.permanent_file), pin)
    }

    /// Records a successful login.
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

/// Forgets the rejected PINs of all tokens. The folders stay, because they are the locks.
pub(crate) fn clear(data_dir: &Path) -> io::Result<()> {
    let tokens = match fs::read_dir(data_dir.join(REJECTED_PINS_DIR)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        tokens => tokens?,
    };
    for token in tokens {
        for path in list_files(&token?.path())? {
            remove_durably(&path)?;
        }
    }
    Ok(())
}

/// The files of one token, without any that is half written.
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

fn remove_durably(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Ok(()) => fs::File::open(parent_dir(path))?.sync_all(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}
