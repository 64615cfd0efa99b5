//! Reads signing keys from JSON Web Keys (RFC 7517, 7518 and 8037).

use std::collections::BTreeMap;

use ::rsa::{BoxedUint, pkcs8::EncodePrivateKey as _};
use aws_lc_rs::{
    encoding::{AsDer as _, PublicKeyX509Der},
    rsa::PublicKeyComponents,
    signature::{EcdsaKeyPair, Ed25519KeyPair, RsaKeyPair},
};
use strongroom_kit::{
    Failure, Secret,
    jose::{decode_base64url, encode_base64url},
};
use zeroize::Zeroizing;

use super::signing::{OidcPrivateKey, OidcPublicKey, OidcSignatureScheme, OidcSigningAlgorithm};
use crate::import::check_id;

/// The members of a JSON Web Key (RFC 7517), with `kid` and `alg`.
pub type JwkMembers = BTreeMap<String, Secret>;

/// The members that may be published.
const PUBLIC_MEMBERS: [&str; 9] = ["alg", "crv", "e", "kid", "kty", "n", "use", "x", "y"];

fn malformed<E>(_: E) -> Failure {
    Failure::bad_request("a JSON Web Key is malformed")
}

fn member<'k>(jwk: &'k JwkMembers, name: &str) -> Result<&'k str, Failure> {
    let value = jwk.get(name).map(Secret::reveal);
    value.ok_or_else(|| Failure::BadRequest(format!("a JSON Web Key lacks the member {name:?}")))
}

fn decode_member(jwk: &JwkMembers, name: &str) -> Result<Zeroizing<Vec<u8>>, Failure> {
    let bytes = decode_base64url(member(jwk, name)?);
    bytes.map(Zeroizing::new).map_err(malformed)
}

/// The algorithm of this name, such as `RS256`.
pub(super) fn parse_algorithm(name: &str) -> Result<OidcSigningAlgorithm, Failure> {
    serde_json::from_value(name.into())
        .map_err(|_| Failure::bad_request("unknown signing algorithm"))
}

/// The `kid` member, validated so that it can be part of a storage path.
pub(super) fn key_id(jwk: &JwkMembers) -> Result<&str, Failure> {
    let id = member(jwk, "kid")?;
    check_id(id).map(|()| id)
}

/// The public key in the form that signatures are verified with.
fn verification_key(jwk: &JwkMembers, algorithm: OidcSigningAlgorithm) -> Result<Vec<u8>, Failure> {
    Ok(match algorithm.scheme() {
        OidcSignatureScheme::Rsa(_) => {
            let components = PublicKeyComponents {
                n: decode_member(jwk, "n")?.to_vec(),
                e: decode_member(jwk, "e")?.to_vec(),
            };
            let der: PublicKeyX509Der<'_> = components.as_der().map_err(malformed)?;
            let key = aws_lc_rs::rsa::PublicKey::from_der(der.as_ref()).map_err(malformed)?;
            key.as_ref().to_vec()
        }
        OidcSignatureScheme::Ecdsa(..) => {
            // An uncompressed point.
            let mut point = vec![4_u8];
            point.extend_from_slice(&decode_member(jwk, "x")?);
            point.extend_from_slice(&decode_member(jwk, "y")?);
            point
        }
        OidcSignatureScheme::Ed25519 => decode_member(jwk, "x")?.to_vec(),
    })
}

/// The public part of a key.
pub(super) fn to_public_key(
    jwk: &JwkMembers,
    expires_at_ms: Option<u64>,
) -> Result<OidcPublicKey, Failure> {
    let algorithm = parse_algorithm(member(jwk, "alg")?)?;
    let mut published = BTreeMap::new();
    for name in PUBLIC_MEMBERS {
        if let Some(value) = jwk.get(name) {
            published.insert(name.to_owned(), value.reveal().to_owned());
        }
    }
    Ok(OidcPublicKey {
        algorithm,
        key: encode_base64url(verification_key(jwk, algorithm)?),
        jwk: published,
        expires_at_ms,
    })
}

/// Converts a private key to PKCS#8. Fails unless the private part matches the public one.
pub(super) fn to_private_key(jwk: &JwkMembers) -> Result<OidcPrivateKey, Failure> {
    let algorithm = parse_algorithm(member(jwk, "alg")?)?;
    let pkcs8: Zeroizing<Vec<u8>> = Zeroizing::new(match algorithm.scheme() {
        OidcSignatureScheme::Rsa(_) => {
            let number = |name: &str| {
                decode_member(jwk, name)
                    .map(|bytes| BoxedUint::from_be_slice_vartime(bytes.as_slice()))
            };
            let primes = vec![number("p")?, number("q")?];
            let key = ::rsa::PrivateKey::from_components(
                number("n")?,
                number("e")?,
                number("d")?,
                primes,
            );
            let der = key.map_err(malformed)?.to_pkcs8_der().map_err(malformed)?;
            RsaKeyPair::from_pkcs8(der.as_bytes()).map_err(malformed)?;
            der.as_bytes().to_vec()
        }
        OidcSignatureScheme::Ecdsa(scheme, _) => {
            let scalar = decode_member(jwk, "d")?;
            let point = verification_key(jwk, algorithm)?;
            let pair = EcdsaKeyPair::from_private_key_and_public_key(scheme, &scalar, &point);
            let der = pair.map_err(malformed)?.to_pkcs8v1().map_err(malformed)?;
            der.as_ref().to_vec()
        }
        OidcSignatureScheme::Ed25519 => {
            let seed = decode_member(jwk, "d")?;
            let point = decode_member(jwk, "x")?;
            let pair = Ed25519KeyPair::from_seed_and_public_key(&seed, &point);
            let der = pair.map_err(malformed)?.to_pkcs8().map_err(malformed)?;
            der.as_ref().to_vec()
        }
    });

    Ok(OidcPrivateKey {
        id: key_id(jwk)?.to_owned(),
        algorithm,
        key: encode_base64url(pkcs8.as_slice()).into(),
    })
}
