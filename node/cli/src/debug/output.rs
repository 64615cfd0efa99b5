//! Writes a support bundle: a tar.gz file or a directory, readable by its owner only.

use std::{
    fs::{self, DirBuilder, File, OpenOptions},
    io::{self, Write as _},
    os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
};

use flate2::{Compression, write::GzEncoder};
use strongroom_base::clock;

use crate::CliError;

pub(super) struct DebugBundleWriter {
    path: PathBuf,
    /// `None` for a directory.
    archive: Option<File>,
}

impl DebugBundleWriter {
    /// Creates the file or directory immediately, so that a bad path is reported before the
    /// capture. Never overwrites an existing path.
    pub(super) fn create(mut path: PathBuf, compress: bool) -> Result<Self, CliError> {
        if compress && archive_stem(&path).is_none() {
            path.as_mut_os_string().push(".tar.gz");
        }
        let created = if compress {
            create_file(&path).map(Some)
        } else {
            DirBuilder::new().mode(0o700).create(&path).map(|()| None)
        };
        let archive = created.map_err(|error| write_error(&path, &error))?;
        Ok(Self { path, archive })
    }

    /// Writes each pair of file name and content, and returns the path of the bundle.
    pub(super) fn write(
        self,
        mut files: impl Iterator<Item = (&'static str, String)>,
    ) -> Result<PathBuf, CliError> {
        let path = self.path;
        let written = match self.archive {
            Some(file) => {
                let folder = archive_stem(&path).unwrap_or("strongroom-debug");
                write_archive(file, folder, files).inspect_err(|_| {
                    // The write error is reported, not a failure to clean up.
                    let _ = fs::remove_file(&path);
                })
            }
            None => files.try_for_each(|(name, content)| {
                create_file(&path.join(name))?.write_all(content.as_bytes())
            }),
        };
        written.map_err(|error| write_error(&path, &error))?;
        Ok(path)
    }
}

/// The file name without `.tar.gz` or `.tgz`; `None` if it has neither extension.
fn archive_stem(path: &Path) -> Option<&str> {
    let name = path.file_name()?.to_str()?;
    name.strip_suffix(".tar.gz")
        .or_else(|| name.strip_suffix(".tgz"))
}

fn create_file(path: &Path) -> io::Result<File> {
    OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)
}

fn write_archive(
    file: File,
    folder: &str,
    files: impl Iterator<Item = (&'static str, String)>,
) -> io::Result<()> {
    let mut tar = tar::Builder::new(GzEncoder::new(file, Compression::default()));
    for (name, content) in files {
        let mut header = tar::Header::new_gnu();
        header.set_size(content.len() as u64);
        header.set_mode(0o600);
        header.set_mtime(clock::now_ms() / 1000);
        tar.append_data(
            &mut header,
            Path::new(folder).join(name),
            content.as_bytes(),
        )?;
    }
    tar.into_inner()?.finish()?.sync_all()
}

fn write_error(path: &Path, error: &io::Error) -> CliError {
    CliError::Local(format!(
        "Error writing the bundle {}: {error}",
        path.display()
    ))
}
