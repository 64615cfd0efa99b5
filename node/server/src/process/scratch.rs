//! A temporary data directory, for `storage "inmem"` and development servers.
//!
//! The directory is in memory (`/dev/shm`) or, if there is not enough space there, in the system's
//! temporary directory. It is removed when its [`ScratchDir`] is dropped.
//!
//! Invariant: a process holds a lock on the directory while it uses it, so the next server can
//! remove the directories that killed servers left behind.

use std::{
    fs,
    fs::{DirBuilder, File},
    io,
    os::unix::fs::{DirBuilderExt as _, MetadataExt as _},
    path::{Path, PathBuf},
};

const SHM_DIR: &str = "/dev/shm";
/// Containers usually have only 64 MiB in `/dev/shm`, which a server would soon report as a full
/// disk.
const MIN_SHM_FREE_BYTES: u64 = 1 << 30;
const PREFIX: &str = "strongroom-";
/// Creation is retried, because another server may remove the new directory as abandoned before it
/// is locked.
const MAX_ATTEMPTS: usize = 10;

/// A locked temporary directory that is removed on drop.
#[derive(Debug)]
pub struct ScratchDir {
    path: PathBuf,
    _lock: File,
}

impl ScratchDir {
    /// Creates a directory that only this user can access.
    pub fn create() -> io::Result<Self> {
        Self::create_in(&choose_parent_dir())
    }

    fn create_in(parent: &Path) -> io::Result<Self> {
        remove_abandoned(parent);
        for _ in 0..MAX_ATTEMPTS {
            let path = parent.join(format!("{PREFIX}{}", uuid::Uuid::new_v4()));
            DirBuilder::new().mode(0o700).create(&path)?;
            let lock = File::open(&path).and_then(|lock| Ok(lock.try_lock().map(|()| lock)?));
            if let Ok(lock) = lock
                && path.exists()
            {
                return Ok(Self { path, _lock: lock });
            }
        }
        let reason = format!(
            "could not create and lock a temporary directory in {}",
            parent.display()
        );
        Err(io::Error::other(reason))
    }

    /// The path of the directory.
    pub fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for ScratchDir {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir_all(&self.path) {
            tracing::warn!(%error, "{} could not be removed", self.path.display());
        }
    }
}

fn choose_parent_dir() -> PathBuf {
    let free = rustix::fs::statvfs(SHM_DIR).map(|disk| disk.f_bavail.saturating_mul(disk.f_frsize));
    if free.is_ok_and(|free| free >= MIN_SHM_FREE_BYTES) {
        SHM_DIR.into()
    } else {
        std::env::temp_dir()
    }
}

/// Removes the directories of servers that were killed. Failures are ignored.
fn remove_abandoned(parent: &Path) {
    let uid = rustix::process::geteuid().as_raw();
    for entry in fs::read_dir(parent).into_iter().flatten().flatten() {
        let name = entry.file_name();
        let id = name.to_str().and_then(|name| name.strip_prefix(PREFIX));
        let is_ours = id.is_some_and(|id| uuid::Uuid::try_parse(id).is_ok())
            && entry
                .metadata()
                .is_ok_and(|metadata| metadata.is_dir() && metadata.uid() == uid);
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
    fn a_directory_is_removed_on_drop_and_an_abandoned_one_at_the_next_creation() {
        let parent = tempfile::tempdir().unwrap();
        let used = ScratchDir::create_in(parent.path()).unwrap();
        fs::write(used.path().join("file"), "x").unwrap();
        let abandoned = format!("{PREFIX}{}", uuid::Uuid::nil());
        for name in [abandoned.as_str(), "strongroom-backup"] {
            fs::create_dir_all(parent.path().join(name).join("inside")).unwrap();
        }
        let next = ScratchDir::create_in(parent.path()).unwrap();
        assert!(
            used.path().join("file").exists(),
            "a directory that is in use must not be removed"
        );
        assert!(!parent.path().join(abandoned).exists());
        assert!(parent.path().join("strongroom-backup").exists());
        drop((used, next));
        assert_eq!(fs::read_dir(parent.path()).unwrap().count(), 1);
    }
}
