//! Data for the seal report: the protection shown by a stored value's header, what an HSM
//! reports about its token and its keys, and why a value does not decrypt.

use serde::{Deserialize, Serialize};

use crate::{
    barrier,
    blob::MAX_WHOLE_VALUE_BYTES,
    capabilities::{KeyStrength, KeyWeakness, TokenIdentity},
    config::SealKey,
    direct,
    envelope::{self, EnvelopeSuite, SealBlob},
    mechanism::Mechanism,
    slots,
};

#[doc(hidden)]
#[allow(deprecated)]
pub use crate::compat::report::*;

/// The outermost encryption of a stored value, weakest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum OutermostLayer {
    /// No known header.
    Unrecognized,
    /// Only the barrier.
    Barrier,
    /// A data key that the seal key wraps.
    Envelope,
    /// An envelope that is the strongest form possible, because the seal key cannot encrypt the
    /// value in one call: the key is RSA, or the value is too long.
    EnvelopeOnly,
    /// The seal key encrypted the whole value directly, in one call.
    Whole,
    /// The seal key itself, in chunks: direct seal wrap.
    Direct,
}

/// The protection of a stored value, according to its header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProtectionHeader {
    /// The outermost layer of encryption.
    pub outer: OutermostLayer,
    /// The version of the seal key; for [`OutermostLayer::Barrier`], the key term.
    pub version: u32,
    /// A bit mask in which bit `n` is set if the `n`th of [`SealKey::parts`] has wrapped the value.
    pub parts: u8,
}

/// Reads the header of a stored value. Decrypts nothing, so it does not prove that the value is
/// intact.
#[must_use]
pub fn header(stored: &[u8]) -> ProtectionHeader {
    let new_header = |outer, version, parts| ProtectionHeader {
        outer,
        version,
        parts,
    };

    if let Some(slots) = slots::parse(stored) {
        let filled = slots.seals.iter().filter(|slot| !slot.is_empty());
        let slot_encryption = |slot: &&[u8]| {
            let outer = if slots.is_direct {
                direct::parse(slot).map(|_| OutermostLayer::Direct)
            } else {
                envelope::parse(slot).map(|blob| outermost_layer(&blob))
            };
            outer.unwrap_or(OutermostLayer::Unrecognized)
        };
        let weakest = filled.map(slot_encryption).min();
        // `weakest` is `None` if only the break-glass slot is filled.
        let outer = match weakest {
            Some(OutermostLayer::Unrecognized) => OutermostLayer::Unrecognized,
            _ if slots.body.is_some() => OutermostLayer::Envelope,
            weakest => weakest.unwrap_or(OutermostLayer::Whole),
        };
        return new_header(outer, slots.key_version, filled_slot_mask(&slots.seals));
    }

    if let Some(blob) = envelope::parse(stored) {
        return new_header(outermost_layer(&blob), blob.header().key_version, 1);
    }

    match barrier::parse(stored) {
        Some(parts) if !stored.starts_with(envelope::MAGIC) => {
            new_header(OutermostLayer::Barrier, parts.term, 0)
        }
        Some(_) | None => new_header(OutermostLayer::Unrecognized, 0, 0),
    }
}

fn filled_slot_mask(slots: &[&[u8]]) -> u8 {
    let last_first = slots.iter().rev();
    last_first.fold(0, |bits, slot| bits << 1 | u8::from(!slot.is_empty()))
}

fn outermost_layer(blob: &SealBlob<'_>) -> OutermostLayer {
    match blob {
        SealBlob::WithoutDataKey(_) => OutermostLayer::Whole,
        SealBlob::Chunked(chunked) if direct::parse(chunked.slot).is_some() => {
            OutermostLayer::Whole
        }
        SealBlob::Chunked(_) => OutermostLayer::Unrecognized,
        SealBlob::Enveloped(enveloped)
            if matches!(
                enveloped.header.suite,
                EnvelopeSuite::DekOaep | EnvelopeSuite::DekOaepHmac
            ) || enveloped.body.ciphertext.len() > MAX_WHOLE_VALUE_BYTES =>
        {
            OutermostLayer::EnvelopeOnly
        }
        SealBlob::Enveloped(_) => OutermostLayer::Envelope,
    }
}

/// Returns the type of the seal that holds `part`, as written in a `seal` stanza.
#[must_use]
pub fn seal_type(part: &SealKey) -> &'static str {
    part.seal_type()
}

