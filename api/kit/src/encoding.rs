//! Text encodings of bytes.
//!
//! Base64 is decoded as clients send it: files and the `base64` command add line breaks, and YAML
//! blocks indent the lines.

use base64::{
    Engine as _, alphabet,
    engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig},
};
use zeroize::Zeroizing;

/// Ignores the unused bits of the last character, like Go's decoder, which Vault uses.
const CONFIG: GeneralPurposeConfig =
    GeneralPurposeConfig::new().with_decode_allow_trailing_bits(true);
const STANDARD: GeneralPurpose = GeneralPurpose::new(&alphabet::STANDARD, CONFIG);
const URL_SAFE: GeneralPurpose = GeneralPurpose::new(
    &alphabet::URL_SAFE,
    CONFIG.with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// The input is not valid base64. The message is Vault's and quotes none of the input.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("illegal base64 data at input byte {offset}")]
pub struct InvalidBase64 {
    offset: usize,
}

/// Decodes standard base64 with padding. White space is ignored around each line, but not inside
/// one: `a b` is more likely a plaintext that the client forgot to encode.
pub fn base64(text: &str) -> Result<Zeroizing<Vec<u8>>, InvalidBase64> {
    decode(&STANDARD, b"+/=", text)
}

/// Like [`base64()`], for the URL-safe alphabet, with or without padding.
pub fn base64_url(text: &str) -> Result<Zeroizing<Vec<u8>>, InvalidBase64> {
    decode(&URL_SAFE, b"-_=", text)
}

/// Formats bytes as `aa:bb:…`, as Vault does for serial numbers and key IDs.
#[must_use]
pub fn colon_hex(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len() * 3);
    for byte in bytes {
        if !text.is_empty() {
            text.push(':');
        }
        text.push_str(&hex::encode([*byte]));
    }
    text
}

/// Strips a byte order mark and surrounding white space from a token or key that was read from a
/// file.
#[must_use]
pub fn trimmed(text: &str) -> &str {
    text.trim_start_matches('\u{feff}').trim()
}

fn decode(
    engine: &GeneralPurpose,
    symbols: &[u8],
    text: &str,
) -> Result<Zeroizing<Vec<u8>>, InvalidBase64> {
    // Both buffers are preallocated, because a reallocation would leave an unwiped copy behind.
    let mut bytes = Zeroizing::new(Vec::with_capacity(base64::decoded_len_estimate(text.len())));
    if engine.decode_vec(text, &mut bytes).is_ok() {
        return Ok(bytes);
    }

    let mut joined = Zeroizing::new(String::with_capacity(text.len()));
    joined.extend(trimmed(text).split(['\r', '\n']).map(str::trim_ascii));
    bytes.clear();
    engine.decode_vec(&*joined, &mut bytes).map_err(|_| {
        let is_legal = |byte: u8| {
            byte.is_ascii_alphanumeric() || symbols.contains(&byte) || b"\r\n".contains(&byte)
        };
        let offset = text.bytes().position(|byte| !is_legal(byte));
        InvalidBase64 {
            offset: offset.unwrap_or(text.len()),
        }
    })?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn white_space_around_lines_is_ignored() {
        for text in [
            "aGVsbG8=",
            "aGVsbG8=\n",
            "\u{feff}aGVs\r\n  bG8= \r\n",
            "aGVsbG9=",
        ] {
            assert_eq!(base64(text).unwrap().as_slice(), b"hello", "{text:?}");
        }
        for text in ["-_8", "-_8=\n"] {
            assert_eq!(base64_url(text).unwrap().as_slice(), [0xfb, 0xff]);
        }
        assert!(base64("").unwrap().is_empty());
    }

    #[test]
    fn an_error_has_the_position_and_not_the_text() {
        for (text, at) in [
            ("some word", 4),
            ("aGVs\nb!8=", 6),
            ("aGVsbG8", 7),
            ("-_8=", 0),
        ] {
            assert_eq!(base64(text), Err(InvalidBase64 { offset: at }), "{text:?}");
        }
    }
}
