//! Reads text from files and standard input.

use std::{
    fs::File,
    io::{self, Read},
    path::Path,
};

use strongroom_base::limited_input::limit_input;
use zeroize::Zeroizing;

/// Maximum size of a file with keys, certificates or credentials.
pub(crate) const MAX_KEY_FILE_BYTES: u64 = 1 << 20;

/// Reads at most `max_bytes` of UTF-8 that must stay unchanged, such as the value of `key=@file`.
pub(crate) fn read_exact_text(input: impl Read, max_bytes: u64) -> io::Result<String> {
    let mut bytes = Zeroizing::new(Vec::new());
    limit_input(input, max_bytes).read_to_end(&mut bytes)?;
    reject_utf16(&bytes)?;
    let text = str::from_utf8(&bytes)
        .map_err(|_| io::Error::new(io::ErrorKind::InvalidData, "the text is not valid UTF-8"))?;
    Ok(text.to_owned())
}

/// Reads text that is parsed, such as a policy or a token, and removes its byte order mark.
pub(crate) fn read_text(input: impl Read, max_bytes: u64) -> io::Result<Zeroizing<String>> {
    let text = Zeroizing::new(read_exact_text(input, max_bytes)?);
    Ok(without_byte_order_mark(&text))
}

/// Like [`read_text`], for a file.
pub(crate) fn read_text_file(
    path: impl AsRef<Path>,
    max_bytes: u64,
) -> io::Result<Zeroizing<String>> {
    read_text(File::open(path)?, max_bytes)
}

pub(crate) fn without_byte_order_mark(text: &str) -> Zeroizing<String> {
    Zeroizing::new(text.trim_start_matches('\u{feff}').to_owned())
}

/// Recognizes UTF-16, which Windows PowerShell writes by default, by its byte order mark.
pub(crate) fn reject_utf16(bytes: &[u8]) -> io::Result<()> {
    if matches!(bytes, [0xff, 0xfe, ..] | [0xfe, 0xff, ..]) {
        let reason = "the text is UTF-16; save it as UTF-8";
        return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
    }
    Ok(())
}
