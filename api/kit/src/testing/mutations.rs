//! Generates corrupted copies of a valid message, for parser tests. Random bytes would rarely get
//! past the first syntax check.

/// Bytes that change the structure of DER, JSON or a JWS.
const STRUCTURAL_BYTES: &[u8] = b"\x00\x01\x30\x7f\x80\x81\x84\x88\xff\"\\.,[{";

/// Every copy of `valid` with one change: truncated, or with one byte removed, duplicated, flipped
/// in one bit, or replaced.
pub fn mutations(valid: &[u8]) -> impl Iterator<Item = Vec<u8>> {
    valid.iter().enumerate().flat_map(move |(index, &byte)| {
        let replace_with = move |bytes: &[u8]| {
            let mut copy = valid.to_vec();
            copy.splice(index..=index, bytes.iter().copied());
            copy
        };
        let truncated = valid.iter().take(index).copied().collect();
        let flipped = (0..8).map(move |bit| byte ^ (1 << bit));
        let replaced = flipped
            .chain(STRUCTURAL_BYTES.iter().copied())
            .filter(move |other| *other != byte)
            .map(move |other| replace_with(&[other]));
        [truncated, replace_with(&[]), replace_with(&[byte, byte])]
            .into_iter()
            .chain(replaced)
    })
}
