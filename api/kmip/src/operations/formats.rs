//! The structures that hold key material, and conversions between key formats.

use zeroize::Zeroizing;

use crate::{
    error::Refusal,
    rsa::{pkcs1_from_pkcs8, pkcs1_from_x509, pkcs8_from_pkcs1, transparent_rsa, x509_from_pkcs1},
    spec::{key_format, object_type, reason, tag},
    ttlv::{Bytes, Item, Tag, Value},
};

/// The object types that can be stored, with the tag of each one's structure.
pub(super) const BODY_TAGS: &[(u32, Tag)] = &[
    (object_type::CERTIFICATE, tag::CERTIFICATE),
    (object_type::SYMMETRIC_KEY, tag::SYMMETRIC_KEY),
    (object_type::PUBLIC_KEY, tag::PUBLIC_KEY),
    (object_type::PRIVATE_KEY, tag::PRIVATE_KEY),
    (object_type::SPLIT_KEY, tag::SPLIT_KEY),
    (object_type::SECRET_DATA, tag::SECRET_DATA),
    (object_type::OPAQUE_OBJECT, tag::OPAQUE_OBJECT),
    (object_type::PGP_KEY, tag::PGP_KEY),
];

/// The structure of a generated key.
pub(super) fn key_body(
    body_tag: Tag,
    format: u32,
    material: &[u8],
    algorithm: u32,
    bits: i32,
) -> Item {
    let block = [
        Item::enumeration(tag::KEY_FORMAT_TYPE, format),
        Item::structure(tag::KEY_VALUE, [Item::bytes(tag::KEY_MATERIAL, material)]),
        Item::enumeration(tag::CRYPTOGRAPHIC_ALGORITHM, algorithm),
        Item::integer(tag::CRYPTOGRAPHIC_LENGTH, bits),
    ];
    Item::structure(body_tag, [Item::structure(tag::KEY_BLOCK, block)])
}

pub(super) fn format_of(body: &Value) -> Option<u32> {
    body.get(tag::KEY_BLOCK)?
        .get(tag::KEY_FORMAT_TYPE)?
        .as_enumeration()
}

pub(super) fn is_wrapped(body: &Value) -> bool {
    let block = body.get(tag::KEY_BLOCK);
    block.is_some_and(|block| block.get(tag::KEY_WRAPPING_DATA).is_some())
}

/// The Key Material of an object that is not wrapped.
pub(super) fn material(body: &Value) -> Option<&Value> {
    if is_wrapped(body) {
        return None;
    }
    let key_value = body.get(tag::KEY_BLOCK)?.get(tag::KEY_VALUE)?;
    key_value.get(tag::KEY_MATERIAL)
}

/// Key Material as bytes, also if it is a transparent symmetric key.
pub(super) fn plain_bytes(material: &Value) -> Option<&[u8]> {
    material.get(tag::KEY).unwrap_or(material).as_bytes()
}

/// The field that `path` leads to, through nested structures.
pub(super) fn field_mut<'v>(value: &'v mut Value, path: &[Tag]) -> Option<&'v mut Value> {
    path.iter().try_fold(value, |value, step| {
        let Value::Structure(items) = value else {
            return None;
        };
        items
            .iter_mut()
            .find(|item| item.tag == *step)
            .map(|item| &mut item.value)
    })
}

/// Changes `body` to the Key Format Type `wanted`.
pub(super) fn convert(body: &mut Item, wanted: u32) -> Result<(), Refusal> {
    let stored = format_of(&body.value);
    // Certificates and opaque objects have one form.
    if stored.is_none_or(|stored| stored == wanted) {
        return Ok(());
    }
    let mut replace = || {
        let converted = converted_material(body.tag, stored?, material(&body.value)?, wanted)?;
        let block = field_mut(&mut body.value, &[tag::KEY_BLOCK])?;
        *field_mut(block, &[tag::KEY_VALUE, tag::KEY_MATERIAL])? = converted;
        *field_mut(block, &[tag::KEY_FORMAT_TYPE])? = Value::Enumeration(wanted);
        Some(())
    };
    replace().ok_or_else(|| {
        let message = format!("the object cannot be converted to Key Format Type {wanted:#x}");
        Refusal::new(reason::KEY_FORMAT_TYPE_NOT_SUPPORTED, message)
    })
}

fn converted_material(body_tag: Tag, stored: u32, material: &Value, wanted: u32) -> Option<Value> {
    let bytes = plain_bytes(material)?;
    let pkcs1 = || match (body_tag, stored) {
        (tag::PRIVATE_KEY | tag::PUBLIC_KEY, key_format::PKCS_1) => {
            Some(Zeroizing::new(bytes.to_vec()))
        }
        (tag::PRIVATE_KEY, key_format::PKCS_8) => pkcs1_from_pkcs8(bytes),
        (tag::PUBLIC_KEY, key_format::X_509) => pkcs1_from_x509(bytes),
        _ => None,
    };
    let converted = match (body_tag, wanted) {
        (tag::SYMMETRIC_KEY, key_format::RAW)
        | (tag::SECRET_DATA, key_format::RAW | key_format::OPAQUE) => {
            Zeroizing::new(bytes.to_vec())
        }
        (tag::SYMMETRIC_KEY, key_format::TRANSPARENT_SYMMETRIC_KEY) => {
            return Some(Value::Structure(vec![Item::bytes(tag::KEY, bytes)]));
        }
        (tag::PRIVATE_KEY, key_format::TRANSPARENT_RSA_PRIVATE_KEY) => {
            return transparent_rsa(&pkcs1()?, true);
        }
        (tag::PUBLIC_KEY, key_format::TRANSPARENT_RSA_PUBLIC_KEY) => {
            return transparent_rsa(&pkcs1()?, false);
        }
        (_, key_format::PKCS_1) => pkcs1()?,
        (tag::PRIVATE_KEY, key_format::PKCS_8) => pkcs8_from_pkcs1(&pkcs1()?),
        (tag::PUBLIC_KEY, key_format::X_509) => x509_from_pkcs1(&pkcs1()?),
        _ => return None,
    };
    Some(Value::Bytes(Bytes(converted)))
}
