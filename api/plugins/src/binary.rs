//! A plugin's file, and its checksum.
//!
//! The file is opened once, and that descriptor is both hashed and executed, so replacing the file
//! in between changes nothing. Writing to it does, until the kernel forbids that for a running
//! program. So a new process gets no data before [`Binary::check_unchanged`] has passed.

use std::{
    fs::File,
    io,
    os::unix::fs::{FileExt as _, MetadataExt as _},
    path::{Path, PathBuf},
    sync::Arc,
};

use sha2::{Digest as _, Sha256};

use crate::error::PluginError;

/// Changes whenever a file is replaced or written: device, inode, size, and the inode's change time.
pub(crate) type FileVersion = (u64, u64, u64, i64, i64);

/// A plugin's open file.
pub(crate) struct Binary {
    pub(crate) file: File,
    pub(crate) path: PathBuf,
    pub(crate) version: FileVersion,
}

fn unreadable(path: &Path) -> impl FnOnce(io::Error) -> PluginError + use<> {
    let path = path.to_owned();
    move |error| PluginError::Unreadable {
        path,
        source: Arc::new(error),
    }
}

fn version_of(file: &File) -> io::Result<FileVersion> {
    let it = file.metadata()?;
    Ok((it.dev(), it.ino(), it.size(), it.ctime(), it.ctime_nsec()))
}

impl Binary {
    /// Opens `command`, which must be inside `directory` after following symbolic links.
    pub(crate) fn open(directory: &Path, command: &str) -> Result<Self, PluginError> {
        let directory = directory.canonicalize().map_err(unreadable(directory))?;
        let path = directory.join(command);
        let target = path.canonicalize().map_err(unreadable(&path))?;
        let metadata = target.metadata().map_err(unreadable(&path))?;
        if !target.starts_with(&directory) || !metadata.is_file() || metadata.mode() & 0o111 == 0 {
            return Err(PluginError::NotExecutable(path));
        }
        let file = File::open(&target).map_err(unreadable(&path))?;
        let version = version_of(&file).map_err(unreadable(&path))?;
        Ok(Self {
            file,
            path,
            version,
        })
    }

    /// The SHA-256 in lower-case hex. It blocks.
    pub(crate) fn sha256(&self) -> Result<String, PluginError> {
        let mut hasher = Sha256::new();
        let mut buffer = vec![0; 1 << 16];
        let mut offset = 0;
        loop {
            let read = self.file.read_at(&mut buffer, offset);
            let length = read.map_err(unreadable(&self.path))?;
            if length == 0 {
                return Ok(hex::encode(hasher.finalize()));
            }
            hasher.update(buffer.get(..length).unwrap_or_default());
            offset += length as u64;
        }
    }

    /// Fails if the file was written since it was opened.
    pub(crate) fn check_unchanged(&self) -> Result<(), PluginError> {
        if version_of(&self.file).map_err(unreadable(&self.path))? != self.version {
            return Err(PluginError::Checksum(self.path.clone()));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::{
        fs::{self, Permissions},
        os::unix::fs::{PermissionsExt as _, symlink},
    };

    use super::*;

    #[test]
    fn only_executable_files_inside_the_directory_open_and_a_write_is_noticed() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path();
        fs::write(root.join("plugin"), "abc").unwrap();
        symlink("/bin/sh", root.join("outside")).unwrap();
        symlink("plugin", root.join("inside")).unwrap();
        for command in ["plugin", "outside", "."] {
            let opened = Binary::open(root, command);
            assert!(matches!(opened, Err(PluginError::NotExecutable(_))));
        }

        fs::set_permissions(root.join("plugin"), Permissions::from_mode(0o755)).unwrap();
        let binary = Binary::open(root, "inside").unwrap();
        assert!(binary.sha256().unwrap().starts_with("ba7816bf8f01cfea"));
        assert!(binary.check_unchanged().is_ok());
        fs::write(root.join("plugin"), "abcd").unwrap();
        assert!(binary.check_unchanged().is_err());
    }
}
