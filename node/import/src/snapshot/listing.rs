//! Lists the directory of a `storage "file"`, where the record `a/b` is the file `a/_b`. Like the
//! source, it follows symbolic links.

use std::{
    collections::{BTreeMap, BTreeSet, HashSet},
    fs::{self, Metadata},
    io,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use super::state::IndexBudget;
use crate::ImportError;

/// The properties of a file that change when it is written or replaced.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct FileStamp {
    pub(super) len: u64,
    inode: u64,
    changed: (i64, i64),
}

/// The files below a directory, by relative path.
#[derive(Default)]
pub(super) struct StorageListing {
    pub(super) records: BTreeMap<PathBuf, FileStamp>,
    /// The files that the source never reads.
    pub(super) others: BTreeSet<PathBuf>,
}

impl StorageListing {
    pub(super) fn read(root: &Path) -> Result<Self, ImportError> {
        let mut listing = Self::default();
        let mut budget = IndexBudget::default();
        let mut seen_folders = HashSet::new();
        let mut unvisited = vec![PathBuf::new()];
        while let Some(folder) = unvisited.pop() {
            let failed = |error| file_error(&Path::new(".").join(&folder), &error);
            for entry in fs::read_dir(root.join(&folder)).map_err(failed)? {
                let name = entry.map_err(failed)?.file_name();
                let file = folder.join(&name);
                budget.add(file.as_os_str().len())?;
                if belongs_to_volume(&file) {
                    continue;
                }

                let metadata = follow_links(root, &file)?;
                if metadata.is_dir() {
                    if !seen_folders.insert((metadata.dev(), metadata.ino())) {
                        return Err(bad_file(&file, "is reached twice: remove the link to it"));
                    }
                    unvisited.push(file);
                } else if !name.as_encoded_bytes().starts_with(b"_") {
                    listing.others.insert(file);
                } else if metadata.is_file() {
                    let stamp = FileStamp {
                        len: metadata.len(),
                        inode: metadata.ino(),
                        changed: (metadata.ctime(), metadata.ctime_nsec()),
                    };
                    listing.records.insert(file, stamp);
                } else {
                    return Err(bad_file(&file, "is not a regular file"));
                }
            }
        }
        Ok(listing)
    }

    /// Fails if a record was written or deleted since this listing was read.
    pub(super) fn require_unchanged(&self, root: &Path) -> Result<(), ImportError> {
        if Self::read(root)?.records == self.records {
            Ok(())
        } else {
            Err(directory_changed())
        }
    }
}

/// Whether `file` is what a file system keeps at the top of a volume, such as `.snapshot`.
fn belongs_to_volume(file: &Path) -> bool {
    let path = file.as_os_str().as_encoded_bytes();
    path.starts_with(b".") || path == b"lost+found"
}

fn follow_links(root: &Path, file: &Path) -> Result<Metadata, ImportError> {
    let path = root.join(file);
    fs::metadata(&path).map_err(|error| {
        if path.is_symlink() {
            bad_file(file, &format!("is a link that cannot be followed: {error}"))
        } else {
            file_error(file, &error)
        }
    })
}

fn directory_changed() -> ImportError {
    ImportError::Io(
        "the directory changed while it was read: stop the source, or import a snapshot of its \
         volume"
            .to_owned(),
    )
}

/// Converts an error in reading a file that was just listed.
pub(super) fn file_error(file: &Path, error: &io::Error) -> ImportError {
    if error.kind() == io::ErrorKind::NotFound {
        return directory_changed();
    }
    ImportError::Io(format!("{file:?} cannot be read: {error}"))
}

pub(super) fn bad_file(file: &Path, problem: &str) -> ImportError {
    ImportError::Damaged(format!("{file:?} {problem}"))
}
