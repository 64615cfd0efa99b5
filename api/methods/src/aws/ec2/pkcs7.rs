//! Reads a PKCS #7 `SignedData` with one signer (RFC 2315, section 9). AWS encodes it in BER, with
//! indefinite lengths.
//!
//! Certificates in the message are skipped.

use aws_lc_rs::digest;
use x509_parser::asn1_rs::{Any, FromBer as _};

const INTEGER: u8 = 0x02;
const OCTET_STRING: u8 = 0x04;
const OID: u8 = 0x06;
const CONSTRUCTED_OCTET_STRING: u8 = 0x24;
const SEQUENCE: u8 = 0x30;
const SET: u8 = 0x31;
const CONTEXT_0: u8 = 0xa0;

pub(super) const OID_DATA: &[u8] = b"\x2a\x86\x48\x86\xf7\x0d\x01\x07\x01";
pub(super) const OID_SIGNED_DATA: &[u8] = b"\x2a\x86\x48\x86\xf7\x0d\x01\x07\x02";
pub(super) const OID_MESSAGE_DIGEST: &[u8] = b"\x2a\x86\x48\x86\xf7\x0d\x01\x09\x04";
pub(super) const OID_SHA1: &[u8] = b"\x2b\x0e\x03\x02\x1a";
pub(super) const OID_SHA256: &[u8] = b"\x60\x86\x48\x01\x65\x03\x04\x02\x01";

/// A message whose signature is not yet verified.
pub(super) struct SignedData {
    pub(super) content: Vec<u8>,
    /// The serial number of the signer's certificate.
    pub(super) serial_number: Vec<u8>,
    pub(super) digest: &'static digest::Algorithm,
    /// The bytes that the signature covers: the signed attributes, which hold the digest of
    /// `content`, or else `content` itself.
    pub(super) signed_bytes: Vec<u8>,
    pub(super) signature: Vec<u8>,
}

#[derive(Clone, Copy)]
struct BerElement<'a> {
    tag: u8,
    /// The encoded length and content.
    after_tag: &'a [u8],
    content: &'a [u8],
}

impl<'a> BerElement<'a> {
    fn content_if(self, tag: u8) -> Option<&'a [u8]> {
        (self.tag == tag).then_some(self.content)
    }

    fn children(self, tag: u8) -> Option<Vec<Self>> {
        parse_elements(self.content_if(tag)?)
    }

    fn children_exact<const N: usize>(self, tag: u8) -> Option<[Self; N]> {
        self.children(tag)?.try_into().ok()
    }

    /// The content of a `ContentInfo` of this type.
    fn content_of_type(self, oid: &[u8]) -> Option<Self> {
        let [kind, wrapper] = self.children_exact(SEQUENCE)?;
        let [content] = wrapper.children_exact(CONTEXT_0)?;
        (kind.content_if(OID)? == oid).then_some(content)
    }

    fn octets(self) -> Option<Vec<u8>> {
        let parts = self
            .children(CONSTRUCTED_OCTET_STRING)
            .unwrap_or_else(|| vec![self]);
        let parts = parts.into_iter().map(|part| part.content_if(OCTET_STRING));
        Some(parts.collect::<Option<Vec<_>>>()?.concat())
    }
}

fn parse_elements(mut input: &[u8]) -> Option<Vec<BerElement<'_>>> {
    let mut elements = Vec::new();
    while !input.is_empty() {
        let (rest, value) = Any::from_ber(input).ok()?;
        let (&tag, after_tag) = input.get(..input.len() - rest.len())?.split_first()?;
        elements.push(BerElement {
            tag,
            after_tag,
            content: value.data,
        });
        input = rest;
    }
    Some(elements)
}

fn message_digest(attributes: BerElement<'_>) -> Option<&[u8]> {
    for attribute in attributes.children(CONTEXT_0)? {
        let [kind, values] = attribute.children_exact(SEQUENCE)?;
        if kind.content_if(OID)? == OID_MESSAGE_DIGEST {
            let [value] = values.children_exact(SET)?;
            return value.content_if(OCTET_STRING);
        }
    }
    None
}

/// Returns `None` if the message is malformed, or if the digest in its signed attributes does not
/// match its content.
pub(super) fn parse(ber: &[u8]) -> Option<SignedData> {
    let [message] = parse_elements(ber)?.try_into().ok()?;
    let fields = message
        .content_of_type(OID_SIGNED_DATA)?
        .children(SEQUENCE)?;
    let [_version, _digests, content, .., signers] = *fields else {
        return None;
    };
    let content = content.content_of_type(OID_DATA)?.octets()?;

    let [signer] = signers.children_exact(SET)?;
    let (issuer_and_serial, algorithm, attributes, signature) = match *signer.children(SEQUENCE)? {
        [_, id, algorithm, attributes, _, signature] => {
            (id, algorithm, Some(attributes), signature)
        }
        [_, id, algorithm, _, signature] => (id, algorithm, None, signature),
        _ => return None,
    };
    let [_issuer, serial_number] = issuer_and_serial.children_exact(SEQUENCE)?;
    let digest = match algorithm.children(SEQUENCE)?.first()?.content_if(OID)? {
        OID_SHA1 => &digest::SHA1_FOR_LEGACY_USE_ONLY,
        OID_SHA256 => &digest::SHA256,
        _ => return None,
    };

    // The signature covers the attributes tagged as a SET, not with their implicit tag.
    let signed_bytes = match attributes {
        None => content.clone(),
        Some(attributes)
            if message_digest(attributes)? == digest::digest(digest, &content).as_ref() =>
        {
            [&[SET][..], attributes.after_tag].concat()
        }
        Some(_) => return None,
    };
    Some(SignedData {
        content,
        serial_number: serial_number.content_if(INTEGER)?.to_vec(),
        digest,
        signed_bytes,
        signature: signature.octets()?,
    })
}