/// Returns the name of the algorithm that `part` is used with.
#[must_use]
pub fn mechanism(part: &SealKey) -> &'static str {
    if part.is_software_key() {
        "AES-256-GCM"
    } else if part.mechanism == Mechanism::RsaOaep && part.hmac_label.is_some() {
        "CKM_RSA_PKCS_OAEP with CKM_SHA256_HMAC"
    } else {
        part.mechanism.name()
    }
}

/// The attributes of a key object. A field is `None` if the HSM did not report it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyObjectAttributes {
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

/// What a node's HSM holds of one seal's part of a key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyInspection {
    /// The token that was searched. `None` if the connection has ended for lack of the key.
    pub token: Option<TokenIdentity>,
    /// The key that decrypts.
    pub key: KeyPresence,
    /// The HMAC key, if the part has one.
    pub hmac: Option<KeyPresence>,
}

/// The result of searching for one key object.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum KeyPresence {
    /// The key is there, and decrypts its canary.
    Proved(ProvedKeyObject),
    /// No key has the label.
    Missing,
    /// The key with the label does not decrypt the canary.
    Replaced,
    /// The key cannot be proved, because the other key of its part is missing or replaced.
    Unproved,
}

impl KeyPresence {
    /// Returns what the HSM reports about the key, if it is proved.
    #[must_use]
    pub fn proved(self) -> Option<ProvedKeyObject> {
        match self {
            Self::Proved(object) => Some(object),
            Self::Missing | Self::Replaced | Self::Unproved => None,
        }
    }
}

/// What an HSM reports about one of the cluster's keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProvedKeyObject {
    /// Whether the key can leave the HSM, and where it was generated.
    pub attributes: KeyObjectAttributes,
    /// The key's size, and whether it needs a login.
    pub strength: KeyStrength,
}

/// Returns the weaknesses of `part`, and those of its HMAC key. Without an `inspection`, these are
/// only the ones that its record shows.
#[must_use]
pub fn weaknesses(
    part: &SealKey,
    inspection: Option<&KeyInspection>,
) -> (Vec<KeyWeakness>, Vec<KeyWeakness>) {
    let strength = |presence: Option<KeyPresence>| {
        let object = presence.and_then(KeyPresence::proved);
        object.unwrap_or_default().strength
    };
    let key = strength(inspection.map(|found| found.key));
    let hmac = strength(inspection.and_then(|found| found.hmac));
    (
        key.seal_key_weaknesses(part.mechanism, part.hmac_label.as_ref().and(Some(&hmac))),
        hmac.secret_key_weaknesses(),
    )
}

/// Whether `token` describes itself as a software token or a simulator. `false` does not prove that
/// it is hardware.
#[must_use]
pub fn is_software_token(token: &TokenIdentity) -> bool {
    /// Words in the manufacturer or the model. `soft` is openCryptoki's, and `sw` is swtpm's.
    #[rustfmt::skip]
    const WORDS: [&str; 14] = [
        "softhsm", "mozilla", "nss", "soft", "softtok", "softtoken", "software", "sw", "swtpm",
        "kryoptic", "bouncyhsm", "keyring", "simulator", "emulator",
    ];
    [&token.manufacturer, &token.model]
        .into_iter()
        .flat_map(|text| text.split(|character: char| !character.is_ascii_alphanumeric()))
        .any(|word| WORDS.iter().any(|known| known.eq_ignore_ascii_case(word)))
}

