//! Reads PGP public keys from files, and converts them to the form that servers expect: the binary
//! key in base64.

use std::{fs, io::Read as _, path::Path};

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use strongroom_base::limited_input::limit_input;
use strongroom_kit::encoding;

use super::{
    CliError,
    text_input::{MAX_KEY_FILE_BYTES, reject_utf16},
};

/// Reads the key in each of `files`, in order.
pub(crate) fn read_public_keys(files: &[String]) -> Result<Vec<String>, CliError> {
    files.iter().map(|file| read_public_key(file)).collect()
}

/// Reads a binary, ASCII-armored or base64 key from `file`, and returns it in base64.
pub(crate) fn read_public_key(file: &str) -> Result<String, CliError> {
    let key_error =
        |reason: &str| CliError::Local(format!("Error reading the PGP key {file}: {reason}"));
    if let Some(name) = file.strip_prefix("keybase:") {
        return Err(CliError::Local(format!(
            "Keybase lookups are not supported. Get the public key from {name}, \
             verify its fingerprint with {name}, and pass it as a file"
        )));
    }

    let mut content = Vec::new();
    let opened = fs::File::open(Path::new(file));
    opened
        .and_then(|opened| limit_input(opened, MAX_KEY_FILE_BYTES).read_to_end(&mut content))
        .and_then(|_| reject_utf16(&content))
        .map_err(|error| key_error(&error.to_string()))?;

    let Ok(text) = std::str::from_utf8(&content) else {
        return Ok(BASE64.encode(content));
    };
    let text = encoding::trimmed(text);
    let encoded = if text.starts_with("-----BEGIN") {
        armored_body(text).ok_or_else(|| key_error("it is not an ASCII-armored public key"))?
    } else {
        text.split_whitespace().collect()
    };
    match encoding::base64(&encoded) {
        Ok(key) if !key.is_empty() => Ok(BASE64.encode(&*key)),
        Ok(_) | Err(_) => Err(key_error("expected a binary, ASCII-armored or base64 key")),
    }
}

/// The base64 data of an ASCII-armored key, between the headers and the checksum.
fn armored_body(text: &str) -> Option<String> {
    let (_, inside) = text.split_once("-----BEGIN PGP PUBLIC KEY BLOCK-----")?;
    let (inside, _) = inside.split_once("-----END")?;
    // Only a header has a colon.
    let lines = inside
        .split(['\r', '\n'])
        .filter(|line| !line.contains(':'))
        .map(str::trim)
        .take_while(|line| !line.starts_with('='));
    Some(lines.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_the_same_in_every_form() {
        let dir = tempfile::tempdir().unwrap();
        let key = vec![0x99_u8; 100];
        let encoded = BASE64.encode(&key);
        let (first, second) = encoded.split_at(64);
        let armored = format!(
            "-----BEGIN PGP PUBLIC KEY BLOCK-----\nVersion: x\n\n{first}\n{second}\n=abcd\n-----END PGP PUBLIC KEY BLOCK-----\n"
        );
        for (name, content, wanted) in [
            ("binary", key, Some(())),
            (
                "base64",
                format!("{first}\n{second}\n").into_bytes(),
                Some(()),
            ),
            ("armored", armored.clone().into_bytes(), Some(())),
            (
                "marked",
                format!("\u{feff}{armored}").into_bytes(),
                Some(()),
            ),
            ("cr", armored.replace('\n', "\r").into_bytes(), Some(())),
            ("crlf", armored.replace('\n', "\r\n").into_bytes(), Some(())),
            ("utf-16", b"\xff\xfe-\0".to_vec(), None),
            ("cut", armored.as_bytes()[..90].to_vec(), None),
            ("text", b"my key".to_vec(), None),
            ("empty", Vec::new(), None),
        ] {
            let file = dir.path().join(name);
            fs::write(&file, content).unwrap();
            let read = read_public_key(file.to_str().unwrap()).ok();
            assert_eq!(read, wanted.map(|()| encoded.clone()), "{name}");
        }
        assert!(
            read_public_key("keybase:somebody").is_err() && read_public_key("/nowhere").is_err()
        );
    }

    #[test]
    fn an_oversized_key_is_rejected() {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, vec![0x99_u8; (1 << 20) + 1]).unwrap();
        let error = read_public_key(file.path().to_str().unwrap())
            .err()
            .unwrap();
        assert!(
            matches!(&error, CliError::Local(message) if message.ends_with("limit of 1 MiB")),
            "{error:?}"
        );
    }
}
