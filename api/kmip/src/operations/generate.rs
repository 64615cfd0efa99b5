//! Generates the key material that an object's attributes describe.

use aws_lc_rs::{
    encoding::AsDer as _,
    rsa::KeySize,
    signature::{self, EcdsaKeyPair, EcdsaSigningAlgorithm, KeyPair as _, RsaKeyPair},
};
use strongroom_kit::{Failure, cpu_pool, random};

use super::formats::key_body;
use crate::{
    error::{Error, Refusal},
    objects::{object::Object, rules::name},
    rsa::pkcs1_from_pkcs8,
    spec::{algorithm, curve, key_format, tag},
    ttlv::{Item, Value},
};

fn missing(attribute: &str) -> Refusal {
    Refusal::invalid(format!("the template has no {attribute}"))
}

fn length(object: &Object) -> Option<i32> {
    object.get(name::LENGTH).and_then(Value::as_integer)
}

/// The bytes of a symmetric key, if the algorithm has keys of this length.
fn symmetric_key_len(algorithm: u32, bits: i32) -> Option<usize> {
    match (algorithm, bits) {
        // DES has a parity bit in each byte, which clients may or may not count.
        (algorithm::DES, 56 | 64) => Some(8),
        (algorithm::TRIPLE_DES, 112 | 128) => Some(16),
        (algorithm::TRIPLE_DES, 168 | 192) => Some(24),
        // XTS uses two AES keys as one.
        (algorithm::AES, 128 | 192 | 256 | 512) => usize::try_from(bits / 8).ok(),
        (
            algorithm::DES..=algorithm::ECDSA | algorithm::DH..=algorithm::ECMQV | algorithm::EC,
            _,
        ) => None,
        // The server only stores the keys of other algorithms, such as HMAC.
        (_, 64..=8192) if bits % 8 == 0 => usize::try_from(bits / 8).ok(),
        _ => None,
    }
}

pub(super) fn symmetric_key(object: &Object) -> Result<Item, Error> {
    let algorithm = object
        .enumeration(name::ALGORITHM)
        .ok_or_else(|| missing(name::ALGORITHM))?;
    let bits = length(object).ok_or_else(|| missing(name::LENGTH))?;
    let len = symmetric_key_len(algorithm, bits).ok_or_else(|| {
        Refusal::invalid(format!(
            "algorithm {algorithm:#x} has no symmetric keys of {bits} bits"
        ))
    })?;
    let mut material = random::bytes(len)?;
    if matches!(algorithm, algorithm::DES | algorithm::TRIPLE_DES) {
        for byte in material.iter_mut() {
            *byte ^= u8::from(byte.count_ones() % 2 == 0);
        }
    }
    Ok(key_body(
        tag::SYMMETRIC_KEY,
        key_format::RAW,
        &material,
        algorithm,
        bits,
    ))
}

/// Returns the private key and the public key.
pub(super) async fn key_pair(object: &Object) -> Result<(Item, Item), Error> {
    let algorithm = object
        .enumeration(name::ALGORITHM)
        .ok_or_else(|| missing(name::ALGORITHM))?;
    let parameters = object.get(name::DOMAIN_PARAMETERS);
    let named_curve = parameters.and_then(|it| it.get(tag::RECOMMENDED_CURVE)?.as_enumeration());
    let is_elliptic = matches!(
        algorithm,
        algorithm::ECDSA | algorithm::ECDH | algorithm::EC
    );
    let bits = match named_curve {
        Some(curve::P_256) if is_elliptic => 256,
        Some(curve::P_384) if is_elliptic => 384,
        Some(curve::P_521) if is_elliptic => 521,
        // Any other curve is refused below.
        Some(_) if is_elliptic => 0,
        _ => length(object).ok_or_else(|| missing(name::LENGTH))?,
    };

    let rsa = |size| cpu_pool::run_long(move || rsa_pair(size, bits));
    let elliptic = |curve| elliptic_pair(curve, algorithm, bits);
    let pair = match (algorithm, bits) {
        (algorithm::RSA, 2048) => rsa(KeySize::Rsa2048).await?,
        (algorithm::RSA, 3072) => rsa(KeySize::Rsa3072).await?,
        (algorithm::RSA, 4096) => rsa(KeySize::Rsa4096).await?,
        (_, 256) if is_elliptic => elliptic(&signature::ECDSA_P256_SHA256_ASN1_SIGNING),
        (_, 384) if is_elliptic => elliptic(&signature::ECDSA_P384_SHA384_ASN1_SIGNING),
        (_, 521) if is_elliptic => elliptic(&signature::ECDSA_P521_SHA512_ASN1_SIGNING),
        _ => {
            let message =
                "key pairs are RSA of 2048, 3072 or 4096 bits, or on P-256, P-384 or P-521";
            return Err(Refusal::invalid(message).into());
        }
    };
    Ok(pair.ok_or_else(|| Failure::Internal("failed to generate a key pair".to_owned()))?)
}

fn rsa_pair(size: KeySize, bits: i32) -> Option<(Item, Item)> {
    let pair = RsaKeyPair::generate(size).ok()?;
    let private = pkcs1_from_pkcs8(pair.as_der().ok()?.as_ref())?;
    let body = |body_tag, der| key_body(body_tag, key_format::PKCS_1, der, algorithm::RSA, bits);
    Some((
        body(tag::PRIVATE_KEY, &private),
        body(tag::PUBLIC_KEY, pair.public_key().as_ref()),
    ))
}

fn elliptic_pair(
    curve: &'static EcdsaSigningAlgorithm,
    algorithm: u32,
    bits: i32,
) -> Option<(Item, Item)> {
    let pair = EcdsaKeyPair::generate(curve).ok()?;
    let (private, public) = (pair.to_pkcs8v1().ok()?, pair.public_key().as_der().ok()?);
    Some((
        key_body(
            tag::PRIVATE_KEY,
            key_format::PKCS_8,
            private.as_ref(),
            algorithm,
            bits,
        ),
        key_body(
            tag::PUBLIC_KEY,
            key_format::X_509,
            public.as_ref(),
            algorithm,
            bits,
        ),
    ))
}
