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
    Key, Token, compact, key_of_pem, keys_of_set,
    validity::{self, Expected},
};
use crate::fuzz::Parser;

const NOW: u64 = 1_800_000_000;
/// Header and claims.
const CONTENT: &str = r#"{"alg":"EdDSA","kid":"ed","typ":"JWT"}
{"iss":"me","sub":"bob","aud":["a","b"],"iat":1799999990,"nbf":1799999990.5,"exp":1.8e9}"#;

pub(crate) const PARSERS: &[Parser] = &[
    (|| vec![TOKEN.clone().into()], forged_token),
    (|| vec![CONTENT.into()], signed_token),
    (|| vec![key_set().to_string().into()], keys),
    (public_key_seeds, public_key),
];

static SIGNER: LazyLock<Ed25519KeyPair> =
    LazyLock::new(|| Ed25519KeyPair::from_seed_unchecked(&[1; 32]).unwrap());
static KEYS: LazyLock<Vec<Key>> =
    LazyLock::new(|| keys_of_set(key_set().to_string().as_bytes()).unwrap());
static TOKEN: LazyLock<String> = LazyLock::new(|| sign(CONTENT.as_bytes()));

/// The signer's key, and keys of the other types that nobody can sign with.
fn key_set() -> Value {
    let number = |len: usize| BASE64_URL.encode(vec![0xc1; len]);
    json!({ "keys": [
        { "kty": "OKP", "crv": "Ed25519", "kid": "ed", "use": "sig", "x": BASE64_URL.encode(SIGNER.public_key()) },
        { "kty": "EC", "crv": "P-256", "alg": "ES256", "key_ops": ["verify"], "x": number(32), "y": number(31) },
        { "kty": "RSA", "n": number(256), "e": "AQAB" },
    ] })
}

/// The first line is the header, the rest the claims.
fn sign(content: &[u8]) -> String {
    let parts = content.splitn(2, |byte| *byte == b'\n');
    let parts: Vec<_> = parts.map(|part| BASE64_URL.encode(part)).collect();
    let signed = parts.join(".");
    let signature = BASE64_URL.encode(SIGNER.sign(signed.as_bytes()));
    format!("{signed}.{signature}")
}

fn verify(token: &str, keys: &[Key]) -> Option<Value> {
    Token::parse(token).ok()?.verified_by(keys)
}

/// No token verifies but the one that was signed.
fn forged_token(input: &[u8]) -> bool {
    let is_verified = str::from_utf8(input).is_ok_and(|text| verify(text, &KEYS).is_some());
    let is_original = str::from_utf8(input).is_ok_and(|text| compact(text) == TOKEN.as_str());
    assert_eq!(is_verified, is_original);
    is_verified
}

/// Any header and claims with a valid signature. An accepted token has the expected issuer and has not expired.
fn signed_token(input: &[u8]) -> bool {
    let Some(claims) = verify(&sign(input), &KEYS) else {
        return false;
    };
    let expected = Expected {
        issuer: "me",
        audiences: &["a".to_owned()],
        ..Expected::default()
    };
    if validity::check(&claims, expected, NOW).is_err() {
        return false;
    }
    assert_eq!(claims.get("iss"), Some(&json!("me")));
    let expires = claims.get("exp").and_then(Value::as_u64);
    assert!(expires.is_none_or(|expires| expires == 0 || expires >= NOW - 60));
    true
}

/// Uses the keys with every type of algorithm, and returns whether the signer's is among them.
fn use_keys(keys: &[Key]) -> bool {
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

fn keys(input: &[u8]) -> bool {
    keys_of_set(input).is_some_and(|keys| use_keys(&keys))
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

/// The input is DER, under each PEM label.
fn public_key(input: &[u8]) -> bool {
    let text = BASE64_STANDARD.encode(input);
    let pem = |label| format!("-----BEGIN {label}-----\n{text}\n-----END {label}-----\n");
    let keys = ["PUBLIC KEY", "RSA PUBLIC KEY", "CERTIFICATE"].map(|label| key_of_pem(&pem(label)));
    let keys: Vec<_> = keys.into_iter().flatten().collect();
    use_keys(&keys);
    !keys.is_empty()
}
