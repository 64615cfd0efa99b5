//! Writes files so that a crash leaves the old or the new content, never a mix, and redirects
//! the reads of an offline command.

use std::{
    collections::BTreeMap,
    fs::{self, File, OpenOptions},
    io::{self, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
    sync::OnceLock,
};

static REDIRECTS: OnceLock<BTreeMap<PathBuf, PathBuf>> = OnceLock::new();

/// Sets, for the rest of the process, where the files that the configuration names are read from.
/// An offline command uses it for credentials that exist only while the service runs. Only the
/// first call has an effect.
pub fn redirect(redirects: BTreeMap<PathBuf, PathBuf>) {
    let _ = REDIRECTS.set(redirects);
}

/// The path to read for the configured `path`: itself, unless [`redirect`] has given another.
pub fn redirected(path: &Path) -> &Path {
    let target = REDIRECTS.get().and_then(|redirects| redirects.get(path));
    target.map_or(path, PathBuf::as_path)
}

/// How [`write_atomically`] treats an existing file and other writers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteMode {
    /// Replaces a file that has one writer. The temporary file is always `<name>.tmp`, so the next
    /// write removes one that a crash left.
    Replace,
    /// Replaces a file that several processes may write at once. The temporary file has a random
    /// name.
    ReplaceShared,
    /// Fails with [`io::ErrorKind::AlreadyExists`] if the file exists. The temporary file has a
    /// random name.
    CreateNew,
}

/// Writes `content` to `path` with mode 0600. The file is durable on return. A symbolic link at
/// `path` is never followed.
///
/// # Errors
/// A file operation fails. The temporary file is removed.
pub fn write_atomically(path: &Path, content: &[u8], mode: WriteMode) -> io::Result<()> {
    let path = std::path::absolute(path)?;
    let (Some(dir), Some(name)) = (path.parent(), path.file_name()) else {
        return Err(io::ErrorKind::InvalidInput.into());
    };

    let has_one_writer = mode == WriteMode::Replace;
    let mut temporary = tempfile::Builder::new()
        .prefix(name)
        .rand_bytes(if has_one_writer { 0 } else { 8 })
        .suffix(".tmp")
        .make_in(dir, |temporary| {
            if has_one_writer {
                // If a leftover cannot be removed, creating the file reports it.
                let _ = fs::remove_file(temporary);
            }
            create_private(temporary)
        })?;
    temporary.as_file_mut().write_all(content)?;
    temporary.as_file().sync_all()?;

    match mode {
        WriteMode::Replace | WriteMode::ReplaceShared => temporary.persist(&path)?,
        WriteMode::CreateNew => temporary.persist_noclobber(&path)?,
    };
    sync_dir(dir)
}

/// The temporary name of a file that is written as a stream. Dropping it removes the file.
pub struct PartialFile(PathBuf);

impl PartialFile {
    /// Creates a file with mode 0600. Fails if `path` exists, even as a symbolic link.
    pub fn create(path: PathBuf) -> io::Result<(File, Self)> {
        Ok((create_private(&path)?, Self(path)))
    }

    /// The temporary name.
    pub fn path(&self) -> &Path {
        &self.0
    }

    /// Durably renames the file to `path`, which it replaces. The caller syncs the content first.
    pub fn persist(mut self, path: &Path) -> io::Result<()> {
        fs::rename(&self.0, path)?;
        // Another writer may use the temporary name from now on.
        self.0.clear();
        let parent = path.parent().filter(|dir| !dir.as_os_str().is_empty());
        sync_dir(parent.unwrap_or(Path::new(".")))
    }
}

impl Drop for PartialFile {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.0);
    }
}

fn create_private(path: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.write(true).create_new(true).mode(0o600).open(path)
}

/// Makes creations, renames and removals in `dir` durable.
///
/// # Errors
/// The directory cannot be opened or synced.
pub fn sync_dir(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn every_write_mode_leaves_one_file_with_mode_0600() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("state");
        write_atomically(&path, b"first", WriteMode::CreateNew).unwrap();
        let error = write_atomically(&path, b"second", WriteMode::CreateNew).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::AlreadyExists);
        assert_eq!(fs::read(&path).unwrap(), b"first");

        fs::write(dir.path().join("state.tmp"), "left by a crash").unwrap();
        for (content, mode) in [("a", WriteMode::Replace), ("b", WriteMode::ReplaceShared)] {
            write_atomically(&path, content.as_bytes(), mode).unwrap();
            assert_eq!(fs::read_to_string(&path).unwrap(), content);
            assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
            assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
        }
    }
}
