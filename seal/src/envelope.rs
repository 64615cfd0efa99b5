//! The format of everything that a seal key has encrypted: a versioned, self-describing blob. "HSM"
//! also stands for a software seal key here.
//!
//! ```text
//! magic "SRW" | ver u8 = 1 | suite u8 | key u32 BE | [hkey u32 BE]        hkey: suites 2, 5 and 6
//! suites 1-3, 6 (a data key wrapped by the HSM; the data encrypted by AES-256-GCM here):
//!   dek_id 16 | iv_len u8 | iv | wdek_len u16 BE | wrapped data key | [mac 32] | nonce 12 | ciphertext | tag 16
//! suites 4-5 (the data went through the HSM whole):
//!   iv_len u8 | iv | [mac 32] | ciphertext (suite 4: with its tag)
//! from feature level 3, with the same header, and suite 4 or 5:
//!   ver = 3, a *hashed chunk* (`direct`), which is never stored by itself:  as above
//!   ver = 4, a core parameter in chunks (`chunked`):  id 16 | (len u16 BE | hashed chunk) × count
//! ```
//!
//! `suite` selects the algorithms ([`EnvelopeSuite`]). `key` and `hkey` are the versions of the
//! seal key and of its HMAC key. `dek` means data key.
//!
//! In: bytes. Out: their fields, with every length field checked before any HSM call. Nothing here
//! decrypts.
//!
//! Invariants
//! - The encoding is canonical: a parsed blob encodes back to the same bytes.
//! - A barrier value never starts with the magic (`keyring::TERM_LIMIT`).

/// The first bytes of every blob.
pub(crate) const MAGIC: &[u8; 3] = b"SRW";
const VERSION: u8 = 1;
pub(crate) const HASHED_CHUNK_VERSION: u8 = 3;
pub(crate) const CHUNKED_VERSION: u8 = 4;
pub(crate) const NONCE_LEN: usize = 12;
pub(crate) const TAG_LEN: usize = 16;
pub(crate) const MAC_LEN: usize = 32;
pub(crate) const GCM_IV_LEN: usize = 12;
/// Some HSMs generate GCM IVs of this length.
pub(crate) const LONG_GCM_IV_LEN: usize = 16;
pub(crate) const CBC_IV_LEN: usize = 16;
pub(crate) const DEK_ID_LEN: usize = 16;
/// A wrapped data key is at most an RSA-8192 block.
const MAX_WRAPPED_DEK_BYTES: usize = 1024;

/// The algorithms with which a blob was encrypted. The discriminant is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EnvelopeSuite {
    /// A data key wrapped with the HSM's AES-GCM.
    DekGcm = 1,
    /// A data key wrapped with the HSM's padded AES-CBC, and authenticated with its HMAC-SHA256.
    DekCbcHmac = 2,
    /// A data key wrapped with the HSM's RSA-OAEP.
    DekOaep = 3,
    /// The whole value encrypted with the HSM's AES-GCM.
    WholeGcm = 4,
    /// The whole value encrypted with the HSM's padded AES-CBC, and authenticated with its
    /// HMAC-SHA256.
    WholeCbcHmac = 5,
    /// A data key wrapped with the HSM's RSA-OAEP, and authenticated with its HMAC-SHA256.
    DekOaepHmac = 6,
}

impl EnvelopeSuite {
    fn from_u8(byte: u8) -> Option<Self> {
        [
            Self::DekGcm,
            Self::DekCbcHmac,
            Self::DekOaep,
            Self::WholeGcm,
            Self::WholeCbcHmac,
            Self::DekOaepHmac,
        ]
        .into_iter()
        .find(|suite| *suite as u8 == byte)
    }

    /// Whether the HSM key wraps a data key instead of encrypting the data itself.
    pub(crate) fn has_dek(self) -> bool {
        matches!(
            self,
            Self::DekGcm | Self::DekCbcHmac | Self::DekOaep | Self::DekOaepHmac
        )
    }

    /// Whether an HMAC key is used in addition to the encryption key.
    pub(crate) fn has_mac(self) -> bool {
        matches!(
            self,
            Self::DekCbcHmac | Self::WholeCbcHmac | Self::DekOaepHmac
        )
    }

