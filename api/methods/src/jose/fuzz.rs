//! Fuzz targets for tokens and keys.
#![allow(clippy::unwrap_used, reason = "a panic is how a target reports")]

use std::sync::LazyLock;

use aws_lc_rs::{
    encoding::{AsDer as _, PublicKeyX509Der},
    signature::{Ed25519KeyPair, KeyPair as _},
};
use base64::{
    Engine as _,
    prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD as BASE64_URL},
};
use serde_json::{Value, json};

use super::{
    JwsVerificationKey, UnverifiedJwt, parse_jwks, parse_pem_key, strip_whitespace,
    validity::{self, ExpectedClaims},
};
use crate::fuzz::AuthFuzzTarget;

const NOW_SECONDS: u64 = 1_800_000_000;
/// The header on the first line, and the claims on the second.
const HEADER_AND_CLAIMS: &str = r#"{"alg":"EdDSA","kid":"ed","typ":"JWT"}
{"iss":"me","sub":"bob","aud":["a","b"],"iat":1799999990,"nbf":1799999990.5,"exp":1.8e9}"#;

pub(crate) const PARSERS: &[AuthFuzzTarget] = &[
    (|| vec![TOKEN.clone().into()], fuzz_forged_token),
    (|| vec![HEADER_AND_CLAIMS.into()], fuzz_signed_token),
    (|| vec![key_set().to_string().into()], fuzz_key_set),
    (public_key_seeds, fuzz_public_key),
];

static SIGNER: LazyLock<Ed25519KeyPair> =
    LazyLock::new(|| Ed25519KeyPair::from_seed_unchecked(&[1; 32]).unwrap());
static KEYS: LazyLock<Vec<JwsVerificationKey>> =
    LazyLock::new(|| parse_jwks(key_set().to_string().as_bytes()).unwrap());
static TOKEN: LazyLock<String> = LazyLock::new(|| sign(HEADER_AND_CLAIMS.as_bytes()));

/// The signer's key, and keys of the other types for which there is no private key.
fn key_set() -> Value {
    let number = |len: usize| BASE64_URL.encode(vec![0xc1; len]);
    json!({ "keys": [
        {
            "kty": "OKP", "crv": "Ed25519", "kid": "ed", "use": "sig",
            "x": BASE64_URL.encode(SIGNER.public_key()),
        },
        {
            "kty": "EC", "crv": "P-256", "alg": "ES256", "key_ops": ["verify"],
            "x": number(32), "y": number(31),
        },
        { "kty": "RSA", "n": number(256), "e": "AQAB" },
    ] })
}

/// Signs a token whose header is the first line of `content`, and whose claims are the rest.
fn sign(content: &[u8]) -> String {
    let parts = content.splitn(2, |byte| *byte == b'\n');
    let parts: Vec<_> = parts.map(|part| BASE64_URL.encode(part)).collect();
    let signed = parts.join(".");
    let signature = BASE64_URL.encode(SIGNER.sign(signed.as_bytes()));
    format!("{signed}.{signature}")
}

fn verify(token: &str, keys: &[JwsVerificationKey]) -> Option<Value> {
    UnverifiedJwt::parse(token).ok()?.verify(keys)
}

/// Checks that only the token that was signed verifies.
fn fuzz_forged_token(input: &[u8]) -> bool {
    let is_verified = str::from_utf8(input).is_ok_and(|text| verify(text, &KEYS).is_some());
    let is_original =
        str::from_utf8(input).is_ok_and(|text| strip_whitespace(text) == TOKEN.as_str());
    assert_eq!(is_verified, is_original);
    is_verified
}

/// Signs an arbitrary header and claims, and checks that an accepted token has the expected issuer
/// and has not expired.
fn fuzz_signed_token(input: &[u8]) -> bool {
    let Some(claims) = verify(&sign(input), &KEYS) else {
        return false;
    };
    let expected = ExpectedClaims {
        issuer: "me",
        audiences: &["a".to_owned()],
        ..ExpectedClaims::default()
    };
    if validity::validate_claims(&claims, expected, NOW_SECONDS).is_err() {
        return false;
    }
    assert_eq!(claims.get("iss"), Some(&json!("me")));
    let expires = claims.get("exp").and_then(Value::as_u64);
    assert!(expires.is_none_or(|expires| expires == 0 || expires >= NOW_SECONDS - 60));
    true
}

/// Uses the keys with every type of algorithm, and returns whether the signer's is among them.
fn exercise_keys(keys: &[JwsVerificationKey]) -> bool {
    for (algorithm, len) in [
        ("RS256", 256),
        ("PS512", 256),
        ("ES256", 64),
        ("ES512", 132),
    ] {
        let header = BASE64_URL.encode(json!({ "alg": algorithm }).to_string());
        let signature = BASE64_URL.encode(vec![1; len]);
        assert_eq!(verify(&format!("{header}.e30.{signature}"), keys), None);
    }
    verify(&TOKEN, keys).is_some()
}

fn fuzz_key_set(input: &[u8]) -> bool {
    parse_jwks(input).is_some_and(|keys| exercise_keys(&keys))
}

fn public_key_seeds() -> Vec<Vec<u8>> {
    let der: PublicKeyX509Der<'_> = SIGNER.public_key().as_der().unwrap();
    let rsa = yasna::construct_der(|der| {
        der.write_sequence(|der| {
            der.next().write_bigint_bytes(&[0xc1; 256], true);
            der.next().write_u32(65_537);
        });
    });
    let ec = rcgen::KeyPair::generate().unwrap();
    let certificate = rcgen::CertificateParams::default().self_signed(&ec);
    vec![
        der.as_ref().into(),
        rsa,
        certificate.unwrap().der().to_vec(),
    ]
}

/// Parses the input as DER under each PEM label.
fn fuzz_public_key(input: &[u8]) -> bool {
    let text = BASE64_STANDARD.encode(input);
    let pem = |label| format!("-----BEGIN {label}-----\n{text}\n-----END {label}-----\n");
    let keys =
        ["PUBLIC KEY", "RSA PUBLIC KEY", "CERTIFICATE"].map(|label| parse_pem_key(&pem(label)));
    let keys: Vec<_> = keys.into_iter().flatten().collect();
    exercise_keys(&keys);
    !keys.is_empty()
}
