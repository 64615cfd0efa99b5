//! Fuzz target for signed requests. The input is a protected header, which the target signs.
#![allow(clippy::unwrap_used, reason = "a panic is how a target reports")]

use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair as _};
use serde_json::json;
use strongroom_kit::jose::encode_base64url;

use super::jws::AcmeJws;

fn signing_key() -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(&[1; 32]).unwrap()
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let number = |len: usize| encode_base64url(vec![0xc1; len]);
    let keys = [
        (
            "EdDSA",
            json!({ "kty": "OKP", "crv": "Ed25519", "x": encode_base64url(signing_key().public_key()) }),
        ),
        (
            "ES256",
            json!({ "kty": "EC", "crv": "P-256", "x": number(32), "y": number(32) }),
        ),
        (
            "RS256",
            json!({ "kty": "RSA", "n": number(256), "e": "AQAB" }),
        ),
    ];
    let header = |(alg, jwk)| json!({ "alg": alg, "nonce": "n", "url": "u", "jwk": jwk });
    keys.map(|key| header(key).to_string().into_bytes()).into()
}

/// Checks that a request verifies only with the algorithm that signed it, and yields its own
/// payload.
pub(crate) fn check(input: &[u8]) -> bool {
    let protected = encode_base64url(input);
    let payload = encode_base64url("{}");
    let signature =
        encode_base64url(signing_key().sign(format!("{protected}.{payload}").as_bytes()));
    let jws = json!({ "protected": protected, "payload": payload, "signature": signature });
    let jws: AcmeJws = serde_json::from_value(jws).unwrap();
    let Some((Some(jwk), algorithm)) = jws
        .unverified_header()
        .ok()
        .map(|header| (header.jwk, header.alg))
    else {
        return false;
    };
    if let Ok(payload) = jws.verify(&algorithm, &jwk) {
        assert_eq!(algorithm, "EdDSA");
        assert_eq!(payload.as_deref(), Some(&b"{}"[..]));
    }
    assert!(jws.verify_hmac(b"secret").is_err());
    jwk.thumbprint().is_ok()
}