    fn iv_len(self) -> usize {
        match self {
            Self::DekGcm | Self::WholeGcm => GCM_IV_LEN,
            Self::DekCbcHmac | Self::WholeCbcHmac => CBC_IV_LEN,
            Self::DekOaep | Self::DekOaepHmac => 0,
        }
    }

    /// Whether this suite can produce a ciphertext of `len` bytes.
    fn is_valid_ciphertext_len(self, len: usize) -> bool {
        match self {
            Self::DekGcm | Self::WholeGcm => len >= TAG_LEN,
            Self::DekCbcHmac | Self::WholeCbcHmac => len >= 16 && len.is_multiple_of(16),
            Self::DekOaep | Self::DekOaepHmac => len >= 128,
        }
    }
}

/// The start of a blob, which names its suite and keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct BlobHeader {
    pub(crate) suite: EnvelopeSuite,
    /// Version of the seal key.
    pub(crate) key_version: u32,
    /// Version of the HMAC key, if the suite has one. This version of the software always sets it
    /// to `key_version`.
    pub(crate) hmac_key_version: Option<u32>,
}

impl BlobHeader {
    pub(crate) fn new(suite: EnvelopeSuite, key_version: u32) -> Self {
        Self {
            suite,
            key_version,
            hmac_key_version: suite.has_mac().then_some(key_version),
        }
    }

    pub(crate) fn encode(self) -> Vec<u8> {
        let mut out = Vec::with_capacity(128);
        out.extend_from_slice(MAGIC);
        out.push(VERSION);
        out.push(self.suite as u8);
        out.extend_from_slice(&self.key_version.to_be_bytes());
        if let Some(hmac_key_version) = self.hmac_key_version {
            out.extend_from_slice(&hmac_key_version.to_be_bytes());
        }
        out
    }

    /// Like [`BlobHeader::encode`], but with another `ver`.
    pub(crate) fn encode_with_version(self, version: u8) -> Vec<u8> {
        let mut out = self.encode();
        if let Some(byte) = out.get_mut(MAGIC.len()) {
            *byte = version;
        }
        out
    }

    fn parse(bytes: &[u8], expected_version: u8) -> Option<(Self, &[u8])> {
        let rest = bytes.strip_prefix(MAGIC)?;
        let (&[version, suite], rest) = rest.split_first_chunk()?;
        if version != expected_version {
            return None;
        }
        let suite = EnvelopeSuite::from_u8(suite)?;
        let (key_version, rest) = take_u32(rest)?;
        let (hmac_key_version, rest) = if suite.has_mac() {
            let (hmac_key_version, rest) = take_u32(rest)?;
            (Some(hmac_key_version), rest)
        } else {
            (None, rest)
        };
        let header = Self {
            suite,
            key_version,
            hmac_key_version,
        };
        Some((header, rest))
    }
}

fn take_u32(bytes: &[u8]) -> Option<(u32, &[u8])> {
    let (number, rest) = bytes.split_first_chunk::<4>()?;
    Some((u32::from_be_bytes(*number), rest))
}

/// The output of one encryption with a seal key.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(crate) struct SealCiphertext {
    pub(crate) iv: Vec<u8>,
    pub(crate) ciphertext: Vec<u8>,
    /// HMAC-SHA256, in suites 2, 5 and 6.
    pub(crate) mac: Option<[u8; MAC_LEN]>,
}

impl SealCiphertext {
    pub(crate) fn as_ref(&self) -> SealCiphertextRef<'_> {
        SealCiphertextRef {
            iv: &self.iv,
            ciphertext: &self.ciphertext,
            mac: self.mac.as_ref(),
        }
    }
}

/// A [`SealCiphertext`] borrowed from a blob.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SealCiphertextRef<'a> {
    pub(crate) iv: &'a [u8],
    pub(crate) ciphertext: &'a [u8],
    pub(crate) mac: Option<&'a [u8; MAC_LEN]>,
}

impl SealCiphertextRef<'_> {
    pub(crate) fn to_owned(self) -> SealCiphertext {
        SealCiphertext {
            iv: self.iv.to_vec(),
            ciphertext: self.ciphertext.to_vec(),
            mac: self.mac.copied(),
        }
    }
}

