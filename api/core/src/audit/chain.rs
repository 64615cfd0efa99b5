//! The hash chain: every line of a device ends with its number, the hash of the line before it, and its own hash.
//!
//! `…,"chain":{"number":7,"previous":"<64 hex digits>","hash":"<64 hex digits>"}}`
//!
//! `hash` is the SHA-256 of everything that stands in the line before `,"hash":`. If any of this changes, files that were written before
//! cannot be verified any more.

use std::io::Write as _;

use strongroom_kit::crypto::Sha256;

use super::hash::{HexDigest, to_hex};

/// No line is longer: a record that would be is truncated.
pub(super) const MAX_LINE_BYTES: usize = 4 << 20;

/// Bytes that a line has more than its record, at most.
pub(super) const LINE_OVERHEAD_BYTES: usize = 200;

/// A line, for the next one to follow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ChainLink {
    /// The first has 1.
    pub(super) number: u64,
    pub(super) hash: HexDigest,
}

impl ChainLink {
    /// What a device's very first line follows.
    pub(super) const GENESIS: Self = Self {
        number: 0,
        hash: [b'0'; 64],
    };

    /// Adds the line for `record`, a JSON object, which follows this one.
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

/// What a line says of itself.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct ChainedLine {
    pub(super) number: u64,
    pub(super) previous: HexDigest,
    pub(super) hash: HexDigest,
    /// Whether it is as it was written.
    pub(super) is_intact: bool,
}

impl ChainedLine {
    /// `None`: it is no line of a chain. `text` has no line break.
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

/// The last line in `text` that is whole.
pub(super) fn last_intact_link(text: &[u8]) -> Option<ChainLink> {
    let lines = text
        .rsplit(|byte| *byte == b'\n')
        .filter_map(ChainedLine::parse);
    let mut intact_lines = lines.filter(|line| line.is_intact);
    intact_lines.next().map(|line| line.link())
}
