//! Converts RSA keys between PKCS #1 and the other formats.

use strongroom_kit::ber::lengths_fit;
use yasna::{ASN1Result, DERWriter, models::ObjectIdentifier, tags::TAG_INTEGER};
use zeroize::Zeroizing;

use crate::{
    spec::tag,
    ttlv::{Bytes, Item, Tag, Value},
};

const RSA_ENCRYPTION: &[u64] = &[1, 2, 840, 113_549, 1, 1, 1];
/// The integers of a key in PKCS #1, in order. A private key has a version before them.
const RSA_FIELDS: [Tag; 8] = [
    tag::MODULUS,
    tag::PUBLIC_EXPONENT,
    tag::PRIVATE_EXPONENT,
    tag::P,
    tag::Q,
    tag::PRIME_EXPONENT_P,
    tag::PRIME_EXPONENT_Q,
    tag::CRT_COEFFICIENT,
];

type Der = Zeroizing<Vec<u8>>;

fn write_rsa_algorithm(writer: DERWriter<'_>) {
    writer.write_sequence(|writer| {
        writer
            .next()
            .write_oid(&ObjectIdentifier::from_slice(RSA_ENCRYPTION));
        writer.next().write_null();
    });
}

pub(crate) fn pkcs8_from_pkcs1(key: &[u8]) -> Der {
    Zeroizing::new(yasna::construct_der(|writer| {
        writer.write_sequence(|writer| {
            writer.next().write_u8(0);
            write_rsa_algorithm(writer.next());
            writer.next().write_bytes(key);
        });
    }))
}

pub(crate) fn x509_from_pkcs1(key: &[u8]) -> Der {
    Zeroizing::new(yasna::construct_der(|writer| {
        writer.write_sequence(|writer| {
            write_rsa_algorithm(writer.next());
            writer.next().write_bitvec_bytes(key, 8 * key.len());
        });
    }))
}

/// Parses a sequence whose key follows an algorithm identifier. `None` unless that is RSA's.
fn unwrap_rsa(
    der: &[u8],
    has_version: bool,
    read_key: fn(yasna::BERReader<'_, '_>) -> ASN1Result<Vec<u8>>,
) -> Option<Der> {
    let parse = |reader: yasna::BERReader<'_, '_>| {
        reader.read_sequence(|reader| {
            if has_version {
                reader.next().read_u8()?;
            }
            Ok((
                reader.next().read_der()?,
                Zeroizing::new(read_key(reader.next())?),
            ))
        })
    };
    let (algorithm, key) = lengths_fit(der)
        .then(|| yasna::parse_der(der, parse))?
        .ok()?;
    (algorithm == yasna::construct_der(write_rsa_algorithm)).then_some(key)
}

pub(crate) fn pkcs1_from_pkcs8(der: &[u8]) -> Option<Der> {
    unwrap_rsa(der, true, |reader| reader.read_bytes())
}

pub(crate) fn pkcs1_from_x509(der: &[u8]) -> Option<Der> {
    unwrap_rsa(der, false, |reader| Ok(reader.read_bitvec_bytes()?.0))
}

/// The Key Material of a transparent key.
pub(crate) fn transparent_rsa(pkcs1: &[u8], is_private: bool) -> Option<Value> {
    let parse =
        |reader: yasna::BERReader<'_, '_>| reader.collect_sequence_of(|it| it.read_tagged_der());
    let integers = lengths_fit(pkcs1)
        .then(|| yasna::parse_der(pkcs1, parse))?
        .ok()?;
    let expected = if is_private { 1 + RSA_FIELDS.len() } else { 2 };
    if integers.len() != expected || integers.iter().any(|it| it.tag() != TAG_INTEGER) {
        return None;
    }
    let to_field = |(field, digits): (Tag, &[u8])| {
        // They are positive, so zeros extend them to the multiple of eight bytes that TTLV needs.
        let padding = vec![0; digits.len().next_multiple_of(8) - digits.len()];
        Item::new(
            field,
            Value::BigInteger(Bytes(Zeroizing::new([&padding, digits].concat()))),
        )
    };
    let digits = integers
        .iter()
        .skip(is_private.into())
        .map(|integer| integer.value());
    let mut fields: Vec<_> = RSA_FIELDS.into_iter().zip(digits).map(to_field).collect();
    // KMIP has the private exponent before the public one.
    if let [_, public, private, ..] = fields.as_mut_slice() {
        std::mem::swap(public, private);
    }
    Some(Value::Structure(fields))
}
