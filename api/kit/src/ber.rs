//! Checks the lengths in ASN.1 (BER or DER) from outside, before a parser sees it.
//!
//! `yasna` adds the length of what it skips to its position unchecked: a huge one has it panic, or go back and loop for ever.

const MAX_DEPTH: usize = 32;
const CONSTRUCTED: u8 = 0x20;
const LONG_TAG: u8 = 0x1f;

/// Whether every value, at any depth, has a tag of one byte and a definite length, and ends inside of what holds it.
#[must_use]
pub fn lengths_fit(encoded: &[u8]) -> bool {
    check_lengths(encoded, MAX_DEPTH).is_some()
}

fn check_lengths(mut rest: &[u8], depth: usize) -> Option<()> {
    while !rest.is_empty() {
        let (&[tag, first_length_byte], after) = rest.split_first_chunk()?;
        if tag & LONG_TAG == LONG_TAG {
            return None;
        }
        let (length, after) = match first_length_byte {
            ..0x80 => (usize::from(first_length_byte), after),
            0x80 => return None,
            _ => {
                let (digits, after) =
                    after.split_at_checked(usize::from(first_length_byte & 0x7f))?;
                let add =
                    |sum: usize, digit: &u8| Some(sum.checked_mul(256)? | usize::from(*digit));
                (digits.iter().try_fold(0, add)?, after)
            }
        };
        let (contents, after) = after.split_at_checked(length)?;
        if tag & CONSTRUCTED != 0 {
            check_lengths(contents, depth.checked_sub(1)?)?;
        }
        rest = after;
    }
    Some(())
}
