//! The assertion by which an application proves that it has the key of its certificate.
//!
//! Source: Microsoft identity platform, "Application authentication certificate credentials".

use aws_lc_rs::{
    rand::SystemRandom,
    signature::{RSA_PSS_SHA256, RsaKeyPair},
};
use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD as BASE64_URL};
use serde_json::json;
use strongroom_kit::crypto::Sha256;
use strongroom_kit::{Secret, aside::aside, made, pem};

use super::CredentialsError::{self, Misconfigured, Unavailable};

/// Seconds.
const ASSERTION_TTL: u64 = 600;

/// A JWT for the token endpoint at `url`. `bundle` is PEM with the application's certificate, before any others, and its key.
pub(super) async fn assertion(
    bundle: Secret,
    client_id: &str,
    url: &str,
    now: u64,
) -> Result<Secret, CredentialsError> {
    let (client_id, url) = (client_id.to_owned(), url.to_owned());
    let signed = aside(move || sign(bundle.reveal(), &client_id, &url, now)).await;
    signed.map_err(|error| Unavailable(error.to_string()))?
}

fn sign(bundle: &str, client_id: &str, url: &str, now: u64) -> Result<Secret, CredentialsError> {
    let why = "AZURE_CLIENT_CERTIFICATE_PATH must be a PEM file with a certificate and its unencrypted RSA key";
    let certificate = pem::certificates(bundle)
        .ok()
        .and_then(|all| all.into_iter().next());
    let blocks = pem::blocks(bundle).unwrap_or_default();
    let pair = blocks.iter().find_map(|block| {
        RsaKeyPair::from_pkcs8(&block.der)
            .or_else(|_| RsaKeyPair::from_der(&block.der))
            .ok()
    });
    let (certificate, pair) = certificate
        .zip(pair)
        .ok_or_else(|| Misconfigured(why.to_owned()))?;
    let id = made::uuid().map_err(|error| Unavailable(error.to_string()))?;
    let header = json!({"alg": "PS256", "typ": "JWT", "x5t#S256": BASE64_URL.encode(Sha256::digest(&certificate))});
    let claims = json!({"aud": url, "iss": client_id, "sub": client_id, "jti": id, "iat": now, "nbf": now, "exp": now + ASSERTION_TTL});
    let signed = [header, claims]
        .map(|part| BASE64_URL.encode(part.to_string()))
        .join(".");
    let mut signature = vec![0; pair.public_modulus_len()];
    let done = pair.sign(
        &RSA_PSS_SHA256,
        &SystemRandom::new(),
        signed.as_bytes(),
        &mut signature,
    );
    done.map_err(|_| Misconfigured(why.to_owned()))?;
    Ok(format!("{signed}.{}", BASE64_URL.encode(signature)).into())
}
