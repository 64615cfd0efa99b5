//! Fuzz targets for PKCS #7 messages, role tags and EC2's responses, and the encoder of their seeds.
#![allow(clippy::unwrap_used, reason = "a panic is how a target reports")]

use aws_lc_rs::digest;

use super::{
    instance::Instance,
    pkcs7::{self, DATA, MESSAGE_DIGEST, SHA1, SHA256, SIGNED_DATA},
    role_tag::RoleTag,
};
use crate::fuzz::Parser;

const TAG: &str = "v1:AAAAAAAAAAA=:r=web:d=true:m=false:p=a,b:i=i-1:t=60:AAAA";
const INSTANCE: &str = "<?xml version=\"1.0\"?><DescribeInstancesResponse><reservationSet><item><ownerId>1</ownerId><instancesSet><item>\
    <instanceId>i-1</instanceId><reason/><tagSet><item><key>k</key><value>v</value></item></tagSet>\
    </item></instancesSet></item></reservationSet></DescribeInstancesResponse>";

pub(crate) const PARSERS: &[Parser] = &[
    (message_seeds, signed_data),
    (
        || vec![TAG.into()],
        |input| {
            str::from_utf8(input)
                .ok()
                .and_then(RoleTag::parse)
                .is_some()
        },
    ),
    (
        || vec![INSTANCE.into()],
        |input| Instance::parse(input).is_some(),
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

fn indefinite(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    [vec![tag, 0x80], parts.concat(), vec![0, 0]].concat()
}

/// The signer of a message.
pub(super) struct SignerInfo<'a> {
    /// The DER of `IssuerAndSerialNumber`.
    pub(super) id: &'a [u8],
    /// Included in the message.
    pub(super) certificate: &'a [u8],
    pub(super) digest: &'static digest::Algorithm,
}

/// A message encoded as AWS does it.
pub(super) fn message(
    content: &[u8],
    signer: &SignerInfo<'_>,
    sign: impl Fn(&[u8]) -> Vec<u8>,
) -> Vec<u8> {
    let oid = |oid: &[u8]| der(0x06, &[oid]);
    let is_sha256 = *signer.digest == digest::SHA256;
    let algorithm = der(0x30, &[&oid(if is_sha256 { SHA256 } else { SHA1 })]);
    let hash = der(0x04, &[digest::digest(signer.digest, content).as_ref()]);
    let attribute = der(0x30, &[&oid(MESSAGE_DIGEST), &der(0x31, &[&hash])]);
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
    let octets = indefinite(0x24, &[&der(0x04, &[first]), &der(0x04, &[second])]);
    let fields: [&[u8]; 5] = [
        &version,
        &der(0x31, &[&algorithm]),
        &indefinite(0x30, &[&oid(DATA), &indefinite(0xa0, &[&octets])]),
        &der(0xa0, &[signer.certificate]),
        &der(0x31, &[&der(0x30, &info)]),
    ];
    let signed_data = indefinite(0xa0, &[&indefinite(0x30, &fields)]);
    indefinite(0x30, &[&oid(SIGNED_DATA), &signed_data])
}

fn message_seeds() -> Vec<Vec<u8>> {
    let seed = |digest| {
        let signer = SignerInfo {
            id: b"\x30\x05\x30\x00\x02\x01\x07",
            certificate: b"\x30\x00",
            digest,
        };
        message(b"{}", &signer, |_| vec![1; 8])
    };
    vec![
        seed(&digest::SHA1_FOR_LEGACY_USE_ONLY),
        seed(&digest::SHA256),
    ]
}

/// What the signature is over determines the content.
fn signed_data(input: &[u8]) -> bool {
    let Some(message) = pkcs7::parse(input) else {
        return false;
    };
    let hash = digest::digest(message.digest, &message.content);
    let mut windows = message.signed.windows(hash.as_ref().len());
    assert!(message.signed == message.content || windows.any(|part| part == hash.as_ref()));
    true
}
