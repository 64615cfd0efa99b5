//! `encrypt` and `decrypt` of Google Cloud KMS, with their CRC32C checksums.
//!
//! Source: Cloud KMS REST reference, `projects.locations.keyRings.cryptoKeys`.

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use crc32c::crc32c;
use serde::Deserialize;
use serde_json::{Value, json};
use strongroom_cloud::google::{CLOUD_PLATFORM, Credentials};
use strongroom_config::{CloudSeal, GoogleKey};
use strongroom_kit::{Secret, Text, encoding, remote::Response};
use strongroom_seal::hsm::Encrypted;
use zeroize::Zeroizing;

use super::{
    INVALID_RECORD, MALFORMED, describe, error_code, is_segment, now, parse, send_with_token,
    with_secret,
};

const ENDPOINT: &str = "https://cloudkms.googleapis.com";
/// Keeps other applications' ciphertexts from being decrypted.
const ASSOCIATED_DATA: &[u8] = b"strongroom seal key";
/// How often a request is sent while the response fails its integrity check.
const ATTEMPTS: usize = 3;
const CORRUPTED: &str = "the request or the response was corrupted in transit (CRC32C)";

pub(super) struct Google<'a> {
    pub(super) seal: &'a CloudSeal,
    pub(super) key: &'a GoogleKey,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct EncryptResponse {
    name: String,
    ciphertext: String,
    ciphertext_crc32c: Value,
    verified_plaintext_crc32c: bool,
    verified_additional_authenticated_data_crc32c: bool,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct DecryptResponse {
    plaintext: Secret,
    plaintext_crc32c: Value,
}

impl Google<'_> {
    pub(super) async fn encrypt(&self, plaintext: &[u8]) -> Result<Encrypted, String> {
        for _ in 0..ATTEMPTS {
            let response = self.call(
                &self.key.path,
                "encrypt",
                "plaintext",
                plaintext,
                ASSOCIATED_DATA,
            );
            let response: EncryptResponse = parse(&response.await?)?;
            let is_verified = response.verified_plaintext_crc32c
                && response.verified_additional_authenticated_data_crc32c;
            if !is_verified || checked(&response.ciphertext, &response.ciphertext_crc32c).is_none()
            {
                continue;
            }
            // The project is not compared: the response may have its number instead of its ID.
            let version = split_version(&response.name).filter(|(path, _)| *path == self.key.path);
            let (_, version) = version.ok_or("the response names another key")?;
            return Ok(Encrypted {
                key: format!("{}/cryptoKeyVersions/{version}", self.seal.key_name()),
                ciphertext: response.ciphertext,
            });
        }
        Err(CORRUPTED.to_owned())
    }

    /// The request names the key; the ciphertext selects its version.
    pub(super) async fn decrypt(&self, encrypted: &Encrypted) -> Result<Text, String> {
        let (path, _) = split_version(&encrypted.key).ok_or(INVALID_RECORD)?;
        let ciphertext = encoding::base64(&encrypted.ciphertext).map_err(|_| MALFORMED)?;
        self.decrypt_with(&path, &ciphertext, ASSOCIATED_DATA).await
    }

    /// Vault and OpenBao use the configured key, without associated data.
    pub(super) async fn decrypt_imported(&self, wrapped: &[u8]) -> Result<Text, String> {
        self.decrypt_with(&self.key.path, wrapped, &[]).await
    }

    async fn decrypt_with(
        &self,
        path: &str,
        ciphertext: &[u8],
        associated: &[u8],
    ) -> Result<Text, String> {
        for _ in 0..ATTEMPTS {
            let response = self.call(path, "decrypt", "ciphertext", ciphertext, associated);
            let response: DecryptResponse = parse(&response.await?)?;
            if let Some(plaintext) =
                checked(response.plaintext.reveal(), &response.plaintext_crc32c)
            {
                return Ok(plaintext);
            }
        }
        Err(CORRUPTED.to_owned())
    }

    /// Sends `data` as `field` to the key at `path` in the configured project, and returns a successful response.
    async fn call(
        &self,
        path: &str,
        operation: &str,
        field: &str,
        data: &[u8],
        associated: &[u8],
    ) -> Result<Response, String> {
        let endpoint = self.seal.endpoint.as_deref().unwrap_or(ENDPOINT);
        let url = format!(
            "{endpoint}/v1/projects/{}/{path}:{operation}",
            self.key.project
        );
        let fields = json!({
            format!("{field}Crc32c"): crc32c(data).to_string(),
            "additionalAuthenticatedData": BASE64.encode(associated),
            "additionalAuthenticatedDataCrc32c": crc32c(associated).to_string(),
        });
        let body = with_secret(&fields, field, &Zeroizing::new(BASE64.encode(data)));
        let token = || async {
            let environment = |name: &str| self.seal.variable(name);
            let credentials = Credentials::of_host(&environment).await?;
            credentials.access_token(CLOUD_PLATFORM, now()).await
        };
        let response = Box::pin(send_with_token(&url, Some(body), token)).await?;
        if response.is_success() {
            return Ok(response);
        }
        let code = error_code(&response, &["/error/status"]);
        let cause = match code.as_str() {
            "PERMISSION_DENIED" => {
                Some("access is denied; the seal needs roles/cloudkms.cryptoKeyEncrypterDecrypter")
            }
            "FAILED_PRECONDITION" => Some(
                "the key version is disabled or destroyed, or is not a symmetric encryption key",
            ),
            "INVALID_ARGUMENT" => Some(
                "the key in the configured project did not encrypt this data, or the request was corrupted",
            ),
            _ => None,
        };
        Err(describe(&response, &code, cause))
    }
}

/// The key's path within its project, and the version, of the name of a key version.
fn split_version(name: &str) -> Option<(String, &str)> {
    let parts: Vec<_> = name.split('/').collect();
    let [
        "projects",
        _,
        "locations",
        location,
        "keyRings",
        ring,
        "cryptoKeys",
        key,
        "cryptoKeyVersions",
        version,
    ] = *parts
    else {
        return None;
    };
    let is_plain = [location, ring, key, version].into_iter().all(is_segment);
    is_plain.then(|| {
        (
            format!("locations/{location}/keyRings/{ring}/cryptoKeys/{key}"),
            version,
        )
    })
}

/// The bytes, if they have that checksum. JSON has a 64-bit integer as a string or a number.
fn checked(base64: &str, checksum: &Value) -> Option<Text> {
    let checksum = checksum
        .as_u64()
        .or_else(|| checksum.as_str()?.parse().ok())?;
    let bytes = encoding::base64(base64).ok();
    bytes.filter(|bytes| u64::from(crc32c(bytes)) == checksum)
}
