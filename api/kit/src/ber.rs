//! Validates the lengths in untrusted ASN.1 (BER or DER) before it is parsed.
//!
//! The `yasna` parser adds the length of a skipped value to its position without an overflow check.
//! A huge length makes it panic, or move backwards and loop forever.

const MAX_DEPTH: usize = 32;
const CONSTRUCTED: u8 = 0x20;
const LONG_TAG: u8 = 0x1f;

/// Whether every value, at any depth, has a one-byte tag and a definite length, and ends inside its
/// enclosing value.
#[must_use]
pub fn lengths_fit(encoded: &[u8]) -> bool {
    check_lengths(encoded, MAX_DEPTH).is_some()
}

/// `remaining_depth` is the number of nesting levels that are still allowed.
fn check_lengths(mut rest: &[u8], remaining_depth: usize) -> Option<()> {
    while !rest.is_empty() {
        let (&[tag, first_length_byte], after) = rest.split_first_chunk()?;
        if tag & LONG_TAG == LONG_TAG {
            return None;
        }

        let (length, after) = match first_length_byte {
            ..0x80 => (usize::from(first_length_byte), after),
            0x80 => return None,
            _ => {
                let (length_bytes, after) =
                    after.split_at_checked(usize::from(first_length_byte & 0x7f))?;
                let add =
                    |sum: usize, digit: &u8| Some(sum.checked_mul(256)? | usize::from(*digit));
                (length_bytes.iter().try_fold(0, add)?, after)
            }
        };

        let (contents, after) = after.split_at_checked(length)?;
        if tag & CONSTRUCTED != 0 {
            check_lengths(contents, remaining_depth.checked_sub(1)?)?;
        }
        rest = after;
    }
    Some(())
}
