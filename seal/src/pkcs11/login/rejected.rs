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

use super::guard_file::{File, Turn, folder, wait_for_turn};
use crate::secret::SecretString;

const FOLDER: &str = "hsm-rejected-pins";
const LASTING: &str = "lasting";

/// One token's record. Nobody else on this node logs in to that token while it is held.
pub(super) struct Rejected<'a> {
    token: &'a str,
    lasting: PathBuf,
    /// The file that a successful login removes; `None` for managed keys.
    own: Option<PathBuf>,
    pub(super) turn: Turn,
}

impl<'a> Rejected<'a> {
    /// Waits up to `timeout` for another login to `token`. `seal_guard`: that of the seal which logs in.
    pub(super) fn lock(
        data_dir: &Path,
        token: &'a str,
        seal_guard: Option<&Path>,
        timeout: Duration,
    ) -> io::Result<Self> {
        let all = data_dir.join(FOLDER);
        let place = all.join(hex::encode(Sha256::digest(token)));
        create_folder(&all)?;
        create_folder(&place)?;
        let lasting = place.join(LASTING);
        let own = seal_guard.and_then(Path::file_name);
        Ok(Self {
            token,
            own: own.map(|name| place.join(name)),
            turn: wait_for_turn(&lasting, timeout)?,
            lasting,
        })
    }

    /// Whether the token has rejected `pin`. If it was another seal's, it is kept from now on: this caller still has it.
    pub(super) fn contains(&self, pin: &SecretString) -> io::Result<bool> {
        if self.is_in(&self.lasting, pin)? {
            return Ok(true);
        }
        for path in records(folder(&self.lasting))? {
            if path != self.lasting && self.is_in(&path, pin)? {
                if self.own.as_ref() != Some(&path) {
                    self.add_to(&self.lasting, pin)?;
                }
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Records a rejection. `has_worked`: the token has accepted `pin` before.
    pub(super) fn add(&self, pin: &SecretString, has_worked: bool) -> io::Result<()> {
        let own = self.own.as_ref().filter(|_| !has_worked);
        self.add_to(own.unwrap_or(&self.lasting), pin)
    }

    /// Records a successful login.
    pub(super) fn accepted(&self) -> io::Result<()> {
        self.own.as_deref().map_or(Ok(()), remove)
    }

    fn is_in(&self, path: &Path, pin: &SecretString) -> io::Result<bool> {
        File::load(path)?.map_or(Ok(false), |file| file.has_refused(self.token, pin))
    }

    fn add_to(&self, path: &Path, pin: &SecretString) -> io::Result<()> {
        File::add_refusal(path, self.token, pin)
    }
}

/// Forgets the rejected PINs of all tokens. The folders stay, because they are the locks.
pub(crate) fn clear(data_dir: &Path) -> io::Result<()> {
    let tokens = match fs::read_dir(data_dir.join(FOLDER)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        tokens => tokens?,
    };
    for token in tokens {
        for path in records(&token?.path())? {
            remove(&path)?;
        }
    }
    Ok(())
}

/// The files of one token, without any that is half written.
fn records(place: &Path) -> io::Result<Vec<PathBuf>> {
    let paths = fs::read_dir(place)?.map(|entry| Ok(entry?.path()));
    let mut paths: Vec<_> = paths.collect::<io::Result<_>>()?;
    paths.retain(|path| path.extension().is_none_or(|ending| ending != "tmp"));
    Ok(paths)
}

fn create_folder(path: &Path) -> io::Result<()> {
    match fs::DirBuilder::new().mode(0o700).create(path) {
        Ok(()) => fs::File::open(folder(path))?.sync_all(),
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        Err(error) => Err(error),
    }
}

fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Ok(()) => fs::File::open(folder(path))?.sync_all(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}
