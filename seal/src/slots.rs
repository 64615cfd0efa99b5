//! The format of a value that several keys can decrypt: a slot for each seal, and one for the
//! break-glass key.
//!
//! ```text
//! magic "SRW" | ver u8 = 2 | suite u8 | key u32 BE | count u8 | (len u32 BE | slot) × (count + 1)
//! suite 7: each slot holds the value
//! suite 8: each slot holds the same data key; then nonce 12 | ciphertext | tag 16
//! suite 9: each slot holds the value in chunks (`direct`); also used with one seal, and never with a break-glass key
//! ```
//!
//! In suites 7 and 8, a seal's slot is a blob (see `envelope`) that its key has encrypted. In any
//! suite, it is empty if that seal was unavailable. Slots are in the order of the key's parts in
//! the seal configuration. The last slot belongs to the break-glass key, and is empty if the
//! cluster has none.
//!
//! Invariants
//! - Each slot authenticates itself and its key's version. Removing a slot makes a value partially
//!   wrapped or damaged, but never turns it into another value.

use crate::{
    config::MAX_SEALS,
    envelope::{self, EnvelopeBody, MAGIC, SealBlob},
};

const VERSION: u8 = 2;
/// The module documentation describes the suites.
pub(crate) const SUITE_WHOLE: u8 = 7;
pub(crate) const SUITE_DATA_KEY: u8 = 8;
pub(crate) const SUITE_DIRECT: u8 = 9;

/// A parsed blob with slots.
pub(crate) struct SlottedBlob<'a> {
    /// Version of the seal key.
    pub(crate) key_version: u32,
    /// The slot of each seal, in the order of the key's parts.
    pub(crate) seals: Vec<&'a [u8]>,
    pub(crate) break_glass: &'a [u8],
    /// The data that the data key encrypted. Set only for suite 8.
    pub(crate) body: Option<EnvelopeBody<'a>>,
    /// Whether the suite is 9, direct seal wrap.
    pub(crate) is_direct: bool,
}

/// Encodes a blob up to the end of its last slot.
pub(crate) fn encode(
    suite: u8,
    key_version: u32,
    seals: &[Vec<u8>],
    break_glass: &[u8],
) -> Option<Vec<u8>> {
    let mut out = MAGIC.to_vec();
    out.extend([VERSION, suite]);
    out.extend(key_version.to_be_bytes());
    out.push(u8::try_from(seals.len()).ok()?);
    for slot in seals.iter().map(Vec::as_slice).chain([break_glass]) {
        out.extend(u32::try_from(slot.len()).ok()?.to_be_bytes());
        out.extend_from_slice(slot);
    }
    Some(out)
}

/// Parses a blob. Returns `None` unless all of `bytes` is well formed.
pub(crate) fn parse(bytes: &[u8]) -> Option<SlottedBlob<'_>> {
    let header = bytes.strip_prefix(MAGIC)?.split_first_chunk()?;
    let (&[version, suite, k0, k1, k2, k3, count], mut rest) = header;
    if version != VERSION || !(1..=MAX_SEALS).contains(&usize::from(count)) {
        return None;
    }

    let mut seals = Vec::new();
    for _ in 0..=count {
        let (len, tail) = rest.split_first_chunk()?;
        let (slot, tail) = tail.split_at_checked(u32::from_be_bytes(*len).try_into().ok()?)?;
        seals.push(slot);
        rest = tail;
    }

    let body = match suite {
        SUITE_WHOLE if rest.is_empty() => None,
        SUITE_DIRECT if rest.is_empty() && seals.last()?.is_empty() => None,
        SUITE_DATA_KEY => Some(EnvelopeBody::parse(bytes, rest)?),
        _ => return None,
    };
    Some(SlottedBlob {
        key_version: u32::from_be_bytes([k0, k1, k2, k3]),
        break_glass: seals.pop()?,
        seals,
        body,
        is_direct: suite == SUITE_DIRECT,
    })
}

/// Returns a copy of `stored` in which only the slot of the seal at `index` is filled, or `None` if
/// that slot is empty. A blob without slots counts as the first seal's slot.
pub(crate) fn with_only_slot(stored: &[u8], index: usize) -> Option<Vec<u8>> {
    let Some(slots) = parse(stored) else {
        return (index == 0).then(|| stored.to_vec());
    };
    let slot = slots.seals.get(index).filter(|slot| !slot.is_empty())?;
    let mut seals = vec![Vec::new(); slots.seals.len()];
    *seals.get_mut(index)? = slot.to_vec();

    let suite = *stored.get(MAGIC.len() + 1)?;
    let mut copy = encode(suite, slots.key_version, &seals, &[])?;
    if let Some(body) = slots.body {
        copy.extend_from_slice(stored.get(body.prefix.len()..)?);
    }
    Some(copy)
}

/// Returns the seal key version in the header of `stored`, in either format, or `None` if it is not
/// wrapped.
#[must_use]
pub fn wrapped_by(stored: &[u8]) -> Option<u32> {
    let envelope_version = envelope::parse(stored).map(|blob| blob.header().key_version);
    envelope_version.or_else(|| parse(stored).map(|slots| slots.key_version))
}

/// Whether `stored` was wrapped while one of its key's seals was unavailable, so that this seal
/// cannot decrypt it.
#[must_use]
pub fn is_partial(stored: &[u8]) -> bool {
    parse(stored).is_some_and(|slots| slots.seals.iter().any(|seal_slot| seal_slot.is_empty()))
}

/// Returns the part of `stored` that a data key encrypted, with one seal or several. Checks only
/// the format.
pub(crate) fn parse_body(stored: &[u8]) -> Option<EnvelopeBody<'_>> {
    match envelope::parse(stored) {
        Some(SealBlob::Enveloped(enveloped)) => Some(enveloped.body),
        Some(SealBlob::WithoutDataKey(_) | SealBlob::Chunked(_)) => None,
        None => parse(stored)?.body,
    }
}
