//! A directory for data that are not to be kept: `storage "inmem"`, development servers.
//!
//! In: nothing. Out: an empty directory in memory (`/dev/shm`) or, if there is no room, among the temporary files. It goes with
//! its [`Scratch`].
//!
//! Invariant: a process that uses such a directory holds a lock on it. So the next server can clear away what a killed one has left.

use std::{
    fs,
    fs::{DirBuilder, File},
    io,
    os::unix::fs::{DirBuilderExt as _, MetadataExt as _},
    path::{Path, PathBuf},
};

const MEMORY: &str = "/dev/shm";
/// Containers have 64 MiB there, as a rule, which a server would soon call a full disk.
const ENOUGH: u64 = 1 << 30;
const PREFIX: &str = "strongroom-";
/// How often another server may take the new directory for one that was left behind.
const ATTEMPTS: usize = 10;

/// See the module's description.
#[derive(Debug)]
pub struct Scratch {
    path: PathBuf,
    _lock: File,
}

impl Scratch {
    /// Makes a directory for this user alone.
    pub fn make() -> io::Result<Self> {
        Self::below(&place())
    }

    fn below(place: &Path) -> io::Result<Self> {
        clear_up(place);
        for _ in 0..ATTEMPTS {
            let path = place.join(format!("{PREFIX}{}", uuid::Uuid::new_v4()));
            DirBuilder::new().mode(0o700).create(&path)?;
            let lock = File::open(&path).and_then(|lock| Ok(lock.try_lock().map(|()| lock)?));
            if let Ok(lock) = lock
                && path.exists()
            {
                return Ok(Self { path, _lock: lock });
            }
        }
        let why = format!(
            "could not create and lock a temporary directory in {}",
            place.display()
        );
        Err(io::Error::other(why))
    }

    /// Where it is.
    pub fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir_all(&self.path) {
            tracing::warn!(%error, "{} could not be removed", self.path.display());
        }
    }
}

fn place() -> PathBuf {
    let free = rustix::fs::statvfs(MEMORY).map(|disk| disk.f_bavail.saturating_mul(disk.f_frsize));
    if free.is_ok_and(|free| free >= ENOUGH) {
        MEMORY.into()
    } else {
        std::env::temp_dir()
    }
}

/// Removes the directories of servers that were killed. What cannot be removed is none of our business.
fn clear_up(place: &Path) {
    let own = rustix::process::geteuid().as_raw();
    for entry in fs::read_dir(place).into_iter().flatten().flatten() {
        let is_ours = entry.file_name().to_string_lossy().starts_with(PREFIX)
            && entry
                .metadata()
                .is_ok_and(|found| found.is_dir() && found.uid() == own);
        if is_ours
            && let Ok(lock) = File::open(entry.path())
            && lock.try_lock().is_ok()
        {
            let _ = fs::remove_dir_all(entry.path());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_goes_with_its_user_and_what_was_left_behind_with_the_next() {
        let place = tempfile::tempdir().unwrap();
        let used = Scratch::below(place.path()).unwrap();
        fs::write(used.path().join("file"), "x").unwrap();
        for name in ["strongroom-left", "another"] {
            fs::create_dir_all(place.path().join(name).join("inside")).unwrap();
        }
        let next = Scratch::below(place.path()).unwrap();
        assert!(used.path().join("file").exists(), "in use");
        assert!(!place.path().join("strongroom-left").exists());
        assert!(place.path().join("another").exists());
        drop((used, next));
        assert_eq!(fs::read_dir(place.path()).unwrap().count(), 1);
    }
}
