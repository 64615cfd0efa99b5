//! The errors for a snapshot file that cannot be read.

use std::io;

use crate::Error;

pub(super) fn damaged(why: &str) -> Error {
    Error::Damaged(format!("the snapshot is truncated or damaged: {why}"))
}

/// Only the operating system's text is shown: a decoder's may quote the file.
pub(super) fn unreadable(error: io::Error) -> Error {
    if error.raw_os_error().is_some() {
        Error::Io(format!("the snapshot cannot be read: {error}"))
    } else if error.kind() == io::ErrorKind::UnexpectedEof {
        damaged("it ends too early")
    } else {
        damaged("it cannot be unpacked, or a checksum does not match")
    }
}