/// A value that the seal key encrypted directly: a blob of suite 4 or 5.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct WholeBlob<'a> {
    pub(crate) header: BlobHeader,
    /// The bytes before `iv_len`, which the HSM authenticates together with the data.
    pub(crate) aad_prefix: &'a [u8],
    pub(crate) encrypted: SealCiphertextRef<'a>,
}

/// A wrapped data key and the value that it encrypted: a blob of suites 1 to 3, or 6.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct EnvelopedBlob<'a> {
    pub(crate) header: BlobHeader,
    pub(crate) dek_id: &'a [u8; DEK_ID_LEN],
    /// The bytes before `iv_len`, which the HSM authenticates together with the data key.
    pub(crate) aad_prefix: &'a [u8],
    pub(crate) wrapped_dek: SealCiphertextRef<'a>,
    pub(crate) body: EnvelopeBody<'a>,
}

/// The part of an envelope that the data key encrypted, regardless of how that key is wrapped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct EnvelopeBody<'a> {
    /// The bytes before `nonce`. The data is bound to them and to its path.
    pub(crate) prefix: &'a [u8],
    pub(crate) nonce: &'a [u8; NONCE_LEN],
    pub(crate) ciphertext: &'a [u8],
    pub(crate) tag: &'a [u8; TAG_LEN],
}

impl<'a> EnvelopeBody<'a> {
    /// Parses the body from `rest`, which must be a suffix of the envelope `bytes`.
    pub(crate) fn parse(bytes: &'a [u8], rest: &'a [u8]) -> Option<Self> {
        let prefix = consumed_prefix(bytes, rest)?;
        let (nonce, rest) = rest.split_first_chunk()?;
        let (ciphertext, tag) = rest.split_last_chunk()?;
        Some(Self {
            prefix,
            nonce,
            ciphertext,
            tag,
        })
    }
}

/// A core parameter that the seal key encrypted in chunks.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ChunkedBlob<'a> {
    pub(crate) header: BlobHeader,
    /// The ID and the chunks, which `direct::parse` splits and checks.
    pub(crate) slot: &'a [u8],
}

/// A parsed blob.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum SealBlob<'a> {
    WithoutDataKey(WholeBlob<'a>),
    Enveloped(EnvelopedBlob<'a>),
    Chunked(ChunkedBlob<'a>),
}

impl SealBlob<'_> {
    pub(crate) fn header(&self) -> BlobHeader {
        match self {
            Self::WithoutDataKey(whole) => whole.header,
            Self::Enveloped(enveloped) => enveloped.header,
            Self::Chunked(chunked) => chunked.header,
        }
    }
}

/// Encodes a blob of suite 4 or 5. `aad_prefix` is the output of [`BlobHeader::encode`].
pub(crate) fn encode_whole(aad_prefix: &[u8], encrypted: &SealCiphertext) -> Option<Vec<u8>> {
    let mut out = aad_prefix.to_vec();
    push_iv(&mut out, &encrypted.iv)?;
    push_mac(&mut out, encrypted.mac.as_ref());
    out.extend_from_slice(&encrypted.ciphertext);
    Some(out)
}

/// Encodes the part of a data key blob that precedes `nonce`. `aad_prefix` is the output of
/// [`BlobHeader::encode`] followed by the data key's ID.
pub(crate) fn encode_dek(aad_prefix: &[u8], encrypted: &SealCiphertext) -> Option<Vec<u8>> {
    let mut out = aad_prefix.to_vec();
    push_iv(&mut out, &encrypted.iv)?;
    let len = u16::try_from(encrypted.ciphertext.len()).ok()?;
    if usize::from(len) > MAX_WRAPPED_DEK_BYTES {
        return None;
    }
    out.extend_from_slice(&len.to_be_bytes());
    out.extend_from_slice(&encrypted.ciphertext);
    push_mac(&mut out, encrypted.mac.as_ref());
    Some(out)
}

fn push_iv(out: &mut Vec<u8>, iv: &[u8]) -> Option<()> {
    out.push(u8::try_from(iv.len()).ok()?);
    out.extend_from_slice(iv);
    Some(())
}

fn push_mac(out: &mut Vec<u8>, mac: Option<&[u8; MAC_LEN]>) {
    if let Some(mac) = mac {
        out.extend_from_slice(mac);
    }
}

/// Parses a blob. Returns `None` unless all of `bytes` is a well-formed blob of this version.
pub(crate) fn parse(bytes: &[u8]) -> Option<SealBlob<'_>> {
    if let Some((header, slot)) = BlobHeader::parse(bytes, CHUNKED_VERSION) {
        let is_valid = !header.suite.has_dek() && !slot.is_empty();
        return is_valid.then_some(SealBlob::Chunked(ChunkedBlob { header, slot }));
    }
    let (header, rest) = BlobHeader::parse(bytes, VERSION)?;
    if header.suite.has_dek() {
        parse_enveloped(bytes, header, rest).map(SealBlob::Enveloped)
    } else {
        parse_whole(bytes, header, rest).map(SealBlob::WithoutDataKey)
    }
}

