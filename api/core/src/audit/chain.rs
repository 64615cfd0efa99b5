//! The hash chain: every line of a device ends with its number, the hash of the line before it, and
//! its own hash.
//!
//! `…,"chain":{"number":7,"previous":"<64 hex digits>","hash":"<64 hex digits>"}}`
//!
//! `hash` is the SHA-256 of everything in the line before `,"hash":`; no key is involved. If this
//! format changes, existing files can no longer be verified.

use std::io::Write as _;

use strongroom_kit::crypto::Sha256;

use super::hash::{HexDigest, to_hex};

/// Maximum length of a line. A record that would exceed it is truncated.
pub(super) const MAX_LINE_BYTES: usize = 4 << 20;

/// Upper bound on the bytes that a line adds to its record.
pub(super) const LINE_OVERHEAD_BYTES: usize = 200;

/// The number and hash of a line, to which the next line is chained.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct ChainLink {
    /// Starts at 1.
    pub(super) number: u64,
    pub(super) hash: HexDigest,
}

impl ChainLink {
    /// The predecessor of a device's first line.
    pub(super) const GENESIS: Self = Self {
        number: 0,
        hash: [b'0'; 64],
    };

    /// Appends the line for `record`, a JSON object, after this link, and returns the new link.
    pub(super) fn append(&self, record: &[u8], lines: &mut Vec<u8>) -> Self {
        let start = lines.len();
        let number = self.number.saturating_add(1);
        lines.extend_from_slice(record.strip_suffix(b"}").unwrap_or(record));
        // Writing to a `Vec` cannot fail.
        let _ = write!(lines, r#","chain":{{"number":{number},"previous":""#);
        lines.extend_from_slice(&self.hash);
        lines.push(b'"');
        let hash = sha256_hex(lines.get(start..).unwrap_or_default());
        lines.extend_from_slice(br#","hash":""#);
        lines.extend_from_slice(&hash);
        lines.extend_from_slice(b"\"}}\n");
        Self { number, hash }
    }
}

fn sha256_hex(text: &[u8]) -> HexDigest {
    to_hex(&Sha256::digest(text))
}

/// The chain fields parsed from a line.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct ChainedLine {
    pub(super) number: u64,
    pub(super) previous: HexDigest,
    pub(super) hash: HexDigest,
    /// Whether `hash` matches the line's content.
    pub(super) is_intact: bool,
}

impl ChainedLine {
    /// Returns `None` if `text`, a line without its line break, has no chain fields.
    pub(super) fn parse(text: &[u8]) -> Option<Self> {
        let (before, hash) = split_trailing_digest(text.strip_suffix(b"\"}}")?)?;
        let hashed = before.strip_suffix(b",\"hash\":\"")?;
        let (before, previous) = split_trailing_digest(hashed.strip_suffix(b"\"")?)?;
        let before = before.strip_suffix(b",\"previous\":\"")?;
        let colon = memchr::memrchr(b':', before)?;
        let (before, number) = before.split_at_checked(colon + 1)?;
        before.strip_suffix(b",\"chain\":{\"number\":")?;
        Some(Self {
            number: std::str::from_utf8(number).ok()?.parse().ok()?,
            previous,
            hash,
            is_intact: sha256_hex(hashed) == hash,
        })
    }

    pub(super) fn link(&self) -> ChainLink {
        ChainLink {
            number: self.number,
            hash: self.hash,
        }
    }
}

fn split_trailing_digest(text: &[u8]) -> Option<(&[u8], HexDigest)> {
    let (before, digits) = text.split_last_chunk()?;
    Some((before, *digits))
}

/// The link of the last intact line in `text`.
pub(super) fn last_intact_link(text: &[u8]) -> Option<ChainLink> {
    let lines = text
        .rsplit(|byte| *byte == b'\n')
        .filter_map(ChainedLine::parse);
    let mut intact_lines = lines.filter(|line| line.is_intact);
    intact_lines.next().map(|line| line.link())
}
