//! Decodes HCL's numbers, escape sequences and heredocs.
//!
//! Invariant: no buffer is reallocated, because that would leave an unwiped copy of a secret.

use serde_json::Number;
use zeroize::Zeroizing;

pub(super) fn json_number(text: &str) -> Option<Number> {
    serde_json::from_str(text).ok()
}

/// Parses a hexadecimal (`0x1f`) or octal (`017`) integer.
pub(super) fn parse_hex_or_octal(text: &str) -> Option<Number> {
    let unsigned = text.strip_prefix('-').unwrap_or(text);
    let digits = unsigned.strip_prefix('0')?;
    let value = match digits.strip_prefix(['x', 'X']) {
        Some(digits) => parse_radix(digits, 16),
        None => parse_radix(digits, 8),
    };
    let value = i64::try_from(value?).ok()?;
    Some(if unsigned == text { value } else { -value }.into())
}

fn parse_radix(digits: &str, radix: u32) -> Option<u64> {
    // `from_str_radix` would accept a sign.
    if !digits.chars().all(|digit| digit.is_digit(radix)) {
        return None;
    }
    u64::from_str_radix(digits, radix).ok()
}

/// A decoded string literal.
pub(super) struct Unescaped {
    pub(super) text: Zeroizing<String>,
    /// Whether the literal is also valid in JSON.
    pub(super) is_json: bool,
}

/// Decodes the text between two quotes, with the escape sequences of JSON and of Go.
pub(super) fn unescape(quoted: &str) -> Option<Unescaped> {
    let mut bytes = Zeroizing::new(Vec::with_capacity(quoted.len()));
    let mut is_json = !quoted.bytes().any(|byte| byte < b' ');
    let mut rest = quoted;

    while let Some((plain, escape)) = rest.split_once('\\') {
        bytes.extend_from_slice(plain.as_bytes());
        let kind;
        (kind, rest) = escape.split_at_checked(1)?;
        is_json &= "\"\\/bfnrtu".contains(kind);
        match kind {
            "u" | "U" => {
                let character = match kind {
                    "U" => char::from_u32(take_digits(&mut rest, 8, 16)?)?,
                    _ => take_utf16_escape(&mut rest)?,
                };
                bytes.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
            }
            "x" => bytes.push(take_digits(&mut rest, 2, 16)?.try_into().ok()?),
            "0" | "1" | "2" | "3" => {
                rest = escape;
                bytes.push(take_digits(&mut rest, 3, 8)?.try_into().ok()?);
            }
            _ => bytes.push(escaped_byte(kind)?),
        }
    }

    bytes.extend_from_slice(rest.as_bytes());
    let text = str::from_utf8(&bytes).ok()?.to_owned();
    Some(Unescaped {
        text: Zeroizing::new(text),
        is_json,
    })
}

fn escaped_byte(kind: &str) -> Option<u8> {
    Some(match kind {
        "\"" => b'"',
        "\\" => b'\\',
        "/" => b'/',
        "a" => 0x07,
        "b" => 0x08,
        "f" => 0x0c,
        "n" => b'\n',
        "r" => b'\r',
        "t" => b'\t',
        "v" => 0x0b,
        _ => return None,
    })
}

/// Consumes the four digits after `\u`, and a second `\u` escape if they begin a surrogate pair.
fn take_utf16_escape(rest: &mut &str) -> Option<char> {
    let first = take_digits(rest, 4, 16)?;
    char::from_u32(first).or_else(|| {
        *rest = rest.strip_prefix("\\u")?;
        let second = take_digits(rest, 4, 16)?;
        let pair = [u16::try_from(first).ok()?, u16::try_from(second).ok()?];
        char::decode_utf16(pair).next()?.ok()
    })
}

/// Consumes exactly `count` digits.
fn take_digits(rest: &mut &str, count: usize, radix: u32) -> Option<u32> {
    let (digits, after) = rest.split_at_checked(count)?;
    *rest = after;
    parse_radix(digits, radix)?.try_into().ok()
}

/// Parses the heredoc at the start of `text`. Returns its content, and its length in bytes up to
/// the end of the closing marker.
pub(super) fn parse_heredoc(text: &str) -> Result<(Zeroizing<String>, usize), &'static str> {
    let malformed = "a heredoc must begin with `<<MARKER` and a line break";
    let (opening, content) = text.split_once('\n').ok_or(malformed)?;
    let marker = opening.strip_prefix("<<").ok_or(malformed)?.trim_end();
    let indented = marker.strip_prefix('-');
    let marker = indented.unwrap_or(marker);
    let is_in_marker = |character: char| character.is_alphanumeric() || "_-".contains(character);
    if marker.is_empty() || !marker.chars().all(is_in_marker) {
        return Err(malformed);
    }

    let mut len = 0;
    for line in content.split_inclusive('\n') {
        let after = line.trim_start_matches([' ', '\t']).strip_prefix(marker);
        if let Some(after) = after.filter(|after| may_follow_marker(after.trim())) {
            let body = content.get(..len).unwrap_or_default();
            let body = match indented {
                Some(_) => without_indentation(body),
                None => Zeroizing::new(body.to_owned()),
            };
            return Ok((body, opening.len() + 1 + len + line.len() - after.len()));
        }
        len += line.len();
    }
    Err("heredoc not terminated")
}

fn may_follow_marker(rest: &str) -> bool {
    rest.is_empty()
        || rest.starts_with([',', ']', '}', ')', '#'])
        || rest.starts_with("//")
        || rest.starts_with("/*")
}

/// Removes the indentation that all non-empty lines have in common.
fn without_indentation(body: &str) -> Zeroizing<String> {
    let indentation = |line: &str| line.chars().take_while(|c| c.is_whitespace()).count();
    let lines = body.lines().filter(|line| !line.is_empty());
    let Some(common @ 1..) = lines.map(indentation).min() else {
        return Zeroizing::new(body.to_owned());
    };
    let mut text = Zeroizing::new(String::with_capacity(body.len()));
    for line in body.lines() {
        text.extend(line.chars().skip(common));
        text.push('\n');
    }
    text
}
