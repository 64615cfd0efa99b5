//! Internal to Strongroom: the JOSE primitives (RFC 7515, 7518 and 8037) of its auth methods, ACME
//! server, OIDC provider and cloud clients.
//!
//! This module does not validate tokens. Each caller decides which algorithms, headers and key
//! encodings it accepts.

use aws_lc_rs::{
    error::Unspecified,
    rand::SystemRandom,
    signature::{
        self, RsaEncoding, RsaKeyPair, RsaParameters, RsaPublicKeyComponents, UnparsedPublicKey,
        VerificationAlgorithm,
    },
};
use base64::{DecodeError, Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use serde::Deserialize;

use crate::fields::Secret;

/// The asymmetric signature algorithms. `none` and HMAC are not among them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum JwsAlgorithm {
    Rs256,
    Rs384,
    Rs512,
    Ps256,
    Ps384,
    Ps512,
    Es256,
    Es384,
    Es512,
    #[serde(rename = "EdDSA")]
    EdDsa,
}

enum JwsVerifier {
    Rsa(&'static RsaParameters),
    Curve(&'static dyn VerificationAlgorithm),
}

impl JwsAlgorithm {
    /// Parses the value of an `alg` member.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        serde_json::from_value(name.into()).ok()
    }

    /// The only algorithm of the curve that a `crv` member names, and the length of a coordinate in
    /// bytes.
    #[must_use]
    pub fn for_curve(name: &str) -> Option<(Self, usize)> {
        match name {
            "P-256" => Some((Self::Es256, 32)),
            "P-384" => Some((Self::Es384, 48)),
            "P-521" => Some((Self::Es512, 66)),
            "Ed25519" => Some((Self::EdDsa, 32)),
            _ => None,
        }
    }

    fn verifier(self) -> JwsVerifier {
        match self {
            Self::Rs256 => JwsVerifier::Rsa(&signature::RSA_PKCS1_2048_8192_SHA256),
            Self::Rs384 => JwsVerifier::Rsa(&signature::RSA_PKCS1_2048_8192_SHA384),
            Self::Rs512 => JwsVerifier::Rsa(&signature::RSA_PKCS1_2048_8192_SHA512),
            Self::Ps256 => JwsVerifier::Rsa(&signature::RSA_PSS_2048_8192_SHA256),
            Self::Ps384 => JwsVerifier::Rsa(&signature::RSA_PSS_2048_8192_SHA384),
            Self::Ps512 => JwsVerifier::Rsa(&signature::RSA_PSS_2048_8192_SHA512),
            Self::Es256 => JwsVerifier::Curve(&signature::ECDSA_P256_SHA256_FIXED),
            Self::Es384 => JwsVerifier::Curve(&signature::ECDSA_P384_SHA384_FIXED),
            Self::Es512 => JwsVerifier::Curve(&signature::ECDSA_P521_SHA512_FIXED),
            Self::EdDsa => JwsVerifier::Curve(&signature::ED25519),
        }
    }

    /// Whether `signature` is valid for `public_key`, which is a point on a curve, or an RSA key in
    /// DER.
    #[must_use]
    pub fn verifies(self, public_key: &[u8], signing_input: &[u8], signature: &[u8]) -> bool {
        let verification: &'static dyn VerificationAlgorithm = match self.verifier() {
            JwsVerifier::Rsa(parameters) => parameters,
            JwsVerifier::Curve(verification) => verification,
        };
        let key = UnparsedPublicKey::new(verification, public_key);
        key.verify(signing_input, signature).is_ok()
    }

    /// Whether this is an RSA algorithm, and `signature` is valid for the modulus `n` and the
    /// exponent `e`.
    #[must_use]
    pub fn verifies_rsa(self, n: &[u8], e: &[u8], signing_input: &[u8], signature: &[u8]) -> bool {
        let JwsVerifier::Rsa(parameters) = self.verifier() else {
            return false;
        };
        let key = RsaPublicKeyComponents { n, e };
        key.verify(parameters, signing_input, signature).is_ok()
    }
}

/// Encodes base64url without padding.
pub fn encode_base64url(bytes: impl AsRef<[u8]>) -> String {
    BASE64_URL_SAFE_NO_PAD.encode(bytes)
}

/// Decodes base64url. Unlike [`crate::encoding::base64_url`], it rejects padding, white space and
/// unused bits that are set.
pub fn decode_base64url(text: &str) -> Result<Vec<u8>, DecodeError> {
    BASE64_URL_SAFE_NO_PAD.decode(text)
}

/// Removes the leading zero bytes of a big-endian integer.
#[must_use]
pub fn strip_leading_zeros(number: &[u8]) -> &[u8] {
    let zeros = number.iter().take_while(|byte| **byte == 0).count();
    number.get(zeros..).unwrap_or_default()
}

/// The first two parts of a compact JWS, which its signature covers. `header` and `claims` are
/// JSON.
pub fn signing_input(header: impl AsRef<[u8]>, claims: impl AsRef<[u8]>) -> String {
    [encode_base64url(header), encode_base64url(claims)].join(".")
}

/// Completes a compact JWS.
pub fn append_signature(signing_input: &str, signature: impl AsRef<[u8]>) -> Secret {
    let signature = encode_base64url(signature);
    [signing_input, ".", &signature].concat().into()
}

/// Signs `signing_input` and returns the compact JWS.
pub fn sign_with_rsa(
    key: &RsaKeyPair,
    scheme: &'static dyn RsaEncoding,
    signing_input: &str,
) -> Result<Secret, Unspecified> {
    let random = SystemRandom::new();
    let mut signature = vec![0; key.public_modulus_len()];
    key.sign(scheme, &random, signing_input.as_bytes(), &mut signature)?;
    Ok(append_signature(signing_input, signature))
}
