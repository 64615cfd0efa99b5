//! The facts of the seal report: what a stored value's header says about its protection, and what an HSM says about a key.

use serde::{Deserialize, Serialize};

use crate::{
    barrier,
    blob::MAX_WHOLE,
    config::{SealKey, kind_name},
    direct,
    envelope::{self, Blob, Suite},
    mechanism::Mechanism,
    slots,
};

/// The outermost encryption of a stored value, weakest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Outer {
    /// No known header.
    Unrecognized,
    /// The barrier alone.
    Barrier,
    /// A data key that the seal key wraps.
    Envelope,
    /// An envelope for a value that the seal key cannot encrypt in one call: the key is RSA, or the value is too long.
    EnvelopeOnly,
    /// The seal key itself, in one call.
    Whole,
    /// The seal key itself, in chunks: direct seal wrap.
    Direct,
}

/// What the header of a stored value says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    /// See [`Outer`].
    pub outer: Outer,
    /// The version of the seal key; for [`Outer::Barrier`], the key term.
    pub version: u32,
    /// Bit `n` is set if the `n`th of [`SealKey::parts`] has wrapped the value.
    pub parts: u8,
}

/// Reads the header of a stored value. Decrypts nothing, so it does not prove that the value is intact.
#[must_use]
pub fn header(stored: &[u8]) -> Header {
    let of = |outer, version, parts| Header {
        outer,
        version,
        parts,
    };
    if let Some(slots) = slots::parse(stored) {
        let filled = slots.seals.iter().filter(|slot| !slot.is_empty());
        let of_slot = |slot: &&[u8]| {
            let outer = if slots.is_direct {
                direct::parse(slot).map(|_| Outer::Direct)
            } else {
                envelope::parse(slot).map(|blob| outer(&blob))
            };
            outer.unwrap_or(Outer::Unrecognized)
        };
        let weakest = filled.map(of_slot).min();
        let outer = match weakest {
            Some(Outer::Unrecognized) => Outer::Unrecognized,
            _ if slots.body.is_some() => Outer::Envelope,
            weakest => weakest.unwrap_or(Outer::Whole),
        };
        return of(outer, slots.key, filled_slots(&slots.seals));
    }
    if let Some(blob) = envelope::parse(stored) {
        return of(outer(&blob), blob.head().key, 1);
    }
    match barrier::parse(stored).filter(|_| !stored.starts_with(envelope::MAGIC)) {
        Some(parts) => of(Outer::Barrier, parts.term, 0),
        None => of(Outer::Unrecognized, 0, 0),
    }
}

fn filled_slots(slots: &[&[u8]]) -> u8 {
    let last_first = slots.iter().rev();
    last_first.fold(0, |bits, slot| bits << 1 | u8::from(!slot.is_empty()))
}

fn outer(blob: &Blob<'_>) -> Outer {
    match blob {
        Blob::Whole(_) => Outer::Whole,
        Blob::Enveloped(enveloped)
            if matches!(enveloped.head.suite, Suite::DekOaep | Suite::DekOaepHmac)
                || enveloped.body.ciphertext.len() > MAX_WHOLE =>
        {
            Outer::EnvelopeOnly
        }
        Blob::Enveloped(_) => Outer::Envelope,
    }
}

/// The type of the seal that has `part`, as in the configuration.
#[must_use]
pub fn seal_type(part: &SealKey) -> &'static str {
    kind_name(part.kept_by())
}

/// The algorithm that `part` is used with.
#[must_use]
pub fn mechanism(part: &SealKey) -> &'static str {
    if part.kept.is_some() {
        "AES-256-GCM"
    } else if part.mechanism == Mechanism::RsaOaep && part.hmac_label.is_some() {
        "CKM_RSA_PKCS_OAEP with CKM_SHA256_HMAC"
    } else {
        part.mechanism.name()
    }
}

