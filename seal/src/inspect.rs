//! Describes stored keys and values without decrypting them, for `operator storage inspect`.
//!
//! In: stored bytes. Out: the encryption layer, lengths, and the key term or seal key version.

use crate::{
    barrier, chunked, direct,
    envelope::{self, DEK_ID_LEN, SealBlob},
    slots,
};

#[doc(hidden)]
#[allow(deprecated)]
pub use crate::compat::inspect::*;

/// The outermost encryption layer of a stored value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ValueLayer {
    /// Encrypted by the barrier.
    Barrier {
        /// Term of the barrier key.
        term: u32,
        /// Length of the plaintext, in bytes.
        plaintext_len: usize,
    },
    /// A data key wrapped by the HSM, and data encrypted by it.
    SealWrapped {
        /// Number of the suite, the combination of algorithms: 1, 2, 3 or 6 in `envelope`.
        suite: u8,
        /// Version of the seal key in the seal configuration.
        key_version: u32,
        /// ID of the data key. Values written together share one.
        dek_id: [u8; DEK_ID_LEN],
        /// Length of the wrapped content, in bytes. For a seal-wrapped barrier value, the content
        /// is barrier ciphertext.
        inner_len: usize,
    },
    /// A core parameter that the HSM encrypted itself, in one call or in chunks.
    HsmWhole {
        /// Number of the suite, the combination of algorithms: 4 or 5 in `envelope`.
        suite: u8,
        /// Version of the seal key in the seal configuration.
        key_version: u32,
        /// Length of the HSM's ciphertext, in bytes.
        ciphertext_len: usize,
    },
    /// Wrapped for several keys, any of which can decrypt it.
    Slots {
        /// Version of the seal key in the seal configuration.
        key_version: u32,
        /// How many seals that key has.
        seals: usize,
        /// How many of those seals have wrapped the value.
        wrapped: usize,
        /// Whether the break-glass key can decrypt the value.
        break_glass: bool,
    },
    /// Encrypted in chunks by the HSM of each seal: direct seal wrap.
    Direct {
        /// Version of the seal key in the seal configuration.
        key_version: u32,
        /// How many seals that key has.
        seals: usize,
        /// How many of those seals have encrypted the value.
        wrapped: usize,
        /// Number of chunks. Decrypting takes one HSM operation for each.
        chunks: usize,
    },
    /// Starts like a wrapped value, but has a format that this version does not know.
    UnknownWrapped,
    /// Not a recognized ciphertext: plaintext such as the seal configuration, or unknown data.
    Plain,
}

/// The kind of a stored key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StoredKeyName {
    /// The plaintext name of a value that is needed before unsealing.
    Core(String),
    /// An encrypted name. Holds the length of each encrypted segment in bytes, which is 16 more
    /// than its plaintext.
    Encrypted(Vec<usize>),
    /// Not written by the barrier.
    Unknown,
}

/// Describes a stored value.
#[must_use]
pub fn describe(value: &[u8]) -> ValueLayer {
    if let Some(slots) = slots::parse(value) {
        if slots.is_direct {
            let mut filled = slots.seals.iter().filter_map(|slot| direct::parse(slot));
            let Some((_, chunks)) = filled.next() else {
                return ValueLayer::UnknownWrapped;
            };
            return ValueLayer::Direct {
                key_version: slots.key_version,
                seals: slots.seals.len(),
                wrapped: 1 + filled.count(),
                chunks: chunks.len(),
            };
        }
        return ValueLayer::Slots {
            key_version: slots.key_version,
            seals: slots.seals.len(),
            wrapped: slots.seals.iter().filter(|slot| !slot.is_empty()).count(),
            break_glass: !slots.break_glass.is_empty(),
        };
    }

    if is_envelope(value) {
        return match envelope::parse(value) {
            Some(SealBlob::Enveloped(enveloped)) => ValueLayer::SealWrapped {
                suite: enveloped.header.suite as u8,
                key_version: enveloped.header.key_version,
                dek_id: *enveloped.dek_id,
                inner_len: enveloped.body.ciphertext.len(),
            },
            Some(SealBlob::WithoutDataKey(whole)) => ValueLayer::HsmWhole {
                suite: whole.header.suite as u8,
                key_version: whole.header.key_version,
                ciphertext_len: whole.encrypted.ciphertext.len(),
            },
            Some(SealBlob::Chunked(blob)) => match chunked::ciphertext_len(&blob) {
                Some(ciphertext_len) => ValueLayer::HsmWhole {
                    suite: blob.header.suite as u8,
                    key_version: blob.header.key_version,
                    ciphertext_len,
                },
                None => ValueLayer::UnknownWrapped,
            },
            None => ValueLayer::UnknownWrapped,
        };
    }

    match barrier::parse(value) {
        Some(parts) => ValueLayer::Barrier {
            term: parts.term,
            plaintext_len: parts.ciphertext.len(),
        },
        None => ValueLayer::Plain,
    }
}

