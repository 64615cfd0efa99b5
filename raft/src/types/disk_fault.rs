//! Classifies the errors of the disk and of RocksDB.
//!
//! Invariant: this is the only code that reads the text of such an error. RocksDB's C interface
//! returns nothing but a message: it has no `errno`, and even `rocksdb::Error::kind` parses the
//! text.

use std::io;

use rustix::io::Errno;

/// The cause of a failed read or write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DiskFault {
    /// Stored bytes fail a checksum or do not parse.
    Corruption,
    /// The device reports `EIO`.
    DeviceError,
    /// RocksDB does not find a table file, its manifest or its options file.
    MissingDatabaseFile,
    /// RocksDB does not find another file or a directory.
    MissingPath,
    DiskFull,
    /// The database has a column family that this version does not know.
    UnknownColumnFamily,
    Other,
}

impl DiskFault {
    /// Whether stored data is lost.
    pub(crate) fn is_damage(self) -> bool {
        matches!(
            self,
            Self::Corruption | Self::DeviceError | Self::MissingDatabaseFile
        )
    }

    /// Text to append to the error's message; empty unless the disk is full.
    pub(crate) fn advice(self) -> &'static str {
        if self == Self::DiskFull {
            "; free up disk space and start the node again: no acknowledged write is lost"
        } else {
            ""
        }
    }

    /// An error with another message that is still classified as this fault.
    pub(crate) fn with_message(self, message: String) -> io::Error {
        io::Error::other(ClassifiedError {
            fault: self,
            message,
        })
    }

    /// Examining the disk afterwards cannot replace this: a failed compaction deletes its output,
    /// which frees space, and a read that failed may succeed when it is repeated.
    fn from_rocksdb_message(message: &str) -> Self {
        let has = |text: &str| message.contains(text);
        if has("Column families not opened") {
            Self::UnknownColumnFamily
        } else if has("Corruption:") {
            Self::Corruption
        } else if has("No such file") && (has(".sst") || has("MANIFEST-") || has("OPTIONS-")) {
            Self::MissingDatabaseFile
        } else if has("Input/output error") {
            Self::DeviceError
        } else if has("No such file") {
            Self::MissingPath
        } else if has("No space left") {
            Self::DiskFull
        } else {
            Self::Other
        }
    }
}

#[derive(Debug, thiserror::Error)]
#[error("{message}")]
struct ClassifiedError {
    fault: DiskFault,
    message: String,
}

impl From<&rocksdb::Error> for DiskFault {
    fn from(error: &rocksdb::Error) -> Self {
        Self::from_rocksdb_message(error.as_ref())
    }
}

impl From<&io::Error> for DiskFault {
    fn from(error: &io::Error) -> Self {
        let inner = error.get_ref();
        if error.kind() == io::ErrorKind::InvalidData {
            Self::Corruption
        } else if error.kind() == io::ErrorKind::StorageFull {
            Self::DiskFull
        } else if Errno::from_io_error(error) == Some(Errno::IO) {
            Self::DeviceError
        } else if let Some(inner) = inner.and_then(|inner| inner.downcast_ref::<rocksdb::Error>()) {
            inner.into()
        } else if let Some(inner) = inner.and_then(|inner| inner.downcast_ref::<io::Error>()) {
            inner.into()
        } else {
            let classified = inner.and_then(|inner| inner.downcast_ref::<ClassifiedError>());
            classified.map_or(Self::Other, |classified| classified.fault)
        }
    }
}

#[cfg(test)]
mod tests {
    use rocksdb::{DB, Options};

    use super::{DiskFault::*, *};

    #[test]
    fn rocksdb_messages_are_classified() {
        for (message, expected) in [
            (
                "IO error: No such file or directory: 000009.sst",
                MissingDatabaseFile,
            ),
            ("IO error: No such file or directory: LOCK", MissingPath),
            ("IO error: 000009.sst: Input/output error", DeviceError),
            ("IO error: No space left on device: 000009.sst", DiskFull),
            ("IO error: 000009.sst: Permission denied", Other),
        ] {
            assert_eq!(DiskFault::from_rocksdb_message(message), expected);
        }
    }

    /// Fails if a new version of RocksDB rewords these messages.
    #[test]
    fn errors_of_the_linked_rocksdb_are_classified() {
        let dir = tempfile::tempdir().unwrap();
        let mut options = Options::default();
        options.create_if_missing(true);
        options.create_missing_column_families(true);
        drop(DB::open_cf(&options, dir.path(), ["newer"]).unwrap());
        let open_fault = || {
            let error = DB::open(&Options::default(), dir.path()).unwrap_err();
            DiskFault::from(&io::Error::other(error))
        };
        assert_eq!(open_fault(), UnknownColumnFamily);

        std::fs::write(dir.path().join("CURRENT"), "no line end").unwrap();
        assert_eq!(open_fault(), Corruption);
    }

    #[test]
    fn io_errors_are_classified_without_their_text() {
        for (error, expected) in [
            (io::Error::from(Errno::IO), DeviceError),
            (io::Error::other(io::Error::from(Errno::NOSPC)), DiskFull),
            (io::Error::other("Corruption: Input/output error"), Other),
            (DeviceError.with_message("reworded".to_owned()), DeviceError),
        ] {
            assert_eq!(DiskFault::from(&error), expected, "{error}");
        }
    }
}
