//! Requests signed by JSON Web Signature (RFC 7515), as ACME has them, and the keys they are signed by.

use aws_lc_rs::{
    digest::{SHA256, digest},
    hmac,
    rsa::PublicKeyComponents,
    signature::{self as s, UnparsedPublicKey, VerificationAlgorithm},
};
use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use x509_parser::{prelude::FromDer as _, public_key::RSAPublicKey, x509::SubjectPublicKeyInfo};

use super::problem::{Kind, Problem};

/// A JSON Web Signature (JWS) in flattened JSON serialization.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct Jws {
    /// Base64url-encoded protected header of the JWS.
    protected: String,
    /// Base64url-encoded payload of the JWS. Empty for a POST-as-GET request.
    payload: String,
    /// Base64url-encoded signature of the JWS.
    signature: String,
}

/// What is signed besides.
#[derive(Deserialize)]
pub(super) struct Header {
    pub(super) alg: String,
    #[serde(default)]
    pub(super) nonce: String,
    #[serde(default)]
    pub(super) url: String,
    /// URL of the account.
    pub(super) kid: Option<String>,
    pub(super) jwk: Option<Jwk>,
}

/// A public key (RFC 7517).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Jwk {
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

pub(super) fn decode(text: &str) -> Result<Vec<u8>, Problem> {
    let decoded = BASE64_URL_SAFE_NO_PAD.decode(text);
    decoded.map_err(|_| Problem::new(Kind::Malformed, "a field is not valid base64url"))
}

pub(super) fn encode(bytes: impl AsRef<[u8]>) -> String {
    BASE64_URL_SAFE_NO_PAD.encode(bytes)
}

impl Jws {
    /// The header, not yet to be believed.
    pub(super) fn header(&self) -> Result<Header, Problem> {
        if self.protected.is_empty() {
            return Err(Problem::new(
                Kind::Malformed,
                "missing required field 'protected'",
            ));
        }
        serde_json::from_slice(&decode(&self.protected)?)
            .map_err(|_| Problem::new(Kind::Malformed, "the protected header could not be parsed"))
    }

    fn signed(&self) -> Vec<u8> {
        [self.protected.as_bytes(), b".", self.payload.as_bytes()].concat()
    }

    /// Checks the signature, and returns what is said. `None`: nothing, it only asks.
    pub(super) fn open(&self, algorithm: &str, key: &Jwk) -> Result<Option<Vec<u8>>, Problem> {
        if !key.verifies(algorithm, &self.signed(), &decode(&self.signature)?)? {
            return Err(Problem::new(
                Kind::Malformed,
                "the JWS signature is invalid",
            ));
        }
        let payload = decode(&self.payload)?;
        Ok(Some(payload).filter(|payload| !payload.is_empty()))
    }

    /// The same for one that is signed by a secret.
    pub(super) fn open_by_secret(&self, secret: &[u8]) -> Result<Vec<u8>, Problem> {
        let key = hmac::Key::new(hmac::HMAC_SHA256, secret);
        hmac::verify(&key, &self.signed(), &decode(&self.signature)?).map_err(|_| {
            Problem::new(
                Kind::Unauthorized,
                "the MAC of the external account binding is invalid",
            )
        })?;
        decode(&self.payload)
    }
}

