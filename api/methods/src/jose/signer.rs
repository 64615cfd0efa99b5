//! Signs tokens for tests, as an identity provider does.

use aws_lc_rs::{
    encoding::{AsDer as _, PublicKeyX509Der},
    rand::SystemRandom,
    signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair as _},
};
use base64::{
    Engine as _,
    prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD as BASE64_URL},
};
use serde_json::{Value, json};

/// A P-256 key pair and its key ID.
pub(crate) struct TestJwtSigner {
    key_pair: EcdsaKeyPair,
    key_id: &'static str,
}

impl TestJwtSigner {
    pub(crate) fn new(key_id: &'static str) -> Self {
        let key_pair = EcdsaKeyPair::generate(&ECDSA_P256_SHA256_FIXED_SIGNING).unwrap();
        Self { key_pair, key_id }
    }

    pub(crate) fn sign(&self, claims: &Value) -> String {
        let header = json!({"alg": "ES256", "kid": self.key_id}).to_string();
        let signed = [header, claims.to_string()].map(|part| BASE64_URL.encode(part));
        let signed = signed.join(".");
        let signature = self.key_pair.sign(&SystemRandom::new(), signed.as_bytes());
        [&signed, ".", &BASE64_URL.encode(signature.unwrap())].concat()
    }

    pub(crate) fn pem(&self) -> String {
        let der: PublicKeyX509Der<'_> = self.key_pair.public_key().as_der().unwrap();
        let text = BASE64_STANDARD.encode(der.as_ref());
        format!("-----BEGIN PUBLIC KEY-----\n{text}\n-----END PUBLIC KEY-----")
    }

    pub(crate) fn jwk(&self) -> Value {
        let point = self.key_pair.public_key().as_ref();
        let [x, y] = [&point[1..33], &point[33..]].map(|number| BASE64_URL.encode(number));
        json!({"kty": "EC", "crv": "P-256", "x": x, "y": y, "kid": self.key_id, "use": "sig"})
    }
}
