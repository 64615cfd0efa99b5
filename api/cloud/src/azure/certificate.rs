//! The assertion by which an application proves that it has the key of its certificate.
//!
//! Source: Microsoft identity platform, "Application authentication certificate credentials".

use aws_lc_rs::signature::{RSA_PSS_SHA256, RsaKeyPair};
use serde_json::json;
use strongroom_kit::{Secret, cpu_pool::run_on_cpu_pool, crypto::Sha256, jose, pem, random};

use super::CredentialsError::{self, Misconfigured, Unavailable};

const ASSERTION_TTL_SECS: u64 = 600;

/// Signs a JWT for the token endpoint at `url`. `bundle` is PEM with the application's certificate,
/// before any others, and its key.
pub(super) async fn client_assertion(
    bundle: Secret,
    client_id: &str,
    url: &str,
    now: u64,
) -> Result<Secret, CredentialsError> {
    let client_id = client_id.to_owned();
    let url = url.to_owned();
    let signed = run_on_cpu_pool(move || sign(bundle.reveal(), &client_id, &url, now)).await;
    signed.map_err(|error| Unavailable(error.to_string()))?
}

fn sign(bundle: &str, client_id: &str, url: &str, now: u64) -> Result<Secret, CredentialsError> {
    let reason = "AZURE_CLIENT_CERTIFICATE_PATH must be a PEM file with a certificate and its \
        unencrypted RSA key";
    let certificate = pem::certificates(bundle)
        .ok()
        .and_then(|certificates| certificates.into_iter().next());
    let blocks = pem::blocks(bundle).unwrap_or_default();
    let key_pair = blocks.iter().find_map(|block| {
        RsaKeyPair::from_pkcs8(&block.der)
            .or_else(|_| RsaKeyPair::from_der(&block.der))
            .ok()
    });
    let (certificate, key_pair) = certificate
        .zip(key_pair)
        .ok_or_else(|| Misconfigured(reason.to_owned()))?;

    let id = random::uuid().map_err(|error| Unavailable(error.to_string()))?;
    let header = json!({
        "alg": "PS256",
        "typ": "JWT",
        "x5t#S256": jose::encode_base64url(Sha256::digest(&certificate)),
    });
    let claims = json!({
        "aud": url,
        "iss": client_id,
        "sub": client_id,
        "jti": id,
        "iat": now,
        "nbf": now,
        "exp": now + ASSERTION_TTL_SECS,
    });

    let signing_input = jose::signing_input(header.to_string(), claims.to_string());
    jose::sign_with_rsa(&key_pair, &RSA_PSS_SHA256, &signing_input)
        .map_err(|_| Misconfigured(reason.to_owned()))
}
