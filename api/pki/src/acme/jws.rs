//! The JSON Web Signatures (RFC 7515) of ACME requests, and the public keys that verify them.

use aws_lc_rs::{
    digest::{SHA256, digest},
    hmac,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use strongroom_kit::jose::{self, JwsAlgorithm, encode_base64url, strip_leading_zeros};
use x509_parser::{prelude::FromDer as _, public_key::RSAPublicKey, x509::SubjectPublicKeyInfo};

use super::problem::{AcmeProblem, AcmeProblemType};

/// The algorithms that an RSA account key may use.
const RSA_ALGORITHMS: [JwsAlgorithm; 3] = [
    JwsAlgorithm::Rs256,
    JwsAlgorithm::Rs384,
    JwsAlgorithm::Rs512,
];

/// A JSON Web Signature (JWS) in flattened JSON serialization.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct AcmeJws {
    /// Base64url-encoded protected header of the JWS.
    protected: String,
    /// Base64url-encoded payload of the JWS. Empty for a POST-as-GET request.
    payload: String,
    /// Base64url-encoded signature of the JWS.
    signature: String,
}

/// The protected header of a JWS.
#[derive(Deserialize)]
pub(super) struct AcmeJwsHeader {
    pub(super) alg: String,
    #[serde(default)]
    pub(super) nonce: String,
    #[serde(default)]
    pub(super) url: String,
    /// URL of the account.
    pub(super) kid: Option<String>,
    pub(super) jwk: Option<AcmeJwk>,
}

/// A public key as a JSON Web Key (JWK, RFC 7517). `kty` is its type. `EC` has the curve `crv` and
/// the point `x`, `y`; `OKP` (Ed25519) has `crv` and `x`; `RSA` has the modulus `n` and the
/// exponent `e`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct AcmeJwk {
    kty: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    crv: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    x: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    y: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    n: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    e: String,
}

pub(super) fn decode_base64url(text: &str) -> Result<Vec<u8>, AcmeProblem> {
    jose::decode_base64url(text)
        .map_err(|_| AcmeProblem::new(AcmeProblemType::Malformed, "a field is not valid base64url"))
}

impl AcmeJws {
    /// Parses the protected header. It is untrusted until the signature has been verified.
    pub(super) fn unverified_header(&self) -> Result<AcmeJwsHeader, AcmeProblem> {
        if self.protected.is_empty() {
            return Err(AcmeProblem::new(
                AcmeProblemType::Malformed,
                "missing required field 'protected'",
            ));
        }
        serde_json::from_slice(&decode_base64url(&self.protected)?).map_err(|_| {
            AcmeProblem::new(
                AcmeProblemType::Malformed,
                "the protected header could not be parsed",
            )
        })
    }

    fn signing_input(&self) -> Vec<u8> {
        [self.protected.as_bytes(), b".", self.payload.as_bytes()].concat()
    }

    /// Verifies the signature and returns the payload. `None`: the payload is empty, as in a
    /// POST-as-GET request.
    pub(super) fn verify(
        &self,
        algorithm: &str,
        key: &AcmeJwk,
    ) -> Result<Option<Vec<u8>>, AcmeProblem> {
        if !key.verify_signature(
            algorithm,
            &self.signing_input(),
            &decode_base64url(&self.signature)?,
        )? {
            return Err(AcmeProblem::new(
                AcmeProblemType::Malformed,
                "the JWS signature is invalid",
            ));
        }
        let payload = decode_base64url(&self.payload)?;
        Ok(Some(payload).filter(|payload| !payload.is_empty()))
    }

    /// Verifies the HS256 MAC of an external account binding and returns the payload.
    pub(super) fn verify_hmac(&self, secret: &[u8]) -> Result<Vec<u8>, AcmeProblem> {
        let key = hmac::Key::new(hmac::HMAC_SHA256, secret);
        hmac::verify(
            &key,
            &self.signing_input(),
            &decode_base64url(&self.signature)?,
        )
        .map_err(|_| {
            AcmeProblem::new(
                AcmeProblemType::Unauthorized,
                "the MAC of the external account binding is invalid",
            )
        })?;
        decode_base64url(&self.payload)
    }
}

impl AcmeJwk {
    /// The input of the thumbprint (RFC 7638): the required members, in lexicographic order.
    fn canonical_json(&self) -> Result<String, AcmeProblem> {
        let text = |text: &String| Value::from(text.as_str()).to_string();
        let Self {
            crv, x, y, n, e, ..
        } = self;
        match self.kty.as_str() {
            "EC" => Ok(format!(
                r#"{{"crv":{},"kty":"EC","x":{},"y":{}}}"#,
                text(crv),
                text(x),
                text(y)
            )),
            "OKP" => Ok(format!(
                r#"{{"crv":{},"kty":"OKP","x":{}}}"#,
                text(crv),
                text(x)
            )),
            "RSA" => Ok(format!(
                r#"{{"e":{},"kty":"RSA","n":{}}}"#,
                text(e),
                text(n)
            )),
            _ => Err(AcmeProblem::new(
                AcmeProblemType::BadPublicKey,
                "unsupported key type: 'kty' must be RSA, EC or OKP",
            )),
        }
    }

    /// The base64url-encoded SHA-256 thumbprint that identifies the key (RFC 7638).
    pub(super) fn thumbprint(&self) -> Result<String, AcmeProblem> {
        Ok(encode_base64url(digest(
            &SHA256,
            self.canonical_json()?.as_bytes(),
        )))
    }

