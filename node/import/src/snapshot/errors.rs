//! The errors for a snapshot file that cannot be read.

use std::io;

use crate::ImportError;

pub(super) fn damaged_snapshot(reason: &str) -> ImportError {
    ImportError::Damaged(format!("the snapshot is truncated or damaged: {reason}"))
}

/// Converts a read error. Only the operating system's messages are shown, because a decoder's may
/// quote the file.
pub(super) fn from_read_error(error: io::Error) -> ImportError {
    if error.raw_os_error().is_some() {
        ImportError::Io(format!("the snapshot cannot be read: {error}"))
    } else if error.kind() == io::ErrorKind::UnexpectedEof {
        damaged_snapshot("it ends too early")
    } else {
        damaged_snapshot("it cannot be unpacked, or a checksum does not match")
    }
}
