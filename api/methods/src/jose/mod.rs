//! Verifies tokens signed by another issuer: compact JWS (RFC 7515), keys as JWK (RFC 7517) or PEM,
//! and the algorithms of RFC 7518 and 8037.
//!
//! Invariants
//! - Only asymmetric algorithms are supported. `none` and HMAC do not parse, so a public key is
//!   never used as a secret.
//! - A key verifies only with algorithms of its own type, and only with its `alg` if it has one.
//! - A token's claims are returned only after one of the given keys has verified it, except by
//!   [`UnverifiedJwt::unverified_claims`].

use std::{borrow::Cow, collections::BTreeSet, fmt};

use serde::{
    Deserialize, Deserializer as _,
    de::{IgnoredAny, MapAccess, Visitor},
};
use serde_json::Value;
pub(crate) use strongroom_kit::jose::JwsAlgorithm;
use strongroom_kit::{
    encoding, external_json,
    jose::{decode_base64url, strip_leading_zeros},
    pem,
};
use x509_parser::{
    oid_registry::{OID_EC_P256, OID_NIST_EC_P384, OID_NIST_EC_P521, OID_SIG_ED25519},
    prelude::FromDer as _,
    public_key::PublicKey,
    x509::SubjectPublicKeyInfo,
};

#[cfg(any(test, feature = "fuzz"))]
pub(crate) mod fuzz;
pub(crate) mod keys;
#[cfg(test)]
pub(crate) mod signer;
#[cfg(test)]
mod tests;
pub(crate) mod validity;

/// Maximum number of keys that are read from a JWK set, because a token without a key ID is checked
/// against all of them.
const MAX_KEYS: usize = 200;

#[derive(Clone, Debug, PartialEq, Eq)]
enum JwsKeyMaterial {
    /// Modulus and exponent.
    Rsa(Vec<u8>, Vec<u8>),
    /// The only algorithm of the key's curve, and its point.
    Curve(JwsAlgorithm, Vec<u8>),
}

impl JwsKeyMaterial {
    /// Removes leading zeros, which some providers write and aws-lc rejects.
    fn rsa(modulus: &[u8], exponent: &[u8]) -> Self {
        let [n, e] = [modulus, exponent].map(strip_leading_zeros);
        Self::Rsa(n.to_vec(), e.to_vec())
    }
}

/// A public key that verifies tokens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct JwsVerificationKey {
    id: Option<String>,
    required_algorithm: Option<JwsAlgorithm>,
    material: JwsKeyMaterial,
}

/// The members of a JWK that verification needs.
#[derive(Deserialize)]
struct RawJwk {
    kty: String,
    kid: Option<String>,
    alg: Option<String>,
    r#use: Option<String>,
    key_ops: Option<Vec<String>>,
    crv: Option<String>,
    n: Option<String>,
    e: Option<String>,
    x: Option<String>,
    y: Option<String>,
}

impl RawJwk {
    /// Returns `None` if the JWK is not a supported signature verification key.
    fn into_key(self) -> Option<JwsVerificationKey> {
        let is_for_verification = self.r#use.is_none_or(|usage| usage == "sig")
            && self
                .key_ops
                .is_none_or(|operations| operations.iter().any(|operation| operation == "verify"));
        if !is_for_verification {
            return None;
        }

        let required_algorithm = match self.alg {
            Some(name) => Some(JwsAlgorithm::from_name(&name)?),
            None => None,
        };
        let decode = |text: Option<String>| Some(encoding::base64_url(&text?).ok()?.to_vec());
        let material = match (self.kty.as_str(), self.crv.as_deref()) {
            ("RSA", _) => JwsKeyMaterial::rsa(&decode(self.n)?, &decode(self.e)?),
            ("EC", Some(curve @ ("P-256" | "P-384" | "P-521"))) => {
                let (algorithm, coordinate_len) = JwsAlgorithm::for_curve(curve)?;
                // An uncompressed point: the byte 4, then both coordinates padded to full length.
                let mut point = vec![4];
                for coordinate in [decode(self.x)?, decode(self.y)?] {
                    let coordinate = strip_leading_zeros(&coordinate);
                    let missing = coordinate_len.checked_sub(coordinate.len())?;
                    point.resize(point.len() + missing, 0);
                    point.extend(coordinate);
                }
                JwsKeyMaterial::Curve(algorithm, point)
            }
            ("OKP", Some("Ed25519")) => JwsKeyMaterial::Curve(JwsAlgorithm::EdDsa, decode(self.x)?),
            _ => return None,
        };

        Some(JwsVerificationKey {
            id: self.kid,
            required_algorithm,
            material,
        })
    }
}