impl Jwk {
    /// What is hashed to name it (RFC 7638): the necessary fields in the order of their names.
    fn canonical(&self) -> Result<String, Problem> {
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
            _ => Err(Problem::new(
                Kind::BadPublicKey,
                "unsupported key type: 'kty' must be RSA, EC or OKP",
            )),
        }
    }

    /// Its name.
    pub(super) fn thumbprint(&self) -> Result<String, Problem> {
        Ok(encode(digest(&SHA256, self.canonical()?.as_bytes())))
    }

    fn verifies(&self, algorithm: &str, message: &[u8], signature: &[u8]) -> Result<bool, Problem> {
        if self.kty == "RSA" {
            let key = PublicKeyComponents {
                n: decode(&self.n)?,
                e: decode(&self.e)?,
            };
            let by = match algorithm {
                "RS256" => &s::RSA_PKCS1_2048_8192_SHA256,
                "RS384" => &s::RSA_PKCS1_2048_8192_SHA384,
                "RS512" => &s::RSA_PKCS1_2048_8192_SHA512,
                _ => return Err(unknown_algorithm()),
            };
            return Ok(key.verify(by, message, signature).is_ok());
        }
        let (by, len): (&'static dyn VerificationAlgorithm, _) =
            match (self.crv.as_str(), algorithm) {
                ("P-256", "ES256") => (&s::ECDSA_P256_SHA256_FIXED, 32),
                ("P-384", "ES384") => (&s::ECDSA_P384_SHA384_FIXED, 48),
                ("P-521", "ES512") => (&s::ECDSA_P521_SHA512_FIXED, 66),
                ("Ed25519", "EdDSA") => (&s::ED25519, 32),
                _ => return Err(unknown_algorithm()),
            };
        let (x, y) = (decode(&self.x)?, decode(&self.y)?);
        let key = if self.kty == "OKP" {
            x
        } else if x.len() == len && y.len() == len {
            [vec![4], x, y].concat()
        } else {
            return Err(Problem::new(
                Kind::BadPublicKey,
                "the length of a key coordinate does not match the curve",
            ));
        };
        Ok(UnparsedPublicKey::new(by, key)
            .verify(message, signature)
            .is_ok())
    }

    /// Whether it is the same as the key in a certificate.
    pub(super) fn is(&self, public: &SubjectPublicKeyInfo<'_>) -> bool {
        let bits: &[u8] = &public.subject_public_key.data;
        let same = || {
            if self.kty != "RSA" {
                let point = [decode(&self.x).ok()?, decode(&self.y).ok()?].concat();
                let own = if self.kty == "EC" {
                    bits.strip_prefix(&[4])?
                } else {
                    bits
                };
                return Some(own == point);
            }
            let (_, theirs) = RSAPublicKey::from_der(bits).ok()?;
            let (n, e) = (decode(&self.n).ok()?, decode(&self.e).ok()?);
            Some(short(theirs.modulus) == short(&n) && short(theirs.exponent) == short(&e))
        };
        same().unwrap_or(false)
    }
}

/// A number without zeros in front.
fn short(number: &[u8]) -> &[u8] {
    let zeros = number.iter().take_while(|byte| **byte == 0).count();
    number.get(zeros..).unwrap_or_default()
}

fn unknown_algorithm() -> Problem {
    Problem::new(
        Kind::BadSignatureAlgorithm,
        "unsupported signature algorithm for this key: use RS256, RS384, RS512, ES256, ES384, ES512 or EdDSA",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    /// RFC 7638 §3.1.
    #[test]
    fn a_key_is_named_as_everywhere() {
        let key: Jwk = serde_json::from_str(r#"{"kty":"RSA","n":"0vx7agoebGcQSuuPiLJXZptN9nndrQmbXEps2aiAFbWhM78LhWx4cbbfAAtVT86zwu1RK7aPFFxuhDR1L6tSoc_BJECPebWKRXjBZCiFV4n3oknjhMstn64tZ_2W-5JsGY4Hc5n9yBXArwl93lqt7_RN5w6Cf0h4QyQ5v-65YGjQR0_FDW2QvzqY368QQMicAtaSqzs8KJZgnYb9c7d0zgdAZHzu6qMQvRL5hajrn1n91CbOpbISD08qNLyrdkt-bFTWhAI4vMQFh6WeZu0fM4lFd2NcRwr3XPksINHaQ-G_xBniIqbw0Ls1jF44-csFCur-kEgU8awapJzKnqDKgw","e":"AQAB","alg":"RS256","kid":"2011-04-29"}"#).unwrap();
        assert_eq!(
            key.thumbprint().unwrap(),
            "NzbLsXh8uDCcd-6MNwXF4W_7noWXFZAfHkxZsRGC9Xs"
        );
    }
}
