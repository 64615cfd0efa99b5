//! Fuzz targets for PKCS #7 messages, role tags and EC2's responses, and the encoder of their
//! seeds.
#![allow(clippy::unwrap_used, reason = "a panic is how a target reports")]

use aws_lc_rs::digest;

use super::{
    instance::Ec2Instance,
    pkcs7::{self, OID_DATA, OID_MESSAGE_DIGEST, OID_SHA1, OID_SHA256, OID_SIGNED_DATA},
    role_tag::RoleTag,
};
use crate::fuzz::AuthFuzzTarget;

const ROLE_TAG_SEED: &str = "v1:AAAAAAAAAAA=:r=web:d=true:m=false:p=a,b:i=i-1:t=60:AAAA";
const DESCRIBE_INSTANCES_SEED: &str = "<?xml version=\"1.0\"?><DescribeInstancesResponse>\
    <reservationSet><item><ownerId>1</ownerId><instancesSet><item>\
    <instanceId>i-1</instanceId><reason/><tagSet><item><key>k</key><value>v</value></item></tagSet>\
    </item></instancesSet></item></reservationSet></DescribeInstancesResponse>";

pub(crate) const PARSERS: &[AuthFuzzTarget] = &[
    (message_seeds, fuzz_signed_data),
    (
        || vec![ROLE_TAG_SEED.into()],
        |input| {
            str::from_utf8(input)
                .ok()
                .and_then(RoleTag::parse)
                .is_some()
        },
    ),
    (
        || vec![DESCRIBE_INSTANCES_SEED.into()],
        |input| Ec2Instance::parse(input).is_some(),
    ),
];

pub(super) fn der(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    let content = parts.concat();
    let length = match u16::try_from(content.len()).unwrap().to_be_bytes() {
        [0, low @ ..0x80] => vec![low],
        [0, low] => vec![0x81, low],
        [high, low] => vec![0x82, high, low],
    };
    [vec![tag], length, content].concat()
}

fn ber_indefinite(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    [vec![tag, 0x80], parts.concat(), vec![0, 0]].concat()
}

/// The signer of a message.
pub(super) struct SignerInfo<'a> {
    /// The DER of `IssuerAndSerialNumber`.
    pub(super) id: &'a [u8],
    /// The certificate to include in the message.
    pub(super) certificate: &'a [u8],
    pub(super) digest: &'static digest::Algorithm,
}

/// Encodes a signed PKCS #7 message as AWS does, with indefinite lengths.
pub(super) fn encode_signed_data(
    content: &[u8],
    signer: &SignerInfo<'_>,
    sign: impl Fn(&[u8]) -> Vec<u8>,
) -> Vec<u8> {
    let oid = |oid: &[u8]| der(0x06, &[oid]);
    let is_sha256 = *signer.digest == digest::SHA256;
    let algorithm = der(0x30, &[&oid(if is_sha256 { OID_SHA256 } else { OID_SHA1 })]);

    let hash = der(0x04, &[digest::digest(signer.digest, content).as_ref()]);
    let attribute = der(0x30, &[&oid(OID_MESSAGE_DIGEST), &der(0x31, &[&hash])]);
    let version = der(0x02, &[&[1]]);
    let info: [&[u8]; 6] = [
        &version,
        signer.id,
        &algorithm,
        &der(0xa0, &[&attribute]),
        &algorithm,
        &der(0x04, &[&sign(&der(0x31, &[&attribute]))]),
    ];

    let (first, second) = content.split_at(content.len() / 2);
    let octets = ber_indefinite(0x24, &[&der(0x04, &[first]), &der(0x04, &[second])]);
    let fields: [&[u8]; 5] = [
        &version,
        &der(0x31, &[&algorithm]),
        &ber_indefinite(0x30, &[&oid(OID_DATA), &ber_indefinite(0xa0, &[&octets])]),
        &der(0xa0, &[signer.certificate]),
        &der(0x31, &[&der(0x30, &info)]),
    ];
    let signed_data = ber_indefinite(0xa0, &[&ber_indefinite(0x30, &fields)]);
    ber_indefinite(0x30, &[&oid(OID_SIGNED_DATA), &signed_data])
}

fn message_seeds() -> Vec<Vec<u8>> {
    let seed = |digest| {
        let signer = SignerInfo {
            id: b"\x30\x05\x30\x00\x02\x01\x07",
            certificate: b"\x30\x00",
            digest,
        };
        encode_signed_data(b"{}", &signer, |_| vec![1; 8])
    };
    vec![
        seed(&digest::SHA1_FOR_LEGACY_USE_ONLY),
        seed(&digest::SHA256),
    ]
}

/// Checks that the signed bytes bind the content: they equal it or contain its digest.
fn fuzz_signed_data(input: &[u8]) -> bool {
    let Some(message) = pkcs7::parse(input) else {
        return false;
    };
    let hash = digest::digest(message.digest, &message.content);
    let mut windows = message.signed_bytes.windows(hash.as_ref().len());
    assert!(message.signed_bytes == message.content || windows.any(|part| part == hash.as_ref()));
    true
}
