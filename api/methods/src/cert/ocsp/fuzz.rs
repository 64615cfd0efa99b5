//! Fuzz targets for OCSP responses.
#![allow(clippy::unwrap_used, reason = "a panic is how a target reports")]

use std::sync::LazyLock;

use rcgen::{ExtendedKeyUsagePurpose, KeyPair, SigningKey as _};
use strongroom_kit::ocsp::BASIC_RESPONSE_OID;
use yasna::{construct_der, models::ObjectIdentifier};

use super::{ParsedOcspCertStatus, certificate_id, verify_response};
use crate::cert::fuzz::{
    CA, CLIENT_CERTIFICATE, NOW_SECONDS, deterministic_key, issue_certificate,
};

const SEQUENCE: u8 = 0x30;
const OCTET_STRING: u8 = 4;

/// Encodes `content` as a DER element with a one-byte tag.
fn tlv(tag: u8, content: &[u8]) -> Vec<u8> {
    let mut der = construct_der(|out| out.write_bytes(content));
    *der.first_mut().unwrap() = tag;
    der
}

static CERT_ID: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let parse = |der| x509_parser::parse_x509_certificate(der).unwrap().1;
    certificate_id(
        &parse(CLIENT_CERTIFICATE.as_slice()),
        &parse(CA.der().as_ref()),
    )
});

/// The content of a `ResponseData` with this `CertStatus`.
fn response_data(status: Vec<u8>) -> Vec<u8> {
    let now = tlv(0x18, b"20270115080000Z");
    let later = tlv(0x18, b"20280101000000Z");
    let single = [CERT_ID.clone(), status, now.clone(), tlv(0xa0, &later)].concat();
    let responder = tlv(0xa2, &tlv(OCTET_STRING, &[0; 20]));
    [responder, now, tlv(SEQUENCE, &tlv(SEQUENCE, &single))].concat()
}

fn revoked_response_data() -> Vec<u8> {
    response_data(tlv(0xa1, &tlv(0x18, b"20260101000000Z")))
}

fn encode_response(data: &[u8], signer: &KeyPair, certificates: &[u8]) -> Vec<u8> {
    let data = tlv(SEQUENCE, data);
    let signature = [vec![0], signer.sign(&data).unwrap()].concat();
    let ed25519 = tlv(SEQUENCE, &tlv(6, &[0x2b, 0x65, 0x70]));
    let certificates = tlv(0xa0, &tlv(SEQUENCE, certificates));
    let basic = [data, ed25519, tlv(3, &signature), certificates].concat();
    let kind =
        construct_der(|out| out.write_oid(&ObjectIdentifier::from_slice(BASIC_RESPONSE_OID)));
    let typed = [kind, tlv(OCTET_STRING, &tlv(SEQUENCE, &basic))].concat();
    let successful = [tlv(0x0a, &[0]), tlv(0xa0, &tlv(SEQUENCE, &typed))];
    tlv(SEQUENCE, &successful.concat())
}

fn verified_status(response: &[u8]) -> Option<ParsedOcspCertStatus> {
    verify_response(response, &CERT_ID, CA.der(), &[], NOW_SECONDS).map(|(status, _)| status)
}

/// One response signed by the CA, and one by a delegated responder.
pub(in crate::cert) fn response_seeds() -> Vec<Vec<u8>> {
    let responder = issue_certificate(&deterministic_key(3), ExtendedKeyUsagePurpose::OcspSigning);
    vec![
        encode_response(&revoked_response_data(), CA.key(), &[]),
        encode_response(&revoked_response_data(), &deterministic_key(3), &responder),
    ]
}

/// Only "revoked" was ever signed, so no input may verify with another status.
pub(in crate::cert) fn fuzz_forged_response(input: &[u8]) -> bool {
    let status = verified_status(input);
    assert!(matches!(status, None | Some(ParsedOcspCertStatus::Revoked)));
    status.is_some()
}

pub(in crate::cert) fn data_seeds() -> Vec<Vec<u8>> {
    vec![
        response_data(tlv(0x80, &[])),
        revoked_response_data(),
        response_data(tlv(0x82, &[])),
    ]
}

/// Signs arbitrary response data, and checks that it yields a status only if it names the
/// certificate.
pub(in crate::cert) fn fuzz_signed_response(input: &[u8]) -> bool {
    let status = verified_status(&encode_response(input, CA.key(), &[]));
    assert!(status.is_none() || input.windows(CERT_ID.len()).any(|part| part == *CERT_ID));
    status.is_some()
}
