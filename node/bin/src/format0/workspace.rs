//! `<target>.partial`, the directory in which a conversion builds its result.
//!
//! It stays after a failure, with the PIN guard in it, so that the next run does not try a refused PIN again. The guard cannot be in the
//! source, which is only read. Everything else that an earlier run has left is removed.

use std::{
    fs::{self, DirBuilder, File, TryLockError},
    io,
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
};

use strongroom_server::files;

use super::Error;

/// Locked by the running conversion; also marks the directory as a workspace.
const LOCK: &str = "convert.lock";
const PIN_GUARD: &str = "hsm-pin-guard";

/// A locked workspace.
pub(super) struct Workspace {
    path: PathBuf,
    target: PathBuf,
    _lock: File,
}

impl Workspace {
    /// Creates or takes over the workspace for `target`, which must not exist and must be outside `sources`.
    pub(super) fn create(target: &Path, sources: &[PathBuf]) -> Result<Self, Error> {
        refuse_existing(target)?;
        let absolute = std::path::absolute(target).map_err(Error::at(target))?;
        let (Some(parent), Some(name)) = (absolute.parent(), absolute.file_name()) else {
            return Err(Error(format!("`{}` cannot be created", target.display())));
        };
        let target = parent.canonicalize().map_err(Error::at(parent))?.join(name);
        let mut path = target.clone().into_os_string();
        path.push(".partial");
        let path = PathBuf::from(path);
        for source in sources {
            let source = source.canonicalize().map_err(Error::at(source))?;
            if path.starts_with(&source) || source.starts_with(&path) {
                return Err(Error(format!(
                    "`{}` would be changed by writing `{}`; choose a -to outside of it",
                    source.display(),
                    path.display()
                )));
            }
        }
        let workspace = Self {
            _lock: lock(&path).map_err(Error::at(&path))?,
            path,
            target,
        };
        workspace.clear().map_err(Error::at(&workspace.path))?;
        Ok(workspace)
    }

    /// Where the converted snapshot file is written.
    pub(super) fn snapshot(&self) -> PathBuf {
        self.path.join("snapshot")
    }

    /// Where the converted data directory is created.
    pub(super) fn data(&self) -> PathBuf {
        self.path.join("data")
    }

    /// Path of the PIN guard. The first run starts with a copy of the `configured` one, or else of the first that `sources` have.
    pub(super) fn pin_guard(
        &self,
        configured: &Path,
        sources: &[PathBuf],
    ) -> Result<PathBuf, Error> {
        let own = self.path.join(PIN_GUARD);
        let in_sources = sources.iter().map(|source| source.join(PIN_GUARD));
        let mut known = std::iter::once(configured.to_owned()).chain(in_sources);
        if !own.try_exists().map_err(Error::at(&own))?
            && let Some(first) = known.find(|guard| guard.exists())
        {
            let content = fs::read(&first).map_err(Error::at(&first))?;
            files::write_atomically(&self.path, PIN_GUARD, &content).map_err(Error::at(&own))?;
        }
        Ok(own)
    }

    /// Renames `result` to the target, durably, and removes the workspace.
    pub(super) fn publish(self, result: &Path) -> Result<(), Error> {
        refuse_existing(&self.target)?;
        fs::rename(result, &self.target)
            .and_then(|()| self.target.parent().map_or(Ok(()), files::sync_dir))
            .map_err(Error::at(&self.target))?;
        if let Err(error) = fs::remove_dir_all(&self.path) {
            tracing::warn!(%error, "{} could not be removed", self.path.display());
        }
        Ok(())
    }

    /// Removes all results.
    fn clear(&self) -> io::Result<()> {
        let removed = [
            fs::remove_file(self.snapshot()),
            fs::remove_dir_all(self.data()),
        ];
        removed.into_iter().try_for_each(|removed| match removed {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        })
    }
}

impl Drop for Workspace {
    fn drop(&mut self) {
        if let Err(error) = self.clear() {
            tracing::warn!(%error, "{} could not be cleared", self.path.display());
        }
    }
}

fn refuse_existing(target: &Path) -> Result<(), Error> {
    match target.symlink_metadata() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(Error::at(target)(error)),
        Ok(_) => Err(Error(format!(
            "`{}` already exists; -to must name a new path",
            target.display()
        ))),
    }
}

fn lock(dir: &Path) -> io::Result<File> {
    DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    let path = dir.join(LOCK);
    if !path.try_exists()? && fs::read_dir(dir)?.next().is_some() {
        let why = "it exists and was not left by a conversion; move it away";
        return Err(io::Error::other(why));
    }
    let file = File::create(path)?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(io::Error::other("another conversion is using it")),
        Err(TryLockError::Error(error)) => Err(error),
    }
}
