//! Encodes OCSP requests and parses responses (RFC 6960, section 4). Nothing here checks a
//! signature or a time.
//!
//! `lengths_fit` checks that every BER value ends inside its enclosing value.

use aws_lc_rs::digest::SHA1_FOR_LEGACY_USE_ONLY;
use jiff::{civil::DateTime, tz::TimeZone};
use strongroom_kit::{
    ber::lengths_fit,
    ocsp::{BASIC_RESPONSE_OID, SHA1_OID, issuer_hashes, response_status},
};
use x509_parser::certificate::X509Certificate;
use yasna::{
    ASN1Error, ASN1ErrorKind, ASN1Result, BERReader, BERReaderSeq, Tag, construct_der,
    models::ObjectIdentifier,
    tags::{TAG_GENERALIZEDTIME, TAG_INTEGER},
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ParsedOcspCertStatus {
    Good,
    Revoked,
    Unknown,
}

/// An `OCSPResponse`, by its `responseStatus`.
pub(super) enum ParsedOcspResponse {
    Successful(ParsedBasicOcspResponse),
    /// `internalError` or `tryLater`.
    Unavailable,
    /// The responder does not serve this certificate's issuer: RFC 5019, section 2.2.3.
    Unauthorized,
}

/// A `BasicOCSPResponse`.
pub(super) struct ParsedBasicOcspResponse {
    /// The `ResponseData`.
    pub(super) response_data: Vec<u8>,
    /// The content of the `AlgorithmIdentifier`, as webpki names algorithms.
    pub(super) algorithm: Vec<u8>,
    pub(super) signature: Vec<u8>,
    pub(super) certificates: Vec<Vec<u8>>,
}

/// A `SingleResponse`. Times are seconds since the Unix epoch.
pub(super) struct ParsedOcspSingleResponse {
    pub(super) cert_id: Vec<u8>,
    pub(super) status: ParsedOcspCertStatus,
    pub(super) this_update: u64,
    pub(super) next_update: Option<u64>,
}

/// The `CertID` of `certificate`.
pub(super) fn certificate_id(
    certificate: &X509Certificate<'_>,
    issuer: &X509Certificate<'_>,
) -> Vec<u8> {
    construct_der(|out| {
        out.write_sequence(|out| {
            out.next().write_sequence(|out| {
                out.next()
                    .write_oid(&ObjectIdentifier::from_slice(SHA1_OID));
                out.next().write_null();
            });
            for hash in issuer_hashes(&SHA1_FOR_LEGACY_USE_ONLY, issuer) {
                out.next().write_bytes(hash.as_ref());
            }
            out.next().write_tagged_implicit(TAG_INTEGER, |out| {
                out.write_bytes(certificate.raw_serial())
            });
        });
    })
}

pub(super) fn encode_request(cert_id: &[u8]) -> Vec<u8> {
    // Wraps the ID in four sequences: Request, requestList, tbsRequest and OCSPRequest.
    (0..4).fold(cert_id.to_vec(), |inner, _| {
        construct_der(|out| out.write_sequence(|out| out.next().write_der(&inner)))
    })
}

/// Returns `None` if the response is malformed or reports that the request was invalid.
pub(super) fn parse_response(der: &[u8]) -> Option<ParsedOcspResponse> {
    let (status, bytes) = parse_sequence(der, |input| {
        let status = input.next().read_enum()?;
        let bytes = read_optional_explicit(input, 0, |input| {
            input.read_sequence(|input| Ok((input.next().read_oid()?, input.next().read_bytes()?)))
        })?;
        Ok((status, bytes))
    })?;
    match (status, bytes) {
        (response_status::SUCCESSFUL, Some((kind, basic)))
            if kind.components() == BASIC_RESPONSE_OID =>
        {
            parse_basic_response(&basic).map(ParsedOcspResponse::Successful)
        }
        (response_status::INTERNAL_ERROR | response_status::TRY_LATER, _) => {
            Some(ParsedOcspResponse::Unavailable)
        }
        (response_status::UNAUTHORIZED, _) => Some(ParsedOcspResponse::Unauthorized),
        _ => None,
    }
}

fn parse_basic_response(der: &[u8]) -> Option<ParsedBasicOcspResponse> {
    parse_sequence(der, |input| {
        let data = input.next().read_der()?;
        let algorithm = input.next().read_tagged_der()?.value().to_vec();
        let (signature, _) = input.next().read_bitvec_bytes()?;
        let certificates = read_optional_explicit(input, 0, |input| {
            input.collect_sequence_of(|element| element.read_der())
        })?;
        Ok(ParsedBasicOcspResponse {
            response_data: data,
            algorithm,
            signature,
            certificates: certificates.unwrap_or_default(),
        })
    })
}

/// The responses in a `ResponseData`.
pub(super) fn parse_single_responses(data: &[u8]) -> Option<Vec<ParsedOcspSingleResponse>> {
    parse_sequence(data, |input| {
        let _version = read_optional_explicit(input, 0, |input| input.read_der())?;
        let _responder = input.next().read_der()?;
        let _produced_at = input.next().read_der()?;
        let singles = input
            .next()
            .collect_sequence_of(|element| element.read_sequence(read_single_response))?;
        let _extensions = read_optional_explicit(input, 1, |input| input.read_der())?;
        Ok(singles)
    })
}

fn read_single_response(input: &mut BERReaderSeq<'_, '_>) -> ASN1Result<ParsedOcspSingleResponse> {
    let cert_id = input.next().read_der()?;
    let status = match input.next().read_tagged_der()?.tag() {
        tag if tag == Tag::context(0) => ParsedOcspCertStatus::Good,
        tag if tag == Tag::context(1) => ParsedOcspCertStatus::Revoked,
        _ => ParsedOcspCertStatus::Unknown,
    };
    let this_update = read_generalized_time(input.next())?;
    let next_update = read_optional_explicit(input, 0, read_generalized_time)?;
    let _extensions = read_optional_explicit(input, 1, |input| input.read_der())?;
    Ok(ParsedOcspSingleResponse {
        cert_id,
        status,
        this_update,
        next_update,
    })
}

fn read_generalized_time(input: BERReader<'_, '_>) -> ASN1Result<u64> {
    let text = input.read_tagged_implicit(TAG_GENERALIZEDTIME, |input| input.read_utf8string())?;
    let time = DateTime::strptime("%Y%m%d%H%M%S%.fZ", &text).ok();
    let time = time.and_then(|time| TimeZone::UTC.to_timestamp(time).ok());
    let seconds = time.and_then(|time| u64::try_from(time.as_second()).ok());
    seconds.ok_or(ASN1Error::new(ASN1ErrorKind::Invalid))
}

fn parse_sequence<T>(
    der: &[u8],
    read: impl FnOnce(&mut BERReaderSeq<'_, '_>) -> ASN1Result<T>,
) -> Option<T> {
    if !lengths_fit(der) {
        return None;
    }
    yasna::parse_ber(der, |input| input.read_sequence(read)).ok()
}

/// Reads an optional field with an explicit tag.
fn read_optional_explicit<T>(
    input: &mut BERReaderSeq<'_, '_>,
    tag: u64,
    read: impl FnOnce(BERReader<'_, '_>) -> ASN1Result<T>,
) -> ASN1Result<Option<T>> {
    input.read_optional(|input| input.read_tagged(Tag::context(tag), read))
}
