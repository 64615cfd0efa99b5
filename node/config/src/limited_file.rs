//! Reads a file with a size limit. An oversized file is an error, and is never truncated.

use std::{
    fs::File,
    io::{self, ErrorKind, Read as _},
    path::Path,
};

use strongroom_base::{
    files::redirected,
    limited_input::{format_limit, limit_input},
};
use zeroize::Zeroizing;

/// Large enough for any key: growing the buffer would leave copies that are not zeroized.
const INITIAL_CAPACITY: usize = 64 << 10;

/// Why a file is unusable. The message continues a sentence that starts with the file's name, and
/// includes the cause, because a diagnostic is a single message.
#[derive(Debug, thiserror::Error)]
pub enum FileError {
    #[error("cannot be read: {0}")]
    Read(#[source] io::Error),
    #[error("is larger than {}", format_limit(*max_bytes))]
    TooLarge { max_bytes: u64 },
    #[error("is not UTF-8 text")]
    NotText,
    #[error("contains no {0}")]
    Lacks(&'static str),
}

/// Reads the file at `path`, which may have up to `max_bytes`, a whole number of KiB.
pub(crate) fn read_limited_file(
    path: &Path,
    max_bytes: u64,
) -> Result<Zeroizing<Vec<u8>>, FileError> {
    let mut bytes = Zeroizing::new(Vec::with_capacity(INITIAL_CAPACITY));
    match File::open(redirected(path))
        .and_then(|file| limit_input(file, max_bytes).read_to_end(&mut bytes))
    {
        Ok(_) => Ok(bytes),
        Err(error) if error.kind() == ErrorKind::FileTooLarge => {
            Err(FileError::TooLarge { max_bytes })
        }
        Err(error) => Err(FileError::Read(error)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_may_reach_the_limit_but_not_exceed_it() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for (limit, want) in [
            (4 << 10, "is larger than 4 KiB"),
            (1 << 20, "is larger than 1 MiB"),
        ] {
            file.as_file().set_len(limit).unwrap();
            let bytes = read_limited_file(file.path(), limit).unwrap();
            assert_eq!(bytes.len() as u64, limit);
            file.as_file().set_len(limit + 1).unwrap();
            let error = read_limited_file(file.path(), limit).err().unwrap();
            assert_eq!(error.to_string(), want);
        }
    }
}