/// Parses a hashed chunk. Returns `None` unless all of `bytes` is one.
pub(crate) fn parse_hashed_chunk(bytes: &[u8]) -> Option<WholeBlob<'_>> {
    let (header, rest) = BlobHeader::parse(bytes, HASHED_CHUNK_VERSION)?;
    parse_whole(bytes, header, rest).filter(|_| !header.suite.has_dek())
}

fn parse_whole<'a>(bytes: &'a [u8], header: BlobHeader, rest: &'a [u8]) -> Option<WholeBlob<'a>> {
    let aad_prefix = consumed_prefix(bytes, rest)?;
    let (iv, rest) = take_iv(header.suite, rest)?;
    let (mac, ciphertext) = take_mac(header.suite, rest)?;
    if !header.suite.is_valid_ciphertext_len(ciphertext.len()) {
        return None;
    }
    Some(WholeBlob {
        header,
        aad_prefix,
        encrypted: SealCiphertextRef {
            iv,
            ciphertext,
            mac,
        },
    })
}

fn parse_enveloped<'a>(
    bytes: &'a [u8],
    header: BlobHeader,
    rest: &'a [u8],
) -> Option<EnvelopedBlob<'a>> {
    let (dek_id, rest) = rest.split_first_chunk::<DEK_ID_LEN>()?;
    let aad_prefix = consumed_prefix(bytes, rest)?;

    let (iv, rest) = take_iv(header.suite, rest)?;
    let (len, rest) = rest.split_first_chunk::<2>()?;
    let len = usize::from(u16::from_be_bytes(*len));
    if len > MAX_WRAPPED_DEK_BYTES || !header.suite.is_valid_ciphertext_len(len) {
        return None;
    }
    let (wrapped, rest) = rest.split_at_checked(len)?;
    let (mac, rest) = take_mac(header.suite, rest)?;

    Some(EnvelopedBlob {
        header,
        dek_id,
        aad_prefix,
        wrapped_dek: SealCiphertextRef {
            iv,
            ciphertext: wrapped,
            mac,
        },
        body: EnvelopeBody::parse(bytes, rest)?,
    })
}

/// Returns the part of `bytes` that precedes its suffix `rest`.
fn consumed_prefix<'a>(bytes: &'a [u8], rest: &[u8]) -> Option<&'a [u8]> {
    bytes.get(..bytes.len().checked_sub(rest.len())?)
}

fn take_iv(suite: EnvelopeSuite, bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (&len, rest) = bytes.split_first()?;
    let is_long = suite.iv_len() == GCM_IV_LEN && usize::from(len) == LONG_GCM_IV_LEN;
    if usize::from(len) != suite.iv_len() && !is_long {
        return None;
    }
    rest.split_at_checked(usize::from(len))
}

