//! Small files of the data directory, written so that a crash leaves the old or the new content,
//! never a mix.

use std::path::Path;

pub use strongroom_base::files::sync_dir;
use strongroom_base::files::{self, WriteMode};

/// Replaces `dir/name` with `content` (mode 0600). The file is durable on return.
pub fn write_atomically(dir: &Path, name: &str, content: &[u8]) -> std::io::Result<()> {
    files::write_atomically(&dir.join(name), content, WriteMode::Replace)
}

/// Reads `dir/name`. Returns `None` if the file does not exist.
pub(crate) fn read_if_exists(dir: &Path, name: &str) -> std::io::Result<Option<Vec<u8>>> {
    match std::fs::read(dir.join(name)) {
        Ok(content) => Ok(Some(content)),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}