/// Why a wrapped value does not decrypt, although its seals respond.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum VerificationFailure {
    /// The value has no wrapped form.
    #[error("the seal wrap is malformed")]
    Malformed,
    /// A seal rejects its slot, or decrypts it to something else than the seals before it.
    #[error("the seal `{seal}` does not decrypt them: they are damaged or were moved")]
    Rejected {
        /// The name of the seal.
        seal: String,
    },
    /// A seal's HSM does not have the key.
    #[error("the HSM of the seal `{seal}` lacks version {version} of the seal key")]
    KeyMissing {
        /// The name of the seal.
        seal: String,
        /// The version of the seal key.
        version: u32,
    },
    /// The key is not on record, or none of this node's seals has a slot in the value.
    #[error("no seal of this node has wrapped them with version {version} of the seal key")]
    NoSeal {
        /// The version of the seal key.
        version: u32,
    },
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::{
        barrier::Barrier,
        envelope::{BlobHeader, SealCiphertext},
        keyring::Keyring,
    };

    fn dummy_ciphertext(iv: usize, ciphertext: usize) -> SealCiphertext {
        SealCiphertext {
            iv: vec![0; iv],
            ciphertext: vec![0; ciphertext],
            mac: None,
        }
    }

    fn whole() -> Vec<u8> {
        envelope::encode_whole(
            &BlobHeader::new(EnvelopeSuite::WholeGcm, 4).encode(),
            &dummy_ciphertext(12, 48),
        )
        .unwrap()
    }

    fn enveloped(suite: EnvelopeSuite, key: &SealCiphertext, len: usize) -> Vec<u8> {
        let aad_prefix = [
            BlobHeader::new(suite, 4).encode(),
            vec![0; envelope::DEK_ID_LEN],
        ]
        .concat();
        [
            envelope::encode_dek(&aad_prefix, key).unwrap(),
            vec![0; 28 + len],
        ]
        .concat()
    }

    #[test]
    fn headers_name_the_layer_and_the_seals() {
        let barrier = Barrier::new(Keyring::generate(0, b"", b"").unwrap());
        let gcm = |len| enveloped(EnvelopeSuite::DekGcm, &dummy_ciphertext(12, 48), len);
        let oaep = enveloped(EnvelopeSuite::DekOaep, &dummy_ciphertext(0, 256), 32);
        let slotted = |suite, seals: &[Vec<u8>]| slots::encode(suite, 4, seals, &[]).unwrap();
        let data_key = [
            slotted(slots::SUITE_DATA_KEY, &[vec![], whole()]),
            vec![0; 40],
        ]
        .concat();
        #[rustfmt::skip]
        let cases = [
            (barrier.encrypt("a", b"b", 0).unwrap(), (OutermostLayer::Barrier, 1, 0)),
            (b"{}".to_vec(), (OutermostLayer::Unrecognized, 0, 0)),
            ([b"SRW\x01".as_slice(), &[9; 60]].concat(), (OutermostLayer::Unrecognized, 0, 0)),
            (whole(), (OutermostLayer::Whole, 4, 1)),
            (gcm(MAX_WHOLE_VALUE_BYTES), (OutermostLayer::Envelope, 4, 1)),
            (gcm(MAX_WHOLE_VALUE_BYTES + 1), (OutermostLayer::EnvelopeOnly, 4, 1)),
            (oaep.clone(), (OutermostLayer::EnvelopeOnly, 4, 1)),
            (slotted(slots::SUITE_WHOLE, &[whole(), vec![]]), (OutermostLayer::Whole, 4, 0b01)),
            (slotted(slots::SUITE_WHOLE, &[whole(), oaep]), (OutermostLayer::EnvelopeOnly, 4, 0b11)),
            (slotted(slots::SUITE_WHOLE, &[whole(), gcm(9)]), (OutermostLayer::Envelope, 4, 0b11)),
            (slotted(slots::SUITE_WHOLE, &[whole(), vec![1]]), (OutermostLayer::Unrecognized, 4, 0b11)),
            (slotted(slots::SUITE_DIRECT, &[direct::encode(&[0; 16], &[whole(), whole()]).unwrap(), vec![]]), (OutermostLayer::Direct, 4, 0b01)),
            (slotted(slots::SUITE_DIRECT, &[whole()]), (OutermostLayer::Unrecognized, 4, 1)),
            (data_key, (OutermostLayer::Envelope, 4, 0b10)),
        ];
        for (at, (stored, expected)) in cases.into_iter().enumerate() {
            let found = header(&stored);
            assert_eq!((found.outer, found.version, found.parts), expected, "{at}");
        }
    }

    #[test]
    fn software_tokens_are_recognized_by_whole_words() {
        for (manufacturer, model, expected) in [
            ("SoftHSM project", "SoftHSM v2", true),
            ("Mozilla Foundation", "NSS 3", true),
            ("IBM", "Soft", true),
            ("IBM", "SW   TPM", true),
            ("IBM", "EP11", false),
            ("Microsoft", "Cloud HSM", false),
            ("Safenet, Inc.", "LunaSA 7.7.0", false),
        ] {
            let token = TokenIdentity {
                manufacturer: manufacturer.to_owned(),
                model: model.to_owned(),
                ..TokenIdentity::default()
            };
            assert_eq!(is_software_token(&token), expected, "{model}");
        }
    }

    proptest! {
        #[test]
        fn a_recognized_header_has_the_key_version_that_wrapped_by_returns(rest in proptest::collection::vec(0..9u8, 0..100)) {
            let stored = [envelope::MAGIC.as_slice(), &rest].concat();
            let found = header(&stored);
            prop_assert!(found.outer == OutermostLayer::Unrecognized || slots::wrapped_by(&stored) == Some(found.version));
        }
    }
}
