//! Fuzz targets for OCSP responses.
#![allow(clippy::unwrap_used, reason = "a panic is how a target reports")]

use std::sync::LazyLock;

use rcgen::{ExtendedKeyUsagePurpose, KeyPair, SigningKey as _};

use yasna::{construct_der, models::ObjectIdentifier};

use super::{Status, certificate_id, dated_status, message::BASIC};
use crate::cert::fuzz::{CA, CLIENT, NOW, issue, key};

const SEQUENCE: u8 = 0x30;
const OCTETS: u8 = 4;

/// Any `content` under a tag of one byte.
fn tlv(tag: u8, content: &[u8]) -> Vec<u8> {
    let mut der = construct_der(|out| out.write_bytes(content));
    *der.first_mut().unwrap() = tag;
    der
}

static ID: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let parse = |der| x509_parser::parse_x509_certificate(der).unwrap().1;
    certificate_id(&parse(CLIENT.as_slice()), &parse(CA.der().as_ref()))
});

/// The content of a `ResponseData` with this `CertStatus`.
fn data(status: Vec<u8>) -> Vec<u8> {
    let (now, later) = (tlv(0x18, b"20270115080000Z"), tlv(0x18, b"20280101000000Z"));
    let single = [ID.clone(), status, now.clone(), tlv(0xa0, &later)].concat();
    let responder = tlv(0xa2, &tlv(OCTETS, &[0; 20]));
    [responder, now, tlv(SEQUENCE, &tlv(SEQUENCE, &single))].concat()
}

fn revoked() -> Vec<u8> {
    data(tlv(0xa1, &tlv(0x18, b"20260101000000Z")))
}

fn response(data: &[u8], signer: &KeyPair, certificates: &[u8]) -> Vec<u8> {
    let data = tlv(SEQUENCE, data);
    let signature = [vec![0], signer.sign(&data).unwrap()].concat();
    let ed25519 = tlv(SEQUENCE, &tlv(6, &[0x2b, 0x65, 0x70]));
    let certificates = tlv(0xa0, &tlv(SEQUENCE, certificates));
    let basic = [data, ed25519, tlv(3, &signature), certificates].concat();
    let kind = construct_der(|out| out.write_oid(&ObjectIdentifier::from_slice(BASIC)));
    let typed = [kind, tlv(OCTETS, &tlv(SEQUENCE, &basic))].concat();
    let successful = [tlv(0x0a, &[0]), tlv(0xa0, &tlv(SEQUENCE, &typed))];
    tlv(SEQUENCE, &successful.concat())
}

fn status(response: &[u8]) -> Option<Status> {
    dated_status(response, &ID, CA.der(), &[], NOW).map(|(status, _)| status)
}

/// Signed by the CA, and by a responder.
pub(in crate::cert) fn response_seeds() -> Vec<Vec<u8>> {
    let responder = issue(&key(3), ExtendedKeyUsagePurpose::OcspSigning);
    vec![
        response(&revoked(), CA.key(), &[]),
        response(&revoked(), &key(3), &responder),
    ]
}

/// Only "revoked" was ever signed, so no response says anything else.
pub(in crate::cert) fn forged_response(input: &[u8]) -> bool {
    let status = status(input);
    assert!(matches!(status, None | Some(Status::Revoked)));
    status.is_some()
}

pub(in crate::cert) fn data_seeds() -> Vec<Vec<u8>> {
    vec![data(tlv(0x80, &[])), revoked(), data(tlv(0x82, &[]))]
}

/// Any data with a valid signature. A status counts only if the response names the certificate.
pub(in crate::cert) fn signed_response(input: &[u8]) -> bool {
    let status = status(&response(input, CA.key(), &[]));
    assert!(status.is_none() || input.windows(ID.len()).any(|part| part == *ID));
    status.is_some()
}