/// Returns the usable keys of a JWK set, and ignores others such as encryption keys. `None` if
/// `json` is not a JWK set.
pub(crate) fn parse_jwks(json: &[u8]) -> Option<Vec<JwsVerificationKey>> {
    #[derive(Deserialize)]
    struct RawJwkSet {
        keys: Vec<Value>,
    }
    let RawJwkSet { keys } = external_json::decode(json).ok()?;
    let keys = keys.into_iter().take(MAX_KEYS);
    let keys = keys.filter_map(|key| serde_json::from_value::<RawJwk>(key).ok()?.into_key());
    Some(keys.collect())
}

/// Parses a PEM key: `PUBLIC KEY`, `RSA PUBLIC KEY`, or the key of a `CERTIFICATE`.
pub(crate) fn parse_pem_key(text: &str) -> Option<JwsVerificationKey> {
    let block = pem::blocks(text).ok()?.into_iter().next()?;
    let der = block.der.as_slice();
    let material = match block.label.as_str() {
        "PUBLIC KEY" => material_from_spki(&SubjectPublicKeyInfo::from_der(der).ok()?.1)?,
        "CERTIFICATE" => material_from_spki(
            x509_parser::parse_x509_certificate(der)
                .ok()?
                .1
                .public_key(),
        )?,
        "RSA PUBLIC KEY" => {
            let (_, key) = x509_parser::public_key::RSAPublicKey::from_der(der).ok()?;
            JwsKeyMaterial::rsa(key.modulus, key.exponent)
        }
        _ => return None,
    };
    Some(JwsVerificationKey {
        id: None,
        required_algorithm: None,
        material,
    })
}

fn material_from_spki(spki: &SubjectPublicKeyInfo<'_>) -> Option<JwsKeyMaterial> {
    if spki.algorithm.algorithm == OID_SIG_ED25519 {
        let point = spki.subject_public_key.data.to_vec();
        return Some(JwsKeyMaterial::Curve(JwsAlgorithm::EdDsa, point));
    }
    match spki.parsed().ok()? {
        PublicKey::RSA(key) => Some(JwsKeyMaterial::rsa(key.modulus, key.exponent)),
        PublicKey::EC(point) => {
            let curve = spki.algorithm.parameters.as_ref()?.as_oid().ok()?;
            let curves = [
                (OID_EC_P256, JwsAlgorithm::Es256),
                (OID_NIST_EC_P384, JwsAlgorithm::Es384),
                (OID_NIST_EC_P521, JwsAlgorithm::Es512),
            ];
            let (_, algorithm) = curves.into_iter().find(|(oid, _)| *oid == curve)?;
            Some(JwsKeyMaterial::Curve(algorithm, point.data().to_vec()))
        }
        PublicKey::DSA(_)
        | PublicKey::GostR3410(_)
        | PublicKey::GostR3410_2012(_)
        | PublicKey::Unknown(_) => None,
    }
}

impl JwsVerificationKey {
    fn verifies(&self, algorithm: JwsAlgorithm, signing_input: &[u8], signature: &[u8]) -> bool {
        if self
            .required_algorithm
            .is_some_and(|required| required != algorithm)
        {
            return false;
        }
        match &self.material {
            JwsKeyMaterial::Rsa(n, e) => algorithm.verifies_rsa(n, e, signing_input, signature),
            JwsKeyMaterial::Curve(curve_algorithm, point) => {
                *curve_algorithm == algorithm && algorithm.verifies(point, signing_input, signature)
            }
        }
    }
}

/// Why a token cannot be parsed. Where clients may depend on a message, it is that of Vault's
/// library.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum JwsParseError {
    #[error("compact JWS format must have three parts")]
    WrongPartCount,
    #[error("the token's header, claims or signature cannot be parsed")]
    Malformed,
    #[error("the token is not signed with a supported asymmetric algorithm")]
    UnsupportedAlgorithm,
    #[error("the token has critical extensions, which are not supported")]
    CriticalExtension,
}

