//! `operator raft snapshot save`, and the file that it writes.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, Write as _},
    os::unix::fs::FileTypeExt as _,
    path::{Path, PathBuf},
};

use clap::Args;
use strongroom_backup::snapshot::archive;
use strongroom_base::{errors::format_chain, files::PartialFile};

use crate::{CliError, CommandContext, options::RunCommand};

pub(super) const SNAPSHOT_PATH: &str = "sys/storage/raft/snapshot";

/// `operator raft snapshot save`.
#[derive(Args)]
pub struct SnapshotSaveCommand {
    /// Save this node's local data, without a leader or quorum. Recent writes may be missing.
    #[arg(long)]
    stale: bool,
    /// Snapshot file.
    file: PathBuf,
}

impl RunCommand for SnapshotSaveCommand {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        let mut api = cx.api()?;
        if self.stale {
            api.allow_stale_reads();
        }
        let snapshot_error =
            |reason: String| CliError::Remote(format!("Error taking the snapshot: {reason}"));
        if api.preview_only {
            // For `-output-curl-string` and `-output-policy`: return their text without creating
            // the output file.
            return match api.get(SNAPSHOT_PATH) {
                Ok(_) => Ok(()),
                Err(error) => Err(error.with_context("")),
            };
        }

        let mut output = SnapshotOutputFile::open(&self.file)
            .map_err(|error| snapshot_error(error.to_string()))?;
        api.download(SNAPSHOT_PATH, &mut output.file)
            .map_err(|error| error.with_context("Error taking the snapshot"))?;
        output
            .commit()
            .map_err(|error| snapshot_error(error.to_string()))
    }
}

/// The destination of a snapshot. A regular file is written as a new `NAME.part` with mode 0600,
/// and renamed when it is complete; a character device, FIFO or socket is written directly.
pub struct SnapshotOutputFile {
    pub file: File,
    partial: Option<PartialFile>,
    path: PathBuf,
}

impl SnapshotOutputFile {
    pub fn open(path: &Path) -> io::Result<Self> {
        let is_special = fs::metadata(path).is_ok_and(|metadata| {
            let kind = metadata.file_type();
            kind.is_char_device() || kind.is_fifo() || kind.is_socket()
        });
        if is_special {
            return Ok(Self {
                file: OpenOptions::new().write(true).open(path)?,
                partial: None,
                path: path.to_owned(),
            });
        }

        let mut name = path
            .file_name()
            .ok_or_else(|| io::Error::other(format!("{} is not a file", path.display())))?
            .to_owned();
        name.push(".part");
        let partial_path = path.with_file_name(name);
        // Always create a new file: an existing one would keep its owner and permissions, and a
        // symlink would be followed.
        if let Err(error) = fs::remove_file(&partial_path)
            && error.kind() != io::ErrorKind::NotFound
        {
            return Err(error);
        }
        let (file, partial) = PartialFile::create(partial_path)?;
        Ok(Self {
            file,
            partial: Some(partial),
            path: path.to_owned(),
        })
    }

    /// Verifies the written snapshot, syncs it and renames it to its final name. A special file is
    /// only flushed.
    pub fn commit(mut self) -> io::Result<()> {
        self.file.flush()?;
        let Some(partial) = self.partial else {
            return Ok(());
        };

        let written = File::open(partial.path())?;
        archive::read(written, |_, _| Ok(())).map_err(|error| {
            io::Error::other(format!(
                "incomplete snapshot, the file was discarded: {}",
                format_chain(&error)
            ))
        })?;

        self.file.sync_all()?;
        partial.persist(&self.path)
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt as _, symlink};

    use super::*;

    #[test]
    fn a_leftover_partial_file_is_replaced_by_a_private_one() {
        let dir = tempfile::tempdir().unwrap();
        let (path, partial) = (dir.path().join("a.snap"), dir.path().join("a.snap.part"));
        fs::write(&partial, "leftover").unwrap();
        fs::set_permissions(&partial, fs::Permissions::from_mode(0o666)).unwrap();

        let _output = SnapshotOutputFile::open(&path).unwrap();
        let metadata = fs::metadata(&partial).unwrap();
        assert_eq!(metadata.permissions().mode() & 0o777, 0o600);
        assert_eq!(metadata.len(), 0);
    }

    #[test]
    fn a_symlink_in_place_of_the_partial_file_is_not_followed() {
        let dir = tempfile::tempdir().unwrap();
        let (path, partial) = (dir.path().join("a.snap"), dir.path().join("a.snap.part"));
        let target = dir.path().join("target");
        fs::write(&target, "untouched").unwrap();
        symlink(&target, &partial).unwrap();

        let mut output = SnapshotOutputFile::open(&path).unwrap();
        output.file.write_all(b"snapshot").unwrap();
        assert!(fs::symlink_metadata(&partial).unwrap().is_file());
        assert_eq!(fs::read_to_string(&target).unwrap(), "untouched");
    }
}