/// The attributes of a key object. `None`: the HSM did not report it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attributes {
    /// `CKA_SENSITIVE`.
    pub sensitive: Option<bool>,
    /// `CKA_ALWAYS_SENSITIVE`.
    pub always_sensitive: Option<bool>,
    /// `CKA_EXTRACTABLE`.
    pub extractable: Option<bool>,
    /// `CKA_NEVER_EXTRACTABLE`.
    pub never_extractable: Option<bool>,
    /// `CKA_LOCAL`.
    pub local: Option<bool>,
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::{
        barrier::Barrier,
        envelope::{Head, Sealed},
        keyring::Keyring,
    };

    fn sealed(iv: usize, ciphertext: usize) -> Sealed {
        Sealed {
            iv: vec![0; iv],
            ciphertext: vec![0; ciphertext],
            mac: None,
        }
    }

    fn whole() -> Vec<u8> {
        envelope::encode_whole(&Head::new(Suite::WholeGcm, 4).encode(), &sealed(12, 48)).unwrap()
    }

    fn enveloped(suite: Suite, key: &Sealed, len: usize) -> Vec<u8> {
        let bound = [Head::new(suite, 4).encode(), vec![0; envelope::DEK_ID_LEN]].concat();
        [
            envelope::encode_dek(&bound, key).unwrap(),
            vec![0; 28 + len],
        ]
        .concat()
    }

    #[test]
    fn headers_name_the_layer_and_the_seals() {
        let barrier = Barrier::new(Keyring::generate(0, b"", b"").unwrap());
        let gcm = |len| enveloped(Suite::DekGcm, &sealed(12, 48), len);
        let oaep = enveloped(Suite::DekOaep, &sealed(0, 256), 32);
        let slotted = |suite, seals: &[Vec<u8>]| slots::encode(suite, 4, seals, &[]).unwrap();
        let data_key = [slotted(slots::DATA_KEY, &[vec![], whole()]), vec![0; 40]].concat();
        #[rustfmt::skip]
        let cases = [
            (barrier.encrypt("a", b"b", 0).unwrap(), (Outer::Barrier, 1, 0)),
            (b"{}".to_vec(), (Outer::Unrecognized, 0, 0)),
            ([b"SRW\x01".as_slice(), &[9; 60]].concat(), (Outer::Unrecognized, 0, 0)),
            (whole(), (Outer::Whole, 4, 1)),
            (gcm(MAX_WHOLE), (Outer::Envelope, 4, 1)),
            (gcm(MAX_WHOLE + 1), (Outer::EnvelopeOnly, 4, 1)),
            (oaep.clone(), (Outer::EnvelopeOnly, 4, 1)),
            (slotted(slots::WHOLE, &[whole(), vec![]]), (Outer::Whole, 4, 0b01)),
            (slotted(slots::WHOLE, &[whole(), oaep]), (Outer::EnvelopeOnly, 4, 0b11)),
            (slotted(slots::WHOLE, &[whole(), gcm(9)]), (Outer::Envelope, 4, 0b11)),
            (slotted(slots::WHOLE, &[whole(), vec![1]]), (Outer::Unrecognized, 4, 0b11)),
            (slotted(slots::DIRECT, &[direct::encode(&[0; 16], &[whole(), whole()]).unwrap(), vec![]]), (Outer::Direct, 4, 0b01)),
            (slotted(slots::DIRECT, &[whole()]), (Outer::Unrecognized, 4, 1)),
            (data_key, (Outer::Envelope, 4, 0b10)),
        ];
        for (at, (stored, expected)) in cases.into_iter().enumerate() {
            let found = header(&stored);
            assert_eq!((found.outer, found.version, found.parts), expected, "{at}");
        }
    }

    proptest! {
        #[test]
        fn a_header_agrees_with_the_readers(rest in proptest::collection::vec(0..9u8, 0..100)) {
            let stored = [envelope::MAGIC.as_slice(), &rest].concat();
            let found = header(&stored);
            prop_assert!(found.outer == Outer::Unrecognized || slots::wrapped_by(&stored) == Some(found.version));
        }
    }
}