/// Whether `json` is an object without duplicate member names (RFC 7515, section 4). A derived
/// `Deserialize` would also accept an array, and duplicates of unknown members.
fn is_object_with_unique_names(json: &[u8]) -> bool {
    struct UniqueNamesVisitor;
    impl<'de> Visitor<'de> for UniqueNamesVisitor {
        type Value = bool;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("an object")
        }

        fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<bool, A::Error> {
            let mut names = BTreeSet::new();
            let mut is_unique = true;
            while let Some((name, IgnoredAny)) = members.next_entry::<String, _>()? {
                is_unique &= names.insert(name);
            }
            Ok(is_unique)
        }
    }

    let mut json = serde_json::Deserializer::from_slice(json);
    (&mut json)
        .deserialize_map(UniqueNamesVisitor)
        .unwrap_or(false)
}

/// Removes all whitespace from a token: files and YAML blocks add it at the end, and mail and
/// terminals wrap lines.
pub(crate) fn strip_whitespace(text: &str) -> Cow<'_, str> {
    let text = encoding::trimmed(text);
    if text.contains(char::is_whitespace) {
        return Cow::Owned(text.split_whitespace().collect());
    }
    Cow::Borrowed(text)
}

/// A parsed token whose signature has not been verified.
pub(crate) struct UnverifiedJwt<'t> {
    /// The header's `alg`.
    pub(crate) algorithm: JwsAlgorithm,
    /// The header's `kid`.
    pub(crate) key_id: Option<String>,
    text: Cow<'t, str>,
    signature: Vec<u8>,
}

impl<'t> UnverifiedJwt<'t> {
    /// Parses a token in the compact serialization.
    ///
    /// # Errors
    /// See [`JwsParseError`].
    pub(crate) fn parse(text: &'t str) -> Result<Self, JwsParseError> {
        #[derive(Deserialize)]
        struct ParsedJwsHeader {
            alg: String,
            kid: Option<String>,
            crit: Option<Value>,
            b64: Option<bool>,
        }
        let text = strip_whitespace(text);
        let (signing_input, signature) =
            text.rsplit_once('.').ok_or(JwsParseError::WrongPartCount)?;
        let (header, claims) = signing_input
            .split_once('.')
            .ok_or(JwsParseError::WrongPartCount)?;
        if claims.contains('.') {
            return Err(JwsParseError::WrongPartCount);
        }

        let header = decode_base64url(header).map_err(|_| JwsParseError::Malformed)?;
        if !is_object_with_unique_names(&header) {
            return Err(JwsParseError::Malformed);
        }
        let header: ParsedJwsHeader =
            serde_json::from_slice(&header).map_err(|_| JwsParseError::Malformed)?;
        // With `b64: false`, the payload is not base64url-encoded, so decoding it would yield other
        // claims than the signer intended (RFC 7797).
        if header.crit.is_some() || header.b64 == Some(false) {
            return Err(JwsParseError::CriticalExtension);
        }

        Ok(Self {
            algorithm: JwsAlgorithm::from_name(&header.alg)
                .ok_or(JwsParseError::UnsupportedAlgorithm)?,
            key_id: header.kid,
            signature: decode_base64url(signature).map_err(|_| JwsParseError::Malformed)?,
            text,
        })
    }

    /// Returns the claims if one of `keys` signed the token.
    pub(crate) fn verify(&self, keys: &[JwsVerificationKey]) -> Option<Value> {
        if !self.is_signed_by(keys) {
            return None;
        }
        self.unverified_claims()
    }

    /// Skips a key only if both it and the token have a key ID, and the two differ.
    fn is_signed_by(&self, keys: &[JwsVerificationKey]) -> bool {
        let is_candidate = |key: &&JwsVerificationKey| match (&self.key_id, &key.id) {
            (Some(key_id), Some(id)) => key_id == id,
            (None, _) | (_, None) => true,
        };
        let (signing_input, _) = self.text.rsplit_once('.').unwrap_or_default();
        let mut keys = keys.iter().filter(is_candidate);
        keys.any(|key| key.verifies(self.algorithm, signing_input.as_bytes(), &self.signature))
    }

    /// Returns the claims without checking the signature. The caller must verify the token in
    /// another way before trusting them.
    pub(crate) fn unverified_claims(&self) -> Option<Value> {
        let json = decode_base64url(self.text.split('.').nth(1)?).ok()?;
        let claims: Value = serde_json::from_slice(&json).ok()?;
        is_object_with_unique_names(&json).then_some(claims)
    }
}