fn take_mac(suite: EnvelopeSuite, bytes: &[u8]) -> Option<(Option<&[u8; MAC_LEN]>, &[u8])> {
    if suite.has_mac() {
        let (mac, rest) = bytes.split_first_chunk::<MAC_LEN>()?;
        Some((Some(mac), rest))
    } else {
        Some((None, bytes))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn encrypted(suite: EnvelopeSuite) -> SealCiphertext {
        SealCiphertext {
            iv: vec![3; suite.iv_len()],
            ciphertext: vec![4; if suite.iv_len() == 0 { 256 } else { 48 }],
            mac: suite.has_mac().then_some([5; MAC_LEN]),
        }
    }

    fn blob(suite: EnvelopeSuite) -> Vec<u8> {
        let mut aad_prefix = BlobHeader::new(suite, 7).encode();
        if suite.has_dek() {
            aad_prefix.extend_from_slice(&[9; DEK_ID_LEN]);
            let mut out = encode_dek(&aad_prefix, &encrypted(suite)).unwrap();
            out.extend_from_slice(&[1; NONCE_LEN + 5 + TAG_LEN]);
            out
        } else {
            encode_whole(&aad_prefix, &encrypted(suite)).unwrap()
        }
    }

    const SUITES: [EnvelopeSuite; 6] = [
        EnvelopeSuite::DekGcm,
        EnvelopeSuite::DekCbcHmac,
        EnvelopeSuite::DekOaep,
        EnvelopeSuite::WholeGcm,
        EnvelopeSuite::WholeCbcHmac,
        EnvelopeSuite::DekOaepHmac,
    ];

    #[test]
    fn every_suite_parses_back() {
        for suite in SUITES {
            let bytes = blob(suite);
            let parsed = parse(&bytes).unwrap();
            assert_eq!(parsed.header(), BlobHeader::new(suite, 7));
            let back = match &parsed {
                SealBlob::WithoutDataKey(w) => w.encrypted.to_owned(),
                SealBlob::Chunked(_) => panic!("{suite:?}"),
                SealBlob::Enveloped(e) => {
                    assert_eq!(e.dek_id, &[9; DEK_ID_LEN]);
                    assert_eq!(e.body.ciphertext.len(), 5);
                    e.wrapped_dek.to_owned()
                }
            };
            assert_eq!(back, encrypted(suite), "{suite:?}");
        }
    }

    /// The stored form must not change without a new version.
    #[test]
    fn golden_blob() {
        assert_eq!(
            hex::encode(blob(EnvelopeSuite::WholeGcm)),
            format!(
                "53525701040000000{}0c{}{}",
                7,
                "03".repeat(12),
                "04".repeat(48)
            )
        );
        assert_eq!(
            hex::encode(blob(EnvelopeSuite::DekCbcHmac)),
            format!(
                "53525701020000000700000007{}10{}0030{}{}{}",
                "09".repeat(16),
                "03".repeat(16),
                "04".repeat(48),
                "05".repeat(32),
                "01".repeat(33)
            )
        );
    }

    #[test]
    fn truncated_blobs_and_unknown_headers_are_rejected() {
        for suite in SUITES {
            let bytes = blob(suite);
            let min_len = match parse(&bytes).unwrap() {
                SealBlob::WithoutDataKey(w) => bytes.len() - w.encrypted.ciphertext.len() + 16,
                SealBlob::Enveloped(e) => e.body.prefix.len() + NONCE_LEN + TAG_LEN,
                SealBlob::Chunked(_) => panic!("{suite:?}"),
            };
            for at in 0..min_len {
                assert!(parse(&bytes[..at]).is_none(), "{suite:?} truncated at {at}");
            }
            for (at, byte) in [(0, b'X'), (3, 0), (3, 2), (4, 0), (4, 7)] {
                let mut bad = bytes.clone();
                bad[at] = byte;
                assert!(parse(&bad).is_none(), "{suite:?} {at} {byte}");
            }
        }
    }

    proptest! {
        #[test]
        fn any_blob_that_parses_encodes_back_to_the_same_bytes(
            suite in 0_u8..8, tail in proptest::collection::vec(any::<u8>(), 0..400),
        ) {
            let mut bytes = MAGIC.to_vec();
            bytes.extend_from_slice(&[VERSION, suite]);
            bytes.extend_from_slice(&tail);
            match parse(&bytes) {
                None | Some(SealBlob::Chunked(_)) => {}
                Some(SealBlob::WithoutDataKey(w)) => {
                    prop_assert_eq!(encode_whole(w.aad_prefix, &w.encrypted.to_owned()).unwrap(), bytes.clone());
                    prop_assert_eq!(w.header.encode(), w.aad_prefix);
                }
                Some(SealBlob::Enveloped(e)) => {
                    let mut back = encode_dek(e.aad_prefix, &e.wrapped_dek.to_owned()).unwrap();
                    prop_assert_eq!(&back, e.body.prefix);
                    back.extend_from_slice(e.body.nonce);
                    back.extend_from_slice(e.body.ciphertext);
                    back.extend_from_slice(e.body.tag);
                    prop_assert_eq!(back, bytes.clone());
                }
            }
        }
    }
}