    fn verify_signature(
        &self,
        algorithm: &str,
        message: &[u8],
        signature: &[u8],
    ) -> Result<bool, AcmeProblem> {
        let requested = JwsAlgorithm::from_name(algorithm);
        if self.kty == "RSA" {
            let n = decode_base64url(&self.n)?;
            let e = decode_base64url(&self.e)?;
            let algorithm = requested
                .filter(|algorithm| RSA_ALGORITHMS.contains(algorithm))
                .ok_or_else(bad_signature_algorithm)?;
            return Ok(algorithm.verifies_rsa(&n, &e, message, signature));
        }

        let (algorithm, coordinate_len) = JwsAlgorithm::for_curve(&self.crv)
            .filter(|(algorithm, _)| requested == Some(*algorithm))
            .ok_or_else(bad_signature_algorithm)?;

        let is_ed25519 = algorithm == JwsAlgorithm::EdDsa;
        let curve_key_type = if is_ed25519 { "OKP" } else { "EC" };
        if self.kty != curve_key_type {
            return Err(AcmeProblem::new(
                AcmeProblemType::BadPublicKey,
                "the key type 'kty' does not match the curve 'crv'",
            ));
        }

        let x = decode_base64url(&self.x)?;
        let y = decode_base64url(&self.y)?;
        let key = if is_ed25519 {
            x
        } else if x.len() == coordinate_len && y.len() == coordinate_len {
            // The prefix 4 marks an uncompressed point.
            [vec![4], x, y].concat()
        } else {
            return Err(AcmeProblem::new(
                AcmeProblemType::BadPublicKey,
                "the length of a key coordinate does not match the curve",
            ));
        };
        Ok(algorithm.verifies(&key, message, signature))
    }

    /// Whether this is the same public key as `spki`, from a certificate or a CSR.
    pub(super) fn matches_spki(&self, spki: &SubjectPublicKeyInfo<'_>) -> bool {
        let key_bytes: &[u8] = &spki.subject_public_key.data;
        let compare = || {
            if self.kty != "RSA" {
                let point = [
                    decode_base64url(&self.x).ok()?,
                    decode_base64url(&self.y).ok()?,
                ]
                .concat();
                let spki_point = if self.kty == "EC" {
                    key_bytes.strip_prefix(&[4])?
                } else {
                    key_bytes
                };
                return Some(spki_point == point);
            }

            let (_, rsa_key) = RSAPublicKey::from_der(key_bytes).ok()?;
            let n = decode_base64url(&self.n).ok()?;
            let e = decode_base64url(&self.e).ok()?;
            Some(
                strip_leading_zeros(rsa_key.modulus) == strip_leading_zeros(&n)
                    && strip_leading_zeros(rsa_key.exponent) == strip_leading_zeros(&e),
            )
        };
        compare().unwrap_or(false)
    }
}

fn bad_signature_algorithm() -> AcmeProblem {
    AcmeProblem::new(
        AcmeProblemType::BadSignatureAlgorithm,
        "unsupported signature algorithm for this key: use RS256, RS384, RS512, ES256, ES384, \
         ES512 or EdDSA",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_key_type_must_match_the_curve() {
        for (kty, crv, algorithm, is_accepted) in [
            ("EC", "P-256", "ES256", true),
            ("OKP", "Ed25519", "EdDSA", true),
            ("OKP", "P-256", "ES256", false),
            ("EC", "Ed25519", "EdDSA", false),
            ("oct", "P-256", "ES256", false),
        ] {
            let key = AcmeJwk {
                kty: kty.to_owned(),
                crv: crv.to_owned(),
                x: encode_base64url([1_u8; 32]),
                y: encode_base64url([2_u8; 32]),
                ..AcmeJwk::default()
            };
            let outcome = key.verify_signature(algorithm, b"message", &[3; 64]);
            assert_eq!(outcome.is_ok(), is_accepted, "{kty} {crv}");
        }
    }

    /// RFC 7638 §3.1.
    #[test]
    fn the_thumbprint_matches_the_rfc_example() {
        let key: AcmeJwk = serde_json::from_str(r#"{"kty":"RSA","n":"0vx7agoebGcQSuuPiLJXZptN9nndrQmbXEps2aiAFbWhM78LhWx4cbbfAAtVT86zwu1RK7aPFFxuhDR1L6tSoc_BJECPebWKRXjBZCiFV4n3oknjhMstn64tZ_2W-5JsGY4Hc5n9yBXArwl93lqt7_RN5w6Cf0h4QyQ5v-65YGjQR0_FDW2QvzqY368QQMicAtaSqzs8KJZgnYb9c7d0zgdAZHzu6qMQvRL5hajrn1n91CbOpbISD08qNLyrdkt-bFTWhAI4vMQFh6WeZu0fM4lFd2NcRwr3XPksINHaQ-G_xBniIqbw0Ls1jF44-csFCur-kEgU8awapJzKnqDKgw","e":"AQAB","alg":"RS256","kid":"2011-04-29"}"#).unwrap();
        assert_eq!(
            key.thumbprint().unwrap(),
            "NzbLsXh8uDCcd-6MNwXF4W_7noWXFZAfHkxZsRGC9Xs"
        );
    }
}
