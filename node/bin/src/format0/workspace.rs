//! `<target>.partial`, the directory in which a conversion builds its result.
//!
//! It remains after a failure, with the PIN guard in it, so that the next run does not try a
//! rejected PIN again. The guard cannot be in the source, which is only read. Everything else that
//! an earlier run has left is removed.

use std::{
    fs::{self, DirBuilder, File, TryLockError},
    io,
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
};

use strongroom_server::files;

use super::error::ConvertError;

/// Locked by the running conversion; also marks the directory as a workspace.
const LOCK_FILE: &str = "convert.lock";
const PIN_GUARD_FILE: &str = "hsm-pin-guard";

/// A locked workspace.
pub(super) struct ConvertWorkspace {
    path: PathBuf,
    target: PathBuf,
    _lock: File,
}

impl ConvertWorkspace {
    /// Creates or takes over the workspace for `target`, which must not exist and must be outside
    /// `sources`.
    pub(super) fn create(target: &Path, sources: &[PathBuf]) -> Result<Self, ConvertError> {
        ensure_absent(target)?;
        let absolute = std::path::absolute(target).map_err(ConvertError::with_path(target))?;
        let (Some(parent), Some(name)) = (absolute.parent(), absolute.file_name()) else {
            return Err(ConvertError::InvalidTarget(target.to_owned()));
        };
        let target = parent
            .canonicalize()
            .map_err(ConvertError::with_path(parent))?
            .join(name);

        let mut path = target.clone().into_os_string();
        path.push(".partial");
        let path = PathBuf::from(path);

        for source in sources {
            let source = source
                .canonicalize()
                .map_err(ConvertError::with_path(source))?;
            if path.starts_with(&source) || source.starts_with(&path) {
                return Err(ConvertError::TargetOverlapsSource {
                    from: source,
                    workspace: path,
                });
            }
        }

        let workspace = Self {
            _lock: create_and_lock(&path).map_err(ConvertError::with_path(&path))?,
            path,
            target,
        };
        workspace
            .clear()
            .map_err(ConvertError::with_path(&workspace.path))?;
        Ok(workspace)
    }

    /// Where the converted snapshot file is written.
    pub(super) fn snapshot_path(&self) -> PathBuf {
        self.path.join("snapshot")
    }

    /// Where the converted data directory is created.
    pub(super) fn data_dir(&self) -> PathBuf {
        self.path.join("data")
    }

    /// Returns the path of the PIN guard. The first run starts with a copy of the `configured`
    /// guard, or else of the first guard found in `sources`.
    pub(super) fn prepare_pin_guard(
        &self,
        configured: &Path,
        sources: &[PathBuf],
    ) -> Result<PathBuf, ConvertError> {
        let guard_path = self.path.join(PIN_GUARD_FILE);
        let in_sources = sources.iter().map(|source| source.join(PIN_GUARD_FILE));
        let mut candidates = std::iter::once(configured.to_owned()).chain(in_sources);
        if !guard_path
            .try_exists()
            .map_err(ConvertError::with_path(&guard_path))?
            && let Some(existing) = candidates.find(|guard| guard.exists())
        {
            let content = fs::read(&existing).map_err(ConvertError::with_path(&existing))?;
            files::write_atomically(&self.path, PIN_GUARD_FILE, &content)
                .map_err(ConvertError::with_path(&guard_path))?;
        }
        Ok(guard_path)
    }

    /// Renames `result` to the target, durably, and removes the workspace.
    pub(super) fn publish(self, result: &Path) -> Result<(), ConvertError> {
        ensure_absent(&self.target)?;
        fs::rename(result, &self.target)
            .and_then(|()| self.target.parent().map_or(Ok(()), files::sync_dir))
            .map_err(ConvertError::with_path(&self.target))?;
        if let Err(error) = fs::remove_dir_all(&self.path) {
            tracing::warn!(%error, "{} could not be removed", self.path.display());
        }
        Ok(())
    }

    /// Removes the converted snapshot and data directory, but not the PIN guard.
    fn clear(&self) -> io::Result<()> {
        let removed = [
            fs::remove_file(self.snapshot_path()),
            fs::remove_dir_all(self.data_dir()),
        ];
        removed.into_iter().try_for_each(|removed| match removed {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        })
    }
}

impl Drop for ConvertWorkspace {
    fn drop(&mut self) {
        if let Err(error) = self.clear() {
            tracing::warn!(%error, "{} could not be cleared", self.path.display());
        }
    }
}

fn ensure_absent(target: &Path) -> Result<(), ConvertError> {
    match target.symlink_metadata() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(ConvertError::with_path(target)(error)),
        Ok(_) => Err(ConvertError::TargetExists(target.to_owned())),
    }
}

fn create_and_lock(dir: &Path) -> io::Result<File> {
    DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    let path = dir.join(LOCK_FILE);
    if !path.try_exists()? && fs::read_dir(dir)?.next().is_some() {
        let reason = "it exists and was not left by a conversion; move it away";
        return Err(io::Error::other(reason));
    }
    let file = File::create(path)?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(io::Error::other("another conversion is using it")),
        Err(TryLockError::Error(error)) => Err(error),
    }
}