/// Describes a stored key.
#[must_use]
pub fn describe_key(key: &[u8]) -> StoredKeyName {
    match key.split_first() {
        Some((&barrier::PLAINTEXT_KEY_TAG, name)) if name.is_ascii() => {
            StoredKeyName::Core(String::from_utf8_lossy(name).into_owned())
        }
        Some((&barrier::ENCRYPTED_KEY_TAG, segments)) => {
            segment_lengths(segments).map_or(StoredKeyName::Unknown, StoredKeyName::Encrypted)
        }
        _ => StoredKeyName::Unknown,
    }
}

/// Whether `value` starts like a seal-wrap envelope.
#[must_use]
pub fn is_envelope(value: &[u8]) -> bool {
    value.starts_with(envelope::MAGIC)
}

fn segment_lengths(mut rest: &[u8]) -> Option<Vec<usize>> {
    let mut lengths = Vec::new();
    loop {
        let (len, tail) = rest.split_first_chunk::<2>()?;
        let length_field = u16::from_be_bytes(*len);
        let len = length_field & !barrier::LEAF_FLAG;
        if len <= 16 || len > barrier::MAX_SEGMENT_LEN {
            return None;
        }
        rest = tail.get(usize::from(len)..)?;
        lengths.push(usize::from(len));
        if length_field & barrier::LEAF_FLAG != 0 {
            return rest.is_empty().then_some(lengths);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::{
        barrier::{Barrier, core_key},
        keyring::Keyring,
    };

    #[test]
    fn layers_of_values_and_kinds_of_keys_are_recognized() {
        let barrier = Barrier::new(Keyring::generate(0, b"", b"").unwrap());
        let value = barrier.encrypt("a/bc", b"12345", 0).unwrap();
        assert_eq!(
            describe(&value),
            ValueLayer::Barrier {
                term: 1,
                plaintext_len: 5
            }
        );
        assert_eq!(describe(b"{\"format\":1}"), ValueLayer::Plain);
        assert_eq!(describe(b"SRW\x09"), ValueLayer::UnknownWrapped);
        assert_eq!(describe(b""), ValueLayer::Plain);
        assert_eq!(
            describe_key(&core_key("core/seal-config")),
            StoredKeyName::Core("core/seal-config".to_owned())
        );
        assert_eq!(
            describe_key(&barrier.key("a/bc").unwrap()),
            StoredKeyName::Encrypted(vec![17, 18])
        );
        assert_eq!(
            describe_key(&barrier.prefix("a/bc").unwrap()),
            StoredKeyName::Unknown
        );
        assert_eq!(describe_key(b""), StoredKeyName::Unknown);
        assert_eq!(describe_key(b"\x03x"), StoredKeyName::Unknown);
    }

    proptest! {
        #[test]
        fn nothing_panics(bytes in proptest::collection::vec(any::<u8>(), 0..100)) {
            let _ = (describe(&bytes), describe_key(&bytes));
        }
    }
}
